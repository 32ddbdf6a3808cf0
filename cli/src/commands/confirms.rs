//! Publisher confirm statistics: counts by outcome, confirm latency, and the longest gap between
//! confirms.

use std::time::{Duration, Instant};

use bellwether_client::{Confirmation, ErrorCode, Outcome, PublishError, Receipt};
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::outcome::Failure;

/// Upper bound of the latency histogram, in microseconds: one hour.
const MICROS_MAX: u64 = 3_600_000_000;
/// Capacity of the receipt channel. The producer's window is what limits unconfirmed messages.
const RECEIPTS_MAX: usize = 4_096;

/// The publish outcomes of one producer.
#[derive(Debug)]
pub struct Outcomes {
    pub confirmed: u64,
    pub not_done: u64,
    pub unknown: u64,
    /// How many queues the last confirmed message was routed to, if the broker reported it.
    pub queues: Option<u32>,
    /// Messages that were confirmed but dropped as unroutable.
    pub unrouted: u64,
    /// Messages that were confirmed, but that a queue dropped because it has their keys.
    pub duplicates: u64,
    /// The first publish error.
    pub first_failure: Option<PublishError>,
    /// Time from send to confirm, in microseconds.
    pub latency: Histogram<u64>,
    /// The longest interval between two consecutive confirms.
    pub longest_gap: Duration,
    last_confirm: Option<Instant>,
}

/// Awaits publish receipts in send order, on a background task.
#[derive(Debug)]
pub struct Confirms {
    receipts: mpsc::Sender<(Receipt, Instant)>,
    collecting: JoinHandle<Outcomes>,
    target: watch::Receiver<Target>,
}

/// What the outcomes so far say about the producer's target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Untried,
    Reachable,
    /// A message was confirmed, but matched no queue.
    Unrouted,
    /// The target is missing or forbidden, or a mandatory message had no route.
    Refusing,
}

impl Target {
    fn after(outcome: &Result<Confirmation, PublishError>) -> Target {
        match outcome {
            Ok(confirmation) if is_unrouted(confirmation) => Target::Unrouted,
            Err(
                PublishError::NoSuchQueue { .. }
                | PublishError::NoSuchExchange { .. }
                | PublishError::Unroutable { .. }
                | PublishError::Refused { code: ErrorCode::AccessRefused, .. },
            ) => Target::Refusing,
            Ok(_) | Err(_) => Target::Reachable,
        }
    }
}

fn is_unrouted(confirmation: &Confirmation) -> bool {
    confirmation.queues == Some(0) && !confirmation.is_duplicate
}

impl Confirms {
    /// Starts the collector. It calls `on_outcome` with each message's zero-based index and whether
    /// the message was confirmed.
    pub fn collect(mut on_outcome: impl FnMut(u64, bool) + Send + 'static) -> Confirms {
        let (receipts, mut coming) = mpsc::channel::<(Receipt, Instant)>(RECEIPTS_MAX);
        let (report_target, target) = watch::channel(Target::Untried);
        let collecting = tokio::spawn(async move {
            let mut outcomes = Outcomes::none();
            let mut number = 0;
            while let Some((receipt, sent)) = coming.recv().await {
                let outcome = receipt.confirmation().await;
                let target = Target::after(&outcome);
                // A later success must not hide a failure.
                if number == 0 || target != Target::Reachable {
                    report_target.send_replace(target);
                }
                let outcome = outcome.map(|it| outcomes.record_routing(it));
                on_outcome(number, outcome.is_ok());
                outcomes.count(outcome, sent);
                number += 1;
            }
            outcomes
        });
        Confirms { receipts, collecting, target }
    }

    /// The state of the target. Waits up to `wait` for the first outcome.
    pub async fn target(&mut self, wait: Duration) -> Target {
        if !wait.is_zero() && *self.target.borrow() == Target::Untried {
            tokio::select! {
                _ = self.target.changed() => (),
                () = tokio::time::sleep(wait) => (),
            }
        }
        *self.target.borrow()
    }

    /// Tracks the receipt of a message that was sent at `sent`.
    pub async fn track(&self, receipt: Receipt, sent: Instant) -> Result<(), Failure> {
        let taken = self.receipts.send((receipt, sent)).await;
        taken.map_err(|_| Failure::not_done("the confirm collector has stopped"))
    }

    /// Waits for all tracked receipts.
    pub async fn finish(self) -> Result<Outcomes, Failure> {
        drop(self.receipts);
        self.collecting
            .await
            .map_err(|error| Failure::NotDone(format!("the confirm collector failed: {error}")))
    }
}

impl Outcomes {
    fn none() -> Outcomes {
        Outcomes {
            confirmed: 0,
            not_done: 0,
            unknown: 0,
            queues: None,
            unrouted: 0,
            duplicates: 0,
            first_failure: None,
            latency: histogram(),
            longest_gap: Duration::ZERO,
            last_confirm: None,
        }
    }

    fn record_routing(&mut self, confirmation: Confirmation) {
        self.duplicates += u64::from(confirmation.is_duplicate);
        self.queues = confirmation.queues;
        self.unrouted += u64::from(is_unrouted(&confirmation));
    }

    fn count(&mut self, outcome: Result<(), PublishError>, sent: Instant) {
        let Err(error) = outcome else {
            self.confirmed += 1;
            let now = Instant::now();
            self.latency.saturating_record(micros(now - sent));
            if let Some(last) = self.last_confirm.replace(now) {
                self.longest_gap = self.longest_gap.max(now - last);
            }
            return;
        };
        match error.outcome() {
            Outcome::NotDone => self.not_done += 1,
            Outcome::Unknown => self.unknown += 1,
        }
        self.first_failure.get_or_insert(error);
    }

    /// Succeeds if every message was confirmed. An unknown outcome takes precedence over a definite
    /// failure (G11).
    pub fn into_result(self) -> Result<(), Failure> {
        let Some(first) = self.first_failure else { return Ok(()) };
        let text = match (self.not_done, self.unknown) {
            (1, 0) => format!("one message was not stored: {first}"),
            (0, 1) => format!("one message may or may not be stored: {first}"),
            (failed, 0) => format!("{failed} messages were not stored; first error: {first}"),
            (0, unknown) => {
                format!("{unknown} messages may or may not be stored; first error: {first}")
            }
            (failed, unknown) => format!(
                "{failed} of the messages were not stored, and {unknown} may or may not be; \
                 first error: {first}"
            ),
        };
        Err(if self.unknown > 0 { Failure::Unknown(text) } else { Failure::NotDone(text) })
    }
}

/// A histogram for latencies of up to one hour, with three significant digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, MICROS_MAX, 3)
        .expect("the bounds are in order and the precision is below 6")
}

/// `took` in microseconds, at least one.
pub fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1)
}

/// Percentiles in milliseconds.
pub fn percentiles_json(latency: &Histogram<u64>) -> Value {
    let at = |quantile: f64| milliseconds(latency.value_at_quantile(quantile));
    json!({ "p50": at(0.5), "p90": at(0.9), "p99": at(0.99), "p999": at(0.999), "max": milliseconds(latency.max()) })
}

/// Percentiles as human-readable text.
pub fn percentiles_text(latency: &Histogram<u64>) -> String {
    let at = |quantile: f64| milliseconds(latency.value_at_quantile(quantile));
    let max = milliseconds(latency.max());
    format!(
        "p50 {:.1} ms, p90 {:.1} ms, p99 {:.1} ms, p99.9 {:.1} ms, max {max:.1} ms",
        at(0.5),
        at(0.9),
        at(0.99),
        at(0.999)
    )
}

/// Rounds to three decimal places, which is finer than any measurement here.
pub fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

#[allow(clippy::cast_precision_loss)] // An hour of microseconds is far below 2^53.
fn milliseconds(micros: u64) -> f64 {
    micros as f64 / 1000.0
}

/// Events per second, or zero if `took` is zero.
#[allow(clippy::cast_precision_loss)] // For display only, and counts stay far below 2^53.
pub fn rate(count: u64, took: Duration) -> f64 {
    if took.is_zero() { 0.0 } else { count as f64 / took.as_secs_f64() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes(failures: Vec<PublishError>) -> Outcomes {
        let mut outcomes = Outcomes::none();
        outcomes.count(Ok(()), Instant::now());
        for failure in failures {
            outcomes.count(Err(failure), Instant::now());
        }
        outcomes
    }

    #[test]
    fn unknown_is_never_reported_as_not_done() {
        let refused = || PublishError::Closed { reason: "x".into() };
        let unknown = || PublishError::Unconfirmed { message: "y".into() };
        assert!(outcomes(vec![]).into_result().is_ok());
        assert!(matches!(outcomes(vec![refused()]).into_result(), Err(Failure::NotDone(_))));
        assert!(matches!(
            outcomes(vec![refused(), unknown()]).into_result(),
            Err(Failure::Unknown(_))
        ));
        assert!(matches!(outcomes(vec![unknown()]).into_result(), Err(Failure::Unknown(_))));
    }
}
