//! Tests of a broker that starts in the tree of an earlier release.

use std::sync::Arc;

use bellwether_coordinator::coordinator::Connector;
use bellwether_coordinator::embedded::{Embedded, EmbeddedConfig};
use bellwether_coordinator::rebuild::copy::Position;
use bellwether_coordinator::records::{FEATURE_LEVEL_PREVIOUS, FORMAT};
use bellwether_journal::disk::crash::CrashDisk;
use bellwether_protocol::ids::{BrokerId, ClusterId, Member};
use uuid::Uuid;

use super::*;
use crate::membership::session::{CopyCheck, LossGuard};
use crate::metadata::copy::MetadataCopy;
use crate::metadata::test_support::{incarnation_of, record, register_with};

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(1));

struct World {
    embedded: Embedded,
    session: Arc<dyn Coordinator>,
    health: Arc<Health>,
    copy: Arc<MetadataCopy>,
}

impl World {
    async fn with_format(format: u32) -> World {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let session = embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
        for directory in paths::directories() {
            session.make_parents(&directory).await.unwrap();
        }
        let bytes =
            ClusterRecord { cluster: CLUSTER, format, unknown: Default::default() }.to_bytes();
        let create = Write::Create { path: paths::cluster(), bytes, ephemeral: false };
        session.write(vec![create]).await.unwrap();
        let me = Member { broker: BrokerId(1), store: record(incarnation_of(1)).store };
        let copy = MetadataCopy::open(Arc::new(CrashDisk::default()), me, None, false).unwrap();
        World { embedded, session, health: Arc::default(), copy: Arc::new(copy) }
    }

    /// Registers broker 2, and returns its session.
    async fn add_peer(&self, feature_level: u32) -> Arc<dyn Coordinator> {
        let session = self.embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
        let peer = BrokerRecord { feature_level, ..record(incarnation_of(2)) };
        register_with(&*session, peer).await;
        session
    }

    /// Whether broker 1 may register within a minute on the paused clock.
    async fn may_register(&self) -> bool {
        let guard = LossGuard::new(BrokerId(1), Arc::clone(&self.health), Vec::new)
            .with_copy(CopyCheck { copy: Arc::clone(&self.copy), starting: None });
        let waiting = guard.wait(&*self.session, CLUSTER);
        matches!(tokio::time::timeout(Duration::from_mins(1), waiting).await, Ok(Ok(())))
    }

    async fn format(&self) -> u32 {
        let document = self.session.read(&paths::cluster()).await.unwrap().unwrap();
        ClusterRecord::parse(&document.bytes).unwrap().format
    }
}

#[tokio::test(start_paused = true)]
async fn stopped_cluster_gets_the_previous_format_and_a_copy_but_is_not_finalized() {
    for format in 1..=FORMAT {
        let world = World::with_format(format).await;
        assert!(world.may_register().await, "format {format}");
        assert_eq!(world.format().await, format.max(FORMAT_PREVIOUS));
        assert!(world.copy.position().is_some(), "format {format}");
    }
}

#[tokio::test(start_paused = true)]
async fn broker_waits_and_writes_nothing_while_a_peer_is_too_old() {
    let world = World::with_format(10).await;
    let peer = world.add_peer(FEATURE_LEVEL_PREVIOUS - 1).await;
    assert!(!world.may_register().await);
    assert!(world.health.readiness_issues().contains(&HealthIssue::PeerTooOld));
    assert_eq!(world.format().await, 10);
    assert_eq!(world.session.read(&paths::generation()).await, Ok(None));

    assert!(world.embedded.faults().expire(peer.session().id));
    assert!(world.may_register().await);
    assert!(!world.health.issues().contains(&HealthIssue::PeerTooOld));
}

#[tokio::test(start_paused = true)]
async fn broker_waits_beside_the_previous_release_until_its_upgrade_is_finalized() {
    let world = World::with_format(FORMAT_PREVIOUS - 1).await;
    let _peer = world.add_peer(FEATURE_LEVEL_PREVIOUS).await;
    assert!(!world.may_register().await);
    assert!(world.health.readiness_issues().contains(&HealthIssue::PeerTooOld));
    assert_eq!(world.format().await, FORMAT_PREVIOUS - 1);
    assert_eq!(world.session.read(&paths::generation()).await, Ok(None));

    write_previous_format(&*world.session).await.unwrap();
    assert!(world.may_register().await);
    assert!(!world.health.issues().contains(&HealthIssue::PeerTooOld));
}

#[tokio::test(start_paused = true)]
async fn format_is_not_raised_under_a_broker_that_started_after_the_first_check() {
    let world = World::with_format(FORMAT_PREVIOUS - 1).await;
    await_recent_peers(&*world.session, &world.health).await.unwrap();
    let _peer = world.add_peer(FEATURE_LEVEL_PREVIOUS).await;
    let raising = raise_early_format(&*world.session, &world.health);
    assert!(tokio::time::timeout(Duration::from_mins(1), raising).await.is_err());
    assert_eq!(world.format().await, FORMAT_PREVIOUS - 1);
}

#[tokio::test(start_paused = true)]
async fn broker_joins_beside_the_previous_release() {
    let world = World::with_format(FORMAT_PREVIOUS).await;
    let _peer = world.add_peer(FEATURE_LEVEL_PREVIOUS).await;
    assert!(world.may_register().await);
    assert_eq!(world.format().await, FORMAT_PREVIOUS);
}

/// The tree was restored from a backup that is older than the broker's copy. Raising its format
/// would hide that from the other brokers (G12).
#[tokio::test(start_paused = true)]
async fn early_format_of_a_rolled_back_tree_is_not_raised() {
    let world = World::with_format(10).await;
    world.copy.set_position(Position { generation: 1, ..Position::default() });
    assert!(!world.may_register().await);
    assert_eq!(world.format().await, 10);
    assert!(world.session.read(&paths::outdated()).await.unwrap().is_some());
}
