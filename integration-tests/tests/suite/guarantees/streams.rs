//! Streams: offsets and retention (G16) and cursors (G17), across failovers, restarts, rebuilds
//! and backups.

use std::ops::Range;
use std::time::Duration;

use bellwether_client::admin::Drain;
use bellwether_client::{
    BrokerId, Message, ReadError, Reader, ReaderBuilder, StreamMessage, StreamOptions,
    StreamPosition,
};
use bellwether_integration_tests::binary::bellwether;
use bellwether_integration_tests::damage::files::copy_directory;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::unclean_stream::{self, read_at};

use super::scenario::{Scenario, TIMEOUT, body, number};

const STREAM: &str = "events";

/// A log is checkpointed after 16 MiB, which 20 such messages exceed.
const LARGE_BYTES: usize = 1_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn reader_sees_no_gap_and_no_repeat_while_each_leader_is_killed() {
    let mut scenario = start(StreamOptions::default()).await;
    let mut reader = from(&scenario, StreamPosition::First).prefetch(7).start().await.unwrap();
    for round in 0..3 {
        publish(&scenario, round * 100..(round + 1) * 100).await;
        expect(&mut reader, round * 50..(round + 1) * 50).await;
        fail_over(&mut scenario).await;
    }
    expect(&mut reader, 150..300).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_serves_a_counted_reader_until_its_replica_moves_away() {
    let mut scenario = start(StreamOptions::default()).await;
    let client = scenario.driver.client().clone();
    let follower = scenario.cluster.leader_of(STREAM).await.unwrap() % 3 + 1;
    publish(&scenario, 0..10).await;
    // A follower that is slow to get its grant sends the reader to the leader.
    let served = eventually("the follower to serve a reader", TIMEOUT, async || {
        let mut reader = read_at(&mut scenario.cluster, follower, STREAM).await?;
        expect(&mut reader, 0..10).await;
        let broker = scenario.cluster.broker(follower);
        anyhow::ensure!(
            broker.metric("bellwether_stream_follower_deliveries_total").await? >= 10.0
        );
        anyhow::ensure!(client.describe_stream(STREAM).await?.readers == 1);
        Ok(reader)
    });
    let mut reader = served.await.unwrap();
    let refusal = client.delete_with(STREAM, true, false).await.unwrap_err().to_string();
    assert!(refusal.contains("has readers"), "{refusal}");

    scenario.cluster.add_broker().await.unwrap();
    client.drain(BrokerId(follower), Some(Drain::Copies)).await.unwrap();
    publish(&scenario, 10..20).await;
    let moved = scenario.cluster.until(STREAM, "moved", |view| !view.replicas.contains(&follower));
    moved.await.unwrap();
    publish(&scenario, 20..30).await;
    expect(&mut reader, 10..30).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_on_every_replica_notice_an_unclean_election() {
    let mut scenario = Scenario::start().await;
    assert_eq!(unclean_stream::run(&mut scenario.cluster).await.unwrap(), [""; 0]);
}

/// G24: the only replica cannot know of its loss, so no election is marked as unclean.
#[tokio::test(flavor = "multi_thread")]
async fn readers_go_back_when_the_only_disk_of_a_stream_reverts() {
    let mut scenario = start(StreamOptions::default().replicas(1)).await;
    let leader = scenario.cluster.leader_of(STREAM).await.unwrap();
    publish(&scenario, 0..10).await;
    let backup = scenario.cluster.folder().join("backup");
    scenario.cluster.broker(leader).kill().unwrap();
    copy_directory(scenario.cluster.broker(leader).data(), &backup).unwrap();
    scenario.cluster.start_brokers().await.unwrap();

    publish(&scenario, 10..30).await;
    let plain = from(&scenario, StreamPosition::First).start().await.unwrap();
    let mut waiting = from(&scenario, StreamPosition::Offset(35)).start().await.unwrap();
    let mut readers = [plain, cursor(&scenario).await];
    for reader in &mut readers {
        for message in expect(reader, 0..30).await {
            reader.ack(&message);
        }
        reader.flush().await.unwrap();
    }

    scenario.cluster.broker(leader).kill().unwrap();
    copy_directory(&backup, scenario.cluster.broker(leader).data()).unwrap();
    scenario.cluster.start_brokers().await.unwrap();
    publish(&scenario, 10..40).await;
    for reader in &mut readers {
        expect(reader, 10..40).await;
    }
    expect(&mut waiting, 35..40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_start_at_each_kind_of_position_and_filter() {
    let scenario = start(StreamOptions::default()).await;
    publish(&scenario, 0..10).await;
    let mut first = from(&scenario, StreamPosition::First).start().await.unwrap();
    let time_ms = expect(&mut first, 0..10).await.last().unwrap().time_ms();
    // The stream's clock must pass the first messages before the next ones are stored.
    tokio::time::sleep(Duration::from_millis(20)).await;
    publish(&scenario, 10..20).await;
    let second_ms = expect(&mut first, 10..20).await[0].time_ms();
    assert!(second_ms > time_ms);

    let positions = [
        (StreamPosition::Last, 19),
        (StreamPosition::Next, 20),
        (StreamPosition::Offset(7), 7),
        (StreamPosition::Time(second_ms), 10),
        (StreamPosition::Time(u64::MAX / 4), 20),
        (StreamPosition::Ago(3_600_000), 0),
    ];
    for (position, offset) in positions {
        assert_eq!(
            from(&scenario, position).start().await.unwrap().start_offset(),
            offset,
            "{position:?}"
        );
    }
    let mut odd =
        from(&scenario, StreamPosition::First).filter("1").prefetch(2).start().await.unwrap();
    for offset in (1..20).step_by(2) {
        expect(&mut odd, offset..offset + 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cursor_repeats_only_its_unacked_message_after_a_failover() {
    let mut scenario = start(StreamOptions::default()).await;
    publish(&scenario, 0..10).await;
    let mut reader = cursor(&scenario).await;
    let messages = expect(&mut reader, 0..10).await;
    messages.iter().filter(|message| message.offset() != 4).for_each(|message| reader.ack(message));
    reader.close().await.unwrap();

    fail_over(&mut scenario).await;
    let report = scenario.driver.client().describe_stream(STREAM).await.unwrap();
    assert_eq!((report.cursors[0].offset, report.cursors[0].lag), (4, 1));
    publish(&scenario, 10..12).await;
    let mut reader = cursor(&scenario).await;
    expect(&mut reader, 4..5).await;
    expect(&mut reader, 10..12).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_takes_over_only_when_the_active_reader_leaves() {
    let mut scenario = start(StreamOptions::default()).await;
    let (mut active, mut standby) = (cursor(&scenario).await, cursor(&scenario).await);
    assert_eq!((active.is_standby(), standby.is_standby()), (false, true));
    publish(&scenario, 0..5).await;
    let before = expect(&mut active, 0..5).await;

    fail_over(&mut scenario).await;
    publish(&scenario, 5..10).await;
    expect(&mut active, 5..10).await;
    before.iter().for_each(|message| active.ack(message));
    assert!(standby.is_standby());
    let client = scenario.driver.client();
    let refusal = client.reset_cursor(STREAM, "billing", StreamPosition::First).await.unwrap_err();
    assert!(refusal.to_string().contains("has a reader"), "{refusal}");

    active.close().await.unwrap();
    expect(&mut standby, 5..10).await;
}

/// The restart restores a checkpoint, and the wiped broker gets a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn retention_and_cursors_are_the_same_after_a_restart_and_on_a_rebuilt_replica() {
    let mut scenario = start(StreamOptions::default().max_bytes(5_500_000)).await;
    let client = scenario.driver.client().clone();
    assert_eq!(client.reset_cursor(STREAM, "billing", StreamPosition::First).await.unwrap(), 0);
    let producer = client.producer().to_queue(STREAM).start().await.unwrap();
    for number in 0..30 {
        producer.send_and_confirm("0".repeat(LARGE_BYTES) + &number.to_string()).await.unwrap();
    }
    wait_for_first(&scenario, 24).await;

    for broker in scenario.cluster.brokers() {
        broker.terminate().unwrap();
    }
    for broker in scenario.cluster.brokers() {
        assert!(broker.end(TIMEOUT).await.unwrap().success());
    }
    scenario.cluster.start_brokers().await.unwrap();
    for _ in 0..3 {
        scenario.cluster.whole(&[STREAM]).await.unwrap();
        let leader = scenario.cluster.kill_leader_of(STREAM).await.unwrap();
        scenario.wait_for_new_leader(STREAM, leader).await;
        scenario.cluster.broker(leader).wipe().unwrap();
        scenario.cluster.start_brokers().await.unwrap();
        expect(&mut from(&scenario, StreamPosition::First).start().await.unwrap(), 24..30).await;
    }
    let mut reader = cursor(&scenario).await;
    let missed = tokio::time::timeout(TIMEOUT, reader.next()).await.unwrap();
    assert!(matches!(missed, Err(ReadError::Overtaken { first: 0, end: 24 })), "{missed:?}");
    expect(&mut reader, 24..30).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_messages_are_removed_from_an_idle_stream_and_offsets_continue() {
    let scenario = start(StreamOptions::default().max_age(Duration::from_secs(1))).await;
    let sent = std::time::Instant::now();
    publish(&scenario, 0..10).await;
    wait_for_first(&scenario, 10).await;
    assert!(sent.elapsed() >= Duration::from_secs(1));
    assert_eq!(from(&scenario, StreamPosition::First).start().await.unwrap().start_offset(), 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_cannot_be_consumed_or_purged_and_its_deletion_ends_readers() {
    let scenario = start(StreamOptions::default()).await;
    publish(&scenario, 0..3).await;
    let client = scenario.driver.client();
    let refusal = client.consumer(STREAM).start().await.unwrap_err().to_string();
    assert!(refusal.contains("is a stream"), "{refusal}");
    let refusal = client.purge(STREAM).await.unwrap_err().to_string();
    assert!(refusal.contains("is a stream"), "{refusal}");
    scenario.queue("orders").await;
    let refusal = client.reader("orders").start().await.unwrap_err().to_string();
    assert!(refusal.contains("not a stream"), "{refusal}");

    let mut reader = from(&scenario, StreamPosition::First).start().await.unwrap();
    expect(&mut reader, 0..3).await;
    run(&scenario, &["queue", "delete", STREAM]).await;
    let ended = tokio::time::timeout(TIMEOUT, reader.next()).await.unwrap();
    assert!(matches!(ended, Err(ReadError::Ended(_))), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_restore_a_stream_with_its_messages() {
    let scenario = start(StreamOptions::default().max_age(Duration::from_hours(1))).await;
    publish(&scenario, 0..20).await;
    let dir = tempfile::tempdir().unwrap();
    let [definitions, data] =
        ["definitions.json", "data"].map(|name| dir.path().join(name).display().to_string());
    run(&scenario, &["backup", &definitions]).await;
    run(&scenario, &["backup", "--data", &data]).await;
    run(&scenario, &["queue", "delete", STREAM]).await;

    run(&scenario, &["restore", &definitions]).await;
    run(&scenario, &["restore", "--data", &data]).await;
    expect(&mut from(&scenario, StreamPosition::First).start().await.unwrap(), 0..20).await;
    run(&scenario, &["stream", "declare", STREAM, "--max-age", "1h"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_reads_from_a_position_and_from_a_cursor() {
    let scenario = start(StreamOptions::default()).await;
    publish(&scenario, 0..5).await;
    let read =
        async |flags: &[&str]| run(&scenario, &[&["stream", "read", STREAM], flags].concat()).await;
    assert_eq!(read(&["--from", "3"]).await, "3\n4\n");
    assert_eq!(read(&["--filter", "1"]).await, "1\n3\n");
    assert_eq!(read(&["--cursor", "c", "--count", "2"]).await, "0\n1\n");
    assert_eq!(read(&["--cursor", "c"]).await, "2\n3\n4\n");
    let described = run(&scenario, &["stream", "describe", STREAM, "--json"]).await;
    let described: serde_json::Value = serde_json::from_str(&described).unwrap();
    assert_eq!(
        (&described["next_offset"], &described["cursors"][0]["offset"]),
        (&5.into(), &5.into())
    );
}

async fn start(options: StreamOptions) -> Scenario {
    let scenario = Scenario::start().await;
    scenario.driver.client().declare_stream(STREAM, options).await.unwrap();
    scenario.cluster.whole(&[STREAM]).await.unwrap();
    scenario
}

async fn fail_over(scenario: &mut Scenario) {
    let leader = scenario.cluster.leader_of(STREAM).await.unwrap();
    scenario.kill_each_in_turn(STREAM, [leader].into_iter()).await;
}

/// Each message's filter value is the parity of its number.
async fn publish(scenario: &Scenario, numbers: Range<u64>) {
    let producer = scenario.driver.client().producer().to_queue(STREAM).start().await.unwrap();
    for n in numbers {
        let message =
            Message::new(body(n)).with_header("x-stream-filter-value", (n % 2).to_string());
        // `close` reports failed publishes.
        drop(producer.send(message.unwrap()).await.unwrap());
    }
    producer.close().await.unwrap();
}

fn from(scenario: &Scenario, position: StreamPosition) -> ReaderBuilder {
    scenario.driver.client().reader(STREAM).from(position)
}

async fn cursor(scenario: &Scenario) -> Reader {
    from(scenario, StreamPosition::First).cursor("billing").start().await.unwrap()
}

/// Asserts that the next messages have these offsets, and each its offset as its number.
async fn expect(reader: &mut Reader, offsets: Range<u64>) -> Vec<StreamMessage> {
    let mut messages = Vec::new();
    for offset in offsets {
        let next = tokio::time::timeout(TIMEOUT, reader.next()).await;
        let message = next.unwrap_or_else(|_| panic!("offset {offset} did not arrive")).unwrap();
        assert_eq!((message.offset(), number(message.body())), (offset, offset));
        messages.push(message);
    }
    messages
}

async fn wait_for_first(scenario: &Scenario, first: u64) {
    let trimmed = eventually("retention to remove messages", TIMEOUT, async || {
        let report = scenario.driver.client().describe_stream(STREAM).await?;
        anyhow::ensure!(report.first == first, "{report:?}");
        Ok(())
    });
    trimmed.await.unwrap();
}

/// Runs the command, asserts that it succeeds, and returns its output.
async fn run(scenario: &Scenario, arguments: &[&str]) -> String {
    let mut command = tokio::process::Command::new(bellwether().unwrap());
    command
        .args(arguments)
        .args(["--connect", &scenario.cluster.addresses().join(",")])
        .kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, command.output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
