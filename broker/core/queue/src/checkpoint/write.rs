//! Writing a checkpoint: chooses the layouts that a queue's state needs, and encodes the state.

use bellwether_log::{Consumers, DeliveryWindow, Transfer};
use bellwether_protocol::ids::OffsetRange;
use bellwether_protocol::message::PRIORITY_MAX;
use serde::Serialize;

use super::{
    ConsumersV7, DeadLettersV3, ProducerV1, SchedulesV8, StateV1, StateV2, StateV3, StateV4,
    TransferV3, VERSION_ANNOTATIONS, VERSION_BACKLOGS, VERSION_BACKUP, VERSION_BASIC,
    VERSION_CLOCK, VERSION_CONSUMERS, VERSION_CURSOR_GAPS, VERSION_CURSORS, VERSION_DEAD_LETTERS,
    VERSION_EXPIRY, VERSION_HIGH_PRIORITIES, VERSION_KEPT, VERSION_LINKS, VERSION_MOVES,
    VERSION_PRIORITIES, VERSION_PRODUCERS, VERSION_REDELIVERED, VERSION_SCHEDULES, annotations,
    backlogs, backup, clock, cursors, encode_reason, keys, links, producers,
};
use crate::Queue;
use crate::dead_letters::DeadLetters;
use crate::offset_set::OffsetSet;
use crate::sizes::Sizes;
use crate::state::State;

impl Queue {
    /// Serializes the replicated state. Replicas that have applied the same records produce
    /// identical bytes.
    #[must_use]
    pub fn checkpoint(&self) -> Vec<u8> {
        let mut bytes = self.encode_base();
        if self.state.window != DeliveryWindow::UNBOUNDED {
            bytes.extend(self.state.window.0.to_be_bytes());
        }
        prepend_sections(&mut bytes, &self.state);
        bytes
    }

    /// Encodes the base state in the oldest layout that can hold it.
    fn encode_base(&self) -> Vec<u8> {
        let state = &self.state;
        let has_priorities = !state.priorities.is_empty() || !state.delays.is_empty();
        let has_dead_letters =
            state.dead_lettered > 0 || state.dead_letters != DeadLetters::default();
        let has_lengths = state.dropped > 0 || !state.sizes.is_empty();
        let has_limits =
            state.expired > 0 || state.undeliverable > 0 || !state.deadlines.is_empty();
        if state.priorities.highest() > PRIORITY_MAX {
            versioned(VERSION_HIGH_PRIORITIES, &encode_v4(state))
        } else if self.is_moving() {
            versioned(VERSION_MOVES, &encode_v4(state))
        } else if has_priorities {
            versioned(VERSION_PRIORITIES, &encode_v4(state))
        } else if has_dead_letters || has_lengths {
            versioned(VERSION_DEAD_LETTERS, &encode_v3(state))
        } else if has_limits {
            versioned(VERSION_EXPIRY, &encode_v2(state))
        } else {
            versioned(VERSION_BASIC, &encode_v1(state))
        }
    }
}

/// Puts each section that `state` needs in front of `bytes`, so that the highest version is first.
fn prepend_sections(bytes: &mut Vec<u8>, state: &State) {
    // The pattern names every field, so that a new field cannot be left out by mistake.
    let State {
        consumers,
        scheduled,
        released,
        is_grouped,
        cursors,
        clock_offsets,
        dead_letters,
        backup,
        links,
        producers,
        annotations,
        keys,
        publishers,
        kept_until,
        // A restored queue rebuilds the index from the log.
        index: _,
        // The caller has already encoded the remaining fields.
        applied: _,
        unsettled: _,
        requeue_counts: _,
        delays: _,
        priorities: _,
        deadlines: _,
        sizes: _,
        enqueued: _,
        settled: _,
        purged: _,
        expired: _,
        undeliverable: _,
        dropped: _,
        dead_lettered: _,
        time_ms: _,
        window: _,
    } = state;
    if let Some(consumers) = consumers {
        prepend(bytes, VERSION_CONSUMERS, &encode_consumers(consumers));
    }
    if *is_grouped || !scheduled.is_empty() || !released.is_empty() {
        let schedules = SchedulesV8 {
            scheduled: scheduled.to_parts(),
            released: released.to_parts(),
            is_grouped: *is_grouped,
        };
        prepend(bytes, VERSION_SCHEDULES, &schedules);
    }
    if !cursors.is_empty() {
        prepend(bytes, VERSION_CURSORS, &cursors::encode(cursors));
    }
    if !clock_offsets.changes().is_empty() {
        prepend(bytes, VERSION_CLOCK, &clock::encode(clock_offsets));
    }
    if !dead_letters.backlogs().is_empty() {
        prepend(bytes, VERSION_BACKLOGS, &backlogs::encode(dead_letters.backlogs()));
    }
    if let Some(acked) = cursors::encode_acked(cursors) {
        prepend(bytes, VERSION_CURSOR_GAPS, &acked);
    }
    if let Some(backup) = backup::encode(backup) {
        prepend(bytes, VERSION_BACKUP, &backup);
    }
    if let Some(links) = links::encode(links) {
        prepend(bytes, VERSION_LINKS, &links);
    }
    if let Some(remains) = producers::encode(producers.remains()) {
        prepend(bytes, VERSION_PRODUCERS, &remains);
    }
    if !annotations.is_empty() {
        prepend(bytes, VERSION_ANNOTATIONS, &annotations::encode(annotations));
    }
    if !backup.redelivered.is_empty() {
        prepend(bytes, VERSION_REDELIVERED, &backup.redelivered.to_parts());
    }
    if keys.is_some() || !publishers.is_empty() {
        *bytes = keys::encode(keys.as_deref(), publishers, bytes);
    }
    if !kept_until.is_empty() || dead_letters.step_count() > 0 {
        prepend(bytes, VERSION_KEPT, &encode_times(kept_until.iter()));
    }
}

fn prepend(bytes: &mut Vec<u8>, version: u8, section: &impl Serialize) {
    bytes.splice(..0, versioned(version, section));
}

/// The byte `version`, followed by `value` in postcard.
fn versioned(version: u8, value: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![version];
    postcard::to_extend(value, &mut bytes).expect("writing to a Vec cannot fail");
    bytes
}

fn encode_v1(state: &State) -> StateV1 {
    let returns =
        state.requeue_counts.iter().map(|(range, count)| (range.first.0, range.end.0, count));
    let producers = state.producers.iter().map(|(name, known)| ProducerV1 {
        name: name.as_str().to_owned(),
        last: known.last_seq.0,
        used: known.last_offset.0,
        time_ms: known.time_ms,
    });
    StateV1 {
        applied: state.applied.0,
        enqueued: state.enqueued,
        settled: state.settled,
        purged: state.purged,
        time_ms: state.time_ms,
        producers_forgotten: state.producers.forgotten(),
        unsettled: state.unsettled.to_parts(),
        returns: returns.collect(),
        producers: producers.collect(),
    }
}

fn encode_v2(state: &State) -> StateV2 {
    StateV2 {
        plain: encode_v1(state),
        expired: state.expired,
        undeliverable: state.undeliverable,
        deadlines: encode_times(state.deadlines.iter()),
    }
}

fn encode_v3(state: &State) -> StateV3 {
    StateV3 {
        limits: encode_v2(state),
        dropped: state.dropped,
        sizes: encode_sizes(&state.sizes),
        dead: encode_dead_letters(&state.dead_letters, state.dead_lettered),
    }
}

fn encode_v4(state: &State) -> StateV4 {
    let priorities = state.priorities.iter().map(|(level, messages)| (level, messages.to_parts()));
    StateV4 {
        lengths: encode_v3(state),
        priorities: priorities.collect(),
        delays: encode_times(state.delays.iter()),
    }
}

/// Delta-encodes ranges and their times, because small numbers take fewer bytes.
fn encode_times(times: impl Iterator<Item = (OffsetRange, u64)>) -> Vec<(u64, u64, i64)> {
    let mut encoded = Vec::new();
    let mut previous_end = 0;
    let mut previous_ms = 0;
    for (range, time_ms) in times {
        let gap = range.first.0 - previous_end;
        let delta_ms = time_ms.wrapping_sub(previous_ms).cast_signed();
        encoded.push((gap, range.count(), delta_ms));
        previous_end = range.end.0;
        previous_ms = time_ms;
    }
    encoded
}

/// Delta-encodes the ranges of message sizes. The sizes themselves are stored as they are.
fn encode_sizes(sizes: &Sizes) -> Vec<(u64, u64, u32)> {
    let mut encoded = Vec::new();
    let mut previous_end = 0;
    for (range, bytes) in sizes.iter() {
        let gap = range.first.0 - previous_end;
        encoded.push((gap, range.count(), bytes));
        previous_end = range.end.0;
    }
    encoded
}

fn encode_dead_letters(dead: &DeadLetters, dead_lettered: u64) -> DeadLettersV3 {
    let steps = Some(dead.waiting_steps()).filter(|steps| !steps.is_empty());
    let waiting = if dead.waiting() > 0 || steps.is_some() {
        dead.waiting_by_reason().iter().chain(steps).map(OffsetSet::to_parts).collect()
    } else {
        Vec::new()
    };
    let transfer = dead.current().map(encode_transfer);
    DeadLettersV3 { dead_lettered, next: dead.next_seq().0, waiting, transfer }
}

fn encode_transfer(transfer: &Transfer) -> TransferV3 {
    let mut routes = Vec::with_capacity(transfer.routes.len());
    for route in &transfer.routes {
        routes.push(route.iter().map(|id| id.0.as_u128()).collect());
    }
    let mut letters = Vec::with_capacity(transfer.runs.len());
    for part in &transfer.runs {
        letters.push((part.run.first.0, part.run.end.0, encode_reason(part.why), part.route));
    }
    TransferV3 { first: transfer.first.0, time_ms: transfer.time_ms, routes, letters }
}

fn encode_consumers(consumers: &Consumers) -> ConsumersV7 {
    let Consumers { attached, delivered } = consumers;
    let pair = |range: &OffsetRange| (range.first.0, range.end.0);
    let delivered = delivered.as_ref().map(|ranges| ranges.iter().map(pair).collect());
    ConsumersV7 { native: attached.native, relayed: attached.relayed, delivered }
}
