//! Network partitions: clients that can still reach an isolated broker move to another one.

use std::time::Instant;

use bellwether_integration_tests::cluster::Setup;
use bellwether_integration_tests::driver::{Driver, Reach};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::network::{Direction, Station};

use super::scenario::{Scenario, TIMEOUT, body, print_gaps};

const QUEUE: &str = "orders";

impl Scenario {
    /// Starts a cluster whose network can be partitioned.
    async fn with_network() -> Scenario {
        Scenario::set_up(Setup { network: true, ..Setup::shared(3) }).await
    }

    /// Blocks traffic in both directions between `broker` and `others` until [`Scenario::heal`].
    fn partition(&self, broker: u32, others: impl Fn(Station) -> bool + Copy) {
        let network = self.cluster.network().unwrap();
        for direction in [Direction::Out, Direction::In] {
            network.change(broker, others, direction, |lane| lane.held = true);
        }
    }

    fn heal(&self) {
        self.cluster.network().unwrap().change_all(|lane| lane.held = false);
    }

    /// A client that bootstraps from `broker` only.
    async fn client_of(&mut self, broker: u32) -> Driver {
        let address = self.cluster.broker(broker).address();
        Driver::connect(&Reach::plain(vec![address]), "of-one").await.unwrap()
    }
}

/// An isolated leader cannot confirm publishes, so its clients must not wait there until the
/// partition heals.
#[tokio::test(flavor = "multi_thread")]
async fn clients_of_an_isolated_leader_move_before_the_partition_heals() {
    let mut scenario = Scenario::with_network().await;
    let load = scenario.start_load(QUEUE, 300).await;
    let leader = scenario.cluster.leader_of(QUEUE).await.unwrap();
    let its_client = scenario.client_of(leader).await;
    assert_eq!(its_client.describe(QUEUE).await.unwrap().leader, Some(leader));

    scenario.partition(leader, |_| true);
    load.watch();
    // All of the following must happen while the partition lasts.
    load.wait_for_traffic().await;
    load.wait_for_confirms(300).await;
    print_gaps("leader isolated from everything", load.gaps());
    let answered = eventually("an answer from the new leader", TIMEOUT, async || {
        let seen = its_client.describe(QUEUE).await?;
        anyhow::ensure!(seen.leader.is_some_and(|now| now != leader), "{seen:?}");
        Ok(())
    });
    answered.await.unwrap();

    scenario.heal();
    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    load.finish_clean().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_leader_isolated_from_the_ensemble_move_to_its_successor() {
    let mut scenario = Scenario::with_network().await;
    let load = scenario.start_load(QUEUE, 300).await;
    let leader = scenario.cluster.leader_of(QUEUE).await.unwrap();
    let its_client = scenario.client_of(leader).await;

    scenario.partition(leader, |other| matches!(other, Station::Server(_)));
    load.watch();
    let another = eventually("another leader", TIMEOUT, async || {
        let seen = its_client.describe(QUEUE).await?;
        anyhow::ensure!(seen.leader.is_some_and(|now| now != leader), "{seen:?}");
        Ok(())
    });
    another.await.unwrap();
    load.wait_for_traffic().await;
    load.wait_for_confirms(300).await;
    print_gaps("leader isolated from the ensemble", load.gaps());
    // A request that needs the coordinator is served by a broker that can reach it.
    its_client.declare_queue("declared-meanwhile", 1, None).await.unwrap();

    scenario.heal();
    scenario.cluster.whole(&[QUEUE]).await.unwrap();
    load.finish_clean().await;
}

/// Each of the two partitioned brokers leads a queue of the fanout, and redirects the producer for
/// the other's queue.
#[tokio::test(flavor = "multi_thread")]
async fn producer_to_a_fanout_finds_the_broker_that_reaches_both_sides_of_a_partition() {
    let mut scenario = Scenario::with_network().await;
    let at_first = scenario.client_of(1).await;
    let queues = ["a", "b", "c", "d", "e", "f"];
    at_first.declare_fanout("all").await.unwrap();
    for queue in queues {
        at_first.client().declare(queue).await.unwrap();
        at_first.bind("all", queue, "").await.unwrap();
    }
    scenario.cluster.whole(&queues).await.unwrap();
    for queue in queues {
        // Describing a queue opens a connection to its leader, so that every broker is a candidate.
        at_first.describe(queue).await.unwrap();
    }
    let producer = at_first.client().producer().exchange("all").start().await.unwrap();

    scenario.partition(1, |other| other == Station::Broker(2));
    let confirmed = async { producer.send("across").await.unwrap().await };
    tokio::time::timeout(TIMEOUT, confirmed).await.unwrap().unwrap();
}

/// The isolated broker's cache still has the deleted queue (G11).
#[tokio::test(flavor = "multi_thread")]
async fn broker_isolated_from_the_ensemble_does_not_answer_a_declare_with_a_deleted_queue() {
    let mut scenario = Scenario::with_network().await;
    let deleted = scenario.client_of(1).await.client().declare("renewed").await.unwrap().queue.id;
    scenario.cluster.whole(&["renewed"]).await.unwrap();
    let leader = scenario.cluster.leader_of("renewed").await.unwrap();
    let isolated = leader % 3 + 1;
    let (at_leader, at_isolated) =
        (scenario.client_of(leader).await, scenario.client_of(isolated).await);
    assert_eq!(at_isolated.client().declare("renewed").await.unwrap().queue.id, deleted);

    scenario.partition(isolated, |other| matches!(other, Station::Server(_)));
    at_leader.client().delete("renewed").await.unwrap();
    let declared = eventually("a decided declare", TIMEOUT, async || {
        Ok(at_isolated.client().declare("renewed").await?.queue.id)
    });
    assert_ne!(declared.await.unwrap(), deleted);
}

/// The leader keeps its session, so only the followers can tell that it must be replaced.
#[tokio::test(flavor = "multi_thread")]
async fn leader_that_reaches_only_the_ensemble_is_replaced_and_its_clients_continue() {
    let mut scenario = Scenario::set_up(Setup { network: true, ..Setup::shared(1) }).await;
    let load = scenario.start_load(QUEUE, 300).await;
    for directions in [&[Direction::Out, Direction::In][..], &[Direction::Out], &[Direction::In]] {
        let leader = scenario.cluster.leader_of(QUEUE).await.unwrap();
        let its_client = scenario.client_of(leader).await;
        let name = format!("cut-{directions:?}").replace(|c: char| !c.is_alphabetic(), "");
        its_client.declare_queue(&name, 3, None).await.unwrap();
        let sender = its_client.producer(&name, "", &name, 10).await.unwrap();

        let (network, start) = (scenario.cluster.network().unwrap(), Instant::now());
        load.watch();
        for direction in directions {
            let brokers = |other| matches!(other, Station::Broker(_));
            network.change(leader, brokers, *direction, |lane| lane.held = true);
        }
        sender.send(body(0)).await.unwrap().outcome().await.unwrap();
        println!("{directions:?}: its own client waited {:?}", start.elapsed());
        scenario.wait_for_new_leader(QUEUE, leader).await;
        load.wait_for_confirms(300).await;
        print_gaps("leader isolated from the other brokers", load.gaps());

        scenario.heal();
        scenario.cluster.whole(&[QUEUE]).await.unwrap();
    }
    load.finish_clean().await;
}

/// The leader is alive and keeps its session, so no failover happens, but the client's broker
/// cannot forward publishes to it.
#[tokio::test(flavor = "multi_thread")]
async fn producer_leaves_a_broker_that_cannot_reach_the_leader() {
    let mut scenario = Scenario::with_network().await;
    scenario.queue(QUEUE).await;
    scenario.driver.declare_fanout("news").await.unwrap();
    scenario.driver.bind("news", QUEUE, "").await.unwrap();
    let leader = scenario.cluster.leader_of(QUEUE).await.unwrap();
    let forwarder = (1..=3).find(|id| *id != leader).unwrap();
    // A producer to an exchange publishes on the broker that it is connected to, and does not look
    // for a leader.
    let its_client = scenario.client_of(forwarder).await;
    let sender = its_client.producer("around", "news", "", 10).await.unwrap();
    sender.send(body(0)).await.unwrap().outcome().await.unwrap();

    scenario.partition(forwarder, |other| other == Station::Broker(leader));
    for number in 1..=10 {
        let receipt = sender.send(body(number)).await.unwrap();
        receipt.outcome().await.unwrap();
    }
    sender.close().await;
    assert_eq!(scenario.cluster.leader_of(QUEUE).await.unwrap(), leader);
    scenario.heal();
    let all: Vec<u64> = (0..=10).collect();
    assert_eq!(scenario.drain(QUEUE).await, all, "messages were lost, duplicated or reordered");
}
