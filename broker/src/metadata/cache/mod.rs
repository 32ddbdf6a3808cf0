//! The metadata cache: an in-memory mirror of the coordinator's tree, the watcher that keeps it
//! current, and the feed that sends changes to shards and peer links.

mod added_binding;
pub(super) mod announced;
pub(super) mod feed;
mod format;
pub(super) mod own_write;
mod pending;
mod recent_updates;
pub(super) mod tree;
pub(super) mod watcher;
