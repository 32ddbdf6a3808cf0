//! Tests of the public interface, built as one binary.

mod pem_files;
mod revocation;
