//! A simulated reader of a stream. It resumes as the bundled client does, and checks that it sees no
//! gap and no repeat.

use std::collections::BTreeMap;

use bellwether_protocol::client::Settlement;
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};
use bellwether_protocol::names::CursorName;
use bellwether_protocol::partitions::GroupMember;
use bellwether_protocol::stream::{ReadProgress, ReadTerms, ReaderAttached, StreamPosition};
use bellwether_queue::merged;

use crate::checker::Violation;
use crate::client_protocol::{MessageId, Reply, Request};
use crate::clients::Numbers;
use crate::counts::Feature;
use crate::random::Random;
use crate::stream_rule::{StreamRule, require};
use crate::workload::Workload;

#[derive(Default)]
pub struct Reader {
    prefetch: u32,
    terms: ReadTerms,
    /// The key of the current attachment. 0 if there is none.
    key: u64,
    attached: Option<Epoch>,
    held: BTreeMap<Offset, MessageId>,
    /// The unconfirmed settles by number, each with the offset that the cursor has reached once it
    /// is confirmed.
    settling: BTreeMap<u64, Offset>,
    /// The version of the stream's clock offsets when the reader last asked to attach.
    clock_version: usize,
    /// The stream's mark at that time.
    asked_at: (usize, Offset),
    any_replica: bool,
    next_number: u64,
    is_stepping_down: bool,
}

impl Reader {
    /// Most readers share one of two cursors, but fewer if followers serve the others.
    pub fn new(random: &mut Random, workload: &Workload) -> Reader {
        let cursor = random.pick(&[None, None, Some("a"), Some("a"), Some("a"), Some("b")]);
        let cursor =
            cursor.copied().flatten().filter(|_| !workload.has_follower_reads || random.chance(60));
        // A handover needs two members.
        let cursor = workload.partition.map_or(cursor, |_| Some("a"));
        let any_replica = workload.has_follower_reads && cursor.is_none();
        let cursor = cursor.map(|name| CursorName::new(name).expect("the name is valid"));
        let terms = ReadTerms { cursor, ..ReadTerms::default() };
        Reader { prefetch: random.between(1, 60) as u32, terms, any_replica, ..Reader::default() }
    }

    #[must_use]
    pub fn reads_any_replica(&self) -> bool {
        self.any_replica
    }

    pub fn take_turn(
        &mut self,
        random: &mut Random,
        numbers: &mut Numbers,
        stream: &mut StreamRule,
        quiet: bool,
    ) -> Option<Request> {
        let Some(epoch) = self.attached else {
            return (self.key == 0).then(|| self.attach(random, numbers, stream));
        };
        let consumer = self.key;
        if self.is_stepping_down && self.held.is_empty() && self.settling.is_empty() {
            stream.used.insert(Feature::PartitionHandedOver);
            self.terms.progress =
                self.terms.progress.map(|was| ReadProgress { is_active: false, ..was });
            self.lost();
            return Some(Request::Detach { consumer });
        }
        // Only a new reader gets a requeued message again.
        let has_requeued = self.terms.progress.is_some_and(|progress| progress.requeued.is_some());
        let leaves = if quiet { has_requeued } else { random.one_in(150) };
        if leaves {
            self.lost();
            if quiet || random.chance(50) {
                self.terms.progress = None;
                self.held.clear();
            }
            return Some(Request::Detach { consumer });
        }
        let some: Vec<_> =
            self.held.keys().copied().filter(|_| quiet || random.chance(60)).collect();
        let settlement = match random.between(0, 299) {
            0 if !quiet => Settlement::Return,
            1..20 => Settlement::Reject,
            _ => Settlement::Ack,
        };
        for offset in &some {
            let id = self.held.remove(offset).expect("the offset is held");
            match &self.terms.cursor {
                _ if settlement == Settlement::Return => self.terms.on_requeued(*offset),
                Some(cursor) => stream.finishes(cursor, *offset, id),
                None => {}
            }
        }
        let progress = self.terms.progress.filter(|_| !some.is_empty())?;
        let unfinished = self.held.keys().next().copied().into_iter().chain(progress.requeued);
        self.next_number += 1;
        let (number, ranges) = (self.next_number, ranges_of(some));
        self.settling.insert(number, unfinished.fold(progress.next, Offset::min));
        Some(Request::Settle { consumer, number, epoch, settlement, ranges })
    }

    fn attach(
        &mut self,
        random: &mut Random,
        numbers: &mut Numbers,
        stream: &mut StreamRule,
    ) -> Request {
        self.key = numbers.new_consumer();
        self.clock_version = stream.clock_version();
        self.asked_at = stream.mark();
        if self.terms.progress.is_none() {
            let offset = Offset(random.between(stream.first.0.saturating_sub(20), stream.end().0));
            if stream.partition.is_some() {
                stream.members.remove(&self.terms.reader);
                stream.members.insert(self.key);
                self.terms.member =
                    Some(GroupMember { rank: (self.key, 0), chooses_offset: false });
            }
            self.terms.reader = self.key;
            self.terms.start = match (random.between(0, 3), stream.message(offset)) {
                (0, _) => StreamPosition::First,
                (1, Some(_)) => StreamPosition::Offset(offset.0),
                (2, Some((_, log_ms))) => {
                    stream.timestamp_ms(log_ms).map_or(StreamPosition::Next, StreamPosition::Time)
                }
                _ if self.any_replica && random.chance(50) => StreamPosition::Last,
                _ => StreamPosition::Next,
            };
        }
        stream.attaches(self.key, &self.terms);
        let (terms, claim) = (Box::new(self.terms.clone()), ranges_of(self.held.keys().copied()));
        Request::Read { consumer: self.key, prefetch: self.prefetch, terms, claim }
    }

    /// Handles a reply. Returns `false` if the client must find another broker.
    ///
    /// # Errors
    /// The reply violates a guarantee.
    pub fn handle_reply(
        &mut self,
        reply: Reply,
        is_from_follower: bool,
        stream: &mut StreamRule,
    ) -> Result<bool, Violation> {
        match reply {
            Reply::ReaderAttached { consumer, attached } if consumer == self.key => {
                self.check_position(attached, stream)?;
                if is_from_follower {
                    self.check_position_on_follower(attached.progress.next, stream)?;
                }
                (self.attached, self.terms.progress) =
                    (Some(attached.progress.epoch), Some(attached.progress));
                self.held.retain(|_, _| attached.has_resumed);
                self.is_stepping_down &= attached.has_resumed;
            }
            Reply::StepDown { consumer } if consumer == self.key => {
                self.is_stepping_down = true;
            }
            Reply::Deliver { consumer, messages, .. } if consumer == self.key => {
                for (offset, id) in messages {
                    self.advance(OffsetRange::new(offset, offset.plus(1)), stream)?;
                    self.held.insert(offset, id);
                }
                require("G6", self.held.len() <= self.prefetch as usize, || {
                    format!("a reader holds {:?} with a prefetch of {}", self.held, self.prefetch)
                })?;
            }
            Reply::Missed { consumer, range } if consumer == self.key => {
                stream.used.insert(Feature::Overtaken);
                require("G16", range.end <= stream.first || !self.is_current(stream), || {
                    format!("a reader missed {range:?}, but {} is retained", stream.first)
                })?;
                self.advance(range, stream)?;
            }
            Reply::Settled { consumer, number } if consumer == self.key => {
                let reached = self.settling.remove(&number).filter(|_| self.is_current(stream));
                if let Some(name) = &self.terms.cursor {
                    let committed = stream.cursor(name);
                    require("G17", committed >= reached, || {
                        format!("acks below {reached:?} are confirmed; {name} is at {committed:?}")
                    })?;
                }
            }
            Reply::SettleFailed { consumer, .. } | Reply::Closed { consumer }
                if consumer == self.key =>
            {
                self.lost();
                return Ok(false);
            }
            _ => {}
        }
        Ok(true)
    }

    /// Checks that `range` follows what the reader has. A standby starts at its cursor, which the
    /// stream rule keeps from passing an unacked message.
    fn advance(&mut self, range: OffsetRange, stream: &StreamRule) -> Result<(), Violation> {
        let ReadProgress { next, is_active, .. } =
            self.terms.progress.expect("a delivery follows the attach");
        self.terms.on_delivered(range.end);
        if is_active {
            let skipped = OffsetRange::new(next, range.first);
            let is_acked = |name| next < range.first && stream.has_finished(name, skipped);
            let follows = range.first == next || self.terms.cursor.as_ref().is_some_and(is_acked);
            return require("G16", follows, || format!("a reader at {next} receives {range:?}"));
        }
        let cursor = self.terms.cursor.as_ref().and_then(|name| stream.cursor(name));
        let start = range.first.max(stream.first);
        // After a report of missed messages, the broker skips what earlier readers have acked.
        let has_skipped = |(name, cursor)| {
            range.end <= start && stream.has_finished(name, OffsetRange::new(start, cursor))
        };
        let is_behind = cursor > Some(start)
            && !self.terms.cursor.as_ref().zip(cursor).is_some_and(has_skipped);
        require("G17", !is_behind || !self.is_current(stream), || {
            format!("a standby starts with {range:?}, before its cursor at {cursor:?}")
        })
    }

    /// Checks where a reader without a cursor starts or continues.
    fn check_position(
        &self,
        ReaderAttached { progress, has_resumed }: ReaderAttached,
        stream: &mut StreamRule,
    ) -> Result<(), Violation> {
        let next = progress.next;
        if has_resumed && self.terms.progress.is_some_and(|was| was.epoch < progress.epoch) {
            stream.used.insert(Feature::ReaderResumed);
        }
        if self.terms.cursor.is_some() || !stream.is_current(progress.epoch) {
            return Ok(());
        }
        // Retention may have removed more since the broker answered.
        let is_at = |wanted: Offset| (wanted..=wanted.max(stream.first)).contains(&next);
        let is_right = match (self.terms.progress, self.terms.start) {
            (Some(was), _) if stream.is_current(was.epoch) && was.epoch >= stream.tainted => {
                has_resumed && next == was.next
            }
            (Some(was), _) => {
                let target = stream.rewind_target(&was);
                // It has passed no message if it still waits for the offset that it asked for.
                let is_waiting = self.terms.start == StreamPosition::Offset(was.next.0)
                    && was.lineage.and_then(|lineage| lineage.awaited()) == Some(was.next);
                let is_right = match has_resumed {
                    true => next == was.next && (is_at(target) || is_waiting),
                    false => next <= was.next && is_at(target),
                };
                return require("G24", is_right, || {
                    format!("a reader is put at {next} instead of {target}: {:?}", self.terms)
                });
            }
            (None, StreamPosition::First) => is_at(Offset(0)),
            (None, StreamPosition::Offset(offset)) => is_at(Offset(offset)),
            (None, StreamPosition::Time(time_ms)) => {
                stream.used.insert(Feature::SoughtByTime);
                stream.offsets_at(time_ms, self.clock_version, progress.epoch).any(is_at)
            }
            (None, _) => next <= stream.end(),
        };
        require("G16", is_right, || format!("a reader is put at {next}: {:?}", self.terms))
    }

    /// Checks that `next` and `last` include everything that was committed when the reader asked.
    fn check_position_on_follower(
        &self,
        next: Offset,
        stream: &mut StreamRule,
    ) -> Result<(), Violation> {
        if self.terms.progress.is_some_and(|was| next < was.next) {
            stream.used.insert(Feature::FollowerRewound);
        }
        let (elections, end) = self.asked_at;
        let assumed_end = match (self.terms.progress, self.terms.start) {
            (None, StreamPosition::Next) => next,
            (None, StreamPosition::Last) => next.plus(1),
            _ => return Ok(()),
        };
        require("G16", assumed_end >= end || elections < stream.mark().0, || {
            format!("a follower puts a reader at {next}, but {end} was committed: {:?}", self.terms)
        })
    }

    fn is_current(&self, stream: &StreamRule) -> bool {
        self.attached.is_some_and(|epoch| stream.is_current(epoch))
    }

    /// Whether the reader, or its cursor, has finished with every retained message.
    #[must_use]
    pub fn is_done(&self, stream: &StreamRule) -> bool {
        let next = match &self.terms.cursor {
            Some(name) => stream.cursor(name),
            None => self.terms.progress.map(|progress| progress.next),
        };
        self.attached.is_some()
            && self.held.is_empty()
            && next >= Some(stream.end())
            && stream.has_rightful_reader()
    }

    /// Handles a lost connection. The reader claims what it holds at the next leader, and its
    /// position there stands for the unconfirmed settles.
    pub fn lost(&mut self) {
        (self.key, self.attached) = (0, None);
        self.settling.clear();
    }
}

fn ranges_of(offsets: impl IntoIterator<Item = Offset>) -> Vec<OffsetRange> {
    merged(offsets.into_iter().map(|offset| OffsetRange::new(offset, offset.plus(1))).collect())
}
