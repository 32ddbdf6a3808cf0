//! Keeps the meaning of a salvaged stream's offsets and cursors (guarantees G16 and G17).
//!
//! A stream offset counts the earlier messages, so a lost message leaves a *placeholder*. After a
//! gap with an unknown number of messages, the offsets of the later ones are unknown too. Every
//! offset that they may have had is then given up, and they get new offsets beyond those.

use bellwether_log::{BackupRecord, Record};
use bellwether_protocol::ids::{Offset, OffsetRange, POSITION_MAX};

use super::{LogUse, Salvaged, list};
use crate::{OffsetSet, Queue};

/// The most placeholders for offsets that are given up, which take 64 MiB. Beyond that, all
/// messages get new offsets and the stream starts with the first of them.
const FILLER_MAX: u64 = 1 << 24;

/// A lost tail of unknown length counts as this many of the busiest second that the log shows, and
/// as at least `TAIL_MESSAGES_MIN` messages.
const TAIL_SECONDS: u64 = 4;
const TAIL_MESSAGES_MIN: u64 = 10_000;

/// What is known about the stream offsets of the damaged log.
pub struct Numbering {
    /// No message so far has had this stream offset or a higher one.
    end_max: u64,
    first_gap: Option<Gap>,
    /// The latest second of log time, and its messages.
    second: (u64, u64),
    messages_per_second_max: u64,
}

/// Where the stream offsets stop being exact.
#[derive(Clone, Copy)]
struct Gap {
    log_offset: Offset,
    stream_offset: u64,
}

impl Numbering {
    pub fn of(queue: &Queue) -> Numbering {
        let end_max = queue.stream_offsets().end.0;
        Numbering { end_max, first_gap: None, second: (0, 0), messages_per_second_max: 0 }
    }

    pub fn note_rate(&mut self, record: &Record) {
        let Record::Enqueue(enqueue) = record else { return };
        let second = enqueue.time_ms / 1_000;
        let earlier = if second == self.second.0 { self.second.1 } else { 0 };
        self.second = (second, earlier + u64::from(record.count()));
        self.messages_per_second_max = self.messages_per_second_max.max(self.second.1);
    }

    /// Adds an intact record. A restore may have skipped offsets, which a later cursor shows even
    /// if the restore's record is lost.
    pub fn add(&mut self, record: &Record) {
        match record {
            Record::Enqueue(enqueue) => self.add_messages(enqueue.messages.count().into()),
            Record::Backup(BackupRecord::SkipTo(first)) => self.end_max = self.end_max.max(first.0),
            Record::Cursors(changes) if self.first_gap.is_some() => {
                let cursors = changes.iter().filter_map(|(_, cursor)| cursor.as_ref());
                let ends = cursors.flat_map(|cursor| cursor.finished()).map(|range| range.end.0);
                // An operator can put a cursor far beyond any real offset.
                let real = ends.filter(|end| *end <= POSITION_MAX / 2);
                self.end_max = real.fold(self.end_max, u64::max);
            }
            _ => {}
        }
    }

    pub fn add_messages(&mut self, count: u64) {
        self.end_max += count;
    }

    /// Adds log offsets that may all have been messages.
    pub fn add_gap(&mut self, queue: &Queue, offsets: OffsetRange) {
        let stream_offset = queue.stream_offsets().end.0;
        self.first_gap.get_or_insert(Gap { log_offset: offsets.first, stream_offset });
        self.end_max += offsets.count();
    }

    /// Lays out the stream in `salvaged`, whose state still includes the `lost` messages.
    pub fn finish(mut self, salvaged: &mut Salvaged, lost: &OffsetSet, usage: LogUse) {
        let queue = &salvaged.queue;
        let applied = salvaged.queue.applied();
        if salvaged.report.may_lack_tail {
            let tail = (TAIL_SECONDS * self.messages_per_second_max).max(TAIL_MESSAGES_MIN);
            self.add_gap(queue, OffsetRange::new(applied, applied.plus(tail)));
        }
        let gap =
            self.first_gap.unwrap_or(Gap { log_offset: applied, stream_offset: self.end_max });
        let exact = OffsetRange::new(Offset(0), gap.log_offset);
        let first = gap.stream_offset - queue.state.unsettled.count_in(exact);
        let in_stream = |run: OffsetRange| {
            let earlier = queue.state.unsettled.count_in(OffsetRange::new(Offset(0), run.first));
            OffsetRange::new(Offset(first + earlier), Offset(first + earlier + run.count()))
        };
        list(&mut salvaged.report.lost_offsets, lost.runs(exact).map(in_stream));

        let filler = self.end_max - gap.stream_offset;
        let keeps_front = salvaged.messages.count_in(exact) > 0 && filler <= FILLER_MAX;
        salvaged.moved_from = if keeps_front { gap.log_offset } else { Offset(0) };
        if keeps_front {
            salvaged.placeholders.extend(lost.runs(exact));
            salvaged.placeholders.insert(OffsetRange::new(exact.end, exact.end.plus(filler)));
        }
        salvaged.shift += applied.0 + filler.min(FILLER_MAX);
        self.renumber(salvaged, usage);
    }

    fn renumber(&self, salvaged: &mut Salvaged, usage: LogUse) {
        let Salvaged { queue, messages, moved_from, shift, placeholders, report, .. } = salvaged;
        let moved = OffsetRange::new(*moved_from, queue.applied());
        let shifted =
            |run: OffsetRange| OffsetRange::new(run.first.plus(*shift), run.end.plus(*shift));
        let mut retained = placeholders.clone();
        retained.extend(messages.runs(OffsetRange::new(Offset(0), *moved_from)));
        retained.extend(messages.runs(moved).map(shifted));

        let renumbered = messages.count_in(moved);
        let end = self.end_max + renumbered;
        report.renumbered =
            (renumbered > 0).then(|| OffsetRange::new(Offset(self.end_max), Offset(end)));
        // A stream's settles only move cursors.
        let unsure = if queue.cursors().is_empty() { 0 } else { report.may_repeat };
        report.may_repeat = (unsure + renumbered).min(report.messages);

        let state = &mut queue.state;
        if usage == LogUse::TopicLog {
            // The snapshot that replaced the earlier messages may be lost. A placeholder in front
            // then tells the brokers to start without it, and no retention may remove that.
            state.cursors.clear();
            let oldest = retained.first().unwrap_or(state.applied.plus(*shift));
            if end > retained.len() && oldest > Offset(0) {
                let front = OffsetRange::new(Offset(oldest.0 - 1), oldest);
                placeholders.insert(front);
                retained.insert(front);
            }
        }
        // Retention is the only way out of a stream, so the offsets below the first one were
        // either trimmed or skipped (guarantee G9).
        let first = end - retained.len();
        state.expired = state.expired.min(first);
        state.backup.skipped = first - state.expired;
        state.enqueued = state.expired + retained.len();
        state.unsettled = retained;
    }
}
