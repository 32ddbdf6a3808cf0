//! The reference model of a stream: its offsets and retention (guarantee G16) and its cursors
//! (G17). It follows the committed records and what the readers did, and uses no broker's state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bellwether_log::{Batch, Cursor, Record};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};
use bellwether_protocol::names::CursorName;
use bellwether_protocol::stream::{ReadProgress, ReadTerms};
use bellwether_queue::ClockOffsets;

use crate::checker::Violation;
use crate::client_protocol::{MessageId, ids_in};
use crate::counts::Feature;
use crate::workload::Workload;

/// Fails with a violation of `guarantee` unless the condition `holds`.
pub(crate) fn require(
    guarantee: &'static str,
    holds: bool,
    what: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { guarantee, what: what() }) }
}

/// How long after an election the old leader's followers may serve readers (G3).
const FOLLOWER_READS_US_MAX: u64 = 3_000_000;

/// A committed message, its time, and the epoch that stored it.
type Stored = (MessageId, u64, Epoch);

/// A committed batch of messages that retention has not removed.
struct Retained {
    log_end: Offset,
    stream_end: Offset,
    bytes: u64,
    time_ms: u64,
}

#[derive(Default)]
pub struct StreamRule {
    /// Whether the history's queue is a stream.
    pub is_used: bool,
    pub has_follower_reads: bool,
    pub partition: Option<usize>,
    /// The ids of a partition's readers, which are also their ranks. They share one cursor.
    pub members: BTreeSet<u64>,
    pub used: BTreeSet<Feature>,
    max_bytes: Option<u64>,
    max_age_ms: Option<u64>,
    /// Each committed message, by stream offset.
    messages: Vec<Stored>,
    /// The same before each unclean election, with the epoch of that election.
    replaced: Vec<(Vec<Stored>, Epoch)>,
    /// The epochs of the committed records.
    epochs: BTreeSet<Epoch>,
    /// When the coordinator stored each epoch's election.
    elected_at_us: BTreeMap<Epoch, u64>,
    retained: VecDeque<Retained>,
    retained_bytes: u64,
    /// The stream offset of the oldest retained message.
    pub first: Offset,
    /// The log time that the leader of an epoch must have reached to remove what it did. A `Trim`
    /// record has no time, so the leader's next message is checked instead.
    trimmed_at: Option<(Epoch, u64)>,
    /// The log offset of the last message that a record removed for its age, and the age limit.
    pub aged_out: Option<(Offset, u64)>,
    /// The committed clock offsets.
    clock: ClockOffsets,
    /// Each of their earlier versions, with the epoch that replaced it.
    earlier_clocks: Vec<(ClockOffsets, Epoch)>,
    cursors: BTreeMap<CursorName, Cursor>,
    /// The messages that the readers of each cursor have acked or rejected at each offset.
    finished: BTreeMap<(CursorName, Offset), BTreeSet<MessageId>>,
    /// The cursor and the reader behind each attachment that has a cursor.
    attachments: BTreeMap<u64, (CursorName, u64)>,
    /// The epoch of the last unclean election. What earlier leaders said no longer holds.
    forced: Epoch,
    /// The epoch of the last election that was marked as unclean. A sole survivor gets that mark
    /// when a replica returns with more records, even if none of them was committed.
    pub tainted: Epoch,
}

impl StreamRule {
    #[must_use]
    pub fn new(workload: &Workload) -> StreamRule {
        let Workload { max_bytes, max_age_ms, has_follower_reads, .. } = *workload;
        StreamRule {
            is_used: true,
            partition: workload.partition,
            has_follower_reads,
            max_bytes,
            max_age_ms,
            ..StreamRule::default()
        }
    }

    /// The stream offset of the next message.
    #[must_use]
    pub fn end(&self) -> Offset {
        Offset(self.messages.len() as u64)
    }

    /// The message at a stream offset, with its time.
    #[must_use]
    pub fn message(&self, offset: Offset) -> Option<(MessageId, u64)> {
        self.messages.get(offset.0 as usize).map(|(id, time_ms, _)| (*id, *time_ms))
    }

    /// The timestamp of a log time, unless a leader may have corrected it already.
    #[must_use]
    pub fn timestamp_ms(&self, log_ms: u64) -> Option<u64> {
        (!self.clock.current().is_provisional).then(|| self.clock.timestamp_ms(log_ms))
    }

    /// How often the clock offsets have changed.
    #[must_use]
    pub fn clock_version(&self) -> usize {
        self.earlier_clocks.len()
    }

    /// The stream offset of the first message that was stored at or after `unix_ms`, by each
    /// version of the clock offsets that the leader of `epoch` may have used. Those are the versions
    /// from `version` on. A deposed leader does not know the changes of later epochs.
    pub fn offsets_at(
        &self,
        unix_ms: u64,
        version: usize,
        epoch: Epoch,
    ) -> impl Iterator<Item = Offset> + '_ {
        let known = self.earlier_clocks.partition_point(|(_, replaced_in)| *replaced_in <= epoch);
        let earlier = self.earlier_clocks[version.min(known)..].iter().map(|(clock, _)| clock);
        earlier.chain([&self.clock]).map(move |clock| {
            let log_ms = clock.log_time_ms(unix_ms);
            Offset(self.messages.partition_point(|(_, at_ms, _)| *at_ms < log_ms) as u64)
        })
    }

    /// The committed offset of a cursor.
    #[must_use]
    pub fn cursor(&self, name: &CursorName) -> Option<Offset> {
        self.cursors.get(name).map(|cursor| cursor.offset)
    }

    /// Whether a partition is with the member that the group's rule names. Every takeover and every
    /// handover must end there (G13).
    #[must_use]
    pub fn has_rightful_reader(&self) -> bool {
        let Some(partition) = self.partition else { return true };
        let rightful = self.members.iter().cycle().nth(partition).copied();
        let is_rightful = |cursor: &Cursor| rightful.is_some_and(|id| cursor.was_read_by(id));
        self.cursors.values().all(|cursor| cursor.is_held && is_rightful(cursor))
    }

    /// Whether no unclean election has followed the leader of `epoch`.
    #[must_use]
    pub fn is_current(&self, epoch: Epoch) -> bool {
        epoch >= self.forced
    }

    pub fn attaches(&mut self, consumer: u64, terms: &ReadTerms) {
        self.attachments.extend(terms.cursor.clone().map(|name| (consumer, (name, terms.reader))));
    }

    pub fn finishes(&mut self, cursor: &CursorName, offset: Offset, id: MessageId) {
        self.finished.entry((cursor.clone(), offset)).or_default().insert(id);
    }

    /// The first retained message in `range` that no reader of the cursor has acked or rejected.
    fn first_unfinished(&self, cursor: &CursorName, range: OffsetRange) -> Option<Offset> {
        let mut retained = (range.first.max(self.first).0..range.end.0).map(Offset);
        retained.find(|offset| {
            // The ack of a lost message does not count for the one that reuses its offset (G24).
            let acked = self.finished.get(&(cursor.clone(), *offset));
            acked.zip(self.message(*offset)).is_none_or(|(acked, (id, _))| !acked.contains(&id))
        })
    }

    /// Whether readers of the cursor have acked or rejected all of `range`.
    #[must_use]
    pub fn has_finished(&self, cursor: &CursorName, range: OffsetRange) -> bool {
        (range.first.0..range.end.0)
            .all(|at| self.finished.contains_key(&(cursor.clone(), Offset(at))))
    }

    /// Starts over after an unclean election. The surviving records are committed again.
    pub fn forget_log(&mut self, forced: Epoch) {
        self.replaced.push((std::mem::take(&mut self.messages), forced));
        self.epochs.clear();
        self.retained.clear();
        self.cursors.clear();
        self.earlier_clocks.push((std::mem::take(&mut self.clock), forced));
        (self.retained_bytes, self.first, self.trimmed_at) = (0, Offset(0), None);
        self.forced = forced;
    }

    /// Checks the next committed record.
    ///
    /// # Errors
    /// The record violates a guarantee.
    pub fn committed(&mut self, batch: &Batch, record: &Record) -> Result<(), Violation> {
        self.epochs.insert(batch.epoch());
        match record {
            Record::Enqueue(enqueue) if self.is_used => {
                let (time_ms, bytes) = (enqueue.time_ms, batch.bytes().len() as u64);
                let trimmed = self.trimmed_at.take().filter(|(epoch, _)| *epoch == batch.epoch());
                let last_ms = self.messages.last().map_or(0, |(_, at_ms, _)| *at_ms);
                self.messages.extend(
                    ids_in(&enqueue.messages).into_iter().map(|id| (id, time_ms, batch.epoch())),
                );
                let (log_end, stream_end) = (batch.end(), self.end());
                self.retained.push_back(Retained { log_end, stream_end, bytes, time_ms });
                self.retained_bytes += bytes;
                require("G16", time_ms >= last_ms, || {
                    format!("the time of {batch:?} is {time_ms} ms, after one of {last_ms} ms")
                })?;
                require("G16", trimmed.is_none_or(|(_, due_ms)| due_ms <= time_ms), || {
                    format!("messages were removed by {time_ms} ms, before their age: {trimmed:?}")
                })
            }
            Record::Clock(offset) => {
                self.earlier_clocks.push((self.clock.clone(), batch.epoch()));
                self.clock.apply(*offset);
                Ok(())
            }
            Record::Trim { below } => self.trim(batch.epoch(), *below),
            Record::Cursors(changes) => changes.iter().try_for_each(|(name, cursor)| {
                self.move_cursor(
                    name,
                    cursor.as_ref().expect("no simulated operator deletes a cursor"),
                )
            }),
            _ => Ok(()),
        }
    }

    fn trim(&mut self, epoch: Epoch, below: Offset) -> Result<(), Violation> {
        while self.retained.front().is_some_and(|oldest| oldest.log_end <= below)
            && let Some(oldest) = self.retained.pop_front()
        {
            (self.first, self.retained_bytes) =
                (oldest.stream_end, self.retained_bytes - oldest.bytes);
            if self.max_bytes.is_some_and(|max| self.retained_bytes >= max) {
                self.used.insert(Feature::TrimmedBySize);
                continue;
            }
            self.trimmed_at = self.max_age_ms.map(|age_ms| (epoch, oldest.time_ms + age_ms));
            self.aged_out = self.max_age_ms.map(|age_ms| (Offset(oldest.log_end.0 - 1), age_ms));
            self.used.insert(Feature::TrimmedByAge);
            require("G16", self.trimmed_at.is_some(), || {
                format!("retention left {} bytes, less than the limit", self.retained_bytes)
            })?;
        }
        Ok(())
    }

    fn move_cursor(&mut self, name: &CursorName, cursor: &Cursor) -> Result<(), Violation> {
        let Some(before) = self.cursors.insert(name.clone(), cursor.clone()) else { return Ok(()) };
        if before.reader != cursor.reader {
            self.used.insert(Feature::CursorPassedOn);
        }
        require("G17", before.offset <= cursor.offset, || {
            format!("cursor {name} moved back from {} to {}", before.offset, cursor.offset)
        })?;
        let from = |range: OffsetRange| OffsetRange::new(range.first.max(before.offset), range.end);
        let unacked = cursor.finished().find_map(|range| self.first_unfinished(name, from(range)));
        require("G17", unacked.is_none(), || {
            format!("cursor {name} moved to {cursor:?}, past the unacked {unacked:?}")
        })
    }

    /// Checks messages that a broker writes to the reader attached as `consumer`.
    ///
    /// # Errors
    /// A message has another offset in the committed log, or the reader's cursor has another reader.
    pub fn check_delivery(
        &self,
        consumer: u64,
        messages: &[(Offset, MessageId)],
    ) -> Result<(), Violation> {
        for (offset, id) in messages {
            let committed = self.message(*offset).map(|(id, _)| id);
            require("G16", committed == Some(*id), || {
                format!("{id:?} is delivered at {offset}, where {committed:?} is committed")
            })?;
        }
        let Some((name, reader)) = self.attachments.get(&consumer) else { return Ok(()) };
        let acked = self.cursors.get(name).map_or(&[][..], |cursor| &cursor.acked);
        let repeated = messages
            .iter()
            .find(|(at, _)| acked.iter().any(|run| (run.first..run.end).contains(at)));
        require("G17", repeated.is_none(), || {
            format!("reader {reader} receives {repeated:?}, whose ack cursor {name} has stored")
        })?;
        // A cursor at offset 0 stores its reader's id with a tag.
        let cursor = self.cursors.get(name);
        require("G17", cursor.is_some_and(|cursor| cursor.was_read_by(*reader)), || {
            let active = cursor.and_then(|cursor| cursor.reader);
            format!("reader {reader} receives messages, but cursor {name} belongs to {active:?}")
        })
    }

    /// Checks messages that a follower of the leader of `epoch` writes.
    ///
    /// # Errors
    /// The reader has a cursor, or a message is not committed in the log that `epoch` belongs to.
    pub fn check_follower_delivery(
        &mut self,
        epoch: Epoch,
        consumer: u64,
        messages: &[(Offset, MessageId)],
    ) -> Result<(), Violation> {
        self.used.insert(Feature::FollowerRead);
        require("G17", !self.attachments.contains_key(&consumer), || {
            "a follower serves a reader with a cursor".to_owned()
        })?;
        let log = self.log_of(epoch);
        messages.iter().try_for_each(|(offset, id)| {
            let committed = log.get(offset.0 as usize).map(|(id, ..)| id);
            require("G4", committed == Some(id), || {
                format!("a follower delivers {id:?} at {offset}, where {committed:?} is committed")
            })
        })
    }

    /// Records that the coordinator holds a state of `epoch`.
    pub fn elected(&mut self, epoch: Epoch, now_us: u64) {
        self.elected_at_us.entry(epoch).or_insert(now_us);
    }

    /// Checks the time at which a follower of the leader of `epoch` delivers.
    ///
    /// # Errors
    /// The next election was more than 3 s ago.
    pub fn check_follower_lease(&self, epoch: Epoch, now_us: u64) -> Result<(), Violation> {
        let election = self.elected_at_us.range(epoch.next()..).next();
        let late_us = election.map_or(0, |(_, at_us)| now_us - at_us);
        require("G3", late_us <= FOLLOWER_READS_US_MAX, || {
            format!("a follower delivers in epoch {epoch}, {late_us} µs after the next election")
        })
    }

    /// Where a reader must continue after a loss: at the first message that differs from the log
    /// that it has read. If it knows no epoch of the current log, it starts over.
    #[must_use]
    pub fn rewind_target(&self, was: &ReadProgress) -> Offset {
        let mut known = was.lineage.iter().flat_map(|lineage| lineage.epochs());
        if !known.any(|(epoch, _)| self.epochs.contains(epoch)) {
            return Offset(0);
        }
        let read = self.log_of(was.epoch).iter().take_while(|(.., epoch)| *epoch <= was.epoch);
        let shared = read.zip(&self.messages).take_while(|(old, new)| old == new).count();
        was.next.min(Offset(shared as u64))
    }

    /// The committed messages of the log that `epoch` belongs to.
    fn log_of(&self, epoch: Epoch) -> &[Stored] {
        let replaced = self.replaced.iter().find(|(_, forced)| epoch < *forced);
        replaced.map_or(&self.messages, |(log, _)| log)
    }

    /// How many unclean elections there have been, and the stream's end since the last one.
    #[must_use]
    pub fn mark(&self) -> (usize, Offset) {
        (self.replaced.len(), self.end())
    }

    /// What retention has yet to remove once nothing more is published.
    #[must_use]
    pub fn unsettled(&self) -> Option<String> {
        let others = self.retained_bytes - self.retained.front()?.bytes;
        (self.max_age_ms.is_some() || self.max_bytes.is_some_and(|max| others >= max))
            .then(|| format!("the stream still retains {} bytes", self.retained_bytes))
    }
}
