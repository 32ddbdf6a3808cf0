//! The port through which a shard routes dead letters and moved messages and hands them over for
//! transfer. The `dead_letter` module implements it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::{
    Batch, Enqueue, Record, RemovalReason, StepAddress, TargetProgress, Transfer, TransferRun,
};
use bellwether_protocol::deduplication::{Marker, Sender};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Epoch, Offset, QueueId, Seq};
use bellwether_protocol::message::{Message, MessageBlock};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
use bellwether_protocol::unroutable::Unroutable;

use bellwether_telemetry::memory::MemoryCharge;

/// The queue that dead letters come from, with its dead-letter exchange.
#[derive(Clone, Debug)]
pub struct SourceQueue {
    pub queue: QueueId,
    pub virtual_host: VirtualHost,
    pub name: QueueName,
    pub exchange: ExchangeName,
    /// Replaces each message's own routing key, if set.
    pub routing_key: Option<RoutingKey>,
    /// Dead letters that no queue matches are dropped instead of kept.
    pub drops_unroutable: bool,
    /// An `x-death` header that a client published is replaced instead of continued.
    pub restarts_history: bool,
    /// The messages have waited for a delayed exchange, and did not die.
    pub is_delay_queue: bool,
    /// That exchange is a deduplicating one, which leaves `x-delay` to the next exchange.
    pub is_exchange_cache: bool,
}

impl SourceQueue {
    /// The queue with this effective definition and dead-letter exchange.
    #[must_use]
    pub fn of(definition: &QueueDefinition, exchange: ExchangeName) -> SourceQueue {
        SourceQueue {
            queue: definition.queue,
            virtual_host: definition.virtual_host.clone(),
            name: definition.name.clone(),
            exchange,
            routing_key: definition.dead_letters.routing_key.clone(),
            drops_unroutable: definition.behavior.unroutable != Unroutable::Wait,
            restarts_history: definition.amqp.is_some(),
            is_delay_queue: definition.behavior.is_delay_queue,
            is_exchange_cache: definition.behavior.is_exchange_cache,
        }
    }
}

/// Messages to send to their targets, with the log batches that hold them.
pub struct TransferRequest {
    pub source: SourceQueue,
    /// The source leader's epoch.
    pub epoch: Epoch,
    /// The target from whose backlog the messages are. `None` for the current transfer.
    pub backlog: Option<QueueId>,
    /// Transfers or parts of them, in order of their sequence numbers. Their times are Unix times.
    pub parts: Vec<Transfer>,
    /// The targets that must be left out, because they lack earlier messages.
    pub behind: BTreeSet<QueueId>,
    /// The request ends when no target has answered for this long.
    pub timeout: Duration,
    pub batches: Vec<Batch>,
    /// For the messages, if the source deduplicates.
    pub marker: Option<Marker>,
    /// Accounts for the batches' memory until the transfer ends.
    pub memory: MemoryCharge,
}

impl TransferRequest {
    /// The first sequence number.
    #[must_use]
    pub fn first(&self) -> Seq {
        self.parts.first().map_or(Seq(0), |part| part.first)
    }

    /// The result in which all targets but the `unfinished` ones have their messages.
    #[must_use]
    pub fn result(&self, unfinished: Vec<Unfinished>) -> TransferResult {
        TransferResult { epoch: self.epoch, backlog: self.backlog, first: self.first(), unfinished }
    }
}

/// The part of one dead-letter range that lies in one batch: consecutive offsets with the same
/// exchange and routing key.
#[derive(Clone, Debug)]
pub struct DeadMessages {
    /// Index into the requested dead-letter ranges.
    pub letter_index: usize,
    pub first: Offset,
    pub reason: RemovalReason,
    /// The exchange they were published to.
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    /// They arrived by dead-lettering, not from a client.
    pub from_dead_lettering: bool,
    /// The client that published them, if a delay queue has stored it.
    pub origin: Option<Arc<Sender>>,
    /// Where a step has published them, if they are not messages of the source queue.
    pub step: Option<StepAddress>,
    pub messages: MessageBlock,
}

/// Extracts the messages of `letters` from `batches`. Both must be in offset order. Each batch is
/// decoded once.
///
/// # Errors
/// If a range covers a record that holds no messages.
pub fn extract_messages(
    letters: &[TransferRun],
    batches: &[Batch],
) -> Result<Vec<DeadMessages>, String> {
    let (mut parts, mut passed) = (Vec::new(), 0);
    for batch in batches {
        while letters.get(passed).is_some_and(|letter_index| letter_index.run.end <= batch.base()) {
            passed += 1;
        }
        let here = letters.iter().enumerate().skip(passed);
        let mut here =
            here.take_while(|(_, letter_index)| letter_index.run.first < batch.end()).peekable();
        if here.peek().is_none() {
            continue;
        }
        let Record::Enqueue(enqueue) = batch.record().map_err(|error| error.to_string())? else {
            return Err(format!(
                "the record at {} is marked as a dead letter but is not a message",
                batch.base()
            ));
        };
        if enqueue.steps.is_some() {
            extract_steps(batch, enqueue, here, &mut parts);
            continue;
        }
        let refused = enqueue.is_refused().then_some(RemovalReason::Dropped);
        let sender = enqueue.producer.as_ref();
        let from_dead_lettering = sender.is_some_and(|producer| producer.name.is_of_dead_letters());
        let origin = enqueue.screening.and_then(|screening| screening.origin).map(Arc::new);
        let (mut rest, mut next) = (enqueue.messages, batch.base());
        for (place, letter_index) in here {
            let first = letter_index.run.first.max(next);
            let end = letter_index.run.end.min(batch.end());
            // The casts cannot overflow: both ranges lie within the batch.
            drop(rest.split_to((first.0 - next.0) as u32));
            let mut letters = rest.split_to((end.0 - first.0) as u32);
            next = first;
            while let Some((routing_key, messages)) = letters.split_by_key(&enqueue.routing_key) {
                let first = next;
                next = first.plus(u64::from(messages.count()));
                parts.push(DeadMessages {
                    letter_index: place,
                    first,
                    reason: refused.unwrap_or(letter_index.why),
                    exchange: enqueue.exchange.clone(),
                    routing_key,
                    from_dead_lettering,
                    origin: origin.clone(),
                    step: None,
                    messages,
                });
            }
        }
    }
    Ok(parts)
}

/// Like [`extract_messages`] for one step record, with the ranges that overlap it and their indexes.
fn extract_steps<'a>(
    batch: &Batch,
    mut rest: Enqueue,
    letters: impl Iterator<Item = (usize, &'a TransferRun)>,
    parts: &mut Vec<DeadMessages>,
) {
    let mut next = batch.base();
    for (letter_index, letter) in letters {
        let first = letter.run.first.max(next);
        let end = letter.run.end.min(batch.end());
        // The casts cannot overflow: both ranges lie within the batch.
        drop(rest.split_to((first.0 - next.0) as u32));
        next = first;
        for (address, messages) in rest.split_to((end.0 - first.0) as u32).into_step_parts() {
            let first = next;
            next = first.plus(messages.count().into());
            parts.push(DeadMessages {
                letter_index,
                first,
                reason: RemovalReason::Step,
                exchange: address.exchange.clone(),
                routing_key: address.routing_key.clone(),
                from_dead_lettering: false,
                origin: None,
                step: Some(address),
                messages,
            });
        }
    }
}

/// The result of routing a dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeadLetterRoute {
    To(Vec<QueueId>),
    /// Every target would form a dead-letter cycle.
    Cycle,
    /// This broker has yet to read the bindings or a target. The dead letter waits, and so do those
    /// behind it (guarantee G5).
    NotKnownYet,
    /// No queue matches, or the exchange does not exist. The source queue keeps the dead letter,
    /// and later ones may pass it.
    Unroutable,
    /// It is certain that no queue matches, and the source queue drops such dead letters.
    Dropped,
}

/// The bytes of a message, in both ways in which a length limit may count them.
#[derive(Clone, Copy, Debug)]
pub struct MessageSize {
    pub body: u64,
    pub with_headers: u64,
}

impl MessageSize {
    #[must_use]
    pub fn of(message: &Message) -> MessageSize {
        MessageSize { body: message.body.len() as u64, with_headers: message.size() as u64 }
    }
}

/// The interface through which shards route and send dead letters.
pub trait DeadLetterPort: Send + Sync {
    /// Changes whenever routing results may have changed.
    fn routing_version(&self) -> u64;

    /// Routes the messages, as consecutive runs of `(count, route)`. Does not block: it reads only
    /// headers and the cached bindings.
    fn routes(&self, sender: &SourceQueue, dead: &DeadMessages) -> Vec<(u32, DeadLetterRoute)>;

    /// Starts a transfer. The result arrives as [`crate::shard::input::ShardInput::TransferFinished`].
    /// Returns `false` if too many transfers are pending.
    fn submit(&self, letters: TransferRequest) -> bool;

    /// Those of `targets` whose length limit kept messages must respect.
    fn limited_among(&self, _targets: &[QueueId]) -> Vec<QueueId> {
        Vec::new()
    }

    /// Those of these limited targets that have no room for the `next` message, or `None` while that
    /// is unknown. Does not block: the port asks them in the background, so call it again. `now_ms`
    /// is the cluster time.
    fn full_among(
        &self,
        _targets: &[QueueId],
        _next: MessageSize,
        _now_ms: u64,
    ) -> Option<Vec<QueueId>> {
        None
    }

    /// Takes their room for as many of the first `messages` as fit, and returns their number.
    fn take_room(&self, _targets: &[QueueId], _messages: &[Message], _now_ms: u64) -> usize {
        0
    }

    /// Whether the virtual host is being deleted, and with it every target of its transfers.
    fn is_deleting_host(&self, _host: &VirtualHost) -> bool {
        false
    }

    /// What this broker's catalog knows of a queue that has sent transfers.
    fn source_status(&self, _source: QueueId) -> SourceStatus {
        SourceStatus::Exists
    }
}

/// Whether a source queue still exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceStatus {
    Exists,
    /// The catalog has seen its deletion.
    Deleted,
    /// A current catalog lacks it. It was deleted long ago, or has just been declared.
    Missing,
    /// The catalog lacks it, but is not current.
    Unknown,
}

/// The result of a finished transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferResult {
    /// The epoch in which the transfer was submitted.
    pub epoch: Epoch,
    /// As in the request.
    pub backlog: Option<QueueId>,
    /// The first sequence number, which identifies the transfer.
    pub first: Seq,
    /// The targets that are not known to have all their messages, in ascending order.
    pub unfinished: Vec<Unfinished>,
}

impl TransferResult {
    /// Why `target` lacks messages, if it does.
    #[must_use]
    pub fn obstacle_of(&self, target: QueueId) -> Option<&Obstacle> {
        let at = self.unfinished.binary_search_by_key(&target, |one| one.target).ok()?;
        Some(&self.unfinished[at].obstacle)
    }
}

/// A target that may lack messages of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unfinished {
    pub target: QueueId,
    /// It has stored its messages with lower sequence numbers.
    pub next: Seq,
    pub obstacle: Obstacle,
}

impl Unfinished {
    #[must_use]
    pub fn progress(&self) -> TargetProgress {
        let is_deleted = self.obstacle == Obstacle::Deleted;
        TargetProgress { target: self.target, next: self.next, is_deleted }
    }
}

/// Why a target lacks messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// It was left out; see [`TransferRequest::behind`].
    Behind,
    Deleted,
    /// It refused them or did not answer.
    Failed(ErrorBody),
}

/// A target that has stored none of a queue's messages for some seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedTarget {
    pub source: QueueId,
    pub target: QueueId,
    /// The messages that wait for it.
    pub messages: u64,
    pub blocked_for: Duration,
    pub why: String,
}
