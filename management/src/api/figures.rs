//! Message counts and rates in RabbitMQ's form: each figure `X` has an `X_details` object with its
//! rate and, on request, its samples.

use bellwether_client::QueryError;
use bellwether_client::stats::{
    HISTORY_POINTS_MAX, HISTORY_STEP_MS, HistoryPoint, Meter, QueueActivity, Rate, Rates, Totals,
    Traffic,
};
use serde_json::{Value, json};

use super::input::Parameters;
use super::writer::Object;
use super::{Route, merge};
use crate::ApiError;

/// The history of a queue or of a total, and the parts of it that the caller wants.
#[derive(Clone, Copy, Default)]
pub(super) struct History<'a> {
    /// Oldest first.
    points: &'a [HistoryPoint],
    lengths: Option<Range>,
    rates: Option<Range>,
}

#[derive(Clone, Copy)]
struct Range {
    age_ms: u64,
    step_ms: u64,
}

struct Sample {
    at_ms: u64,
    value: f64,
    /// For a counter, its rate at that time.
    rate: Option<f64>,
}

impl<'a> History<'a> {
    pub fn new(points: &'a [HistoryPoint], query: &Parameters) -> Result<History<'a>, ApiError> {
        let range = |age, step| -> Result<_, ApiError> {
            let step_ms = query.number(step)?.unwrap_or(1).max(1).saturating_mul(1000);
            Ok(query.number(age)?.map(|age| Range { age_ms: age.saturating_mul(1000), step_ms }))
        };
        let lengths = range("lengths_age", "lengths_incr")?;
        Ok(History { points, lengths, rates: range("msg_rates_age", "msg_rates_incr")? })
    }

    /// `messages`, `messages_ready` and `messages_unacknowledged`, with their details.
    pub fn lengths(self, ready: u64, unacked: u64) -> Value {
        let mut lengths: Value = counts(ready, unacked).into_iter().collect();
        let mut add = |name: &str, length: fn(&HistoryPoint) -> u64| {
            let sample = |point: &HistoryPoint| Sample {
                at_ms: point.at_ms,
                value: length(point) as f64,
                rate: None,
            };
            let samples: Vec<Sample> = self.points.iter().rev().map(sample).collect();
            let rate = samples.get(1).map_or(0.0, |previous| change(previous, &samples[0]));
            lengths[format!("{name}_details")] = details(rate, samples, self.lengths);
        };
        add("messages", |point| point.ready.saturating_add(point.unacked));
        add("messages_ready", |point| point.ready);
        add("messages_unacknowledged", |point| point.unacked);
        lengths
    }

    /// The `message_stats` object.
    pub fn message_stats(self, traffic: Traffic, rates: Rates) -> Value {
        let mut stats = json!({});
        for (name, details_name, count, rate) in counters(traffic) {
            let samples = self.rates.map(|_| self.counter_samples(count, rate));
            stats[name] = count.into();
            stats[details_name] =
                details(rate(&rates).per_second(), samples.unwrap_or_default(), self.rates);
        }
        stats
    }

    /// The `message_stats` of the cluster or a virtual host.
    pub fn total_message_stats(self, totals: &Totals) -> Value {
        let unroutable = unroutable(totals.unroutable_dropped, totals.unroutable_returned);
        merge(self.message_stats(totals.traffic, totals.rates), unroutable)
    }

    /// The sums over the queues whose figures are known. If some are unknown and the others are
    /// empty, the lengths are left out, so that they cannot be read as zero.
    pub fn totals(self, totals: &Totals) -> Value {
        let unknown = json!({ "queues_unknown": totals.queues_unknown });
        if totals.queues_unknown > 0 && totals.ready == 0 && totals.unacked == 0 {
            return unknown;
        }
        let apart =
            json!({ "messages_delayed": totals.delayed, "messages_retained": totals.retained });
        merge(merge(self.lengths(totals.ready, totals.unacked), apart), unknown)
    }

    /// RabbitMQ samples counters, and Bellwether samples rates, so this counts back from the
    /// present `count`.
    fn counter_samples(self, count: u64, rate_of: fn(&Rates) -> Rate) -> Vec<Sample> {
        let mut samples: Vec<Sample> = Vec::new();
        for point in self.points.iter().rev() {
            let value = samples.last().map_or(count as f64, |later| {
                later.value - later.rate.unwrap_or(0.0) * seconds(point.at_ms, later.at_ms)
            });
            let rate = Some(rate_of(&point.rates).per_second());
            samples.push(Sample { at_ms: point.at_ms, value: value.max(0.0), rate });
        }
        samples
    }
}

/// The `recent` points, preceded by those of `day` if the caller wants samples that are older.
pub(super) async fn points(
    query: &Parameters,
    recent: &[HistoryPoint],
    day: impl Future<Output = Result<Vec<HistoryPoint>, QueryError>>,
) -> Result<Vec<HistoryPoint>, ApiError> {
    let History { lengths, rates, .. } = History::new(recent, query)?;
    let recent_ms = HISTORY_STEP_MS * HISTORY_POINTS_MAX as u64;
    let wants_older = lengths.iter().chain(&rates).any(|range| range.age_ms > recent_ms);
    let day = if wants_older { day.await? } else { Vec::new() };
    Ok(spliced(day, recent))
}

/// A point's rates cover the time since the one before, so the switch is at a time that both have.
fn spliced(mut day: Vec<HistoryPoint>, recent: &[HistoryPoint]) -> Vec<HistoryPoint> {
    let Some(first) = recent.first() else { return day };
    let older = day.partition_point(|point| point.at_ms < first.at_ms);
    day.truncate(if older == 0 { 0 } else { older + 1 });
    let end_ms = day.last().map(|point| point.at_ms);
    day.extend(recent.iter().filter(|point| Some(point.at_ms) > end_ms));
    day
}

/// The fields of `message_stats` without samples, for a row of a list.
pub(super) fn write_message_stats(traffic: Traffic, rates: Rates, out: &mut Object<'_>) {
    for (name, details_name, count, rate) in counters(traffic) {
        out.field(name, count);
        out.object(details_name, |out| out.field("rate", rate(&rates).per_second()));
    }
}

/// The names of a counter and of its details, its value, and where its rate is.
type Counter = (&'static str, &'static str, u64, fn(&Rates) -> Rate);

fn counters(traffic: Traffic) -> [Counter; 6] {
    [
        ("publish", "publish_details", traffic.published, |rates| rates.publish),
        // A queue counts a message once it has committed it, which is also when it confirms it.
        ("confirm", "confirm_details", traffic.published, |rates| rates.publish),
        ("deliver_get", "deliver_get_details", traffic.delivered, |rates| rates.deliver),
        ("deliver", "deliver_details", traffic.delivered, |rates| rates.deliver),
        ("ack", "ack_details", traffic.acked, |rates| rates.ack),
        ("redeliver", "redeliver_details", traffic.redelivered, |rates| rates.redeliver),
    ]
}

/// The three lengths without details.
pub(super) fn counts(ready: u64, unacked: u64) -> [(&'static str, u64); 3] {
    [
        ("messages", ready.saturating_add(unacked)),
        ("messages_ready", ready),
        ("messages_unacknowledged", unacked),
    ]
}

/// The details of the three lengths without samples, for a row of a list.
pub(super) fn write_length_rates(activity: &QueueActivity, out: &mut Object<'_>) {
    let Some(earlier) = activity.earlier else { return };
    let rate = |now: u64, before: u64| (now as f64 - before as f64) / seconds(0, earlier.age_ms);
    let ready = rate(activity.due(), earlier.due);
    let unacked = rate(activity.unacked, earlier.unacked);
    out.object("messages_details", |out| out.field("rate", ready + unacked));
    out.object("messages_ready_details", |out| out.field("rate", ready));
    out.object("messages_unacknowledged_details", |out| out.field("rate", unacked));
}

/// The `message_stats` of a connection, channel or exchange, without the figures that are unknown.
pub(super) fn meters(all: &[(&str, Option<Meter>)]) -> Value {
    let mut stats = json!({});
    for (name, meter) in all.iter().filter_map(|(name, meter)| Some((*name, (*meter)?))) {
        stats[name] = meter.total.into();
        stats[format!("{name}_details")] = json!({ "rate": meter.rate.per_second() });
    }
    stats
}

pub(super) fn unroutable(dropped: Meter, returned: Meter) -> Value {
    meters(&[("drop_unroutable", Some(dropped)), ("return_unroutable", Some(returned))])
}

impl Route {
    /// Documents the parameters of [`History::new`].
    pub(super) fn with_samples(self) -> Route {
        let step = "Seconds between the samples. At least 5, 60 beyond ten minutes, and 900 beyond an hour.";
        self.query("lengths_age", json!(600), "Add this many seconds of samples to the lengths.")
            .query("lengths_incr", json!(5), step)
            .query("msg_rates_age", json!(600), "Add this many seconds of samples to the rates.")
            .query("msg_rates_incr", json!(5), step)
    }
}

/// `samples` are newest first.
fn details(rate: f64, mut samples: Vec<Sample>, range: Option<Range>) -> Value {
    let mut details = json!({ "rate": rate });
    let Some(Range { age_ms, step_ms }) = range else { return details };
    let newest_ms = samples.first().map_or(0, |newest| newest.at_ms);
    average_rates(&mut samples, step_ms);
    samples.retain(|one| one.at_ms % step_ms == 0 && newest_ms.abs_diff(one.at_ms) <= age_ms);
    if let [newest, .., oldest] = &samples[..] {
        let sum: f64 = samples.iter().map(|one| one.value).sum();
        details["avg"] = (sum / samples.len() as f64).into();
        details["avg_rate"] = change(oldest, newest).into();
    }
    let to_json = |Sample { at_ms, value, rate }| {
        let sample = json!({ "timestamp": at_ms, "sample": value.round() as u64 });
        merge(sample, rate.map(|rate| json!({ "rate": rate })).unwrap_or_default())
    };
    details["samples"] = samples.into_iter().map(to_json).collect();
    details
}

/// Gives the newest sample of each step the mean rate of that step, so that no burst is skipped.
fn average_rates(samples: &mut [Sample], step_ms: u64) {
    let step_of = |sample: &Sample| sample.at_ms.div_ceil(step_ms);
    for step in samples.chunk_by_mut(|one, next| step_of(one) == step_of(next)) {
        let [_, .., oldest] = &*step else { continue };
        let start_ms = step_of(oldest).saturating_sub(1) * step_ms;
        let mut since_ms = start_ms;
        let mut events = 0.0;
        for sample in step.iter().rev() {
            let Some(rate) = sample.rate else { return };
            events += rate * seconds(since_ms, sample.at_ms);
            since_ms = sample.at_ms;
        }
        step[0].rate = Some(events / seconds(start_ms, since_ms));
    }
}

/// The change per second.
fn change(from: &Sample, to: &Sample) -> f64 {
    (to.value - from.value) / seconds(from.at_ms, to.at_ms)
}

fn seconds(from_ms: u64, to_ms: u64) -> f64 {
    to_ms.saturating_sub(from_ms).max(1) as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn point(at_ms: u64, ready: u64, published_per_second: u64) -> HistoryPoint {
        let mut point = HistoryPoint::default();
        (point.at_ms, point.ready) = (at_ms, ready);
        point.rates.publish = Rate::of(published_per_second, Duration::from_secs(1));
        point
    }

    fn history<'a>(points: &'a [HistoryPoint], query: &str) -> History<'a> {
        History::new(points, &Parameters::of(&query.parse().unwrap()).unwrap()).unwrap()
    }

    #[test]
    fn counter_samples_are_cumulative_and_newest_first() {
        let points = [point(5_000, 0, 1), point(10_000, 0, 2), point(15_000, 0, 4)];
        let mut traffic = Traffic::default();
        traffic.published = 35;
        let stats = history(&points, "/?msg_rates_age=60").message_stats(traffic, points[2].rates);
        let samples = json!([
            { "timestamp": 15_000, "sample": 35, "rate": 4.0 },
            { "timestamp": 10_000, "sample": 15, "rate": 2.0 },
            { "timestamp": 5_000, "sample": 5, "rate": 1.0 },
        ]);
        assert_eq!(stats["publish_details"]["samples"], samples);
        assert_eq!(stats["publish_details"]["avg_rate"], 3.0);
    }

    #[test]
    fn length_samples_keep_to_the_age_and_the_step() {
        let points: Vec<_> = (0..=6).map(|step| point(step * 5_000, step * 10, 0)).collect();
        let lengths = history(&points, "/?lengths_age=15&lengths_incr=10").lengths(60, 0);
        let samples =
            json!([{ "timestamp": 30_000, "sample": 60 }, { "timestamp": 20_000, "sample": 40 }]);
        let expected = json!({ "rate": 2.0, "avg": 50.0, "avg_rate": 2.0, "samples": samples });
        assert_eq!(lengths["messages_ready_details"], expected);
    }

    #[test]
    fn a_wide_step_has_the_mean_rate_of_minutes_and_recent_points() {
        let day = vec![point(60_000, 0, 30), point(120_000, 0, 0), point(180_000, 0, 999)];
        let recent: Vec<_> = (20..=36).map(|step| point(step * 5_000, 0, 3)).collect();
        let points = spliced(day, &recent);
        assert_eq!(points.len(), 2 + 12);
        let stats = history(&points, "/?msg_rates_age=3600&msg_rates_incr=180")
            .message_stats(Traffic::default(), Rates::default());
        let samples = json!([{ "timestamp": 180_000, "sample": 0, "rate": 11.0 }]);
        assert_eq!(stats["publish_details"]["samples"], samples);
    }

    #[test]
    fn total_with_unknown_queues_is_never_zero() {
        let mut totals = Totals::default();
        assert_eq!(History::default().totals(&totals)["messages"], 0);
        totals.queues_unknown = 1;
        assert_eq!(History::default().totals(&totals), json!({ "queues_unknown": 1 }));
    }
}
