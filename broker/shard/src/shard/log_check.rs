//! The check of the recovered logs against their queues' states, before the journal starts. The
//! journal knows which records are corrupt or missing, and the state says which are still needed.
//!
//! - A log that lacks a retained message is corrupt (guarantee G12).
//! - A log whose replay lacks only messages that its later records remove can be *bridged*: a
//!   checkpoint at its end replaces the replay. That takes those records for committed, so it is
//!   safe only in an ISR's only member. Any other replica is rebuilt from its leader.

use std::sync::atomic::Ordering::Relaxed;

use bellwether_journal::{Checkpoint, Journal, LogCondition, ReadError, RecoveredLog, Replayed};
use bellwether_log::{Batch, DeliveryWindow, Enqueue, Record, RecordKind, SettleKind};
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, Incarnation, Offset, OffsetRange, QueueId,
};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_queue::{OffsetSet, Queue};
use bytes::Bytes;
use tracing::warn;

/// The most consecutive lost offsets that are bridged. Each takes a few bytes of memory.
const LOST_OFFSETS_MAX: u64 = 4 * 1024 * 1024;

/// Whether the check reads the records after each checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayCheck {
    /// Only where recovery has found a loss. The replay finds other corruption later, and another
    /// replica then takes over.
    KnownLosses,
    /// In every log, because there is no other replica.
    All,
}

/// A corrupt log that has lost nothing that its queue needs, if all of its records are committed.
#[derive(Debug)]
pub struct Bridge {
    /// The log's position among the recovered ones.
    pub index: usize,
    /// The condition that the bridge ends.
    condition: LogCondition,
    checkpoint: Checkpoint,
}

/// What the check finds in one log.
enum Finding {
    /// The journal's verdict stands.
    Nothing,
    Corrupt(String),
    Bridgeable(String, Checkpoint),
}

/// Marks the logs that lack needed or replayed records as corrupt, and returns those that can be
/// bridged. Blocks.
///
/// # Errors
/// A read has failed for another reason than corruption.
pub fn check_logs(
    journal: &mut Journal,
    recovered: &mut [RecoveredLog],
    replays: ReplayCheck,
) -> Result<Vec<Bridge>, ReadError> {
    let mut bridges = Vec::new();
    for (index, log) in recovered.iter_mut().enumerate() {
        let (what, checkpoint) = match check(journal, log, replays) {
            Ok(Finding::Nothing) => continue,
            Ok(Finding::Corrupt(what)) => (what, None),
            Ok(Finding::Bridgeable(what, checkpoint)) => (what, Some(checkpoint)),
            Err(error @ ReadError::Damaged { .. }) => (error.to_string(), None),
            Err(error) => return Err(error),
        };
        if log.condition == LogCondition::Ok {
            journal.metrics().damage_found.fetch_add(1, Relaxed);
            journal.mark_corrupt(log, what);
        }
        let condition = log.condition.clone();
        bridges.extend(checkpoint.map(|checkpoint| Bridge { index, condition, checkpoint }));
    }
    Ok(bridges)
}

impl Bridge {
    /// Makes the log valid, unless it has been condemned for another reason since the check. Call it
    /// only if this replica is its ISR's only member.
    pub fn apply(self, journal: &mut Journal, recovered: &mut [RecoveredLog]) {
        let log = &mut recovered[self.index];
        if log.condition == self.condition {
            warn!(
                queue.id = %log.queue,
                "a queue needs none of the damaged records in its log, and continues without them; \
                 check the disk"
            );
            journal.skip_losses(log, self.checkpoint);
        }
    }
}

fn check(
    journal: &Journal,
    log: &RecoveredLog,
    replays: ReplayCheck,
) -> Result<Finding, ReadError> {
    let Some(parts) = journal.replay(log.queue) else { return Ok(Finding::Nothing) };
    let machine = match log.checkpoint.as_ref().map(|kept| Queue::restore(&kept.state)) {
        None => Queue::new(),
        Some(Ok(machine)) => machine,
        // The shard reports this.
        Some(Err(_)) => return Ok(Finding::Nothing),
    };
    let is_whole = log.condition == LogCondition::Ok
        && first_missing(journal, log.queue, &machine)?.is_none()
        && (replays == ReplayCheck::KnownLosses || is_replay_intact(journal, log.queue)?);
    if is_whole {
        return Ok(Finding::Nothing);
    }

    let mut replay = LossyReplay::new(machine);
    for part in parts {
        if let Err(what) = replay.apply(part?) {
            return Ok(Finding::Corrupt(what));
        }
    }
    let LossyReplay { mut machine, lost, unidentified, .. } = replay;
    let in_lost = lost.iter().find_map(|range| machine.unsettled_in(range).first().copied());
    let needed = in_lost.or(unidentified.iter().next());
    if let Some(OffsetRange { first, end }) =
        needed.or(first_missing(journal, log.queue, &machine)?)
    {
        let what = format!(
            "the records from {first} to {end} are still needed, but are corrupt or missing"
        );
        return Ok(Finding::Corrupt(what));
    }
    if lost.is_empty() && log.condition == LogCondition::Ok && !journal.has_found_damage() {
        // Older releases compact messages that were settled after the checkpoint.
        return Ok(Finding::Nothing);
    }
    if bellwether_journal::has_sparse_index(log.queue) {
        machine.compress_offsets();
    }
    let at = machine.applied();
    let state = Bytes::from(machine.checkpoint());
    let what = "records that its replay reads are corrupt or missing".to_owned();
    Ok(Finding::Bridgeable(what, Checkpoint { at, high_watermark: at, state }))
}

/// The first retained messages that the log lacks.
fn first_missing(
    journal: &Journal,
    queue: QueueId,
    machine: &Queue,
) -> Result<Option<OffsetRange>, ReadError> {
    if machine.retained() == 0 {
        return Ok(None);
    }
    journal.missing_messages(queue, machine.applied(), |range| machine.unsettled_in(range))
}

fn is_replay_intact(journal: &Journal, queue: QueueId) -> Result<bool, ReadError> {
    for part in journal.replay(queue).into_iter().flatten() {
        if !matches!(part?, Replayed::Intact(_)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Replays a log, with stand-ins for its lost records.
struct LossyReplay {
    machine: Queue,
    /// The offsets of the corrupt and missing batches.
    lost: OffsetSet,
    /// Lost offsets that may have held any kind of record. An ack proves that they were messages,
    /// because it names only delivered ones.
    unidentified: OffsetSet,
    /// A restore gives each batch its state, so the number of lost batches would have to be known.
    has_backup_steps: bool,
}

impl LossyReplay {
    fn new(machine: Queue) -> LossyReplay {
        let lost = OffsetSet::default();
        let unidentified = OffsetSet::default();
        LossyReplay { machine, lost, unidentified, has_backup_steps: false }
    }

    fn apply(&mut self, part: Replayed) -> Result<(), String> {
        match part {
            Replayed::Intact(batch) => self.apply_batch(&batch),
            Replayed::Corrected(batch) => {
                self.lost.insert(batch.offsets());
                self.apply_batch(&batch)
            }
            Replayed::Lost { offsets, kind } => {
                let OffsetRange { first, end } = offsets;
                let record = self.stand_in(offsets, kind).ok_or_else(|| {
                    format!("the records from {first} to {end} are corrupt or missing")
                })?;
                self.lost.insert(offsets);
                if kind.is_none() {
                    self.unidentified.insert(offsets);
                }
                self.apply_record(first, &record, DeliveryWindow::UNBOUNDED)
            }
        }
    }

    fn apply_batch(&mut self, batch: &Batch) -> Result<(), String> {
        let record = batch.record().map_err(|error| error.to_string())?;
        let acked = if let Record::Settle { kind: SettleKind::Ack, ranges } = &record {
            ranges.as_slice()
        } else if let Record::Enqueue(Enqueue { steps: Some(steps), .. }) = &record {
            steps.acked.as_slice()
        } else {
            &[]
        };
        for range in acked {
            self.unidentified.remove(*range);
        }
        self.has_backup_steps |= batch.kind() == RecordKind::Backup;
        self.apply_record(batch.base(), &record, batch.window())
    }

    fn apply_record(
        &mut self,
        base: Offset,
        record: &Record,
        window: DeliveryWindow,
    ) -> Result<(), String> {
        self.machine.apply(base, record, &mut Vec::new()).map_err(|error| error.to_string())?;
        self.machine.apply_header(record, window);
        Ok(())
    }

    /// A record that can take the place of lost ones. `None` if their effect matters.
    fn stand_in(&self, offsets: OffsetRange, kind: Option<RecordKind>) -> Option<Record> {
        // These two only narrow down who may hold which messages. After an epoch start with an
        // unbounded window, the next leader assumes the worst.
        if matches!(kind, Some(RecordKind::EpochStart | RecordKind::Consumers)) {
            let leader = BrokerIncarnation { broker: BrokerId(0), incarnation: Incarnation(0) };
            return Some(Record::EpochStart { leader, time_ms: 0 });
        }
        let may_be_messages = kind.map_or(!self.has_backup_steps, RecordKind::holds_messages);
        // The acks of a step record matter.
        if !may_be_messages || kind == Some(RecordKind::Steps) || offsets.count() > LOST_OFFSETS_MAX
        {
            return None;
        }
        let empty = (0..offsets.count()).map(|_| (None, Bytes::new()));
        Some(Record::Enqueue(Enqueue {
            producer: None,
            time_ms: 0,
            exchange: ExchangeName::new("").expect("the default exchange has an empty name"),
            routing_key: RoutingKey::new("").expect("a routing key may be empty"),
            messages: MessageBlock::from_messages(empty),
            attributes: Vec::new(),
            screening: None,
            steps: None,
        }))
    }
}

#[cfg(test)]
mod tests;
