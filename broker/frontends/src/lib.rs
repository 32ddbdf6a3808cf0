//! The broker's side of every client protocol, and the shovels and federation links that it runs.

pub mod amqp;
pub mod common;
pub mod gateway;
pub mod links;
pub mod mqtt;
pub mod native;
pub mod stomp;
pub mod topics;
