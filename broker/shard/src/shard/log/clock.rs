//! The log clock: the time of a queue's records, in which it measures delays, TTLs, retention and
//! the age of producers. It does no I/O and reads no clock.
//!
//! Log time advances by elapsed time. It jumps at most once per term, to add the time that passed
//! unobserved, and only to a time that a majority has agreed on. Any other difference from the
//! cluster time changes the offset between the two (guarantees G15 and G18).
//!
//! *Invariant:* once a message counts from a log time that may lack some downtime, no leader adds
//! that downtime. A provisional offset in the log tells the later ones.

#[cfg(test)]
mod tests;

use std::time::Instant;

use bellwether_log::ClockOffset;
use bellwether_queue::{ClockOffsets, Queue};

use crate::cluster_time::Timeline;

/// A smaller difference from the cluster time is not worth a record.
pub(crate) const CORRECTION_MS_MIN: i64 = 50;

/// Two views of the cluster time may differ by this much although no clock was set.
const SAME_TIME_MS_MAX: i64 = 1_000;

/// One replica's log clock.
#[derive(Debug, Default)]
pub(super) struct LogClock {
    /// `None` while the log has no time.
    time: Option<Timeline>,
    /// The time of the latest record, and the committed offset, when they were last seen.
    record_ms: u64,
    committed: ClockOffset,
    /// The cluster time to which the committed offset refers, as far as this replica has seen.
    reference: Option<Timeline>,
    stage: Stage,
    /// The committed offsets and the serving leader's later ones.
    offsets: ClockOffsets,
    unlogged: Option<ClockOffset>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The replica does not serve, and takes its time from the records.
    #[default]
    Following,
    /// The leader has yet to add the downtime.
    Floating,
    /// The time does not jump again in this term.
    Fixed,
}

impl LogClock {
    /// The log time, or 0 while there is none.
    pub fn time_ms(&self, now: Instant) -> u64 {
        self.time.map_or(0, |time| time.time_ms(now)).max(self.record_ms)
    }

    /// The offsets of a serving leader.
    pub fn offsets(&self) -> &ClockOffsets {
        &self.offsets
    }

    pub fn is_floating(&self) -> bool {
        self.stage == Stage::Floating
    }

    /// Takes note of the records so far. A follower also goes back to its leader's time, because a
    /// lead would age the newest messages once it is elected.
    pub fn observe(&mut self, now: Instant, machine: &Queue, agreed: Option<Timeline>) {
        let record_ms = machine.time_ms();
        let committed = machine.clock_offsets().current();
        if record_ms != self.record_ms && self.stage == Stage::Following {
            self.time = (record_ms > 0).then(|| Timeline::new(now, record_ms));
        }
        if committed != self.committed || self.reference.is_none() {
            self.reference = agreed;
        }
        self.record_ms = record_ms;
        self.committed = committed;
    }

    /// Called when a leader has applied its whole log.
    pub fn start_serving(&mut self, machine: &Queue) {
        self.stage = Stage::Floating;
        self.offsets = machine.clock_offsets().clone();
    }

    pub fn stop_serving(&mut self) {
        self.stage = Stage::Following;
        self.unlogged = None;
    }

    /// Makes a serving leader's log time and offset add up to the `agreed` time.
    pub fn synchronize(&mut self, now: Instant, agreed: Timeline) {
        let current = self.offsets.current();
        match self.stage {
            Stage::Following => return,
            Stage::Floating if !current.is_provisional => self.add_downtime(now, agreed),
            Stage::Floating | Stage::Fixed => {}
        }
        self.stage = Stage::Fixed;
        let error_ms = agreed.minus(current.offset_ms).ms_ahead_of(self.timeline(now));
        if current.is_provisional || error_ms.abs() > CORRECTION_MS_MIN {
            self.set_offset(now, agreed, false);
        }
    }

    /// Gives up the downtime, and shows the times of this broker's `own` clock until there is a
    /// cluster time.
    pub fn fix_provisionally(&mut self, now: Instant, own: Timeline) {
        let time = *self.time.get_or_insert(own);
        // A clock that is behind the log must not make time seeks skip the earlier messages.
        let last_agreed = self.offsets.history().filter(|offset| !offset.is_provisional).last();
        let offset_ms = last_agreed.unwrap_or_default().offset_ms;
        let wall_by_log = time.minus(offset_ms.saturating_neg());
        self.stage = Stage::Fixed;
        self.set_offset(now, own.later(wall_by_log), true);
    }

    /// The offset that the log still lacks.
    pub fn unlogged(&mut self) -> &mut Option<ClockOffset> {
        &mut self.unlogged
    }

    /// Moves the clock to `time`, if that is later.
    pub fn advance_to(&mut self, time: Timeline) {
        self.time = Some(self.time.map_or(time, |own| own.later(time)));
    }

    fn add_downtime(&mut self, now: Instant, agreed: Timeline) {
        // A step that this replica saw is no downtime, even if no leader has logged it.
        let before_step = self.reference.filter(|was| agreed.ms_ahead_of(*was) > SAME_TIME_MS_MAX);
        let agreed = before_step.unwrap_or(agreed);
        // Clocks that were set back may be right again, so take the offset that adds the least.
        let possible_ms = agreed.ms_ahead_of(self.timeline(now)) + SAME_TIME_MS_MAX;
        let mut offset_ms = self.offsets.current().offset_ms;
        for earlier in self.offsets.history() {
            if earlier.offset_ms <= possible_ms {
                offset_ms = offset_ms.max(earlier.offset_ms);
            }
        }
        self.advance_to(agreed.minus(offset_ms));
    }

    fn set_offset(&mut self, now: Instant, wall: Timeline, is_provisional: bool) {
        // The offset must not apply to the last record.
        self.advance_to(Timeline::new(now, self.record_ms.saturating_add(1)));
        // Round up, so that no timestamp is earlier than the publish.
        let offset_ms = wall.ms_ahead_of(self.timeline(now)) + 1;
        let offset = ClockOffset { from_ms: self.time_ms(now), offset_ms, is_provisional };
        self.offsets.apply(offset);
        self.unlogged = Some(offset);
    }

    fn timeline(&self, now: Instant) -> Timeline {
        self.time.unwrap_or_else(|| Timeline::new(now, 0))
    }
}
