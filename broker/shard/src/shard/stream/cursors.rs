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
use bellwether_protocol::stream::CURSORS_MAX;
use tracing::info;

use super::service::Readers;
use crate::shard::context::ShardContext;
use crate::shard::feature_level::tracks_readers;
use crate::shard::input::ConsumerKey;
use crate::shard::log::{NATIVE_WAIT_MAX, ReplicatedLog, SettleId, Waiter};

/// The least time between two records of progress.
const STORE_INTERVAL: Duration = Duration::from_millis(50);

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
}

struct Entry {
    cursor: Cursor,
    /// As of the last appended record.
    stored: Option<Cursor>,
    active: Option<ConsumerKey>,
    /// Keys ascend with time, so the first has waited longest.
    standbys: BTreeSet<ConsumerKey>,
    /// The value of `departures` when its last active reader left, if that was in this term.
    left_at: Option<u64>,
}

impl Entry {
    fn new(cursor: Cursor, stored: Option<Cursor>) -> Entry {
        Entry { cursor, stored, active: None, standbys: BTreeSet::new(), left_at: None }
    }

    /// The cursor to append, if it differs from the last one.
    fn take_change(&mut self, ctx: &ShardContext) -> Option<Cursor> {
        let mut cursor = self.cursor.clone();
        // Until every broker can read gaps, only this leader knows them.
        if !tracks_readers(ctx) {
            cursor.acked.clear();
        }
        (self.stored.as_ref() != Some(&cursor)).then(|| self.stored.insert(cursor).clone())
    }

    fn is_in_use(&self) -> bool {
        self.cursor.is_held || self.readers() > 0
    }

    fn readers(&self) -> u32 {
        self.standbys.len() as u32 + u32::from(self.active.is_some())
    }
}

impl Cursors {
    /// The cursors that a new leader finds.
    pub fn inherited(log: &ReplicatedLog) -> Cursors {
        let stored = log.machine().cursors();
        let all = stored
            .iter()
            .map(|(name, cursor)| (name.clone(), Entry::new(cursor.clone(), Some(cursor.clone()))));
        let is_any_held = stored.values().any(|cursor| cursor.is_held);
        let return_deadline = is_any_held.then(|| log.term().deliver_from() + NATIVE_WAIT_MAX);
        Cursors { all: all.collect(), return_deadline, ..Cursors::default() }
    }

    pub fn get(&self, name: &CursorName) -> Option<&Cursor> {
        self.all.get(name).map(|entry| &entry.cursor)
    }

    /// The key of the cursor's active reader.
    pub fn active(&self, name: &CursorName) -> Option<ConsumerKey> {
        self.all.get(name)?.active
    }

    /// At the limit, evicts a deleted link's cursor for a new one, or else refuses it. Until then, a
    /// link that is defined again continues at its cursor.
    pub fn make_room(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        name: &CursorName,
    ) -> Result<(), ErrorBody> {
        if self.all.len() < CURSORS_MAX || self.all.contains_key(name) {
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
            "stream {} has {CURSORS_MAX} cursors, the maximum allowed; delete unused ones",
            log.name()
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
        let cursor = Cursor { offset: reader.next(), ..Cursor::default() };
        let entry = self.all.entry(name.clone()).or_insert_with(|| Entry::new(cursor, None));
        if resumes {
            let next = reader.next();
            self.activate(log, ctx, readers, (&name, key), next);
            return self.leave_if_done(readers, key);
        }
        entry.standbys.insert(key);
        self.fill_vacancy(log, ctx, readers, &name);
    }

    /// Removes a reader that is still among `readers`. A standby takes over at the end of the turn.
    pub fn leave(&mut self, readers: &Readers, key: ConsumerKey) {
        let Some(reader) = readers.get(&key) else { return };
        let Some(name) = reader.cursor() else { return };
        let Some(entry) = self.all.get_mut(name) else { return };
        entry.standbys.remove(&key);
        if entry.active.take_if(|active| *active == key).is_some() {
            reader.advance(&mut entry.cursor);
            entry.cursor.is_held = false;
            self.departures += 1;
            entry.left_at = Some(self.departures);
            self.note_change(name, true);
        }
    }

    /// Removes a cancelled reader that holds nothing. It stays attached to receive its confirm.
    pub fn leave_if_done(&mut self, readers: &mut Readers, key: ConsumerKey) {
        let Some(reader) = readers.get_mut(&key).filter(|reader| reader.is_done()) else { return };
        self.unconfirmed.extend(reader.take_unconfirmed().map(|number| (key, number)));
        self.leave(readers, key);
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
            for (name, entry) in self.all.iter_mut().filter(|(_, entry)| entry.active.is_none()) {
                entry.cursor.is_held = false;
                self.changed.insert(name.clone());
            }
            self.is_urgent = true;
        }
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
                entry.active.and_then(|key| Some((key, readers.get_mut(&key)?)))
            {
                reader.advance(&mut entry.cursor);
                settles.extend(reader.take_unconfirmed().map(|number| (key, number)));
            }
            if let Some(cursor) = entry.take_change(ctx) {
                changes.push((name, Some(cursor)));
            }
        }
        self.is_urgent = false;
        if !changes.is_empty() {
            self.stored_end = log.append(ctx, &Record::Cursors(changes));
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
        store_at.into_iter().chain(return_at).min().filter(|_| log.may_append())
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
                self.all.insert(name.clone(), Entry::new(cursor, None))
            }
        };
        self.changed.insert(name);
        // A vacancy that this turn has left open must still be filled.
        self.is_urgent = true;
        self.maintain(log, ctx, readers);
        Ok((before.is_some(), self.stored_end))
    }

    /// Sets restored cursors for the next record. The stream must have no readers.
    pub fn replace(
        &mut self,
        log: &ReplicatedLog,
        cursors: Vec<(CursorName, Cursor)>,
    ) -> Result<(), ErrorBody> {
        let new = cursors.iter().filter(|(name, _)| !self.all.contains_key(name)).count();
        if self.all.len() + new > CURSORS_MAX {
            let text = format!(
                "stream {} would have more than {CURSORS_MAX} cursors; delete unused ones",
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

    /// The committed cursors with their readers.
    pub fn summaries(&self, log: &ReplicatedLog) -> Vec<CursorSummary> {
        let summary = |(name, cursor): (&CursorName, &Cursor)| {
            let readers = self.all.get(name).map_or(0, Entry::readers);
            CursorSummary::new(name.clone(), cursor.offset.0, log.machine().lag(cursor), readers)
        };
        log.machine().cursors().iter().map(summary).collect()
    }

    /// The deleted link's cursor that has been idle longest. The log has no times for cursors, so
    /// among those that were last read in an earlier term, the lowest offset counts as the oldest.
    fn next_to_evict(&self, ctx: &ShardContext) -> Option<CursorName> {
        let links = ctx.environment.links.as_ref()?;
        let mut idle = Vec::from_iter(self.all.iter().filter(|(_, entry)| !entry.is_in_use()));
        idle.sort_by_key(|(_, entry)| (entry.left_at, entry.cursor.offset));
        idle.into_iter().map(|(name, _)| name).find(|name| links.is_of_deleted_link(name)).cloned()
    }

    /// Activates the first standby if no reader holds the cursor.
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
        if let Some(key) = entry.standbys.pop_first() {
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
        entry.active = Some(key);
        (entry.cursor.reader, entry.cursor.is_held) = (Some(reader.id()), true);
        if let Some(cursor) = entry.take_change(ctx) {
            let record = Record::Cursors(vec![(name.clone(), Some(cursor))]);
            self.stored_end = log.append(ctx, &record);
        }
        reader.activate(next, self.stored_end, &entry.cursor);
        // A reader that resumes may be ahead of its cursor.
        self.note_change(name, false);
    }
}
