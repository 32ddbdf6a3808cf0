//! What makes a broker a member of a cluster: its settings, its session with the coordinator, the
//! metadata, the users and its connections to other brokers. This crate serves no client protocol.

pub mod auth;
pub mod balancer;
pub mod config;
pub mod dead_letter;
pub mod listener;
pub mod membership;
pub mod metadata;
pub mod monitoring;
pub mod peers;
pub mod relay;
pub mod salvage;
pub mod stats;
