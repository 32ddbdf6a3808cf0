//! The checkpoint format: a queue's replicated state, serialized for checkpoints and for snapshots
//! sent to other replicas. The types here define the format, so the state machine's own types can
//! change freely.
//!
//! In every version, a bounded delivery window follows the state as a big-endian `u16`. Release
//! 0.1.0 ignores those bytes and writes none, which means an unbounded window.

mod backlogs;
mod backup;
mod clock;
mod cursors;
mod links;

use bellwether_log::{Attached, Consumers, DeliveryWindow, RemovalReason, Transfer, TransferRun};
use bellwether_protocol::ids::{Offset, OffsetRange, POSITION_MAX, QueueId, Seq};
use bellwether_protocol::message::PRIORITY_MAX;
use bellwether_protocol::names::ProducerName;
use serde::{Deserialize, Serialize};

use crate::Queue;
use crate::dead_letters::{DeadLetters, REASONS};
use crate::expiry_index::{CHUNK_OFFSETS, ExpiryIndex};
use crate::index::Index;
use crate::offset_set::OffsetSet;
use crate::priorities::Priorities;
use crate::producers::{ProducerState, Producers};
use crate::range_map::RangeMap;
use crate::requeue_counts::RequeueCounts;
use crate::sizes::Sizes;
use crate::state::State;
use crate::transfer_backlog::Backlogs;

/// The newest checkpoint version that this build reads.
pub const CHECKPOINT_VERSION: u8 = 14;
/// The version (first byte) for a queue that uses no later feature, so that earlier builds can read
/// its checkpoint.
const VERSION_BASIC: u8 = 1;
/// Adds message expiry and delivery limits.
const VERSION_EXPIRY: u8 = 2;
/// Adds length limits and dead letters.
const VERSION_DEAD_LETTERS: u8 = 3;
/// Adds priorities and retry delays.
const VERSION_PRIORITIES: u8 = 4;
/// Has the layout of version 4, but its transfer contains moved messages.
const VERSION_MOVES: u8 = 5;
/// Has the layout of version 5, but with priorities above [`PRIORITY_MAX`], which earlier builds
/// would report as corruption.
const VERSION_HIGH_PRIORITIES: u8 = 6;
/// Adds the last `Consumers` record, in front of a checkpoint of an earlier version.
const VERSION_CONSUMERS: u8 = 7;

/// Adds scheduled messages and groups, in front of a checkpoint of an earlier version.
const VERSION_SCHEDULES: u8 = 8;

/// Adds the cursors of a stream, in front of a checkpoint of an earlier version.
const VERSION_CURSORS: u8 = 9;

/// Adds the clock offsets, in front of a checkpoint of an earlier version.
const VERSION_CLOCK: u8 = 10;

/// Adds the transfer backlogs, in front of a checkpoint of an earlier version.
const VERSION_BACKLOGS: u8 = 11;

/// Adds the gaps of cursors, in front of a checkpoint of an earlier version.
const VERSION_CURSOR_GAPS: u8 = 12;
/// Adds pauses and restores, in front of a checkpoint of an earlier version.
const VERSION_BACKUP: u8 = 13;
/// Adds the origins of links, in front of a checkpoint of an earlier version.
const VERSION_LINKS: u8 = 14;

/// The version of a checkpoint, even if this build cannot read it.
#[must_use]
pub fn checkpoint_version(bytes: &[u8]) -> Option<u8> {
    bytes.first().copied()
}

/// A set of offsets: for each upper 32 bits, a bitmap of the lower 32 bits in Roaring's portable
/// format.
type OffsetsV1 = Vec<(u32, Vec<u8>)>;

/// ```text
/// | version: u8 = 1 | StateV1 in postcard |
/// ```
#[derive(Serialize, Deserialize)]
struct StateV1 {
    applied: u64,
    enqueued: u64,
    settled: u64,
    purged: u64,
    time_ms: u64,
    producers_forgotten: u64,
    unsettled: OffsetsV1,
    /// Requeue counts as (first offset, end offset, count).
    returns: Vec<(u64, u64, u32)>,
    /// Least recently used first.
    producers: Vec<ProducerV1>,
}

#[derive(Serialize, Deserialize)]
struct ProducerV1 {
    name: String,
    last: u64,
    used: u64,
    time_ms: u64,
}

/// ```text
/// | version: u8 = 2 | StateV2 in postcard |
/// ```
#[derive(Serialize, Deserialize)]
struct StateV2 {
    plain: StateV1,
    expired: u64,
    undeliverable: u64,
    /// Delta-encoded: (gap after the previous run, message count, expiry time minus that of the
    /// previous run).
    deadlines: Vec<(u64, u64, i64)>,
}

/// ```text
/// | version: u8 = 3 | StateV3 in postcard |
/// ```
#[derive(Serialize, Deserialize)]
struct StateV3 {
    limits: StateV2,
    dropped: u64,
    /// (Gap after the previous run, message count, bytes per message).
    sizes: Vec<(u64, u64, u32)>,
    dead: DeadLettersV3,
}

/// ```text
/// | version: u8 = 4, 5 or 6 | StateV4 in postcard |
/// ```
#[derive(Serialize, Deserialize)]
struct StateV4 {
    lengths: StateV3,
    /// Each priority above 0 with its messages, encoded like [`StateV1::unsettled`].
    priorities: Vec<(u8, OffsetsV1)>,
    /// The retry times of requeued messages, encoded like [`StateV2::deadlines`].
    delays: Vec<(u64, u64, i64)>,
}

/// ```text
/// | version: u8 = 7 | ConsumersV7 in postcard | a checkpoint of version 1 to 6 |
/// ```
#[derive(Serialize, Deserialize)]
struct ConsumersV7 {
    native: u32,
    relayed: bool,
    /// (First offset, end offset), ascending.
    delivered: Option<Vec<(u64, u64)>>,
}

impl ConsumersV7 {
    fn of(Consumers { attached, delivered }: &Consumers) -> ConsumersV7 {
        let pair = |range: &OffsetRange| (range.first.0, range.end.0);
        let delivered = delivered.as_ref().map(|ranges| ranges.iter().map(pair).collect());
        ConsumersV7 { native: attached.native, relayed: attached.relayed, delivered }
    }

    fn decode(self) -> Result<Consumers, RestoreError> {
        let mut behind = 0;
        for &(first, end) in self.delivered.iter().flatten() {
            if first < behind || end <= first {
                return Err(RestoreError::Malformed("delivered ranges".to_owned()));
            }
            behind = end;
        }
        let range = |(first, end)| OffsetRange::new(Offset(first), Offset(end));
        let delivered = self.delivered.map(|pairs| pairs.into_iter().map(range).collect());
        Ok(Consumers {
            attached: Attached { native: self.native, relayed: self.relayed },
            delivered,
        })
    }
}

/// ```text
/// | version: u8 = 8 | SchedulesV8 in postcard | a checkpoint of version 1 to 7 |
/// ```
/// Due times and groups are not here, but in the enqueue records of the unsettled messages.
#[derive(Default, Serialize, Deserialize)]
struct SchedulesV8 {
    scheduled: OffsetsV1,
    released: OffsetsV1,
    is_grouped: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct DeadLettersV3 {
    dead_lettered: u64,
    next: u64,
    /// One set per reason in [`REASONS`], each encoded like [`StateV1::unsettled`]. Empty if no
    /// dead letters are waiting.
    waiting: Vec<OffsetsV1>,
    transfer: Option<TransferV3>,
}

/// The reason index of a moved message.
const MOVED: usize = REASONS.len();

#[derive(Serialize, Deserialize)]
struct TransferV3 {
    first: u64,
    time_ms: u64,
    routes: Vec<Vec<u128>>,
    /// (First offset, end offset, index into [`REASONS`] or `MOVED`, route index).
    letters: Vec<(u64, u64, u8, u32)>,
}

/// Why a checkpoint could not be restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error(
        "the queue state has version {0}; this build reads versions up to {CHECKPOINT_VERSION}"
    )]
    Version(u8),
    #[error("the queue state cannot be read: {0}")]
    Malformed(String),
    #[error("the queue state is inconsistent: {0}")]
    Contradiction(&'static str),
}

impl Queue {
    /// Serializes the replicated state. Replicas that have applied the same records produce
    /// identical bytes.
    #[must_use]
    pub fn checkpoint(&self) -> Vec<u8> {
        let State {
            applied,
            unsettled,
            requeue_counts,
            delays,
            priorities,
            scheduled,
            released,
            is_grouped,
            index: _,
            deadlines,
            dead_letters,
            sizes,
            producers,
            enqueued,
            settled,
            purged,
            expired,
            undeliverable,
            dropped,
            dead_lettered,
            time_ms,
            clock_offsets,
            window,
            consumers,
            cursors,
            backup,
            links,
        } = &self.state;
        let requeue_counts =
            requeue_counts.iter().map(|(range, count)| (range.first.0, range.end.0, count));
        let each = producers.iter().map(|(name, known)| ProducerV1 {
            name: name.as_str().to_owned(),
            last: known.last_seq.0,
            used: known.last_offset.0,
            time_ms: known.time_ms,
        });
        let state = StateV1 {
            applied: applied.0,
            enqueued: *enqueued,
            settled: *settled,
            purged: *purged,
            time_ms: *time_ms,
            producers_forgotten: producers.forgotten(),
            unsettled: unsettled.to_parts(),
            returns: requeue_counts.collect(),
            producers: each.collect(),
        };
        let has_priorities = !priorities.is_empty() || !delays.is_empty();
        let has_dead = *dead_lettered > 0 || *dead_letters != DeadLetters::default();
        let has_lengths = has_priorities || *dropped > 0 || !sizes.is_empty() || has_dead;
        let bytes = if !has_lengths && expired + undeliverable == 0 && deadlines.is_empty() {
            postcard::to_extend(&state, vec![VERSION_BASIC])
        } else {
            let deadlines = encode_times(deadlines.iter());
            let (expired, undeliverable) = (*expired, *undeliverable);
            let limits = StateV2 { plain: state, expired, undeliverable, deadlines };
            match has_lengths {
                false => postcard::to_extend(&limits, vec![VERSION_EXPIRY]),
                true => {
                    let (sizes, dead_letters) =
                        (encode_sizes(sizes), encode_dead_letters(dead_letters, *dead_lettered));
                    let lengths = StateV3 { limits, dropped: *dropped, sizes, dead: dead_letters };
                    match has_priorities || self.is_moving() {
                        false => postcard::to_extend(&lengths, vec![VERSION_DEAD_LETTERS]),
                        true => {
                            let levels = priorities.iter();
                            let priorities =
                                levels.map(|(level, messages)| (level, messages.to_parts()));
                            let priorities = priorities.collect();
                            let delays = encode_times(delays.iter());
                            let state = StateV4 { lengths, priorities, delays };
                            postcard::to_extend(&state, vec![self.version_of_v4_layout()])
                        }
                    }
                }
            }
        };
        let mut bytes = bytes.expect("writing to a Vec cannot fail");
        if *window != DeliveryWindow::UNBOUNDED {
            bytes.extend(window.0.to_be_bytes());
        }
        if let Some(consumers) = consumers {
            let head = postcard::to_extend(&ConsumersV7::of(consumers), vec![VERSION_CONSUMERS]);
            bytes.splice(..0, head.expect("writing to a Vec cannot fail"));
        }
        if *is_grouped || !scheduled.is_empty() || !released.is_empty() {
            let (scheduled, released) = (scheduled.to_parts(), released.to_parts());
            let schedules = SchedulesV8 { scheduled, released, is_grouped: *is_grouped };
            let head = postcard::to_extend(&schedules, vec![VERSION_SCHEDULES]);
            bytes.splice(..0, head.expect("writing to a Vec cannot fail"));
        }
        if !cursors.is_empty() {
            let head = postcard::to_extend(&cursors::encode(cursors), vec![VERSION_CURSORS]);
            bytes.splice(..0, head.expect("writing to a Vec cannot fail"));
        }
        if !clock_offsets.changes().is_empty() {
            let head = postcard::to_extend(&clock::encode(clock_offsets), vec![VERSION_CLOCK]);
            bytes.splice(..0, head.expect("writing to a Vec cannot fail"));
        }
        if !dead_letters.backlogs().is_empty() {
            let backlogs = backlogs::encode(dead_letters.backlogs());
            let head = postcard::to_extend(&backlogs, vec![VERSION_BACKLOGS]);
            bytes.splice(..0, head.expect("writing to a Vec cannot fail"));
        }
        if let Some(acked) = cursors::encode_acked(cursors) {
            let head = postcard::to_extend(&acked, vec![VERSION_CURSOR_GAPS]);
            bytes.splice(..0, head.expect("writing to a Vec cannot fail"));
        }
        if let Some(backup) = backup::encode(backup) {
            let head = postcard::to_extend(&backup, vec![VERSION_BACKUP]);
            bytes.splice(..0, head.expect("writing to a Vec cannot fail"));
        }
        if let Some(links) = links::encode(links) {
            let head = postcard::to_extend(&links, vec![VERSION_LINKS]);
            bytes.splice(..0, head.expect("writing to a Vec cannot fail"));
        }
        bytes
    }

    /// The oldest version with the layout of [`StateV4`] that can hold this queue's state.
    fn version_of_v4_layout(&self) -> u8 {
        match (self.state.priorities.highest() > PRIORITY_MAX, self.is_moving()) {
            (true, _) => VERSION_HIGH_PRIORITIES,
            (false, true) => VERSION_MOVES,
            (false, false) => VERSION_PRIORITIES,
        }
    }

    /// Restores a queue from a checkpoint. The restored queue is not leading.
    ///
    /// # Errors
    /// [`RestoreError`] if the bytes are not a valid checkpoint.
    pub fn restore(bytes: &[u8]) -> Result<Queue, RestoreError> {
        let malformed = |what: &str| RestoreError::Malformed(what.to_owned());
        let (links, bytes) = match bytes {
            [VERSION_LINKS, rest @ ..] => {
                let mut rest = rest;
                (take(&mut rest)?, rest)
            }
            _ => (links::LinksV14::default(), bytes),
        };
        let (backup, bytes) = match bytes {
            [VERSION_BACKUP, rest @ ..] => {
                let mut rest = rest;
                (take(&mut rest)?, rest)
            }
            _ => (backup::BackupV13::default(), bytes),
        };
        let (acked, bytes) = match bytes {
            [VERSION_CURSOR_GAPS, rest @ ..] => {
                let mut rest = rest;
                (Some(take(&mut rest)?), rest)
            }
            _ => (None, bytes),
        };
        let (backlogs, bytes) = match bytes {
            [VERSION_BACKLOGS, rest @ ..] => {
                let mut rest = rest;
                (backlogs::decode(take(&mut rest)?).ok_or_else(|| malformed("backlogs"))?, rest)
            }
            _ => (Backlogs::default(), bytes),
        };
        let (clock, bytes) = match bytes {
            [VERSION_CLOCK, rest @ ..] => {
                let mut rest = rest;
                (take(&mut rest)?, rest)
            }
            _ => (Vec::new(), bytes),
        };
        let (cursors, bytes) = match bytes {
            [VERSION_CURSORS, rest @ ..] => {
                let mut rest = rest;
                (take(&mut rest)?, rest)
            }
            _ => (Vec::new(), bytes),
        };
        let (schedules, bytes) = match bytes {
            [VERSION_SCHEDULES, rest @ ..] => {
                let mut rest = rest;
                (take(&mut rest)?, rest)
            }
            _ => (SchedulesV8::default(), bytes),
        };
        let offsets = |parts| OffsetSet::from_parts(parts).ok_or_else(|| malformed("offsets"));
        let (consumers, bytes) = match bytes {
            [VERSION_CONSUMERS, rest @ ..] => {
                let mut rest = rest;
                (Some(take::<ConsumersV7>(&mut rest)?.decode()?), rest)
            }
            _ => (None, bytes),
        };
        let (version, mut rest) = bytes.split_first().ok_or_else(|| malformed("no bytes"))?;
        let with_lengths = |limits| StateV3 {
            limits,
            dropped: 0,
            sizes: Vec::new(),
            dead: DeadLettersV3::default(),
        };
        let without = |lengths| StateV4 { lengths, priorities: Vec::new(), delays: Vec::new() };
        let StateV4 { lengths, priorities, delays } = match *version {
            VERSION_BASIC => {
                let plain = take(&mut rest)?;
                without(with_lengths(StateV2 {
                    plain,
                    expired: 0,
                    undeliverable: 0,
                    deadlines: Vec::new(),
                }))
            }
            VERSION_EXPIRY => without(with_lengths(take(&mut rest)?)),
            VERSION_DEAD_LETTERS => without(take(&mut rest)?),
            VERSION_PRIORITIES | VERSION_MOVES | VERSION_HIGH_PRIORITIES => take(&mut rest)?,
            other => return Err(RestoreError::Version(other)),
        };
        let StateV3 { limits, dropped, sizes, dead } = lengths;
        let StateV2 { plain: read, expired, undeliverable, deadlines } = limits;
        let unsettled = offsets(read.unsettled)?;
        let returns: Vec<_> = read
            .returns
            .iter()
            .map(|(first, end, count)| (OffsetRange::new(Offset(*first), Offset(*end)), *count))
            .collect();
        let mut state = State {
            scheduled: offsets(schedules.scheduled)?,
            released: offsets(schedules.released)?,
            is_grouped: schedules.is_grouped,
            index: Index::default(),
            applied: Offset(read.applied),
            dead_lettered: dead.dead_lettered,
            dead_letters: decode_dead_letters(dead, backlogs)
                .ok_or_else(|| malformed("dead letters"))?,
            sizes: decode_sizes(&sizes, &unsettled).ok_or_else(|| malformed("sizes"))?,
            priorities: decode_priorities(priorities, &unsettled)
                .ok_or_else(|| malformed("priorities"))?,
            delays: decode_times(&delays)
                .and_then(|delays| RangeMap::from_ranges(&delays))
                .ok_or_else(|| malformed("delays"))?,
            unsettled,
            requeue_counts: RequeueCounts::from_ranges(&returns)
                .ok_or_else(|| malformed("requeue counts"))?,
            deadlines: decode_deadlines(&deadlines).ok_or_else(|| malformed("deadlines"))?,
            producers: restore_producers(read.producers_forgotten, read.producers)?
                .with_estimated_jump(read.time_ms),
            enqueued: read.enqueued,
            settled: read.settled,
            purged: read.purged,
            expired,
            undeliverable,
            dropped,
            time_ms: read.time_ms,
            clock_offsets: clock::decode(clock).ok_or_else(|| malformed("clock offsets"))?,
            window: DeliveryWindow(rest.try_into().map_or(0, u16::from_be_bytes)),
            consumers,
            cursors: cursors::decode(cursors, acked).ok_or_else(|| malformed("cursors"))?,
            backup: backup::decode(backup).ok_or_else(|| malformed("backup state"))?,
            links: links::decode(links).ok_or_else(|| malformed("link origins"))?,
        };
        validate(&state)?;
        state.begin_rebuild();
        let restored = state.applied;
        Ok(Queue { state, restored, ..Queue::default() })
    }
}

/// Decodes a value from the front of `bytes`, and advances past it.
fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, RestoreError> {
    let (value, rest) = postcard::take_from_bytes(bytes)
        .map_err(|error| RestoreError::Malformed(error.to_string()))?;
    *bytes = rest;
    Ok(value)
}

/// Delta-encodes ranges and their times, because small numbers take fewer bytes.
fn encode_times(times: impl Iterator<Item = (OffsetRange, u64)>) -> Vec<(u64, u64, i64)> {
    let (mut end, mut last) = (0, 0_u64);
    let each = times.map(|(range, at)| {
        let one = (range.first.0 - end, range.count(), at.wrapping_sub(last) as i64);
        (end, last) = (range.end.0, at);
        one
    });
    each.collect()
}

/// The inverse of [`encode_times`]. `None` if the input is invalid.
fn decode_times(relative: &[(u64, u64, i64)]) -> Option<Vec<(OffsetRange, u64)>> {
    let (mut end, mut last, mut times) = (0_u64, 0_u64, Vec::with_capacity(relative.len()));
    for (gap, count, later) in relative {
        let first = end.checked_add(*gap)?;
        (end, last) = (first.checked_add(*count)?, last.wrapping_add_signed(*later));
        if *count == 0 || last == 0 || end > POSITION_MAX {
            return None;
        }
        times.push((OffsetRange::new(Offset(first), Offset(end)), last));
    }
    Some(times)
}

fn decode_deadlines(relative: &[(u64, u64, i64)]) -> Option<ExpiryIndex> {
    let mut deadlines = ExpiryIndex::default();
    for (range, at) in decode_times(relative)? {
        if range.count() > CHUNK_OFFSETS {
            return None;
        }
        deadlines.push(range, at);
    }
    Some(deadlines)
}

fn decode_priorities(levels: Vec<(u8, OffsetsV1)>, unsettled: &OffsetSet) -> Option<Priorities> {
    let sets =
        levels.into_iter().map(|(level, parts)| Some((level, OffsetSet::from_parts(parts)?)));
    Priorities::restore(sets.collect::<Option<_>>()?, unsettled)
}

/// Delta-encodes the ranges of message sizes. The sizes themselves are stored as they are.
fn encode_sizes(sizes: &Sizes) -> Vec<(u64, u64, u32)> {
    let mut end = 0;
    let each = sizes.iter().map(|(range, bytes)| {
        let gap = range.first.0 - end;
        end = range.end.0;
        (gap, range.count(), bytes)
    });
    each.collect()
}

/// The inverse of [`encode_sizes`]. `None` if the input is invalid.
fn decode_sizes(gapped: &[(u64, u64, u32)], unsettled: &OffsetSet) -> Option<Sizes> {
    let (mut end, mut ranges) = (0_u64, Vec::with_capacity(gapped.len()));
    for (gap, count, bytes) in gapped {
        let first = end.checked_add(*gap)?;
        end = first.checked_add(*count).filter(|end| *end <= POSITION_MAX)?;
        ranges.push((OffsetRange::new(Offset(first), Offset(end)), *bytes));
    }
    Sizes::restore(ranges, unsettled)
}

fn encode_dead_letters(dead: &DeadLetters, dead_lettered: u64) -> DeadLettersV3 {
    let has_waiting = dead.waiting() > 0;
    let transfer = dead.current().map(|transfer| TransferV3 {
        first: transfer.first.0,
        time_ms: transfer.time_ms,
        routes: transfer
            .routes
            .iter()
            .map(|way| way.iter().map(|id| id.0.as_u128()).collect())
            .collect(),
        letters: transfer
            .runs
            .iter()
            .map(|letter| {
                (letter.run.first.0, letter.run.end.0, encode_reason(letter.why), letter.route)
            })
            .collect(),
    });
    let waiting =
        dead.waiting_by_reason().iter().filter(|_| has_waiting).map(OffsetSet::to_parts).collect();
    DeadLettersV3 { dead_lettered, next: dead.next_seq().0, waiting, transfer }
}

/// The inverse of [`encode_dead_letters`]. `None` if the input is invalid.
fn decode_dead_letters(parts: DeadLettersV3, backlogs: Backlogs) -> Option<DeadLetters> {
    let DeadLettersV3 { dead_lettered: _, next, waiting, transfer } = parts;
    let (mut by_reason, mut current) = (Default::default(), None);
    if !waiting.is_empty() {
        let sets: Option<Vec<_>> = waiting.into_iter().map(OffsetSet::from_parts).collect();
        by_reason = sets?.try_into().ok()?;
    }
    if let Some(TransferV3 { first, time_ms, routes, letters }) = transfer {
        let route =
            |route: Vec<u128>| route.into_iter().map(|id| QueueId(uuid::Uuid::from_u128(id)));
        let routes: Vec<Vec<_>> = routes.into_iter().map(|ids| route(ids).collect()).collect();
        let mut posted: Vec<TransferRun> = Vec::with_capacity(letters.len());
        for (first, end, why, route) in letters {
            let run = OffsetRange::new(Offset(first), Offset(end));
            let follows = posted.last().is_none_or(|last| last.run.end <= run.first);
            if run.count() == 0 || !follows || route as usize >= routes.len() {
                return None;
            }
            posted.push(TransferRun { run, why: decode_reason(why)?, route });
        }
        current = Some(Transfer { first: Seq(first), time_ms, routes, runs: posted });
    }
    DeadLetters::restore(by_reason, current, backlogs, Seq(next))
}

fn encode_reason(why: RemovalReason) -> u8 {
    REASONS.iter().position(|known| *known == why).unwrap_or(MOVED) as u8
}

fn decode_reason(index: u8) -> Option<RemovalReason> {
    match usize::from(index) {
        MOVED => Some(RemovalReason::Moved),
        index => REASONS.get(index).copied(),
    }
}

fn restore_producers(forgotten: u64, read: Vec<ProducerV1>) -> Result<Producers, RestoreError> {
    let mut producers = Vec::with_capacity(read.len());
    for producer in read {
        let ProducerV1 { name, last, used, time_ms } = producer;
        let name = ProducerName::try_from(name)
            .map_err(|error| RestoreError::Malformed(error.to_string()))?;
        producers.push((
            name,
            ProducerState { last_seq: Seq(last), last_offset: Offset(used), time_ms },
        ));
    }
    Producers::restore(forgotten, producers)
        .ok_or_else(|| RestoreError::Malformed("producers".to_owned()))
}

/// Rejects a state that would later break the state machine's invariants.
fn validate(state: &State) -> Result<(), RestoreError> {
    if state.applied.0 > POSITION_MAX {
        return Err(RestoreError::Contradiction("the applied offset is out of range"));
    }
    // Every message took one offset, and every evicted producer had sent at least one message.
    if state.enqueued.max(state.producers.forgotten()) > state.applied.0 {
        return Err(RestoreError::Contradiction("it counts more messages than it has offsets"));
    }
    let below = OffsetRange::new(Offset(0), state.applied);
    if !state.unsettled.lies_within(below) {
        return Err(RestoreError::Contradiction("messages beyond the applied offset"));
    }
    let gone = state.settled.checked_add(state.purged);
    let gone = gone.and_then(|gone| gone.checked_add(state.expired));
    let gone = gone.and_then(|gone| gone.checked_add(state.undeliverable));
    let gone = gone.and_then(|gone| gone.checked_add(state.dropped));
    let gone = gone.and_then(|gone| gone.checked_add(state.dead_lettered));
    let gone = gone.and_then(|gone| gone.checked_add(state.dead_letters.count()));
    if gone.and_then(|gone| gone.checked_add(state.unsettled.len())) != Some(state.enqueued) {
        return Err(RestoreError::Contradiction("its counts do not add up"));
    }
    let dead = state.dead_letters.all();
    if dead.iter().any(|run| run.end > state.applied || state.unsettled.count_in(*run) > 0) {
        return Err(RestoreError::Contradiction(
            "dead letters that are unsettled or beyond the applied offset",
        ));
    }
    if state.requeue_counts.iter().any(|(range, _)| !state.unsettled.contains(range)) {
        return Err(RestoreError::Contradiction("requeue counts for removed messages"));
    }
    if state.delays.iter().any(|(range, _)| !state.unsettled.contains(range)) {
        return Err(RestoreError::Contradiction("retry delays for removed messages"));
    }
    if state.deadlines.iter().any(|(range, _)| !state.unsettled.contains(range)) {
        return Err(RestoreError::Contradiction("expiry times for removed messages"));
    }
    let due = state.unsettled.without(&state.scheduled);
    if !state.scheduled.without(&state.unsettled).is_empty()
        || !state.released.without(&due).is_empty()
    {
        return Err(RestoreError::Contradiction("schedules for removed messages"));
    }
    if state.producers.iter().any(|(_, known)| known.last_offset >= state.applied) {
        return Err(RestoreError::Contradiction("producers beyond the applied offset"));
    }
    Ok(())
}
