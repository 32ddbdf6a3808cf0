//! The recorder, to which a test's producers and consumers report. It feeds the checker, measures
//! gaps in confirms and deliveries, and writes the history to a file.

mod amqp;
mod attachments;
mod held;
mod workloads;

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::{Mutex, MutexGuard};

pub use amqp::{AmqpFlow, Impairment};

use crate::checker::{
    Checker, Consumers, Counts, Delivered, MessageId, Outcome, ProducerIndex, QueueIndex,
    Recipient, RemovalPolicy, Verdict, Violation,
};
use crate::gaps::Flow;
use crate::timeline::Timeline;

/// The size at which the history file stops growing, so that it cannot fill the user's disk.
const HISTORY_BYTES_MAX: u64 = 4 << 30;

/// How long a deposed leader's deliveries may still arrive: the longest lease (500 ms), plus the
/// transit time between processes on a loaded two-core machine. Raw consumers also check the lease
/// itself, at the moment of the broker's write.
pub const STALE_FOR: Duration = Duration::from_millis(2_500);

/// Shared by all tasks of a test.
pub struct Recorder {
    begun: Instant,
    state: Mutex<State>,
}

struct State {
    checker: Checker,
    names: Vec<String>,
    history: Option<History>,
    /// `None` for short-lived producers.
    confirms: Vec<Option<Flow>>,
    /// `None` for queues that currently have no consumers.
    deliveries: Vec<Option<Flow>>,
    amqp_flows: Vec<Flow>,
    /// By AMQP address, when a broker's last impairment of each kind ended. `None` while it lasts.
    impaired_until: HashMap<(String, Impairment), Option<Instant>>,
    /// The number of bundled-client consumers so far.
    consumers: u32,
    settles: u64,
    /// See [`Verdict::checked`].
    checked: BTreeMap<String, u64>,
    timeline: Timeline,
}

struct History {
    file: BufWriter<File>,
    written: u64,
}

/// The longest gaps since [`Recorder::watch`], in the worst producer and the worst queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gaps {
    pub confirms: Duration,
    /// The time from [`Recorder::watch`] to the start of the longest confirm gap.
    pub confirms_after: Duration,
    pub deliveries: Duration,
}

/// The totals so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub confirmed: u64,
    pub delivered: u64,
    pub settled: u64,
    pub violations: u64,
}

impl Recorder {
    /// An empty history, which is written to the file `history` if one is given.
    pub fn new(history: Option<&Path>) -> Result<Recorder> {
        let history = match history {
            Some(path) => Some(History { file: BufWriter::new(File::create(path)?), written: 0 }),
            None => None,
        };
        Ok(Recorder {
            begun: Instant::now(),
            state: Mutex::new(State {
                checker: Checker::new(STALE_FOR),
                names: Vec::new(),
                history,
                confirms: Vec::new(),
                deliveries: Vec::new(),
                amqp_flows: Vec::new(),
                impaired_until: HashMap::new(),
                consumers: 0,
                settles: 0,
                checked: BTreeMap::new(),
                timeline: Timeline::default(),
            }),
        })
    }

    /// Adds a queue.
    pub fn queue(&self, name: &str, consumers: Consumers) -> QueueIndex {
        self.add_queue(name, consumers, Some(Flow::watch(Instant::now())))
    }

    /// Adds a short-lived queue, or a new incarnation of one. Its deliveries are not watched for
    /// gaps.
    pub fn transient_queue(&self, name: &str, consumers: Consumers) -> QueueIndex {
        self.add_queue(name, consumers, None)
    }

    fn add_queue(&self, name: &str, consumers: Consumers, flow: Option<Flow>) -> QueueIndex {
        let mut state = self.state();
        state.names.push(name.to_owned());
        state.deliveries.push(flow);
        state.checker.queue(name, consumers)
    }

    /// Sets what a queue does with unsettled messages. Call this before adding any producer.
    pub fn removal_policy(&self, queue: QueueIndex, what: RemovalPolicy) {
        self.state().checker.removal_policy(queue, what);
    }

    /// Stops watching a queue's deliveries for gaps, because it has no consumers for now.
    pub fn rests(&self, queue: QueueIndex) {
        self.state().deliveries[queue.0] = None;
    }

    /// Adds a producer whose messages go to each of `routes`.
    pub fn producer(&self, routes: &[QueueIndex]) -> ProducerIndex {
        let mut state = self.state();
        state.confirms.push(Some(Flow::watch(Instant::now())));
        state.checker.producer(routes)
    }

    /// Adds a producer that ends with its queue or connection. Its confirms are not watched for
    /// gaps.
    pub fn transient_producer(&self, routes: &[QueueIndex]) -> ProducerIndex {
        let mut state = self.state();
        state.confirms.push(None);
        state.checker.producer(routes)
    }

    /// Adds a consumer of the bundled client.
    pub fn consumer(&self, queue: QueueIndex, prefetch: u32, has_ack_timeout: bool) -> Recipient {
        let mut state = self.state();
        state.consumers += 1;
        if has_ack_timeout {
            let client = state.consumers;
            state.checker.has_ack_timeout(queue, client);
        }
        let (consumer, name) = (Recipient::Client(state.consumers), state.names[queue.0].clone());
        state.write(self.begun, format_args!("consumer {consumer} {name} prefetch {prefetch}"));
        consumer
    }

    /// A message is about to be published.
    pub fn publish(&self, producer: ProducerIndex) -> MessageId {
        let mut state = self.state();
        let message = state.checker.publish(producer);
        state.write(self.begun, format_args!("publish {message}"));
        message
    }

    /// Records a confirm that arrived `took` after the message was handed to the client.
    pub fn confirmed(&self, message: MessageId, took: Duration) {
        let at = self.begun.elapsed();
        self.state().timeline.confirmed(at, took);
        self.published(message, Outcome::Done, "");
    }

    /// Records the outcome of a publish.
    pub fn published(&self, message: MessageId, outcome: Outcome, why: &str) {
        let mut state = self.state();
        state.checker.published(message, outcome);
        if let (Outcome::Done, Some(flow)) =
            (outcome, &mut state.confirms[message.producer as usize])
        {
            flow.event(Instant::now());
        }
        state.write(self.begun, format_args!("published {message} {outcome:?} {why}"));
    }

    /// Records a delivery with its `redelivered` flag and requeue count.
    pub fn delivered(
        &self,
        queue: QueueIndex,
        to: Recipient,
        message: Result<MessageId, String>,
        offset: u64,
        epoch: u64,
        (redelivered, returns): (bool, u32),
    ) {
        let mut state = self.state();
        let at = self.begun.elapsed();
        if let Some(flow) = &mut state.deliveries[queue.0] {
            flow.event(Instant::now());
        }
        state.timeline.delivered(at);
        let State { names, history, .. } = &mut *state;
        if let Some(history) = history {
            let (name, mark) = (&names[queue.0], if redelivered { "again" } else { "first" });
            match &message {
                Ok(message) => history.line(
                    at,
                    format_args!(
                        "deliver {name} {message} @{offset} e{epoch} {mark} r{returns} {to}"
                    ),
                ),
                Err(what) => history.line(
                    at,
                    format_args!(
                        "deliver {name} @{offset} e{epoch} {mark} r{returns} {to}: {what}"
                    ),
                ),
            }
        }
        state.checker.delivered(&Delivered {
            queue,
            to,
            message,
            offset,
            epoch,
            redelivered,
            returns,
            at,
        });
    }

    /// Records the outcome of an ack or a reject.
    pub fn settled(
        &self,
        queue: QueueIndex,
        messages: &[MessageId],
        epoch: u64,
        outcome: Outcome,
        why: &str,
    ) {
        let mut state = self.state();
        let at = self.begun.elapsed();
        if outcome == Outcome::Done {
            state.settles += messages.len() as u64;
        }
        let State { names, history, .. } = &mut *state;
        if let Some(history) = history {
            for message in messages {
                history.line(
                    at,
                    format_args!("settle {} {message} e{epoch} {outcome:?} {why}", names[queue.0]),
                );
            }
        }
        state.checker.settled(queue, messages, epoch, outcome, at);
    }

    /// The time since the history began.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Throughput and latency over time.
    #[must_use]
    pub fn timeline(&self) -> Timeline {
        self.state().timeline.clone()
    }

    /// Writes a note, such as a fault or a phase, to the history.
    pub fn note(&self, what: &str) {
        self.state().write(self.begun, format_args!("---- {what}"));
    }

    /// A violation that something other than the checker found.
    pub fn broken(&self, violation: Violation) {
        let mut state = self.state();
        state.write(self.begun, format_args!("---- violation: {violation}"));
        state.checker.broken(violation);
    }

    /// Restarts the measurement of gaps.
    pub fn watch(&self) {
        let mut state = self.state();
        let now = Instant::now();
        let State { confirms, deliveries, amqp_flows, .. } = &mut *state;
        confirms
            .iter_mut()
            .chain(deliveries.iter_mut())
            .flatten()
            .chain(amqp_flows)
            .for_each(|flow| *flow = Flow::watch(now));
    }

    /// The longest gaps since [`Recorder::watch`].
    #[must_use]
    pub fn gaps(&self) -> Gaps {
        let state = self.state();
        let now = Instant::now();
        let worst = state.confirms.iter().flatten().max_by_key(|flow| flow.longest(now));
        let confirms = worst.map(|flow| flow.longest(now));
        let confirms_after = worst.map(|flow| flow.longest_began(now)).unwrap_or_default();
        let deliveries = state.deliveries.iter().flatten().map(|flow| flow.longest(now)).max();
        Gaps {
            confirms: confirms.unwrap_or_default(),
            confirms_after,
            deliveries: deliveries.unwrap_or_default(),
        }
    }

    /// Marks the end of a fault. Only later events prove recovery (G10). Gaps keep being measured.
    pub fn healed(&self) {
        let mut state = self.state();
        let State { confirms, deliveries, amqp_flows, .. } = &mut *state;
        let flows = confirms.iter_mut().chain(deliveries).flatten();
        flows.chain(amqp_flows).for_each(Flow::reset_count);
    }

    /// Whether every producer and every queue has had an event since [`Recorder::watch`], and since
    /// [`Recorder::healed`].
    #[must_use]
    pub fn all_flow(&self) -> bool {
        self.stalled_flows().is_empty()
    }

    /// The flows that keep the load from flowing, by their kind and index.
    #[must_use]
    pub fn stalled_flows(&self) -> Vec<String> {
        let state = self.state();
        let kinds = [
            ("producer", Vec::from_iter(state.confirms.iter().map(Option::as_ref))),
            ("queue", Vec::from_iter(state.deliveries.iter().map(Option::as_ref))),
            ("AMQP flow", Vec::from_iter(state.amqp_flows.iter().map(Some))),
        ];
        let mut stalled = Vec::new();
        for (kind, flows) in kinds {
            for (index, flow) in flows.into_iter().enumerate() {
                if flow.is_some_and(|flow| flow.events() == 0) {
                    stalled.push(format!("{kind} {index}"));
                }
            }
        }
        stalled
    }

    /// The violations found so far, oldest first.
    #[must_use]
    pub fn evidence(&self) -> Vec<String> {
        self.state().checker.so_far().evidence
    }

    /// The totals so far.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let state = self.state();
        Progress {
            confirmed: state.checker.confirmed(),
            delivered: state.checker.deliveries(),
            settled: state.settles,
            violations: state.checker.violations(),
        }
    }

    /// Confirmed messages of a queue that are not known to be settled.
    #[must_use]
    pub fn outstanding(&self, queue: QueueIndex) -> u64 {
        self.state().checker.outstanding(queue)
    }

    /// See [`Checker::lag`].
    #[must_use]
    pub fn lag(&self, producer: ProducerIndex) -> u64 {
        self.state().checker.lag(producer)
    }

    /// Checks the drained history.
    pub fn finish(&self, counts: &[(QueueIndex, Counts)]) -> Result<Verdict> {
        let mut state = self.state();
        let checker = std::mem::replace(&mut state.checker, Checker::new(STALE_FOR));
        let verdict = Verdict { checked: state.checked.clone(), ..checker.finish(counts) };
        state.write_verdict(self.begun, &verdict)?;
        Ok(verdict)
    }

    /// The verdict on a history that ends without a drain.
    #[must_use]
    pub fn abort(&self) -> Verdict {
        let mut state = self.state();
        let verdict = state.checker.so_far();
        // A full disk may be the reason for the abort.
        if let Err(error) = state.write_verdict(self.begun, &verdict) {
            tracing::warn!(%error, "the end of the history was not written");
        }
        verdict
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The history is still worth checking after a task has panicked.
        self.state.lock()
    }
}

impl State {
    fn write_verdict(&mut self, begun: Instant, verdict: &Verdict) -> std::io::Result<()> {
        for evidence in &verdict.evidence {
            self.write(begun, format_args!("---- violation: {evidence}"));
        }
        self.history.as_mut().map_or(Ok(()), |history| history.file.flush())
    }

    fn write(&mut self, begun: Instant, what: std::fmt::Arguments<'_>) {
        if let Some(history) = &mut self.history {
            history.line(begun.elapsed(), what);
        }
    }
}

impl History {
    fn line(&mut self, at: Duration, what: std::fmt::Arguments<'_>) {
        if self.written > HISTORY_BYTES_MAX {
            return;
        }
        let line = format!("{:12.6} {what}\n", at.as_secs_f64());
        self.written += line.len() as u64;
        // A full disk loses the history file but does not fail the run.
        if let Err(error) = self.file.write_all(line.as_bytes()) {
            tracing::warn!(%error, "the history is no longer written");
            self.written = u64::MAX;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A message that gets through just before the fault does not prove recovery.
    #[test]
    fn only_events_after_the_heal_prove_recovery() {
        let recorder = Recorder::new(None).unwrap();
        let queue = recorder.queue("orders", Consumers::One);
        let (producer, to) = (recorder.producer(&[queue]), recorder.consumer(queue, 1, false));
        let flows = |offset| {
            let message = recorder.publish(producer);
            recorder.confirmed(message, Duration::ZERO);
            recorder.delivered(queue, to, Ok(message), offset, 1, (false, 0));
        };
        recorder.watch();
        flows(1);
        recorder.healed();
        assert!(!recorder.all_flow());
        flows(2);
        assert!(recorder.all_flow());
    }
}
