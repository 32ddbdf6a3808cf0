//! The workload of a history: whether its messages are scheduled or grouped, and which ones, or
//! whether its queue is a stream.
//!
//! These choices come from random streams of their own, and only seeds from [`FIRST_SEED`] on make
//! them. The histories of lower seeds, which the tests pin, do not depend on this module.

use std::fmt;

use bellwether_protocol::groups::GroupBy;
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::QueueKind;

use crate::client_protocol::{GROUP_HEADER, MessageId};
use crate::process::QUEUE;
use crate::random::Random;

/// From this seed on, half of the full-broker histories use scheduled messages, groups or both.
pub const FIRST_SEED: u64 = 100_000_000;

/// From this seed on, half of the other full-broker histories use a stream.
pub const FIRST_STREAM_SEED: u64 = 200_000_000;

/// From this seed on, a stream's readers without a cursor also read from followers.
pub const FIRST_FOLLOWER_READS_SEED: u64 = 1_750_000_000;

/// From this seed on, half of the streams are partitions, whose cursors' readers take turns.
pub const FIRST_PARTITION_SEED: u64 = 3_500_000_000;

/// Separates the workload's random stream from the world's.
const STREAM: u64 = 0x5c4e_d01e_6a09_e667;

/// The percentage of scheduled publishes that are large enough to be split into several records.
const LARGE_PERCENT: u64 = 4;

/// The percentage of large messages in a history with large logs.
const LARGE_LOG_PERCENT: u64 = 60;

/// The features that a history uses. The default is none.
#[derive(Clone, Debug, Default)]
pub struct Workload {
    seed: u64,
    /// The percentage of messages that have a delay.
    scheduled_percent: u64,
    /// The longest delay in milliseconds. Most are far shorter.
    delay_ms_max: u64,
    pub group_by: Option<GroupBy>,
    groups: u64,
    /// Whether some messages have a short TTL.
    pub some_expire: bool,
    /// The queue's length limits, at which it drops its oldest messages.
    pub max_length: Option<u64>,
    pub max_bytes: Option<u64>,
    /// The queue is a stage of a [`crate::pipeline`], and must lose no message. It refuses publishes
    /// at its limits instead, and gets no probes, which may purge it.
    pub is_stage: bool,
    /// The queue is a stream. Its retention is `max_bytes`, `max_age_ms` or both.
    pub is_stream: bool,
    pub has_follower_reads: bool,
    /// The stream's index, if it is a partition.
    pub partition: Option<usize>,
    pub max_age_ms: Option<u64>,
    /// See [`crate::large_logs`].
    pub has_large_logs: bool,
    /// See [`crate::resends`].
    pub has_resends: bool,
}

impl Workload {
    /// The workload of the full-broker history of `seed`.
    #[must_use]
    pub fn of(seed: u64) -> Workload {
        let mut workload = Workload::features_of(seed);
        workload.has_large_logs = crate::large_logs::is_used(seed);
        workload.has_resends = crate::resends::is_used(seed);
        workload.has_follower_reads = workload.is_stream && seed >= FIRST_FOLLOWER_READS_SEED;
        if workload.is_stream && seed >= FIRST_PARTITION_SEED {
            let mut random = Random::new(!seed ^ STREAM);
            workload.partition = random.chance(50).then(|| random.between(1, 5) as usize);
        }
        if workload.has_large_logs && workload.is_stream {
            // The stream outlasts a broker's absence, and with an age limit it outgrows a small disk.
            workload.max_age_ms = workload.max_age_ms.map(|_| 6_000);
            workload.max_bytes = workload.max_age_ms.is_none().then_some(200_000);
        }
        workload
    }

    fn features_of(seed: u64) -> Workload {
        let mut random = Random::new(seed ^ STREAM);
        if seed < FIRST_SEED || random.chance(50) {
            let is_stream = seed >= FIRST_STREAM_SEED && random.chance(50);
            return if is_stream { Workload::of_stream(random) } else { Workload::default() };
        }
        let kind = random.between(0, 2);
        let mut one_of = |values: [u64; 3]| values[random.between(0, 2) as usize];
        Workload {
            seed,
            scheduled_percent: if kind == 0 { 0 } else { one_of([3, 30, 90]) },
            delay_ms_max: one_of([300, 2_000, 8_000]),
            groups: one_of([3, 20, 200]),
            group_by: (kind != 1).then(|| match random.chance(50) {
                true => GroupBy::RoutingKey,
                false => GroupBy::Header(GROUP_HEADER.to_owned()),
            }),
            some_expire: random.chance(25),
            max_length: random.chance(15).then(|| random.between(5, 200)),
            max_bytes: random.chance(10).then(|| random.between(100, 8_000)),
            ..Workload::default()
        }
    }

    fn of_stream(mut random: Random) -> Workload {
        let limits = random.between(0, 2);
        let mut one_of = |values: [u64; 3]| values[random.between(0, 2) as usize];
        Workload {
            is_stream: true,
            max_bytes: (limits != 0).then(|| one_of([1_000, 20_000, 200_000])),
            max_age_ms: (limits != 1).then(|| one_of([1_000, 2_000, 6_000])),
            ..Workload::default()
        }
    }

    /// The id of the history's queue.
    #[must_use]
    pub fn queue(&self) -> QueueId {
        if self.is_stream { QueueKind::Stream.id(QUEUE.0.as_u128()) } else { QUEUE }
    }

    #[must_use]
    pub fn has_schedules(&self) -> bool {
        self.scheduled_percent > 0
    }

    #[must_use]
    pub fn has_groups(&self) -> bool {
        self.group_by.is_some()
    }

    /// Whether the history uses neither scheduled messages nor groups.
    #[must_use]
    pub fn is_basic(&self) -> bool {
        !self.has_schedules() && !self.has_groups()
    }

    /// Gives the messages of a new publish their delays, groups and sizes.
    pub(crate) fn assign(&self, ids: &mut [MessageId]) {
        if self.has_large_logs && !self.has_schedules() {
            for id in ids.iter_mut() {
                *id = id.with(0, 0, Random::new(id.0).chance(LARGE_LOG_PERCENT));
            }
        }
        let Some(first) = ids.first().filter(|_| !self.is_basic()) else { return };
        let mut random = Random::new(Random::new(self.seed).number() ^ first.0);
        let is_large = self.has_schedules() && random.chance(LARGE_PERCENT);
        for id in ids {
            let longest = if random.chance(10) { self.delay_ms_max } else { 100 };
            let is_scheduled = random.chance(self.scheduled_percent) || is_large;
            let delay_ms = if is_scheduled { random.between(1, longest) } else { 0 };
            let is_grouped = self.has_groups() && random.chance(90);
            let group = if is_grouped { random.between(1, self.groups) } else { 0 };
            *id = id.with(delay_ms as u16, group as u8, is_large);
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Workload { scheduled_percent, delay_ms_max, groups, .. } = self;
        let parts = [
            self.is_stream.then(|| "a stream".to_owned()),
            self.partition.map(|index| format!("partition {index}")),
            self.has_large_logs.then(|| "large logs".to_owned()),
            self.has_resends.then(|| "resends by message id".to_owned()),
            self.max_age_ms.map(|limit| format!("max_age {limit} ms")),
            self.has_schedules()
                .then(|| format!("{scheduled_percent}% scheduled for up to {delay_ms_max} ms")),
            self.group_by.as_ref().map(|group_by| format!("{groups} groups by {group_by}")),
            self.some_expire.then(|| "TTLs".to_owned()),
            self.max_length.map(|limit| format!("max_length {limit}")),
            self.max_bytes.map(|limit| format!("max_bytes {limit}")),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}
