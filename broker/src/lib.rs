//! The broker: the I/O layer around the pure state machines. [`run`] starts and stops every
//! component.

pub mod amqp;
pub mod auth;
mod clients;
pub mod cluster;
pub mod cluster_time;
pub mod config;
pub mod dead_letter;
pub mod gateway;
pub mod http;
mod links;
mod listener;
pub mod metadata;
mod mqtt;
pub mod names;
pub mod native;
pub mod peers;
pub mod publish;
pub mod relay;
mod salvage;
mod server;
pub mod shard;
pub mod stats;
mod stomp;
pub mod telemetry;
mod topics;

// For the fuzz target.
#[doc(hidden)]
pub use listener::proxy;
pub use metadata::copy::PUBLIC_SECRET;
pub use server::initialize::{Hooks, Initialize, LocalAccess};
pub use server::standalone::{
    Coordination, FirstUser, StandaloneError, has_standalone_copy, is_standalone_dir,
    was_standalone_dir,
};
pub use server::{BrokerError, run};
