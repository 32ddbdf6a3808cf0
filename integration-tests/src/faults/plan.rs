//! Faults drawn from a seed: the same seed gives the same faults in the same order.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::{Fault, FaultKind, Injection, PROGRESS_WITHIN, Target};

/// The number of attempts to draw a compatible second fault. With few kinds, none may exist.
const TRIES: usize = 30;

/// A fault of this length shows whether queues make progress while it lasts.
const LONG: Duration = PROGRESS_WITHIN.saturating_add(Duration::from_secs(2));

/// The share of long faults, among those that spare a majority.
const LONG_SHARE: f64 = 0.2;

/// An endless plan.
#[derive(Debug)]
pub struct Plan {
    random: StdRng,
    kinds: Vec<FaultKind>,
    /// The kinds that must still run before any repeats.
    deck: Vec<FaultKind>,
    brokers: usize,
    servers: usize,
}

impl Plan {
    /// A plan of these kinds, for `brokers` brokers and `servers` ZooKeeper servers.
    ///
    /// # Panics
    /// If there are no kinds, brokers or servers.
    #[must_use]
    pub fn new(seed: u64, kinds: &[FaultKind], brokers: usize, servers: usize) -> Plan {
        assert!(!kinds.is_empty() && brokers > 0 && servers > 0, "nothing to draw faults from");
        Plan {
            random: StdRng::seed_from_u64(seed),
            kinds: kinds.to_vec(),
            deck: Vec::new(),
            brokers,
            servers,
        }
    }

    /// The kinds that `combo` draws from: the requested lasting kinds, or all lasting kinds if none
    /// was requested.
    fn combo_kinds(&self) -> Vec<FaultKind> {
        let lasting = |kinds: &[FaultKind]| -> Vec<FaultKind> {
            kinds.iter().copied().filter(|kind| kind.lasts()).collect()
        };
        let asked = lasting(&self.kinds);
        if asked.is_empty() { lasting(&FaultKind::ALL) } else { asked }
    }

    fn injection(&mut self, kind: FaultKind) -> Injection {
        let among = match kind.target() {
            Target::Server => self.servers,
            Target::Broker | Target::Brokers | Target::Ensemble => self.brokers,
        };
        Injection { kind, victim: self.random.random_range(0..among), draw: self.random.random() }
    }

    /// Draws two lasting faults that together stay within the guarantees.
    fn draw_combo(&mut self) -> (Injection, Option<Injection>) {
        let kinds = self.combo_kinds();
        let first = *kinds.choose(&mut self.random).expect("some kinds last");
        let first = self.injection(first);
        for _ in 0..TRIES {
            let second = *kinds.choose(&mut self.random).expect("some kinds last");
            let second = self.injection(second);
            if may_coincide(first, second) {
                return (first, Some(second));
            }
        }
        (first, None)
    }

    /// Sometimes draws an overlapping fault that leaves disks intact and targets another process.
    fn meanwhile(&mut self, first: Injection) -> Option<Injection> {
        let simple = |kind: &FaultKind| {
            matches!(kind, FaultKind::Kill | FaultKind::Pause | FaultKind::ZkKill)
        };
        let alone = !(first.kind.lasts() || first.kind == FaultKind::Drain);
        if alone || self.random.random_bool(0.7) {
            return None;
        }
        let kinds: Vec<FaultKind> = self.kinds.iter().copied().filter(simple).collect();
        let second = *kinds.choose(&mut self.random)?;
        let second = self.injection(second);
        may_coincide(first, second).then_some(second)
    }

    fn lasts(&mut self, kind: FaultKind) -> Duration {
        let range = match kind {
            // Restart half of the time during the election, and otherwise around or after session
            // expiry.
            FaultKind::Kill | FaultKind::Term if self.random.random_bool(0.5) => 0..=250,
            FaultKind::Kill | FaultKind::Term => 1_000..=5_000,
            // The range spans the lease, the lag limit and the session timeout.
            FaultKind::Pause => 200..=5_000,
            FaultKind::ZkKill => 500..=5_000,
            FaultKind::UncleanStream => 0..=0,
            FaultKind::ZkAll => 2_000..=12_000,
            // Confirms that waited for the whole fault would exceed their limit of 4 s.
            FaultKind::ZkStaggered | FaultKind::ZkCut | FaultKind::ZkSlow => 5_000..=12_000,
            FaultKind::ZkWipe | FaultKind::ZkRollback | FaultKind::ZkReturn => 0..=4_000,
            FaultKind::RestartAll | FaultKind::PowerLoss => 0..=1_500,
            FaultKind::RollingRestart | FaultKind::Membership | FaultKind::DiskBacklog => 0..=3_000,
            FaultKind::Wipe | FaultKind::Corrupt | FaultKind::CorruptLive => 0..=3_000,
            // The data to lose is written for this long. The journal records its end every second.
            FaultKind::Files(_) | FaultKind::FilesAllDown(_) => 200..=3_000,
            // A killed broker returns before or after its moves are cancelled.
            FaultKind::Scale => 0..=12_000,
            // Some drains are cancelled before they finish.
            FaultKind::Drain => 500..=12_000,
            // The range spans the lag limit, the session timeout and the stall after which leaders
            // resign.
            FaultKind::DiskSlow => 200..=7_000,
            FaultKind::FsyncError => 500..=5_000,
            FaultKind::DiskFull => 1_000..=10_000,
            // The range spans the lease, the lag limit, the session timeout and the dead-connection
            // timeout.
            FaultKind::Partition => 200..=12_000,
            FaultKind::SlowLink => 1_000..=8_000,
            FaultKind::ClockJump => 500..=6_000,
            // The broker has time to regain its leaderships.
            FaultKind::WrongClock => 4_000..=10_000,
            // The peers need about 2.5 s for their verdict.
            FaultKind::DegradedDisk | FaultKind::DegradedCpu | FaultKind::DegradedLinks => {
                4_000..=12_000
            }
            // The peers need three stalls for their verdict.
            FaultKind::Stutter => 7_000..=14_000,
            FaultKind::BlackHole | FaultKind::HungReads => return LONG,
            FaultKind::Starve => 2_000..=12_000,
            // The site stays away for this long after confirms have resumed.
            FaultKind::SiteLoss | FaultKind::SiteCut => 0..=8_000,
            FaultKind::Combo => 500..=8_000,
        };
        Duration::from_millis(self.random.random_range(range))
    }
}

impl Iterator for Plan {
    type Item = Fault;

    fn next(&mut self) -> Option<Fault> {
        if self.deck.is_empty() {
            self.deck.clone_from(&self.kinds);
            self.deck.shuffle(&mut self.random);
        }
        let kind = self.deck.pop()?;
        // Some faults start before the cluster has fully recovered from the previous one.
        let after = if self.random.random_bool(0.3) { 0..=400 } else { 1_000..=4_000 };
        let after = Duration::from_millis(self.random.random_range(after));
        let mut lasts = self.lasts(kind);
        let (first, meanwhile) = if kind == FaultKind::Combo {
            self.draw_combo()
        } else {
            let first = self.injection(kind);
            (first, self.meanwhile(first))
        };
        if kind.spares_a_majority() && meanwhile.is_none() && self.random.random_bool(LONG_SHARE) {
            lasts = LONG;
        }
        Some(Fault { after, first, lasts, meanwhile })
    }
}

/// Whether two faults can run at once within the guarantees: they must target different processes
/// and lose at most one disk. G1 tolerates fewer than `min_isr` lost disks, which is one of three
/// replicas.
fn may_coincide(first: Injection, second: Injection) -> bool {
    let simple = matches!(first.kind, FaultKind::Kill | FaultKind::Pause | FaultKind::ZkKill);
    if first.kind == second.kind && !simple {
        // Healing one of the two would heal the other too.
        return false;
    }
    let of_ensemble =
        |injection: Injection| matches!(injection.kind.target(), Target::Server | Target::Ensemble);
    let same_process = of_ensemble(first) == of_ensemble(second)
        && (first.victim == second.victim
            || first.kind == FaultKind::ZkAll
            || second.kind == FaultKind::ZkAll);
    let clash = same_process && occupies_a_process(first.kind) && occupies_a_process(second.kind);
    let two_disks = first.kind.loses_disk() && second.kind.loses_disk();
    // G18 covers only a minority of wrong clocks.
    let two_clocks = first.kind.sets_a_clock() && second.kind.sets_a_clock();
    !(clash || two_disks || two_clocks)
}

fn occupies_a_process(kind: FaultKind) -> bool {
    !matches!(
        kind,
        FaultKind::Partition
            | FaultKind::SlowLink
            | FaultKind::DegradedLinks
            | FaultKind::BlackHole
            | FaultKind::Starve
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_faults_again() {
        let plan = |seed| Plan::new(seed, &FaultKind::ALL, 3, 3).take(50).collect::<Vec<_>>();
        assert_eq!(plan(7), plan(7));
        assert_ne!(plan(7), plan(8));
    }

    #[test]
    fn plan_draws_exactly_the_requested_kinds() {
        let kinds = [FaultKind::Kill, FaultKind::Wipe];
        let drawn: Vec<Fault> = Plan::new(1, &kinds, 3, 3).take(100).collect();
        assert!(kinds.iter().all(|kind| drawn.iter().any(|fault| fault.first.kind == *kind)));
        assert!(
            drawn
                .iter()
                .flat_map(Fault::injections)
                .all(|injection| { kinds.contains(&injection.kind) && injection.victim < 3 })
        );
    }

    /// A run has time for few more faults than there are kinds. Independent draws would miss a
    /// third of the kinds.
    #[test]
    fn every_kind_runs_before_any_repeats() {
        let kinds: Vec<_> =
            FaultKind::ALL.into_iter().filter(|kind| *kind != FaultKind::Combo).collect();
        let drawn: Vec<_> = Plan::new(1, &kinds, 3, 3)
            .take(3 * kinds.len())
            .map(|fault| fault.first.kind)
            .collect();
        for round in drawn.chunks(kinds.len()) {
            assert!(kinds.iter().all(|kind| round.contains(kind)), "{round:?}");
        }
    }

    fn two_at_once() -> Vec<(Injection, Injection)> {
        Plan::new(3, &FaultKind::ALL, 3, 3)
            .take(3_000)
            .filter_map(|fault| Some((fault.first, fault.meanwhile?)))
            .collect()
    }

    #[test]
    fn overlapping_faults_never_target_the_same_process() {
        let both = two_at_once();
        assert!(both.len() > 100);
        for (first, second) in both {
            let apart = (first.kind.target() == Target::Broker || first.kind == FaultKind::Drain)
                != (second.kind.target() == Target::Broker)
                || first.victim != second.victim
                || !occupies_a_process(first.kind)
                || !occupies_a_process(second.kind);
            assert!(apart, "{first} + {second}");
        }
    }

    #[test]
    fn two_disks_are_never_lost_at_once() {
        let both = two_at_once();
        let disks = |(first, second): &(Injection, Injection)| {
            usize::from(first.kind.loses_disk()) + usize::from(second.kind.loses_disk())
        };
        assert!(
            both.iter().any(|both| disks(both) == 1),
            "no disk fault was drawn together with another fault"
        );
        assert!(both.iter().all(|both| disks(both) < 2));
    }

    #[test]
    fn two_clocks_are_never_wrong_at_once() {
        let kinds =
            [FaultKind::ClockJump, FaultKind::WrongClock, FaultKind::Kill, FaultKind::Combo];
        let clocks = |fault: Fault| fault.injections().filter(|it| it.kind.sets_a_clock()).count();
        assert_eq!(Plan::new(1, &kinds, 3, 3).take(500).map(clocks).max(), Some(1));
    }

    #[test]
    fn combo_alone_draws_two_from_every_kind_that_lasts() {
        let drawn: Vec<Fault> = Plan::new(5, &[FaultKind::Combo], 3, 3).take(500).collect();
        assert!(drawn.iter().all(|fault| fault.meanwhile.is_some()));
        for kind in FaultKind::ALL.into_iter().filter(|kind| kind.lasts()) {
            assert!(
                drawn.iter().flat_map(Fault::injections).any(|injection| injection.kind == kind),
                "{kind}"
            );
        }
    }
}
