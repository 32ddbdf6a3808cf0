//! Stall detection, in a cluster of three stall watches and judges that exchange reports.

use std::time::{Duration, Instant};

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Incarnation};
use bellwether_protocol::peer::{DelayComparison, PeerDelay};
use bellwether_replication::{
    Circumstances, DiskWaits, Judge, SlownessLimits, StallWatch, WatchedPeer,
};

const POLL_MS: u64 = 100;
const BROKERS: usize = 3;
const FAULTY: usize = 0;
const NOBODY: [usize; 0] = [];
const LIMITS: SlownessLimits =
    SlownessLimits { threshold: Duration::from_millis(20), probation: Duration::from_secs(10) };

/// What a broker does at one moment.
#[derive(Clone, Copy, PartialEq)]
enum State {
    Healthy,
    Frozen,
    /// Nothing that it sends arrives.
    Mute,
    SyncBlocked,
    ReadsBlocked,
}

/// A broker is in `state` for `for_ms` of every `every_ms`, starting at `from_ms`.
#[derive(Clone, Copy)]
struct Rhythm {
    state: State,
    for_ms: u64,
    every_ms: u64,
    from_ms: u64,
}

const HEALTHY: Rhythm = Rhythm { state: State::Healthy, for_ms: 0, every_ms: 1, from_ms: 0 };
const STUTTER: Rhythm = Rhythm { state: State::Frozen, for_ms: 800, every_ms: 3_000, from_ms: 0 };
/// Each connection carries its handshake, and then stalls until it times out.
const BLACK_HOLE: Rhythm =
    Rhythm { state: State::Mute, for_ms: 1_200, every_ms: 1_300, from_ms: 0 };
const HUNG_READS: Rhythm = Rhythm { state: State::ReadsBlocked, for_ms: 1, ..HEALTHY };

impl Rhythm {
    fn state_at(self, ms: u64) -> State {
        let is_faulty = ms >= self.from_ms && (ms - self.from_ms) % self.every_ms < self.for_ms;
        if is_faulty { self.state } else { State::Healthy }
    }
}

#[derive(Default)]
struct Broker {
    stalls: StallWatch,
    judge: Judge,
}

struct Cluster {
    now: Instant,
    brokers: [Broker; BROKERS],
}

impl Cluster {
    fn new() -> Cluster {
        let mut cluster = Cluster { now: Instant::now(), brokers: Default::default() };
        cluster.run(1, [HEALTHY; BROKERS]);
        cluster
    }

    /// Returns the brokers that are judged slow afterwards.
    fn run(&mut self, seconds: u64, rhythms: [Rhythm; BROKERS]) -> Vec<usize> {
        for ms in (0..seconds * 1_000).step_by(POLL_MS as usize) {
            self.now += Duration::from_millis(POLL_MS);
            let states = rhythms.map(|rhythm| rhythm.state_at(ms));
            for me in (0..BROKERS).filter(|me| states[*me] != State::Frozen) {
                self.poll(me, states);
            }
        }
        self.slow()
    }

    fn run_with_one(&mut self, seconds: u64, rhythm: Rhythm) -> Vec<usize> {
        self.run(seconds, [rhythm, HEALTHY, HEALTHY])
    }

    fn poll(&mut self, me: usize, states: [State; BROKERS]) {
        let slow = self.slow();
        let peers = (0..BROKERS).filter(|peer| *peer != me);
        let watched: Vec<WatchedPeer> = (peers.clone())
            .map(|peer| WatchedPeer { incarnation: life(peer), is_slow: slow.contains(&peer) })
            .collect();
        self.brokers[me].stalls.set_peers(&watched);
        for peer in peers.filter(|peer| !matches!(states[*peer], State::Frozen | State::Mute)) {
            self.receive(me, peer, states[me] != State::Mute);
        }
        let wait =
            |state| if states[me] == state { Duration::from_secs(1) } else { Duration::ZERO };
        let disk = DiskWaits { sync: wait(State::SyncBlocked), reads: wait(State::ReadsBlocked) };
        let Broker { stalls, judge } = &mut self.brokers[me];
        stalls.poll(self.now, LIMITS.threshold, disk);
        let circumstances = Circumstances {
            state_changes: 0,
            peers: BROKERS - 1,
            other_is_slow: slow.iter().any(|slow| *slow != me),
            stall_cause: stalls.cause(self.now),
        };
        judge.poll(self.now, LIMITS, circumstances);
    }

    fn receive(&mut self, me: usize, peer: usize, has_replied: bool) {
        let report = self.brokers[peer].stalls.report(self.now, life(me));
        let Broker { stalls, judge } = &mut self.brokers[me];
        stalls.record_data(life(peer));
        if has_replied {
            stalls.record_reply(life(peer));
        }
        stalls.record_disk_stalls(self.now, life(peer), report.own_disk);
        judge.record_stalls(self.now, life(peer).broker, report);
        let fast = PeerDelay { round_trip_us: 100, sync_us: 100 };
        judge.record(self.now, life(peer).broker, DelayComparison { yours: fast, others: fast });
    }

    fn slow(&self) -> Vec<usize> {
        (0..BROKERS).filter(|broker| self.brokers[*broker].judge.evidence().is_some()).collect()
    }
}

fn life(broker: usize) -> BrokerIncarnation {
    BrokerIncarnation { broker: BrokerId(broker as u32), incarnation: Incarnation(1) }
}

#[test]
fn third_stall_brings_a_verdict_that_names_its_cause() {
    let stalling_syncs = Rhythm { state: State::SyncBlocked, ..STUTTER };
    for (rhythm, seconds, cause) in [
        (STUTTER, 8, "its process froze 3 times within 30 s, against 0 stalls on its peers"),
        (stalling_syncs, 8, "its disk's syncs stalled 3 times"),
        (HUNG_READS, 3, "its disk's reads stalled 3 times"),
        (BLACK_HOLE, 4, "its network stopped carrying data 3 times"),
    ] {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.run_with_one(seconds, rhythm), [FAULTY], "{cause}");
        let evidence = cluster.brokers[FAULTY].judge.evidence().unwrap();
        assert!(evidence.starts_with(cause), "{evidence}");
    }
}

#[test]
fn short_rare_or_single_stalls_cause_no_verdict() {
    let short = Rhythm { for_ms: 400, every_ms: 1_000, ..STUTTER };
    let rare = Rhythm { every_ms: 16_000, ..STUTTER };
    let single = Rhythm { for_ms: 20_000, every_ms: 100_000, ..STUTTER };
    for rhythm in [short, rare, single] {
        let mut cluster = Cluster::new();
        cluster.run_with_one(80, rhythm);
        let probation = cluster.brokers[FAULTY].judge.probation(LIMITS.probation);
        assert_eq!(probation, Duration::ZERO, "every {} ms", rhythm.every_ms);
    }
}

#[test]
fn stalls_that_all_brokers_share_cause_no_verdict() {
    for state in [State::Frozen, State::SyncBlocked] {
        for stagger_ms in [0, 1_000] {
            let rhythms = [0, 1, 2].map(|at| Rhythm { state, from_ms: at * stagger_ms, ..STUTTER });
            let mut cluster = Cluster::new();
            for _ in 0..20 {
                assert_eq!(cluster.run(3, rhythms), NOBODY, "staggered by {stagger_ms} ms");
            }
        }
    }
}

/// The pause between two stalls is longer than the probation.
#[test]
fn probation_begins_only_after_the_stalls_have_ended() {
    let every_14_s = Rhythm { every_ms: 14_000, ..STUTTER };
    let mut cluster = Cluster::new();
    cluster.run_with_one(28, every_14_s);
    for _ in 0..10 {
        assert_eq!(cluster.run_with_one(14, every_14_s), [FAULTY]);
    }
    assert_eq!(cluster.brokers[FAULTY].judge.probation(LIMITS.probation), LIMITS.probation);
    // The last three stalls took 28 s, 13 s have passed since, and the probation takes 10 s.
    assert_eq!(cluster.run_with_one(23, HEALTHY), [FAULTY]);
    assert_eq!(cluster.run_with_one(3, HEALTHY), NOBODY);
}

#[test]
fn earlier_verdict_neither_shields_another_broker_nor_counts_again() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.run_with_one(15, HUNG_READS), [FAULTY]);
    assert_eq!(cluster.run(9, [HEALTHY, STUTTER, HEALTHY]), [1]);
    assert_eq!(cluster.run_with_one(2, STUTTER), [1]);
}

#[test]
fn silent_peer_is_given_up_only_once_it_is_judged_slow() {
    let mute = Rhythm { for_ms: 2_000, every_ms: 2_000, ..BLACK_HOLE };
    let mut cluster = Cluster::new();
    cluster.run_with_one(1, mute);
    assert_eq!(cluster.brokers[1].stalls.stalled_slow_peers(cluster.now), []);
    cluster.run_with_one(5, BLACK_HOLE);
    cluster.run_with_one(1, mute);
    assert_eq!(cluster.brokers[1].stalls.stalled_slow_peers(cluster.now), [life(FAULTY)]);
    cluster.run_with_one(1, HEALTHY);
    assert_eq!(cluster.brokers[1].stalls.stalled_slow_peers(cluster.now), []);
}

#[test]
fn peer_whose_reads_hang_is_given_up_after_it_had_time_to_hand_over() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.run_with_one(4, HUNG_READS), [FAULTY]);
    assert_eq!(cluster.brokers[1].stalls.stalled_slow_peers(cluster.now), []);
    cluster.run_with_one(3, HUNG_READS);
    assert_eq!(cluster.brokers[1].stalls.stalled_slow_peers(cluster.now), [life(FAULTY)]);
}

#[test]
fn shared_stalls_cause_no_verdict_while_they_age() {
    let shared = Rhythm { state: State::SyncBlocked, every_ms: 14_000, ..STUTTER };
    let mut cluster = Cluster::new();
    cluster.run(29, [shared; BROKERS]);
    for _ in 0..40 {
        assert_eq!(cluster.run(1, [HEALTHY; BROKERS]), NOBODY);
    }
}
