//! Slow-broker detection, in a cluster of observers and judges that exchange probes.

use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::peer::{PeerDelay, StallReport};
use bellwether_replication::{Circumstances, Judge, Observer, SlownessLimits};

/// A broker's share of each round trip, and its sync, in milliseconds.
type Speed = (u32, u32);

const FAST: Speed = (0, 1);
const SLOW_DISK: Speed = (0, 200);
const BUSY: Speed = (80, 1);
const NOBODY: [usize; 0] = [];

struct Cluster {
    now: Instant,
    limits: SlownessLimits,
    brokers: [(Observer, Judge); 5],
    /// The queue states that change in each tenth of a second, and their sum.
    changing: u64,
    state_changes: u64,
}

impl Cluster {
    fn new() -> Cluster {
        let (threshold, probation) = (Duration::from_millis(20), Duration::from_secs(10));
        let limits = SlownessLimits { threshold, probation };
        Cluster {
            now: Instant::now(),
            limits,
            brokers: Default::default(),
            changing: 0,
            state_changes: 0,
        }
    }

    /// Three brokers in a rack each.
    fn in_three_racks() -> Cluster {
        let mut cluster = Cluster::new();
        for (broker, (observer, _)) in (0..3).zip(&mut cluster.brokers) {
            let others = (0..3).filter(|other| *other != broker).map(BrokerId);
            observer.set_distant_peers(&Vec::from_iter(others));
        }
        cluster
    }

    /// Runs the first `speeds.len()` brokers, and returns those that are then judged slow.
    fn run(&mut self, seconds: f64, speeds: &[Speed]) -> Vec<usize> {
        for _ in 0..(seconds * 10.0) as u32 {
            self.now += Duration::from_millis(100);
            self.state_changes += self.changing;
            for from in 0..speeds.len() {
                for to in (0..speeds.len()).filter(|to| *to != from) {
                    self.probe(from, to, speeds);
                }
                let other_is_slow = self.slow().iter().any(|slow| *slow != from);
                let peers = speeds.len() - 1;
                let state_changes = self.state_changes;
                let circumstances =
                    Circumstances { peers, other_is_slow, state_changes, ..Default::default() };
                self.brokers[from].1.poll(self.now, self.limits, circumstances);
            }
        }
        self.slow()
    }

    fn probe(&mut self, from: usize, to: usize, speeds: &[Speed]) {
        let round_trip_us = 100 + (speeds[from].0 + speeds[to].0) * 1_000;
        let (observer, peer) = (&mut self.brokers[from].0, BrokerId(to as u32));
        observer.record(self.now, peer, PeerDelay { round_trip_us, sync_us: speeds[to].1 * 1_000 });
        if let Some(comparison) = observer.compare(self.now, peer, speeds[from].1 * 1_000) {
            self.brokers[to].1.record(self.now, BrokerId(from as u32), comparison);
        }
    }

    fn slow(&self) -> Vec<usize> {
        (0..5).filter(|broker| self.brokers[*broker].1.evidence().is_some()).collect()
    }
}

#[test]
fn slow_disk_and_slow_links_are_named_with_their_evidence() {
    let mut cluster = Cluster::new();
    cluster.run(2.0, &[FAST; 5]);
    assert_eq!(cluster.run(3.0, &[SLOW_DISK, FAST, FAST, FAST, FAST]), [0]);
    let evidence = cluster.brokers[0].1.evidence();
    assert_eq!(evidence, Some("its syncs take 200 ms, against 1 ms on its peers"));
    assert_eq!(cluster.brokers[0].1.excess_delay(), Duration::from_millis(199));
    assert_eq!(cluster.run(3.0, &[SLOW_DISK, (50, 1), FAST, FAST, FAST]), [0, 1]);
    assert!(cluster.brokers[1].1.evidence().unwrap().contains("delays replies by 51 ms"));
}

#[test]
fn only_a_much_slower_minority_is_judged_slow() {
    for speeds in [
        &[SLOW_DISK; 3][..],
        &[(100, 1); 3],
        &[SLOW_DISK, SLOW_DISK, FAST],
        &[SLOW_DISK, SLOW_DISK, SLOW_DISK, FAST, FAST],
        &[SLOW_DISK, FAST],
        &[(10, 1), FAST, FAST],
        &[SLOW_DISK, (0, 100), (0, 100)],
    ] {
        assert_eq!(Cluster::new().run(30.0, speeds), NOBODY, "{speeds:?}");
    }
}

#[test]
fn distance_to_another_rack_is_no_slowness_up_to_its_limit() {
    assert_eq!(Cluster::in_three_racks().run(700.0, &[(100, 1), FAST, FAST]), NOBODY);
    assert_eq!(Cluster::in_three_racks().run(3.0, &[(130, 1), FAST, FAST]), [0]);
    assert_eq!(Cluster::new().run(3.0, &[(30, 1), FAST, FAST]), [0], "without racks");
}

#[test]
fn distant_broker_is_slow_if_its_disk_is_or_its_links_become_so() {
    assert_eq!(Cluster::in_three_racks().run(3.0, &[(60, 30), FAST, FAST]), [0]);
    let mut cluster = Cluster::in_three_racks();
    cluster.run(3.0, &[(20, 1), FAST, FAST]);
    assert_eq!(cluster.run(3.0, &[(60, 1), FAST, FAST]), [0]);
    assert_eq!(cluster.run(620.0, &[(60, 1), FAST, FAST]), NOBODY, "the longer route stays");
}

#[test]
fn occasional_pauses_cause_no_verdict() {
    let mut cluster = Cluster::new();
    for _ in 0..10 {
        cluster.run(0.3, &[(900, 900), FAST, FAST]);
        assert_eq!(cluster.run(3.0, &[FAST; 3]), NOBODY);
    }
}

#[test]
fn probation_doubles_with_each_relapse_up_to_a_limit_and_resets_after_long_service() {
    let mut cluster = Cluster::new();
    let probations = [10.0, 20.0, 40.0, 80.0, 160.0, 320.0, 600.0, 600.0, 10.0];
    for (relapse, probation) in probations.into_iter().enumerate() {
        cluster.run(if relapse == 8 { 601.0 } else { 1.0 }, &[FAST; 3]);
        cluster.run(30.0, &[SLOW_DISK, FAST, FAST]);
        assert_eq!(cluster.run(probation, &[FAST; 3]), [0], "relapse {relapse}");
        assert_eq!(cluster.run(1.5, &[FAST; 3]), NOBODY, "relapse {relapse}");
    }
}

#[test]
fn recovered_broker_returns_early_when_another_becomes_slow() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.run(3.0, &[SLOW_DISK, FAST, FAST]), [0]);
    assert_eq!(cluster.run(3.5, &[FAST, SLOW_DISK, FAST]), [1]);
}

#[test]
fn verdict_follows_the_brokers_speed_after_a_peer_has_died() {
    let mut cluster = Cluster::new();
    cluster.run(3.0, &[SLOW_DISK, FAST, FAST]);
    assert_eq!(cluster.run(30.0, &[SLOW_DISK, FAST]), [0]);
    assert_eq!(cluster.run(12.0, &[FAST; 2]), NOBODY);
}

#[test]
fn zero_threshold_ends_a_verdict_and_prevents_the_next() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.run(3.0, &[SLOW_DISK, FAST, FAST]), [0]);
    cluster.limits.threshold = Duration::ZERO;
    assert_eq!(cluster.run(0.1, &[SLOW_DISK, FAST, FAST]), NOBODY);
    assert_eq!(cluster.run(30.0, &[SLOW_DISK, FAST, FAST]), NOBODY);
}

/// Three brokers, of which the first has just been judged slow and hands over its queues.
fn cluster_in_handovers() -> Cluster {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.run(3.0, &[BUSY, FAST, FAST]), [0]);
    cluster.changing = 50;
    cluster
}

#[test]
fn broker_that_takes_over_is_judged_only_after_the_handovers() {
    let mut cluster = cluster_in_handovers();
    assert_eq!(cluster.run(8.0, &[FAST, BUSY, FAST]), [0]);
    assert_eq!(cluster.run(20.0, &[FAST, BUSY, FAST]), NOBODY);
    cluster.changing = 0;
    assert_eq!(cluster.run(7.0, &[FAST, BUSY, FAST]), [1]);
}

#[test]
fn handovers_excuse_no_disk_and_nothing_for_ever() {
    assert!(cluster_in_handovers().run(3.0, &[FAST, SLOW_DISK, FAST]).contains(&1));
    assert_eq!(cluster_in_handovers().run(140.0, &[FAST, BUSY, FAST]), [1]);
    let mut without_verdict = Cluster { changing: 50, ..Cluster::new() };
    assert_eq!(without_verdict.run(3.0, &[FAST, BUSY, FAST]), [1]);
}

#[test]
fn stalls_during_handovers_do_not_count_after_them() {
    let mut cluster = cluster_in_handovers();
    let report_stalls = |cluster: &mut Cluster, yours| {
        let report = StallReport { own_disk: 0, yours, others: 0 };
        for peer in [0, 2] {
            cluster.brokers[1].1.record_stalls(cluster.now, BrokerId(peer), report);
        }
        cluster.run(1.0, &[FAST; 3]).contains(&1)
    };
    assert!(!report_stalls(&mut cluster, 0));
    assert!(!report_stalls(&mut cluster, 4));
    cluster.changing = 0;
    for _ in 0..10 {
        assert!(!report_stalls(&mut cluster, 4));
    }
    assert!(report_stalls(&mut cluster, 7));
}
