//! Turns samples of this broker's counters into rates and histories. It does no I/O and reads no
//! clock.
//!
//! *Invariant:* a rate is the difference of two samples of one leader term, so a failover can
//! neither make it negative nor count earlier traffic again.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bellwether_protocol::client::stats::{
    Churn, EarlierLengths, HISTORY_STEP_MS, HistoryPoint, HostReport, Meter, QueueActivity, Rate,
    Traffic,
};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::statistics::LeaderSample;
use rustc_hash::FxHashMap;

use super::day_history::{DayHistory, MINUTE_MS};
use super::heads::Head;
use super::history::{SPAN_MS, Series, add, merged, zero};

/// The shortest time that a rate is averaged over.
const WINDOW_MIN: Duration = Duration::from_millis(HISTORY_STEP_MS / 2);

/// A value at the last two ticks, the older first.
type LastTwo<T> = [T; 2];

/// The recent past of the queues that this broker leads.
pub(super) struct Tracker {
    ticked_at: LastTwo<Instant>,
    /// The times of the history's points.
    times: VecDeque<u64>,
    /// Bounded by the queues led since the last tick.
    queues: FxHashMap<QueueId, Tracked>,
    hosts: BTreeMap<VirtualHost, Series>,
    churn: LastTwo<Churn>,
    /// By queue and leader term.
    days: DayHistory<(QueueId, Instant)>,
}

/// One leader term of a queue.
struct Tracked {
    term: Instant,
    traffic: LastTwo<Traffic>,
    /// The due and the unacked messages.
    lengths: Option<LastTwo<(u64, u64)>>,
    /// The time of the first tick and of the last, or `None` before the first.
    ticks: Option<(u64, u64)>,
    series: Series,
    head: Option<Head>,
}

impl Tracker {
    pub fn new(started: Instant) -> Tracker {
        Tracker {
            ticked_at: [started; 2],
            times: VecDeque::new(),
            queues: FxHashMap::default(),
            hosts: BTreeMap::new(),
            churn: LastTwo::default(),
            days: DayHistory::new([]),
        }
    }

    /// Adds a point to every history. `samples` must hold all queues that this broker serves.
    pub fn tick(&mut self, now: Instant, at_ms: u64, samples: &[LeaderSample], churn: Churn) {
        match self.times.back() {
            Some(last) if *last == at_ms => return,
            Some(last) if *last > at_ms => self.forget_histories(),
            Some(_) | None => {}
        }
        self.times.retain(|time| time + SPAN_MS > at_ms);
        self.times.push_back(at_ms);
        let elapsed = now.saturating_duration_since(self.ticked_at[1]).max(WINDOW_MIN);
        let mut sums: BTreeMap<VirtualHost, HistoryPoint> =
            self.hosts.keys().map(|host| (host.clone(), zero(at_ms))).collect();
        for sample in samples {
            let mut point = self.track(sample).tick(at_ms, elapsed, &sample.activity);
            // What a stream retains is no backlog.
            if QueueKind::of(sample.queue).is_stream() {
                point.ready = 0;
            }
            if point != zero(at_ms) {
                add(sums.entry(sample.host.clone()).or_insert_with(|| zero(at_ms)), &point);
            }
        }
        self.queues.retain(|_, queue| queue.ticks.is_some_and(|(_, last)| last == at_ms));
        for (host, sum) in sums {
            self.hosts.entry(host).or_default().push(sum);
        }
        self.hosts.retain(|_, series| !series.is_zero());
        (self.ticked_at, self.churn) = ([self.ticked_at[1], now], [self.churn[1], churn]);
    }

    /// A sample's figures, with the rates and what the queue's head tells.
    pub fn activity(&self, now: Instant, sample: &LeaderSample) -> QueueActivity {
        let (tick, elapsed) = self.window(now);
        let before = self.tracked(sample).map(|queue| queue.traffic[tick]).unwrap_or_default();
        let mut activity = sample.activity;
        activity.rates = activity.traffic.since(before).rates(elapsed);
        let lengths = self.tracked(sample).and_then(|queue| queue.lengths);
        let earlier = activity.earlier.insert(EarlierLengths::default());
        earlier.age_ms = elapsed.as_millis() as u64;
        // A backlog that a new leader has taken over is no growth.
        let present = (sample.activity.due(), sample.activity.unacked);
        (earlier.due, earlier.unacked) = lengths.map_or(present, |lengths| lengths[tick]);
        if let Some(head) = self.head(sample) {
            activity.oldest_at_ms = head.oldest_at_ms(sample);
            if sample.lacks_sizes {
                activity.bytes = head.body_bytes(sample);
            }
        }
        activity
    }

    /// The last head that was read in the sample's leader term.
    pub fn head(&self, sample: &LeaderSample) -> Option<&Head> {
        self.tracked(sample)?.head.as_ref()
    }

    pub fn set_head(&mut self, sample: &LeaderSample, head: Head) {
        self.track(sample).head = Some(head);
    }

    /// The history of the sample's leader term.
    pub fn queue_history(&self, sample: &LeaderSample) -> Vec<HistoryPoint> {
        let Some(Tracked { ticks: Some((first, _)), series, .. }) = self.tracked(sample) else {
            return Vec::new();
        };
        series.at(self.times.iter().copied().filter(|time| time >= first))
    }

    /// The history of the default virtual host, then of each other one that is not all zero.
    pub fn host_histories(&self) -> impl Iterator<Item = (VirtualHost, Vec<HistoryPoint>)> + '_ {
        let others = self.hosts.keys().filter(|host| **host != VirtualHost::default()).cloned();
        std::iter::once(VirtualHost::default()).chain(others).map(|host| {
            let times = self.times.iter().copied();
            let history = self.hosts.get(&host).unwrap_or(&Series::default()).at(times);
            (host, history)
        })
    }

    /// Adds the last minute to each queue's day.
    pub fn end_minute(&mut self, at_ms: u64) {
        let active = self.queues.iter().filter(|(_, queue)| !queue.series.is_zero());
        let minute = active.map(|(id, queue)| ((*id, queue.term), self.last_minute(&queue.series)));
        let minute = minute.collect();
        self.days.retain(|(id, term)| self.queues.get(id).is_some_and(|queue| queue.term == *term));
        self.days.push(at_ms, minute);
    }

    /// Up to a day of the queue's current leader term.
    pub fn queue_day(&self, id: QueueId) -> Vec<HistoryPoint> {
        let Some(Tracked { ticks: Some((first, _)), term, .. }) = self.queues.get(&id) else {
            return Vec::new();
        };
        let mut points = self.days.of(&(id, *term));
        points.retain(|point| point.at_ms >= *first);
        points
    }

    /// The queues that have recently held or passed on a message.
    pub fn active_queues(&self) -> Vec<QueueId> {
        self.queues.iter().filter(|(_, queue)| !queue.series.is_zero()).map(|(id, _)| *id).collect()
    }

    /// One point for the queue's last minute, if this broker has sampled it as its leader.
    pub fn queue_minute(&self, id: QueueId) -> Option<HistoryPoint> {
        let queue = self.queues.get(&id).filter(|queue| queue.ticks.is_some())?;
        Some(self.last_minute(&queue.series))
    }

    /// One point for the last minute of each virtual host that is not idle.
    pub fn host_minutes(&self) -> impl Iterator<Item = HostReport> + '_ {
        self.hosts.iter().map(|(name, series)| HostReport {
            name: name.clone(),
            clients: Vec::new(),
            history: vec![self.last_minute(series)],
        })
    }

    /// Adds the rates to the current totals.
    pub fn with_rates(&self, now: Instant, mut churn: Churn) -> Churn {
        let (tick, elapsed) = self.window(now);
        let mut earlier = self.churn[tick];
        for (meter, earlier) in meters(&mut churn).into_iter().zip(meters(&mut earlier)) {
            meter.rate = Rate::of(meter.total.saturating_sub(earlier.total), elapsed);
        }
        churn
    }

    fn last_minute(&self, series: &Series) -> HistoryPoint {
        let end_ms = self.times.back().copied().unwrap_or_default();
        let steps = (0..MINUTE_MS / HISTORY_STEP_MS).rev();
        merged(&series.at(steps.map(|step| end_ms.saturating_sub(step * HISTORY_STEP_MS))), end_ms)
    }

    /// The tick that current rates are measured from, and the time since then.
    fn window(&self, now: Instant) -> (usize, Duration) {
        let since = |tick: usize| now.saturating_duration_since(self.ticked_at[tick]);
        let tick = usize::from(since(1) >= WINDOW_MIN);
        (tick, since(tick).max(WINDOW_MIN))
    }

    fn tracked(&self, sample: &LeaderSample) -> Option<&Tracked> {
        self.queues.get(&sample.queue).filter(|queue| queue.term == sample.term)
    }

    fn track(&mut self, sample: &LeaderSample) -> &mut Tracked {
        let queue = self.queues.entry(sample.queue).or_insert_with(|| Tracked::new(sample.term));
        if queue.term < sample.term {
            *queue = Tracked::new(sample.term);
        }
        queue
    }

    /// Starts the histories again after the wall clock has gone back.
    fn forget_histories(&mut self) {
        self.times.clear();
        self.hosts.clear();
        for queue in self.queues.values_mut() {
            (queue.ticks, queue.series) = (None, Series::default());
        }
    }
}

impl Tracked {
    fn new(term: Instant) -> Tracked {
        let (traffic, series) = Default::default();
        Tracked { term, traffic, lengths: None, ticks: None, series, head: None }
    }

    fn tick(&mut self, at_ms: u64, elapsed: Duration, activity: &QueueActivity) -> HistoryPoint {
        let mut point = zero(at_ms);
        (point.ready, point.unacked) = (activity.due(), activity.unacked);
        point.rates = activity.traffic.since(self.traffic[1]).rates(elapsed);
        self.traffic = [self.traffic[1], activity.traffic];
        let lengths = (point.ready, point.unacked);
        self.lengths = Some([self.lengths.map_or(lengths, |[_, last]| last), lengths]);
        self.ticks = Some((self.ticks.map_or(at_ms, |(first, _)| first), at_ms));
        self.series.push(point);
        point
    }
}

fn meters(churn: &mut Churn) -> [&mut Meter; 6] {
    [
        &mut churn.connections_opened,
        &mut churn.connections_closed,
        &mut churn.channels_opened,
        &mut churn.channels_closed,
        &mut churn.queues_created,
        &mut churn.queues_deleted,
    ]
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Offset;

    use super::*;

    struct Clocked {
        tracker: Tracker,
        start: Instant,
    }

    impl Clocked {
        fn new() -> Clocked {
            let start = Instant::now();
            Clocked { tracker: Tracker::new(start), start }
        }

        fn at(&self, second: u64) -> Instant {
            self.start + Duration::from_secs(second)
        }

        fn sample(&self, term: u64, published: u64) -> LeaderSample {
            let mut activity = QueueActivity::default();
            (activity.traffic.published, activity.ready) = (published, published);
            let (queue, host) = (QueueId(uuid::Uuid::nil()), VirtualHost::default());
            let (term, oldest) = (self.at(term), Some(Offset(3)));
            LeaderSample {
                queue,
                host,
                term,
                activity,
                oldest,
                lacks_sizes: false,
                clock_offset_ms: 0,
            }
        }

        fn tick(&mut self, second: u64, term: u64, published: u64) {
            let samples = [self.sample(term, published)];
            self.tracker.tick(self.at(second), second * 1_000, &samples, Churn::default());
        }

        fn rate(&self, second: u64, term: u64, published: u64) -> f64 {
            let activity = self.tracker.activity(self.at(second), &self.sample(term, published));
            activity.rates.publish.per_second()
        }

        fn history(&self, term: u64) -> Vec<(u64, f64)> {
            let points = self.tracker.queue_history(&self.sample(term, 0)).into_iter();
            points.map(|point| (point.at_ms / 1_000, point.rates.publish.per_second())).collect()
        }
    }

    #[test]
    fn a_steady_flow_has_the_same_rate_at_any_moment_and_across_a_missed_tick() {
        let mut clocked = Clocked::new();
        for second in 5..=30 {
            if second % 5 == 0 && second != 20 {
                clocked.tick(second, 0, second * 100);
            }
            assert_eq!(clocked.rate(second, 0, second * 100), 100.0, "at {second} s");
        }
        assert_eq!(clocked.history(0), [5, 10, 15, 25, 30].map(|second| (second, 100.0)));
    }

    #[test]
    fn a_minute_has_the_mean_rate_of_a_burst_and_ends_with_the_leader_term() {
        let mut clocked = Clocked::new();
        for second in (5..=60).step_by(5) {
            clocked.tick(second, 0, if second < 20 { 0 } else { 600 });
        }
        clocked.tracker.end_minute(MINUTE_MS);
        let queue = clocked.sample(0, 0).queue;
        let day = clocked.tracker.queue_day(queue);
        assert_eq!((day[0].ready, day[0].rates.publish.per_second()), (600, 10.0));
        assert_eq!(clocked.tracker.host_minutes().next().unwrap().history, day);
        clocked.tick(65, 62, 0);
        assert!(clocked.tracker.queue_day(queue).is_empty());
    }

    #[test]
    fn a_new_leader_term_starts_its_rates_and_history_from_zero() {
        let mut clocked = Clocked::new();
        clocked.tick(5, 0, 1_000_000);
        assert_eq!(clocked.rate(9, 8, 100), 25.0);
        clocked.tick(10, 8, 200);
        assert_eq!(clocked.history(8), [(10, 40.0)]);
    }

    #[test]
    fn a_queue_that_is_no_longer_led_is_forgotten_but_its_host_keeps_the_past() {
        let mut clocked = Clocked::new();
        clocked.tick(5, 0, 50);
        clocked.tracker.tick(clocked.at(10), 10_000, &[], Churn::default());
        assert!(clocked.tracker.queues.is_empty());
        let (_, history) = clocked.tracker.host_histories().next().unwrap();
        assert_eq!(history.iter().map(|point| point.ready).collect::<Vec<_>>(), [50, 0]);
    }

    #[test]
    fn the_history_restarts_when_the_wall_clock_goes_back() {
        let mut clocked = Clocked::new();
        clocked.tick(100, 0, 1_000);
        let samples = [clocked.sample(0, 1_050)];
        clocked.tracker.tick(clocked.at(105), 40_000, &samples, Churn::default());
        assert_eq!(clocked.history(0), [(40, 10.0)]);
    }

    #[test]
    fn an_arrival_time_holds_only_while_the_oldest_message_is_in_its_batch() {
        let mut clocked = Clocked::new();
        let sample = clocked.sample(0, 9);
        let mut head = Head::default();
        head.arrival = (Offset(5), 1_234);
        clocked.tracker.set_head(&sample, head);
        let arrival = |oldest| {
            let sample = LeaderSample { oldest, ..sample.clone() };
            clocked.tracker.activity(clocked.at(1), &sample).oldest_at_ms
        };
        assert_eq!(
            [Some(Offset(4)), Some(Offset(5)), None].map(arrival),
            [Some(1_234), None, None]
        );
    }
}
