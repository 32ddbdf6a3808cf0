//! Telemetry: metrics, memory accounting, health, traces and log rate limiting. Every other module
//! may report here, so this one depends on none of them.

pub mod health;
pub mod held_bytes;
pub mod log_rate_limit;
pub mod memory;
pub mod metrics;
pub mod overshoot;
pub mod traces;
