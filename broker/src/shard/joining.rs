//! Publishes of one producer that reach a queue together become one record.
//!
//! A producer that writes to many queues in turn sends a frame for each message, and each queue sees numbers with gaps between them. As
//! records of their own they would each be checksummed, streamed, indexed and applied, on every replica. A queue remembers only the highest
//! number of a producer, and a record is in a log whole or not at all: so one record that ends with the highest of their numbers tells a retry of
//! any of them as well as a record for each would (promise G7).

use std::iter::Peekable;
use std::vec;

use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::MessageBlock;

use super::input::QueuePublish;
use super::leader::Waiter;

/// Bytes of messages that are joined, at most: what a client puts into one frame. Longer records gain nothing, and are read whole for any of
/// their messages.
const JOINED_BYTES_MAX: usize = 64 * 1024;

/// Publishes that came together and have not been looked at yet, in their order.
pub(super) type Behind = Peekable<vec::IntoIter<QueuePublish>>;

/// Adds to `head`, which the queue has admitted and of which it has nothing, the messages of the next publishes, as long as it would admit those
/// in the same way. Answers who waits for these.
pub(super) fn join(head: &mut QueuePublish, behind: &mut Behind) -> Vec<Waiter> {
    // By the number 1 replicas know a producer that was forgotten and begins anew: it has to stand in the record.
    let Some(mut last) = last_of(head).filter(|_| head.first > Seq(1)) else { return Vec::new() };
    let mut bytes = head.messages.len();
    let (mut blocks, mut waiters) = (Vec::new(), Vec::new());
    while let Some(next_last) = behind.peek().and_then(last_of)
        && let Some(next) = behind.next_if(|next| {
            let fits = bytes + next.messages.len() <= JOINED_BYTES_MAX;
            fits && is_alike(head, next) && follows(last, next)
        })
    {
        (last, bytes) = (next_last, bytes + next.messages.len());
        blocks.push(next.messages);
        waiters.push(Waiter::Publish { origin: next.origin, token: next.token });
    }
    if !blocks.is_empty() {
        head.messages = MessageBlock::concat(std::iter::once(&head.messages).chain(&blocks));
        head.first = Seq(last.0 + 1 - u64::from(head.messages.count()));
    }
    waiters
}

/// Whether what a record says once is true of both. Times to live count from when each publish was made.
fn is_alike(head: &QueuePublish, next: &QueuePublish) -> bool {
    (head.queue, &head.producer) == (next.queue, &next.producer)
        && (&head.exchange, &head.routing_key) == (&next.exchange, &next.routing_key)
        && head.messages.is_plain()
        && next.messages.is_plain()
}

/// Whether all of it is new to a queue that has its producer's messages up to `last`, and it overtakes nothing.
fn follows(last: Seq, next: &QueuePublish) -> bool {
    let overtakes = next.chained && next.previous > last;
    next.first > last && !overtakes
}

/// The number of its last message; none when no queue would admit it.
fn last_of(publish: &QueuePublish) -> Option<Seq> {
    let end = publish.first.0.checked_add(u64::from(publish.messages.count()))?;
    (!publish.messages.is_empty()).then(|| Seq(end - 1))
}
