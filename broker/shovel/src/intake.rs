//! The intake: decides when a link's consumer starts, stops and changes its prefetch, and when the
//! link acks. It has no I/O or clock.
//!
//! RabbitMQ fixes a consumer's prefetch at its start, so a change needs a new consumer. It requeues
//! what is on its way to a cancelled one. The link therefore holds its acks back until the old
//! consumer has used its prefetch, or the queue has nothing more for it.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

/// A consumer that has not used its prefetch after this long without acks has emptied its queue.
const QUIET: Duration = Duration::from_millis(300);
/// The same where a mistake would lose messages. It outlasts a failover of the source.
const EMPTY_AFTER: Duration = Duration::from_secs(30);
/// The longest time for which acks are held back only to raise the prefetch.
const GROWTH_HOLD_MAX: Duration = Duration::from_secs(2);

/// How a source lets a consumer change its prefetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Resize {
    /// `basic.qos` applies to the running consumer.
    InPlace,
    /// The next consumer starts first, because an auto-delete queue goes with its last one. Two
    /// cannot share a tag, so an *interim* consumer with a prefetch of 1 comes in between.
    #[default]
    Overlap,
    /// The old consumer ends first, because it is exclusive or reads a stream.
    Restart,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Closed,
    Opening,
    Open,
    Replacing,
    Closing,
}

/// What the rest of the link can take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    pub is_wanted: bool,
    /// A cancel could delete the queue, which is auto-delete, with the messages that wait in it.
    pub keeps_backlog: bool,
    /// The prefetch that the link's memory allows.
    pub limit: u16,
    /// The messages that are left to move.
    pub remaining: u64,
    /// The window is empty, no message is arriving, and there is memory for the next one.
    pub is_drained: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Start,
    Cancel,
    SetPrefetch,
    /// Start the next consumer, and then cancel the previous one.
    Replace,
    Requeue {
        tags: Range<u64>,
        bytes_max: usize,
    },
}

/// Deliveries that did not fit in memory. All later ones are discarded too, to keep the order.
#[derive(Clone, Copy, Debug)]
struct Discarded {
    first_tag: u64,
    bytes_max: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Intake {
    pub resize: Resize,
    phase: Phase,
    prefetch: u16,
    is_interim: bool,
    /// The tag of the last delivery.
    delivered: u64,
    /// Deliveries up to this tag do not count toward the running consumer's prefetch.
    uncounted: u64,
    /// The highest tag that may be acked.
    finished: u64,
    /// The same, without those that are held back.
    released: u64,
    acked: u64,
    requeued: u64,
    holding_since: Option<Instant>,
    discarded: Option<Discarded>,
}

impl Intake {
    pub fn phase(&self) -> Phase {
        self.phase
    }

    pub fn prefetch(&self) -> u16 {
        self.prefetch
    }

    pub fn is_interim(&self) -> bool {
        self.is_interim
    }

    pub fn acked(&self) -> u64 {
        self.acked
    }

    /// The deliveries that the source takes back if the connection ends.
    pub fn unacked(&self) -> u64 {
        self.delivered.saturating_sub(self.acked.max(self.requeued))
    }

    /// Whether the source sends nothing more before the next ack.
    pub fn is_saturated(&self) -> bool {
        self.counted() == u64::from(self.prefetch)
    }

    fn counted(&self) -> u64 {
        self.delivered.saturating_sub(self.acked.max(self.uncounted))
    }

    /// While deliveries are discarded, the size of the largest.
    pub fn discarded_bytes_max(&self) -> Option<usize> {
        self.discarded.map(|discarded| discarded.bytes_max)
    }

    pub fn start_discarding(&mut self) {
        let first_tag = self.delivered.saturating_add(1);
        self.discarded.get_or_insert(Discarded { first_tag, bytes_max: 0 });
    }

    /// Notes the next delivery, and returns whether the link keeps it.
    pub fn deliver(&mut self, bytes: usize) -> bool {
        self.delivered += 1;
        let Some(discarded) = &mut self.discarded else { return true };
        discarded.bytes_max = discarded.bytes_max.max(bytes);
        false
    }

    pub fn consumer_started(&mut self) {
        if self.phase == Phase::Opening {
            self.phase = Phase::Open;
        }
    }

    pub fn consumer_cancelled(&mut self) {
        self.phase = if self.phase == Phase::Replacing { Phase::Open } else { Phase::Closed };
    }

    pub fn finish_up_to(&mut self, tag: u64) {
        self.finished = self.finished.max(tag);
        if self.holding_since.is_none() {
            self.released = self.finished;
        }
    }

    pub fn release_acks(&mut self) {
        self.holding_since = None;
        self.released = self.finished;
    }

    /// The tag of a cumulative ack that the caller must send.
    pub fn take_ack(&mut self) -> Option<u64> {
        let is_due = self.released > self.acked;
        self.acked = self.released;
        is_due.then_some(self.acked)
    }

    /// The caller must perform the action before it sends acks.
    pub fn next_action(&mut self, demand: Demand, now: Instant) -> Option<Action> {
        let useful = demand.remaining.min(demand.limit.into()) as u16;
        let action = match self.phase {
            // A native source serves the next consumer only when the last one holds nothing.
            Phase::Closed if !demand.is_drained => None,
            Phase::Closed if self.discarded.is_some() => self.requeue(),
            Phase::Closed if demand.is_wanted => {
                self.begin(Phase::Opening, useful, false);
                Some(Action::Start)
            }
            Phase::Open if !demand.is_wanted && demand.keeps_backlog => self.pause(demand, now),
            Phase::Open if !demand.is_wanted => {
                self.phase = Phase::Closing;
                Some(Action::Cancel)
            }
            Phase::Open | Phase::Replacing => self.adjust(demand, useful, now),
            Phase::Closed | Phase::Opening | Phase::Closing => None,
        }?;
        self.release_acks();
        Some(action)
    }

    /// Stops the deliveries by holding the acks back, and cancels only once the queue is empty.
    fn pause(&mut self, demand: Demand, now: Instant) -> Option<Action> {
        let held_for = now - *self.holding_since.get_or_insert(now);
        let may_have_more = self.counted() >= u64::from(self.prefetch) || self.discarded.is_some();
        if may_have_more || !demand.is_drained || held_for < EMPTY_AFTER {
            return None;
        }
        self.phase = Phase::Closing;
        Some(Action::Cancel)
    }

    fn adjust(&mut self, demand: Demand, useful: u16, now: Instant) -> Option<Action> {
        let shrinks = demand.limit < self.prefetch || self.discarded.is_some();
        if !shrinks && useful <= self.prefetch && !self.is_interim {
            self.release_acks();
            return None;
        }
        if self.resize == Resize::InPlace {
            self.prefetch = useful;
            return Some(Action::SetPrefetch);
        }
        let held_for = now - *self.holding_since.get_or_insert(now);
        let is_quiet = self.is_saturated() || held_for >= QUIET;
        if demand.is_drained && is_quiet && self.phase == Phase::Open {
            return self.replace(useful);
        }
        if !shrinks && held_for >= GROWTH_HOLD_MAX {
            self.release_acks();
        }
        None
    }

    fn replace(&mut self, prefetch: u16) -> Option<Action> {
        if self.discarded.is_some() && self.prefetch == 1 {
            return self.requeue();
        }
        if self.resize == Resize::Restart {
            self.phase = Phase::Closing;
            return Some(Action::Cancel);
        }
        let is_interim = !self.is_interim;
        self.begin(Phase::Replacing, if is_interim { 1 } else { prefetch }, is_interim);
        Some(Action::Replace)
    }

    fn begin(&mut self, phase: Phase, prefetch: u16, is_interim: bool) {
        self.phase = phase;
        self.prefetch = prefetch;
        self.is_interim = is_interim;
        self.uncounted = self.delivered;
    }

    fn requeue(&mut self) -> Option<Action> {
        let Discarded { first_tag, bytes_max } = self.discarded.take()?;
        self.uncounted = self.delivered;
        self.requeued = self.delivered;
        Some(Action::Requeue { tags: first_tag..self.delivered + 1, bytes_max })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_cancels_the_consumer_of_an_auto_delete_queue_only_once_that_is_empty() {
        let wanted = Demand {
            is_wanted: true,
            keeps_backlog: true,
            limit: 1,
            remaining: u64::MAX,
            is_drained: true,
        };
        let paused = Demand { is_wanted: false, ..wanted };
        let start = Instant::now();
        let later = start + EMPTY_AFTER;
        let mut intake = Intake::default();
        assert_eq!(intake.next_action(wanted, start), Some(Action::Start));
        intake.consumer_started();
        intake.deliver(1);
        assert_eq!(intake.next_action(paused, start), None);
        intake.finish_up_to(1);
        assert_eq!((intake.next_action(paused, later), intake.take_ack()), (None, None));
        assert_eq!((intake.next_action(wanted, later), intake.take_ack()), (None, Some(1)));
        assert_eq!(intake.next_action(paused, later), None);
        assert_eq!(intake.next_action(paused, later + EMPTY_AFTER), Some(Action::Cancel));
    }
}
