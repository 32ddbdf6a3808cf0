//! A coordinator wrapper that gives each write to a copied document a revision, and adds it to the
//! metadata copy.

use std::sync::Arc;

use async_trait::async_trait;
use bellwether_coordinator::coordinator::{
    ConnectError, Connector, Coordinator, Document, Path, ReadError, ServerStates, SessionEvent,
    SessionInfo, Version, Write, WriteError,
};
use bellwether_coordinator::rebuild::copy::{Counter, Edits, Revision};
use bellwether_coordinator::rebuild::generation::count_steps;
use bellwether_coordinator::{WRITE_BYTES_MAX, paths};
use tokio::sync::mpsc;
use tracing::debug;

use super::withdrawals::is_withdrawal;
use super::{MetadataCopy, is_copied};

/// An upper bound on the bytes that the two counting steps add to a write.
const COUNT_STEPS_BYTES_MAX: usize = 300;

/// Wraps a coordinator or a connector.
#[derive(Debug)]
pub struct Counted<T> {
    pub inner: T,
    pub copy: Arc<MetadataCopy>,
}

/// Sends `steps` followed by the counting steps, which advance the tree's revision and this
/// broker's stamp. Records `edits` once the write is acknowledged, and returns its revision and the
/// versions that `steps` produced.
///
/// The coordinator refuses a counting step if the tree was marked as outdated. This function then
/// ends the session, so that the next session checks the tree again.
pub(super) async fn write(
    copy: &MetadataCopy,
    session: &Arc<dyn Coordinator>,
    generation: u64,
    mut steps: Vec<Write>,
    edits: Edits,
) -> Result<(Revision, Vec<Option<Version>>), WriteError> {
    let first_counting_step = steps.len();
    let bytes = Write::total_bytes(&steps);
    steps.extend(count_steps(generation, copy.me.broker));
    let mut versions = match session.write(steps).await {
        Ok(versions) => versions,
        Err(WriteError::Refused { index, .. }) if index >= first_counting_step => {
            close_in_background(Arc::clone(session));
            return Err(WriteError::SessionOver);
        }
        Err(error) => return Err(error),
    };

    // The counting steps come last: first the revision, then the stamp.
    let stamp_version = versions.pop().flatten();
    let revision_version = versions.pop().flatten();
    let (Some(stamp_version), Some(revision_version)) = (stamp_version, revision_version) else {
        return Err(WriteError::Undecided("the response lacks the write's revision".to_owned()));
    };
    let revision = Revision { generation, number: Counter(revision_version.0) };
    let stamp = Counter(stamp_version.0);

    session.require(paths::stamp(generation, copy.me.broker), stamp_version);
    let must_save = is_withdrawal(&edits);
    copy.record_write(revision, stamp, edits, bytes);
    if must_save {
        copy.save_withdrawal(stamp).await;
    }
    Ok((revision, versions))
}

fn close_in_background(session: Arc<dyn Coordinator>) {
    tokio::spawn(async move {
        if let Err(error) = session.close().await {
            debug!(%error, "the session with an outdated tree was left to expire");
        }
    });
}

/// The changes that `steps` make to copied documents, with their secrets encrypted.
fn copied_edits(copy: &MetadataCopy, steps: &[Write]) -> Edits {
    let mut edits = Edits::new();
    let mut steps = steps.iter().peekable();
    while let Some(step) = steps.next() {
        let path = step.path();
        let new_content = match step {
            Write::Check { .. } => continue,
            Write::Create { bytes, .. } => {
                // `Write::absent` creates a document and deletes it again, which changes nothing.
                let undoing_step = steps.next_if(|next| is_delete_of(next, path));
                if undoing_step.is_some() {
                    continue;
                }
                Some(bytes)
            }
            Write::Set { bytes, .. } => Some(bytes),
            Write::Delete { .. } => None,
        };
        if is_copied(path) {
            let value = new_content.map(|bytes| copy.secrets.encrypt(path, bytes));
            edits.push((path.0.clone(), value));
        }
    }
    edits
}

fn is_delete_of(step: &Write, path: &Path) -> bool {
    matches!(step, Write::Delete { .. }) && step.path() == path
}

#[async_trait]
impl Connector for Counted<Arc<dyn Connector>> {
    async fn server_states(&self) -> ServerStates {
        self.inner.server_states().await
    }

    fn members(&self) -> u32 {
        self.inner.members()
    }

    async fn connect(&self) -> Result<Arc<dyn Coordinator>, ConnectError> {
        let session = self.inner.connect().await?;
        Ok(Arc::new(Counted { inner: session, copy: Arc::clone(&self.copy) }))
    }
}

#[async_trait]
impl Coordinator for Counted<Arc<dyn Coordinator>> {
    async fn write(&self, steps: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError> {
        let Some(generation) = self.copy.generation() else {
            return self.inner.write(steps).await;
        };
        let edits = copied_edits(&self.copy, &steps);
        // A write without space for the counting steps is sent as it is, and the reader copies it.
        let is_too_large = Write::total_bytes(&steps) + COUNT_STEPS_BYTES_MAX > WRITE_BYTES_MAX;
        if edits.is_empty() || is_too_large {
            return self.inner.write(steps).await;
        }
        let (_revision, versions) =
            write(&self.copy, &self.inner, generation.number, steps, edits).await?;
        Ok(versions)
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
