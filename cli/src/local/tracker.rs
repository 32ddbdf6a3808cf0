//! Demo progress tracking: confirms, deliveries, and the gap in confirms after the leader is
//! killed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::counters::{Count, MessageCounters};

/// Size of the prefix of each body: the run id and the message number.
pub const STAMP_BYTES: usize = 16;

/// State shared by the demo's producer, consumer and main task.
pub struct Tracker {
    seen: Mutex<Observations>,
    /// Notified when half of the messages are confirmed.
    pub half: Notify,
    run: u64,
    pub messages: u32,
}

pub struct Observations {
    tally: MessageCounters,
    pub killed_at: Option<Instant>,
    pub last_confirm: Option<Instant>,
    /// The longest gap between confirms since the kill.
    pub longest_gap: Duration,
    pub last_arrival: Instant,
}

impl Tracker {
    /// Creates the tracker for a new run of `messages` messages.
    pub fn new(messages: u32) -> Arc<Tracker> {
        let seen = Observations {
            tally: MessageCounters::new(messages as usize),
            killed_at: None,
            last_confirm: None,
            longest_gap: Duration::ZERO,
            last_arrival: Instant::now(),
        };
        Arc::new(Tracker {
            seen: Mutex::new(seen),
            half: Notify::new(),
            run: rand::random(),
            messages,
        })
    }

    /// Locks and returns the observations.
    pub fn seen(&self) -> MutexGuard<'_, Observations> {
        self.seen.lock()
    }

    /// The body of message `number`.
    pub fn body(&self, number: u64, filler: &[u8]) -> Bytes {
        stamped(self.run, number, filler)
    }

    /// Records the confirm of message `number`.
    pub fn confirmed(&self, number: u64) {
        let mut seen = self.seen();
        seen.tally.confirm(usize::try_from(number).unwrap_or(usize::MAX));
        let now = Instant::now();
        if let (Some(killed_at), Some(last)) = (seen.killed_at, seen.last_confirm) {
            seen.longest_gap = seen.longest_gap.max(now - last.max(killed_at));
        }
        seen.last_confirm = Some(now);
        if seen.tally.count().confirmed == u64::from(self.messages / 2) {
            self.half.notify_one();
        }
    }

    /// Records a delivery. Messages from other runs are not counted.
    pub fn received(&self, body: &[u8]) {
        let mut seen = self.seen();
        seen.last_arrival = Instant::now();
        if let Some((run, number)) = read_stamp(body)
            && run == self.run
        {
            // A message with this run's id always has a valid number.
            let _known = seen.tally.receive(usize::try_from(number).unwrap_or(usize::MAX));
        }
    }

    /// The current totals.
    pub fn count(&self) -> Count {
        self.seen().tally.count()
    }
}

fn stamped(run: u64, number: u64, filler: &[u8]) -> Bytes {
    let mut body = BytesMut::with_capacity(STAMP_BYTES + filler.len());
    body.put_u64(run);
    body.put_u64(number);
    body.put_slice(filler);
    body.freeze()
}

fn read_stamp(body: &[u8]) -> Option<(u64, u64)> {
    let (run, rest) = body.split_first_chunk()?;
    let (number, _) = rest.split_first_chunk()?;
    Some((u64::from_be_bytes(*run), u64::from_be_bytes(*number)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_carries_its_run_and_message_number() {
        assert_eq!(read_stamp(&stamped(7, 9, b"xyz")), Some((7, 9)));
        assert_eq!(read_stamp(b"short"), None);
    }

    #[test]
    fn the_confirm_gap_is_measured_from_the_kill() {
        let tracker = Tracker::new(1_000);
        tracker.confirmed(0);
        tracker.seen().last_confirm = Some(Instant::now() - Duration::from_mins(1));
        tracker.seen().killed_at = Some(Instant::now() - Duration::from_secs(1));
        tracker.confirmed(1);
        let gap = tracker.seen().longest_gap;
        assert!((Duration::from_secs(1)..Duration::from_secs(30)).contains(&gap), "{gap:?}");
    }
}
