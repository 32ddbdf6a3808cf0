//! A producer: sends as fast as its window allows or at a fixed rate, and measures confirm latency.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::FutureExt;
use hdrhistogram::Histogram;

use super::body::{Bodies, Stamp};
use super::{CONFIRMED_WITHIN, histogram, micros};
use crate::system::Producer;
use crate::workload::Workload;

/// Messages sent between polls for confirms: often enough for accurate latencies, and rarely enough
/// to cost nothing.
const POLL_EVERY: u64 = 16;

/// At a fixed rate, messages are sent in bursts at this interval, the resolution of the runtime's
/// timer.
const TICK: Duration = Duration::from_millis(1);

/// When messages are sent.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// Whenever the window has space, until this time.
    Until(Instant),
    /// Whenever the window has space, until `messages` are sent or `until` has passed.
    Count { messages: u64, until: Instant },
    /// At `per_second` until `until`, regardless of earlier messages' confirms.
    Rate { per_second: f64, until: Instant },
    /// One message per `interval` until `until`. Latency counts from its send, because the timer's
    /// error would be as large as the latency of an idle queue.
    Every { interval: Duration, until: Instant },
}

/// A producer's result.
#[derive(Debug)]
pub struct Produced {
    pub sent: u64,
    /// From when a message was due to its confirm, in microseconds.
    pub confirms: Histogram<u64>,
}

/// When the next message is sent.
enum Due {
    /// Now. The message was due at this time, from which its latency counts.
    Since(Instant),
    At(Instant),
    Never,
}

impl Pace {
    fn next(self, sent: u64, begun: Instant) -> Due {
        let now = Instant::now();
        match self {
            Pace::Until(until) if now < until => Due::Since(now),
            Pace::Count { messages, until } if sent < messages && now < until => Due::Since(now),
            Pace::Every { interval, until } if now < until => {
                let due = begun + interval * sent as u32;
                if due <= now { Due::Since(now) } else { Due::At(due) }
            }
            Pace::Until(_) | Pace::Count { .. } | Pace::Every { .. } => Due::Never,
            Pace::Rate { per_second, until } => {
                let exactly = Duration::from_secs_f64(sent as f64 / per_second);
                let ticks = exactly.as_micros().div_ceil(TICK.as_micros());
                let due = begun + TICK * ticks as u32;
                match () {
                    () if due >= until => Due::Never,
                    () if due <= now => Due::Since(due),
                    () => Due::At(due),
                }
            }
        }
    }
}

/// Sends until `pace` ends, and waits for all confirms.
pub async fn produce<P: Producer>(
    mut producer: P,
    number: usize,
    workload: Workload,
    pace: Pace,
    begun: Instant,
) -> Result<Produced> {
    let bodies = Bodies::of(workload.payload);
    let mut unconfirmed = Unconfirmed { waiting: VecDeque::new(), latency: histogram() };
    let mut sent = 0;
    loop {
        if sent % POLL_EVERY == 0 {
            unconfirmed.poll_confirms()?;
        }
        if unconfirmed.waiting.len() >= workload.window {
            unconfirmed.first().await?;
            unconfirmed.poll_confirms()?;
            continue;
        }
        match pace.next(sent, begun) {
            Due::Never => break,
            Due::Since(due) => {
                let (key, place) = workload.place(number, sent);
                let due_micros = micros(due - begun);
                let stamp = Stamp { producer: number, number: place, due_micros };
                let confirm = producer.send(key, bodies.stamped(stamp)).await?;
                unconfirmed.waiting.push_back((confirm, due));
                sent += 1;
            }
            Due::At(due) => {
                tokio::select! {
                    confirmed = unconfirmed.first(), if !unconfirmed.waiting.is_empty() => confirmed?,
                    () = tokio::time::sleep_until(due.into()) => {}
                }
            }
        }
    }
    while !unconfirmed.waiting.is_empty() {
        unconfirmed.first().await?;
    }
    producer.close().await?;
    Ok(Produced { sent, confirms: unconfirmed.latency })
}

/// The unconfirmed messages in send order, with the times at which they were due.
struct Unconfirmed<C> {
    waiting: VecDeque<(C, Instant)>,
    latency: Histogram<u64>,
}

impl<C: Future<Output = Result<()>> + Unpin> Unconfirmed<C> {
    /// Waits for the oldest message's confirm. Cancel-safe.
    async fn first(&mut self) -> Result<()> {
        let Some((confirm, _)) = self.waiting.front_mut() else { return Ok(()) };
        let confirmed = tokio::time::timeout(CONFIRMED_WITHIN, confirm).await;
        confirmed.with_context(|| format!("no confirm within {CONFIRMED_WITHIN:?}"))??;
        self.done(Instant::now())
    }

    /// Records the confirms that have already arrived.
    fn poll_confirms(&mut self) -> Result<()> {
        let now = Instant::now();
        while let Some((confirm, _)) = self.waiting.front_mut()
            && let Some(confirmed) = confirm.now_or_never()
        {
            confirmed?;
            self.done(now)?;
        }
        Ok(())
    }

    fn done(&mut self, now: Instant) -> Result<()> {
        if let Some((_, due)) = self.waiting.pop_front() {
            self.latency.record(micros(now.saturating_duration_since(due)))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use parking_lot::Mutex;

    use super::*;

    /// A producer that confirms each message at once, but stalls once midway.
    struct Stalling {
        sends: Arc<Mutex<u64>>,
        stall: Duration,
    }

    impl Producer for Stalling {
        type Confirm = futures::future::Ready<Result<()>>;

        async fn send(&mut self, _: usize, _: Bytes) -> Result<Self::Confirm> {
            let sends = {
                let mut sends = self.sends.lock();
                *sends += 1;
                *sends
            };
            if sends == 50 {
                tokio::time::sleep(self.stall).await;
            }
            Ok(futures::future::ready(Ok(())))
        }

        async fn close(self) -> Result<()> {
            Ok(())
        }
    }

    /// Guards against coordinated omission: a load that pauses with the system would record one
    /// slow message instead of a hundred.
    #[tokio::test]
    async fn stall_at_a_fixed_rate_delays_every_message_due_during_it() {
        let sends = Arc::new(Mutex::new(0));
        let producer = Stalling { sends: Arc::clone(&sends), stall: Duration::from_millis(200) };
        let begun = Instant::now();
        let pace = Pace::Rate { per_second: 500.0, until: begun + Duration::from_millis(400) };
        let workload = Workload::named("half-speed").unwrap();
        let produced = produce(producer, 0, workload, pace, begun).await.unwrap();
        assert_eq!((produced.sent, *sends.lock()), (200, 200), "the rate is kept");
        let slow = produced.confirms.count_between(50_000, u64::MAX);
        assert!((60..=101).contains(&slow), "{slow} of the 100 that were due in the stall");
    }
}
