//! Publisher confirms of one channel. Publishes finish in any order, and `multiple` is used only
//! for a prefix without gaps.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bellwether_amqp::Method;

use bellwether_frontends_common::outbound::Receipt;

/// How long a confirm waits for earlier publishes, so that one `multiple` frame covers them all.
const OVERTAKE_DELAY: Duration = Duration::from_millis(20);
/// Confirm numbers tracked, at one byte each, before the connection stops being read.
const TRACKED_MAX: usize = 1 << 20;

/// The capacity, at a byte each, that a channel keeps when all its publishes are confirmed.
const SPARE_STATES_MAX: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Pending,
    Stored,
    Refused,
    Sent,
}

/// The unanswered publishes of a channel.
#[derive(Debug, Default)]
pub(super) struct Confirms {
    pub enabled: bool,
    /// Publishes without an outcome, also outside confirm mode.
    unfinished: u64,
    /// The number of confirms that were sent without a gap.
    sent: u64,
    /// The publishes that follow those.
    states: VecDeque<State>,
    /// When the confirms behind a gap are sent one by one.
    overtake_at: Option<Instant>,
    /// Confirms behind a gap that have not been sent.
    unsent: u64,
}

impl Confirms {
    /// Counts a publish, and returns its number in confirm mode.
    pub fn add(&mut self) -> Option<u64> {
        self.unfinished += 1;
        self.enabled.then(|| {
            self.states.push_back(State::Pending);
            self.sent + self.states.len() as u64
        })
    }

    /// The publishes in confirm mode that have no outcome yet.
    pub fn unconfirmed(&self) -> u64 {
        if self.enabled { self.unfinished } else { 0 }
    }

    pub fn finish(&mut self, receipt: &Receipt, stored: bool) {
        self.unfinished -= receipt.messages;
        for tag in receipt.tags.iter().cloned().flatten() {
            let state = if stored { State::Stored } else { State::Refused };
            self.states[(tag - self.sent - 1) as usize] = state;
            self.unsent += 1;
        }
    }

    /// Emits the confirms that are due.
    pub fn flush(&mut self, now: Instant, mut send: impl FnMut(Method)) {
        while let Some(state) = self.states.front().copied().filter(|s| *s != State::Pending) {
            let count = self.states.iter().take_while(|other| **other == state).count();
            self.states.drain(..count);
            self.sent += count as u64;
            if state != State::Sent {
                self.unsent -= count as u64;
                send(confirm(state, self.sent, count > 1));
            }
        }
        if self.states.is_empty() {
            self.states.shrink_to(SPARE_STATES_MAX);
        }
        if self.unsent == 0 {
            self.overtake_at = None;
        } else if *self.overtake_at.get_or_insert(now + OVERTAKE_DELAY) <= now {
            for (tag, state) in (self.sent + 1..).zip(&mut self.states) {
                if matches!(state, State::Stored | State::Refused) {
                    send(confirm(std::mem::replace(state, State::Sent), tag, false));
                }
            }
            self.unsent = 0;
            self.overtake_at = None;
        }
    }

    pub fn wake_at(&self) -> Option<Instant> {
        self.overtake_at
    }

    pub fn all_finished(&self) -> bool {
        self.unfinished == 0
    }

    pub fn is_full(&self) -> bool {
        self.states.len() >= TRACKED_MAX
    }
}

fn confirm(state: State, delivery_tag: u64, multiple: bool) -> Method {
    match state {
        State::Stored => Method::BasicAck { delivery_tag, multiple },
        State::Refused | State::Pending | State::Sent => {
            Method::BasicNack { delivery_tag, multiple, requeue: false }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bellwether_frontends_common::outbound::ChannelId;

    fn published(count: u64) -> Confirms {
        let mut confirms = Confirms { enabled: true, ..Confirms::default() };
        for tag in 1..=count {
            assert_eq!(confirms.add(), Some(tag));
        }
        confirms
    }

    fn finish(confirms: &mut Confirms, first: u64, last: u64, stored: bool) {
        let channel = ChannelId { number: 1, opening: 1 };
        let tags = std::iter::once(first..last + 1).collect();
        confirms.finish(&Receipt { channel, messages: last + 1 - first, tags }, stored);
    }

    fn flush(confirms: &mut Confirms, now: Instant) -> Vec<Method> {
        let mut sent = Vec::new();
        confirms.flush(now, |method| sent.push(method));
        sent
    }

    #[test]
    fn a_multiple_ack_never_covers_an_unfinished_publish() {
        let (mut confirms, now) = (published(5), Instant::now());
        finish(&mut confirms, 1, 2, true);
        finish(&mut confirms, 4, 5, true);
        assert_eq!(flush(&mut confirms, now), [confirm(State::Stored, 2, true)]);
        let late = flush(&mut confirms, now + OVERTAKE_DELAY);
        assert_eq!(late, [confirm(State::Stored, 4, false), confirm(State::Stored, 5, false)]);
        assert!(!confirms.all_finished());
        finish(&mut confirms, 3, 3, true);
        assert_eq!(flush(&mut confirms, now), [confirm(State::Stored, 3, false)]);
        assert_eq!(confirms.add(), Some(6));
    }

    #[test]
    fn a_refusal_is_sent_before_the_ack_that_follows_it() {
        let mut confirms = published(4);
        finish(&mut confirms, 3, 4, true);
        finish(&mut confirms, 1, 2, false);
        let sent = flush(&mut confirms, Instant::now());
        assert_eq!(sent, [confirm(State::Refused, 2, true), confirm(State::Stored, 4, true)]);
    }
}
