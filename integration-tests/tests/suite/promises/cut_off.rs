//! Brokers that are cut off: their clients, who reach them as before, go to others.

use std::time::Instant;

use bellwether_integration_tests::cluster::Setup;
use bellwether_integration_tests::driver::{Driver, Reach};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::network::{Direction, Station};

use super::story::{PATIENCE, Story, body, felt};

const QUEUE: &str = "orders";

impl Story {
    /// With a network that can be cut.
    async fn with_network() -> Story {
        Story::set_up(Setup { network: true, ..Setup::default() }).await
    }

    /// Nothing gets from this broker to those others, or back, until [`Story::mend`].
    fn cut(&self, broker: u32, others: impl Fn(Station) -> bool + Copy) {
        let network = self.cluster.network().unwrap();
        for direction in [Direction::Out, Direction::In] {
            network.change(broker, others, direction, |lane| lane.held = true);
        }
    }

    fn mend(&self) {
        self.cluster.network().unwrap().change_all(|lane| lane.held = false);
    }

    /// A client that knows only this broker, until it is told of others.
    async fn client_of(&mut self, broker: u32) -> Driver {
        let address = self.cluster.broker(broker).address();
        Driver::connect(&Reach::plain(vec![address]), "of-one").await.unwrap()
    }
}

/// Clients waited for as long as the network was cut: the leader of before refused what they sent, for want of copies, and had what it had
/// taken lie until it heard of the others again.
#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_leader_that_is_cut_off_go_on_at_another_broker_before_the_network_is_mended()
{
    let mut story = Story::with_network().await;
    let load = story.under_load(QUEUE, 300).await;
    let leader = story.cluster.leader_of(QUEUE).await.unwrap();
    let its_client = story.client_of(leader).await;
    assert_eq!(its_client.describe(QUEUE).await.unwrap().leader, Some(leader));

    story.cut(leader, |_| true);
    load.watch();
    // Nothing is mended before all of this has happened.
    load.flows().await;
    load.goes_on(1_000).await;
    felt("leader cut off from everything", load.gaps());
    let answered = eventually("an answer by whoever leads now", PATIENCE, async || {
        let seen = its_client.describe(QUEUE).await?;
        anyhow::ensure!(seen.leader.is_some_and(|now| now != leader), "{seen:?}");
        Ok(())
    });
    answered.await.unwrap();

    story.mend();
    story.cluster.whole(&[QUEUE]).await.unwrap();
    load.ends_well().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_leader_that_is_cut_off_from_the_ensemble_alone_go_on_at_its_successor() {
    let mut story = Story::with_network().await;
    let load = story.under_load(QUEUE, 300).await;
    let leader = story.cluster.leader_of(QUEUE).await.unwrap();
    let its_client = story.client_of(leader).await;

    story.cut(leader, |other| matches!(other, Station::Server(_)));
    load.watch();
    let another = eventually("another leader", PATIENCE, async || {
        let seen = its_client.describe(QUEUE).await?;
        anyhow::ensure!(seen.leader.is_some_and(|now| now != leader), "{seen:?}");
        Ok(())
    });
    another.await.unwrap();
    load.flows().await;
    load.goes_on(1_000).await;
    felt("leader cut off from the ensemble", load.gaps());
    // What needs the coordinator is done by a broker that reaches it.
    its_client.declare_queue("declared-meanwhile", 1, None).await.unwrap();

    story.mend();
    story.cluster.whole(&[QUEUE]).await.unwrap();
    load.ends_well().await;
}

/// Each of the two leads a queue of the fanout, and redirects the producer for the other's queue.
#[tokio::test(flavor = "multi_thread")]
async fn producer_to_a_fanout_finds_the_broker_that_reaches_both_sides_of_a_partition() {
    let mut story = Story::with_network().await;
    let at_first = story.client_of(1).await;
    let queues = ["a", "b", "c", "d", "e", "f"];
    at_first.declare_fanout("all").await.unwrap();
    for queue in queues {
        at_first.client().declare(queue).await.unwrap();
        at_first.bind("all", queue, "").await.unwrap();
    }
    story.cluster.whole(&queues).await.unwrap();
    for queue in queues {
        // Describing a queue opens a connection to its leader, so that every broker is a candidate.
        at_first.describe(queue).await.unwrap();
    }
    let producer = at_first.client().producer().exchange("all").start().await.unwrap();

    story.cut(1, |other| other == Station::Broker(2));
    let confirmed = async { producer.send("across").await.unwrap().await };
    tokio::time::timeout(PATIENCE, confirmed).await.unwrap().unwrap();
}

/// The cut-off broker's cache still has the deleted queue (G11).
#[tokio::test(flavor = "multi_thread")]
async fn broker_cut_off_from_the_ensemble_does_not_answer_a_declare_with_a_deleted_queue() {
    let mut story = Story::with_network().await;
    let deleted = story.client_of(1).await.client().declare("renewed").await.unwrap().queue.id;
    story.cluster.whole(&["renewed"]).await.unwrap();
    let leader = story.cluster.leader_of("renewed").await.unwrap();
    let cut_off = leader % 3 + 1;
    let (at_leader, at_cut_off) = (story.client_of(leader).await, story.client_of(cut_off).await);
    assert_eq!(at_cut_off.client().declare("renewed").await.unwrap().queue.id, deleted);

    story.cut(cut_off, |other| matches!(other, Station::Server(_)));
    at_leader.client().delete("renewed").await.unwrap();
    let declared = eventually("a decided declare", PATIENCE, async || {
        Ok(at_cut_off.client().declare("renewed").await?.queue.id)
    });
    assert_ne!(declared.await.unwrap(), deleted);
}

/// The leader keeps its session, so only the followers can tell that it must be replaced.
#[tokio::test(flavor = "multi_thread")]
async fn leader_that_reaches_only_the_ensemble_is_replaced_and_its_clients_go_on() {
    let mut story = Story::set_up(Setup { network: true, servers: 1, ..Setup::default() }).await;
    let load = story.under_load(QUEUE, 300).await;
    for directions in [&[Direction::Out, Direction::In][..], &[Direction::Out], &[Direction::In]] {
        let leader = story.cluster.leader_of(QUEUE).await.unwrap();
        let its_client = story.client_of(leader).await;
        let name = format!("cut-{directions:?}").replace(|c: char| !c.is_alphabetic(), "");
        its_client.declare_queue(&name, 3, None).await.unwrap();
        let sender = its_client.producer(&name, "", &name, 10).await.unwrap();

        let (network, start) = (story.cluster.network().unwrap(), Instant::now());
        load.watch();
        for direction in directions {
            let brokers = |other| matches!(other, Station::Broker(_));
            network.change(leader, brokers, *direction, |lane| lane.held = true);
        }
        sender.send(body(0)).await.unwrap().outcome().await.unwrap();
        println!("{directions:?}: its own client waited {:?}", start.elapsed());
        story.led_by_another(QUEUE, leader).await;
        load.goes_on(300).await;
        felt("leader cut off from the other brokers", load.gaps());

        story.mend();
        story.cluster.whole(&[QUEUE]).await.unwrap();
    }
    load.ends_well().await;
}

/// The leader lives and the coordinator is there: nobody else comes to lead, and what is sent to this broker does not get there.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_a_broker_that_cannot_reach_the_leader_finds_a_way_around_it() {
    let mut story = Story::with_network().await;
    story.queue(QUEUE).await;
    story.driver.declare_fanout("news").await.unwrap();
    story.driver.bind("news", QUEUE, "").await.unwrap();
    let leader = story.cluster.leader_of(QUEUE).await.unwrap();
    let between = (1..=3).find(|id| *id != leader).unwrap();
    // Whoever publishes to an exchange does so where it is connected, and looks for no leader.
    let its_client = story.client_of(between).await;
    let sender = its_client.producer("around", "news", "", 10).await.unwrap();
    sender.send(body(0)).await.unwrap().outcome().await.unwrap();

    story.cut(between, |other| other == Station::Broker(leader));
    for number in 1..=10 {
        let receipt = sender.send(body(number)).await.unwrap();
        receipt.outcome().await.unwrap();
    }
    sender.close().await;
    assert_eq!(story.cluster.leader_of(QUEUE).await.unwrap(), leader);
    story.mend();
    let all: Vec<u64> = (0..=10).collect();
    assert_eq!(story.drain(QUEUE).await, all, "each once, and in order");
}
