//! Tests of the pattern conversion.
