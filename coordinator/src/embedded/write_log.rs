//! The write log: hands the embedded coordinator's changes to a store that its caller runs.
//!
//! A write changes the tree at once, and writes that arrive during a sync share the next one.
//!
//! *Invariant:* every answer, even to a read, waits until the tree that it saw is durable.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::tree::Change;
use crate::coordinator::{Path, ReadError, Version};

/// The persistent documents of a tree. Parents sort before their children.
pub type Documents = BTreeMap<Path, (Version, Bytes)>;

/// The new state of each changed document, or `None` if it is absent.
pub type Edits = BTreeMap<Path, Option<(Version, Bytes)>>;

/// The store's end. Dropping it fails every request that waits.
#[derive(Debug)]
pub struct WriteLog {
    unsaved: Arc<Mutex<Edits>>,
    written: watch::Receiver<u64>,
    saved: watch::Sender<u64>,
    taken: u64,
}

/// The coordinator's end. The sessions' limit on requests in flight bounds `unsaved`.
#[derive(Debug)]
pub(crate) struct Appender {
    unsaved: Arc<Mutex<Edits>>,
    written: watch::Sender<u64>,
    saved: watch::Receiver<u64>,
}

pub(crate) fn channel() -> (Appender, WriteLog) {
    let (written, saved, unsaved) = (watch::channel(0), watch::channel(0), Arc::default());
    let appender = Appender { unsaved: Arc::clone(&unsaved), written: written.0, saved: saved.1 };
    (appender, WriteLog { unsaved, written: written.1, saved: saved.0, taken: 0 })
}

impl WriteLog {
    /// Waits for edits, which must be stored atomically. `None` once the coordinator is gone.
    /// Cancelling the wait loses nothing.
    pub async fn take(&mut self) -> Option<Edits> {
        self.written.changed().await.ok()?;
        // A write is counted after its edits are added, so these edits cover this count.
        self.taken = *self.written.borrow_and_update();
        Some(std::mem::take(&mut self.unsaved.lock()))
    }

    /// Reports that everything taken so far is durable.
    pub fn confirm(&self) {
        self.saved.send_replace(self.taken);
    }
}

impl Appender {
    pub(crate) fn append(&self, changes: &[Change]) {
        let edits = changes.iter().cloned().filter_map(|change| match change {
            Change::Put { ephemeral: true, .. } | Change::Deleted { ephemeral: true, .. } => None,
            Change::Put { path, bytes, version, .. } => Some((path, Some((version, bytes)))),
            Change::Deleted { path, .. } => Some((path, None)),
        });
        let mut edits = edits.peekable();
        if edits.peek().is_some() {
            self.unsaved.lock().extend(edits);
            self.written.send_modify(|count| *count += 1);
        }
    }

    /// Waits until every write so far is durable.
    pub(crate) async fn until_saved(&self) -> Result<(), ReadError> {
        let (written, mut saved) = (*self.written.borrow(), self.saved.clone());
        let waited = saved.wait_for(|saved| *saved >= written).await;
        waited.map(drop).map_err(|_| ReadError::Unavailable("its store has failed".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::poll;

    use super::*;
    use crate::coordinator::{Connector as _, Write, WriteError};
    use crate::embedded::InProcessConnector;

    #[tokio::test]
    async fn nobody_learns_of_a_write_before_it_is_durable() {
        let (connector, mut log) =
            InProcessConnector::with_log(Documents::new(), Duration::from_mins(1));
        let session = connector.connect().await.unwrap();
        let (root, path) = (Path("/".to_owned()), Path("/a".to_owned()));
        let create = |name| {
            let (path, bytes) = (root.child(name), Bytes::new());
            session.write(vec![Write::Create { path, bytes, ephemeral: false }])
        };
        let (mut first, mut second, mut refused) = (create("a"), create("b"), create("a"));
        for write in [&mut first, &mut second, &mut refused] {
            assert!(poll!(write).is_pending());
        }
        let (mut read, mut listed) = (session.read(&path), session.children(&root));
        assert!(poll!(&mut read).is_pending() && poll!(&mut listed).is_pending());
        assert_eq!(log.take().await.unwrap().len(), 2, "concurrent writes share a sync");

        let mut late = create("c");
        assert!(poll!(&mut late).is_pending());
        log.confirm();
        assert!(first.await.is_ok() && second.await.is_ok() && read.await.unwrap().is_some());
        assert_eq!(listed.await.unwrap(), ["a", "b"]);
        drop(log);
        assert!(matches!(late.await, Err(WriteError::Undecided(_))));
    }
}
