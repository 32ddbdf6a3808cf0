//! Tests of real broker processes and a real ZooKeeper.

mod amqp;
mod coordinator_contract;
mod preload;
mod promises;
mod python_client;
mod statistics;
