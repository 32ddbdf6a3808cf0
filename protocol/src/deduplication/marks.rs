//! Marks: a deduplicating queue marks each keyed message that is read from it, and stores a message
//! that comes back with its mark (guarantee G26). Such a message is a retry or has been parked, and
//! its sender is about to remove the only other copy.
//!
//! [`MARKS_HEADER`] is a text of marks, oldest first and separated by commas. Other queues store it,
//! so this is a stored format. All numbers are hexadecimal:
//!
//! ```text
//! | hash of the queue's id: 8 digits | hash of the key: 16 digits | optional: a form |
//!
//! form: @ or ?, log offset | + or !, log offset, a dot, count of rebuilt retries
//! ```

use std::fmt::{self, Write as _};
use std::hash::Hasher;

use bytes::Bytes;
use siphasher::sip::SipHasher13;

use super::key::message_ids;
use super::{DeduplicateBy, Deduplication, may_have_marks};
use crate::amqp_properties::may_hide;
use crate::headers::{HeaderValue, find_header, with_text_header};
use crate::ids::{Offset, QueueId};
use crate::message::{HEADERS_ALLOWANCE_BYTES, MessageBlock};

/// The header that holds a message's marks.
pub const MARKS_HEADER: &str = "x-deduplication-marks";

/// The most marks of one message. The oldest are evicted.
const MARKS_MAX: usize = 16;

/// Stands for the queue in a mark that counts in every queue.
pub(super) const ANY_QUEUE: u32 = 0;

const QUEUE_DIGITS: usize = 8;
const KEY_DIGITS: usize = 16;

/// The most bytes that the header adds to a message.
const ADDED_BYTES_MAX: usize = 1024;

/// Says that a message with this key was read from this queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub queue: u32,
    pub key: u64,
    pub form: Form,
}

/// Who has written a mark, and what its receiver does with it. An offset is the message's in the
/// mark's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// It counts only where an application copies it.
    Plain,
    /// The receiving connection adds it to every publish with this key.
    Recallable(Offset),
    /// The publisher's connection has added it for a message that it no longer holds. It then
    /// counts only against that message, and not against a later one with the same key.
    Recalled(Offset),
    /// While the receiving connection holds the message, it marks a publish with this key as
    /// `Rebuilt`.
    Tracked(Original),
    /// The publisher's connection has added it for a message that it holds.
    Rebuilt(Original),
}

/// A delivered message that a worker may rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Original {
    /// Its log offset.
    pub offset: Offset,
    /// How many rebuilt retries in a row have led to it.
    pub retries: u8,
}

/// What a message's marks tell a queue that already has its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marked {
    /// Nothing.
    No,
    /// It has left another queue or exchange that deduplicates by the same key.
    Elsewhere,
    /// It has left this queue, or is too large to show that.
    Here,
    /// It lacked this queue's mark, but its publisher held this message with the same key.
    Rebuilt(Original),
}

/// Writes and recognizes the marks of one queue.
#[derive(Clone, Debug)]
pub struct Marker {
    queue: u32,
    by: DeduplicateBy,
    allows_recall: bool,
    tracks_holders: bool,
}

impl Marker {
    /// The marker of `queue`, which has these settings.
    #[must_use]
    pub fn new(queue: QueueId, settings: &Deduplication) -> Marker {
        let queue = hash("", queue.0.as_bytes()) as u32;
        Marker { queue, by: settings.by.clone(), allows_recall: true, tracks_holders: false }
    }

    /// Sets whether the receiver of a mark for a header key remembers it, and adds it to its own
    /// publishes with that key. The queue thus decides for all brokers and clients.
    #[must_use]
    pub fn with_recall(self, allows_recall: bool) -> Marker {
        Marker { allows_recall, ..self }
    }

    /// Sets whether, without recall, the holder of a message with a header key points out its own
    /// publishes with that key. See [`Marked::Rebuilt`].
    #[must_use]
    pub fn with_tracking(self, tracks_holders: bool) -> Marker {
        Marker { tracks_holders, ..self }
    }

    /// Marks those of `messages` that have a key. The first one is at the log offset `first`.
    pub fn mark(&self, first: Offset, messages: &mut MessageBlock) {
        let is_by_header = self.by != DeduplicateBy::MessageId;
        *messages = messages.with_headers(|index, headers| {
            let headers = headers.filter(|headers| has_room(headers))?;
            let key = self.key_of(headers)?;
            let mut marks = marks_in(headers);
            let form = self.form_of(first.plus(index.into()), key, &marks);
            // Frameworks pass a job's headers on to the jobs that it creates. A mark for another
            // key would exempt that key in all of them.
            marks.retain(|old| old.queue != self.queue || (old.key != key && !is_by_header));
            marks.push(Mark { queue: self.queue, key, form });
            with_only(headers, &marks)
        });
    }

    /// Judges a message with these headers, whose key was last stored at the log offset `original`.
    #[must_use]
    pub fn judge(&self, headers: &Bytes, original: Offset) -> Marked {
        let key = self.key_of(headers);
        let mut marks = marks_in(headers);
        marks.retain(|mark| Some(mark.key) == key);
        let counts = |mark: &Mark| match mark.form {
            Form::Plain | Form::Recallable(_) | Form::Tracked(_) => true,
            Form::Recalled(offset) => offset >= original,
            Form::Rebuilt(_) => false,
        };
        let is_here =
            |mark: &Mark| mark.queue == ANY_QUEUE || (mark.queue == self.queue && counts(mark));
        let is_elsewhere = |mark: &Mark| mark.queue != self.queue && mark.rebuilt_from().is_none();
        let may_lack_marks = !has_room(headers) || may_hide(headers, MARKS_HEADER);
        if may_lack_marks || marks.iter().any(is_here) {
            Marked::Here
        } else if let Some(held) = key.and_then(|key| self.rebuilt_from(key, &marks)) {
            Marked::Rebuilt(held)
        } else if marks.iter().any(is_elsewhere) {
            Marked::Elsewhere
        } else {
            Marked::No
        }
    }

    /// The form of the mark for the stored message at `offset`, which has this key and `marks`.
    fn form_of(&self, offset: Offset, key: u64, marks: &[Mark]) -> Form {
        if self.by == DeduplicateBy::MessageId {
            Form::Plain
        } else if self.allows_recall {
            Form::Recallable(offset)
        } else if self.tracks_holders {
            let earlier = self.rebuilt_from(key, marks);
            let retries = earlier.map_or(0, |earlier| earlier.retries.saturating_add(1));
            Form::Tracked(Original { offset, retries })
        } else {
            Form::Plain
        }
    }

    fn rebuilt_from(&self, key: u64, marks: &[Mark]) -> Option<Original> {
        let is_own = |mark: &&Mark| mark.queue == self.queue && mark.key == key;
        marks.iter().filter(is_own).find_map(Mark::rebuilt_from)
    }

    /// By message id, a retry may have another user, address or content, so only the id counts.
    fn key_of(&self, headers: &Bytes) -> Option<u64> {
        match &self.by {
            DeduplicateBy::Header(name) => {
                Some(hash(name, &find_header(headers, name)?.into_key()?))
            }
            DeduplicateBy::MessageId => Some(hash("", &message_ids(headers).next()?)),
        }
    }
}

/// The encoded headers of a restored message with marks that count in every queue, if it has any.
/// A queue that a restore has created has its former keys but a new id, and would take its own
/// retries for duplicates.
#[must_use]
pub fn widen_marks(headers: &Bytes) -> Option<Bytes> {
    if !may_have_marks(headers) {
        return None;
    }
    let widen = |mark: Mark| {
        let form = match mark.form {
            Form::Recallable(offset) | Form::Recalled(offset) => Form::Recallable(offset),
            Form::Plain | Form::Tracked(_) | Form::Rebuilt(_) => Form::Plain,
        };
        Mark { queue: ANY_QUEUE, form, ..mark }
    };
    let marks = Vec::from_iter(marks_in(headers).into_iter().map(widen));
    if marks.is_empty() { None } else { with_only(headers, &marks) }
}

/// Applies [`widen_marks`] to each message.
#[must_use]
pub fn widen_all_marks(messages: &MessageBlock) -> MessageBlock {
    messages.with_headers(|_, headers| widen_marks(headers?))
}

/// If a queue has appended its marks to these encoded header entries: the others, and the marks.
#[must_use]
pub fn split_marks(entries: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = memchr::memmem::rfind(entries, MARKS_HEADER.as_bytes())?;
    let others = entries[..at].strip_suffix(&[0xa0 | MARKS_HEADER.len() as u8])?;
    let (length, text) = match &entries[at + MARKS_HEADER.len()..] {
        [marker @ 0xa0..=0xbf, text @ ..] => (marker & 0x1f, text),
        [0xd9, length, text @ ..] => (*length, text),
        _ => return None,
    };
    (text.len() == usize::from(length)).then_some((others, text))
}

pub(super) fn hash(name: &str, value: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(name.as_bytes());
    // UTF-8 never contains this byte.
    hasher.write(&[0xff]);
    hasher.write(value);
    hasher.finish()
}

/// The newest marks in these encoded headers. Any publisher can write the header.
pub(super) fn marks_in(headers: &Bytes) -> Vec<Mark> {
    // Some clients turn a text into bytes when they copy it.
    let Some(value) = find_header(headers, MARKS_HEADER).and_then(HeaderValue::into_key) else {
        return Vec::new();
    };
    let text = String::from_utf8_lossy(&value);
    let mut marks: Vec<Mark> = text.rsplit(',').take(MARKS_MAX).filter_map(Mark::parse).collect();
    marks.reverse();
    marks
}

/// `headers` with `added` in place of their marks for the same queues and keys, if there is room.
pub(super) fn with_marks(headers: &Bytes, added: &[Mark]) -> Option<Bytes> {
    if !has_room(headers) {
        return None;
    }
    let mut marks = marks_in(headers);
    marks.retain(|old| !added.iter().any(|new| new.has_subject_of(old)));
    marks.extend(added);
    with_only(headers, &marks)
}

/// `headers` with the newest of `marks` in place of their own.
fn with_only(headers: &Bytes, marks: &[Mark]) -> Option<Bytes> {
    let mut text = String::with_capacity(2 * (QUEUE_DIGITS + KEY_DIGITS));
    for mark in &marks[marks.len().saturating_sub(MARKS_MAX)..] {
        write!(text, "{mark},").expect("a string takes any text");
    }
    with_text_header(headers, MARKS_HEADER, text.trim_end_matches(','))
}

fn has_room(headers: &Bytes) -> bool {
    headers.len() + ADDED_BYTES_MAX <= HEADERS_ALLOWANCE_BYTES
}

impl Mark {
    pub fn has_subject_of(&self, other: &Mark) -> bool {
        self.queue == other.queue && self.key == other.key
    }

    fn rebuilt_from(&self) -> Option<Original> {
        if let Form::Rebuilt(original) = self.form { Some(original) } else { None }
    }

    fn parse(text: &str) -> Option<Mark> {
        let (queue, rest) = text.split_at_checked(QUEUE_DIGITS)?;
        let (key, form) = rest.split_at_checked(KEY_DIGITS)?;
        Some(Mark {
            queue: u32::from_str_radix(queue, 16).ok()?,
            key: u64::from_str_radix(key, 16).ok()?,
            form: Form::parse(form)?,
        })
    }
}

impl Form {
    fn parse(text: &str) -> Option<Form> {
        if text.is_empty() {
            return Some(Form::Plain);
        }
        let parse_offset = |text| u64::from_str_radix(text, 16).ok().map(Offset);
        let (sign, rest) = text.split_at_checked(1)?;
        let parse_original = || {
            let (offset, retries) = rest.split_once('.')?;
            let retries = u8::from_str_radix(retries, 16).ok()?;
            Some(Original { offset: parse_offset(offset)?, retries })
        };
        match sign {
            "@" => parse_offset(rest).map(Form::Recallable),
            "?" => parse_offset(rest).map(Form::Recalled),
            "+" => parse_original().map(Form::Tracked),
            "!" => parse_original().map(Form::Rebuilt),
            _ => None,
        }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}{:016x}", self.queue, self.key)?;
        match self.form {
            Form::Plain => Ok(()),
            Form::Recallable(offset) => write!(f, "@{:x}", offset.0),
            Form::Recalled(offset) => write!(f, "?{:x}", offset.0),
            Form::Tracked(Original { offset, retries }) => write!(f, "+{:x}.{retries:x}", offset.0),
            Form::Rebuilt(Original { offset, retries }) => write!(f, "!{:x}.{retries:x}", offset.0),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::deduplication::KEY_HEADER;
    use crate::headers::Headers;

    pub fn marker(queue: u128) -> Marker {
        Marker::new(QueueId(uuid::Uuid::from_u128(queue)), &Deduplication::default())
    }

    pub fn keyed(key: u64) -> Bytes {
        Headers([(KEY_HEADER.to_owned(), HeaderValue::UInt(key))].into()).encode().unwrap()
    }

    pub fn read_from(marker: &Marker, offset: u64, headers: Bytes) -> Bytes {
        let mut block = MessageBlock::from_messages([(Some(headers), Bytes::from("job"))]);
        marker.mark(Offset(offset), &mut block);
        block.iter().next().unwrap().headers.unwrap()
    }

    #[test]
    fn mark_keeps_its_stored_form_and_replaces_the_earlier_one_of_its_queue() {
        let twice = read_from(&marker(1), 255, read_from(&marker(1), 3, keyed(17)));
        let (_, text) = split_marks(&twice).unwrap();
        assert_eq!(String::from_utf8_lossy(text), "a660483a30353cd1a19bf6dc@ff");
    }

    #[test]
    fn tracked_mark_keeps_its_stored_form_and_counts_the_rebuilt_retries_in_a_row() {
        let tracking = marker(1).with_recall(false).with_tracking(true);
        let delivered_with = |form: &str| {
            let mark = format!("a660483a30353cd1a19bf6dc{form}");
            let stored = with_text_header(&keyed(17), MARKS_HEADER, &mark).unwrap();
            let delivered = read_from(&tracking, 255, stored);
            assert_eq!(tracking.judge(&delivered, Offset(999)), Marked::Here);
            String::from_utf8_lossy(split_marks(&delivered).unwrap().1).into_owned()
        };
        assert_eq!(delivered_with("!3.f"), "a660483a30353cd1a19bf6dc+ff.10");
        assert_eq!(delivered_with("+3.f"), "a660483a30353cd1a19bf6dc+ff.0");
    }

    #[test]
    fn mark_counts_only_for_its_queue_and_its_key() {
        let marked = read_from(&marker(1), 3, keyed(17));
        assert_eq!(marker(1).judge(&marked, Offset(9)), Marked::Here);
        assert_eq!(marker(2).judge(&marked, Offset(9)), Marked::Elsewhere);
        let other_key = with_text_header(&marked, KEY_HEADER, "18").unwrap();
        assert_eq!(marker(1).judge(&other_key, Offset(9)), Marked::No);
    }

    #[test]
    fn delivery_replaces_the_marks_of_its_queue_for_other_keys() {
        let parent = read_from(&marker(2), 1, read_from(&marker(1), 3, keyed(17)));
        let child = read_from(&marker(1), 4, with_text_header(&parent, KEY_HEADER, "18").unwrap());
        let link_back = with_text_header(&child, KEY_HEADER, "17").unwrap();
        assert_eq!(marker(1).judge(&link_back, Offset(3)), Marked::Elsewhere);
        assert_eq!(marker(2).judge(&link_back, Offset(1)), Marked::Here);
    }

    #[test]
    fn widened_mark_counts_in_every_queue_for_its_key() {
        let widened = widen_marks(&read_from(&marker(1), 3, keyed(17))).unwrap();
        assert_eq!(marker(2).judge(&widened, Offset(9)), Marked::Here);
        let other_key = with_text_header(&widened, KEY_HEADER, "18").unwrap();
        assert_eq!(marker(2).judge(&other_key, Offset(9)), Marked::No);
    }

    #[test]
    fn marks_accumulate_up_to_their_limit() {
        let queues = 0..=MARKS_MAX as u128;
        let marked = queues.fold(keyed(17), |it, queue| read_from(&marker(queue), 1 << 62, it));
        assert!(marked.len() < ADDED_BYTES_MAX);
        assert_eq!(marker(0).judge(&marked, Offset(0)), Marked::Elsewhere);
        assert_eq!(marker(1).judge(&marked, Offset(0)), Marked::Here);
    }

    #[test]
    fn message_without_room_for_a_mark_is_no_duplicate() {
        let filler = "x".repeat(HEADERS_ALLOWANCE_BYTES);
        let large = with_text_header(&keyed(17), "filler", &filler).unwrap();
        assert_eq!(read_from(&marker(1), 3, large.clone()), large);
        assert_eq!(marker(1).judge(&large, Offset(3)), Marked::Here);
    }

    #[test]
    fn malformed_marks_are_ignored() {
        for text in ["", ",", "none", "ééééééééééééé", "0123456é", "0123456789abcdef01234567@"]
        {
            let headers = with_text_header(&keyed(17), MARKS_HEADER, text).unwrap();
            assert_eq!(marks_in(&headers), [], "{text}");
        }
    }
}
