//! Queue options under RabbitMQ's names.
//!
//! [`SPECS`] describes each option once. Arguments, policies and native options are all read into
//! [`Settings`], and [`resolve`] combines a declaration with a policy.

mod deduplication;
pub mod earlier;
mod native;
mod operator;
mod overridden;
mod policy;
mod resolve;
mod settings;
mod spec;
mod update;

pub use deduplication::{deduplication_arguments, is_deduplication_argument};
pub use native::DEFAULT_DELIVERY_LIMIT;
pub use operator::{read_limits, read_operator_definition};
pub use overridden::{DEFAULT_EXPIRES_ARGUMENT, OVERRIDDEN_PREFIX, overridden_keys};
pub use policy::{
    PolicySettings, READS_DEDUPLICATION, further_keys, set_further_keys, upstream_choice,
};
pub use resolve::{cap, default_delivery_limit, resolve};
pub use settings::{Ignored, Settings};
pub use spec::{
    ARGUMENT_PREFIX, BY_MESSAGE_ID, DEDUPLICATION_KEYS, Kind, QUEUE_TYPES, QueueType, RETRY_KEYS,
    SPECS, Spec, UPSTREAM_KEYS, integer, key,
};
pub use update::{
    DEFAULT_RETRIES, RETRIES, UPDATABLE_KEYS, Update, is_updatable_argument, retries_json,
    updatable_values,
};
