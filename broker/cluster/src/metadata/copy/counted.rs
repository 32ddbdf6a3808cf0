//! A coordinator wrapper that gives each write to a copied document a revision, and adds it to the
//! metadata copy.

use std::sync::Arc;

use async_trait::async_trait;
use bellwether_coordinator::coordinator::{
    ConnectError, Connector, Coordinator, Document, Path, ReadError, SessionEvent, SessionInfo,
    Version, Write, WriteError,
};
use bellwether_coordinator::rebuild::copy::{Counter, Edits, Revision};
use bellwether_coordinator::rebuild::generation::count_steps;
use bellwether_coordinator::{WRITE_BYTES_MAX, paths};
use tokio::sync::mpsc;
use tracing::debug;

use super::withdrawals::is_withdrawal;
use super::{MetadataCopy, is_copied};

/// More than the two counting steps add to a write.
const COUNT_BYTES: usize = 300;

/// Wraps a coordinator or a connector.
#[derive(Debug)]
pub struct Counted<T> {
    pub inner: T,
    pub copy: Arc<MetadataCopy>,
}

/// Sends `steps` with the counting steps, and records `edits` once they are acknowledged. It ends
/// the session if the tree was marked as outdated, so that the next session judges the tree again.
pub(super) async fn write(
    copy: &MetadataCopy,
    session: &Arc<dyn Coordinator>,
    generation: u64,
    (mut steps, edits): (Vec<Write>, Edits),
) -> Result<(Revision, Vec<Option<Version>>), WriteError> {
    let (count, bytes) = (steps.len(), Write::total_bytes(&steps));
    steps.extend(count_steps(generation, copy.me.broker));
    let mut versions = match session.write(steps).await {
        Err(WriteError::Refused { index, .. }) if index >= count => {
            let session = Arc::clone(session);
            tokio::spawn(async move {
                if let Err(error) = session.close().await {
                    debug!(%error, "the session with an outdated tree was left to expire");
                }
            });
            return Err(WriteError::SessionOver);
        }
        outcome => outcome?,
    };
    let (Some(Some(stamp)), Some(Some(number))) = (versions.pop(), versions.pop()) else {
        return Err(WriteError::Undecided("the response lacks the write's revision".to_owned()));
    };
    let revision = Revision { generation, number: Counter(number.0) };
    session.require(paths::stamp(generation, copy.me.broker), stamp);
    let must_save = is_withdrawal(&edits);
    copy.record_write(revision, Counter(stamp.0), edits, bytes);
    if must_save {
        copy.save_withdrawal(Counter(stamp.0)).await;
    }
    Ok((revision, versions))
}

fn edits(copy: &MetadataCopy, steps: &[Write]) -> Edits {
    let (mut edits, mut steps) = (Edits::new(), steps.iter().peekable());
    while let Some(step) = steps.next() {
        let path = step.path();
        let undoes = |next: &&Write| matches!(next, Write::Delete { .. }) && next.path() == path;
        let bytes = match step {
            // The two steps of `Write::absent` change nothing.
            Write::Create { .. } if steps.next_if(undoes).is_some() => continue,
            Write::Check { .. } => continue,
            Write::Create { bytes, .. } | Write::Set { bytes, .. } => Some(bytes),
            Write::Delete { .. } => None,
        };
        if is_copied(path) {
            edits.push((path.0.clone(), bytes.map(|bytes| copy.secrets.encrypt(path, bytes))));
        }
    }
    edits
}

#[async_trait]
impl Connector for Counted<Arc<dyn Connector>> {
    async fn connect(&self) -> Result<Arc<dyn Coordinator>, ConnectError> {
        Ok(Arc::new(Counted { inner: self.inner.connect().await?, copy: Arc::clone(&self.copy) }))
    }
}

#[async_trait]
impl Coordinator for Counted<Arc<dyn Coordinator>> {
    async fn write(&self, steps: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError> {
        let Some(generation) = self.copy.generation() else { return self.inner.write(steps).await };
        let edits = edits(&self.copy, &steps);
        // The reader copies a write that is too close to the size limit to be counted.
        if edits.is_empty() || Write::total_bytes(&steps) + COUNT_BYTES > WRITE_BYTES_MAX {
            return self.inner.write(steps).await;
        }
        Ok(write(&self.copy, &self.inner, generation.number, (steps, edits)).await?.1)
    }

    fn session(&self) -> SessionInfo {
        self.inner.session()
    }

    fn require(&self, path: Path, version: Version) {
        self.inner.require(path, version);
    }

    async fn read(&self, path: &Path) -> Result<Option<Document>, ReadError> {
        self.inner.read(path).await
    }

    async fn read_many(&self, paths: &[Path]) -> Result<Vec<Option<Document>>, ReadError> {
        self.inner.read_many(paths).await
    }

    async fn children(&self, path: &Path) -> Result<Vec<String>, ReadError> {
        self.inner.children(path).await
    }

    async fn sync(&self) -> Result<(), ReadError> {
        self.inner.sync().await
    }

    async fn sync_without_quorum(&self) -> Result<(), ReadError> {
        self.inner.sync_without_quorum().await
    }

    async fn make_parents(&self, path: &Path) -> Result<(), WriteError> {
        self.inner.make_parents(path).await
    }

    async fn watch(&self, watched: &[Path]) -> Result<mpsc::Receiver<SessionEvent>, ReadError> {
        self.inner.watch(watched).await
    }

    async fn close(&self) -> Result<(), ReadError> {
        self.inner.close().await
    }
}
