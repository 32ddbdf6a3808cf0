//! Compaction: dead segments are freed, pinned segments are emptied, and live data is kept.

use std::sync::atomic::Ordering::Relaxed;

use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bytes::Bytes;

use super::fixture::{Fixture, config, enqueue, finish, queue, range, settle, sparse};
use crate::disk::crash::CrashDisk;
use crate::metadata_index::SHORT_LIVED_LOGS_MAX;
use crate::{CompactionRequest, DiskLevel, JournalConfig, LiveMessages, ReadResult};

/// The log whose messages these tests declare long-lived.
pub fn stream() -> QueueId {
    sparse(50)
}

pub fn tight() -> JournalConfig {
    JournalConfig { dead_bytes_max: 128 * 1024, ..config() }
}

/// Answers a compaction request as a shard does: with checkpoints and the unsettled ranges.
fn answer_compaction(
    fixture: &mut Fixture,
    compaction: CompactionRequest,
    unsettled: &[(QueueId, Vec<OffsetRange>)],
) {
    let mut live = Vec::new();
    for need in &compaction.queues {
        let at = fixture.logs.durable(need.queue);
        fixture.logs.checkpoint(need.queue, at, at, Bytes::from_static(b"state"));
        let known = unsettled.iter().find(|(queue, _)| *queue == need.queue);
        let unsettled = known.map(|(_, ranges)| ranges.clone()).unwrap_or_default();
        let is_long_lived = need.queue == stream();
        live.push(LiveMessages {
            queue: need.queue,
            unsettled,
            unsettled_now: None,
            is_long_lived,
        });
    }
    fixture.logs.compact(compaction, &live);
}

/// Publishes and settles `count` messages on `busy` while answering compaction requests. The queues
/// in `idle` keep their messages.
pub fn churn(
    fixture: &mut Fixture,
    busy: QueueId,
    idle: &[(QueueId, Vec<OffsetRange>)],
    count: u64,
) {
    for number in 0..count {
        let body = format!("{number} {}", "x".repeat(900));
        let base = fixture.publish(busy, 1, &body);
        fixture.logs.append(settle(busy, 1, base + 1, &[range(base, base + 1)]));
        fixture.wait_durable(busy);
        fixture.logs.mark_settled(busy, range(base, base + 1));
        while let Some(compaction) = fixture.take_compaction_request() {
            answer_compaction(fixture, compaction, idle);
        }
    }
}

#[test]
fn disk_usage_stays_bounded_while_messages_are_published_and_settled() {
    let mut fixture = Fixture::on(CrashDisk::default(), tight());
    let busy = queue(1);
    fixture.logs.create(busy);
    churn(&mut fixture, busy, &[], 2000);
    assert!(fixture.disk.used() < 700 * 1024, "{} bytes on the disk", fixture.disk.used());
    assert!(fixture.logs.start(busy) > Offset(1000));
    let end = fixture.logs.end(busy);
    let fixture = fixture.restart();
    assert_eq!(fixture.logs.end(busy), end);
    assert!(fixture.logs.start(busy) > Offset(1000));
}

/// Creates and deletes thousands of logs, far below the limit on dead bytes, while `kept` has the
/// given messages. Returns when the compaction that this causes has been planned.
fn compact_short_lived_logs(kept: QueueId, bodies: &[&str]) -> Fixture {
    let large = JournalConfig { segment_bytes: 16 << 20, dead_bytes_max: 1 << 30, ..config() };
    let mut fixture = Fixture::on(CrashDisk::default(), large);
    fixture.logs.create(kept);
    for body in bodies {
        fixture.publish(kept, 1, body);
    }
    for number in 0..SHORT_LIVED_LOGS_MAX as u128 {
        let brief = QueueId(uuid::Uuid::from_u128(1 << 64 | number));
        fixture.logs.create(brief);
        fixture.publish(brief, 1, "brief");
        if number % 128 == 0 {
            fixture.wait_durable(brief);
        }
        fixture.logs.remove(brief);
    }
    fixture.logs.flush();
    let request = loop {
        match fixture.take_compaction_request() {
            Some(request) => break request,
            None => fixture.buffer_more_events(),
        }
    };
    answer_compaction(&mut fixture, request, &[(kept, vec![range(0, bodies.len() as u64)])]);
    fixture
}

fn wait_until_a_segment_is_freed(fixture: &mut Fixture) {
    let metrics = fixture.metrics();
    fixture.eventually("the segment is freed", |_| metrics.segments_freed.load(Relaxed) > 0);
}

/// The early compaction must keep the live log (G1) and bring no removed log back (G8).
#[test]
fn short_lived_logs_are_compacted_early() {
    let kept = queue(1);
    let mut fixture = compact_short_lived_logs(kept, &["kept"]);
    wait_until_a_segment_is_freed(&mut fixture);
    let fixture = fixture.restart();
    assert_eq!(fixture.recovered.iter().map(|log| log.queue).collect::<Vec<_>>(), [kept]);
    assert_eq!(fixture.bodies(kept, range(0, 1)), ["kept"]);
}

#[test]
fn a_message_that_is_settled_while_it_is_copied_does_not_count_as_live() {
    let kept = queue(1);
    let mut fixture = compact_short_lived_logs(kept, &["settled", "kept"]);
    fixture.logs.mark_settled(kept, range(0, 1));
    wait_until_a_segment_is_freed(&mut fixture);
    let stored = finish(fixture.logs.read_live(kept, &[range(1, 2)], 1));
    assert_eq!(fixture.logs.live_bytes(kept), stored[0].bytes().len() as u64);
    assert_eq!(fixture.bodies(kept, range(1, 2)), ["kept"]);
}

/// A consumer acks only a part of a batch. The loop that counts settled messages must terminate,
/// although the offset after the last settled message is still in the same batch.
#[test]
fn marking_a_part_of_a_batch_settled_terminates() {
    let mut fixture = Fixture::on(CrashDisk::default(), config());
    let orders = queue(1);
    fixture.logs.create(orders);
    let bodies = ["a", "b", "c"].map(|body| Bytes::from_static(body.as_bytes()));
    fixture.logs.append(enqueue(orders, 1, 0, &bodies));
    fixture.wait_durable(orders);
    fixture.logs.mark_settled(orders, range(0, 2));
    fixture.logs.mark_settled(orders, range(2, 3));
}

#[test]
fn unconsumed_messages_stay_readable_across_compactions() {
    let mut fixture = Fixture::on(CrashDisk::default(), tight());
    let (busy, idle) = (queue(1), queue(2));
    fixture.logs.create(busy);
    fixture.logs.create(idle);
    // The two queues' messages are interleaved, so every segment holds a few idle messages.
    let mut kept = Vec::new();
    for round in 0..40 {
        let base = fixture.publish(idle, 1, &format!("idle {round}"));
        fixture.wait_durable(idle);
        kept.push(range(base, base + 1));
        churn(&mut fixture, busy, &[(idle, kept.clone())], 40);
    }
    assert!(fixture.disk.used() < 900 * 1024, "{} bytes on the disk", fixture.disk.used());
    let check = |fixture: &Fixture| {
        for (round, range) in kept.iter().enumerate() {
            assert_eq!(fixture.bodies(idle, *range), [format!("idle {round}")]);
        }
    };
    check(&fixture);
    check(&fixture.restart());
}

#[test]
fn compaction_keeps_only_the_unsettled_messages_of_a_batch() {
    let mut fixture =
        Fixture::on(CrashDisk::default(), JournalConfig { dead_bytes_max: 0, ..tight() });
    let (busy, idle) = (queue(1), queue(2));
    fixture.logs.create(busy);
    fixture.logs.create(idle);
    let bodies: Vec<Bytes> = (0..10).map(|number| Bytes::from(format!("idle {number}"))).collect();
    fixture.logs.append(super::fixture::enqueue(idle, 1, 0, &bodies));
    fixture.wait_durable(idle);
    fixture.logs.mark_settled(idle, range(0, 3));
    fixture.logs.mark_settled(idle, range(5, 9));
    let left = vec![range(3, 5), range(9, 10)];
    churn(&mut fixture, busy, &[(idle, left)], 1000);
    assert_eq!(fixture.logs.start(idle), Offset(10));
    let check = |fixture: &Fixture| {
        assert_eq!(fixture.bodies(idle, range(3, 5)), ["idle 3", "idle 4"]);
        assert_eq!(fixture.bodies(idle, range(9, 10)), ["idle 9"]);
        assert!(matches!(fixture.logs.read_live(idle, &[range(1, 2)], 1000), ReadResult::Gone));
    };
    check(&fixture);
    check(&fixture.restart());
}

#[test]
fn a_log_without_a_checkpoint_is_copied_unchanged() {
    let mut fixture = Fixture::on(CrashDisk::default(), tight());
    let (busy, stuck) = (queue(1), queue(2));
    fixture.logs.create(busy);
    fixture.logs.create(stuck);
    for number in 0..5 {
        fixture.publish(stuck, 1, &format!("stuck {number}"));
    }
    fixture.wait_durable(stuck);
    for number in 0..1000 {
        let body = format!("{number} {}", "x".repeat(900));
        let base = fixture.publish(busy, 1, &body);
        fixture.wait_durable(busy);
        fixture.logs.mark_settled(busy, range(base, base + 1));
        while let Some(compaction) = fixture.take_compaction_request() {
            let at = fixture.logs.durable(busy);
            fixture.logs.checkpoint(busy, at, at, Bytes::new());
            let live = [LiveMessages {
                queue: busy,
                unsettled: Vec::new(),
                unsettled_now: None,
                is_long_lived: false,
            }];
            fixture.logs.compact(compaction, &live);
        }
    }
    assert_eq!(fixture.logs.start(stuck), Offset(0));
    assert_eq!(fixture.read(stuck, 0).len(), 5);
    let fixture = fixture.restart();
    assert_eq!(fixture.recovered.len(), 2);
    assert_eq!(fixture.logs.end(stuck), Offset(5));
    assert_eq!(fixture.read(stuck, 0).len(), 5);
}

#[test]
fn a_removed_log_stays_removed_when_the_segment_with_its_tombstone_is_freed() {
    let mut fixture = Fixture::on(CrashDisk::default(), tight());
    let (busy, dropped, pinned) = (queue(1), queue(2), queue(3));
    fixture.logs.create(busy);
    fixture.logs.create(dropped);
    fixture.logs.create(pinned);
    fixture.publish(dropped, 1, "dropped");
    fixture.publish(pinned, 1, "pinned");
    fixture.wait_durable(pinned);
    churn(&mut fixture, busy, &[(pinned, vec![range(0, 1)])], 100);
    fixture.logs.remove(dropped);
    for _ in 0..10 {
        churn(&mut fixture, busy, &[(pinned, vec![range(0, 1)])], 100);
        fixture = {
            fixture.stop();
            Fixture::on(fixture.disk.restarted(), tight())
        };
        assert!(!fixture.logs.contains(dropped));
        assert_eq!(fixture.bodies(pinned, range(0, 1)), ["pinned"]);
    }
}

#[test]
fn a_started_read_succeeds_after_its_segment_is_freed() {
    let mut fixture = Fixture::on(CrashDisk::default(), tight());
    let busy = queue(1);
    fixture.logs.create(busy);
    churn(&mut fixture, busy, &[], 40);
    let ReadResult::OnDisk(request) = fixture.logs.read(busy, Offset(0), 4096) else {
        panic!("expected offset 0 to be read from the disk");
    };
    churn(&mut fixture, busy, &[], 1000);
    assert!(matches!(fixture.logs.read(busy, Offset(0), 4096), ReadResult::Gone));
    let batches = request.run().unwrap();
    assert_eq!(batches[0].base(), Offset(0));
}

#[test]
fn a_filling_disk_reports_low_and_then_critical() {
    let disk = CrashDisk::default();
    disk.set_capacity(Some(1024 * 1024));
    let mut fixture = Fixture::on(disk, JournalConfig { disk_low_bytes: 512 * 1024, ..tight() });
    let orders = queue(1);
    fixture.logs.create(orders);
    let mut levels = vec![fixture.logs.disk_level()];
    while *levels.last().unwrap() < DiskLevel::Critical {
        let published = fixture.publish(orders, 1, &"x".repeat(900));
        fixture.wait_durable(orders);
        assert!(published < 2000, "the disk never fills: {levels:?}");
        levels.push(fixture.logs.disk_level());
    }
    levels.dedup();
    assert_eq!(levels, [DiskLevel::Ok, DiskLevel::Low, DiskLevel::Critical]);
}

#[test]
fn a_full_disk_refuses_publishes_while_settles_free_it() {
    let disk = CrashDisk::default();
    disk.set_capacity(Some(640 * 1024));
    let mut fixture = Fixture::on(disk, tight());
    let orders = queue(1);
    fixture.logs.create(orders);
    let mut published = 0;
    while fixture.logs.disk_level() == DiskLevel::Ok {
        published = fixture.publish(orders, 1, &"x".repeat(900)) + 1;
        fixture.wait_durable(orders);
        assert!(published < 2000, "the disk never fills");
    }
    // Settle records can still be written, and the settled messages' space is reclaimed.
    for offset in 0..published {
        let base = fixture.logs.end(orders).0;
        fixture.logs.append(settle(orders, 1, base, &[range(offset, offset + 1)]));
        fixture.wait_durable(orders);
        fixture.logs.mark_settled(orders, range(offset, offset + 1));
        while let Some(compaction) = fixture.take_compaction_request() {
            answer_compaction(
                &mut fixture,
                compaction,
                &[(orders, vec![range(offset + 1, published)])],
            );
        }
    }
    while fixture.logs.disk_level() != DiskLevel::Ok {
        match fixture.take_compaction_request() {
            Some(compaction) => answer_compaction(&mut fixture, compaction, &[]),
            None => fixture.buffer_more_events(),
        }
    }
}

/// A backlog of `live` messages, then `dead` settled ones from the returned offset on, while another
/// queue's traffic compacts every segment.
fn compact_beside_a_lagging_replica(live: u64, dead: u64) -> (Fixture, QueueId, u64) {
    let mut fixture = Fixture::on(CrashDisk::default(), tight());
    let (quiet, busy, body) = (queue(1), queue(2), "x".repeat(900));
    fixture.logs.create(quiet);
    fixture.logs.create(busy);
    (0..live).for_each(|_| _ = fixture.publish(quiet, 1, &body));
    fixture.logs.retain_from(quiet, Some(Offset(live)));
    for _ in 0..dead {
        let base = fixture.publish(quiet, 1, &body);
        fixture.logs.append(settle(quiet, 1, base + 1, &[range(base, base + 1)]));
        fixture.wait_durable(quiet);
        fixture.logs.mark_settled(quiet, range(base, base + 1));
        churn(&mut fixture, busy, &[(quiet, vec![range(0, live)])], 200 / dead);
    }
    churn(&mut fixture, busy, &[(quiet, vec![range(0, live)])], 1_000);
    // Compaction runs on another thread, and may lag behind the traffic.
    while fixture.logs.start(busy) <= Offset(1_000) {
        match fixture.take_compaction_request() {
            Some(request) => {
                answer_compaction(&mut fixture, request, &[(quiet, vec![range(0, live)])])
            }
            None => fixture.buffer_more_events(),
        }
    }
    (fixture, quiet, live)
}

/// G10: a replica that missed a few records fetches those, and not the whole backlog.
#[test]
fn records_that_a_replica_lacks_survive_compaction() {
    let (fixture, quiet, from) = compact_beside_a_lagging_replica(100, 2);
    assert_eq!(fixture.read(quiet, from).len(), 4);
    let backlog = fixture.read(quiet, from)[0].bytes().len() as u64 * 100;
    assert_eq!(fixture.logs.live_bytes(quiet), backlog, "the retained messages are not live");
    let fixture = fixture.restart();
    assert_eq!(fixture.bodies(quiet, range(0, from)).len(), 100);
    assert_eq!(fixture.logs.end(quiet), Offset(from + 4));
}

#[test]
fn records_that_cost_more_than_a_snapshot_are_not_retained() {
    let (fixture, quiet, from) = compact_beside_a_lagging_replica(2, 50);
    assert!(matches!(fixture.logs.read(quiet, Offset(from), 4096), ReadResult::Gone));
    assert_eq!(fixture.bodies(quiet, range(0, from)).len(), 2);
}
