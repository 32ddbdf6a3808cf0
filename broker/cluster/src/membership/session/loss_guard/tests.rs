//! Tests of joining a coordinator that has lost the cluster's state.

use bellwether_coordinator::coordinator::{Connector, Path};
use bellwether_coordinator::embedded::{Embedded, EmbeddedConfig};
use bellwether_coordinator::paths;
use bellwether_coordinator::state_loss::{AcceptError, Waiting, accept, waiting};
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::*;
use crate::membership::session::connect_and_join;

const CLUSTER: ClusterId = ClusterId(Uuid::from_u128(1));
const OTHER: ClusterId = ClusterId(Uuid::from_u128(2));
const QUEUE: QueueId = QueueId(Uuid::from_u128(3));

/// An empty coordinator, and an operator's session with it.
struct World {
    connector: Arc<dyn Connector>,
    operator: Arc<dyn Coordinator>,
    health: Arc<Health>,
}

impl World {
    async fn new() -> World {
        let embedded = Embedded::start(EmbeddedConfig::default()).unwrap();
        let connector = Arc::new(embedded.connector(Duration::from_secs(10)));
        World { operator: connector.connect().await.unwrap(), connector, health: Arc::default() }
    }

    /// Starts a broker, with a log of `QUEUE` if its data directory belongs to a cluster. Returns
    /// after a minute on the paused clock.
    async fn start(
        &self,
        broker: u32,
        dir: Option<ClusterId>,
        wanted: Option<ClusterId>,
    ) -> JoinHandle<ClusterId> {
        let queues = move || dir.map(|_| QUEUE).into_iter().collect();
        let guard = LossGuard::new(BrokerId(broker), Arc::clone(&self.health), queues);
        let connector = Arc::clone(&self.connector);
        let joining = async move { connect_and_join(&connector, &guard, dir, wanted).await };
        let joined = tokio::spawn(async { joining.await.unwrap().1 });
        tokio::time::sleep(Duration::from_mins(1)).await;
        joined
    }

    fn reports_loss(&self) -> bool {
        self.health.readiness_issues().contains(&HealthIssue::CoordinatorStateLost)
    }
}

#[tokio::test(start_paused = true)]
async fn nobody_joins_an_emptied_coordinator_until_an_operator_accepts_it() {
    let world = World::new().await;
    assert_eq!(waiting(&*world.operator).await, Err(AcceptError::NobodyWaits));
    let with_data = world.start(1, Some(CLUSTER), None).await;
    let without_data = world.start(2, None, None).await;
    assert!(!with_data.is_finished() && !without_data.is_finished() && world.reports_loss());
    assert_eq!(world.operator.read(&paths::cluster()).await, Ok(None));
    let expected = Waiting { cluster: CLUSTER, brokers: vec![BrokerId(1)] };
    assert_eq!(waiting(&*world.operator).await, Ok(expected));

    accept(&*world.operator, CLUSTER).await.unwrap();
    assert_eq!((with_data.await.unwrap(), without_data.await.unwrap()), (CLUSTER, CLUSTER));
    assert!(!world.reports_loss());
    assert_eq!(waiting(&*world.operator).await, Err(AcceptError::NobodyWaits));
    assert!(world.start(3, Some(CLUSTER), None).await.is_finished(), "one decision covers all");
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_an_empty_broker_founded_under_the_same_id_is_not_joined() {
    let world = World::new().await;
    assert!(world.start(1, None, Some(CLUSTER)).await.is_finished());
    let with_data = world.start(2, Some(CLUSTER), Some(CLUSTER)).await;
    assert!(!with_data.is_finished() && world.reports_loss());
    accept(&*world.operator, CLUSTER).await.unwrap();
    assert_eq!(with_data.await.unwrap(), CLUSTER);
}

#[tokio::test(start_paused = true)]
async fn any_trace_of_the_broker_or_its_queues_shows_that_the_state_is_intact() {
    let broker = BrokerId(2);
    let traces: [Path; 4] =
        [paths::store(broker), paths::drained(broker), paths::queue(QUEUE), paths::deleted(QUEUE)];
    for trace in traces {
        let world = World::new().await;
        world.start(1, None, Some(CLUSTER)).await;
        world.operator.make_parents(&trace).await.unwrap();
        assert!(world.start(2, Some(CLUSTER), None).await.is_finished(), "{trace}");
    }
}

#[tokio::test(start_paused = true)]
async fn brokers_of_two_clusters_are_not_accepted_into_one_tree() {
    let world = World::new().await;
    world.start(1, Some(CLUSTER), None).await;
    world.start(2, Some(OTHER), None).await;
    assert_eq!(waiting(&*world.operator).await, Err(AcceptError::SeveralClusters(CLUSTER, OTHER)));
}
