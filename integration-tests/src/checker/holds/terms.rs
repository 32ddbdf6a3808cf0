//! A consumer's delivery mode, which limits how many messages it may hold and for how long.

use std::collections::VecDeque;
use std::time::Duration;

/// The delivery mode that a consumer requested when it attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Terms {
    /// The leader pushes up to `prefetch` messages, with no ack timeout.
    Pushed { prefetch: u32 },
    /// The consumer pulls messages, with the ack timeout `within`.
    Pulls { within: Duration },
}

impl From<u32> for Terms {
    fn from(prefetch: u32) -> Terms {
        Terms::Pushed { prefetch }
    }
}

/// Counts what a consumer has received against what it requested.
#[derive(Debug)]
pub(super) struct Allowance {
    terms: Terms,
    /// Messages held with no settle sent yet. These count against the prefetch.
    unsettled: u64,
    /// The part of `unsettled` that was not claimed from an earlier attachment.
    pub fresh: u64,
    /// Messages requested and received on this attachment.
    asked: u64,
    got: u64,
    /// Pulls whose messages may still arrive: the cumulative number requested, and the time.
    asks: VecDeque<(u64, Duration)>,
    /// When the latest message was requested. If some messages never arrive, as many later ones
    /// take their places and count as requested earlier than they were.
    asked_at: Duration,
}

impl Allowance {
    pub fn new(terms: Terms) -> Allowance {
        let (asks, asked_at) = (VecDeque::new(), Duration::ZERO);
        Allowance { terms, unsettled: 0, fresh: 0, asked: 0, got: 0, asks, asked_at }
    }

    /// Records a pull that is about to be sent.
    pub fn asks(&mut self, messages: u64, at: Duration) {
        self.asked += messages;
        self.asks.push_back((self.asked, at));
    }

    /// Records the total that the leader has sent on this attachment. Requests beyond it lapse.
    pub fn pull_finished(&mut self, total: u64) {
        self.asked = total;
        // The last pull received the remainder, which may be nothing.
        if let Some((_, at)) = self.asks.pop_back()
            && self.asks.back().map_or(self.got, |(asked, _)| *asked) < total
        {
            self.asks.push_back((total, at));
        }
    }

    /// Counts a held message. `fresh` is false for a claimed message.
    pub fn takes(&mut self, fresh: bool) {
        self.unsettled += 1;
        self.fresh += u64::from(fresh);
        self.got += u64::from(fresh);
        while self.asks.front().is_some_and(|(asked, _)| *asked < self.got) {
            self.asks.pop_front();
        }
        if let Some((_, at)) = self.asks.front() {
            self.asked_at = *at;
        }
    }

    /// Stops counting a message that is about to be settled or was delivered again.
    pub fn releases(&mut self, fresh: bool) {
        self.unsettled -= 1;
        self.fresh -= u64::from(fresh);
    }

    /// The number of messages that count against the limit, and the limit.
    pub fn usage_and_limit(&self) -> (u64, u64) {
        match self.terms {
            Terms::Pushed { prefetch } => (self.unsettled, u64::from(prefetch)),
            Terms::Pulls { .. } => (self.got, self.asked),
        }
    }

    /// What [`Allowance::ack_deadline`] will be after the next delivery.
    pub fn next_deadline(&self) -> Option<Duration> {
        let Terms::Pulls { within } = self.terms else { return None };
        let ask = self.asks.iter().find(|(asked, _)| *asked > self.got);
        Some(ask.map_or(self.asked_at, |(_, at)| *at) + within)
    }

    /// The time until which no other consumer may receive a message delivered now.
    pub fn ack_deadline(&self) -> Option<Duration> {
        match self.terms {
            Terms::Pushed { .. } => None,
            Terms::Pulls { within } => Some(self.asked_at + within),
        }
    }
}
