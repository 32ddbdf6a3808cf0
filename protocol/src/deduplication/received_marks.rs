//! The marks that a connection has received. A worker may build its retry from the body and the key
//! alone, so the connection puts the marks back (guarantee G26). It does so only if the queue
//! [allows that](super::Marker::with_recall), because a new message can have an old key too.
//! Otherwise it only tells the queue which message with that key it [holds](super::Marked::Rebuilt).

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use memchr::memmem::Finder;

use super::marks::{ANY_QUEUE, Form, MARKS_HEADER, Mark, Original, hash, marks_in, with_marks};
use crate::headers::{HeaderValue, Headers};
use crate::ids::Offset;

/// The value of [`MARKS_HEADER`] with which a publisher says that a message is no retry.
const NO_RETRY: &str = "none";

/// How many tracked marks may be added between two prunings, beyond twice the held ones.
const SPARE_TRACKED: usize = 64;

static HEADER_FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(MARKS_HEADER));

/// Whether these encoded headers may have marks. It is much quicker than reading them.
#[must_use]
pub fn may_have_marks(headers: &[u8]) -> bool {
    HEADER_FINDER.find(headers).is_some()
}

/// The marks of the messages that a connection holds, and of its latest other ones. `D` identifies
/// a delivery.
#[derive(Debug)]
pub struct ReceivedMarks<D> {
    /// By the hashes of the key and of the queue.
    entries: BTreeMap<(u64, u32), Entry<D>>,
    /// How many entries there were after the last pruning, and how many of them were held.
    kept: usize,
    held: usize,
    /// The count of retries and the latest delivery, by the two hashes and the offset. They matter
    /// only while that delivery is held.
    tracked: BTreeMap<(u64, u32, Offset), (u8, D)>,
    /// How many of those there were after the last pruning.
    tracked_held: usize,
}

#[derive(Debug)]
struct Entry<D> {
    /// The highest one.
    offset: Offset,
    /// The latest one.
    delivery: D,
    /// It was not held at the last pruning.
    is_stale: bool,
}

impl<D> Default for ReceivedMarks<D> {
    fn default() -> ReceivedMarks<D> {
        ReceivedMarks {
            entries: BTreeMap::new(),
            kept: 0,
            held: 0,
            tracked: BTreeMap::new(),
            tracked_held: 0,
        }
    }
}

impl<D: Clone> ReceivedMarks<D> {
    /// Records the marks in the encoded headers of a delivery.
    pub fn add(&mut self, headers: &Bytes, delivery: &D) {
        for mark in marks_in(headers) {
            let offset = match mark.form {
                Form::Plain | Form::Rebuilt(_) => continue,
                Form::Tracked(Original { offset, retries }) => {
                    self.tracked
                        .insert((mark.key, mark.queue, offset), (retries, delivery.clone()));
                    continue;
                }
                // Such a mark counts against every later message, so its exemption must not spread.
                Form::Recalled(_) if mark.queue == ANY_QUEUE => continue,
                Form::Recallable(offset) | Form::Recalled(offset) => offset,
            };
            let subject = (mark.key, mark.queue);
            let offset = self.entries.get(&subject).map_or(offset, |old| old.offset.max(offset));
            let entry = Entry { offset, delivery: delivery.clone(), is_stale: false };
            self.entries.insert(subject, entry);
        }
    }

    /// Whether to call [`ReceivedMarks::prune`]. A mark then outlasts its message by at least
    /// `spare` others, and the record stays within about twice that and the held ones.
    #[must_use]
    pub fn is_due_for_pruning(&self, spare: usize) -> bool {
        self.are_entries_due(spare) || self.tracked.len() >= 2 * self.tracked_held + SPARE_TRACKED
    }

    fn are_entries_due(&self, spare: usize) -> bool {
        self.entries.len() >= self.kept + spare.max(self.held / 2)
    }

    /// Forgets the tracked marks that are not held. If the others are due, it also forgets those of
    /// them that were held neither now nor the last time.
    pub fn prune(&mut self, spare: usize, is_held: impl Fn(&D) -> bool) {
        self.tracked.retain(|_, (_, delivery)| is_held(delivery));
        self.tracked_held = self.tracked.len();
        if !self.are_entries_due(spare) {
            return;
        }
        self.entries.retain(|_, entry| {
            let was_stale = std::mem::replace(&mut entry.is_stale, !is_held(&entry.delivery));
            !(was_stale && entry.is_stale)
        });
        self.kept = self.entries.len();
        self.held = self.entries.values().filter(|entry| !entry.is_stale).count();
    }

    /// The encoded headers of a publish with the recorded marks for its keys, if it lacks any.
    #[must_use]
    pub fn recall(&self, headers: &[u8], is_held: impl Fn(&D) -> bool) -> Option<Bytes> {
        if self.entries.is_empty() && self.tracked.is_empty() {
            return None;
        }
        let encoded = Bytes::copy_from_slice(headers);
        let Headers(all) = Headers::decode(&encoded).ok()?;
        if matches!(all.get(MARKS_HEADER), Some(HeaderValue::Text(text)) if text == NO_RETRY) {
            return None;
        }
        let carried = marks_in(&encoded);
        let mut added = Vec::new();
        // Only the queue knows which header is its key.
        for key in all.into_iter().filter_map(|(name, it)| Some(hash(&name, &it.into_key()?))) {
            added.extend(self.rebuilt_marks(key, &is_held));
            for (&(_, queue), entry) in self.entries.range((key, 0)..=(key, u32::MAX)) {
                let form = match is_held(&entry.delivery) {
                    true => Form::Recallable(entry.offset),
                    false => Form::Recalled(entry.offset),
                };
                added.push(Mark { queue, key, form });
            }
        }
        let is_copied = |own: &&Mark| !matches!(own.form, Form::Recalled(_) | Form::Rebuilt(_));
        added.retain(|mark| !carried.iter().filter(is_copied).any(|own| own.has_subject_of(mark)));
        if added.is_empty() { None } else { with_marks(&encoded, &added) }
    }

    /// For each queue, the mark of the newest message with this key that the connection holds.
    fn rebuilt_marks(&self, key: u64, is_held: impl Fn(&D) -> bool) -> Vec<Mark> {
        let with_key = (key, 0, Offset(0))..=(key, u32::MAX, Offset(u64::MAX));
        let mut marks: Vec<Mark> = Vec::new();
        for (&(_, queue, offset), (retries, delivery)) in self.tracked.range(with_key).rev() {
            if marks.last().is_none_or(|newer| newer.queue != queue) && is_held(delivery) {
                let form = Form::Rebuilt(Original { offset, retries: *retries });
                marks.push(Mark { queue, key, form });
            }
        }
        marks
    }

    /// Its approximate memory.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        // A third of a tree's slots are free.
        let entries = self.entries.len() * size_of::<((u64, u32), Entry<D>)>();
        let tracked = self.tracked.len() * size_of::<((u64, u32, Offset), (u8, D))>();
        ((entries + tracked) * 3 / 2) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deduplication::Marked;
    use crate::deduplication::marks::tests::{keyed, marker, read_from};
    use crate::headers::with_text_header;

    #[test]
    fn mark_of_a_settled_message_does_not_count_against_a_later_one() {
        let mut received = ReceivedMarks::default();
        for offset in [5, 4] {
            received.add(&read_from(&marker(1), offset, keyed(17)), &());
        }
        let judged = |is_held, original| {
            marker(1).judge(&received.recall(&keyed(17), |()| is_held).unwrap(), Offset(original))
        };
        assert_eq!(judged(false, 5), Marked::Here);
        assert_eq!(judged(false, 6), Marked::No);
        assert_eq!(judged(true, 6), Marked::Here);
        let no_retry = with_text_header(&keyed(17), MARKS_HEADER, NO_RETRY).unwrap();
        assert_eq!(received.recall(&no_retry, |()| true), None);
    }

    #[test]
    fn mark_of_a_queue_without_recall_counts_only_where_it_is_copied() {
        let delivered = read_from(&marker(1).with_recall(false), 5, keyed(17));
        let mut received = ReceivedMarks::default();
        received.add(&delivered, &());
        assert_eq!(received.recall(&keyed(17), |()| true), None);
        assert_eq!(marker(1).judge(&delivered, Offset(9)), Marked::Here);
    }

    #[test]
    fn tracked_mark_names_the_newest_held_message_and_is_soon_forgotten_otherwise() {
        let tracking = marker(1).with_recall(false).with_tracking(true);
        let is_held = |offset: &u64| [3, 4].contains(offset);
        let mut received = ReceivedMarks::default();
        for offset in 0..1_000 {
            received.add(&read_from(&tracking, offset, keyed(offset / 10)), &offset);
            if received.is_due_for_pruning(usize::MAX / 2) {
                received.prune(usize::MAX / 2, is_held);
            }
            assert!(received.tracked.len() < 2 * SPARE_TRACKED);
        }
        let rebuilt = received.recall(&keyed(0), is_held).unwrap();
        let held = Original { offset: Offset(4), retries: 0 };
        assert_eq!(tracking.judge(&rebuilt, Offset(9)), Marked::Rebuilt(held));
        assert_eq!(marker(2).judge(&rebuilt, Offset(9)), Marked::No);
        assert_eq!(received.recall(&keyed(99), is_held), None);
        assert_eq!(received.recall(&read_from(&tracking, 3, keyed(0)), is_held), None);
    }

    #[test]
    fn full_record_keeps_what_is_held_and_exempts_no_other_key() {
        const SPARE: usize = 10;
        let is_held = |job: &u64| *job == 0;
        let mut received = ReceivedMarks::default();
        for job in 0..1_000 {
            received.add(&read_from(&marker(1), job, keyed(job)), &job);
            if received.is_due_for_pruning(SPARE) {
                received.prune(SPARE, is_held);
            }
            assert!(received.entries.len() <= 2 * SPARE + 1);
        }
        let recalled =
            [0, 1, 990, 1_000].map(|job| received.recall(&keyed(job), is_held).is_some());
        assert_eq!(recalled, [true, false, true, false]);
    }
}
