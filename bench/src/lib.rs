//! Benchmarks: the same workloads on every system, and the reports of their results.
//!
//! Each system implements [`system::Cluster`]. The driver of NATS is in the
//! `bellwether-compare` binary, which is built only with the `peers` feature.

pub mod amqp;
pub mod bellwether;
pub mod churn;
pub mod earlier;
pub mod files;
pub mod load;
pub mod measured;
pub mod rabbitmq;
pub mod ratios;
pub mod result;
pub mod schedule;
pub mod summary;
pub mod system;
pub mod table;
pub mod trials;
pub mod workload;
