//! Pipeline histories (`sim-soak --pipelines`): jobs pass through three stages of workers that take
//! steps, and each result must be stored once (guarantee G31).
//!
//! A simulated cluster has one queue, so a pipeline is four clusters of full brokers that run in
//! lockstep. The production forwarder carries each one's transfers to the next. Brokers are killed,
//! paused, cut off and drained, and workers are killed or lose their connections. In half of the
//! histories the two middle queues are short and refuse publishes, so that steps wait and time out.

mod checker;
mod forwarder;
mod job;
mod producer;
mod stage;
mod worker;

use self::checker::Checker;
use self::forwarder::Forwarding;
use self::producer::Producer;
use self::stage::Stage;
use self::worker::Worker;
use crate::random::Random;

/// The stages that have workers. One more queue holds the last stage's results.
const STAGES: usize = 3;
const WORKERS_PER_STAGE: usize = 2;

/// How often the clusters, the workers and the forwarders exchange their messages.
const ROUND_US: u64 = 1_000;
const FAULTS_US: u64 = 8_000_000;
/// The time allowed for recovery. A transfer waits 30 s for an answer that was lost.
const SETTLE_US: u64 = 90_000_000;

/// The rounds between two faults of a broker, and between two of a worker, on average.
const BROKER_FAULT_ROUNDS: u64 = 600;
const WORKER_FAULT_ROUNDS: u64 = 150;

/// What happened in a history in which the guarantee held.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The messages that the last queue has stored.
    pub results: u64,
    pub leader_changes: u64,
    pub workers_killed: u64,
    /// Unanswered steps whose worker still held the message after a reconnect.
    pub resent: u64,
    /// Unanswered steps that took effect.
    pub done_unanswered: u64,
    /// Steps that waited for a full target until their deadline.
    pub timed_out: u64,
}

/// Runs the history of `seed`.
///
/// # Panics
/// If the guarantee is violated, or the pipeline does not drain once the faults have ended.
#[must_use]
pub fn run_and_check(seed: u64) -> Outcome {
    let mut pipeline = Pipeline::new(seed);
    while pipeline.now_us < FAULTS_US {
        pipeline.inject_faults();
        pipeline.round();
    }
    pipeline.producer.stop();
    pipeline.stages.iter_mut().for_each(Stage::heal);
    while !pipeline.is_drained() {
        assert!(
            pipeline.now_us < FAULTS_US + SETTLE_US,
            "seed {seed}: the pipeline does not drain"
        );
        pipeline.round();
    }
    let epochs = pipeline.stages.iter().map(|stage| stage.epoch().0.saturating_sub(1)).sum();
    match pipeline.checker.finish(&pipeline.stages, pipeline.producer.confirmed()) {
        Ok(outcome) => Outcome { leader_changes: epochs, ..outcome },
        Err(what) => panic!("seed {seed}: guarantee G31 was violated: {what}"),
    }
}

struct Pipeline {
    random: Random,
    now_us: u64,
    stages: Vec<Stage>,
    /// From each stage to the next.
    forwardings: Vec<Forwarding>,
    workers: Vec<Worker>,
    producer: Producer,
    checker: Checker,
}

impl Pipeline {
    fn new(seed: u64) -> Pipeline {
        let mut random = Random::new(seed);
        let has_limits = seed % 2 == 1;
        let stage = |index: usize| {
            let is_limited = has_limits && (1..STAGES).contains(&index);
            let max_length = is_limited.then(|| random.between(5, 40));
            Stage::new(&mut random, max_length)
        };
        let stages = (0..=STAGES).map(stage).collect();
        Pipeline {
            random,
            now_us: 0,
            stages,
            forwardings: (0..STAGES).map(Forwarding::new).collect(),
            workers: (0..STAGES * WORKERS_PER_STAGE).map(|at| Worker::new(at % STAGES)).collect(),
            producer: Producer::default(),
            checker: Checker::default(),
        }
    }

    fn inject_faults(&mut self) {
        let random = &mut self.random;
        if random.one_in(BROKER_FAULT_ROUNDS) {
            let index = random.between(0, STAGES as u64) as usize;
            self.stages[index].inject_fault(random);
        }
        if random.one_in(WORKER_FAULT_ROUNDS) {
            let index = random.between(0, self.workers.len() as u64 - 1) as usize;
            let worker = &mut self.workers[index];
            worker.disconnect(&mut self.stages[worker.stage()]);
            if random.chance(50) {
                worker.forget_jobs();
                self.checker.outcome.workers_killed += 1;
            }
        }
    }

    fn round(&mut self) {
        self.now_us += ROUND_US;
        for stage in &mut self.stages {
            stage.run_until(self.now_us);
        }
        self.producer.turn(&mut self.random, self.now_us, &mut self.stages[0]);
        for worker in &mut self.workers {
            worker.turn(&mut self.random, &mut self.stages[worker.stage()], &mut self.checker);
        }
        for (index, forwarding) in self.forwardings.iter_mut().enumerate() {
            let (earlier, later) = self.stages.split_at_mut(index + 1);
            forwarding.turn(&mut self.random, self.now_us, &mut earlier[index], &mut later[0]);
        }
    }

    fn is_drained(&self) -> bool {
        self.producer.is_idle() && self.stages[..STAGES].iter().all(Stage::is_empty)
    }
}
