//! Shovels and federation links: which exist, who may define them, and which broker runs each. The
//! `bellwether-shovel` crate moves their messages.
//!
//! ```text
//! admission ──> parameters, policies ──> plan ──> supervisor ──> runner ──> engine
//! ```
//!
//! *Invariants:*
//! - Every broker derives the same links and the same placement from its catalog. While two catalogs
//!   differ, a link may run twice or not at all, and its safety depends on neither.
//! - A link reaches this cluster only through the AMQP service, as its owner. A *confined* link,
//!   which an administrator has imported, has none: see `host`.
//! - No error quotes a value of a definition, which may be a password in the wrong place.

mod admission;
mod cursors;
mod fields;
mod host;
mod memory;
mod plan;
mod runner;
mod shovel;
mod supervisor;
#[cfg(test)]
mod tests;
mod upstream;

pub use admission::{admit, list_parameters};
pub use cursors::DefinedLinks;
pub use host::Context;
pub use supervisor::Supervisor;
