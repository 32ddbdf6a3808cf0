//! Integration tests of the protocol crate, built as one binary so that they link once.

mod documentation;
mod golden;
mod hostile;
mod roundtrip;
mod samples;
mod secrets;
