//! Failed syncs, backpressure, file descriptor exhaustion and checkpoint reminders.

use bellwether_protocol::ids::Offset;

use super::fixture::{Fixture, queue};
use crate::{DiskLevel, JournalEvent};

#[test]
fn a_failed_sync_is_reported_once_and_nothing_is_durable_after_it() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    fixture.publish(orders, 1, "durable");
    fixture.wait_durable(orders);

    fixture.disk.fail_next_sync();
    fixture.publish(orders, 1, "lost");
    fixture.until("the failure", |_, one| matches!(one, JournalEvent::Failed(_)));
    let syncs = fixture.disk.syncs();
    for _ in 0..10 {
        fixture.publish(orders, 1, "refused");
        fixture.logs.flush();
    }
    fixture.stop();
    // Another sync would succeed, but the journal must not retry: pages that the kernel dropped
    // would count as durable.
    assert_eq!(fixture.disk.syncs(), syncs);
    assert!(fixture.logs.poll_events().is_empty());
    assert_eq!(fixture.logs.durable(orders), Offset(1));
    assert!(super::failed_sync::is_marked(&fixture.disk));
}

#[test]
fn unsynced_appends_cause_backpressure() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    assert!(fixture.logs.has_capacity());
    while fixture.logs.has_capacity() {
        fixture.publish(orders, 1, &"x".repeat(1000));
    }
    assert!(fixture.logs.end(orders) < Offset(40));
    fixture.wait_durable(orders);
    assert!(fixture.logs.has_capacity());
}

/// Anyone can exhaust a broker's file descriptors, for example with connections to its metrics
/// port. Failing to open the next segment must not count as a disk failure.
#[test]
fn file_descriptor_exhaustion_delays_appends_without_failing_the_journal() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    fixture.disk.set_no_descriptors(true);
    // Write more than the active segment holds. The spare segments cannot be opened.
    let body = "x".repeat(8_000);
    let mut published = 0;
    while published < 30 && fixture.logs.has_capacity() {
        fixture.publish(orders, 1, &body);
        published += 1;
    }
    fixture.until("the first messages are durable", |logs, _| logs.durable(orders) > Offset(0));
    while fixture.logs.has_capacity() {
        fixture.publish(orders, 1, &body);
    }
    assert!(
        fixture.logs.durable(orders) < fixture.logs.end(orders),
        "some appends must still be waiting"
    );
    // The level must name the real cause, because freeing disk space would not help.
    fixture.until("the disk level is Starved", |logs, _| logs.disk_level() == DiskLevel::Starved);

    fixture.disk.set_no_descriptors(false);
    fixture.wait_durable(orders);
    fixture.until("the disk level is Ok again", |logs, _| logs.disk_level() == DiskLevel::Ok);
    let end = fixture.logs.end(orders);
    assert_eq!(fixture.logs.durable(orders), end);
    let fixture = fixture.restart();
    assert_eq!(fixture.logs.end(orders), end);
}

#[test]
fn a_checkpoint_is_due_when_a_log_grows_long() {
    let disk = crate::disk::crash::CrashDisk::default();
    let config = crate::JournalConfig { checkpoint_batches: 10, ..super::fixture::config() };
    let mut fixture = Fixture::on(disk, config);
    let orders = queue(1);
    fixture.logs.create(orders);
    for _ in 0..10 {
        fixture.publish(orders, 1, "message");
    }
    assert!(fixture.logs.take_checkpoint_due().is_empty());
    for _ in 0..10 {
        fixture.publish(orders, 1, "message");
    }
    assert_eq!(fixture.logs.take_checkpoint_due(), [orders]);
    assert!(fixture.logs.take_checkpoint_due().is_empty());
    // The shard took no checkpoint, so the journal reminds it.
    for _ in 0..10 {
        fixture.publish(orders, 1, "message");
    }
    assert_eq!(fixture.logs.take_checkpoint_due(), [orders]);
    fixture.logs.checkpoint(orders, Offset(30), Offset(30), bytes::Bytes::new());
    for _ in 0..11 {
        fixture.publish(orders, 1, "message");
    }
    assert_eq!(fixture.logs.take_checkpoint_due(), [orders]);
}
