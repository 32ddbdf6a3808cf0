//! Scaling: the commands of the manual's page, and `queue move` between brokers. No move may lose a
//! confirmed message (G1).

use std::ops::Range;

use anyhow::ensure;
use bellwether_integration_tests::driver::QueueView;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::runbook::Runbook;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::cli::{CommandOutput, Operator};
use super::scenario::{Scenario, TIMEOUT, assert_no_client_errors};

const PAGE: &str = include_str!("../../../../docs/operate/scaling.md");
const FAST_REBALANCE: [&str; 2] = ["--leader-settle", "300ms"];
const QUEUE: &str = "orders";
/// With 16 KiB each, these messages take a minute to move at 256 KiB/s.
const BACKLOG: u64 = 1_000;
const UNTHROTTLE: &str = "cluster config unset snapshot-bytes-per-second";

#[tokio::test(flavor = "multi_thread")]
async fn the_manual_scales_up_and_down_under_load() {
    let mut scenario = Scenario::with_flags(&FAST_REBALANCE).await;
    let load = scenario.start_load(QUEUE, 200).await;
    declare_idle_queues(&scenario).await;
    let added = scenario.cluster.add_broker().await.unwrap();
    let printed = run_section(&scenario, "Adding a broker").await;
    assert_contains(&printed[2], "DISK USE");
    wait_for_status(&scenario, "the new broker's share, and traffic", |status| {
        let writes = |id| broker(status, id)["usage"]["written_bytes_per_second"].as_u64();
        broker(status, added)["copies"].as_u64() > Some(0) && (1..=4).any(|id| writes(id) > Some(0))
    })
    .await;

    let printed = run_section(&scenario, "Moving and pinning a queue").await;
    assert_contains(&printed[1], "has 3 replicas, on brokers 2, 3 and 4; preferred leader 4");
    assert_contains(&printed[2], "pinned");
    assert_contains(&printed[4], "not pinned");
    let printed = run_section(&scenario, "Changing the number of replicas").await;
    assert_contains(&printed[1], "4 (declared with 3)");
    let printed = run_section(&scenario, "Draining a broker").await;
    assert_contains(&printed[2], "replicas moved away from broker 2");
    succeed(&scenario, "cluster rebalance").await;
    let printed = run_section(&scenario, "Removing a broker").await;
    assert_contains(&printed[1], "moved away from broker 2: it can be stopped permanently");
    wait_until_on(&scenario, &[1, 3, 4]).await;
    assert_no_client_errors(&load.finish_clean().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn repairs_only_leaves_a_new_broker_empty_but_retires_another() {
    let mut scenario = Scenario::with_flags(&FAST_REBALANCE).await;
    declare_idle_queues(&scenario).await;
    let heading = "Limiting balancing to repairs";
    let mut section = Runbook::section_of(PAGE, heading, &scenario.cluster).unwrap();
    section.run_block().await.unwrap();
    wait_for_status(&scenario, "the setting", |it| it["balance"]["repairs_only"] == true).await;
    let added = scenario.cluster.add_broker().await.unwrap();
    wait_for_status(&scenario, "a load report", |it| broker(it, added)["usage"].is_object()).await;
    assert_contains(&succeed(&scenario, "cluster rebalance").await, "allows only repairs");
    assert_eq!(broker(&run(&scenario, "cluster status --json").await.json(), added)["copies"], 0);

    assert_contains(&succeed(&scenario, "cluster retire 1").await, "11 replicas moved away");
    succeed(&scenario, "cluster drain 1 --undo").await;
    section.run_block().await.unwrap();
    wait_for_status(&scenario, "balancing", |it| broker(it, 1)["copies"].as_u64() > Some(0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_has_just_died_can_be_retired() {
    let mut scenario = with_throttled_backlog(4).await;
    succeed(&scenario, UNTHROTTLE).await;
    scenario.cluster.broker(3).kill().unwrap();
    succeed(&scenario, "cluster retire 3").await;
    wait_until_on(&scenario, &[1, 2, 4]).await;
    assert_eq!(scenario.drain(QUEUE).await, Vec::from_iter(0..BACKLOG));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_to_other_brokers_survives_the_death_of_the_leader() {
    let mut scenario = with_throttled_backlog(6).await;
    let moving = start_move(&scenario, "4,5,6").await;
    publish(&scenario, BACKLOG..BACKLOG + 10).await;
    scenario.cluster.kill_leader_of(QUEUE).await.unwrap();
    publish(&scenario, BACKLOG + 10..BACKLOG + 20).await;
    succeed(&scenario, UNTHROTTLE).await;
    moving.await.unwrap().expect_success();
    wait_until_on(&scenario, &[4, 5, 6]).await;
    assert_eq!(scenario.drain(QUEUE).await, Vec::from_iter(0..BACKLOG + 20));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_ends_when_its_destination_dies() {
    let mut scenario = with_throttled_backlog(4).await;
    let moving = start_move(&scenario, "1,2,4").await;
    scenario.cluster.broker(4).kill().unwrap();
    assert_contains(&moving.await.unwrap().expect_failure(1), "was cancelled");
    wait_until_on(&scenario, &[1, 2, 3]).await;
    wait_for_status(&scenario, "no moves", |it| it["balance"]["running"] == json!([])).await;
    assert_eq!(scenario.drain(QUEUE).await, Vec::from_iter(0..BACKLOG));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_ends_when_the_queue_is_moved_back_or_deleted() {
    let scenario = with_throttled_backlog(4).await;
    let moving = start_move(&scenario, "1,2,4").await;
    succeed(&scenario, "queue move orders --brokers 1,2,3").await;
    assert_contains(&moving.await.unwrap().expect_failure(1), "was cancelled");
    let moving = start_move(&scenario, "1,2,4").await;
    succeed(&scenario, "queue delete orders").await;
    assert_contains(&moving.await.unwrap().expect_failure(1), QUEUE);
    wait_for_status(&scenario, "no moves", |it| it["balance"]["running"] == json!([])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replica_count_changes_under_load_and_the_declaration_still_matches() {
    let scenario = Scenario::with_brokers(5, &FAST_REBALANCE).await;
    let load = scenario.start_load(QUEUE, 200).await;
    for (replicas, min_isr) in [(5, 3), (1, 1), (3, 2)] {
        succeed(&scenario, &format!("queue move orders --replicas {replicas}")).await;
        let queue = scenario.driver.client().queue_condition(QUEUE).await.unwrap().queue;
        assert_eq!((queue.in_sync.len(), queue.min_isr), (replicas, min_isr), "{queue:?}");
        scenario.driver.declare_queue(QUEUE, 3, None).await.unwrap();
        load.wait_for_confirms(100).await;
    }
    assert_no_client_errors(&load.finish_clean().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn pins_survive_a_new_broker_and_a_drain() {
    let mut scenario = Scenario::with_flags(&FAST_REBALANCE).await;
    // Without the pins, the balancer would spread this many queues.
    for queue in declare_idle_queues(&scenario).await {
        succeed(&scenario, &format!("queue move {queue} --leader 1 --pin --no-wait")).await;
    }
    let added = scenario.cluster.add_broker().await.unwrap();
    let is_as_pinned =
        |it: &Value| broker(it, 1)["leads"] == 11 && broker(it, added)["copies"] == 0;
    wait_for_status(&scenario, "the pinned placement", is_as_pinned).await;
    assert_contains(&succeed(&scenario, "cluster drain 1").await, "leaderships moved away");
    succeed(&scenario, "cluster drain 1 --undo").await;
    assert_contains(&succeed(&scenario, "cluster rebalance").await, "counts differ");
    wait_for_status(&scenario, "the pinned placement", is_as_pinned).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_and_a_dry_run_change_nothing() {
    let scenario = Scenario::start().await;
    scenario.queue(QUEUE).await;
    for (arguments, code, text) in [
        ("orders", 2, "name a destination queue"),
        ("orders --dry-run", 2, "name a destination queue"),
        ("orders other --no-wait", 2, "cannot be used with"),
        ("orders --max 1 --leader 1", 2, "cannot be used with"),
        ("orders --pin --unpin", 2, "cannot be used with"),
        ("orders --replicas 0", 2, "--replicas"),
        ("orders --brokers 1,two", 2, "a broker id is a number"),
        ("orders --brokers 1,2,9", 2, "broker 9"),
        ("orders --brokers 1,1,2", 2, "broker 1 is named twice"),
        ("orders --replicas 4", 2, "only 3 can be placed"),
        ("orders --brokers 1,2 --leader 3 --pin", 2, "broker 3"),
        ("orders --brokers 1,2 --replicas 3", 2, "2 brokers were named"),
        ("missing --pin", 1, "missing"),
    ] {
        let output = run(&scenario, &format!("queue move {arguments}")).await;
        assert_contains(&output.expect_failure(code), text);
    }
    let preview = succeed(&scenario, "queue move orders --brokers 2 --pin --dry-run").await;
    assert_contains(&preview, "would have 1 replica, on broker 2");
    let queue = run(&scenario, "queue describe orders --json").await.json();
    assert_eq!((&queue["pinned"], &queue["replicas_wanted"]), (&json!(false), &json!(3)));
}

async fn run(scenario: &Scenario, line: &str) -> CommandOutput {
    scenario.run_cli(&Vec::from_iter(line.split(' '))).await
}

async fn succeed(scenario: &Scenario, line: &str) -> String {
    tokio::time::timeout(TIMEOUT, run(scenario, line)).await.expect(line).expect_success()
}

/// Runs the only code block of a section of the page.
async fn run_section(scenario: &Scenario, heading: &str) -> Vec<String> {
    let mut section = Runbook::section_of(PAGE, heading, &scenario.cluster).unwrap();
    let printed = tokio::time::timeout(TIMEOUT, section.run_block()).await.expect(heading).unwrap();
    assert!(section.is_finished(), "{heading} has an untested block");
    printed
}

#[track_caller]
fn assert_contains(output: &str, text: &str) {
    assert!(output.contains(text), "no {text:?} in: {output}");
}

async fn declare_idle_queues(scenario: &Scenario) -> Vec<String> {
    let names: Vec<String> = (1..=11).map(|number| format!("idle-{number}")).collect();
    for name in &names {
        scenario.queue(name).await;
    }
    names
}

fn broker(status: &Value, id: u32) -> &Value {
    let mut brokers = status["brokers"].as_array().into_iter().flatten();
    brokers.find(|broker| broker["id"] == id).unwrap_or(&Value::Null)
}

async fn wait_for_status(scenario: &Scenario, what: &str, holds: impl Fn(&Value) -> bool) {
    let seen = eventually(what, TIMEOUT, async || {
        let status = run(scenario, "cluster status --json").await.json();
        ensure!(holds(&status), "{status}");
        Ok(())
    });
    seen.await.unwrap();
}

async fn wait_until_on(scenario: &Scenario, brokers: &[u32]) {
    let are_those =
        |ids: &[u32]| ids.len() == brokers.len() && ids.iter().all(|id| brokers.contains(id));
    let is_there = |queue: &QueueView| are_those(&queue.replicas) && are_those(&queue.in_sync);
    scenario.cluster.until(QUEUE, &format!("on {brokers:?}"), is_there).await.unwrap();
}

/// Starts a cluster whose queue is pinned to brokers 1 to 3, and moves too slowly to finish.
async fn with_throttled_backlog(brokers: u32) -> Scenario {
    // Only reads from disk are throttled.
    let flags = [FAST_REBALANCE, ["--cache-bytes", "1MiB"]].concat();
    let scenario = Scenario::with_brokers(brokers, &flags).await;
    scenario.queue(QUEUE).await;
    succeed(&scenario, "cluster config set snapshot-bytes-per-second 256KiB").await;
    succeed(&scenario, "queue move orders --brokers 1,2,3 --leader 1 --pin").await;
    publish(&scenario, 0..BACKLOG).await;
    scenario
}

async fn publish(scenario: &Scenario, numbers: Range<u64>) {
    let name = format!("from-{}", numbers.start);
    let sender = scenario.driver.producer(&name, "", QUEUE, 100).await.unwrap();
    let mut pending = Vec::new();
    for number in numbers {
        pending.push(sender.send(format!("{number:016384}").into()).await.unwrap());
    }
    for receipt in pending {
        receipt.outcome().await.unwrap();
    }
    sender.close().await;
}

/// Starts `queue move`, and returns once the status shows a partly transferred replica.
async fn start_move(scenario: &Scenario, brokers: &'static str) -> JoinHandle<CommandOutput> {
    let operator = Operator { addresses: scenario.cluster.addresses(), login: None };
    let command = tokio::spawn(async move {
        let arguments = ["queue", "move", QUEUE, "--brokers", brokers];
        tokio::time::timeout(2 * TIMEOUT, operator.run_cli(&arguments)).await.unwrap()
    });
    wait_for_status(scenario, "a move under way", |status| {
        let first = &status["balance"]["running"][0];
        let transferred = first["transferred_bytes"].as_u64();
        Some(0) < transferred && transferred < first["bytes"].as_u64()
    })
    .await;
    command
}
