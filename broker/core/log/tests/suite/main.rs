//! Tests of the public interface, built as one binary.

mod batches;
mod epochs;
