//! A random workload and its reference model: a full copy of the expected contents after every
//! operation.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{Batch, EpochHistory, Record};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId};
use bytes::Bytes;

use super::fixture::{Fixture, bodies_in, enqueue, finish, message, queue, settle, sparse, store};
use crate::disk::crash::SplitMix64;
use crate::{Checkpoint, CompactionRequest, JournalEvent, LiveMessages, LogCondition, ReadResult};

/// The expected contents of one queue's log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Expected {
    /// Every batch of the current log, including those that compaction may have removed.
    batches: BTreeMap<Offset, Batch>,
    /// Below this offset only live messages exist, because a snapshot carries nothing else.
    floor: Offset,
    end: Offset,
    epoch: u64,
    checkpoint: Option<Checkpoint>,
    /// Records below this offset are committed and never truncated.
    committed: Offset,
}

impl Expected {
    fn unsettled(&self, below: Offset) -> BTreeMap<Offset, String> {
        let mut left = BTreeMap::new();
        for batch in self.batches.range(..below).map(|(_, batch)| batch) {
            match batch.record().unwrap() {
                Record::Enqueue(_) => {
                    let bodies = bodies_in(batch, batch.offsets());
                    left.extend((batch.base().0..).map(Offset).zip(bodies));
                }
                Record::Settle { ranges, .. } | Record::Remove { ranges, .. } => {
                    for range in ranges {
                        left.retain(|offset, _| *offset < range.first || *offset >= range.end);
                    }
                }
                Record::EpochStart { .. }
                | Record::Requeue { .. }
                | Record::DelayedRequeue { .. }
                | Record::Purge { .. }
                | Record::DeadLetter { .. }
                | Record::Transfer(_)
                | Record::Consumers(_)
                | Record::Release { .. }
                | Record::Trim { .. }
                | Record::Cursors(_)
                | Record::Backup(_)
                | Record::ForgetProducers(_)
                | Record::Annotate(_)
                | Record::Keep { .. }
                | Record::Keys(_)
                | Record::Clock(_)
                | Record::TransferProgress { .. }
                | Record::CompleteTransfer { .. } => {}
            }
        }
        left
    }

    fn unsettled_ranges(&self) -> Vec<OffsetRange> {
        let mut ranges: Vec<OffsetRange> = Vec::new();
        for offset in self.unsettled(self.committed).into_keys() {
            match ranges.last_mut() {
                // Split some ranges, so that compaction cuts a batch into more fragments.
                Some(last) if last.end == offset && offset.0 % 3 != 0 => last.end = offset.plus(1),
                _ => ranges.push(OffsetRange::new(offset, offset.plus(1))),
            }
        }
        ranges
    }
}

/// The expected contents of all logs.
pub type Model = BTreeMap<QueueId, Expected>;

/// Drives a journal with random operations and records the model after each step.
pub struct Workload {
    pub fixture: Fixture,
    rng: SplitMix64,
    model: Model,
    /// The model after each step, starting with the initial one.
    pub models: Vec<Model>,
    /// Index of the last model that is known to be durable.
    pub durable: usize,
    failed: bool,
    bodies: u64,
    installing: Option<QueueId>,
}

impl Workload {
    pub fn new(fixture: Fixture, seed: u64) -> Workload {
        let (model, models) = (Model::new(), vec![Model::new()]);
        let rng = SplitMix64(seed);
        let (durable, failed, bodies, installing) = (0, false, 0, None);
        Workload { fixture, rng, model, models, durable, failed, bodies, installing }
    }

    /// Continues with a recovered journal whose contents match `model`.
    pub fn resumed(fixture: Fixture, seed: u64, model: &Model) -> Workload {
        let mut workload = Workload::new(fixture, seed);
        (workload.model, workload.models) = (model.clone(), vec![model.clone()]);
        workload
    }

    /// Runs `steps` steps, or until the disk fails.
    pub fn run(&mut self, steps: u64) {
        for _ in 0..steps {
            if self.failed {
                return;
            }
            self.step();
            if self.rng.percent(40) {
                self.sync();
            }
        }
        self.sync();
    }

    fn step(&mut self) {
        let queue = [queue(1), queue(2), sparse(3), sparse(4)][self.rng.below(4) as usize];
        if !self.model.contains_key(&queue) {
            self.fixture.logs.create(queue);
            self.model.insert(queue, Expected { epoch: 1, ..Expected::default() });
            return self.record_step();
        }
        match self.rng.below(100) {
            0..55 => self.publish(queue),
            55..75 => self.settle(queue),
            75..82 => self.truncate(queue),
            82..89 => self.checkpoint(queue),
            89..94 => self.incremental_snapshot(queue),
            94..97 => self.snapshot(queue),
            _ => {
                self.fixture.logs.remove(queue);
                self.model.remove(&queue);
            }
        }
        self.record_step();
    }

    fn record_step(&mut self) {
        self.models.push(self.model.clone());
    }

    fn append(&mut self, batch: Batch) {
        let expected = self.model.get_mut(&batch.queue()).unwrap();
        expected.end = batch.end();
        expected.batches.insert(batch.base(), batch.clone());
        self.fixture.logs.append(batch);
    }

    fn publish(&mut self, queue: QueueId) {
        let count = 1 + self.rng.below(5);
        let bodies = (0..count).map(|_| {
            self.bodies += 1;
            let padding = "x".repeat(self.rng.below(1500) as usize);
            Bytes::from(format!("body {} {padding}", self.bodies))
        });
        let bodies: Vec<Bytes> = bodies.collect();
        let Expected { epoch, end, .. } = &self.model[&queue];
        self.append(enqueue(queue, *epoch, end.0, &bodies));
    }

    fn settle(&mut self, queue: QueueId) {
        let expected = &self.model[&queue];
        let unsettled: Vec<Offset> = expected.unsettled(expected.committed).into_keys().collect();
        if unsettled.is_empty() {
            return;
        }
        let first = self.rng.below(unsettled.len() as u64) as usize;
        // A stream loses its oldest messages first.
        let first = if crate::has_sparse_index(queue) { 0 } else { first };
        let range = OffsetRange::new(unsettled[first], unsettled[first].plus(1));
        let (epoch, end) = (expected.epoch, expected.end);
        self.append(settle(queue, epoch, end.0, &[range]));
        self.fixture.logs.mark_settled(queue, range);
    }

    /// Truncates uncommitted batches and continues in the next epoch.
    fn truncate(&mut self, queue: QueueId) {
        let expected = self.model.get_mut(&queue).unwrap();
        let boundaries: Vec<Offset> =
            expected.batches.range(expected.committed..).map(|(base, _)| *base).collect();
        let Some(to) = boundaries.get(self.rng.below(boundaries.len() as u64) as usize) else {
            return;
        };
        expected.batches.split_off(to);
        expected.end = *to;
        expected.epoch += 1;
        assert_eq!(self.fixture.logs.truncate(queue, *to), *to);
    }

    fn checkpoint(&mut self, queue: QueueId) {
        let expected = self.model.get_mut(&queue).unwrap();
        let (at, high_watermark) = (expected.committed, expected.committed);
        let state = Bytes::from(format!("state at {at}"));
        expected.checkpoint = Some(Checkpoint { at, high_watermark, state: state.clone() });
        self.fixture.logs.checkpoint(queue, at, high_watermark, state);
    }

    /// Extends the log, whose last appends may still be in flight. Half of the transfers last long
    /// enough for compaction, and then continue with a later state.
    fn incremental_snapshot(&mut self, queue: QueueId) {
        let Expected { end, epoch, .. } = self.model[&queue];
        let (mut at, epoch) = (end.plus(10), epoch + 1);
        let mut epochs = self.fixture.logs.epochs(queue).clone();
        epochs.append(Epoch(epoch), end);
        let state = |at| Bytes::from(format!("snapshot at {at}"));
        self.fixture.logs.stage_snapshot(queue, store(), at, at, epochs.clone(), state(at));
        self.fixture.logs.extend_with_snapshot(queue);
        let mut batches = self.stage_some(queue, epoch, end);
        if self.rng.percent(50) {
            self.sync();
            if self.failed || self.rng.percent(30) {
                return self.fixture.logs.abandon_snapshot(queue);
            }
            at = end.plus(20);
            self.fixture.logs.restage_snapshot(queue, at, epochs, state(at));
            batches.extend(self.stage_some(queue, epoch, end.plus(10)));
        }
        self.fixture.logs.commit_snapshot(queue);
        let expected = self.model.get_mut(&queue).unwrap();
        batches.append(&mut expected.batches);
        let checkpoint = Some(Checkpoint { at, high_watermark: at, state: state(at) });
        *expected = Expected { batches, floor: at, end: at, epoch, checkpoint, committed: at };
        self.await_install(queue);
    }

    /// Stages up to five messages from `first` on.
    fn stage_some(&mut self, queue: QueueId, epoch: u64, first: Offset) -> BTreeMap<Offset, Batch> {
        let mut batches = BTreeMap::new();
        for offset in 0..self.rng.below(6) {
            self.bodies += 1;
            let batch = message(queue, epoch, first.0 + offset, &format!("live {}", self.bodies));
            self.fixture.logs.stage_live(batch.clone());
            batches.insert(batch.base(), batch);
        }
        batches
    }

    fn snapshot(&mut self, queue: QueueId) {
        self.sync();
        if self.failed {
            return;
        }
        let expected = self.model.get_mut(&queue).unwrap();
        let at = expected.end.plus(100);
        let epoch = expected.epoch + 1;
        let epochs = EpochHistory::new(vec![(Epoch(epoch), Offset(0))]).unwrap();
        let state = Bytes::from(format!("snapshot at {at}"));
        self.fixture.logs.stage_snapshot(queue, store(), at, at, epochs, state.clone());
        let batches = self.stage_some(queue, epoch, Offset(at.0 - 50));
        let expected = self.model.get_mut(&queue).unwrap();
        self.fixture.logs.commit_snapshot(queue);
        let checkpoint = Some(Checkpoint { at, high_watermark: at, state });
        *expected = Expected { batches, floor: at, end: at, epoch, checkpoint, committed: at };
        self.await_install(queue);
    }

    fn await_install(&mut self, queue: QueueId) {
        self.installing = Some(queue);
        self.sync_until_done(|one| matches!(one, JournalEvent::Installed { .. }));
        self.installing = None;
    }

    /// Waits until everything so far is durable, and commits it.
    fn sync(&mut self) {
        // Once a message on the marker queue is durable, all earlier operations are too.
        let marker = queue(99);
        if !self.model.contains_key(&marker) {
            self.fixture.logs.create(marker);
            self.model.insert(marker, Expected { epoch: 1, ..Expected::default() });
            self.record_step();
        }
        let end = self.model[&marker].end;
        self.append(message(marker, 1, end.0, "marker"));
        let is = |one: &JournalEvent| matches!(one, JournalEvent::Durable { queue, end: durable } if *queue == marker && *durable > end);
        self.sync_until_done(is);
    }

    /// Records the current step and waits for the event that shows it, and so every earlier step,
    /// to be durable.
    fn sync_until_done(&mut self, is: impl Fn(&JournalEvent) -> bool) {
        self.record_step();
        let step = self.models.len() - 1;
        let mut reached = false;
        while !reached && !self.failed {
            for event in self.fixture.wait_events() {
                reached |= is(&event);
                match event {
                    JournalEvent::Failed(_) => self.failed = true,
                    JournalEvent::Compact(compaction) => self.answer_compaction(compaction),
                    JournalEvent::SegmentCorrupt(corruption) => panic!("{corruption:?}"),
                    JournalEvent::MetadataCorrupt { queue, what }
                    | JournalEvent::Corrupt { queue, what } => {
                        panic!("{queue}: {what}")
                    }
                    JournalEvent::Durable { .. }
                    | JournalEvent::Installed { .. }
                    | JournalEvent::Disk(_) => {}
                }
            }
        }
        if reached {
            self.durable = step;
            for (queue, durable) in &self.models[step] {
                if let Some(expected) = self.model.get_mut(queue) {
                    expected.committed = durable.end;
                }
            }
        }
    }

    fn answer_compaction(&mut self, compaction: CompactionRequest) {
        let mut live = Vec::new();
        for need in &compaction.queues {
            // The model does not describe a log that a snapshot is about to replace.
            if self.installing == Some(need.queue) || !self.model.contains_key(&need.queue) {
                continue;
            }
            if self.rng.percent(80) {
                self.checkpoint(need.queue);
                self.record_step();
            }
            let unsettled = self.model[&need.queue].unsettled_ranges();
            if self.rng.percent(90) {
                // Copies move between ordinary and cold segments in both directions.
                let is_long_lived = self.rng.percent(50);
                live.push(LiveMessages {
                    queue: need.queue,
                    unsettled,
                    unsettled_now: None,
                    is_long_lived,
                });
            }
        }
        self.fixture.logs.compact(compaction, &live);
    }
}

/// Checks that the journal matches one of `models` exactly, and returns that model.
pub fn matches_one_of<'a>(fixture: &Fixture, models: &'a [Model]) -> Result<&'a Model, String> {
    let mut reasons = Vec::new();
    for model in models.iter().rev() {
        match matches_model(fixture, model) {
            Ok(()) => return Ok(model),
            Err(reason) => reasons.push(reason),
        }
    }
    Err(reasons.join("\n"))
}

fn matches_model(fixture: &Fixture, model: &Model) -> Result<(), String> {
    if fixture.metrics().damage_found.load(std::sync::atomic::Ordering::Relaxed) > 0 {
        return Err("the start has reported damage".to_owned());
    }
    let found: BTreeSet<QueueId> = fixture.logs.queues().collect();
    let expected: BTreeSet<QueueId> = model.keys().copied().collect();
    if found != expected {
        return Err(format!("queues {found:?} instead of {expected:?}"));
    }
    for (queue, expected) in model {
        log_matches(fixture, *queue, expected).map_err(|what| format!("{queue}: {what}"))?;
    }
    Ok(())
}

fn log_matches(fixture: &Fixture, queue: QueueId, expected: &Expected) -> Result<(), String> {
    let report = fixture.recovered.iter().find(|report| report.queue == queue);
    let report = report.ok_or("no report")?;
    if report.condition != LogCondition::Ok {
        return Err(format!("{:?}", report.condition));
    }
    let (start, end) = (fixture.logs.start(queue), fixture.logs.end(queue));
    if end != expected.end {
        return Err(format!("ends at {end} instead of {}", expected.end));
    }
    if report.checkpoint != expected.checkpoint {
        return Err(format!("{:?} instead of {:?}", report.checkpoint, expected.checkpoint));
    }
    let at = report.checkpoint.as_ref().map_or(Offset(0), |checkpoint| checkpoint.at);
    if start > at || start < expected.floor {
        return Err(format!("starts at {start} with a checkpoint at {at}"));
    }
    let log: Vec<&Batch> = expected.batches.range(start..).map(|(_, batch)| batch).collect();
    let read = fixture.read(queue, start.0);
    if !log.iter().copied().eq(read.iter()) {
        return Err(format!("holds {read:?} instead of {log:?}"));
    }
    for (offset, body) in expected.unsettled(end) {
        let one = OffsetRange::new(offset, offset.plus(1));
        let bodies = match fixture.logs.read_live(queue, &[one], 1) {
            ReadResult::Gone => return Err(format!("message {offset} is gone")),
            other => {
                finish(other).iter().flat_map(|batch| bodies_in(batch, one)).collect::<Vec<_>>()
            }
        };
        if bodies != [body.as_str()] {
            return Err(format!("message {offset} is {bodies:?} instead of {body:?}"));
        }
    }
    Ok(())
}
