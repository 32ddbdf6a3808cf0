//! Coverage counters: the guards and faults that a history exercised. A guard that is never reached
//! is untested.
//!
//! Field and variant names here feed the digest, through the `Debug` form of [`crate::Outcome`].

use std::collections::BTreeMap;
use std::fmt;

use bellwether_coordinator::records::QueueState;
use bellwether_queue as queue;
use bellwether_replication as replication;
use bellwether_shard::shard;

use crate::guards::{Guard, Guards};

/// Declares an enum of counted events, each with a description.
macro_rules! counted {
    ($(#[$meta:meta])* $kind:ident { $($name:ident: $description:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $kind {
            $(#[doc = $description] $name,)*
        }

        impl $kind {
            pub const ALL: &'static [$kind] = &[$($kind::$name,)*];

            #[must_use]
            pub fn description(self) -> &'static str {
                match self {
                    $($kind::$name => $description,)*
                }
            }
        }
    };
}

counted! {
    /// A fault that the simulator injects.
    Fault {
        Killed: "processes killed",
        Stopped: "processes paused",
        Cut: "connections between two brokers cut",
        Frozen: "connections between two brokers frozen",
        OneWay: "connections that carry nothing in one direction",
        Isolated: "leaders isolated",
        SlowDisk: "disks slow",
        SlowLink: "connections slow",
        Disconnected: "brokers disconnected from the ensemble",
        Away: "ensemble outages",
        Expired: "sessions expired",
        WrongEvidence: "live brokers reported dead",
        DiskLost: "disks lost",
        DiskReverted: "disks that silently lost synced data",
        SyncFailed: "syncs failed",
        Stalled: "disks stalled",
        StalledLong: "disks stalled for longer than the limit",
        NearlyFull: "disks nearly full",
        Full: "disks full",
        BitsTurned: "logs corrupted, detected by a read",
        BitsTurnedUnseen: "logs corrupted, detected at the next start",
        InSyncLost: "in-sync sets lost",
        CopiesMoved: "replica moves",
    }
}

counted! {
    /// A consequence of a fault.
    Mishap {
        WritesLost: "unsynced writes lost",
        WritesTorn: "torn writes",
        DamageAtStart: "corruption detected at startup",
        DamageByRead: "corruption detected by a read",
        FramesLost: "frames lost",
        FramesOvertaken: "frames overtaken by later ones",
        FramesHeld: "frames held up in one direction only",
        ClientsLost: "clients that lost their connection",
        AnswersLost: "answers of the ensemble lost",
        RequestsLost: "requests to the ensemble lost",
        RequestsLate: "requests to the ensemble applied after their connection was lost",
        StaleReads: "stale reads",
        SnapshotsFailed: "snapshots that did not arrive",
        ClocksFast: "brokers with a fast clock",
        ClocksSlow: "brokers with a slow clock",
        ShrunkOut: "members removed from the ISR while their disk stalled",
    }
}

counted! {
    /// A feature that a history's committed log shows.
    Feature {
        Scheduled: "scheduled messages",
        Grouped: "messages behind an earlier one of their group",
        ScheduledAndGrouped: "both",
        Split: "a scheduled publish split into several records",
        SplitInterrupted: "a failover between the records of one publish",
        SetAside: "messages that a replica has set aside",
        ResendDropped: "a resend that its message id has identified",
        ReleasedEarly: "a release by an operator",
        Cancelled: "a cancellation by an operator",
        TrimmedByAge: "a stream's retention by age",
        TrimmedBySize: "a stream's retention by size",
        Overtaken: "a reader that retention overtook",
        ReaderResumed: "a reader that resumed under a new leader",
        FollowerRead: "a reader that a follower served",
        FollowerRewound: "a reader that a follower took back after an unclean election",
        CursorPassedOn: "a cursor that passed to another reader",
        PartitionHandedOver: "a member of a group that stepped down for another",
        SoughtByTime: "a reader that started at a time",
        SeveralDisksReverted: "an outage in which several disks lost synced data",
        ProvableLoss: "the election of a log that ends below the recorded offset",
        CompleteReplica: "a complete replica after an orderly shutdown",
        StartedAhead: "a start with the wall clock ahead",
        StartedBehind: "a start with the wall clock behind",
        SteppedAhead: "a wall clock that was set ahead",
        SteppedBack: "a wall clock that was set back",
        StoredWithoutClusterTime: "a leader that stored messages without a cluster time",
        ClockCorrected: "a corrected clock offset",
    }
}

/// Sums over a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub replication: BTreeMap<replication::Guard, u64>,
    pub queue: BTreeMap<queue::Guard, u64>,
    /// Guards of the plain broker: see [`crate::guards`].
    pub shell: Guards,
    /// Guards of the production shard, which only full brokers run.
    pub shards: BTreeMap<shard::Guard, u64>,
    pub faults: BTreeMap<Fault, u64>,
    pub mishaps: BTreeMap<Mishap, u64>,
    /// The number of histories that used each feature.
    pub features: BTreeMap<Feature, u64>,
    /// Client requests that reached a broker.
    pub operations: u64,
    /// Epochs that had a leader, excluding the first.
    pub leader_changes: u64,
    /// Elections by trigger.
    pub elections: BTreeMap<String, u64>,
}

impl Counts {
    pub fn guarded(&mut self, guard: Guard) {
        self.shell.held(guard);
    }

    /// Adds the guard counters taken from a replica's state machines.
    pub fn machines(&mut self, replication: &replication::Guards, queue: &queue::Guards) {
        add(&mut self.replication, replication::Guard::ALL, |guard| replication.times(guard));
        add(&mut self.queue, queue::Guard::ALL, |guard| queue.times(guard));
    }

    /// Adds the guard counters taken from a full broker's shard.
    pub fn shards(&mut self, guards: &shard::Guards) {
        add(&mut self.shards, shard::Guard::ALL, |guard| guards.times(guard));
    }

    pub fn fault(&mut self, fault: Fault) {
        *self.faults.entry(fault).or_default() += 1;
    }

    pub fn mishap(&mut self, mishap: Mishap) {
        self.mishaps(mishap, 1);
    }

    pub fn mishaps(&mut self, mishap: Mishap, times: u64) {
        *self.mishaps.entry(mishap).or_default() += times;
    }

    /// The total number of injected faults.
    #[must_use]
    pub fn faults(&self) -> u64 {
        self.faults.values().sum()
    }

    /// Counts the election, if the change from `before` to `now` is one.
    pub fn written(&mut self, before: &QueueState, now: &QueueState) {
        let election = now.history.elections.last().filter(|_| now.epoch > before.epoch);
        if let Some(election) = election {
            *self.elections.entry(election.trigger.as_str().to_owned()).or_default() += 1;
        }
    }

    /// Adds the counts of another history.
    pub fn add(&mut self, other: &Counts) {
        add_all(&mut self.replication, &other.replication);
        add_all(&mut self.queue, &other.queue);
        self.shell.add(&other.shell);
        add_all(&mut self.shards, &other.shards);
        add_all(&mut self.faults, &other.faults);
        add_all(&mut self.mishaps, &other.mishaps);
        add_all(&mut self.features, &other.features);
        self.operations += other.operations;
        self.leader_changes += other.leader_changes;
        add_all(&mut self.elections, &other.elections);
    }

    /// The names of all guards that fired, and of all faults and consequences that occurred.
    pub fn reached(&self) -> impl Iterator<Item = String> + '_ {
        let guards = self.guards().chain(self.guards_of_shards());
        let guards = guards.filter(|(.., times)| *times > 0).map(|(name, ..)| name);
        let faults = self.faults.keys().map(|fault| format!("{fault:?}"));
        let mishaps = self.mishaps.iter().filter(|(_, times)| **times > 0);
        let features = self.features.keys().map(|feature| format!("{feature:?}"));
        guards.chain(faults).chain(features).chain(mishaps.map(|(mishap, _)| format!("{mishap:?}")))
    }

    /// Each guard's name, rule and number of firings.
    pub fn guards(&self) -> impl Iterator<Item = (String, &'static str, u64)> + '_ {
        let replication = replication::Guard::ALL.iter().map(|guard| {
            let times = self.replication.get(guard).copied().unwrap_or_default();
            (format!("replication {guard:?}"), guard.rule(), times)
        });
        let queue = queue::Guard::ALL.iter().map(|guard| {
            let times = self.queue.get(guard).copied().unwrap_or_default();
            (format!("queue {guard:?}"), guard.rule(), times)
        });
        let shell = Guard::ALL
            .iter()
            .map(|guard| (format!("shell {guard:?}"), guard.rule(), self.shell.times(*guard)));
        replication.chain(queue).chain(shell)
    }

    /// Like [`Counts::guards`], for the production shard.
    pub fn guards_of_shards(&self) -> impl Iterator<Item = (String, &'static str, u64)> + '_ {
        shard::Guard::ALL.iter().map(|guard| {
            let times = self.shards.get(guard).copied().unwrap_or_default();
            (format!("shard {guard:?}"), guard.rule(), times)
        })
    }
}

fn add<G: Copy + Ord>(sums: &mut BTreeMap<G, u64>, all: &[G], times: impl Fn(G) -> u64) {
    for guard in all {
        let times = times(*guard);
        if times > 0 {
            *sums.entry(*guard).or_default() += times;
        }
    }
}

fn add_all<K: Clone + Ord>(sums: &mut BTreeMap<K, u64>, more: &BTreeMap<K, u64>) {
    for (key, times) in more {
        *sums.entry(key.clone()).or_default() += times;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of_shards = self.guards_of_shards().filter(|_| !self.shards.is_empty());
        writeln!(f, "Guards, and how often each fired:")?;
        for (name, rule, times) in self.guards().chain(of_shards) {
            let elsewhere = crate::guards::elsewhere(&name)
                .map_or(String::new(), |tests| format!(" ({tests})"));
            let mark = match (times, elsewhere.is_empty()) {
                (0, true) if !self.shards.is_empty() && !name.starts_with("shard ") => {
                    "with plain brokers"
                }
                (0, true) => "NEVER",
                (0, false) => "elsewhere",
                _ => "",
            };
            writeln!(f, "{times:>12}  {name:<44} {rule}{elsewhere} {mark}")?;
        }
        writeln!(f, "Faults:")?;
        for fault in Fault::ALL {
            let times = self.faults.get(fault).copied().unwrap_or_default();
            writeln!(f, "{times:>12}  {}", fault.description())?;
        }
        writeln!(f, "Consequences:")?;
        for mishap in Mishap::ALL {
            let times = self.mishaps.get(mishap).copied().unwrap_or_default();
            writeln!(f, "{times:>12}  {}", mishap.description())?;
        }
        writeln!(f, "Histories with:")?;
        for feature in Feature::ALL {
            let histories = self.features.get(feature).copied().unwrap_or_default();
            writeln!(f, "{histories:>12}  {}", feature.description())?;
        }
        write!(f, "Elections:")?;
        self.elections.iter().try_for_each(|(trigger, times)| write!(f, " {trigger} {times}"))
    }
}
