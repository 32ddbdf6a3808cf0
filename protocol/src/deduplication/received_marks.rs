//! The marks that a connection has received. A worker may build its retry from the body and the key
//! alone, so the connection puts the marks back (guarantee G26). It does so only if the queue
//! [allows that](super::Marker::with_recall), because a new message can have an old key too.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use memchr::memmem::Finder;

use super::marks::{ANY_QUEUE, MARKS_HEADER, Mark, hash, marks_in, with_marks};
use crate::headers::{HeaderValue, Headers};
use crate::ids::Offset;

/// The value of [`MARKS_HEADER`] with which a publisher says that a message is no retry.
const NO_RETRY: &str = "none";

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
        ReceivedMarks { entries: BTreeMap::new(), kept: 0, held: 0 }
    }
}

impl<D: Clone> ReceivedMarks<D> {
    /// Records the marks in the encoded headers of a delivery.
    pub fn add(&mut self, headers: &Bytes, delivery: &D) {
        for mark in marks_in(headers) {
            // Such a mark counts against every later message, so its exemption must not spread.
            if mark.queue == ANY_QUEUE && mark.is_recalled {
                continue;
            }
            let Some(offset) = mark.offset else { continue };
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
        self.entries.len() >= self.kept + spare.max(self.held / 2)
    }

    /// Forgets the marks that were held neither now nor at the last call.
    pub fn prune(&mut self, is_held: impl Fn(&D) -> bool) {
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
        if self.entries.is_empty() {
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
            for (&(_, queue), entry) in self.entries.range((key, 0)..=(key, u32::MAX)) {
                let mark = Mark { queue, key, offset: Some(entry.offset), is_recalled: false };
                if !carried.iter().any(|own| own.has_subject_of(&mark) && !own.is_recalled) {
                    added.push(Mark { is_recalled: !is_held(&entry.delivery), ..mark });
                }
            }
        }
        if added.is_empty() { None } else { with_marks(&encoded, &added) }
    }

    /// Its approximate memory.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        // A third of a tree's slots are free.
        (self.entries.len() * size_of::<((u64, u32), Entry<D>)>() * 3 / 2) as u64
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
    fn full_record_keeps_what_is_held_and_exempts_no_other_key() {
        const SPARE: usize = 10;
        let is_held = |job: &u64| *job == 0;
        let mut received = ReceivedMarks::default();
        for job in 0..1_000 {
            received.add(&read_from(&marker(1), job, keyed(job)), &job);
            if received.is_due_for_pruning(SPARE) {
                received.prune(is_held);
            }
            assert!(received.entries.len() <= 2 * SPARE + 1);
        }
        let recalled =
            [0, 1, 990, 1_000].map(|job| received.recall(&keyed(job), is_held).is_some());
        assert_eq!(recalled, [true, false, true, false]);
    }
}
