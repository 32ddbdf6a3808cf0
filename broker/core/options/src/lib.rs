//! Queue options under RabbitMQ's names. This crate does no I/O.
//!
//! [`SPECS`] describes each option once. Arguments, policies and native options are all read into
//! [`Settings`]. A [`Declaration`] is a queue's type and its settings, and combines them with the
//! policies into the options in effect.

mod backoff;
mod declaration;
mod deduplication;
mod kind;
mod native;
mod operator;
mod policy;
mod redeclare;
mod settings;
mod spec;
mod update;

pub use backoff::{DEFAULT_RETRIES, RETRIES};
pub use declaration::{DEFAULT_EXPIRES_ARGUMENT, Declaration, OVERRIDDEN_PREFIX};
pub use deduplication::{deduplication_arguments, is_deduplication_argument};
pub use kind::{Kind, integer, value_text};
pub use native::DEFAULT_DELIVERY_LIMIT;
pub use operator::{read_limits, read_operator_definition};
pub use policy::{
    PolicySettings, READS_DEDUPLICATION, further_keys, set_further_keys, upstream_choice,
};
pub use redeclare::{Compared, Difference, Scope, parse_earlier_values};
pub use settings::{Ignored, Object, Settings};
pub use spec::{
    ARGUMENT_PREFIX, BY_MESSAGE_ID, DEDUPLICATION_KEYS, Home, QUEUE_TYPES, QueueType, RETRY_KEYS,
    SPECS, Spec, UPSTREAM_KEYS, is_further, key,
};
pub use update::{Update, is_updatable_argument, settle_further, updatable_values};
