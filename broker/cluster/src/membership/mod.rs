//! Cluster membership: this broker's coordinator session and registration, and the controller that
//! balances replicas and leaders.

pub mod controller;
pub mod session;
