//! Integration tests of the client crate, built as one binary so that they link once.

mod browsing;
mod closing;
mod consumer_modes;
mod consuming;
mod declaring;
mod ephemeral;
mod login;
mod mocking;
mod publishing;
mod reading;
mod releases;
mod requests;
mod rpc;
mod runtimes;
mod shared_producer;
mod steps;
mod support;
mod worker;
