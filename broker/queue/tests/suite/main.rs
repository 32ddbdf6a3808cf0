//! Tests of the queue state machine.

mod boundaries;
mod browsing;
mod dead;
mod delivery_window;
mod expiry;
mod forgotten;
mod given;
mod lengths;
mod limits;
mod model;
mod order;
mod plain;
mod priorities;
mod producers;
mod retries;
mod serving;
mod stories;
mod taking;
