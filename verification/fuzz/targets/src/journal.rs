//! A journal that is written normally, synced and then corrupted. It must open or return an error.
//! Recovered batches must have been written, in that order, and a log reported as intact must lack
//! no synced data.

mod corruption;
mod running;
mod scenario;

use std::collections::BTreeMap;

use bellwether_journal::disk::crash::CrashDisk;
use bellwether_journal::{Checkpoint, JournalConfig, LogCondition, OpenError};
use bellwether_log::Batch;
use bellwether_protocol::ids::{BrokerId, Offset, QueueId};

use self::running::Running;
use self::scenario::{Log, Scenario, World};
use crate::choices::Choices;

const BROKER: BrokerId = BrokerId(1);

/// Segments are small enough for a scenario to fill several. Compaction is off, because its timing
/// is nondeterministic and the same input must give the same scenario.
fn config() -> JournalConfig {
    JournalConfig {
        segment_bytes: 16 * 1024,
        dead_bytes_max: u64::MAX / 4,
        cache_bytes: 4096,
        waiting_bytes_max: 8 * 1024,
        disk_low_bytes: 0,
        ..JournalConfig::new("/store")
    }
}

/// Fuzzes journal recovery.
pub fn journal(data: &[u8]) {
    let mut choices = Choices::of(data);
    let Scenario { disk, store, world, written } = Scenario::write(&mut choices);
    let severity = corruption::apply(&disk, &mut choices);
    let running = match Running::open(&disk) {
        Ok(running) => running,
        Err(error) => return assert!(!matches!(error, OpenError::InUse { .. }), "{error}"),
    };
    let intact = check(&running, &world, &written, severity);
    // A new store id already signals that any earlier log may be gone.
    if severity == Severity::Bytes && running.store == store {
        assert_all_reported(&running, &world);
    }
    if choices.flag() {
        append_and_reopen(running, &disk, &intact);
    }
}

/// The extent of the corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    /// Bytes were changed, or index files are missing. Synced data must be recovered or reported as
    /// lost.
    Bytes,
    /// Segments were resized or removed. Their loss may go undetected, but no wrong data may
    /// appear.
    Files,
}

/// Checks the logs that were recovered as intact, and returns their batches.
fn check(
    running: &Running,
    world: &World,
    written: &BTreeMap<QueueId, Vec<Batch>>,
    severity: Severity,
) -> BTreeMap<QueueId, Vec<Batch>> {
    let mut intact = BTreeMap::new();
    for report in &running.recovered {
        let queue = report.queue;
        if report.condition != LogCondition::Ok {
            continue;
        }
        // Corruption in a segment that recovery did not read is detected by the first read.
        let Some(read) = running.read(queue, report.start) else { continue };
        let ever = written.get(&queue).map_or(&[][..], Vec::as_slice);
        assert!(
            read.iter().all(|batch| ever.contains(batch)),
            "{queue}: a batch was never written"
        );
        let mut next = report.start;
        for batch in &read {
            assert_eq!(batch.base(), next, "{queue}: out of order");
            next = batch.end();
        }
        assert_eq!(next, report.end, "{queue}: not read to its end");
        // Only the marker queue has data in the last segment, where a corrupt last group looks like
        // a torn write.
        if severity == Severity::Bytes && queue != scenario::marker() {
            let log = world.get(&queue).unwrap_or_else(|| panic!("{queue} was removed"));
            assert_complete(log, queue, report.start, &read);
            // If the newest checkpoint is corrupt, the replay may begin at an older one.
            let at = |kept: &Option<Checkpoint>| kept.as_ref().map_or(Offset(0), |kept| kept.at);
            let is_replayable = report.start <= at(&report.checkpoint)
                && at(&report.checkpoint) <= at(&log.checkpoint);
            assert!(report.checkpoint == log.checkpoint || is_replayable, "{queue}");
        }
        intact.insert(queue, read);
    }
    intact
}

/// Checks that a log reported as intact is complete.
fn assert_complete(log: &Log, queue: QueueId, start: Offset, read: &[Batch]) {
    let at = log.checkpoint.as_ref().map_or(Offset(0), |checkpoint| checkpoint.at);
    assert!(start <= at, "{queue}: begins at {start}, with a checkpoint at {at}");
    let expected = log.batches.iter().filter(|batch| batch.base() >= start);
    assert!(read.iter().eq(expected), "{queue}: {read:?} of {:?}", log.batches);
}

/// Checks that recovery reports every synced log, intact or not.
fn assert_all_reported(running: &Running, world: &World) {
    for queue in world.keys() {
        let known = running.recovered.iter().any(|report| report.queue == *queue);
        assert!(known, "{queue} is missing from the recovery report");
    }
}

/// Checks that an intact log accepts an append and still has it after a restart.
fn append_and_reopen(
    mut running: Running,
    disk: &CrashDisk,
    intact: &BTreeMap<QueueId, Vec<Batch>>,
) {
    let Some(queue) = intact.keys().next().copied() else { return };
    let before = running.logs.end(queue);
    let epoch = running.logs.epochs(queue).last().map_or(1, |epoch| epoch.0);
    running.logs.append(scenario::message(queue, epoch, before, b"later"));
    running.sync(queue);
    drop(running);
    let again = Running::open(&disk.restarted()).expect("the journal reopens");
    let report = again.recovered.iter().find(|report| report.queue == queue);
    let report = report.expect("the intact log is recovered again");
    assert_eq!((&report.condition, report.end), (&LogCondition::Ok, before.plus(1)), "{queue}");
}
