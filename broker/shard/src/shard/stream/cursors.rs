//! Cursors on the leader: which reader of each is active, and the records that store their
//! progress (guarantee G17).
//!
//! A record names a cursor's active reader before that reader receives anything. A new leader
//! therefore knows whom to wait for, and lets no other reader resume beyond the stored offset.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bellwether_log::{Cursor, Record};
use bellwether_protocol::client::CursorSummary;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::names::CursorName;
use bellwether_protocol::partitions::ReaderRole;
use bellwether_protocol::stream::{CURSORS_MAX, STREAM_CURSORS_MAX};
use tracing::{info, warn};

use super::group::{Group, HANDOVER_TIMEOUT, Verdict};
use super::service::Readers;
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerKey;
use crate::shard::log::{NATIVE_WAIT_MAX, ReplicatedLog, SettleId, Waiter};

/// The least time between two records of progress.
const STORE_INTERVAL: Duration = Duration::from_millis(50);

/// A younger store is never late, whatever the small differences between the brokers' times.
const LATE_AFTER_MS: u64 = 1_000;

/// The cursors of one leader term, including changes that are not committed.
#[derive(Default)]
pub(super) struct Cursors {
    all: BTreeMap<CursorName, Entry>,
    /// The cursors that the next record may have to name.
    changed: BTreeSet<CursorName>,
    /// Whether that record must be appended at once.
    is_urgent: bool,
    store_at: Option<Instant>,
    /// The end of the last record.
    stored_end: Offset,
    /// The last settles of cancelled readers that have given up their cursors.
    unconfirmed: Vec<SettleId>,
    /// Cursors that the previous leader's readers held stay theirs until the takeover ends (G13),
    /// and at least until then: the logged number of native readers may lack the latest ones.
    return_deadline: Option<Instant>,
    /// How many active readers have left.
    departures: u64,
    /// The groups on a partition that need a review, and when. `None` means at once.
    reviews: BTreeMap<CursorName, Option<Instant>>,
}

struct Entry {
    cursor: Cursor,
    /// As of the last appended record.
    stored: Option<Cursor>,
    group: Group,
    /// It exists only for members that have stored no offset, so it ends with the last of them.
    is_placeholder: bool,
    /// See [`CursorSummary::replays`].
    replays: bool,
    /// The value of `departures` when its last active reader left, if that was in this term.
    left_at: Option<u64>,
    /// The cluster time of its last store or reset in this term.
    set_at_ms: u64,
}

impl Entry {
    fn new(cursor: Cursor, stored: Option<Cursor>) -> Entry {
        let replays = cursor.replays();
        let group = Group::default();
        Entry { cursor, stored, group, is_placeholder: false, replays, left_at: None, set_at_ms: 0 }
    }

    /// The cursor to append, if it differs from the last one.
    fn take_change(&mut self) -> Option<Cursor> {
        let is_changed = self.stored.as_ref() != Some(&self.cursor);
        is_changed.then(|| self.stored.insert(self.cursor.clone()).clone())
    }

    /// Whether it counts an offset from `end` on as finished.
    fn is_beyond(&self, end: Offset) -> bool {
        self.cursor.acked.last().map_or(self.cursor.offset, |range| range.end) > end
    }

    fn is_in_use(&self) -> bool {
        self.cursor.is_held || self.readers() > 0
    }

    fn readers(&self) -> u32 {
        self.group.count()
    }
}

impl Cursors {
    /// The cursors that a new leader finds at the cluster time `now_ms`.
    pub fn inherited(log: &ReplicatedLog, now_ms: u64) -> Cursors {
        let stored = log.machine().cursors();
        let all = stored.iter().map(|(name, cursor)| {
            // The log lacks the time of a reset, so it may follow any store from before this term.
            let set_at_ms = if cursor.replays() { now_ms } else { 0 };
            (name.clone(), Entry { set_at_ms, ..Entry::new(cursor.clone(), Some(cursor.clone())) })
        });
        let is_any_held = stored.values().any(|cursor| cursor.is_held);
        let return_deadline = is_any_held.then(|| log.term().deliver_from() + NATIVE_WAIT_MAX);
        Cursors { all: all.collect(), return_deadline, ..Cursors::default() }
    }

    pub fn get(&self, name: &CursorName) -> Option<&Cursor> {
        self.all.get(name).map(|entry| &entry.cursor)
    }

    /// The key of the cursor's active reader.
    pub fn active(&self, name: &CursorName) -> Option<ConsumerKey> {
        self.all.get(name)?.group.active()
    }

    /// At the limit, evicts a deleted link's cursor for a new one, or else refuses it. Until then, a
    /// link that is defined again continues at its cursor.
    pub fn make_room(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        name: &CursorName,
    ) -> Result<(), ErrorBody> {
        let metrics = &ctx.environment.metrics;
        let has_memory =
            metrics.memory.cursors_max().is_none_or(|max| metrics.stream_cursors.get() < max);
        let max = if has_memory { STREAM_CURSORS_MAX } else { CURSORS_MAX };
        if self.all.len() < max || self.all.contains_key(name) {
            return Ok(());
        }
        if log.may_append()
            && let Some(evicted) = self.next_to_evict(ctx)
        {
            info!(stream = %log.name(), cursor = %evicted, "evicted the cursor of a deleted link");
            self.all.remove(&evicted);
            self.changed.remove(&evicted);
            self.stored_end = log.append(ctx, &Record::Cursors(vec![(evicted, None)]));
            return Ok(());
        }
        let text = format!(
            "stream {} has {} cursors, and room for no more; delete unused ones",
            log.name(),
            self.all.len()
        );
        Err(ErrorBody::not_done(ErrorCode::LimitReached, text))
    }

    /// Adds a reader, and activates it if it `resumes` or the cursor is free. A new cursor starts
    /// where the reader does.
    pub fn join(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        readers: &mut Readers,
        key: ConsumerKey,
        resumes: bool,
    ) {
        let Some(reader) = readers.get(&key) else { return };
        let Some(name) = reader.cursor().cloned() else { return };
        if reader.is_done() && !(resumes && self.get(&name).is_some_and(|cursor| cursor.is_held)) {
            return;
        }
        // A stored offset is its cursor minus one, so 0 stands for none.
        let offset = if reader.chooses_offset() { Offset(0) } else { reader.next() };
        let cursor = Cursor { offset, ..Cursor::default() };
        let entry = self.all.entry(name.clone()).or_insert_with(|| Entry {
            is_placeholder: true,
            replays: offset == Offset(0) && !reader.chooses_offset(),
            ..Entry::new(cursor, None)
        });
        entry.is_placeholder &= reader.chooses_offset();
        entry.group.join(key, reader.candidate(), reader.sink().partition());
        if entry.group.is_on_partition() {
            self.reviews.insert(name.clone(), None);
        }
        if resumes {
            entry.group.resume(key);
            let next = reader.next();
            self.activate(log, ctx, readers, (&name, key), next);
            return self.leave_if_done(readers, key);
        }
        self.fill_vacancy(log, ctx, readers, &name);
    }

    /// Removes a reader that is still among `readers`. A standby takes over at the end of the turn.
    pub fn leave(&mut self, readers: &Readers, key: ConsumerKey) {
        let Some(reader) = readers.get(&key) else { return };
        let Some(name) = reader.cursor() else { return };
        let Some(entry) = self.all.get_mut(name) else { return };
        if entry.group.is_on_partition() {
            self.reviews.insert(name.clone(), None);
        }
        if entry.group.leave(key) {
            reader.advance(&mut entry.cursor);
            entry.cursor.is_held = false;
            self.departures += 1;
            entry.left_at = Some(self.departures);
            self.note_change(name, true);
        }
        if self.all.get(name).is_some_and(|entry| entry.is_placeholder && !entry.is_in_use()) {
            self.all.remove(name);
            self.note_change(name, true);
        }
    }

    /// Removes a cancelled reader that holds nothing. It stays attached to receive its confirm.
    pub fn leave_if_done(&mut self, readers: &mut Readers, key: ConsumerKey) {
        let Some(reader) = readers.get_mut(&key).filter(|reader| reader.is_done()) else { return };
        self.unconfirmed.extend(reader.take_unconfirmed().map(|number| (key, number)));
        self.leave(readers, key);
    }

    /// Records that a reader has settled messages.
    pub fn on_settle(&mut self, name: &CursorName, key: ConsumerKey, now: Instant) {
        if let Some(entry) = self.all.get_mut(name) {
            entry.group.on_settle(key, now);
        }
    }

    /// Schedules a record for a cursor whose reader has settled or skipped messages.
    pub fn note_change(&mut self, name: &CursorName, is_urgent: bool) {
        if !self.changed.contains(name) {
            self.changed.insert(name.clone());
        }
        self.is_urgent |= is_urgent;
    }

    /// Activates standbys, and appends a record if one is due.
    pub fn maintain(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        readers: &mut Readers,
    ) {
        if !log.is_serving() || !log.may_append() {
            return;
        }
        if log.knows_consumers() && self.return_deadline.take_if(|at| ctx.now >= *at).is_some() {
            for (name, entry) in
                self.all.iter_mut().filter(|(_, entry)| entry.group.active().is_none())
            {
                entry.cursor.is_held = false;
                self.changed.insert(name.clone());
            }
            self.is_urgent = true;
        }
        self.review_groups(log, ctx.now, readers);
        if self.is_urgent {
            for name in self.changed.clone() {
                self.fill_vacancy(log, ctx, readers, &name);
            }
        }
        let is_due = log.machine().applied() >= self.stored_end
            && self.store_at.is_none_or(|at| ctx.now >= at);
        if self.is_urgent || is_due {
            self.store(log, ctx, readers);
        }
    }

    /// Appends a record of all changes, and confirms the settles so far once it is committed.
    pub fn store(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        readers: &mut Readers,
    ) {
        let mut changes = Vec::new();
        let mut settles = std::mem::take(&mut self.unconfirmed);
        for name in std::mem::take(&mut self.changed) {
            let Some(entry) = self.all.get_mut(&name) else {
                changes.push((name, None));
                continue;
            };
            if let Some((key, reader)) =
                entry.group.active().and_then(|key| Some((key, readers.get_mut(&key)?)))
            {
                reader.advance(&mut entry.cursor);
                settles.extend(reader.take_unconfirmed().map(|number| (key, number)));
            }
            if let Some(cursor) = entry.take_change() {
                changes.push((name, Some(cursor)));
            }
        }
        self.is_urgent = false;
        while !changes.is_empty() {
            // All of a stream's cursors need not fit into one record.
            let rest = changes.split_off(changes.len().min(CURSORS_MAX));
            let part = std::mem::replace(&mut changes, rest);
            self.stored_end = log.append(ctx, &Record::Cursors(part));
            self.store_at = Some(ctx.now + STORE_INTERVAL);
        }
        for settle in settles {
            log.wait_for_commit(ctx, self.stored_end, Waiter::Settle(settle));
        }
    }

    pub fn next_at(&self, log: &ReplicatedLog) -> Option<Instant> {
        let is_waiting = !self.changed.is_empty() && log.machine().applied() >= self.stored_end;
        let store_at = is_waiting.then(|| self.store_at.unwrap_or(log.term().since()));
        let return_at = self.return_deadline.filter(|_| log.knows_consumers());
        let reviews = self.reviews.values().map(|at| at.unwrap_or_else(|| log.term().since()));
        let review_at = reviews.min().filter(|_| self.knows_members(log));
        store_at.into_iter().chain(return_at).chain(review_at).min().filter(|_| log.may_append())
    }

    /// Moves, creates or deletes a cursor for an operator. Returns whether it existed, and the log
    /// offset up to which the change must be committed.
    pub fn set(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        readers: &mut Readers,
        (name, offset): (CursorName, Option<Offset>),
    ) -> Result<(bool, Offset), ErrorBody> {
        if self.all.get(&name).is_some_and(Entry::is_in_use) {
            let text = format!(
                "cursor {name} of stream {} has a reader; stop its readers first",
                log.name()
            );
            return Err(ErrorBody::not_done(ErrorCode::InUse, text));
        }
        let before = match offset {
            None => self.all.remove(&name),
            Some(offset) => {
                self.make_room(log, ctx, &name)?;
                let cursor = Cursor { offset, ..Cursor::default() };
                let entry = Entry { set_at_ms: ctx.time_ms, ..Entry::new(cursor, None) };
                self.all.insert(name.clone(), entry)
            }
        };
        self.changed.insert(name);
        // A vacancy that this turn has left open must still be filled.
        self.is_urgent = true;
        self.maintain(log, ctx, readers);
        Ok((before.is_some(), self.stored_end))
    }

    /// Stores offsets that clients track themselves. Returns for how many the stream has no room,
    /// and the log offset up to which the others must be committed.
    pub fn store_offsets(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        readers: &mut Readers,
        offsets: Vec<(CursorName, Offset)>,
        times_ms: &[u64],
    ) -> Result<(u64, Offset), ErrorBody> {
        if offsets.len() > CURSORS_MAX {
            let text = format!("one request stores at most {CURSORS_MAX} offsets");
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        // The previous leader's reader may be one that acks (G13).
        let mut entries = offsets.iter().filter_map(|(name, _)| self.all.get(name));
        if entries.any(|entry| entry.cursor.is_held && entry.group.active().is_none()) {
            let text = format!("stream {} is waiting for its readers; try again", log.name());
            return Err(ErrorBody::not_done(ErrorCode::NotLeader, text));
        }
        let mut refused = 0;
        for (at, (name, offset)) in offsets.into_iter().enumerate() {
            let sent_ms = times_ms.get(at).map_or(ctx.time_ms, |ms| ctx.time_ms.min(*ms));
            // A frozen broker's store must undo neither a successor's progress nor a reset (G17).
            let is_late = ctx.time_ms - sent_ms > LATE_AFTER_MS
                && self.all.get(&name).is_some_and(|entry| entry.set_at_ms > sent_ms);
            let active = self.active(&name).and_then(|key| readers.get(&key));
            if is_late || active.is_some_and(|reader| !reader.chooses_offset()) {
                ctx.environment.metrics.stream_offsets_ignored.increment();
                continue;
            }
            // One search for a cursor to evict that fails is enough.
            let is_full = refused > 0 && !self.all.contains_key(&name);
            if is_full || self.make_room(log, ctx, &name).is_err() {
                refused += 1;
                continue;
            }
            self.note_change(&name, true);
            let entry = self.all.entry(name).or_insert_with(|| Entry::new(Cursor::default(), None));
            let Cursor { reader, is_held, .. } = entry.cursor;
            // A reader that has left must not resume where it was.
            let reader = reader.filter(|_| is_held);
            entry.cursor = Cursor { offset, acked: Vec::new(), reader, is_held };
            entry.is_placeholder = false;
            entry.set_at_ms = sent_ms;
            entry.replays = offset == Offset(0);
            if let Some(active) = entry.group.active() {
                entry.group.on_settle(active, ctx.now);
            }
        }
        self.maintain(log, ctx, readers);
        Ok((refused, self.stored_end))
    }

    /// Sets restored cursors for the next record. The stream must have no readers.
    pub fn replace(
        &mut self,
        log: &ReplicatedLog,
        cursors: Vec<(CursorName, Cursor)>,
    ) -> Result<(), ErrorBody> {
        let new = cursors.iter().filter(|(name, _)| !self.all.contains_key(name)).count();
        if self.all.len() + new > STREAM_CURSORS_MAX {
            let text = format!(
                "stream {} would have more than {STREAM_CURSORS_MAX} cursors; delete unused ones",
                log.name()
            );
            return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
        }
        for (name, cursor) in cursors {
            self.all.insert(name.clone(), Entry::new(cursor, None));
            self.changed.insert(name);
        }
        Ok(())
    }

    pub fn is_any_beyond(&self, end: Offset) -> bool {
        self.all.values().any(|entry| entry.is_beyond(end))
    }

    /// Lowers the cursors that are beyond `end`, and forgets their acks behind a gap. The stream must
    /// have no readers.
    pub fn lower_to(&mut self, end: Offset) {
        for (name, entry) in self.all.iter_mut().filter(|(_, entry)| entry.is_beyond(end)) {
            let cursor = Cursor { offset: entry.cursor.offset.min(end), ..Cursor::default() };
            *entry = Entry::new(cursor, None);
            self.changed.insert(name.clone());
        }
    }

    /// A committed cursor with its readers.
    pub fn summary(&self, log: &ReplicatedLog, name: &CursorName) -> Option<CursorSummary> {
        let (cursor, entry) = (log.machine().cursors().get(name)?, self.all.get(name));
        let (lag, readers) = (log.machine().lag(cursor), entry.map_or(0, Entry::readers));
        let mut summary = CursorSummary::new(name.clone(), cursor.offset.0, lag, readers);
        summary.replays = cursor.offset == Offset(0) && entry.is_some_and(|it| it.replays);
        Some(summary)
    }

    /// The deleted link's cursor that has been idle longest. The log has no times for cursors, so
    /// among those that were last read in an earlier term, the lowest offset counts as the oldest.
    fn next_to_evict(&self, ctx: &ShardContext) -> Option<CursorName> {
        let links = ctx.environment.links.as_ref()?;
        let idle = self.all.iter().filter(|(_, entry)| !entry.is_in_use());
        let abandoned = idle.filter(|(name, _)| links.is_of_deleted_link(name));
        let oldest = abandoned.min_by_key(|(_, entry)| (entry.left_at, entry.cursor.offset));
        oldest.map(|(name, _)| name.clone())
    }

    /// Members return one by one after a failover, which must not move a partition (G13).
    fn knows_members(&self, log: &ReplicatedLog) -> bool {
        log.knows_consumers() && self.return_deadline.is_none()
    }

    /// Starts the handovers that changes of membership call for, and ends those that are overdue.
    fn review_groups(&mut self, log: &mut ReplicatedLog, now: Instant, readers: &mut Readers) {
        if !self.knows_members(log) {
            return;
        }
        let due = self.reviews.iter().filter(|(_, at)| at.is_none_or(|at| now >= at));
        let due: Vec<CursorName> = due.map(|(name, _)| name.clone()).collect();
        for name in due {
            self.reviews.remove(&name);
            let Some(entry) = self.all.get_mut(&name) else { continue };
            match entry.group.review(now) {
                Verdict::Stay => {}
                Verdict::Wait(until) => _ = self.reviews.insert(name, Some(until)),
                Verdict::StepDown(key) => {
                    if let Some(reader) = readers.get_mut(&key) {
                        reader.step_down();
                    }
                    self.reviews.insert(name, Some(now + HANDOVER_TIMEOUT));
                }
                Verdict::Revoke(key) => {
                    warn!(stream = %log.name(), cursor = %name, "a reader did not hand over its partition in time");
                    self.revoke(log, readers, key);
                }
            }
        }
    }

    fn revoke(&mut self, log: &mut ReplicatedLog, readers: &mut Readers, key: ConsumerKey) {
        self.leave(readers, key);
        log.uncount_return(key);
        let Some(reader) = readers.remove(&key) else { return };
        reader.sink().role_changed(ReaderRole::Revoked);
        let text = "the reader did not hand over its partition in time";
        reader.sink().closed(ErrorBody::not_done(ErrorCode::TimedOut, text));
    }

    /// Activates a standby if no reader holds the cursor.
    fn fill_vacancy(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        readers: &mut Readers,
        name: &CursorName,
    ) {
        let Some(entry) = self.all.get_mut(name).filter(|entry| !entry.cursor.is_held) else {
            return;
        };
        if let Some(key) = entry.group.elect(ctx.now) {
            if entry.group.is_on_partition() {
                self.reviews.insert(name.clone(), None);
            }
            let next = entry.cursor.offset;
            self.activate(log, ctx, readers, (name, key), next);
        }
    }

    fn activate(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        readers: &mut Readers,
        (name, key): (&CursorName, ConsumerKey),
        next: Offset,
    ) {
        let (Some(entry), Some(reader)) = (self.all.get_mut(name), readers.get_mut(&key)) else {
            return;
        };
        entry.cursor.hold(reader.id(), entry.replays);
        if let Some(cursor) = entry.take_change() {
            let record = Record::Cursors(vec![(name.clone(), Some(cursor))]);
            self.stored_end = log.append(ctx, &record);
        }
        reader.activate(next, self.stored_end, &entry.cursor);
        // A reader that resumes may be ahead of its cursor.
        self.note_change(name, false);
    }
}
