//! Pull consumers, ack timeouts, and moving messages between queues (redrive), across failovers.

use std::process::Stdio;
use std::time::{Duration, Instant};

use bellwether_client::{
    DeadLetters, Delivery, ExchangeName, Overflow, QueueLimits, QueueOptions, RoutingKey,
    SettleError,
};
use bellwether_integration_tests::binary::bellwether;
use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::driver::QueueView;
use bellwether_integration_tests::process::Process;
use tokio::process::{Child, Command};

use super::scenario::{Scenario, number};

fn numbers(deliveries: &[Delivery]) -> Vec<u64> {
    deliveries.iter().map(|delivery| number(delivery.body())).collect()
}

/// The consumer keeps its unacked messages across the failover. Messages that it did not pull stay
/// ready and use up no delivery attempt.
#[tokio::test(flavor = "multi_thread")]
async fn pull_consumer_gets_each_message_once_across_a_failover() {
    let mut scenario = Scenario::start().await;
    scenario.queue("jobs").await;
    scenario.publish("jobs", 100).await;
    let client = scenario.driver.client().clone();
    let mut puller = client.consumer("jobs").puller().await.unwrap();
    let held = puller.get(10, Duration::from_secs(30)).await.unwrap();
    assert_eq!(numbers(&held), (0..10).collect::<Vec<_>>());
    assert_eq!(scenario.driver.describe("jobs").await.unwrap().counts.delivered, 10);
    let leader = scenario.cluster.kill_leader_of("jobs").await.unwrap();
    scenario.wait_for_new_leader("jobs", leader).await;
    let more = puller.get(10, Duration::from_secs(30)).await.unwrap();
    assert_eq!(numbers(&more), (10..20).collect::<Vec<_>>());
    puller.ack_all(held.into_iter().chain(more)).await.expect("held messages can be acked");
    puller.close().await;

    let mut consumer = client.consumer("jobs").start().await.unwrap();
    for expected in 20..100 {
        let delivery = consumer.next().await.expect("the consumer stays attached").unwrap();
        assert_eq!((number(delivery.body()), delivery.requeue_count()), (expected, 0));
        delivery.ack().await.unwrap();
    }
    let mut puller = client.consumer("jobs").puller().await.unwrap();
    let began = Instant::now();
    assert!(puller.get(5, Duration::from_millis(300)).await.unwrap().is_empty());
    assert!(began.elapsed() >= Duration::from_millis(300), "the pull returned early");
    assert!(puller.get(5, Duration::ZERO).await.unwrap().is_empty(), "the queue is not empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_of_all_brokers_marks_the_delivered_messages_and_not_the_backlog() {
    let mut scenario = Scenario::start().await;
    scenario.queue("jobs").await;
    scenario.publish("jobs", 1_000).await;
    let client = scenario.driver.client().clone();
    let mut puller = client.consumer("jobs").puller().await.unwrap();
    let held = puller.get(48, Duration::from_secs(30)).await.unwrap();
    assert_eq!(held.len(), 48);
    scenario.cluster.kill_all().unwrap();
    drop((held, puller));
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["jobs"]).await.unwrap();
    let mut consumer = client.consumer("jobs").prefetch(1_000).start().await.unwrap();
    for _ in 0..1_000 {
        let delivery = consumer.next().await.expect("the consumer stays attached").unwrap();
        assert_eq!(delivery.redelivered(), number(delivery.body()) < 2 * 48);
    }
}

/// A worker hangs while it holds a message. The failover restarts its ack timeout, and another
/// consumer gets the message when that expires.
#[tokio::test(flavor = "multi_thread")]
async fn ack_timeout_redelivers_to_another_consumer_across_a_failover() {
    let mut scenario = Scenario::start().await;
    scenario.queue("jobs").await;
    scenario.publish("jobs", 2).await;
    let client = scenario.driver.client().clone();
    let within = Duration::from_secs(3);
    let slow = client.consumer("jobs").prefetch(2).ack_timeout(within);
    let mut slow = slow.start().await.unwrap();
    let (first, second) =
        (slow.next().await.unwrap().unwrap(), slow.next().await.unwrap().unwrap());
    let leader = scenario.cluster.kill_leader_of("jobs").await.unwrap();
    scenario.wait_for_new_leader("jobs", leader).await;
    second.extend(Duration::from_mins(10)).await.unwrap();

    let mut other = client.consumer("jobs").prefetch(10).start().await.unwrap();
    let taken = other.next().await.unwrap().unwrap();
    assert_eq!((number(taken.body()), taken.redelivered(), taken.requeue_count()), (0, true, 1));
    let late = first.ack().await.unwrap_err();
    assert!(matches!(late, SettleError::Stale { .. }), "{late:?}");
    taken.ack().await.unwrap();
    second.ack().await.expect("the extended deadline holds");
    let is_done = |seen: &QueueView| seen.counts.settled == 2 && seen.counts.ready == 0;
    scenario.cluster.until("jobs", "fully settled", is_done).await.unwrap();
}

impl Scenario {
    /// Starts a cluster in which `messages` rejected messages from `jobs` wait in `graveyard`.
    async fn with_dead_letters(messages: u64) -> Scenario {
        let scenario = Scenario::start().await;
        scenario.queue("graveyard").await;
        let dead_letters = DeadLetters {
            exchange: Some(ExchangeName::new("").unwrap()),
            routing_key: Some(RoutingKey::new("graveyard").unwrap()),
        };
        let options = QueueOptions { dead_letters, ..QueueOptions::default() };
        scenario.driver.client().declare_with("jobs", options).await.unwrap();
        scenario.cluster.whole(&["jobs"]).await.unwrap();
        scenario.publish("jobs", messages).await;
        let consumer = scenario.driver.client().consumer("jobs").prefetch(10_000);
        let mut consumer = consumer.start().await.unwrap();
        let mut rejected = Vec::new();
        for _ in 0..messages {
            rejected.push(consumer.next().await.expect("the consumer stays attached").unwrap());
        }
        consumer.reject_all(rejected).await.unwrap();
        consumer.close().await;
        let are_there = |seen: &QueueView| seen.counts.ready == messages;
        scenario.cluster.until("graveyard", "full of dead letters", are_there).await.unwrap();
        scenario
    }

    /// Spawns `queue redrive` as a process that the test can kill.
    fn spawn_redrive(&self, arguments: &[&str]) -> Child {
        let mut command = Command::new(bellwether().unwrap());
        command.args(["queue", "redrive", "graveyard", "--timeout", "60s"]).args(arguments);
        command.args(["--connect", &self.cluster.addresses().join(",")]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.kill_on_drop(true).spawn().unwrap()
    }

    /// Waits until at least `messages` messages are back in `jobs`.
    async fn wait_for_redriven(&self, messages: u64) {
        let are_back = |seen: &QueueView| seen.counts.ready >= messages;
        self.cluster.until("jobs", "refilled by the redrive", are_back).await.unwrap();
    }
}

/// The command is killed midway four times, twice together with the leader of one of the queues. It
/// keeps no state between runs.
#[tokio::test(flavor = "multi_thread")]
async fn redrive_moves_each_message_once_when_the_command_and_both_leaders_are_killed() {
    const MESSAGES: u64 = 2_000;
    let mut scenario = Scenario::with_dead_letters(MESSAGES).await;
    for (round, leader_to_kill) in (1..).zip(["", "graveyard", "jobs", ""]) {
        let mut tool = scenario.spawn_redrive(&["--rate", "1000"]);
        scenario.wait_for_redriven(round * 300).await;
        if !leader_to_kill.is_empty() {
            let leader = scenario.cluster.kill_leader_of(leader_to_kill).await.unwrap();
            scenario.wait_for_new_leader(leader_to_kill, leader).await;
        }
        tool.kill().await.unwrap();
        if !leader_to_kill.is_empty() {
            scenario.cluster.start_brokers().await.unwrap();
            scenario.cluster.whole(&["jobs", "graveyard"]).await.unwrap();
        }
    }
    scenario.run_cli(&["queue", "redrive", "graveyard"]).await.expect_success();
    let is_empty = |seen: &QueueView| {
        seen.counts.ready + seen.counts.delivered + seen.counts.dead_letters_waiting == 0
    };
    scenario.cluster.until("graveyard", "empty", is_empty).await.unwrap();
    let mut consumer =
        scenario.driver.client().consumer("jobs").prefetch(10_000).start().await.unwrap();
    let mut back = Vec::new();
    for _ in 0..MESSAGES {
        back.push(consumer.next().await.expect("the consumer stays attached").unwrap());
    }
    let mut taken = numbers(&back);
    taken.sort_unstable();
    assert_eq!(taken, (0..MESSAGES).collect::<Vec<_>>());
    consumer.ack_all(back).await.unwrap();
    let (jobs, graveyard) = (
        scenario.driver.describe("jobs").await.unwrap().counts,
        scenario.driver.describe("graveyard").await.unwrap().counts,
    );
    assert_eq!(
        (jobs.enqueued, jobs.settled),
        (2 * MESSAGES, MESSAGES),
        "a message was duplicated or lost"
    );
    assert_eq!((graveyard.enqueued, graveyard.settled), (MESSAGES, MESSAGES));
}

#[tokio::test(flavor = "multi_thread")]
async fn move_and_redrive_apply_filters_and_report_why_messages_stay() {
    let scenario = Scenario::with_dead_letters(30).await;
    let rejected =
        scenario.run_cli(&["queue", "redrive", "graveyard", "--reason", "expired"]).await;
    assert_eq!(rejected.expect_success(), "nothing was moved from queue graveyard\n");
    let some = scenario.run_cli(&["queue", "redrive", "graveyard", "--max", "10"]).await;
    assert_eq!(some.expect_success(), "10 messages were moved from queue graveyard to jobs\n");
    let mut consumer = scenario.driver.client().consumer("jobs").prefetch(1).start().await.unwrap();
    let back = consumer.next().await.unwrap().unwrap();
    assert_eq!((number(back.body()), back.routing_key(), back.requeue_count()), (0, "jobs", 0));
    drop(back);
    consumer.close().await;

    let gone = scenario.run_cli(&["queue", "move", "graveyard", "nowhere"]).await.expect_failure(1);
    assert!(gone.contains("nowhere"), "{gone}");
    let limits = QueueLimits {
        max_length: Some(5),
        overflow: Overflow::RejectPublish,
        ..QueueLimits::default()
    };
    let options = QueueOptions { limits, ..QueueOptions::default() };
    scenario.driver.client().declare_with("small", options).await.unwrap();
    scenario.cluster.whole(&["small"]).await.unwrap();
    let full = scenario.run_cli(&["queue", "move", "graveyard", "small"]).await.expect_failure(1);
    assert!(full.contains("queue small is full (with 5 messages)"), "{full}");
    let counts = scenario.driver.describe("graveyard").await.unwrap().counts;
    assert_eq!((counts.ready, counts.settled, counts.dead_letters_waiting), (15, 15, 0));

    let got = scenario.run_cli_json(&["get", "graveyard", "-n", "3", "--requeue"]).await;
    assert_eq!(got.expect_success().lines().count(), 3);
    let got = scenario.run_cli(&["get", "graveyard", "-n", "100"]).await;
    assert_eq!(
        got.expect_success(),
        (15..30).map(|number| format!("{number}\n")).collect::<String>()
    );
    let none = scenario.run_cli(&["get", "graveyard", "--wait", "100ms"]).await;
    assert_eq!(
        (none.stderr.as_str(), none.code),
        ("no ready messages in queue graveyard\n", Some(0))
    );
}

/// SIGTERM arrives while the moved messages await their confirms. The command must still report
/// them as moved (G11).
#[tokio::test(flavor = "multi_thread")]
async fn terminated_move_reports_the_messages_that_it_moved() {
    const MESSAGES: u64 = 50;
    let arguments = ["--lag-limit", "1m"].map(str::to_owned).to_vec();
    let options = BrokerOptions { slow_disk: true, arguments, ..BrokerOptions::default() };
    let mut scenario = Scenario::with(options).await;
    scenario.queue("jobs").await;
    let options = QueueOptions { min_isr: Some(3), ..QueueOptions::default() };
    scenario.driver.client().declare_with("graveyard", options).await.unwrap();
    scenario.cluster.whole(&["graveyard"]).await.unwrap();
    scenario.publish("graveyard", MESSAGES).await;
    let leads = [
        scenario.cluster.leader_of("jobs").await.unwrap(),
        scenario.cluster.leader_of("graveyard").await.unwrap(),
    ];
    let stalled = (1..=3).find(|broker| !leads.contains(broker)).unwrap();
    // A queue's first consumer needs a commit to attach, and the tool starts when none is possible.
    let _idle = scenario.driver.client().consumer("graveyard").puller().await.unwrap();
    // With this disk stalled, `min_isr` = 3 blocks every confirm. Freezing the broker would also
    // end the lease that the tool needs to receive the messages.
    scenario.cluster.broker(stalled).disk_stalls().unwrap();
    let (dir, address) =
        (tempfile::tempdir().unwrap(), scenario.cluster.broker(leads[1]).address());
    let mut command = std::process::Command::new(bellwether().unwrap());
    command.args(["queue", "move", "graveyard", "jobs", "--connect", &address]);
    let mut tool = Process::start("the tool", &command, &dir.path().join("said")).unwrap();
    let are_taken = |seen: &QueueView| seen.counts.delivered == MESSAGES;
    scenario.cluster.until("graveyard", "fully delivered", are_taken).await.unwrap();
    tool.terminate().unwrap();
    scenario.cluster.broker(stalled).disk_is_well().unwrap();
    tool.end(Duration::from_mins(1)).await.unwrap();
    let output = tool.tail();
    assert!(output.contains("50 messages were moved from queue graveyard to jobs"), "{output}");
    let are_there = |seen: &QueueView| seen.counts.ready == MESSAGES;
    scenario.cluster.until("jobs", "filled by the move", are_there).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_report_dropped_dead_lettered_and_delayed_messages() {
    let scenario = Scenario::start().await;
    let run_cli = async |line: &str| scenario.run_cli(&line.split(' ').collect::<Vec<_>>()).await;
    run_cli("exchange declare dead --kind fanout").await.expect_success();
    let dropped = run_cli("publish --exchange dead m").await.expect_failure(1);
    assert!(dropped.contains("1 message was dropped"), "{dropped}");

    let declare = "queue declare jobs --max-length 9 --overflow dead-letter --retry-delay 1h";
    assert!(run_cli(declare).await.expect_failure(2).contains("--dead-letter-exchange"));
    scenario.queue("graveyard").await;
    run_cli(&format!("{declare} --dead-letter-exchange= --dead-letter-routing-key graveyard"))
        .await
        .expect_success();
    assert_eq!(run_cli("publish --queue jobs bad later --json").await.json()["queues"], 1);
    assert_eq!(run_cli("get jobs --wait 30s --reject").await.expect_success(), "bad\n");
    assert_eq!(
        run_cli("consume graveyard --count 1 --prefetch-bytes 1KiB").await.expect_success(),
        "bad\n"
    );

    // A look starts no retry delay.
    assert_eq!(run_cli("get jobs --wait 30s --requeue").await.expect_success(), "later\n");
    let mut puller = scenario.driver.client().consumer("jobs").puller().await.unwrap();
    let taken = puller.get(1, Duration::from_secs(30)).await.unwrap();
    assert_eq!(taken.len(), 1);
    puller.requeue_all(taken).await.unwrap();
    puller.close().await;

    // The message waits for its retry delay, and `get` must not call the queue empty.
    let none = run_cli("get jobs").await;
    assert!(none.stderr.contains("though 1 message is ready"), "{}", none.stderr);
}
