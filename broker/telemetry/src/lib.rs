//! Telemetry: metrics, memory accounting, health, traces and log rate limiting. The shards and every
//! layer above them report here, so this crate depends on none of them.

pub mod beat;
pub mod health;
pub mod held_bytes;
pub mod log_rate_limit;
pub mod memory;
pub mod metrics;
pub mod overshoot;
pub mod traces;
