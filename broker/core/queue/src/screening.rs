//! Screening: the leader's search for duplicates in a publish, by key and by publishing id
//! (guarantee G26). It follows the check of sequence numbers in `deduplication.rs`.
//!
//! *Invariant:* a message is dropped only if an earlier one in this log has its key or a publishing
//! id at least as high. The record of the drop follows that one, and so cannot commit without it.

use std::cell::LazyCell;
use std::collections::HashSet;

use bellwether_log::{KeyRecord, KeyWindow, MessageKey, Screening};
use bellwether_protocol::deduplication::{
    DeduplicateBy, Deduplication, Marked, Marker, Original, Role, Sender, own_ttl_ms,
};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::kept::{KeptNote, with_notes};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_protocol::publishing_ids::{PublisherName, PublishingIds};
use bytes::Bytes;

use crate::Queue;
use crate::key_tail::KeyTail;
use crate::keys::{Entry, KeyHasher, KeyReport, PUBLISHERS_MAX};
use crate::link_origins::LinkProducer;

/// How many rebuilt retries of one job a queue stores in a row. Without a limit, a message that
/// causes its own key again, such as a page that links to itself, would never end.
pub const REBUILT_RETRIES_MAX: u8 = 20;

/// How messages arrive at a queue.
#[derive(Clone, Copy)]
pub struct Submission<'a> {
    pub queue: QueueId,
    /// `None` if the queue does not deduplicate by key.
    pub settings: Option<&'a Deduplication>,
    pub ids: Option<&'a PublishingIds>,
    pub producer: Option<&'a ProducerName>,
    pub sender: Option<&'a Sender>,
    pub exchange: &'a ExchangeName,
    pub routing_key: &'a RoutingKey,
    /// The log time.
    pub time_ms: u64,
}

impl Submission<'_> {
    /// The publisher that a delay queue stores as [`Screening::origin`].
    #[must_use]
    pub fn origin(&self) -> Option<Sender> {
        if self.is_from_link() {
            return Some(Sender { is_link_from_elsewhere: true, ..Sender::default() }.retrying());
        }
        if self.is_from_step() {
            return Some(Sender::default().retrying());
        }
        let sender = self.sender.filter(|sender| sender.role != Role::Delayed)?;
        if !self.may_repeat() {
            return Some(Sender { role: Role::Restore, ..Sender::default() });
        }
        let origin = Sender { role: sender.role, user: sender.user.clone(), ..Sender::default() };
        // A native origin with every offset would be read as a restore.
        let retrying = || Sender { role: Role::Client, ..origin.clone() }.retrying();
        Some(if sender.is_retrying() { retrying() } else { origin })
    }

    /// Messages that come from another queue of the virtual host or from a backup exist only once,
    /// so they always arrive. So do those of a link that has not said where they come from.
    ///
    /// A step's messages are new, so their keys are checked. Its own queue stores them all, because
    /// one may be the retry of the job that the step has acked.
    fn may_repeat(&self) -> bool {
        if let Some(name) = self.producer.filter(|name| name.is_of_steps()) {
            return !name.is_of_steps_in(self.queue);
        }
        let is_of_queue = |name: &ProducerName| {
            name.is_of_dead_letters() || name.is_of_moved() || LinkProducer::of(name).is_some()
        };
        match self.sender {
            Some(Sender { role: Role::Restore, .. }) => false,
            Some(
                Sender { role: Role::Delayed, .. } | Sender { is_link_from_elsewhere: true, .. },
            ) => true,
            Some(_) | None => self.is_passed_on() || !self.producer.is_some_and(is_of_queue),
        }
    }

    fn is_from_step(&self) -> bool {
        self.producer.is_some_and(ProducerName::is_of_steps)
    }

    fn is_from_link(&self) -> bool {
        self.sender.is_some_and(|sender| sender.is_link_from_elsewhere)
    }

    /// Whether a delay queue passes the messages on. No other transfer names a sender.
    fn is_passed_on(&self) -> bool {
        self.sender.is_some() && self.producer.is_some_and(ProducerName::is_of_dead_letters)
    }
}

/// The result of [`Queue::screen`].
pub struct Screened {
    /// The messages that are no duplicates.
    pub stored: MessageBlock,
    /// For the record of `stored`.
    pub screening: Option<Box<Screening>>,
    /// Whether each offered message is among `stored`.
    pub is_new: Vec<bool>,
    /// The duplicates that may be the last copies of their jobs, with their notes. The caller stores
    /// them as refused, before the record of `stored`.
    pub kept: Option<MessageBlock>,
}

/// What becomes of one message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Store,
    Drop,
    /// It is a duplicate, and becomes a kept message.
    Keep,
}

/// The stored message that has the same key as an offered one.
#[derive(Clone, Copy)]
struct Match {
    offset: Offset,
    is_in_window: bool,
    is_queued: bool,
}

/// What one message is looked up by.
struct Lookup {
    headers: Bytes,
    key: MessageKey,
    /// The key under which release 0.1.5 would have stored it, if that is another.
    former_key: Option<MessageKey>,
    own_ttl_ms: Option<u64>,
}

impl Lookup {
    fn stored_key(&self) -> MessageKey {
        self.own_ttl_ms.map_or(self.key, |ttl_ms| self.key.with_ttl(ttl_ms))
    }
}

impl Queue {
    /// Finds the duplicates. The queue remembers nothing of the other messages until their record
    /// is appended.
    pub fn screen(&mut self, submission: &Submission<'_>, messages: &MessageBlock) -> Screened {
        let mut is_new = vec![true; messages.count() as usize];
        let mut screening = Screening::default();
        if let Some(ids) = submission.ids {
            screening.last_id = self.screen_ids(ids, &mut is_new).map(|id| (ids.name, id));
        }
        let mut kept = Vec::new();
        if let Some(settings) = submission.settings {
            let keys = self.screen_keys(settings, submission, messages, &mut is_new, &mut kept);
            screening.keys = keys.into();
        }
        let stored = select(messages, submission.routing_key, &is_new);
        screening.dropped = messages.count() - stored.count();
        let screening = (screening != Screening::default()).then(|| Box::new(screening));
        let kept = select_kept(messages, submission.routing_key, &kept);
        Screened { stored, screening, is_new, kept }
    }

    /// Frees the keys of acked or rejected messages for the publishes that follow, although the
    /// settle's record may be appended later.
    pub fn release_keys(&mut self, ranges: &[OffsetRange]) {
        if let Some(tail) = self.serving.as_mut().and_then(|serving| serving.keys.as_mut()) {
            tail.mark_leaving(ranges, &self.state);
        }
    }

    /// On a leader, the last window in the log, committed or not.
    #[must_use]
    pub fn key_window(&self) -> KeyWindow {
        self.key_tail().map(KeyTail::window).unwrap_or_default()
    }

    /// Whether a `Window` record with this log time would forget anything.
    #[must_use]
    pub fn has_expired_keys(&self, time_ms: u64) -> bool {
        self.state.keys.as_ref().is_some_and(|table| table.has_expired(time_ms))
    }

    #[must_use]
    pub fn key_report(&self) -> KeyReport {
        let report = self.state.keys.as_ref().map(|table| table.report()).unwrap_or_default();
        let dropped_while_held = self.key_tail().map_or(0, |tail| tail.dropped_while_held);
        KeyReport { dropped_while_held, ..report }
    }

    /// The memory of the keys and the publishing ids, in constant time.
    #[must_use]
    pub fn key_bytes(&self) -> u64 {
        self.key_report().bytes + self.state.publishers.memory_bytes()
    }

    /// The publisher's last id in the log, committed or not.
    #[must_use]
    pub fn last_publishing_id(&self, name: PublisherName) -> Option<u64> {
        let appended = self.key_tail().and_then(|tail| tail.publishers().last_id(name));
        appended.or_else(|| self.state.publishers.last_id(name))
    }

    /// How many more publishers the stream can remember before it forgets the oldest.
    #[must_use]
    pub fn publisher_capacity(&self) -> usize {
        let appended = self.key_tail().map_or(0, |tail| tail.publishers().len());
        PUBLISHERS_MAX.saturating_sub(self.state.publishers.len() + appended)
    }

    /// The newest entry with this key, committed or not, and whether it is in the window.
    pub(crate) fn original(&mut self, key: MessageKey, time_ms: u64) -> Option<(Entry, bool)> {
        let (entry, was_in_window) = match self.key_tail()?.find(key) {
            Some(uncommitted) => (uncommitted, true),
            None => self.state.keys.as_mut()?.find(key)?,
        };
        let is_in_window = was_in_window
            && entry.time_ms() != KeyRecord::GIVEN_UP_MS
            && self.key_window().covers(entry.time_ms(), time_ms)
            && !entry.is_past(entry.key.ttl_ms(), time_ms);
        Some((entry, is_in_window))
    }

    /// Clears `is_new` for repeated ids. Returns the last id, if it has risen.
    fn screen_ids(&self, ids: &PublishingIds, is_new: &mut [bool]) -> Option<u64> {
        let before = self.last_publishing_id(ids.name);
        let mut last = before;
        let mut verdicts = is_new.iter_mut();
        for (id, count) in &ids.entries {
            for is_new in verdicts.by_ref().take(*count as usize) {
                *is_new = Some(*id) > last;
            }
            last = last.max(Some(*id));
        }
        last.filter(|_| last > before)
    }

    /// Clears `is_new` for repeated keys, and adds the index and the key of each message to keep to
    /// `kept`. Returns [`Screening::keys`].
    fn screen_keys(
        &mut self,
        settings: &Deduplication,
        submission: &Submission<'_>,
        messages: &MessageBlock,
        is_new: &mut [bool],
        kept: &mut Vec<(usize, MessageKey)>,
    ) -> Vec<u8> {
        let is_by_id = settings.by == DeduplicateBy::MessageId;
        // A step is never resent under another sequence number, so a repeated id is no resend.
        let is_retry = is_by_id
            && (submission.sender.is_some_and(Sender::is_retrying) || submission.is_from_step());
        let may_drop = submission.may_repeat() && !is_retry;
        let has_window = self.key_window().ttl_ms > 0;
        let mut stored = HashSet::with_capacity_and_hasher(is_new.len(), KeyHasher::default());
        let mut encoded = Vec::with_capacity(is_new.len() * MessageKey::BYTES);
        let lookups = lookups(settings, submission, messages, has_window);
        let marker = LazyCell::new(|| Marker::new(submission.queue, settings));
        for (index, (lookup, is_new)) in lookups.iter().map(Option::as_ref).zip(is_new).enumerate()
        {
            if let Some(lookup) = lookup.filter(|_| *is_new && may_drop) {
                *is_new = match self.duplicate_of(lookup, submission) {
                    Some(found) => {
                        let marked = marker.judge(&lookup.headers, found.offset);
                        match self.judge_duplicate(marked, found, is_by_id, submission) {
                            // One copy per original, also within this batch.
                            Verdict::Store if matches!(marked, Marked::Rebuilt(_)) => {
                                stored.insert(lookup.key)
                            }
                            Verdict::Store => true,
                            Verdict::Drop => false,
                            Verdict::Keep => {
                                kept.push((index, lookup.key));
                                false
                            }
                        }
                    }
                    None if stored.insert(lookup.key) || lookup.own_ttl_ms == Some(0) => true,
                    // The original is in this batch, and so newer than any recalled mark.
                    None => {
                        self.honours_marks(submission)
                            && marker.judge(&lookup.headers, Offset(u64::MAX)) == Marked::Here
                    }
                };
            }
            if *is_new {
                let key = lookup.map_or(MessageKey::NONE, Lookup::stored_key);
                encoded.extend_from_slice(&key.0.to_be_bytes());
            }
        }
        if encoded.iter().all(|byte| *byte == 0) { Vec::new() } else { encoded }
    }

    /// A message whose key is this one's, and still counts.
    fn duplicate_of(&mut self, lookup: &Lookup, submission: &Submission<'_>) -> Option<Match> {
        let keys = [Some(lookup.key), Some(lookup.key.with_ttl(0)), lookup.former_key];
        keys.into_iter().flatten().find_map(|key| {
            let (original, is_in_window) = self.original(key, submission.time_ms)?;
            // Release 0.1.5 stored no time with a key, so the copy's has to stand in.
            let stand_in = lookup.own_ttl_ms.filter(|_| original.key.ttl_ms().is_none());
            let is_in_window = is_in_window && !original.is_past(stand_in, submission.time_ms);
            let is_queued = original.is_queued() && !self.has_left(original.offset, submission);
            let found = Match { offset: original.offset, is_in_window, is_queued };
            (is_in_window || is_queued).then_some(found)
        })
    }

    fn judge_duplicate(
        &mut self,
        marked: Marked,
        found: Match,
        is_by_id: bool,
        submission: &Submission<'_>,
    ) -> Verdict {
        if let Marked::Rebuilt(held) = marked
            && self.key_window().follows_messages
        {
            return judge_rebuilt(held, found);
        }
        if self.is_returning(marked, found.offset, submission)
            || is_by_id && self.keeps_possible_retry(found.offset, submission)
        {
            return Verdict::Store;
        }
        self.count_drop(found.offset);
        Verdict::Drop
    }

    /// Whether a message's marks show that it may be the last copy of its job.
    fn is_returning(&self, marked: Marked, original: Offset, submission: &Submission<'_>) -> bool {
        if !self.honours_marks(submission) {
            return false;
        }
        match marked {
            Marked::Here => true,
            // The original may have gone the other way, and been dropped there for this copy.
            Marked::Elsewhere => {
                let may_be_gone = self.is_held(original) || self.has_left(original, submission);
                submission.is_from_link() && may_be_gone
            }
            Marked::No | Marked::Rebuilt(_) => false,
        }
    }

    /// Links copy from streams and exchanges, so a two-way mirror would echo for ever.
    fn honours_marks(&self, submission: &Submission<'_>) -> bool {
        !submission.is_from_link() || self.key_window().follows_messages
    }

    fn is_held(&self, offset: Offset) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.consumers().is_in_flight(offset))
    }

    /// Whether to store a copy by message id although its publisher has not called it a retry. A
    /// client that cannot say so may be a worker once anyone can have received the original.
    fn keeps_possible_retry(&self, original: Offset, submission: &Submission<'_>) -> bool {
        let cannot_say = submission.sender.is_some_and(|it| it.role == Role::NativeClient);
        let may_be_received = || self.is_held(original) || self.has_left(original, submission);
        cannot_say && self.key_window().follows_messages && may_be_received()
    }

    /// A copy that is dropped while a consumer holds `original` may have been that consumer's retry.
    fn count_drop(&mut self, original: Offset) {
        let is_held = self.is_held(original);
        if let Some(tail) = self.serving.as_mut().and_then(|serving| serving.keys.as_mut()) {
            tail.dropped_while_held += u64::from(is_held);
        }
    }

    /// Whether a message is settled, expired or being removed, although its key is still queued.
    fn has_left(&self, offset: Offset, submission: &Submission<'_>) -> bool {
        if offset >= self.state.applied {
            return false;
        }
        !self.state.unsettled.has(offset)
            || self.key_tail().is_some_and(|tail| tail.is_leaving(offset))
            || submission.sender.is_some_and(|sender| sender.has_settled(offset))
            || self.state.deadlines.at(offset).is_some_and(|at| at <= submission.time_ms)
                && self.serving.as_ref().is_some_and(|it| !it.consumers().is_in_flight(offset))
    }

    pub(crate) fn key_tail(&self) -> Option<&KeyTail> {
        self.serving.as_ref()?.keys.as_deref()
    }
}

/// Judges a duplicate as if its publisher had first acked `held`. A window would drop it even then,
/// but it may be the last copy of its job (G26).
fn judge_rebuilt(held: Original, found: Match) -> Verdict {
    let has_other_copy = found.offset > held.offset && found.is_queued;
    if has_other_copy {
        Verdict::Drop
    } else if found.is_in_window || held.retries >= REBUILT_RETRIES_MAX {
        Verdict::Keep
    } else {
        Verdict::Store
    }
}

/// All keys are computed first, so that the cache misses of their lookups overlap.
fn lookups(
    settings: &Deduplication,
    submission: &Submission<'_>,
    messages: &MessageBlock,
    has_window: bool,
) -> Vec<Option<Lookup>> {
    let as_key = |bytes| MessageKey(u128::from_be_bytes(bytes));
    let mut routing_keys = messages.keys();
    let mut lookups = Vec::with_capacity(messages.count() as usize);
    for message in messages.iter() {
        let own = routing_keys.next();
        let routing_key = own.as_ref().unwrap_or(submission.routing_key);
        let keys = settings.keys(submission.sender, submission.exchange, routing_key, &message);
        lookups.push(keys.map(|(key, former_key)| Lookup {
            key: as_key(key),
            former_key: former_key.map(as_key),
            own_ttl_ms: if has_window { own_ttl_ms(&message) } else { None },
            headers: message.headers.unwrap_or_default(),
        }));
    }
    lookups
}

/// The messages at the indexes in `kept`, each with the note for its key.
fn select_kept(
    messages: &MessageBlock,
    routing_key: &RoutingKey,
    kept: &[(usize, MessageKey)],
) -> Option<MessageBlock> {
    if kept.is_empty() {
        return None;
    }
    let mut is_kept = vec![false; messages.count() as usize];
    for (index, _) in kept {
        is_kept[*index] = true;
    }
    let note_of = |index: u32| {
        let (_, MessageKey(key)) = kept[index as usize];
        KeptNote::Retry { key: (key >> u64::BITS) as u64 }
    };
    Some(with_notes(&select(messages, routing_key, &is_kept), note_of))
}

/// The messages for which `is_new` is set.
fn select(messages: &MessageBlock, routing_key: &RoutingKey, is_new: &[bool]) -> MessageBlock {
    let mut rest = messages.clone();
    if !is_new.contains(&false) {
        return rest;
    }
    let mut runs = Vec::new();
    for verdicts in is_new.chunk_by(|one, next| one == next) {
        let run = rest.split_to(verdicts.len() as u32);
        if verdicts[0] {
            runs.push(run);
        }
    }
    if messages.is_keyed() && !runs.is_empty() {
        MessageBlock::concat_keyed(runs.iter().map(|run| (routing_key, run)))
    } else {
        MessageBlock::concat(runs.iter())
    }
}
