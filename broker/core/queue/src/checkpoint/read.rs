//! Reading a checkpoint: parses any version that this build knows, and decodes the queue's state.

use bellwether_log::{Attached, Consumers, DeliveryWindow, Transfer, TransferRun};
use bellwether_protocol::ids::{Offset, OffsetRange, POSITION_MAX, QueueId, Seq};
use bellwether_protocol::names::ProducerName;
use serde::Deserialize;

use super::validate::validate;
use super::{
    ConsumersV7, DeadLettersV3, OffsetsV1, ProducerV1, RestoreError, SchedulesV8, StateV1, StateV2,
    StateV3, StateV4, TransferV3, VERSION_ANNOTATIONS, VERSION_BACKLOGS, VERSION_BACKUP,
    VERSION_BASIC, VERSION_CLOCK, VERSION_CONSUMERS, VERSION_CURSOR_GAPS, VERSION_CURSORS,
    VERSION_DEAD_LETTERS, VERSION_EXPIRY, VERSION_HIGH_PRIORITIES, VERSION_KEPT, VERSION_LINKS,
    VERSION_MOVES, VERSION_PRIORITIES, VERSION_PRODUCERS, VERSION_REDELIVERED, VERSION_SCHEDULES,
    annotations, backlogs, backup, clock, cursors, decode_reason, keys, links, producers,
};
use crate::Queue;
use crate::dead_letters::{DeadLetters, REASONS};
use crate::expiry_index::{CHUNK_OFFSETS, ExpiryIndex};
use crate::index::Index;
use crate::keys::{KeyTable, Publishers};
use crate::offset_set::OffsetSet;
use crate::priorities::Priorities;
use crate::producers::{ProducerState, Producers};
use crate::range_map::RangeMap;
use crate::requeue_counts::RequeueCounts;
use crate::sizes::Sizes;
use crate::state::State;
use crate::transfer_backlog::Backlogs;

/// The sections in front of the base state. A section that the checkpoint lacks is empty here.
struct Sections {
    kept_until: Vec<(u64, u64, i64)>,
    keys: Option<Box<KeyTable>>,
    publishers: Publishers,
    redelivered: OffsetsV1,
    annotations: annotations::AnnotationsV16,
    remains: producers::RemainsV15,
    links: links::LinksV14,
    backup: backup::BackupV13,
    acked: Option<Vec<cursors::Acked>>,
    backlogs: Backlogs,
    clock: Vec<clock::OffsetV10>,
    cursors: Vec<cursors::CursorV9>,
    schedules: SchedulesV8,
    consumers: Option<Consumers>,
}

impl Queue {
    /// Restores a queue from a checkpoint. The restored queue is not leading.
    ///
    /// # Errors
    /// [`RestoreError`] if the bytes are not a valid checkpoint.
    pub fn restore(bytes: &[u8]) -> Result<Queue, RestoreError> {
        let mut rest = bytes;
        let sections = take_sections(&mut rest)?;
        let base = take_base(&mut rest)?;
        let window = match *rest {
            [high, low] => DeliveryWindow(u16::from_be_bytes([high, low])),
            _ => DeliveryWindow::UNBOUNDED,
        };
        let mut state = decode_state(sections, base, window)?;
        validate(&state)?;
        state.begin_rebuild();
        let restored = state.applied;
        Ok(Queue { state, restored, ..Queue::default() })
    }
}

/// Parses the sections at the front of `bytes`, highest version first, and advances past them.
fn take_sections(bytes: &mut &[u8]) -> Result<Sections, RestoreError> {
    let kept_until = take_section(bytes, VERSION_KEPT)?.unwrap_or_default();
    let (keys, publishers) = keys::take(bytes).ok_or_else(|| malformed("keys"))?;
    Ok(Sections {
        kept_until,
        keys,
        publishers,
        redelivered: take_section(bytes, VERSION_REDELIVERED)?.unwrap_or_default(),
        annotations: take_section(bytes, VERSION_ANNOTATIONS)?.unwrap_or_default(),
        remains: take_section(bytes, VERSION_PRODUCERS)?.unwrap_or_default(),
        links: take_section(bytes, VERSION_LINKS)?.unwrap_or_default(),
        backup: take_section(bytes, VERSION_BACKUP)?.unwrap_or_default(),
        acked: take_section(bytes, VERSION_CURSOR_GAPS)?,
        backlogs: match take_section(bytes, VERSION_BACKLOGS)? {
            Some(stored) => backlogs::decode(stored).ok_or_else(|| malformed("backlogs"))?,
            None => Backlogs::default(),
        },
        clock: take_section(bytes, VERSION_CLOCK)?.unwrap_or_default(),
        cursors: take_section(bytes, VERSION_CURSORS)?.unwrap_or_default(),
        schedules: take_section(bytes, VERSION_SCHEDULES)?.unwrap_or_default(),
        consumers: take_section(bytes, VERSION_CONSUMERS)?.map(decode_consumers).transpose()?,
    })
}

/// Parses the section with this `version` if it comes next, and advances past it.
fn take_section<'a, T: Deserialize<'a>>(
    bytes: &mut &'a [u8],
    version: u8,
) -> Result<Option<T>, RestoreError> {
    if bytes.first() != Some(&version) {
        return Ok(None);
    }
    let _version: u8 = take(bytes)?;
    take(bytes).map(Some)
}

/// Parses the base state, converts it to the newest layout, and advances past it.
fn take_base(bytes: &mut &[u8]) -> Result<StateV4, RestoreError> {
    if bytes.is_empty() {
        return Err(malformed("no bytes"));
    }
    let version: u8 = take(bytes)?;
    match version {
        VERSION_BASIC => Ok(upgrade_v1(take(bytes)?)),
        VERSION_EXPIRY => Ok(upgrade_v2(take(bytes)?)),
        VERSION_DEAD_LETTERS => Ok(upgrade_v3(take(bytes)?)),
        VERSION_PRIORITIES | VERSION_MOVES | VERSION_HIGH_PRIORITIES => take(bytes),
        other => Err(RestoreError::Version(other)),
    }
}

/// Parses a value from the front of `bytes`, and advances past it.
fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, RestoreError> {
    let (value, rest) = postcard::take_from_bytes(bytes)
        .map_err(|error| RestoreError::Malformed(error.to_string()))?;
    *bytes = rest;
    Ok(value)
}

fn upgrade_v1(plain: StateV1) -> StateV4 {
    upgrade_v2(StateV2 { plain, expired: 0, undeliverable: 0, deadlines: Vec::new() })
}

fn upgrade_v2(limits: StateV2) -> StateV4 {
    upgrade_v3(StateV3 { limits, dropped: 0, sizes: Vec::new(), dead: DeadLettersV3::default() })
}

fn upgrade_v3(lengths: StateV3) -> StateV4 {
    StateV4 { lengths, priorities: Vec::new(), delays: Vec::new() }
}

fn decode_state(
    sections: Sections,
    base: StateV4,
    window: DeliveryWindow,
) -> Result<State, RestoreError> {
    let Sections {
        kept_until,
        keys,
        publishers,
        redelivered,
        annotations,
        remains,
        links,
        backup,
        acked,
        backlogs,
        clock,
        cursors,
        schedules,
        consumers,
    } = sections;
    let StateV4 { lengths, priorities, delays } = base;
    let StateV3 { limits, dropped, sizes, dead } = lengths;
    let StateV2 { plain, expired, undeliverable, deadlines } = limits;
    let unsettled = decode_offsets(plain.unsettled)?;
    Ok(State {
        keys,
        publishers,
        annotations: annotations::decode(annotations),
        scheduled: decode_offsets(schedules.scheduled)?,
        released: decode_offsets(schedules.released)?,
        is_grouped: schedules.is_grouped,
        index: Index::default(),
        applied: Offset(plain.applied),
        dead_lettered: dead.dead_lettered,
        dead_letters: decode_dead_letters(dead, backlogs)
            .ok_or_else(|| malformed("dead letters"))?,
        sizes: decode_sizes(&sizes, &unsettled).ok_or_else(|| malformed("sizes"))?,
        priorities: decode_priorities(priorities, &unsettled)
            .ok_or_else(|| malformed("priorities"))?,
        delays: decode_times(&delays)
            .and_then(|delays| RangeMap::from_ranges(&delays))
            .ok_or_else(|| malformed("delays"))?,
        kept_until: decode_times(&kept_until)
            .and_then(|deadlines| RangeMap::from_ranges(&deadlines))
            .ok_or_else(|| malformed("kept messages"))?,
        unsettled,
        requeue_counts: decode_requeue_counts(&plain.returns)
            .ok_or_else(|| malformed("requeue counts"))?,
        deadlines: decode_deadlines(&deadlines).ok_or_else(|| malformed("deadlines"))?,
        producers: decode_producers(plain.producers_forgotten, plain.producers)?
            .with_remains(producers::decode(remains))
            .with_estimated_jump(plain.time_ms),
        enqueued: plain.enqueued,
        settled: plain.settled,
        purged: plain.purged,
        expired,
        undeliverable,
        dropped,
        time_ms: plain.time_ms,
        clock_offsets: clock::decode(clock).ok_or_else(|| malformed("clock offsets"))?,
        window,
        consumers,
        cursors: cursors::decode(cursors, acked).ok_or_else(|| malformed("cursors"))?,
        backup: backup::decode(backup, decode_offsets(redelivered)?)
            .ok_or_else(|| malformed("backup state"))?,
        links: links::decode(links).ok_or_else(|| malformed("link origins"))?,
    })
}

// Each function below that returns an `Option` returns `None` if its input is invalid.

fn decode_offsets(parts: OffsetsV1) -> Result<OffsetSet, RestoreError> {
    OffsetSet::from_parts(parts).ok_or_else(|| malformed("offsets"))
}

fn decode_consumers(stored: ConsumersV7) -> Result<Consumers, RestoreError> {
    let ConsumersV7 { native, relayed, delivered } = stored;
    let attached = Attached { native, relayed };
    let Some(pairs) = delivered else { return Ok(Consumers { attached, delivered: None }) };
    let mut ranges = Vec::with_capacity(pairs.len());
    let mut previous_end = 0;
    for (first, end) in pairs {
        if first < previous_end || end <= first {
            return Err(malformed("delivered ranges"));
        }
        ranges.push(OffsetRange::new(Offset(first), Offset(end)));
        previous_end = end;
    }
    Ok(Consumers { attached, delivered: Some(ranges) })
}

fn decode_dead_letters(stored: DeadLettersV3, backlogs: Backlogs) -> Option<DeadLetters> {
    let DeadLettersV3 { dead_lettered: _, next, mut waiting, transfer } = stored;
    let steps = match waiting.len() > REASONS.len() {
        true => OffsetSet::from_parts(waiting.pop()?)?,
        false => OffsetSet::default(),
    };
    let by_reason = if waiting.is_empty() {
        Default::default()
    } else {
        let sets: Option<Vec<_>> = waiting.into_iter().map(OffsetSet::from_parts).collect();
        sets?.try_into().ok()?
    };
    let current = match transfer {
        Some(stored) => Some(decode_transfer(stored)?),
        None => None,
    };
    DeadLetters::restore(by_reason, steps, current, backlogs, Seq(next))
}

fn decode_transfer(stored: TransferV3) -> Option<Transfer> {
    let mut routes: Vec<Vec<QueueId>> = Vec::with_capacity(stored.routes.len());
    for route in stored.routes {
        routes.push(route.into_iter().map(|id| QueueId(uuid::Uuid::from_u128(id))).collect());
    }
    let mut runs: Vec<TransferRun> = Vec::with_capacity(stored.letters.len());
    for (first, end, why, route) in stored.letters {
        let run = OffsetRange::new(Offset(first), Offset(end));
        let is_in_order = runs.last().is_none_or(|last| last.run.end <= run.first);
        if run.count() == 0 || !is_in_order || route as usize >= routes.len() {
            return None;
        }
        runs.push(TransferRun { run, why: decode_reason(why)?, route });
    }
    Some(Transfer { first: Seq(stored.first), time_ms: stored.time_ms, routes, runs })
}

fn decode_sizes(stored: &[(u64, u64, u32)], unsettled: &OffsetSet) -> Option<Sizes> {
    let mut ranges = Vec::with_capacity(stored.len());
    let mut previous_end = Offset(0);
    for &(gap, count, bytes) in stored {
        let range = range_after(previous_end, gap, count)?;
        ranges.push((range, bytes));
        previous_end = range.end;
    }
    Sizes::restore(ranges, unsettled)
}

fn decode_priorities(stored: Vec<(u8, OffsetsV1)>, unsettled: &OffsetSet) -> Option<Priorities> {
    let sets =
        stored.into_iter().map(|(level, parts)| Some((level, OffsetSet::from_parts(parts)?)));
    Priorities::restore(sets.collect::<Option<_>>()?, unsettled)
}

fn decode_times(stored: &[(u64, u64, i64)]) -> Option<Vec<(OffsetRange, u64)>> {
    let mut times = Vec::with_capacity(stored.len());
    let mut previous_end = Offset(0);
    let mut time_ms = 0_u64;
    for &(gap, count, delta_ms) in stored {
        let range = range_after(previous_end, gap, count)?;
        time_ms = time_ms.wrapping_add_signed(delta_ms);
        if count == 0 || time_ms == 0 {
            return None;
        }
        times.push((range, time_ms));
        previous_end = range.end;
    }
    Some(times)
}

/// The `count` offsets that begin `gap` offsets after `previous_end`.
fn range_after(previous_end: Offset, gap: u64, count: u64) -> Option<OffsetRange> {
    let first = previous_end.0.checked_add(gap)?;
    let end = first.checked_add(count)?;
    if end > POSITION_MAX {
        return None;
    }
    Some(OffsetRange::new(Offset(first), Offset(end)))
}

fn decode_requeue_counts(stored: &[(u64, u64, u32)]) -> Option<RequeueCounts> {
    let mut counts = Vec::with_capacity(stored.len());
    for &(first, end, count) in stored {
        counts.push((OffsetRange::new(Offset(first), Offset(end)), count));
    }
    RequeueCounts::from_ranges(&counts)
}

fn decode_deadlines(stored: &[(u64, u64, i64)]) -> Option<ExpiryIndex> {
    let mut deadlines = ExpiryIndex::default();
    for (range, at) in decode_times(stored)? {
        if range.count() > CHUNK_OFFSETS {
            return None;
        }
        deadlines.push(range, at);
    }
    Some(deadlines)
}

fn decode_producers(forgotten: u64, stored: Vec<ProducerV1>) -> Result<Producers, RestoreError> {
    let mut producers = Vec::with_capacity(stored.len());
    for ProducerV1 { name, last, used, time_ms } in stored {
        let name = ProducerName::try_from(name)
            .map_err(|error| RestoreError::Malformed(error.to_string()))?;
        let known = ProducerState { last_seq: Seq(last), last_offset: Offset(used), time_ms };
        producers.push((name, known));
    }
    Producers::restore(forgotten, producers).ok_or_else(|| malformed("producers"))
}

fn malformed(what: &str) -> RestoreError {
    RestoreError::Malformed(what.to_owned())
}
