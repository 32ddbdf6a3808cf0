//! This broker's unfinished deletes, as far as the cache must know them. The write side keeps their
//! state and implements this interface, so that the cache does not depend on it.

use std::collections::HashSet;

use bellwether_coordinator::coordinator::{Document, Path};
use bellwether_protocol::ids::QueueId;

/// The deletes that this broker has begun, or has yet to acknowledge.
pub(crate) trait OwnDeletes: Send + Sync {
    /// Whether this broker is writing the delete of this ephemeral queue.
    fn is_deleting_ephemeral(&self, id: QueueId) -> bool;

    /// Whether the queue's delete is answered but not known to be written.
    fn is_deferred(&self, id: QueueId) -> bool;

    /// Removes the documents of deferred deletes from the result of a read, so that no read brings
    /// a queue back (G8).
    fn hide_deferred(&self, paths: &[Path], documents: &mut [Option<Document>]);

    /// Records that the shards were notified of these deletions, so that their tombstones can be
    /// acknowledged.
    fn shards_notified(&self, deleted: &HashSet<QueueId>);
}
