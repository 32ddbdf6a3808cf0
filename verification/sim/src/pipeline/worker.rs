//! A pipeline's worker. It follows the protocol's rules for steps: after a reconnect it claims its
//! jobs, and sends a step again only for those that it still holds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_log::StepAddress;
use bellwether_protocol::client::{
    Claim, ConsumerAttached, ConsumerHistory, ConsumerTerms, DeliveredRun, RequeueCause, Settlement,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_queue::merged;
use bellwether_shard::shard::input::{
    AttachConsumer, ConsumerKey, ConsumerSettle, ConsumerSink, Lease, ShardInput,
};
use bellwether_shard::shard::step::{StepInput, StepMessages};
use bellwether_telemetry::metrics::Metrics;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::checker::Checker;
use super::forwarder::NEXT_QUEUE;
use super::job::{decode, encode, results_of};
use super::stage::{ProcessId, Stage};
use crate::process::QUEUE;
use crate::random::Random;

const PREFETCH: u32 = 12;
const STEP_TIMEOUT: Duration = Duration::from_millis(200);
/// The rounds until a worker reconnects, and until it notices a new leader, on average.
const RECONNECT_ROUNDS: u64 = 20;
const STALE_ROUNDS: u64 = 200;

enum Event {
    Attached(ConsumerAttached),
    Delivered(Vec<DeliveredRun>),
    Settled { up_to: u64 },
    Failed { number: u64, error: ErrorBody },
    Closed,
}

/// Passes deliveries on without their lease, so a deposed leader's deliveries arrive too.
#[derive(Default)]
struct Sink(Mutex<Vec<Event>>);

impl ConsumerSink for Sink {
    fn attached(&self, attached: ConsumerAttached) {
        self.0.lock().push(Event::Attached(attached));
    }

    fn deliver(&self, _: Epoch, _: Lease, runs: Vec<DeliveredRun>) -> bool {
        self.0.lock().push(Event::Delivered(runs));
        true
    }

    fn settled(&self, up_to: u64) {
        self.0.lock().push(Event::Settled { up_to });
    }

    fn settle_failed(&self, number: u64, error: ErrorBody) {
        self.0.lock().push(Event::Failed { number, error });
    }

    fn closed(&self, _: ErrorBody) {
        self.0.lock().push(Event::Closed);
    }
}

struct Connection {
    broker: ProcessId,
    key: ConsumerKey,
    sink: Arc<Sink>,
    reply: Option<oneshot::Receiver<Result<(), ErrorBody>>>,
    is_attached: bool,
    /// The job of each step that awaits its answer, by its number, which is the step's id.
    open: BTreeMap<u64, Offset>,
}

struct HeldJob {
    id: u64,
    /// The step that was sent for it.
    step: Option<u64>,
}

pub(super) struct Worker {
    stage: usize,
    connection: Option<Connection>,
    /// The epoch in which it holds its jobs.
    epoch: Epoch,
    jobs: BTreeMap<Offset, HeldJob>,
    metrics: Arc<Metrics>,
}

impl Worker {
    pub fn new(stage: usize) -> Worker {
        let metrics = Arc::default();
        Worker { stage, connection: None, epoch: Epoch(0), jobs: BTreeMap::new(), metrics }
    }

    pub fn stage(&self) -> usize {
        self.stage
    }

    /// The answers that it has not read are lost.
    pub fn disconnect(&mut self, stage: &mut Stage) {
        if let Some(Connection { broker, key, .. }) = self.connection.take() {
            stage.post(broker, ShardInput::Detach { queue: QUEUE, consumer: key });
        }
    }

    /// What a restart of the worker's process does.
    pub fn forget_jobs(&mut self) {
        self.jobs.clear();
    }

    pub fn turn(&mut self, random: &mut Random, stage: &mut Stage, checker: &mut Checker) {
        let Some(connection) = &mut self.connection else {
            if random.one_in(RECONNECT_ROUNDS) {
                self.attach(stage, ConsumerKey(checker.next_id()));
            }
            return;
        };
        let answer = connection.reply.as_mut().map(oneshot::Receiver::try_recv);
        if let Some(Ok(_)) = answer {
            connection.reply = None;
        }
        let is_refused = matches!(answer, Some(Ok(Err(_)) | Err(TryRecvError::Closed)));
        let is_deposed = stage.leading_process() != Some(connection.broker);
        let has_noticed = is_deposed && random.one_in(STALE_ROUNDS);
        if is_refused || has_noticed || !stage.is_running(connection.broker) {
            return self.disconnect(stage);
        }
        if random.chance(50) {
            let events = std::mem::take(&mut *connection.sink.0.lock());
            for event in events {
                self.handle(event, stage, checker);
            }
        }
        if random.chance(30) {
            self.send_steps(random.between(1, 4) as usize, stage, checker);
        }
    }

    fn attach(&mut self, stage: &mut Stage, key: ConsumerKey) {
        let Some(broker) = stage.leading_process() else { return };
        let ranges = merged(self.jobs.keys().map(|offset| single(*offset)).collect());
        let claim = Claim { queue: QUEUE, epoch: self.epoch, ranges };
        let (sink, (reply, answer)) = (Arc::new(Sink::default()), oneshot::channel());
        let age_ms = (self.epoch > Epoch(0)).then_some(0);
        let attach = AttachConsumer {
            queue: QUEUE,
            consumer: key,
            prefetch: PREFETCH,
            prefetch_bytes: 0,
            claim: Some(claim).filter(|claim| !claim.ranges.is_empty()).map(Box::new),
            history: Some(ConsumerHistory { age_ms, was_served: false }),
            priority: 0,
            terms: ConsumerTerms::default(),
            sink: Arc::clone(&sink) as Arc<dyn ConsumerSink>,
            reply,
        };
        stage.post(broker, ShardInput::Attach(attach));
        let (reply, open) = (Some(answer), BTreeMap::new());
        self.connection = Some(Connection { broker, key, sink, reply, is_attached: false, open });
    }

    fn handle(&mut self, event: Event, stage: &mut Stage, checker: &mut Checker) {
        let Some(connection) = &mut self.connection else { return };
        match event {
            Event::Attached(ConsumerAttached { epoch, held, .. }) => {
                connection.is_attached = true;
                self.epoch = epoch;
                self.jobs.retain(|at, _| held.iter().any(|run| (run.first..run.end).contains(at)));
                // A message that is still held proves that its step is not in the log.
                for step in self.jobs.values_mut().filter_map(|job| job.step.take()) {
                    checker.not_done(step);
                    checker.outcome.resent += 1;
                }
            }
            Event::Delivered(runs) => {
                for run in runs {
                    for (index, job) in (0..).zip(decode(&run.messages)) {
                        self.jobs.insert(run.first.plus(index), HeldJob { id: job.id, step: None });
                    }
                }
            }
            Event::Settled { up_to } => {
                let later = connection.open.split_off(&(up_to + 1));
                for (step, offset) in std::mem::replace(&mut connection.open, later) {
                    checker.done(step);
                    self.jobs.remove(&offset);
                }
            }
            Event::Failed { number, error } => {
                if error.outcome == Outcome::NotDone {
                    checker.not_done(number);
                }
                checker.outcome.timed_out += u64::from(error.code == ErrorCode::QueueFull);
                let is_lost = matches!(error.code, ErrorCode::QueueFull | ErrorCode::Stale);
                if let Some(offset) = connection.open.remove(&number).filter(|_| is_lost) {
                    self.jobs.remove(&offset);
                }
            }
            Event::Closed => self.disconnect(stage),
        }
    }

    fn send_steps(&mut self, max: usize, stage: &mut Stage, checker: &mut Checker) {
        let Some(connection) = self.connection.as_mut().filter(|it| it.is_attached) else { return };
        let mut settles = Vec::new();
        for (offset, job) in self.jobs.iter_mut().filter(|(_, job)| job.step.is_none()).take(max) {
            let number = *job.step.insert(checker.next_id());
            connection.open.insert(number, *offset);
            let parts = vec![(next_queue(), encode(results_of(self.stage, job.id), number))];
            let messages = StepMessages::new(parts, Arc::default(), Arc::clone(&self.metrics));
            settles.push(ConsumerSettle {
                queue: QUEUE,
                consumer: connection.key,
                number,
                epoch: self.epoch,
                settlement: Settlement::Ack,
                cause: RequeueCause::Failed,
                annotations: None,
                retry_after_ms: None,
                ranges: vec![single(*offset)],
                to: None,
                revocations_seen: None,
                step: Some(Box::new(StepInput { messages: Ok(messages), timeout: STEP_TIMEOUT })),
            });
        }
        if !settles.is_empty() {
            stage.post(connection.broker, ShardInput::Settle(settles));
        }
    }
}

fn next_queue() -> StepAddress {
    StepAddress {
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("q").expect("the key is valid"),
        targets: vec![NEXT_QUEUE],
        is_mandatory: false,
    }
}

fn single(offset: Offset) -> OffsetRange {
    OffsetRange::new(offset, offset.plus(1))
}
