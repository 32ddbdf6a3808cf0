//! Builds the outgoing batches of a transfer. Dead letters get a new `x-death` entry and lose their
//! TTL, so that they do not expire again. Moved messages and those of steps are sent unchanged.

use std::sync::Arc;

use bellwether_log::{RemovalReason, Transfer};
use bellwether_protocol::deduplication::{Marker, Role, Sender};
use bellwether_protocol::ids::{OffsetRange, QueueId, Seq};
use bellwether_protocol::kept::without_notes;
use bellwether_protocol::message::{
    MESSAGE_BYTES_MAX, Message, MessageBlock, MessageBlockBuilder, Properties, size_limit_needed,
};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_shard::shard::dead_letter_port::{
    DeadMessages, SourceQueue, TransferRequest, extract_messages,
};

use super::delayed::with_ended_delays;
use super::departure::Departure;
use super::moved::{MoveTarget, restore_addresses};

/// Maximum size of an outgoing batch with more than one message. `x-death` makes messages larger,
/// so one log batch may have to be split.
const OUTGOING_BYTES_MAX: usize = 256 * 1024;

/// Messages with the same targets and routing key, and with consecutive offsets and sequence
/// numbers.
pub struct OutgoingBatch {
    pub first: Seq,
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    pub messages: MessageBlock,
    pub queues: Vec<QueueId>,
    /// Set for clients' messages from a delay queue, so that their targets check their keys, and
    /// for the mandatory messages of steps.
    pub sender: Option<Arc<Sender>>,
}

/// Builds all batches of the transfer, in order. `target_of` describes the target of a move.
///
/// # Errors
/// If a range covers a record that holds no messages.
pub fn build_batches(
    letters: &TransferRequest,
    target_of: impl Fn(QueueId) -> Option<MoveTarget>,
) -> Result<Vec<OutgoingBatch>, String> {
    let mut built = Vec::new();
    for part in &letters.parts {
        built.extend(build_part(letters, part, &target_of)?);
    }
    Ok(built)
}

fn build_part(
    TransferRequest { source, batches, marker, .. }: &TransferRequest,
    transfer: &Transfer,
    target_of: impl Fn(QueueId) -> Option<MoveTarget>,
) -> Result<Vec<OutgoingBatch>, String> {
    let numbers: Vec<_> = transfer.numbered_runs().map(|(first, _)| first.0).collect();
    let mut sheets = Vec::new();
    let mut extracted = extract_messages(&transfer.runs, batches)?;
    // The messages of steps were never in the source, so they do not get its mark.
    if let Some(marker) = marker.as_ref().filter(|_| !transfer.is_of_steps()) {
        extracted = extracted.into_iter().flat_map(|dead| marked(marker, dead)).collect();
    }
    for mut dead in extracted {
        if source.is_delay_queue || transfer.is_move() {
            dead.messages = without_notes(&dead.messages);
        }
        let letter = &transfer.runs[dead.letter_index];
        // A kept retry was stored as refused, so only its transfer says that it is being moved.
        let addressed = match letter.why {
            RemovalReason::Moved => {
                let queue = transfer.route_of(letter).first().and_then(|queue| target_of(*queue));
                restore_addresses(&source.name, &dead, queue.as_ref())
            }
            RemovalReason::Step => {
                vec![(dead.exchange.clone(), dead.routing_key.clone(), dead.messages.clone())]
            }
            _ if source.is_delay_queue => {
                let messages = with_ended_delays(source, &dead);
                vec![(dead.exchange.clone(), dead.routing_key.clone(), messages)]
            }
            _ => {
                let key = source.routing_key.as_ref().unwrap_or(&dead.routing_key);
                let each = with_deaths(source, &dead, transfer.time_ms).into_iter();
                each.map(|messages| (source.exchange.clone(), key.clone(), messages)).collect()
            }
        };
        let mut first = dead.first;
        for (exchange, routing_key, messages) in addressed {
            let run = OffsetRange::new(first, first.plus(u64::from(messages.count())));
            first = run.end;
            sheets.push(OutgoingBatch {
                first: Seq(numbers[dead.letter_index] + (run.first.0 - letter.run.first.0)),
                messages,
                exchange,
                routing_key,
                queues: transfer.route_of(letter).to_vec(),
                sender: sender_of(source, &dead),
            });
        }
    }
    Ok(sheets)
}

/// The messages with their marks, in parts that the added bytes cannot take past a record's limit.
fn marked(marker: &Marker, mut dead: DeadMessages) -> Vec<DeadMessages> {
    marker.mark(dead.first, &mut dead.messages);
    let mut pending = vec![dead];
    let mut parts = Vec::new();
    while let Some(mut part) = pending.pop() {
        let half = part.messages.count() / 2;
        if half == 0 || part.messages.len() <= OUTGOING_BYTES_MAX {
            parts.push(part);
            continue;
        }
        let front = DeadMessages { messages: part.messages.split_to(half), ..part.clone() };
        part.first = part.first.plus(half.into());
        pending.extend([part, front]);
    }
    parts
}

fn sender_of(source: &SourceQueue, dead: &DeadMessages) -> Option<Arc<Sender>> {
    if let Some(step) = &dead.step {
        return step.is_mandatory.then(|| Sender::mandatory(None));
    }
    if !source.is_delay_queue || dead.reason == RemovalReason::Moved {
        return None;
    }
    let unknown_client = || Arc::new(Sender { role: Role::Delayed, ..Sender::default() });
    dead.origin.clone().or_else(|| (!dead.from_dead_lettering).then(unknown_client))
}

/// The messages as they leave their queue, in blocks of limited size.
pub(super) fn with_deaths(
    source: &SourceQueue,
    dead: &DeadMessages,
    time_ms: u64,
) -> Vec<MessageBlock> {
    let (departure, messages) = (Departure::new(source, dead), &dead.messages);
    let (mut blocks, mut block) = (Vec::new(), MessageBlockBuilder::default());
    for (Message { headers, body }, asked) in messages.iter().zip(messages.properties()) {
        let grown = departure.for_transfer(headers.clone(), asked.ttl_ms, time_ms);
        // Leave out a history with which the message could be neither delivered nor restored.
        let bytes = grown.as_ref().map_or(0, |headers| headers.len()) + body.len();
        let fits = size_limit_needed(bytes, body.len()) <= MESSAGE_BYTES_MAX;
        let headers = if fits { grown } else { headers };
        let bytes = headers.as_ref().map_or(0, |headers| headers.len()) + body.len();
        if !block.is_empty() && block.len() + bytes > OUTGOING_BYTES_MAX {
            blocks.push(block.finish());
        }
        // Drop the TTL: it has expired or no longer applies.
        let asks = Properties { priority: asked.priority, ..Properties::default() };
        block.push_with_properties(headers.as_deref(), &body, asks);
    }
    blocks.push(block.finish());
    blocks
}
