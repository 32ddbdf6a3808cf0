//! Integration tests of the client crate, built as one binary so that they link once.

mod asking;
mod browsing;
mod calling;
mod consuming;
mod ephemeral;
mod login;
mod publishing;
mod released_api;
mod support;
mod taking;
mod upgrade;
mod worker;
