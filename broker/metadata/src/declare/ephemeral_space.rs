//! Coordinator space for ephemeral queues: a budget for the paths that one session owns, and the
//! hash buckets that hold them.
//!
//! ZooKeeper ends a session with one transaction that lists the paths of all its ephemeral znodes.
//! It does not limit their number, and a transaction above twice `jute.maxbuffer` (2 MiB by
//! default) stops the ensemble and prevents its restart (ZOOKEEPER-4306).

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bellwether_coordinator::coordinator::{Coordinator, Path};
use bellwether_coordinator::paths::BUCKETS;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bytes::Bytes;
use tokio::time::Instant;
use tracing::debug;

use super::Declarations;
use super::queues::create;
use crate::cache::tree::{Tree, path_cost};

/// Maximum total [`path_cost`] of one broker's ephemeral queues.
const PATH_BYTES_MAX: usize = 1_900_000;

/// Path bytes reserved for a queue that is being created. Hold it until the queue is in the cache.
pub(super) struct PathReservation {
    in_flight: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for PathReservation {
    fn drop(&mut self) {
        self.in_flight.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

impl Declarations {
    /// Reserves room in this broker's session for the documents of an ephemeral queue.
    pub(super) fn reserve_paths(
        &self,
        definition: &QueueDefinition,
    ) -> Result<PathReservation, ErrorBody> {
        let chroot_bytes = self.chroot_bytes();
        let in_flight = &self.state.ephemeral_bytes_in_flight;
        let bytes = path_cost(definition).bytes(chroot_bytes);
        let reserved = in_flight.fetch_add(bytes, Ordering::AcqRel) + bytes;
        let reservation = PathReservation { in_flight: Arc::clone(in_flight), bytes };
        if self.catalog.tree().ephemeral_path_bytes(self.catalog.me(), chroot_bytes) + reserved
            <= PATH_BYTES_MAX
        {
            return Ok(reservation);
        }
        self.state.refused_by_quota.increment();
        let text = format!(
            "broker {} has as many exclusive queues as one ZooKeeper session can hold (about 9,000, \
             fewer with long names or a long chroot); delete some, or connect to another broker",
            self.catalog.me()
        );
        Err(ErrorBody::not_done(ErrorCode::LimitReached, text))
    }

    /// Whether an ephemeral queue of this broker may get another page of bindings. The few that are
    /// added at once fit in the margin of the budget.
    pub(super) fn has_spare_paths(&self, tree: &Tree) -> bool {
        tree.ephemeral_path_bytes(self.catalog.me(), self.chroot_bytes()) < PATH_BYTES_MAX
    }

    /// Without a session no document can be created, so the value does not matter then.
    fn chroot_bytes(&self) -> usize {
        let incarnation = self.catalog.incarnations().borrow();
        incarnation.as_ref().map_or(0, |current| current.coordinator.session().chroot_bytes)
    }

    /// Creates the buckets of these documents together with all other buckets of their directories.
    /// Random names and ids would otherwise hit a missing bucket in most of the first few hundred
    /// declarations, and each miss costs several writes.
    pub(super) async fn create_buckets(
        &self,
        session: &dyn Coordinator,
        documents: &[Path],
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        self.writer.create_parents(documents).await?;
        let mut writes = Vec::new();
        for dir in documents.iter().filter_map(|path| path.parent()?.parent()) {
            let at = &dir;
            let listed =
                self.catalog.read_with_retry(deadline, |now| async move { now.children(at).await });
            let present: HashSet<String> = listed.await?.into_iter().collect();
            let all = (0..BUCKETS).map(|bucket| format!("{bucket:02x}"));
            let missing = all.filter(|bucket| !present.contains(bucket));
            writes.extend(missing.map(|bucket| create(&dir.child(&bucket), Bytes::new())));
        }
        if let Err(error) = session.write(writes).await {
            debug!(%error, "could not create the remaining buckets; they are created on demand");
        }
        Ok(())
    }
}
