//! The AMQP 0-9-1 codec, and the mapping of its arguments and messages to Bellwether's. This crate
//! does no I/O.
