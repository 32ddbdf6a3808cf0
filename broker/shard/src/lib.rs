//! The queues of one broker, and the path of a publish to them. This crate opens no socket and does
//! not talk to the coordinator, so the simulator can run it unchanged.

pub mod cluster_time;
pub mod inline_task;
pub mod names;
pub mod publish;
pub mod retry_floors;
pub mod routing_gate;
pub mod shard;
#[cfg(any(test, feature = "test-support"))]
pub mod test_support;
