//! Locks that make this broker's binds to one exchange take turns. Each bind rewrites the exchange's
//! document, so of N concurrent ones all but one would be refused and read again.

use std::hash::{BuildHasher, RandomState};

use bellwether_coordinator::coordinator::Path;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

/// Exchanges share a fixed number of locks, so that memory does not grow with their number.
const LOCKS: usize = 32;

/// The locks of all exchanges.
#[derive(Debug, Default)]
pub(crate) struct BindLocks {
    locks: [Mutex<()>; LOCKS],
    hasher: RandomState,
}

impl BindLocks {
    /// Waits for the earlier binds to the exchange at `source`.
    pub(super) async fn lock(
        &self,
        source: &Path,
        deadline: Instant,
    ) -> Result<MutexGuard<'_, ()>, ErrorBody> {
        let lock = &self.locks[(self.hasher.hash_one(source) % LOCKS as u64) as usize];
        tokio::time::timeout_at(deadline, lock.lock()).await.map_err(|_elapsed| {
            let text = "too many concurrent binds to this exchange; nothing was bound: try again";
            ErrorBody::not_done(ErrorCode::TimedOut, text)
        })
    }
}
