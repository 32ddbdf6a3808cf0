//! Checks guarantee G31 against the committed logs of a drained pipeline, and against what its
//! workers were told.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{Enqueue, Record};
use bellwether_protocol::ids::Offset;

use super::Outcome;
use super::job::{Job, decode, results_of};
use super::stage::Stage;

#[derive(Default)]
pub(super) struct Checker {
    pub outcome: Outcome,
    last_id: u64,
    done: BTreeSet<u64>,
    not_done: BTreeSet<u64>,
}

/// What a queue has committed.
#[derive(Default)]
struct Log {
    jobs: BTreeMap<Offset, Job>,
    /// Its step records: the offsets that each acks, and its messages.
    steps: Vec<(Vec<Offset>, Vec<Job>)>,
}

impl Checker {
    /// A number for a step or a consumer. Each is higher than the last.
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn done(&mut self, step: u64) {
        self.done.insert(step);
    }

    pub fn not_done(&mut self, step: u64) {
        self.not_done.insert(step);
    }

    /// The producer has published the jobs from 1 to `jobs`.
    pub fn finish(self, stages: &[Stage], jobs: u64) -> Result<Outcome, String> {
        let logs: Vec<_> = stages.iter().map(Log::of).collect();
        let mut expected: Vec<u64> = (1..=jobs).collect();
        for (index, log) in logs.iter().enumerate() {
            log.check_stores_once(&expected).map_err(|what| format!("queue {index} {what}"))?;
            log.check_records_are_atomic(index)?;
            expected = expected.iter().flat_map(|id| results_of(index, *id)).collect();
        }
        for (index, pair) in logs.windows(2).enumerate() {
            let published = pair[0].steps.iter().flat_map(|(_, results)| results);
            if !published.eq(pair[1].jobs.values()) {
                return Err(format!("the results of stage {index} have arrived out of order"));
            }
        }
        let results = logs[1..].iter().flat_map(|log| log.jobs.values());
        let effective: BTreeSet<u64> = results.map(|job| job.step).collect();
        if let Some(step) = self.done.difference(&effective).next() {
            return Err(format!("step {step} was confirmed, but has no results"));
        }
        if let Some(step) = self.not_done.intersection(&effective).next() {
            return Err(format!("step {step} was reported as not done, but has results"));
        }
        Ok(Outcome {
            results: logs.last().map_or(0, |log| log.jobs.len() as u64),
            done_unanswered: effective.difference(&self.done).count() as u64,
            ..self.outcome
        })
    }
}

impl Log {
    fn of(stage: &Stage) -> Log {
        let mut log = Log::default();
        for batch in stage.committed() {
            let record = batch.record().expect("a committed record is valid");
            let Record::Enqueue(Enqueue { messages, steps, .. }) = record else { continue };
            let Some(steps) = steps else {
                log.jobs.extend((batch.base().0..).map(Offset).zip(decode(&messages)));
                continue;
            };
            let acked = steps.acked.iter().flat_map(|run| run.first.0..run.end.0).map(Offset);
            log.steps.push((acked.collect(), decode(&messages).collect()));
        }
        log
    }

    fn check_stores_once(&self, expected: &[u64]) -> Result<(), String> {
        let mut times: BTreeMap<u64, u32> = expected.iter().map(|id| (*id, 0)).collect();
        for job in self.jobs.values() {
            let stored = times.get_mut(&job.id);
            *stored.ok_or_else(|| format!("has message {}, which nobody made", job.id))? += 1;
        }
        match times.into_iter().find(|(_, times)| *times != 1) {
            Some((id, times)) => Err(format!("has stored message {id} {times} times")),
            None => Ok(()),
        }
    }

    /// A log may end after any record, so each must hold the results of exactly the jobs that it acks.
    fn check_records_are_atomic(&self, stage: usize) -> Result<(), String> {
        for (acked, results) in &self.steps {
            let jobs = acked.iter().filter_map(|offset| self.jobs.get(offset));
            let owed: BTreeSet<_> = jobs.flat_map(|job| results_of(stage, job.id)).collect();
            let held: BTreeSet<_> = results.iter().map(|job| job.id).collect();
            if owed != held {
                return Err(format!(
                    "a record of stage {stage} has the results {held:?}, but its acks owe {owed:?}"
                ));
            }
        }
        Ok(())
    }
}
