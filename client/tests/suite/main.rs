//! Integration tests of the client crate, built as one binary so that they link once.

mod browsing;
mod consumer_modes;
mod consuming;
mod ephemeral;
mod login;
mod publishing;
mod reading;
mod released_api;
mod requests;
mod rpc;
mod support;
mod upgrade;
mod worker;
