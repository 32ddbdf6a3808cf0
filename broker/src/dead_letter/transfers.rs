//! The state machine for active dead-letter transfers. It publishes each transfer under its
//! sequence numbers, retries on rejection, and returns it to the shard if a target keeps rejecting
//! it. It has no clock, socket or task.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use bellwether_protocol::client::{BrokerFrame, Publish};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, OffsetRange, ProducerHandle, QueueId, Seq};
use bellwether_protocol::names::{ProducerName, QueueName};
use bellwether_routing::Targets;

use super::batches::{OutgoingBatch, build_batches};
use crate::publish::{CreditPolicy, LeaderLookup, Leadership, PublishLimits, Publisher, RunLimit};
use crate::shard::dead_letter_port::{TransferOutcome, TransferRequest, TransferResult};
use crate::telemetry::memory::MemoryCharge;

/// Maximum concurrent transfers, each about 256 KiB. Others wait in the mailbox.
const ACTIVE_TRANSFERS_MAX: usize = 32;
/// Attempts, all within 500 ms, before a transfer is returned to its shard. Without this limit a
/// few rejecting targets would block dead-lettering for all queues.
const ATTEMPTS_MAX: u32 = 4;
/// Delay before the first retry. It doubles with each further retry.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// How long a target must appear deleted before it is skipped. This broker's catalog may lag behind
/// that of the previous leader.
const DELETED_QUEUE_GRACE: Duration = Duration::from_secs(10);
/// How long a deleted target is remembered.
const DELETED_QUEUE_RETENTION: Duration = Duration::from_secs(3600);

/// How often unanswered publishes are checked for a timeout.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Limits that no transfer reaches; the shard bounds the size of a transfer.
const UNBOUNDED: PublishLimits = PublishLimits {
    producers_max: usize::MAX,
    credit_messages: 1 << 40,
    credit_bytes: 1 << 40,
    message_bytes_max: usize::MAX,
};

/// Metadata about target queues.
pub trait TargetLookup: LeaderLookup {
    /// Whether the catalog knows every queue, apart from those just declared.
    fn has_all_queues(&self) -> bool;

    /// The queue's name, if known.
    fn name_of(&self, queue: QueueId) -> Option<QueueName>;

    /// The limit on a single publish to these queues, if any.
    fn run_limit(&self, targets: &Targets) -> Option<RunLimit>;
}

/// One source queue's transfer in progress.
struct ActiveTransfer {
    queue: QueueId,
    /// The producer name that the targets use for deduplication.
    producer: ProducerName,
    epoch: Epoch,
    first: Seq,
    batches: Vec<OutgoingBatch>,
    /// Ranges whose targets were all deleted.
    to_reroute: Vec<OffsetRange>,
    /// Messages of the current attempt that are still unanswered.
    in_flight: u64,
    failed: Option<ErrorBody>,
    attempts: u32,
    /// Set while waiting to retry.
    retry_at: Option<Instant>,
    _held: MemoryCharge,
}

/// All transfers in progress on this broker.
pub struct Transfers {
    pub publisher: Publisher,
    active: BTreeMap<ProducerHandle, ActiveTransfer>,
    last_handle: u32,
    /// Targets that appear deleted, and since when.
    deleted_since: HashMap<QueueId, Instant>,
    frames: Vec<BrokerFrame>,
    /// Set while publishes are unanswered.
    timeout_check_at: Option<Instant>,
}

impl Transfers {
    pub fn new() -> Transfers {
        Transfers {
            publisher: Publisher::to_fixed_queues(UNBOUNDED),
            active: BTreeMap::new(),
            last_handle: 0,
            deleted_since: HashMap::new(),
            frames: Vec::new(),
            timeout_check_at: None,
        }
    }

    pub fn has_capacity(&self) -> bool {
        self.active.len() < ACTIVE_TRANSFERS_MAX
    }

    /// When [`Transfers::retry_due`] or the publisher next has work.
    pub fn wake_at(&self) -> Option<Instant> {
        let again = self.active.values().filter_map(|transfer| transfer.retry_at);
        again.chain(self.publisher.wake_at()).chain(self.timeout_check_at).min()
    }

    /// Starts a transfer, replacing any active one of the same queue. That one came from an earlier
    /// leader term, and the new one repeats or follows it.
    ///
    /// # Errors
    /// If the batches do not decode as messages.
    pub fn start(
        &mut self,
        now: Instant,
        lookup: &dyn TargetLookup,
        letters: TransferRequest,
    ) -> Result<(), String> {
        let queue = letters.source.queue;
        let before = self.active.iter().find(|(_, transfer)| transfer.queue == queue);
        if let Some(handle) = before.map(|(handle, _)| *handle) {
            self.remove(handle);
        }
        let batches = build_batches(&letters, |queue| lookup.name_of(queue))?;
        let producer = match letters.transfer.is_move() {
            true => ProducerName::of_moved(queue),
            false => ProducerName::of_dead_letters(queue),
        };
        let mut held = letters.memory;
        held.set(batches.iter().map(|sheet| sheet.messages.len() as u64).sum());
        let transfer = ActiveTransfer {
            queue,
            producer,
            epoch: letters.epoch,
            first: letters.transfer.first,
            batches,
            to_reroute: Vec::new(),
            in_flight: 0,
            failed: None,
            attempts: 0,
            retry_at: None,
            _held: held,
        };
        self.send(now, lookup, transfer);
        Ok(())
    }

    /// Resends the rejected transfers whose backoff has elapsed.
    pub fn retry_due(&mut self, now: Instant, lookup: &dyn TargetLookup) {
        if self.timeout_check_at.take_if(|at| *at <= now).is_some() {
            self.publisher.tick();
        }
        let is_due = |transfer: &ActiveTransfer| transfer.retry_at.is_some_and(|at| at <= now);
        let due =
            self.active.iter().filter(|(_, transfer)| is_due(transfer)).map(|(handle, _)| *handle);
        for handle in due.collect::<Vec<_>>() {
            if let Some(transfer) = self.remove(handle) {
                self.send(now, lookup, transfer);
            }
        }
    }

    fn remove(&mut self, handle: ProducerHandle) -> Option<ActiveTransfer> {
        // A transfer that was never sent has no attached producer.
        self.publisher.detach(handle).ok();
        self.active.remove(&handle)
    }

    /// Sends the whole transfer in order. Targets deduplicate what they already have.
    fn send(&mut self, now: Instant, lookup: &dyn TargetLookup, mut transfer: ActiveTransfer) {
        self.last_handle = self.last_handle.wrapping_add(1);
        let handle = ProducerHandle(self.last_handle);
        transfer.attempts += 1;
        (transfer.in_flight, transfer.retry_at) = (0, None);
        transfer.to_reroute.clear();
        transfer.failed = self.leaderless_target_error(&transfer, lookup);
        if transfer.failed.is_none() {
            let name = Some(transfer.producer.clone());
            transfer.failed = self.publisher.attach(handle, name, false).err();
        }
        if transfer.failed.is_none() {
            // Polling for frames grants the initial credit.
            self.publisher.frames(CreditPolicy::Unrestricted, &mut self.frames);
            self.track_deleted_targets(now, &transfer, lookup);
            self.publish(now, lookup, handle, &mut transfer);
        }
        self.active.insert(handle, transfer);
    }

    /// Fails fast if a target has no leader. The publisher would wait for the full client retry
    /// timeout while the transfer occupies a slot.
    fn leaderless_target_error(
        &self,
        transfer: &ActiveTransfer,
        lookup: &dyn TargetLookup,
    ) -> Option<ErrorBody> {
        let mut queues = transfer.batches.iter().flat_map(|sheet| &sheet.queues);
        queues.find(|queue| lookup.leader(**queue) == Leadership::Vacant).map(|queue| {
            ErrorBody::not_done(ErrorCode::NotLeader, format!("queue {queue} has no leader"))
        })
    }

    fn publish(
        &mut self,
        now: Instant,
        lookup: &dyn TargetLookup,
        handle: ProducerHandle,
        transfer: &mut ActiveTransfer,
    ) {
        let is_gone = |queue: &QueueId| {
            let since = self.deleted_since.get(queue);
            since.is_some_and(|since| now.saturating_duration_since(*since) >= DELETED_QUEUE_GRACE)
        };
        for sheet in transfer.batches.iter().filter(|sheet| !sheet.queues.is_empty()) {
            let queues: Vec<_> = sheet.queues.iter().filter(|id| !is_gone(id)).copied().collect();
            if queues.is_empty() {
                transfer.to_reroute.push(sheet.run);
                continue;
            }
            let targets = Targets { queues, stamp: 0 };
            let count = sheet.messages.count();
            let frame = Publish {
                producer: handle,
                first: sheet.first,
                // A target that has expired this producer would reject a resend forever. Prefer a
                // duplicate to a loss.
                resent: false,
                exchange: sheet.exchange.clone(),
                routing_key: sheet.routing_key.clone(),
                messages: sheet.messages.clone(),
                mandatory: false,
                route: None,
                waited_ms: 0,
                expected_route: None,
                age_ms: None,
            };
            transfer.in_flight += u64::from(count);
            match lookup.run_limit(&targets) {
                None => self.publisher.publish(now, frame, Ok(&targets)),
                Some(most) => {
                    let runs = |frame: &Publish| Ok(most.split(frame, count, &targets));
                    self.publisher.publish_each(now, frame, runs, Vec::new());
                }
            }
        }
    }

    fn track_deleted_targets(
        &mut self,
        now: Instant,
        transfer: &ActiveTransfer,
        lookup: &dyn TargetLookup,
    ) {
        // Without the coordinator, a newly declared queue would look deleted.
        let knows = lookup.has_all_queues() && lookup.is_current();
        let is_gone = |queue: &QueueId| knows && lookup.leader(*queue) == Leadership::Deleted;
        self.deleted_since.retain(|queue, since| {
            now.saturating_duration_since(*since) < DELETED_QUEUE_RETENTION && is_gone(queue)
        });
        for queue in
            transfer.batches.iter().flat_map(|sheet| &sheet.queues).filter(|id| is_gone(id))
        {
            self.deleted_since.entry(*queue).or_insert(now);
        }
    }

    /// Processes the publisher's responses and appends finished transfers, with their source queue,
    /// to `finished`.
    pub fn collect_finished(
        &mut self,
        now: Instant,
        finished: &mut Vec<(QueueId, TransferResult)>,
    ) {
        self.publisher.frames(CreditPolicy::Unrestricted, &mut self.frames);
        for frame in self.frames.drain(..) {
            let (producer, answered, error) = match frame {
                BrokerFrame::Confirmed { producer, ranges } => {
                    let count = ranges.iter().map(|range| 1 + range.last.0 - range.first.0).sum();
                    (producer, count, None)
                }
                BrokerFrame::PublishFailed { producer, range, error } => {
                    (producer, 1 + range.last.0 - range.first.0, Some(error))
                }
                // Only credit frames remain.
                _ => continue,
            };
            let Some(transfer) = self.active.get_mut(&producer) else { continue };
            transfer.in_flight = transfer.in_flight.saturating_sub(answered);
            // Keep the first error; later ones are its consequences.
            transfer.failed = transfer.failed.take().or(error);
        }
        let waits = self.publisher.frames_in_flight() > 0;
        self.timeout_check_at =
            waits.then(|| self.timeout_check_at.unwrap_or(now + TIMEOUT_CHECK_INTERVAL));
        let is_answered =
            |transfer: &ActiveTransfer| transfer.in_flight == 0 && transfer.retry_at.is_none();
        let answered = self.active.iter().filter(|(_, transfer)| is_answered(transfer));
        for handle in answered.map(|(handle, _)| *handle).collect::<Vec<_>>() {
            let Some(transfer) = self.active.get_mut(&handle) else { continue };
            // Do not retry after a timeout: the transfer has held its slot for 30 s and others are
            // waiting.
            let silent = |error: &ErrorBody| {
                matches!(error.code, ErrorCode::TimedOut | ErrorCode::Unconfirmed)
            };
            if transfer.attempts < ATTEMPTS_MAX
                && transfer.failed.as_ref().is_some_and(|error| !silent(error))
            {
                transfer.retry_at = Some(now + RETRY_BACKOFF * 2_u32.pow(transfer.attempts - 1));
                continue;
            }
            let Some(ActiveTransfer { queue, epoch, first, to_reroute, failed, .. }) =
                self.remove(handle)
            else {
                continue;
            };
            let outcome = failed
                .map_or(TransferOutcome::Delivered { back: to_reroute }, TransferOutcome::Rejected);
            finished.push((queue, TransferResult { epoch, first, outcome }));
        }
    }
}
