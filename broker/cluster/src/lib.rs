//! What makes a broker a member of a cluster: its session with the coordinator, its logins and
//! permissions, and its connections to other brokers. This crate serves no client protocol.

pub mod auth;
pub mod balancer;
pub mod dead_letter;
pub mod listener;
pub mod membership;
pub mod monitoring;
pub mod peers;
pub mod relay;
pub mod salvage;
pub mod stats;

pub use bellwether_config as config;
pub use bellwether_metadata as metadata;
