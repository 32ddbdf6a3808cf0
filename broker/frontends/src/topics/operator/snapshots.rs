//! The snapshots that backups and restores are copying, part by part. A client whose snapshot is
//! gone gets `Stale`, and starts again.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bellwether_protocol::client::SnapshotPart;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use bytes::{Bytes, BytesMut};
use tokio_util::task::AbortOnDropHandle;

use crate::topics::lock;

/// Each may be as large as a virtual host's state. Another one replaces the least recently used.
const HELD_MAX: usize = 2;

/// How long a snapshot is kept for the next request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Snapshots(Arc<Mutex<VecDeque<Held>>>);

struct Held {
    host: VirtualHost,
    id: u64,
    bytes: BytesMut,
    _expiry: AbortOnDropHandle<()>,
}

impl Snapshots {
    /// A part of the snapshot that was just `taken`, or else of the one that is held.
    pub fn read(
        &self,
        host: &VirtualHost,
        id: u64,
        taken: Option<BytesMut>,
        offset: u64,
        bytes_max: usize,
    ) -> Result<SnapshotPart, ErrorBody> {
        let held = self.take(host, id);
        let snapshot = taken.or(held).ok_or_else(stale)?;
        let start = usize::try_from(offset).map_err(|_| stale())?;
        let rest = snapshot.get(start..).ok_or_else(stale)?;
        let bytes = Bytes::copy_from_slice(&rest[..rest.len().min(bytes_max)]);
        let part = SnapshotPart { id, total: snapshot.len() as u64, offset, bytes };
        if !part.is_last() {
            self.hold(host, id, snapshot);
        }
        Ok(part)
    }

    /// Adds a part, which may be a repeated one. Returns the snapshot once it is complete.
    pub fn append(
        &self,
        host: &VirtualHost,
        part: &SnapshotPart,
    ) -> Result<Option<Bytes>, ErrorBody> {
        let mut snapshot = self.take(host, part.id).unwrap_or_default();
        if part.offset > snapshot.len() as u64 {
            return Err(stale());
        }
        snapshot.truncate(part.offset as usize);
        snapshot.extend_from_slice(&part.bytes);
        if part.is_last() {
            return Ok(Some(snapshot.freeze()));
        }
        self.hold(host, part.id, snapshot);
        Ok(None)
    }

    fn take(&self, host: &VirtualHost, id: u64) -> Option<BytesMut> {
        let mut all = lock(&self.0);
        let at = all.iter().position(|held| held.id == id && held.host == *host)?;
        all.remove(at).map(|held| held.bytes)
    }

    fn hold(&self, host: &VirtualHost, id: u64, bytes: BytesMut) {
        let shared = Arc::clone(&self.0);
        let expiry = tokio::spawn(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            lock(&shared).retain(|held| held.id != id);
        });
        let mut all = lock(&self.0);
        all.push_front(Held {
            host: host.clone(),
            id,
            bytes,
            _expiry: AbortOnDropHandle::new(expiry),
        });
        all.truncate(HELD_MAX);
    }
}

fn stale() -> ErrorBody {
    let text = "this broker does not hold the earlier parts of the sessions' snapshot; try again when no other backup or restore is running";
    ErrorBody::not_done(ErrorCode::Stale, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn repeated_part_is_stored_once_and_a_gap_is_refused() {
        let snapshots = Snapshots::default();
        let host = VirtualHost::default();
        let append = |offset, text: &'static str| {
            let part = SnapshotPart { id: 1, total: 4, offset, bytes: text.into() };
            snapshots.append(&host, &part).map_err(|error| error.code)
        };
        for (offset, text) in [(0, ""), (0, "a"), (1, "bc"), (1, "bc")] {
            assert_eq!(append(offset, text), Ok(None));
        }
        assert_eq!(append(3, "d"), Ok(Some("abcd".into())));
        assert_eq!(append(3, "d"), Err(ErrorCode::Stale));
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_is_dropped_when_it_is_idle_or_displaced() {
        const DISPLACED: u64 = 1;
        const IN_USE: u64 = 2;
        const IDLE: u64 = 3;
        const PART_BYTES: usize = 1;
        let snapshots = Snapshots::default();
        let host = VirtualHost::default();
        for id in [DISPLACED, IN_USE, IDLE] {
            let offset = 0;
            snapshots.read(&host, id, Some("abc".into()), offset, PART_BYTES).unwrap();
        }
        let second_part = |id| {
            let part = snapshots.read(&host, id, None, PART_BYTES as u64, PART_BYTES);
            part.ok().map(|part| part.bytes)
        };
        tokio::time::sleep(IDLE_TIMEOUT * 2 / 3).await;
        assert_eq!(second_part(DISPLACED), None);
        assert_eq!(second_part(IN_USE), Some(Bytes::from("b")));
        tokio::time::sleep(IDLE_TIMEOUT * 2 / 3).await;
        assert_eq!(second_part(IN_USE), Some(Bytes::from("b")));
        assert_eq!(second_part(IDLE), None);
    }
}
