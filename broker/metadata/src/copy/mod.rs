//! The metadata copy: this broker's durable copy of the coordinator's tree, from which
//! `cluster rebuild` restores it. [`bellwether_coordinator::rebuild`] describes the whole.
//!
//! `counted` adds the broker's own writes, `reader` adds everybody else's, and `saver` moves both
//! to the `file`.
//!
//! *Invariant:* no coordinator request waits for the disk, except a process's first registration
//! (`history`) and a standalone broker's `withdrawals`.

mod counted;
mod file;
mod history;
pub mod reader;
mod replace;
pub mod saver;
mod secrets;
#[cfg(test)]
mod tests;
pub mod withdrawals;

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use bellwether_coordinator::coordinator::{Coordinator, Path, Version};
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_coordinator::rebuild::RebuildError;
use bellwether_coordinator::rebuild::copy::{
    Change, Counter, Documents, Edits, Position, Revision, TreeCopy, Value,
};
use bellwether_coordinator::rebuild::generation::{Generation, Head};
use bellwether_coordinator::rebuild::history::History;
use bellwether_coordinator::records::{QueueDefinition, QueueState};
use bellwether_journal::NewerFormat;
use bellwether_journal::disk::Disk;
use bellwether_protocol::ids::{Member, QueueId};
use bellwether_shard::names::QueueKind;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

pub use self::counted::Counted;
use self::file::CopyFile;
pub use self::file::NAMES as FILE_NAMES;
pub use self::secrets::PUBLIC_SECRET;
use self::secrets::Secrets;

/// Maximum bytes of own writes that wait for a stalled disk. The next read covers any others.
const UNSAVED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The copy, shared by the tasks that update it.
pub struct MetadataCopy {
    me: Member,
    secrets: Secrets,
    /// The generation that this process has joined. Joining another takes a restart.
    generation: OnceLock<Generation>,
    state: Mutex<State>,
    /// Held during disk I/O.
    file: Arc<tokio::sync::Mutex<CopyFile>>,
    changed: Notify,
    pinned: Notify,
    /// Set in a standalone broker.
    withdrawals: OnceLock<Arc<withdrawals::StampFile>>,
}

#[derive(Default)]
struct State {
    position: Option<Position>,
    history: Option<History>,
    /// Whether this process has added a session to the history.
    has_session: bool,
    is_standalone: bool,
    /// The revision of this process's last write.
    revision: Option<Revision>,
    unsaved: Vec<Change>,
    unsaved_bytes: usize,
    /// The queues whose definitions are saved or pinned.
    known: HashSet<QueueId>,
    /// The queues whose replicas wait for the next save.
    held: Vec<QueueId>,
}

impl MetadataCopy {
    /// Loads the copy. `secret` encrypts the password verifiers, which are left out without it. A
    /// data directory that `is_new` starts with an empty copy. Blocks.
    pub fn open(
        disk: Arc<dyn Disk>,
        me: Member,
        secret: Option<&str>,
        is_new: bool,
    ) -> Result<MetadataCopy, NewerFormat> {
        let file = CopyFile::open(disk, is_new)?;
        let copy = file.copy();
        let known =
            copy.documents.keys().filter_map(|path| match paths::parse(&Path(path.clone())) {
                Some(PathKind::QueueState(id)) => copy.get(&paths::queue(id).0).map(|_| id),
                _ => None,
            });
        let position = copy.position;
        let history = copy.history.clone();
        let state = State { position, history, known: known.collect(), ..State::default() };
        Ok(MetadataCopy {
            me,
            secrets: Secrets::new(secret, &copy.salt),
            generation: OnceLock::new(),
            state: Mutex::new(state),
            file: Arc::new(tokio::sync::Mutex::new(file)),
            changed: Notify::new(),
            pinned: Notify::new(),
            withdrawals: OnceLock::new(),
        })
    }

    pub fn member(&self) -> Member {
        self.me
    }

    pub fn generation(&self) -> Option<Generation> {
        self.generation.get().copied()
    }

    pub fn position(&self) -> Option<Position> {
        self.state().position
    }

    pub fn set_position(&self, position: Position) {
        self.state().position = Some(position);
        self.changed.notify_one();
    }

    /// Starts to count writes in a tree that was judged current. Returns `false` if `head` has
    /// changed meanwhile.
    pub async fn join(&self, session: &dyn Coordinator, head: &Head) -> Result<bool, RebuildError> {
        let Some((joined, stamp)) = head.join(session, self.me.broker).await? else {
            return Ok(false);
        };
        let Generation { lineage, number } = joined;
        self.set_position(Position {
            lineage,
            generation: number,
            stamp,
            fenced_below: number,
            followed_outdated: false,
        });
        session.require(paths::stamp(number, self.me.broker), Version(stamp.0));
        self.generation.get_or_init(|| joined);
        self.add_session(session, joined).await?;
        Ok(true)
    }

    /// Whether a replica of this queue must wait for [`MetadataCopy::pin`]. True at most once.
    pub(super) fn needs_pin(&self, id: QueueId) -> bool {
        QueueKind::of(id).is_replicated()
            && self.state().known.insert(id)
            && self.generation().is_some()
    }

    /// Saves a queue's documents at once, and then tells its shard.
    pub(super) fn pin(&self, definition: &QueueDefinition, queue_state: &QueueState) {
        let id = definition.queue;
        let documents = Documents::from([
            (paths::queue(id).0, Value::Plain(definition.to_bytes().into())),
            (paths::queue_state(id).0, Value::Plain(queue_state.to_bytes().into())),
        ]);
        let state = &mut *self.state();
        state.unsaved.push(Change::Pinned(state.revision, documents));
        state.held.push(id);
        self.pinned.notify_one();
    }

    pub(super) fn forget(&self, deleted: QueueId) {
        self.state().known.remove(&deleted);
    }

    /// Makes every change so far durable.
    pub async fn save(&self) -> io::Result<()> {
        let mut file = Arc::clone(&self.file).lock_owned().await;
        let changes = {
            let mut state = self.state();
            state.unsaved_bytes = 0;
            let position = state.position.filter(|now| Some(*now) != file.copy().position);
            let changes = std::mem::take(&mut state.unsaved);
            position.map(Change::Position).into_iter().chain(changes).collect()
        };
        tokio::task::spawn_blocking(move || file.save(changes)).await?
    }

    /// The saved copy, with its secrets decrypted where the key fits.
    pub async fn decrypted(&self) -> TreeCopy {
        let copy = self.file.lock().await.copy().clone();
        self.secrets.decrypt_copy(copy)
    }

    /// Records an acknowledged write. Concurrent writes may be recorded in any order.
    fn record_write(&self, revision: Revision, stamp: Counter, edits: Edits, bytes: usize) {
        let mut state = self.state();
        state.revision = state.revision.max(Some(revision));
        if let Some(position) = state.position.as_mut().filter(|it| stamp.compare(it.stamp).is_gt())
        {
            position.stamp = stamp;
        }
        if state.unsaved_bytes < UNSAVED_BYTES_MAX {
            if !edits.is_empty() {
                self.changed.notify_one();
            }
            // Even without edits, because a rebuild looks for revisions that nobody accounts for.
            state.unsaved_bytes += bytes + size_of::<Change>();
            state.unsaved.push(Change::Written(revision, edits));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl fmt::Debug for MetadataCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetadataCopy").field("generation", &self.generation).finish_non_exhaustive()
    }
}

/// Reads the saved copy without changing it, and decrypts what the public secret encrypts. Blocks.
pub fn read_public(disk: Arc<dyn Disk>) -> Result<TreeCopy, NewerFormat> {
    let copy = CopyFile::open(disk, false)?.copy().clone();
    Ok(Secrets::new(Some(PUBLIC_SECRET), &[]).decrypt_copy(copy))
}

/// Whether the copy holds the document at `path`.
fn is_copied(path: &Path) -> bool {
    let Some(kind) = paths::parse(path) else {
        let dirs = [paths::all_reinstated(), paths::all_superseded()];
        return *path == paths::loss_accepted()
            || path.parent().is_some_and(|it| dirs.contains(&it));
    };
    match kind {
        PathKind::Queue(id)
        | PathKind::QueueState(id)
        | PathKind::Bindings(id, _)
        | PathKind::Deleted(id) => QueueKind::of(id).is_replicated(),
        PathKind::BrokerId(_)
        | PathKind::LiveBroker(_)
        | PathKind::Controller
        | PathKind::Name(..) => false,
        PathKind::Cluster
        | PathKind::Drained(_)
        | PathKind::Store(_)
        | PathKind::Exchange(..)
        | PathKind::Policies(_)
        | PathKind::Parameters(_)
        | PathKind::VirtualHost(_)
        | PathKind::VirtualHostDeletion(_)
        | PathKind::Settings
        | PathKind::User(_)
        | PathKind::Login => true,
    }
}
