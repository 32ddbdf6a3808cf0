//! Locks that make this broker's changes to the bindings of one queue or exchange take turns. They
//! rewrite the same document, so of N concurrent ones all but one would be refused and read again.

use std::hash::{BuildHasher, Hash, RandomState};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

/// Names share a fixed number of locks, so that memory does not grow with their number. There
/// are several times as many as an import has binds in flight.
const LOCKS: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct BindLocks {
    pub(super) destinations: NamedLocks,
    /// Held while an exchange's partition is created, so that the next placement sees it.
    pub(super) partitions: NamedLocks,
}

/// A lock for each name.
#[derive(Debug)]
pub(super) struct NamedLocks {
    locks: Box<[Mutex<()>]>,
    hasher: RandomState,
}

impl Default for NamedLocks {
    fn default() -> NamedLocks {
        let locks = (0..LOCKS).map(|_| Mutex::default()).collect();
        NamedLocks { locks, hasher: RandomState::new() }
    }
}

/// A held lock.
pub(super) struct Turn<'a> {
    _guard: MutexGuard<'a, ()>,
    pub has_waited: bool,
}

impl NamedLocks {
    /// Waits for the earlier changes to `name`.
    pub async fn lock(&self, name: impl Hash, deadline: Instant) -> Result<Turn<'_>, ErrorBody> {
        let lock = &self.locks[(self.hasher.hash_one(name) % LOCKS as u64) as usize];
        if let Ok(_guard) = lock.try_lock() {
            return Ok(Turn { _guard, has_waited: false });
        }
        let _guard = tokio::time::timeout_at(deadline, lock.lock()).await.map_err(|_elapsed| {
            let text = "too many concurrent changes to this queue or exchange; nothing was \
                        changed: try again";
            ErrorBody::not_done(ErrorCode::TimedOut, text)
        })?;
        Ok(Turn { _guard, has_waited: true })
    }
}
