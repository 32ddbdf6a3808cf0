//! Cluster membership: this broker's coordinator session and registration.

pub mod session;
