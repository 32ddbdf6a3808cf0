//! The integration test harness: real brokers and ZooKeeper ensembles, fault injection, and a
//! history checker for the guarantees.

pub mod amqp;
pub mod amqp10;
pub mod binary;
pub mod broker;
pub mod certificates;
pub mod checker;
pub mod cluster;
pub mod collector;
pub mod control_group;
pub mod crashes;
pub mod damage;
pub mod disk;
pub mod driver;
pub mod eventually;
pub mod faults;
pub mod gaps;
pub mod http;
pub mod load;
pub mod mqtt;
pub mod network;
pub mod ports;
pub mod preload;
pub mod process;
pub mod rebuild;
pub mod recorder;
pub mod runbook;
pub mod stamp;
pub mod stomp;
pub mod stream;
pub mod throttle;
pub mod timeline;
pub mod unclean_stream;
pub mod users;
pub mod wire;
pub mod zookeeper;
