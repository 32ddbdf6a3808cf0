//! Message backup and restore: each message is copied exactly once, even if the leader dies
//! meanwhile.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use bellwether_client::{HeaderValue, Headers, Message};
use bellwether_integration_tests::binary::bellwether;
use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::process::wait_until_stopped;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::process::{Child, Command};

use super::scenario::{Scenario, TIMEOUT, number};

/// Enough messages that a backup or restore can be interrupted midway.
const MESSAGES: u64 = 30_000;
const BODY_BYTES: usize = 1_024;

fn command(scenario: &Scenario, arguments: &[&str]) -> Command {
    let mut command = Command::new(bellwether().unwrap());
    command.args(arguments).args(["--json", "--connect", &scenario.cluster.addresses().join(",")]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Waits for the command, asserts that it succeeded, and returns its JSON output.
async fn json_output(child: Child) -> Value {
    let output = tokio::time::timeout(TIMEOUT, child.wait_with_output()).await.unwrap().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{text}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn signal(child: &Child, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(child.id().unwrap()).unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
}

fn partial_path(file: &Path) -> PathBuf {
    let mut part = file.as_os_str().to_owned();
    part.push(".part");
    part.into()
}

/// Publishes numbered messages of `BODY_BYTES` bytes. Every tenth has a header.
async fn fill(scenario: &Scenario, queue: &str) -> Vec<u64> {
    scenario.queue(queue).await;
    let producer = scenario.driver.client().producer().to_queue(queue).start().await.unwrap();
    for number in 0..MESSAGES {
        let mut message = Message::new(format!("{number:0>BODY_BYTES$}"));
        if number.is_multiple_of(10) {
            let mut headers = Headers::default();
            headers.0.insert("number".into(), HeaderValue::UInt(number));
            message = message.with_headers(headers).unwrap();
        }
        drop(producer.send(message).await.unwrap());
    }
    producer.close().await.unwrap();
    (0..MESSAGES).collect()
}

/// Browses the queue without consuming, checks the headers, and returns the numbers in order.
async fn browse_all(scenario: &Scenario, queue: &str) -> Vec<u64> {
    let mut browser = scenario.driver.client().browse(queue).unwrap();
    let mut seen = Vec::new();
    while let Some(page) = browser.next_page().await.unwrap() {
        for message in page {
            let number = number(message.body());
            let header = message.headers().unwrap().0.get("number").cloned();
            assert_eq!(header, number.is_multiple_of(10).then_some(HeaderValue::UInt(number)));
            seen.push(number);
        }
    }
    seen
}

async fn enqueued(scenario: &Scenario, queue: &str) -> u64 {
    scenario.driver.describe(queue).await.unwrap().counts.enqueued
}

/// Starts a restore and suspends it with only some messages stored. The restore runs only while the
/// followers' disks stall. It then stops at the first uncommitted record, so it cannot finish
/// however slow the test is. That record may also be its pause or one of the leader's own, such as
/// a clock correction, so the steps repeat until messages are stored.
async fn suspended_restore(scenario: &mut Scenario, queue: &str, arguments: &[&str]) -> Child {
    let before = enqueued(scenario, queue).await;
    // A restarted broker soon takes its leadership back, which it cannot do with a stalled disk.
    let settled = scenario.cluster.until(queue, "the preferred replica leads", |seen| {
        seen.leader == seen.replicas.first().copied()
    });
    let followers = settled.await.unwrap().replicas.split_off(1);
    let mut suspended = None;
    loop {
        for follower in &followers {
            scenario.cluster.broker(*follower).disk_stalls().unwrap();
        }
        let restore = suspended.unwrap_or_else(|| command(scenario, arguments).spawn().unwrap());
        signal(&restore, Signal::CONT);
        let appended = eventually("an uncommitted record", TIMEOUT, async || {
            let counts = scenario.driver.client().describe(queue).await?.counts;
            anyhow::ensure!(counts.high_watermark < counts.log_end, "{counts:?}");
            Ok(())
        });
        appended.await.unwrap();
        suspend(&restore);
        for follower in &followers {
            scenario.cluster.broker(*follower).disk_is_well().unwrap();
        }
        let committed = eventually("the log to be committed", TIMEOUT, async || {
            let counts = scenario.driver.client().describe(queue).await?.counts;
            anyhow::ensure!(counts.high_watermark == counts.log_end, "{counts:?}");
            Ok(counts.enqueued - before)
        });
        let stored = committed.await.unwrap();
        assert!(stored < MESSAGES, "the restore has finished");
        if stored > 0 {
            return restore;
        }
        suspended = Some(restore);
    }
}

/// Starts a backup and suspends it with only some messages written. If the backup finishes first,
/// this deletes the file and tries again.
async fn suspended_backup(scenario: &Scenario, arguments: &[&str], file: &Path) -> Child {
    let caught = eventually("a backup to be suspended midway", TIMEOUT, async || {
        let mut backup = command(scenario, arguments).spawn()?;
        let part = partial_path(file);
        while std::fs::metadata(&part).map_or(0, |part| part.len()) < 1 << 20 {
            if let Some(status) = backup.try_wait()? {
                anyhow::ensure!(status.success(), "{status}");
                break;
            }
            tokio::task::yield_now().await;
        }
        if backup.try_wait()?.is_none() {
            suspend(&backup);
            if part.exists() && !file.exists() {
                return Ok(backup);
            }
            signal(&backup, Signal::CONT);
            backup.wait().await?;
        }
        std::fs::remove_file(file)?;
        anyhow::bail!("the backup finished before it was suspended")
    });
    caught.await.unwrap()
}

fn suspend(child: &Child) {
    signal(child, Signal::STOP);
    wait_until_stopped(child.id().unwrap()).unwrap();
}

impl Scenario {
    async fn with_stallable_disks() -> Scenario {
        Scenario::with(BrokerOptions { slow_disk: true, ..BrokerOptions::default() }).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_restore_copy_each_message_once_across_failovers() {
    let mut scenario = Scenario::with_stallable_disks().await;
    let all = fill(&scenario, "orders").await;
    // The backup must include unacked messages.
    let mut consumer = scenario.driver.consumer("orders", 100).await.unwrap();
    let held = tokio::time::timeout(TIMEOUT, consumer.next()).await.unwrap().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("orders.backup");
    let named = file.to_str().unwrap();

    let arguments = ["backup", "--data", "--queue", "ord*", named];
    let backup = suspended_backup(&scenario, &arguments, &file).await;
    assert!(!file.exists(), "an incomplete backup has its final name");
    let first = scenario.cluster.kill_leader_of("orders").await.unwrap();
    signal(&backup, Signal::CONT);
    let text = json_output(backup).await;
    assert_eq!(text["messages"], MESSAGES);
    assert!(file.exists() && !partial_path(&file).exists());
    drop(held);
    consumer.close().await;
    scenario.wait_for_new_leader("orders", first).await;
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    assert_eq!(browse_all(&scenario, "orders").await, all, "the backup changed the queue");

    // Restoring into a non-empty queue requires `--append`.
    let output = command(&scenario, &["restore", "--data", named]).output().await.unwrap();
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.contains("holds 30,000 messages") && text.contains("--append"), "{text}");

    scenario.driver.client().purge("orders").await.unwrap();
    let before = enqueued(&scenario, "orders").await;
    let restore = suspended_restore(&mut scenario, "orders", &["restore", "--data", named]).await;
    scenario.cluster.kill_leader_of("orders").await.unwrap();
    signal(&restore, Signal::CONT);
    let text = json_output(restore).await;
    assert_eq!(
        (&text["resumed"], &text["queues"][0]["verified"]),
        (&false.into(), &"content".into())
    );
    assert_eq!(browse_all(&scenario, "orders").await, all);
    assert_eq!(enqueued(&scenario, "orders").await, before + MESSAGES, "wrong number restored");
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_restore_resumes_without_duplicates() {
    let mut scenario = Scenario::with_stallable_disks().await;
    let all = fill(&scenario, "orders").await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("orders.backup");
    let named = file.to_str().unwrap();
    json_output(command(&scenario, &["backup", "--data", named]).spawn().unwrap()).await;

    // An interrupted backup (Ctrl-C) leaves no file.
    let other = dir.path().join("other.backup");
    let arguments = ["backup", "--data", other.to_str().unwrap()];
    let mut interrupted = suspended_backup(&scenario, &arguments, &other).await;
    signal(&interrupted, Signal::INT);
    signal(&interrupted, Signal::CONT);
    let status = tokio::time::timeout(TIMEOUT, interrupted.wait()).await.unwrap().unwrap();
    assert_eq!(status.code(), Some(1));
    assert!(
        !other.exists() && !partial_path(&other).exists(),
        "the interrupted backup left a file"
    );

    scenario.driver.client().purge("orders").await.unwrap();
    let before = enqueued(&scenario, "orders").await;
    let mut restore =
        suspended_restore(&mut scenario, "orders", &["restore", "--data", named]).await;
    restore.kill().await.unwrap();
    let text =
        json_output(command(&scenario, &["restore", "--data", named]).spawn().unwrap()).await;
    assert_eq!(
        (&text["resumed"], &text["queues"][0]["verified"]),
        (&true.into(), &"content".into())
    );
    assert_eq!(enqueued(&scenario, "orders").await, before + MESSAGES, "wrong number restored");
    assert_eq!(browse_all(&scenario, "orders").await, all);

    // A bit flip in the file is detected before anything is published.
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let corrupt = dir.path().join("damaged.backup");
    std::fs::write(&corrupt, bytes).unwrap();
    let arguments = ["restore", "--data", "--append", corrupt.to_str().unwrap()];
    let output = command(&scenario, &arguments).output().await.unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.contains("corrupt at byte") && text.contains("Nothing was published"), "{text}");
    assert_eq!(enqueued(&scenario, "orders").await, before + MESSAGES);
}

/// Suspends a backup of `orders` midway, and removes all messages meanwhile.
async fn backup_overtaken_by_a_purge(scenario: &Scenario, file: &Path) -> Child {
    fill(scenario, "orders").await;
    let arguments = ["backup", "--data", file.to_str().unwrap()];
    let backup = suspended_backup(scenario, &arguments, file).await;
    assert_eq!(scenario.driver.client().purge("orders").await.unwrap(), MESSAGES);
    backup
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_has_the_messages_that_left_during_a_backup() {
    let mut scenario = Scenario::with(BrokerOptions::default()).await;
    let dir = tempfile::tempdir().unwrap();
    let backup = backup_overtaken_by_a_purge(&scenario, &dir.path().join("orders.backup")).await;
    scenario.cluster.kill_leader_of("orders").await.unwrap();
    signal(&backup, Signal::CONT);
    assert_eq!(json_output(backup).await["messages"], MESSAGES);
}

/// A broker writes a checkpoint when it stops, and no checkpoint holds the messages of a cut.
#[tokio::test(flavor = "multi_thread")]
async fn backup_begins_again_after_every_replica_has_restarted() {
    let mut scenario = Scenario::with(BrokerOptions::default()).await;
    let dir = tempfile::tempdir().unwrap();
    let backup = backup_overtaken_by_a_purge(&scenario, &dir.path().join("orders.backup")).await;
    let later = scenario.publish("orders", 10).await;
    for broker in scenario.cluster.brokers() {
        broker.terminate().unwrap();
    }
    for broker in scenario.cluster.brokers() {
        assert!(broker.end(TIMEOUT).await.unwrap().success());
    }
    scenario.cluster.start_brokers().await.unwrap();
    scenario.cluster.whole(&["orders"]).await.unwrap();
    signal(&backup, Signal::CONT);
    assert_eq!(json_output(backup).await["messages"], later.len());
}
