//! Publish coalescing: merges publishes from one producer that reach a queue together into one
//! record.
//!
//! A producer that alternates between many queues sends one frame per message, and each queue sees
//! gaps in its sequence numbers. As separate records, each would be checksummed, streamed, indexed
//! and applied on every replica. A queue tracks only a producer's highest sequence number, and
//! records are atomic. So one record that ends at the highest number deduplicates retries just as
//! well (guarantee G7).

use std::iter::Peekable;
use std::vec;

use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::{KEYED_MESSAGES_MAX, KEYS_BYTES_MAX, MessageBlock};

use super::Waiter;
use crate::shard::input::QueuePublish;

/// Maximum message bytes per coalesced record, the same as a client's frame. Larger records gain
/// nothing and must be read whole for any one message.
const COALESCED_BYTES_MAX: usize = 64 * 1024;

/// The unprocessed publishes of the same input, in order.
pub(crate) type FollowingPublishes = Peekable<vec::IntoIter<QueuePublish>>;

/// Appends the following publishes to `head` for as long as the queue would admit them in the same
/// way. `head` must be admitted and entirely new. Their routing keys may differ.
/// Returns the waiters of the merged publishes.
pub(crate) fn coalesce(
    head: &mut QueuePublish,
    following: &mut FollowingPublishes,
    may_join: impl Fn(&QueuePublish) -> bool,
) -> Vec<Waiter> {
    // Sequence number 1 tells replicas that an expired producer has restarted, so it must appear in
    // the record unchanged.
    let Some(mut last) = last_seq(head).filter(|_| head.first > Seq(1)) else { return Vec::new() };
    let mut size = RecordSize::default().plus(head, head);
    let (mut blocks, mut waiters) = (Vec::new(), Vec::new());
    while let Some(next_last) = following.peek().and_then(last_seq)
        && let Some(next) = following.next_if(|next| {
            let fits = size.plus(head, next).fits();
            fits && is_compatible(head, next) && follows(last, next) && may_join(next)
        })
    {
        (last, size) = (next_last, size.plus(head, &next));
        blocks.push((next.routing_key, next.messages));
        waiters.push(Waiter::Publish { origin: next.origin, token: next.token });
    }
    if !blocks.is_empty() {
        let others = blocks.iter().map(|(key, block)| (key, block));
        let all = std::iter::once((&head.routing_key, &head.messages)).chain(others);
        head.messages = match size.is_keyed {
            true => MessageBlock::concat_keyed(all),
            false => MessageBlock::concat(all.map(|(_, block)| block)),
        };
        head.first = Seq(last.0 + 1 - u64::from(head.messages.count()));
    }
    waiters
}

/// The size of a coalesced record.
#[derive(Clone, Copy, Default)]
struct RecordSize {
    bytes: usize,
    messages: u32,
    /// The bytes of its keys, should it be keyed.
    keys: usize,
    is_keyed: bool,
}

impl RecordSize {
    /// The size once `next` has joined a record that begins with `head`.
    fn plus(self, head: &QueuePublish, next: &QueuePublish) -> RecordSize {
        let has_other_keys = next.messages.is_keyed() || next.routing_key != head.routing_key;
        RecordSize {
            bytes: self.bytes + next.messages.len(),
            messages: self.messages + next.messages.count(),
            keys: self.keys + next.messages.keys_len(&next.routing_key),
            is_keyed: self.is_keyed || has_other_keys,
        }
    }

    fn fits(self) -> bool {
        let keys_fit = self.messages <= KEYED_MESSAGES_MAX && self.keys <= KEYS_BYTES_MAX;
        self.bytes <= COALESCED_BYTES_MAX && (!self.is_keyed || keys_fit)
    }
}

/// Whether both publishes can share a record's header. Messages with properties cannot, because
/// TTLs count from each publish's own time. A topic log's commands must each pass its fence, and a
/// report of duplicates needs exact sequence numbers.
fn is_compatible(head: &QueuePublish, next: &QueuePublish) -> bool {
    (head.queue, &head.producer) == (next.queue, &next.producer)
        && head.exchange == next.exchange
        && head.messages.is_plain()
        && next.messages.is_plain()
        && !next.may_hold_topic_commands()
        && head.sender == next.sender
        && !head.wants_duplicates()
        && head.ids.is_none()
        && next.ids.is_none()
}

/// Whether `next` is entirely new to a queue that has sequence numbers up to `last`, and skips no
/// predecessor.
fn follows(last: Seq, next: &QueuePublish) -> bool {
    let overtakes = next.chained && next.previous > last;
    next.first > last && !overtakes
}

/// The sequence number of the last message, or `None` if the publish is empty or overflows.
fn last_seq(publish: &QueuePublish) -> Option<Seq> {
    let end = publish.first.0.checked_add(u64::from(publish.messages.count()))?;
    (!publish.messages.is_empty()).then(|| Seq(end - 1))
}
