//! The schedule: which workloads a system runs, and in what order.
//!
//! A shared machine's speed drifts within minutes, so a ratio is most precise when a workload and
//! its baseline run back to back.

use crate::system::System;
use crate::workload::{ONE_KIB, WORKLOADS, Workload};

/// What classic queues run by default: the workloads in which one request waits for another.
const CLASSIC_WORKLOADS: [&str; 6] =
    ["quiet", "quiet-beside-bulk", "quiet-beside-200", "rpc", "poll", "200-handlers"];

/// What the command line selects.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'a> {
    pub systems: &'a [System],
    /// Run in this order, with any repeats. Empty means all workloads, with their baselines.
    pub workloads: &'a [Workload],
    /// Adds the baselines to `workloads`.
    pub baselines: bool,
}

impl Selection<'_> {
    /// The runs of one system's turn. A run of [`System::Files`] may be among them as a baseline.
    #[must_use]
    pub fn turn(&self, system: System) -> Vec<(System, Workload)> {
        let is_default = self.workloads.is_empty();
        let mut workloads = if is_default { WORKLOADS } else { self.workloads }.to_vec();
        workloads
            .retain(|it| it.runs_on(system) && !(is_default && it.skipped_on.contains(&system)));
        if is_default && system == System::RabbitMqClassic {
            workloads.retain(|it| CLASSIC_WORKLOADS.contains(&it.name));
        }
        let has_ratios = System::WITH_RATIOS.contains(&system) && (is_default || self.baselines);
        if has_ratios {
            workloads = with_baselines(&workloads);
        }
        let mut runs: Vec<_> = workloads.into_iter().map(|workload| (system, workload)).collect();
        if has_ratios
            && self.systems.contains(&System::Files)
            && let Some(at) = runs.iter().position(|(_, workload)| workload.name == ONE_KIB.name)
        {
            runs.insert(at + 1, (System::Files, ONE_KIB));
        }
        runs
    }
}

/// Puts a baseline next to each workload that lacks one. Two neighbours share a run between them.
fn with_baselines(workloads: &[Workload]) -> Vec<Workload> {
    let mut runs: Vec<Workload> = Vec::new();
    for (at, &workload) in workloads.iter().enumerate() {
        let next = workloads.get(at + 1);
        let is_adjacent = |name| runs.last().into_iter().chain(next).any(|it| it.name == name);
        let missing = workload.baseline.filter(|&name| !is_adjacent(name));
        match WORKLOADS.iter().find(|it| Some(it.name) == missing) {
            None => runs.push(workload),
            Some(&baseline) if next.is_some_and(|next| next.baseline == missing) => {
                runs.extend([workload, baseline]);
            }
            Some(&baseline) => runs.extend([baseline, workload]),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(system: System, workloads: &[&str], baselines: bool) -> Vec<&'static str> {
        let workloads: Vec<_> = workloads.iter().map(|it| Workload::named(it).unwrap()).collect();
        let turn = Selection { systems: &[system], workloads: &workloads, baselines }.turn(system);
        turn.iter().map(|(_, workload)| workload.name).collect()
    }

    #[test]
    fn a_full_run_has_every_workload_next_to_its_baseline() {
        for system in System::WITH_RATIOS {
            let turn = Selection { systems: &[System::Files], workloads: &[], baselines: false };
            let turn = turn.turn(system);
            let runs: Vec<_> = turn.iter().map(|(system, it)| (*system, it.name)).collect();
            let is_paired = |a, b| runs.windows(2).any(|pair| pair == [a, b] || pair == [b, a]);
            assert!(is_paired((system, "1k"), (System::Files, "1k")));
            for (_, workload) in &turn {
                let Some(baseline) = workload.baseline else { continue };
                assert!(is_paired((system, workload.name), (system, baseline)), "{workload}");
            }
        }
    }

    #[test]
    fn named_workloads_get_baselines_only_on_request() {
        let named = ["handler", "50-queues", "topic-new-keys"];
        assert_eq!(names(System::Bellwether, &named, false), named);
        assert_eq!(
            names(System::Bellwether, &named, true),
            ["handler", "1k", "50-queues", "topic-1-key", "topic-new-keys"]
        );
    }

    #[test]
    fn a_system_skips_the_workloads_that_it_cannot_run() {
        let named = ["handler", "fanout-10", "cold-start", "1024-queues"];
        assert_eq!(names(System::RabbitMq, &named, false), named[1..]);
        assert_eq!(names(System::Nats, &named, false), named[3..]);
        assert_eq!(names(System::RabbitMqClassic, &[], false), CLASSIC_WORKLOADS);
        assert_eq!(names(System::Files, &[], false), ["1k", "64k", "single", "half-speed"]);
    }
}
