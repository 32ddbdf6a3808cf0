//! Reads a set-aside file in the pages of a backup, which the queue's leader can import.

use std::io;

use bellwether_journal::disk::Disk;
use bellwether_log::{Batch, Enqueue, MessageAttributes, Record};
use bellwether_protocol::client::SetAsidePage;
use bellwether_protocol::ids::Offset;
use bellwether_protocol::saved::{
    Departure, DepartureReason, PAGE_BYTES, PAGE_MESSAGES_MAX, PAGE_RUNS_MAX, SavedPage, SavedRun,
    SavedState,
};

use super::file::Reader;
use super::identities::{self, Identities};
use crate::names::QueueKind;

/// Reads from the message at offset `first`, in the batch at byte `position`. Blocks.
pub fn read_page(
    disk: &dyn Disk,
    name: &str,
    (mut position, first): (u64, Offset),
) -> io::Result<SetAsidePage> {
    let reader = Reader::open(disk, name)?;
    let mut read = SetAsidePage::default();
    let mut bytes = 0;
    let mut messages = 0;
    let mut listed: Vec<Identities> = Vec::new();
    'file: while let Some(batch) = reader.batch_at(position)? {
        let Record::Enqueue(enqueue) = batch.record().map_err(io::Error::other)? else {
            return Err(io::Error::other(format!("the batch at byte {position} has no messages")));
        };
        let identities = identities::of_messages(&enqueue);
        let mut rest = runs_of(&batch, &enqueue);
        rest.skip(first.0.saturating_sub(batch.base().0));
        while rest.count() > 0 {
            let front = rest.front(PAGE_BYTES);
            rest.skip(front.count());
            for run in front.0 {
                bytes += run.size();
                messages += run.count();
                let runs = read.page.0.len();
                let is_full =
                    bytes > PAGE_BYTES || messages > PAGE_MESSAGES_MAX || runs == PAGE_RUNS_MAX;
                if runs > 0 && (is_full || batch.epoch() != read.epoch) {
                    read.next = Some((position, run.first));
                    break 'file;
                }
                read.epoch = batch.epoch();
                let skipped = (run.first.0 - batch.base().0) as usize;
                listed.extend(&identities[skipped..][..run.count() as usize]);
                read.page.0.push(run);
            }
        }
        position += batch.bytes().len() as u64;
    }
    read.identities = listed.into_flattened().into_flattened().into();
    Ok(read)
}

/// The batch's messages, in runs that share their state.
fn runs_of(batch: &Batch, enqueue: &Enqueue) -> SavedPage {
    if enqueue.steps.is_some() {
        return runs_of_steps(batch, enqueue);
    }
    let mut runs = SavedPage::default();
    let mut messages = enqueue.messages.clone();
    let mut first = batch.base();
    for (mut left, state) in states_of(batch, enqueue) {
        while left > 0 {
            let count = left.min(PAGE_MESSAGES_MAX as u32);
            runs.0.push(SavedRun {
                first,
                time_ms: enqueue.time_ms,
                exchange: enqueue.exchange.clone(),
                routing_key: enqueue.routing_key.clone(),
                messages: messages.split_to(count),
                state: state.clone(),
            });
            first = first.plus(count.into());
            left -= count;
        }
    }
    runs
}

/// The messages of steps must not become messages of the queue (guarantee G31). Without targets,
/// they are routed by their addresses.
fn runs_of_steps(batch: &Batch, enqueue: &Enqueue) -> SavedPage {
    let reason = DepartureReason::Step;
    let departure = Departure { reason, targets: Vec::new(), time_ms: 0, is_stored: false };
    let state = SavedState { departure: Some(departure), ..SavedState::default() };
    let mut runs = SavedPage::default();
    let mut next = batch.base();
    for (address, messages) in enqueue.clone().into_step_parts() {
        let first = next;
        next = first.plus(messages.count().into());
        runs.0.push(SavedRun {
            first,
            time_ms: enqueue.time_ms,
            exchange: address.exchange,
            routing_key: address.routing_key,
            messages,
            state: state.clone(),
        });
    }
    runs
}

/// Each state with its number of consecutive messages.
fn states_of(batch: &Batch, enqueue: &Enqueue) -> Vec<(u32, SavedState)> {
    if QueueKind::of(batch.queue()).is_stream() {
        return vec![(batch.count(), SavedState::default())];
    }
    let shared = SavedState {
        was_dead_lettered: enqueue.producer.as_ref().is_some_and(|it| it.name.is_of_dead_letters()),
        // A full queue has stored these only to dead-letter them (guarantee G4).
        departure: enqueue.is_refused().then(|| Departure {
            reason: DepartureReason::Dropped,
            targets: Vec::new(),
            time_ms: 0,
            is_stored: false,
        }),
        ..SavedState::default()
    };
    if enqueue.attributes.is_empty() {
        return vec![(batch.count(), shared)];
    }
    let times = |one: &MessageAttributes| (one.expires_ms, one.due_ms);
    let alike = enqueue.attributes.chunk_by(|one, next| times(one) == times(next));
    let with_state = alike.map(|alike| {
        let MessageAttributes { expires_ms, due_ms, bytes, .. } = alike[0];
        let state = SavedState { expires_ms, due_ms, is_sized: bytes > 0, ..shared.clone() };
        (alike.iter().map(|one| one.count).sum(), state)
    });
    with_state.collect()
}
