//! Which trees a broker joins, and which a rebuild replaces.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use tokio::sync::mpsc::Receiver;

use super::*;
use crate::coordinator::{
    Connector, Coordinator, Document, SessionEvent, SessionInfo, Version, Write,
};
use crate::embedded::{Embedded, EmbeddedConfig};
use crate::rebuild::generation::{Generation, Head, Mark, count_steps, put};
use crate::rebuild::install::Rebuild;
use crate::rebuild::report::Upload;
use crate::rebuild::verdict::{Evidence, Verdict};
use crate::state_loss::{self, StateLoss};

const TIMEOUT: Duration = Duration::from_secs(10);

struct World {
    embedded: Embedded,
    session: Arc<dyn Coordinator>,
}

impl World {
    async fn empty() -> World {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        World { session: embedded.connector(TIMEOUT).connect().await.unwrap(), embedded }
    }

    /// A tree that brokers 1 and 2 have joined.
    async fn of(cluster: ClusterId, lineage: Uuid) -> World {
        let world = World::empty().await;
        let generation =
            put(paths::generation(), to_json(&Generation { lineage, number: 1 }), None);
        let record = put(paths::cluster(), cluster_record(cluster), None);
        world.session.write(vec![generation, record]).await.unwrap();
        for broker in [1, 2].map(BrokerId) {
            world.head().await.join(&*world.session, broker).await.unwrap().unwrap();
        }
        world
    }

    async fn head(&self) -> Head {
        Head::read(&*self.session).await.unwrap()
    }

    async fn mark(&self) {
        self.head().await.set_mark(&*self.session, &Mark::default()).await.unwrap();
    }

    async fn counts(&self, broker: u32) -> bool {
        self.session.write(count_steps(1, BrokerId(broker)).into()).await.is_ok()
    }

    async fn verdict(&self, broker: u32, stamp: i32, fenced_below: u64) -> Verdict {
        let stamp = Counter(stamp);
        let position = Position { generation: 1, stamp, fenced_below, ..Position::default() };
        Evidence::read(&*self.session, member(broker), Some(position), None)
            .await
            .unwrap()
            .verdict(true)
    }

    /// Plans with the report of broker 1, which confirms the fence at once.
    async fn prepare(&self) -> Result<Rebuild, RebuildError> {
        let session = &*self.session;
        state_loss::announce(session, CLUSTER, BrokerId(1)).await?;
        session.make_parents(&paths::rebuild()).await?;
        let upload = Upload::of(session, BrokerId(1));
        let mut report = healthy()[0].clone();
        for host in ["a", "b", "c"] {
            let large = set(paths::all_policies().child(host), vec![b' '; 600_000]);
            copy::edit(&mut report.copy.documents, vec![large]);
        }
        upload.answer(session, async { report }).await?;
        let rebuild = Rebuild::prepare(session, 0).await?;
        upload.confirm_fence(session, rebuild.plan.generation.number).await?;
        Ok(rebuild)
    }
}

#[tokio::test]
async fn tree_is_outdated_until_it_has_the_brokers_own_writes() {
    let world = World::of(CLUSTER, Uuid::nil()).await;
    assert!(world.counts(1).await && world.counts(2).await && world.counts(2).await);
    // A write whose response was lost, or a copy that was not saved, leaves the tree ahead.
    assert_eq!([world.verdict(1, 0, 1).await, world.verdict(1, 1, 1).await], [Verdict::Join; 2]);
    let outdated = Verdict::Wait(StateLoss::Outdated);
    assert_eq!([world.verdict(1, 2, 1).await, world.verdict(1, 1, 2).await], [outdated; 2]);
}

#[tokio::test]
async fn marked_tree_takes_no_write_and_no_broker() {
    let world = World::of(CLUSTER, Uuid::nil()).await;
    let before = world.head().await;
    world.mark().await;
    assert_eq!(before.join(&*world.session, BrokerId(2)).await, Ok(None));
    assert!(!world.counts(2).await);
    assert_eq!(world.verdict(2, 0, 1).await, Verdict::Wait(StateLoss::Marked));
    assert!(state_loss::accept(&*world.session, CLUSTER).await.is_err());
}

/// The old disk's verdict must not stop the new cluster.
#[tokio::test]
async fn later_cluster_with_the_same_id_is_not_outdated() {
    let world = World::of(CLUSTER, Uuid::from_u128(5)).await;
    assert_eq!(world.verdict(1, 9, 1).await, Verdict::Wait(StateLoss::Replaced));
    state_loss::accept(&*world.session, CLUSTER).await.unwrap();
    assert_eq!(world.verdict(1, 9, 1).await, Verdict::Join);
}

#[tokio::test]
async fn current_foreign_and_used_trees_are_refused() {
    let world = World::of(CLUSTER, Uuid::nil()).await;
    assert_eq!(world.prepare().await.err(), Some(RebuildError::Current));
    world.mark().await;
    world.session.make_parents(&paths::broker_id(BrokerId(2))).await.unwrap();
    assert_eq!(world.prepare().await.err(), Some(RebuildError::StillLive(BrokerId(2))));

    let other = ClusterId(Uuid::from_u128(5));
    let refusals = [RebuildError::OtherCluster(CLUSTER, other), RebuildError::OtherLineage];
    for (cluster, refusal) in [other, CLUSTER].into_iter().zip(refusals) {
        let world = World::of(cluster, other.0).await;
        world.mark().await;
        assert_eq!(world.prepare().await.err(), Some(refusal));
    }
}

/// Each attempt is dropped one write later than the one before, until one finishes.
#[tokio::test]
async fn rebuild_can_be_interrupted_after_any_write() {
    let (world, withdrawn) = (World::of(CLUSTER, Uuid::nil()).await, paths::users().child("old"));
    let (session, stale) = (&*world.session, world.head().await);
    session.make_parents(&withdrawn).await.unwrap();
    world.mark().await;
    let mut attempts = 0_i32;
    while world.verdict(1, 0, 1).await == Verdict::Wait(StateLoss::Marked) {
        attempts += 1;
        let rebuild = world.prepare().await.unwrap();
        let dying = Dying { session, writes_left: attempts.into() };
        if rebuild.install(&dying, TIMEOUT).await.is_ok() {
            for (path, bytes) in &rebuild.plan.documents {
                assert_eq!(session.read(path).await.unwrap().unwrap().bytes, *bytes);
            }
        }
    }
    assert!(attempts > 5 && session.read(&withdrawn).await == Ok(None), "{attempts}");
    assert_eq!(world.verdict(1, 9, 2).await, Verdict::Join);
    assert_eq!(world.verdict(2, 9, 99).await, Verdict::LeftOut);
    assert!(stale.set_mark(session, &Mark::default()).await.is_err(), "a late verdict is void");
}

#[tokio::test(start_paused = true)]
async fn session_ends_when_it_reconnects_to_a_tree_without_its_writes() {
    let world = World::of(CLUSTER, Uuid::nil()).await;
    let mut events = world.session.watch(&[]).await.unwrap();
    for (required, then) in [(0, SessionEvent::Connected), (1, SessionEvent::Expired)] {
        world.session.require(paths::stamp(1, BrokerId(1)), Version(required));
        world.embedded.faults().disconnect_all();
        assert_eq!(events.recv().await, Some(SessionEvent::Disconnected));
        assert_eq!(events.recv().await, Some(then));
    }
}

/// A session that ends after a number of writes.
#[derive(Debug)]
struct Dying<'a> {
    session: &'a dyn Coordinator,
    writes_left: AtomicI32,
}

#[async_trait::async_trait]
impl Coordinator for Dying<'_> {
    async fn write(&self, writes: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError> {
        match self.writes_left.fetch_sub(1, Ordering::Relaxed) {
            1.. => self.session.write(writes).await,
            _ => Err(WriteError::SessionOver),
        }
    }
    fn session(&self) -> SessionInfo {
        self.session.session()
    }
    async fn read(&self, path: &Path) -> Result<Option<Document>, ReadError> {
        self.session.read(path).await
    }
    async fn read_many(&self, paths: &[Path]) -> Result<Vec<Option<Document>>, ReadError> {
        self.session.read_many(paths).await
    }
    async fn children(&self, path: &Path) -> Result<Vec<String>, ReadError> {
        self.session.children(path).await
    }
    async fn sync(&self) -> Result<(), ReadError> {
        self.session.sync().await
    }
    async fn make_parents(&self, path: &Path) -> Result<(), WriteError> {
        self.session.make_parents(path).await
    }
    async fn watch(&self, paths: &[Path]) -> Result<Receiver<SessionEvent>, ReadError> {
        self.session.watch(paths).await
    }
    async fn close(&self) -> Result<(), ReadError> {
        self.session.close().await
    }
}
