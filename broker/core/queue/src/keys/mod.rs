//! The replicated state of deduplication by keys and by publishing ids (guarantee G26). The
//! leader's decisions are in `screening.rs`.

mod hasher;
mod list;
mod publishers;
mod table;

pub(crate) use hasher::KeyHasher;
pub(crate) use list::Entry;
pub use publishers::PUBLISHERS_MAX;
pub(crate) use publishers::Publishers;
pub use table::KeyReport;
pub(crate) use table::{KeyHistory, KeyTable};
