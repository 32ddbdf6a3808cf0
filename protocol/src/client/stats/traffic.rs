//! Message counters, their rates and their history.

use std::ops::AddAssign;
use std::time::Duration;

use bytes::BytesMut;

use crate::frame::FrameError;
use crate::wire::{Reader, Wire};

/// Events per second, with a resolution of 0.001.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rate(u64);

impl Rate {
    /// The rate of `events` in `elapsed`; 0 if less than a millisecond has elapsed.
    #[must_use]
    pub fn of(events: u64, elapsed: Duration) -> Rate {
        let rate = (u128::from(events) * 1_000_000).checked_div(elapsed.as_millis());
        Rate(u64::try_from(rate.unwrap_or(0)).unwrap_or(u64::MAX))
    }

    /// Events per second.
    #[must_use]
    pub fn per_second(self) -> f64 {
        self.0 as f64 / 1_000.0
    }
}

impl AddAssign for Rate {
    fn add_assign(&mut self, other: Rate) {
        self.0 = self.0.saturating_add(other.0);
    }
}

impl Wire for Rate {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
    }

    fn take(reader: &mut Reader) -> Result<Rate, FrameError> {
        u64::take(reader).map(Rate)
    }
}

record! {
    /// Messages counted by queue leaders. A leader counts in memory, so the counters start again
    /// when another process takes over.
    #[derive(Copy, Default)]
    Traffic {
        /// Appended to a queue. A message that is routed to two queues counts twice.
        published: u64,
        /// Sent to consumers, including pulls and redeliveries.
        delivered: u64,
        /// Acknowledged or moved, including automatic acks.
        acked: u64,
        /// The part of `delivered` that was marked as redelivered.
        redelivered: u64,
    }
}

impl Traffic {
    /// What was counted after `earlier`.
    #[must_use]
    pub fn since(self, earlier: Traffic) -> Traffic {
        Traffic {
            published: self.published.saturating_sub(earlier.published),
            delivered: self.delivered.saturating_sub(earlier.delivered),
            acked: self.acked.saturating_sub(earlier.acked),
            redelivered: self.redelivered.saturating_sub(earlier.redelivered),
        }
    }

    /// The rates of this much traffic in `elapsed`.
    #[must_use]
    pub fn rates(self, elapsed: Duration) -> Rates {
        Rates {
            publish: Rate::of(self.published, elapsed),
            deliver: Rate::of(self.delivered, elapsed),
            ack: Rate::of(self.acked, elapsed),
            redeliver: Rate::of(self.redelivered, elapsed),
        }
    }
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, other: Traffic) {
        self.published = self.published.saturating_add(other.published);
        self.delivered = self.delivered.saturating_add(other.delivered);
        self.acked = self.acked.saturating_add(other.acked);
        self.redelivered = self.redelivered.saturating_add(other.redelivered);
    }
}

record! {
    /// The rates of [`Traffic`] over the last few seconds.
    #[derive(Copy, Default)]
    Rates {
        /// Messages published.
        publish: Rate,
        /// Messages delivered.
        deliver: Rate,
        /// Messages acknowledged.
        ack: Rate,
        /// Messages redelivered.
        redeliver: Rate,
    }
}

impl AddAssign for Rates {
    fn add_assign(&mut self, other: Rates) {
        self.publish += other.publish;
        self.deliver += other.deliver;
        self.ack += other.ack;
        self.redeliver += other.redeliver;
    }
}

record! {
    /// One point of a history. A time at which nothing was sampled has no point.
    #[derive(Copy, Default)]
    HistoryPoint {
        /// Unix milliseconds, a multiple of [`HISTORY_STEP_MS`](super::HISTORY_STEP_MS).
        at_ms: u64,
        /// Messages that a consumer could take. A sum leaves out streams.
        ready: u64,
        /// Messages held by consumers.
        unacked: u64,
        /// The rates since the previous point.
        rates: Rates,
    }
}
