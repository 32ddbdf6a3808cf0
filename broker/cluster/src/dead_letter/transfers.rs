//! The state machine for the transfers that this broker is sending. It makes one attempt for each
//! target, and reports how far each target got. Retries are up to the source queue, so a blocked
//! target holds nothing here. It has no clock, socket or task.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{QueueId, Seq};
use bellwether_protocol::names::ProducerName;
use bellwether_routing::Targets;
use bellwether_shard::publish::{Dispatch, LeaderLookup, Leadership, RunLimit};
use bellwether_shard::shard::dead_letter_port::{
    Obstacle, TransferRequest, TransferResult, Unfinished,
};
use bellwether_telemetry::memory::{Copies, CopyCharge, MemoryCharge, RETRY_INTERVAL_MIN};

use super::attempt::Attempt;
use super::batches::{OutgoingBatch, build_batches};
use super::moved::MoveTarget;
use super::subscribers::with_addresses;

/// Maximum concurrent requests; others wait in the mailbox. Their memory pool bounds their size.
const ACTIVE_MAX: usize = 2048;
/// Backlogs get only half of those, because their targets may be silent for long.
const ACTIVE_FOR_BACKLOGS_MAX: usize = ACTIVE_MAX / 2;
/// How long a target whose deletion this broker did not see must be missing before it counts as
/// deleted. This broker's catalog may lag behind that of the previous leader.
const MISSING_QUEUE_GRACE: Duration = Duration::from_secs(10);
/// Maximum missing targets that are timed. At the limit, those past their grace are forgotten.
const MISSING_QUEUES_MAX: usize = 1 << 17;

/// Metadata about target queues.
pub trait TargetLookup: LeaderLookup {
    /// Whether the catalog knows every queue, apart from those just declared.
    fn has_all_queues(&self) -> bool;

    /// Whether the catalog has seen the deletion of a queue that it lacks.
    fn saw_deletion(&self, queue: QueueId) -> bool;

    /// The queue as the target of a move, if it is known.
    fn move_target(&self, queue: QueueId) -> Option<MoveTarget>;

    /// The limit on a single publish to these queues, if any.
    fn run_limit(&self, targets: &Targets) -> Option<RunLimit>;
}

/// One request in progress.
struct Active {
    source: QueueId,
    /// The attempts that are not over, by their first token.
    attempts: BTreeMap<u64, Attempt>,
    /// The publishes that wait for memory for their copies, in order.
    unsent: VecDeque<Dispatch>,
    copies: Option<Arc<Copies>>,
    /// The copies of the unanswered publishes, by token.
    sent: HashMap<u64, CopyCharge>,
    result: TransferResult,
    timeout: Duration,
    /// `timeout` after the last answer.
    deadline: Instant,
    _held: MemoryCharge,
}

impl Active {
    /// Moves the publishes for whose copies there is memory to `out`.
    fn take_due(&mut self, out: &mut Vec<Dispatch>) {
        if self.unsent.is_empty() {
            return;
        }
        let is_open = |token: u64| {
            let attempt = self.attempts.range(..=token).next_back();
            attempt.is_some_and(|(_, attempt)| token < attempt.end_token())
        };
        self.sent.retain(|token, _| is_open(*token));
        while let Some(next) = self.unsent.pop_front() {
            if !is_open(next.token) {
                continue;
            }
            let Some(copy) = Copies::take(self.copies.as_ref(), next.messages.len() as u64) else {
                return self.unsent.push_front(next);
            };
            self.sent.insert(next.token, copy);
            out.push(next);
        }
    }
}

/// All transfers in progress on this broker.
#[derive(Default)]
pub struct Transfers {
    /// The running transfers. Each key is a token below the tokens of that transfer's publishes.
    active: BTreeMap<u64, Active>,
    next_token: u64,
    /// Targets that the catalog lacks, and since when.
    missing_since: HashMap<QueueId, Instant>,
}

impl Transfers {
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.active.len() < ACTIVE_MAX
    }

    /// When the next request times out, or looks for memory again.
    #[must_use]
    pub fn wake_at(&self, now: Instant) -> Option<Instant> {
        let due = |active: &Active| match active.unsent.is_empty() {
            true => active.deadline,
            false => active.deadline.min(now + RETRY_INTERVAL_MIN),
        };
        self.active.values().map(due).min()
    }

    /// The publishes that have waited for memory and may be sent now, in order.
    pub fn take_due(&mut self) -> Vec<Dispatch> {
        let mut due = Vec::new();
        self.active.values_mut().for_each(|active| active.take_due(&mut due));
        due
    }

    /// Starts a request, and returns the publishes to send now, in order.
    ///
    /// # Errors
    /// If the batches do not decode as messages.
    pub fn start(
        &mut self,
        now: Instant,
        lookup: &dyn TargetLookup,
        request: TransferRequest,
    ) -> Result<Vec<Dispatch>, String> {
        let batches = build_batches(&request, |queue| lookup.move_target(queue))?;
        let batches: Vec<_> = batches.into_iter().flat_map(with_addresses).collect();
        let (mut result, source) = (request.result(Vec::new()), request.source.queue);
        let producer = match request.parts.first() {
            Some(part) if part.is_move() => ProducerName::of_moved(source),
            Some(part) if part.is_of_steps() => ProducerName::of_steps(source),
            Some(_) | None => ProducerName::of_dead_letters(source),
        };
        let is_busy = request.backlog.is_some() && self.active.len() >= ACTIVE_FOR_BACKLOGS_MAX;
        let (key, mut attempts, mut out) = (self.next_token, BTreeMap::new(), Vec::new());
        self.next_token += 1;
        for (target, batches) in by_target(&batches) {
            let obstacle = match lookup.leader(target) {
                _ if request.behind.contains(&target) => Obstacle::Behind,
                Leadership::Deleted => self.judge_missing(now, lookup, target),
                Leadership::Vacant => failed(ErrorCode::NotLeader, "it has no leader"),
                Leadership::Stopped => failed(ErrorCode::QueueStopped, "it has stopped"),
                Leadership::Led(_) if is_busy => {
                    failed(ErrorCode::TimedOut, "too many transfers are waiting for an answer")
                }
                Leadership::Led(leader) => {
                    self.missing_since.remove(&target);
                    let limit = lookup.run_limit(&Targets { queues: vec![target], stamp: 0 });
                    let mut attempt = Attempt::new(target, leader, self.next_token);
                    for batch in batches {
                        attempt.publish(now, (&producer, batch), limit, &mut out);
                    }
                    let first = std::mem::replace(&mut self.next_token, attempt.end_token());
                    attempts.insert(first, attempt);
                    continue;
                }
            };
            result.unfinished.push(Unfinished { target, next: Seq(0), obstacle });
        }
        let TransferRequest { timeout, mut memory, .. } = request;
        memory.set(batches.iter().map(|batch| batch.messages.len() as u64).sum());
        let mut active = Active {
            source,
            copies: Copies::of(memory.metrics(), memory.bytes(), attempts.len()),
            attempts,
            unsent: out.into(),
            sent: HashMap::new(),
            result,
            timeout,
            deadline: now + timeout,
            _held: memory,
        };
        let mut due = Vec::new();
        active.take_due(&mut due);
        self.active.insert(key, active);
        Ok(due)
    }

    /// Decides whether a target that the catalog lacks is deleted.
    fn judge_missing(&mut self, now: Instant, lookup: &dyn TargetLookup, id: QueueId) -> Obstacle {
        if lookup.saw_deletion(id) {
            return Obstacle::Deleted;
        }
        let is_over = |since: &Instant| now >= *since + MISSING_QUEUE_GRACE;
        if self.missing_since.len() >= MISSING_QUEUES_MAX {
            self.missing_since.retain(|_, since| !is_over(since));
        }
        // Without the coordinator, a newly declared queue would look deleted.
        if !lookup.has_all_queues() || !lookup.is_current() {
            self.missing_since.clear();
        } else if self.missing_since.len() < MISSING_QUEUES_MAX
            && is_over(self.missing_since.entry(id).or_insert(now))
        {
            return Obstacle::Deleted;
        }
        failed(ErrorCode::NoSuchQueue, "the source queue's broker does not know it")
    }

    /// Handles a leader's outcome. Those of abandoned attempts are ignored.
    pub fn handle_outcome(&mut self, now: Instant, token: u64, result: Result<(), ErrorBody>) {
        let Some((_, active)) = self.active.range_mut(..token).next_back() else { return };
        active.sent.remove(&token);
        let found = active.attempts.range_mut(..=token).next_back();
        let Some((&key, attempt)) = found.filter(|(_, it)| token < it.end_token()) else { return };
        active.deadline = now + active.timeout;
        attempt.handle_outcome(token, result);
        if attempt.is_over() {
            active.result.unfinished.extend(active.attempts.remove(&key).and_then(Attempt::finish));
        }
    }

    /// Abandons the attempts whose leader has been replaced, because it may never answer.
    pub fn recheck_leaders(&mut self, lookup: &dyn TargetLookup) {
        for active in self.active.values_mut() {
            for (key, attempt) in std::mem::take(&mut active.attempts) {
                let (target, leader) = attempt.destination();
                match lookup.leader(target) == Leadership::Led(leader) {
                    true => _ = active.attempts.insert(key, attempt),
                    false => active.result.unfinished.extend(attempt.finish()),
                }
            }
        }
    }

    /// Removes the requests that are answered or have timed out. Returns each one's source queue
    /// and result.
    pub fn take_finished(&mut self, now: Instant) -> Vec<(QueueId, TransferResult)> {
        let is_over = |active: &Active| active.attempts.is_empty() || active.deadline <= now;
        let over: Vec<u64> =
            self.active.iter().filter(|(_, active)| is_over(active)).map(|(key, _)| *key).collect();
        let finish = |Active { source, attempts, mut result, .. }| {
            result.unfinished.extend(attempts.into_values().filter_map(Attempt::finish));
            result.unfinished.sort_unstable_by_key(|unfinished| unfinished.target);
            (source, result)
        };
        over.iter().filter_map(|key| self.active.remove(key)).map(finish).collect()
    }
}

fn by_target(batches: &[OutgoingBatch]) -> BTreeMap<QueueId, Vec<&OutgoingBatch>> {
    let mut targets: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for batch in batches {
        batch.queues.iter().for_each(|queue| targets.entry(*queue).or_default().push(batch));
    }
    targets
}

fn failed(code: ErrorCode, why: &str) -> Obstacle {
    Obstacle::Failed(ErrorBody::not_done(code, why))
}
