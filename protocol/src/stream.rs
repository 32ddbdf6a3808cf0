//! Streams: where a reader starts, which messages it selects, and how it resumes at another leader.
//!
//! A stream numbers its messages from 0 without gaps. All offsets that its readers see are these
//! numbers.

use std::str::FromStr;

use bytes::{Bytes, BytesMut};

use crate::amqp_properties::may_hide;
use crate::error::{ErrorBody, ErrorCode};
use crate::frame::{FrameError, Problem};
use crate::headers::{HeaderValue, find_header};
use crate::ids::{Epoch, Offset, POSITION_MAX, QueueId};
use crate::names::{CursorName, NAME_BYTES_MAX};
use crate::partitions::GroupMember;
use crate::wire::{Items, Reader, Wire, wire_struct};

/// The queue argument that holds a queue's type.
pub const QUEUE_TYPE_ARGUMENT: &str = "x-queue-type";

/// The queue type of a stream.
pub const STREAM_TYPE: &str = "stream";

/// The header that a reader's filter compares.
pub const FILTER_VALUE_HEADER: &str = "x-stream-filter-value";

/// The header of a message that `migrate` has copied. It holds the message's offset at the source.
pub const SOURCE_OFFSET_HEADER: &str = "x-source-offset";

/// The header by which `migrate` recognizes and counts its own copies.
pub const SOURCE_COPY_HEADER: &str = "x-source-copy";

/// The filter value that selects copied messages without a value, because their source does not
/// tell it. It does not count toward [`FILTER_VALUES_MAX`].
pub const UNKNOWN_FILTER_VALUE: &str = "\0unknown";

/// Maximum values in a filter.
pub const FILTER_VALUES_MAX: usize = 256;

/// The most offsets in one request, and the cursors that a stream accepts even while its broker is
/// short of memory.
pub const CURSORS_MAX: usize = 1_000;

/// The most cursors of one stream. None is ever forgotten, because its reader would then skip
/// messages, so this lasts for years of readers that each take a new name.
pub const STREAM_CURSORS_MAX: usize = 50_000;

/// Maximum epochs in a [`Lineage`].
const LINEAGE_EPOCHS_MAX: usize = 8;

/// The units of an interval, in seconds. A month has 30 days, and a year 365.
const UNITS: [(char, u64); 6] =
    [('Y', 31_536_000), ('M', 2_592_000), ('D', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];

/// Where a reader starts. As text it is `first`, `last`, `next`, an offset or an interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamPosition {
    /// The oldest retained message.
    First,
    /// The newest message.
    Last,
    /// The next message that is published.
    #[default]
    Next,
    /// This offset, or the oldest retained message if that is later.
    Offset(u64),
    /// The first message that was stored at or after this Unix time in milliseconds.
    Time(u64),
    /// The first message that was stored at most this many milliseconds ago.
    Ago(u64),
}

/// Text that is not a [`StreamPosition`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected first, last, next, an offset, or an interval such as 30m or 7D; got {0:?}")]
pub struct InvalidPosition(String);

/// Parses an interval such as `7D` to milliseconds: a positive number and one of `Y M D h m s`.
#[must_use]
pub fn interval_ms(text: &str) -> Option<u64> {
    let with_unit = |(unit, seconds): (char, u64)| Some((text.strip_suffix(unit)?, seconds));
    let (digits, seconds) = UNITS.into_iter().find_map(with_unit)?;
    let count = digits.parse::<u64>().ok().filter(|count| *count > 0)?;
    Some(count.saturating_mul(seconds * 1_000).min(POSITION_MAX))
}

/// Formats a positive number of seconds as an interval, in the largest unit that divides it.
#[must_use]
pub fn interval_text(seconds: u64) -> String {
    let fitting = UNITS[2..].iter().find(|(_, unit)| seconds.is_multiple_of(*unit));
    let (unit, size) = fitting.copied().unwrap_or(('s', 1));
    format!("{}{unit}", seconds / size)
}

impl FromStr for StreamPosition {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<StreamPosition, InvalidPosition> {
        match text {
            "first" => Ok(StreamPosition::First),
            "last" => Ok(StreamPosition::Last),
            "next" => Ok(StreamPosition::Next),
            _ => (text.parse().ok().map(StreamPosition::Offset))
                .or_else(|| interval_ms(text).map(StreamPosition::Ago))
                .ok_or_else(|| InvalidPosition(text.to_owned())),
        }
    }
}

/// Encoded as `[kind, value]`.
impl Wire for StreamPosition {
    fn put(&self, out: &mut BytesMut) {
        let (kind, value): (u8, u64) = match *self {
            StreamPosition::First => (1, 0),
            StreamPosition::Last => (2, 0),
            StreamPosition::Next => (3, 0),
            StreamPosition::Offset(offset) => (4, offset),
            StreamPosition::Time(ms) => (5, ms),
            StreamPosition::Ago(ms) => (6, ms),
        };
        (kind, value).put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let (kind, value): (u8, u64) = (items.next("position kind")?, items.next("position")?);
        items.end()?;
        Ok(match kind {
            1 => StreamPosition::First,
            2 => StreamPosition::Last,
            3 => StreamPosition::Next,
            4 => StreamPosition::Offset(value),
            5 => StreamPosition::Time(value),
            6 => StreamPosition::Ago(value),
            _ => {
                return Err(
                    Problem::Limit { what: "position kind", value: kind.into(), max: 6 }.into()
                );
            }
        })
    }
}

/// Selects messages by their [`FILTER_VALUE_HEADER`]. Without values it selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamFilter {
    /// The values to select.
    pub values: Vec<String>,
    /// Whether messages without a value, or with an empty one, are selected too.
    pub match_unfiltered: bool,
}

impl StreamFilter {
    /// Whether a message with these headers is selected.
    #[must_use]
    pub fn selects(&self, headers: Option<&Bytes>) -> bool {
        let is_wanted = |value: &[u8]| {
            let is_listed = self.values.iter().any(|one| one.as_bytes() == value);
            is_listed || value.is_empty() && self.match_unfiltered
        };
        match headers.and_then(|headers| find_header(headers, FILTER_VALUE_HEADER)) {
            _ if self.values.is_empty() => true,
            Some(HeaderValue::Text(text)) => is_wanted(text.as_bytes()),
            Some(HeaderValue::Binary(bytes)) => is_wanted(&bytes),
            Some(_) => self.match_unfiltered,
            // A reader can discard a message that it does not want, but cannot notice a missing one.
            None if headers.is_some_and(|headers| may_hide(headers, FILTER_VALUE_HEADER)) => true,
            None => {
                let is_copy = |headers| find_header(headers, SOURCE_OFFSET_HEADER).is_some();
                let wants_copies = is_wanted(UNKNOWN_FILTER_VALUE.as_bytes());
                self.match_unfiltered || wants_copies && headers.is_some_and(is_copy)
            }
        }
    }

    /// Checks the filter's size.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidOption`], with the limits.
    pub fn check(&self) -> Result<(), ErrorBody> {
        let is_short = |value: &String| value.len() <= NAME_BYTES_MAX;
        let is_extended = self.values.last().is_some_and(|last| last == UNKNOWN_FILTER_VALUE);
        let count = self.values.len() - usize::from(is_extended);
        if count <= FILTER_VALUES_MAX && self.values.iter().all(is_short) {
            return Ok(());
        }
        let text = format!(
            "a stream filter has at most {FILTER_VALUES_MAX} values of at most {NAME_BYTES_MAX} bytes each"
        );
        Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
    }
}

/// What a reader asks of each leader that it attaches to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadTerms {
    /// A random number by which a cursor recognizes its last active reader.
    pub reader: u64,
    /// Where the reader starts, unless it resumes or its cursor exists.
    pub start: StreamPosition,
    /// The messages that it wants.
    pub filter: StreamFilter,
    /// The cursor that stores its progress.
    pub cursor: Option<CursorName>,
    /// `None` on the first attach.
    pub progress: Option<ReadProgress>,
    /// Encoded AMQP 1.0 property and SQL filters. Only a relay connection applies them.
    pub selector: Option<Bytes>,
    /// Set if the cursor's reader hands a partition over when it is told to.
    pub member: Option<GroupMember>,
}

/// How far a reader has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadProgress {
    /// The stream. One that was redeclared under the same name has another id.
    pub queue: QueueId,
    /// The epoch of the last leader that it attached to.
    pub epoch: Epoch,
    /// It has received every message that it wants below this offset.
    pub next: Offset,
    /// `false` while it is a standby of its cursor.
    pub is_active: bool,
    /// The lowest offset that it has requeued. Its cursor does not pass that message.
    pub requeued: Option<Offset>,
    /// `None` if the reader does not state it.
    pub lineage: Option<Lineage>,
}

/// Identifies the log that a reader has attached to. The reader returns it unchanged, so that the
/// next broker can tell whether its offsets were reused (guarantee G24).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lineage {
    epochs: [(Epoch, Offset); LINEAGE_EPOCHS_MAX],
    count: usize,
    awaited: Option<Offset>,
}

impl Lineage {
    /// Keeps the last of a log's epochs. `starts` has each with its first log offset, ascending.
    #[must_use]
    pub fn new(starts: &[(Epoch, Offset)], awaited: Option<Offset>) -> Lineage {
        let count = starts.len().min(LINEAGE_EPOCHS_MAX);
        let mut epochs = [(Epoch(0), Offset(0)); LINEAGE_EPOCHS_MAX];
        epochs[..count].copy_from_slice(&starts[starts.len() - count..]);
        Lineage { epochs, count, awaited }
    }

    /// The log's last epochs, each with its first log offset, ascending.
    #[must_use]
    pub fn epochs(&self) -> &[(Epoch, Offset)] {
        &self.epochs[..self.count]
    }

    /// The stream offset at which the reader attached, if the stream had not reached it yet.
    #[must_use]
    pub fn awaited(&self) -> Option<Offset> {
        self.awaited
    }
}

/// Encoded as `[[[epoch, start], …], awaited]`.
impl Wire for Lineage {
    fn put(&self, out: &mut BytesMut) {
        (self.epochs().to_vec(), self.awaited).put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let (starts, awaited): (Vec<(Epoch, Offset)>, _) = Wire::take(reader)?;
        Ok(Lineage::new(&starts, awaited))
    }
}

/// A leader's answer to a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderAttached {
    /// The reader's progress at this leader.
    pub progress: ReadProgress,
    /// Whether the reader continues where it was and keeps its claim. Otherwise it holds nothing.
    pub has_resumed: bool,
}

impl ReadTerms {
    /// Whether the reader is a group member that gets no messages on this attachment.
    #[must_use]
    pub fn chooses_offset(&self) -> bool {
        self.member.is_some_and(|member| member.chooses_offset)
    }

    /// Records that the messages below `end` have arrived.
    pub fn on_delivered(&mut self, end: Offset) {
        if let Some(progress) = &mut self.progress {
            (progress.next, progress.is_active) = (end, true);
        }
    }

    /// Records that the message at `offset` was not processed.
    pub fn on_requeued(&mut self, offset: Offset) {
        if let Some(ReadProgress { requeued, .. }) = &mut self.progress {
            *requeued = Some(requeued.map_or(offset, |lowest| lowest.min(offset)));
        }
    }
}

wire_struct!(StreamFilter { values, match_unfiltered });
wire_struct!(ReadTerms { reader, start, filter, cursor, progress; selector, member });
wire_struct!(ReadProgress { queue, epoch, next, is_active, requeued; lineage });
wire_struct!(ReaderAttached { progress, has_resumed });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::Headers;

    #[test]
    fn only_a_copy_without_a_value_passes_the_filter_for_unknown_values() {
        let selects = |values: &[&str], headers: &[(&str, &str)]| {
            let values = values.iter().map(ToString::to_string).collect();
            let entry = |(name, text): &(&str, &str)| {
                (name.to_string(), HeaderValue::Text(text.to_string()))
            };
            let headers = Headers(headers.iter().map(entry).collect()).encode().unwrap();
            StreamFilter { values, match_unfiltered: false }.selects(Some(&headers))
        };
        let (lenient, copy) = (["eu", UNKNOWN_FILTER_VALUE], (SOURCE_OFFSET_HEADER, "7"));
        assert!(selects(&lenient, &[copy]));
        assert!(!selects(&["eu"], &[copy]));
        assert!(!selects(&lenient, &[copy, (FILTER_VALUE_HEADER, "us")]));
        assert!(!selects(&lenient, &[("other", "")]));
    }

    #[test]
    fn an_interval_needs_a_positive_number_and_a_known_unit() {
        assert_eq!(interval_ms("7D"), Some(604_800_000));
        assert_eq!(interval_ms("1800s"), Some(1_800_000));
        assert_eq!(interval_ms("99999999999999999Y"), Some(POSITION_MAX));
        for invalid in ["", "s", "0s", "10", "7d", "1w", "-1s", "1.5h", "1 h"] {
            assert_eq!(interval_ms(invalid), None, "{invalid:?}");
        }
        assert_eq!([90, 120, 7_200, 172_800].map(interval_text), ["90s", "2m", "2h", "2D"]);
    }
}
