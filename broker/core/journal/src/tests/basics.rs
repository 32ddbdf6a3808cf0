//! Appends, reads, truncation, checkpoints, snapshots and restarts.

use bellwether_log::EpochHistory;
use bellwether_protocol::ids::{Epoch, Offset};
use bytes::Bytes;

use super::corruption::find;
use super::fixture::{Fixture, config, message, queue, range, store};
use crate::disk::Disk;
use crate::disk::crash::CrashDisk;
use crate::{Checkpoint, JournalEvent, LogCondition};

#[test]
fn durable_messages_survive_a_restart() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    for number in 0..100 {
        fixture.publish(orders, 1, &format!("message {number}"));
    }
    fixture.wait_durable(orders);

    let fixture = fixture.restart();
    assert_eq!(fixture.recovered.len(), 1);
    assert_eq!(fixture.recovered[0].condition, LogCondition::Ok);
    assert_eq!(fixture.logs.end(orders), Offset(100));
    let bodies = fixture.bodies(orders, range(0, 100));
    assert_eq!(bodies[0], "message 0");
    assert_eq!(bodies[99], "message 99");
    assert_eq!(fixture.logs.epochs(orders).starts(), [(Epoch(1), Offset(0))]);
}

#[test]
fn appends_continue_at_the_log_end_across_restarts_and_segments() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    for round in 1..=8 {
        for number in 0..40 {
            fixture.publish(orders, round, &format!("{round} {number} {}", "x".repeat(500)));
        }
        fixture.wait_durable(orders);
        fixture = fixture.restart();
        assert_eq!(fixture.logs.end(orders), Offset(round * 40));
    }
    let bodies = fixture.bodies(orders, range(0, 320));
    for round in 1..=8 {
        assert!(bodies[(round - 1) * 40].starts_with(&format!("{round} 0 ")));
    }
    assert_eq!(fixture.logs.epochs(orders).starts().len(), 8);
}

#[test]
fn recent_batches_come_from_memory_and_older_ones_from_the_disk() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    for number in 0..200 {
        fixture.publish(orders, 1, &format!("{number} {}", "x".repeat(300)));
        if number % 20 == 0 {
            fixture.wait_durable(orders);
        }
    }
    fixture.wait_durable(orders);
    assert!(matches!(fixture.logs.read(orders, Offset(0), 1000), crate::ReadResult::OnDisk(_)));
    assert!(matches!(fixture.logs.read(orders, Offset(199), 1000), crate::ReadResult::Ready(_)));
    let all = fixture.read(orders, 0);
    assert_eq!(all.len(), 200);
    assert!(all.iter().zip(0..).all(|(batch, base)| batch.base() == Offset(base)));
}

#[test]
fn truncated_records_never_come_back() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    for number in 0..10 {
        fixture.publish(orders, 1, &format!("old {number}"));
    }
    fixture.wait_durable(orders);
    assert_eq!(fixture.logs.truncate(orders, Offset(4)), Offset(4));
    fixture.until("the truncation", |_, one| matches!(one, JournalEvent::Durable { .. }));

    let mut fixture = fixture.restart();
    assert_eq!(fixture.logs.end(orders), Offset(4));
    for number in 4..6 {
        fixture.publish(orders, 2, &format!("new {number}"));
    }
    fixture.wait_durable(orders);
    let fixture = fixture.restart();
    let bodies = fixture.bodies(orders, range(0, 6));
    assert_eq!(bodies, ["old 0", "old 1", "old 2", "old 3", "new 4", "new 5"]);
    assert_eq!(fixture.logs.end(orders), Offset(6));
    let epochs = [(Epoch(1), Offset(0)), (Epoch(2), Offset(4))];
    assert_eq!(fixture.logs.epochs(orders).starts(), epochs);
}

#[test]
fn a_restart_finds_the_last_checkpoint() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    for number in 0..10 {
        fixture.publish(orders, 3, &format!("{number}"));
        let at = Offset(number + 1);
        fixture.logs.checkpoint(orders, at, at, Bytes::from(format!("state {number}")));
    }
    fixture.publish(orders, 3, "after");
    fixture.wait_durable(orders);
    let fixture = fixture.restart();
    let at = Offset(10);
    let state = Bytes::from_static(b"state 9");
    let last = Some(Checkpoint { at, high_watermark: at, state });
    assert_eq!(fixture.recovered[0].checkpoint, last);
    assert_eq!(fixture.logs.checkpointed(orders), Some((at, at)));
}

#[test]
fn a_removed_log_is_gone_and_can_be_recreated() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    fixture.publish(orders, 1, "old");
    fixture.wait_durable(orders);
    fixture.logs.remove(orders);
    fixture.logs.create(orders);
    fixture.publish(orders, 1, "new");
    fixture.wait_durable(orders);
    let mut fixture = fixture.restart();
    assert_eq!(fixture.bodies(orders, range(0, 1)), ["new"]);
    fixture.logs.remove(orders);
    let other = queue(2);
    fixture.logs.create(other);
    fixture.publish(other, 1, "other");
    fixture.wait_durable(other);
    let fixture = fixture.restart();
    assert!(!fixture.logs.contains(orders));
    assert!(fixture.logs.contains(other));
}

/// A replica with an uncommitted tail is moved away and returns within one broker incarnation.
/// Cached batches of the old log must not be delivered in place of the confirmed ones (G4).
#[test]
fn a_recreated_log_reads_nothing_of_the_old_one_from_the_cache() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    fixture.publish(orders, 1, "old");
    fixture.logs.remove(orders);
    fixture.logs.create(orders);
    fixture.publish(orders, 2, "new");
    assert_eq!(fixture.bodies(orders, range(0, 1)), ["new"]);
}

/// A segment file is missing from the middle of a log. The rest is valid and the log end is
/// unchanged. If the log passed as intact, it would stay in the ISR without confirmed messages
/// (G1).
#[test]
fn a_log_with_missing_records_in_the_middle_is_marked_corrupt() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    for body in ["the first", "the missing one", "the last"] {
        fixture.publish(orders, 1, body);
        fixture.wait_durable(orders);
        fixture = fixture.restart();
    }
    fixture.stop();
    let disk = fixture.disk.restarted();
    disk.remove(&find(&disk, "the missing one").0).unwrap();
    let fixture = Fixture::on(disk, config());
    let what = "records from 1 are missing below the log end offset 3".to_owned();
    assert_eq!(fixture.recovered[0].condition, LogCondition::Corrupt(what));
}

/// A broker that reports a deleted queue as removed is not asked again, so no data of that queue
/// may reappear after a crash (G8).
#[test]
fn a_log_is_durably_removed_only_once_its_tombstone_is_synced() {
    let mut fixture = Fixture::begin();
    let (orders, other, never) = (queue(1), queue(2), queue(3));
    fixture.logs.create(orders);
    fixture.publish(orders, 1, "old");
    fixture.wait_durable(orders);
    let all = [orders, other, never];
    assert_eq!(fixture.logs.durably_removed(&all), [other, never], "these queues never had a log");

    fixture.logs.remove(orders);
    assert_eq!(
        fixture.logs.durably_removed(&all),
        [other, never],
        "the tombstone is not synced yet"
    );
    fixture.logs.create(other);
    fixture.publish(other, 1, "other");
    fixture.wait_durable(other);
    assert_eq!(fixture.logs.durably_removed(&all), [orders, never]);
    let fixture = fixture.restart();
    assert_eq!(fixture.logs.durably_removed(&all), [orders, never]);
}

#[test]
fn a_snapshot_replaces_a_log_atomically() {
    let mut fixture = Fixture::begin();
    let orders = queue(1);
    fixture.logs.create(orders);
    for number in 0..5 {
        fixture.publish(orders, 1, &format!("old {number}"));
    }
    fixture.wait_durable(orders);
    let epochs = EpochHistory::new(vec![(Epoch(1), Offset(0)), (Epoch(4), Offset(50))]).unwrap();
    let (at, hw) = (Offset(100), Offset(100));
    let stage = |fixture: &mut Fixture| {
        let state = Bytes::from_static(b"snapshot");
        fixture.logs.stage_snapshot(orders, store(), at, hw, epochs.clone(), state);
        fixture.logs.stage_live(message(orders, 1, 7, "live 7"));
        fixture.logs.stage_live(message(orders, 4, 60, "live 60"));
        fixture.logs.flush();
    };

    // The snapshot is staged but not committed, so a restart finds the old log.
    stage(&mut fixture);
    let mut fixture = fixture.restart();
    assert_eq!(fixture.logs.end(orders), Offset(5));
    assert_eq!(fixture.bodies(orders, range(4, 5)), ["old 4"]);

    stage(&mut fixture);
    fixture.logs.commit_snapshot(orders);
    fixture.until("the snapshot", |logs, one| {
        matches!(one, JournalEvent::Installed { .. }) && logs.end(orders) == at
    });
    let check = |fixture: &Fixture| {
        assert_eq!((fixture.logs.start(orders), fixture.logs.end(orders)), (at, at));
        assert_eq!(fixture.bodies(orders, range(7, 8)), ["live 7"]);
        assert_eq!(fixture.bodies(orders, range(60, 61)), ["live 60"]);
        assert_eq!(fixture.logs.epochs(orders), &epochs);
        assert!(matches!(fixture.logs.read(orders, Offset(4), 100), crate::ReadResult::Gone));
    };
    check(&fixture);
    let fixture = fixture.restart();
    check(&fixture);
    assert_eq!(fixture.recovered[0].checkpoint.as_ref().unwrap().state, "snapshot");
}

#[test]
fn a_batch_that_does_not_fit_the_segment_goes_to_the_next_one() {
    let mut fixture = Fixture::on(CrashDisk::default(), config());
    let orders = queue(1);
    fixture.logs.create(orders);
    for number in 0..6 {
        fixture.publish(orders, 1, &format!("{number} {}", "x".repeat(40_000)));
        fixture.wait_durable(orders);
    }
    let fixture = fixture.restart();
    assert_eq!(fixture.logs.end(orders), Offset(6));
    let bodies = fixture.bodies(orders, range(0, 6));
    assert!(bodies.iter().zip(0..).all(|(body, number)| body.starts_with(&format!("{number} "))));
}
