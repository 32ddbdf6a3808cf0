//! Eviction at a shared limit: trimming offline backlogs, and deleting abandoned sessions.

mod backlogs;
mod rounds;
mod sessions;

pub(super) use rounds::{Pauses, TrimFor};
