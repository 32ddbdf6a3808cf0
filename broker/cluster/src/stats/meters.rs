//! Message meters of connections, channels and exchanges. The publish and delivery paths update
//! them, so they take no samples and need no timer.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bellwether_protocol::client::stats::{ExchangeStats, HISTORY_STEP_MS, Meter, Rate};
use bellwether_protocol::names::{ExchangeName, VirtualHost};
use parking_lot::Mutex;

/// A rate is the average over the last complete bucket and the current one.
const BUCKET: Duration = Duration::from_millis(HISTORY_STEP_MS / 2);

/// The exchanges in a broker's table or in an overview, which keeps reports below the frame limit.
pub(super) const EXCHANGES_MAX: usize = 10_000;

/// How many of a connection's latest exchanges are searched before a publish gets a new entry.
const RECENT_EXCHANGES: usize = 8;

/// Counts events, and knows their recent rate.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateMeter {
    total: u64,
    /// The totals at the start of the previous bucket and of the current one.
    starts: [u64; 2],
    /// `None` before the first event.
    bucket_end: Option<Instant>,
}

impl RateMeter {
    pub fn add(&mut self, now: Instant, events: u64) {
        self.advance(now);
        self.total += events;
    }

    #[must_use]
    pub fn read(mut self, now: Instant) -> Meter {
        let left = self.advance(now).saturating_duration_since(now).min(BUCKET);
        let mut meter = Meter::default();
        meter.total = self.total;
        meter.rate = Rate::of(self.total - self.starts[0], 2 * BUCKET - left);
        meter
    }

    /// Moves on to the bucket that holds `now`, and returns its end.
    fn advance(&mut self, now: Instant) -> Instant {
        let (previous_start, end) = match self.bucket_end {
            Some(end) if now < end => return end,
            Some(end) if now < end + BUCKET => (self.starts[1], end + BUCKET),
            Some(_) | None => (self.total, now + BUCKET),
        };
        self.starts = [previous_start, self.total];
        *self.bucket_end.insert(end)
    }
}

/// The meters of a connection or a channel.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientMeters {
    pub published: RateMeter,
    pub delivered: RateMeter,
}

impl ClientMeters {
    /// The published and the delivered messages, as a row of a listing has them.
    #[must_use]
    pub fn read(&self, now: Instant) -> (Option<Meter>, Option<Meter>) {
        (Some(self.published.read(now)), Some(self.delivered.read(now)))
    }
}

/// The bytes that a connection has received from its client, and has sent to it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ByteMeters {
    pub received: RateMeter,
    pub sent: RateMeter,
}

/// A connection's publishes by exchange, until `ExchangeMeters::add` takes them after each read.
#[derive(Debug, Default)]
pub struct ExchangeCounts(Vec<(ExchangeName, Outcomes<u64>)>);

/// The figures of [`ExchangeStats`].
#[derive(Debug, Default)]
struct Outcomes<T> {
    published: T,
    routed: T,
    dropped: T,
    returned: T,
}

impl ExchangeCounts {
    /// Counts `messages` that were each routed to `queues` queues. Without a queue, they were
    /// returned if they are `mandatory`, and dropped otherwise.
    pub fn add(&mut self, exchange: &ExchangeName, messages: u32, queues: usize, mandatory: bool) {
        let messages = u64::from(messages);
        let counts = self.of(exchange);
        counts.published += messages;
        match queues {
            0 if mandatory => counts.returned += messages,
            0 => counts.dropped += messages,
            _ => counts.routed += messages * queues as u64,
        }
    }

    fn of(&mut self, exchange: &ExchangeName) -> &mut Outcomes<u64> {
        let age = self.0.iter().rev().take(RECENT_EXCHANGES).position(|one| one.0 == *exchange);
        if age.is_none() {
            self.0.push((exchange.clone(), Outcomes::default()));
        }
        let index = self.0.len() - 1 - age.unwrap_or(0);
        &mut self.0[index].1
    }
}

/// The messages of each exchange, for all connections of this broker.
#[derive(Debug, Default)]
pub struct ExchangeMeters(Mutex<HashMap<(VirtualHost, ExchangeName), Outcomes<RateMeter>>>);

impl ExchangeMeters {
    /// Takes a connection's counts.
    pub fn add(&self, host: &VirtualHost, counts: &mut ExchangeCounts) {
        if counts.0.is_empty() {
            return;
        }
        let (now, mut table) = (Instant::now(), self.0.lock());
        for (exchange, new) in counts.0.drain(..) {
            let key = (host.clone(), exchange);
            if table.len() < EXCHANGES_MAX || table.contains_key(&key) {
                let meters = table.entry(key).or_default();
                meters.published.add(now, new.published);
                meters.routed.add(now, new.routed);
                meters.dropped.add(now, new.dropped);
                meters.returned.add(now, new.returned);
            }
        }
        counts.0.shrink_to(RECENT_EXCHANGES);
    }

    pub(super) fn read(&self, now: Instant) -> Vec<ExchangeStats> {
        let table = self.0.lock();
        let rows = table.iter().map(|((host, name), meters)| {
            let mut row = ExchangeStats::new(host.clone(), name.clone());
            row.published = meters.published.read(now);
            row.routed = meters.routed.read(now);
            row.dropped = meters.dropped.read(now);
            row.returned = meters.returned.read(now);
            row
        });
        rows.collect()
    }

    /// Forgets deleted exchanges, and idle ones if the table is full.
    pub(super) fn prune(&self, now: Instant, exists: impl Fn(&VirtualHost, &ExchangeName) -> bool) {
        let rows = self.read(now);
        let is_full = rows.len() >= EXCHANGES_MAX;
        for row in rows {
            let is_idle = row.published.rate == Rate::default();
            if is_full && is_idle || !exists(&row.virtual_host, &row.name) {
                self.0.lock().remove(&(row.virtual_host, row.name));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_follows_a_steady_flow_falls_to_zero_and_ignores_idle_time() {
        let (start, mut meter) = (Instant::now(), RateMeter::default());
        let at = |tenths: u64| start + Duration::from_millis(tenths * 100);
        for flow_start in [0, 36_000] {
            for tenth in flow_start..flow_start + 200 {
                meter.add(at(tenth), 10);
                let rate = meter.read(at(tenth + 1)).rate.per_second();
                assert!(
                    rate == 100.0 || tenth < flow_start + 24 && rate < 100.0,
                    "{tenth}: {rate}"
                );
            }
            assert_eq!(meter.read(at(flow_start + 250)).rate, Rate::default());
        }
        assert_eq!(meter.read(at(50_000)).total, 4_000);
    }

    fn publish(meters: &ExchangeMeters, names: impl IntoIterator<Item = usize>) {
        let mut counts = ExchangeCounts::default();
        for name in names {
            counts.add(&ExchangeName::new(name.to_string()).unwrap(), 2, 3, false);
        }
        meters.add(&VirtualHost::default(), &mut counts);
    }

    #[test]
    fn an_exchange_is_metered_until_it_is_deleted() {
        let meters = ExchangeMeters::default();
        publish(&meters, (0..20).chain([0, 0]));
        meters.prune(Instant::now(), |_, name| name.as_str() == "0");
        let [row] = &meters.read(Instant::now())[..] else { panic!("not one exchange") };
        assert_eq!((row.published.total, row.routed.total), (6, 18));
    }

    #[test]
    fn an_unroutable_message_is_either_dropped_or_returned() {
        let meters = ExchangeMeters::default();
        let mut counts = ExchangeCounts::default();
        for (messages, queues, mandatory) in [(1, 2, true), (10, 0, false), (100, 0, true)] {
            counts.add(&ExchangeName::default(), messages, queues, mandatory);
        }
        meters.add(&VirtualHost::default(), &mut counts);
        let row = meters.read(Instant::now()).remove(0);
        let totals = [row.published, row.routed, row.dropped, row.returned].map(|it| it.total);
        assert_eq!(totals, [111, 2, 10, 100]);
    }

    #[test]
    fn a_full_table_drops_idle_exchanges() {
        let meters = ExchangeMeters::default();
        publish(&meters, 0..EXCHANGES_MAX + 5);
        assert_eq!(meters.read(Instant::now()).len(), EXCHANGES_MAX);
        meters.prune(Instant::now() + 2 * BUCKET, |_, _| true);
        publish(&meters, [EXCHANGES_MAX]);
        assert_eq!(meters.read(Instant::now()).len(), 1);
    }
}
