//! Consumers that pull, that have so much time, and messages that are moved, while leaders come and go.

use std::process::Stdio;
use std::time::{Duration, Instant};

use bellwether_client::{
    DeadLetters, Delivery, ExchangeName, Overflow, QueueLimits, QueueOptions, RoutingKey,
    SettleError,
};
use bellwether_integration_tests::binary::bellwether;
use bellwether_integration_tests::driver::QueueView;
use bellwether_integration_tests::process::Process;
use tokio::process::{Child, Command};

use super::story::{Story, number};

fn numbers(deliveries: &[Delivery]) -> Vec<u64> {
    deliveries.iter().map(|delivery| number(delivery.body())).collect()
}

/// What it holds is kept across the failover, and what it did not ask for is nobody's: no delivery of it is used up.
#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_pulls_gets_each_message_once_though_the_leader_dies_between_two_pulls() {
    let mut story = Story::begins().await;
    story.queue("jobs").await;
    story.publish("jobs", 100).await;
    let client = story.driver.client().clone();
    let mut puller = client.consumer("jobs").puller().await.unwrap();
    let held = puller.get(10, Duration::from_secs(30)).await.unwrap();
    assert_eq!(numbers(&held), (0..10).collect::<Vec<_>>());
    assert_eq!(story.driver.describe("jobs").await.unwrap().counts.delivered, 10);
    let leader = story.cluster.kill_leader_of("jobs").await.unwrap();
    story.led_by_another("jobs", leader).await;
    let more = puller.get(10, Duration::from_secs(30)).await.unwrap();
    assert_eq!(numbers(&more), (10..20).collect::<Vec<_>>());
    puller.ack_all(held.into_iter().chain(more)).await.expect("it kept what it held");
    puller.close().await;

    let mut consumer = client.consumer("jobs").start().await.unwrap();
    for expected in 20..100 {
        let delivery = consumer.next().await.expect("it goes on").unwrap();
        assert_eq!((number(delivery.body()), delivery.requeue_count()), (expected, 0));
        delivery.ack().await.unwrap();
    }
    let mut puller = client.consumer("jobs").puller().await.unwrap();
    let began = Instant::now();
    assert!(puller.get(5, Duration::from_millis(300)).await.unwrap().is_empty());
    assert!(began.elapsed() >= Duration::from_millis(300), "it waited as long as it was told to");
    assert!(puller.get(5, Duration::ZERO).await.unwrap().is_empty(), "and now not at all");
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_of_all_brokers_marks_the_delivered_messages_and_not_the_backlog() {
    let mut story = Story::begins().await;
    story.queue("jobs").await;
    story.publish("jobs", 1_000).await;
    let client = story.driver.client().clone();
    let mut puller = client.consumer("jobs").puller().await.unwrap();
    let held = puller.get(48, Duration::from_secs(30)).await.unwrap();
    assert_eq!(held.len(), 48);
    story.cluster.kill_all().unwrap();
    drop((held, puller));
    story.cluster.start_brokers().await.unwrap();
    story.cluster.whole(&["jobs"]).await.unwrap();
    let mut consumer = client.consumer("jobs").prefetch(1_000).start().await.unwrap();
    for _ in 0..1_000 {
        let delivery = consumer.next().await.expect("it goes on").unwrap();
        assert_eq!(delivery.redelivered(), number(delivery.body()) < 2 * 48);
    }
}

/// A worker hangs, and so does its message. After a failover it has its time anew, and then somebody else gets it.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_worker_does_not_settle_in_time_is_anothers_also_across_a_failover() {
    let mut story = Story::begins().await;
    story.queue("jobs").await;
    story.publish("jobs", 2).await;
    let client = story.driver.client().clone();
    let within = Duration::from_secs(3);
    let slow = client.consumer("jobs").prefetch(2).ack_timeout(within);
    let mut slow = slow.start().await.unwrap();
    let (first, second) =
        (slow.next().await.unwrap().unwrap(), slow.next().await.unwrap().unwrap());
    let leader = story.cluster.kill_leader_of("jobs").await.unwrap();
    story.led_by_another("jobs", leader).await;
    second.extend(Duration::from_secs(600)).await.unwrap();

    let mut other = client.consumer("jobs").prefetch(10).start().await.unwrap();
    let taken = other.next().await.unwrap().unwrap();
    assert_eq!((number(taken.body()), taken.redelivered(), taken.requeue_count()), (0, true, 1));
    let late = first.ack().await.unwrap_err();
    assert!(matches!(late, SettleError::Stale { .. }), "{late:?}");
    taken.ack().await.unwrap();
    second.ack().await.expect("it had more time");
    let is_done = |seen: &QueueView| seen.counts.settled == 2 && seen.counts.ready == 0;
    story.cluster.until("jobs", "done with", is_done).await.unwrap();
}

impl Story {
    /// Messages that were rejected in `jobs` wait in `graveyard`.
    async fn with_dead(messages: u64) -> Story {
        let story = Story::begins().await;
        story.queue("graveyard").await;
        let dead_letters = DeadLetters {
            exchange: Some(ExchangeName::new("").unwrap()),
            routing_key: Some(RoutingKey::new("graveyard").unwrap()),
        };
        let options = QueueOptions { dead_letters, ..QueueOptions::default() };
        story.driver.client().declare_with("jobs", options).await.unwrap();
        story.cluster.whole(&["jobs"]).await.unwrap();
        story.publish("jobs", messages).await;
        let consumer = story.driver.client().consumer("jobs").prefetch(10_000);
        let mut consumer = consumer.start().await.unwrap();
        let mut rejected = Vec::new();
        for _ in 0..messages {
            rejected.push(consumer.next().await.expect("it goes on").unwrap());
        }
        consumer.reject_all(rejected).await.unwrap();
        consumer.close().await;
        let are_there = |seen: &QueueView| seen.counts.ready == messages;
        story.cluster.until("graveyard", "full of dead letters", are_there).await.unwrap();
        story
    }

    /// The command, as a process that can be killed.
    fn redrives(&self, arguments: &[&str]) -> Child {
        let mut command = Command::new(bellwether().unwrap());
        command.args(["queue", "redrive", "graveyard", "--timeout", "60s"]).args(arguments);
        command.args(["--connect", &self.cluster.addresses().join(",")]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.kill_on_drop(true).spawn().unwrap()
    }

    /// Waits until at least so many are back in `jobs`.
    async fn has_back(&self, messages: u64) {
        let are_back = |seen: &QueueView| seen.counts.ready >= messages;
        self.cluster.until("jobs", "given its messages back", are_back).await.unwrap();
    }
}

/// The tool is killed in the middle of it, then the leader of either queue, and the tool again. It is started anew each time, and knows nothing of before.
#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_go_back_once_though_the_tool_and_both_leaders_are_killed() {
    const MESSAGES: u64 = 2_000;
    let mut story = Story::with_dead(MESSAGES).await;
    for (round, dies) in (1..).zip(["", "graveyard", "jobs", ""]) {
        let mut tool = story.redrives(&["--rate", "1000"]);
        story.has_back(round * 300).await;
        if !dies.is_empty() {
            let leader = story.cluster.kill_leader_of(dies).await.unwrap();
            story.led_by_another(dies, leader).await;
        }
        tool.kill().await.unwrap();
        if !dies.is_empty() {
            story.cluster.start_brokers().await.unwrap();
            story.cluster.whole(&["jobs", "graveyard"]).await.unwrap();
        }
    }
    story.types(&["queue", "redrive", "graveyard"]).await.done();
    let is_empty = |seen: &QueueView| {
        seen.counts.ready + seen.counts.delivered + seen.counts.dead_letters_waiting == 0
    };
    story.cluster.until("graveyard", "empty", is_empty).await.unwrap();
    let mut consumer =
        story.driver.client().consumer("jobs").prefetch(10_000).start().await.unwrap();
    let mut back = Vec::new();
    for _ in 0..MESSAGES {
        back.push(consumer.next().await.expect("it goes on").unwrap());
    }
    let mut taken = numbers(&back);
    taken.sort_unstable();
    assert_eq!(taken, (0..MESSAGES).collect::<Vec<_>>());
    consumer.ack_all(back).await.unwrap();
    let (jobs, graveyard) = (
        story.driver.describe("jobs").await.unwrap().counts,
        story.driver.describe("graveyard").await.unwrap().counts,
    );
    assert_eq!((jobs.enqueued, jobs.settled), (2 * MESSAGES, MESSAGES), "none came twice");
    assert_eq!((graveyard.enqueued, graveyard.settled), (MESSAGES, MESSAGES));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_moves_what_is_chosen_and_hears_why_the_rest_stays() {
    let story = Story::with_dead(30).await;
    let rejected = story.types(&["queue", "redrive", "graveyard", "--reason", "expired"]).await;
    assert_eq!(rejected.done(), "nothing was moved from queue graveyard\n");
    let some = story.types(&["queue", "redrive", "graveyard", "--max", "10"]).await;
    assert_eq!(some.done(), "10 messages were moved from queue graveyard to jobs\n");
    let mut consumer = story.driver.client().consumer("jobs").prefetch(1).start().await.unwrap();
    let back = consumer.next().await.unwrap().unwrap();
    assert_eq!((number(back.body()), back.routing_key(), back.requeue_count()), (0, "jobs", 0));
    drop(back);
    consumer.close().await;

    let gone = story.types(&["queue", "move", "graveyard", "nowhere"]).await.refused(1);
    assert!(gone.contains("nowhere"), "{gone}");
    let limits = QueueLimits {
        max_length: Some(5),
        overflow: Overflow::RejectPublish,
        ..QueueLimits::default()
    };
    let options = QueueOptions { limits, ..QueueOptions::default() };
    story.driver.client().declare_with("small", options).await.unwrap();
    story.cluster.whole(&["small"]).await.unwrap();
    let full = story.types(&["queue", "move", "graveyard", "small"]).await.refused(1);
    assert!(full.contains("queue small is full (with 5 messages)"), "{full}");
    let counts = story.driver.describe("graveyard").await.unwrap().counts;
    assert_eq!((counts.ready, counts.settled, counts.dead_letters_waiting), (15, 15, 0));

    let got = story.asks(&["get", "graveyard", "-n", "3", "--requeue"]).await;
    assert_eq!(got.done().lines().count(), 3);
    let got = story.types(&["get", "graveyard", "-n", "100"]).await;
    assert_eq!(got.done(), (15..30).map(|number| format!("{number}\n")).collect::<String>());
    let none = story.types(&["get", "graveyard", "--wait", "100ms"]).await;
    assert_eq!(
        (none.errors.as_str(), none.code),
        ("no ready messages in queue graveyard\n", Some(0))
    );
}

/// It said that nothing was moved, and all of it arrived: the signal came while the messages were waiting to be confirmed.
#[tokio::test(flavor = "multi_thread")]
async fn who_is_stopped_while_messages_are_moved_says_what_became_of_them() {
    const MESSAGES: u64 = 50;
    let mut story = Story::begins().await;
    story.queue("jobs").await;
    let options = QueueOptions { min_isr: Some(3), ..QueueOptions::default() };
    story.driver.client().declare_with("graveyard", options).await.unwrap();
    story.cluster.whole(&["graveyard"]).await.unwrap();
    story.publish("graveyard", MESSAGES).await;
    let leads = [
        story.cluster.leader_of("jobs").await.unwrap(),
        story.cluster.leader_of("graveyard").await.unwrap(),
    ];
    let silent = (1..=3).find(|broker| !leads.contains(broker)).unwrap();
    // Nothing is confirmed without it.
    story.cluster.broker(silent).pause().unwrap();
    let (dir, address) = (tempfile::tempdir().unwrap(), story.cluster.broker(leads[1]).address());
    let mut command = std::process::Command::new(bellwether().unwrap());
    command.args(["queue", "move", "graveyard", "jobs", "--connect", &address]);
    let mut tool = Process::start("the tool", &command, &dir.path().join("said")).unwrap();
    let are_taken = |seen: &QueueView| seen.counts.delivered == MESSAGES;
    story.cluster.until("graveyard", "taken from", are_taken).await.unwrap();
    tool.terminate().unwrap();
    story.cluster.broker(silent).resume().unwrap();
    tool.end(Duration::from_secs(60)).await.unwrap();
    let said = tool.tail();
    assert!(said.contains("50 messages were moved from queue graveyard to jobs"), "{said}");
    let are_there = |seen: &QueueView| seen.counts.ready == MESSAGES;
    story.cluster.until("jobs", "given the messages", are_there).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_say_where_messages_went_and_why_none_come() {
    let story = Story::begins().await;
    let types = async |line: &str| story.types(&line.split(' ').collect::<Vec<_>>()).await;
    types("exchange declare dead --kind fanout").await.done();
    let dropped = types("publish --exchange dead m").await;
    assert!(dropped.errors.contains("1 message was dropped"), "{}", dropped.errors);

    let declare = "queue declare jobs --max-length 9 --overflow dead-letter --retry-delay 1h";
    assert!(types(declare).await.refused(2).contains("--dead-letter-exchange"));
    story.queue("graveyard").await;
    types(&format!("{declare} --dead-letter-exchange= --dead-letter-routing-key graveyard"))
        .await
        .done();
    assert_eq!(types("publish --queue jobs bad later --json").await.json()["queues"], 1);
    assert_eq!(types("get jobs --wait 30s --reject").await.done(), "bad\n");
    assert_eq!(types("consume graveyard --count 1 --prefetch-bytes 1KiB").await.done(), "bad\n");

    // It said that nothing waits.
    assert_eq!(types("get jobs --wait 30s --requeue").await.done(), "later\n");
    let none = types("get jobs").await;
    assert!(none.errors.contains("though 1 message is ready"), "{}", none.errors);
}
