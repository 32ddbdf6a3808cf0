//! Saved messages: messages together with what their queue knows about them. Backup files and the
//! backup requests use the same encoding. All times are milliseconds since the Unix epoch.

use bytes::{Bytes, BytesMut};

use crate::frame::{FrameError, Problem};
use crate::ids::Offset;
use crate::message::{ASKING_MESSAGES_MAX, MessageBlock};
use crate::names::{ExchangeName, QueueName, RoutingKey};
use crate::wire::{Reader, Wire, wire_enum, wire_struct};

/// Maximum runs in a page. Each becomes one log record, and all are appended in one turn.
pub const PAGE_RUNS_MAX: usize = 4096;
/// Maximum messages in a page.
pub const PAGE_MESSAGES_MAX: u64 = ASKING_MESSAGES_MAX as u64;
/// Maximum targets of all runs in a page, which take 1 MiB in the log.
pub const PAGE_TARGETS_MAX: usize = 65_536;
/// The usual size of a page. A single run may be larger.
pub const PAGE_BYTES: usize = 1024 * 1024;

/// Upper bounds on the encoding of a run's fixed fields, and on the cost of a target beside its name.
const RUN_FIXED_BYTES: usize = 128;
const TARGET_FIXED_BYTES: usize = PAGE_BYTES / PAGE_TARGETS_MAX;

/// Runs of one queue, in the order in which they are restored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedPage(pub Vec<SavedRun>);

/// Consecutive messages that were stored together and are in the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedRun {
    /// The first message's offset. For messages in transfer, its position among those.
    pub first: Offset,
    /// When the queue stored them.
    pub time_ms: u64,
    /// The exchange that they were published to.
    pub exchange: ExchangeName,
    /// Their routing key, unless the block is keyed.
    pub routing_key: RoutingKey,
    /// The messages, as their producer encoded them.
    pub messages: MessageBlock,
    /// What the queue knows about them.
    pub state: SavedState,
}

/// The state of saved messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedState {
    /// How often they were requeued.
    pub returns: u32,
    /// When their retry delay ends.
    pub retry_ms: Option<u64>,
    /// When they expire.
    pub expires_ms: Option<u64>,
    /// When they are due, unless they have been released.
    pub due_ms: Option<u64>,
    /// Whether they count toward a byte limit. Messages from before the limit do not.
    pub is_sized: bool,
    /// Whether they arrived as dead letters, so that their `x-death` history continues.
    pub was_dead_lettered: bool,
    /// Set if they wait to be transferred to other queues.
    pub departure: Option<Departure>,
}

impl SavedState {
    /// Records that the messages may have been delivered although `returns` is 0. The mark is a
    /// retry delay that ended at time 0.
    pub fn mark_redelivered(&mut self) {
        self.retry_ms = Some(0);
    }

    /// Whether the messages have the mark of [`SavedState::mark_redelivered`].
    #[must_use]
    pub fn is_marked_redelivered(&self) -> bool {
        self.returns == 0 && self.retry_ms == Some(0)
    }
}

/// Why and where messages leave their queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Departure {
    /// Why they leave.
    pub reason: DepartureReason,
    /// The queues that still lack them. Empty if they have yet to be routed.
    pub targets: Vec<QueueName>,
    /// When they were routed.
    pub time_ms: u64,
    /// Whether another target has stored them.
    pub is_stored: bool,
}

/// Why messages leave their queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DepartureReason {
    /// Their TTL, or their delay in a delayed exchange, has ended.
    Expired,
    /// They have reached the delivery limit.
    Undeliverable,
    /// The queue was over its length limit.
    Dropped,
    /// A consumer rejected them.
    Rejected,
    /// A consumer moved them.
    Moved,
    /// A step published them. They were never messages of this queue.
    Step,
}

impl SavedPage {
    /// The number of messages.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.iter().map(SavedRun::count).sum()
    }

    /// Encodes the page.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.put(&mut out);
        out.freeze()
    }

    /// The inverse of [`SavedPage::encode`].
    ///
    /// # Errors
    /// The bytes are malformed, or the page exceeds a limit.
    pub fn decode(bytes: Bytes) -> Result<SavedPage, FrameError> {
        Reader::new(bytes).finish()
    }

    /// Removes the first `count` messages, or all if there are fewer.
    pub fn skip(&mut self, mut count: u64) {
        self.0.retain_mut(|run| {
            let skipped = count.min(run.count());
            count -= skipped;
            drop(run.messages.split_to(skipped as u32));
            run.first = run.first.plus(skipped);
            run.count() > 0
        });
    }

    /// The first runs that fit into `bytes_max`. If none does, a part of the first, which holds at
    /// least one message.
    #[must_use]
    pub fn front(&self, bytes_max: usize) -> SavedPage {
        let mut bytes = 0;
        let fitting = self.0.iter().take_while(|run| {
            bytes += run.size();
            bytes <= bytes_max
        });
        let mut runs: Vec<_> = self.0.iter().take(fitting.count().max(1)).cloned().collect();
        while let [only] = &mut runs[..]
            && only.count() > 1
            && only.size() > bytes_max
        {
            only.messages = only.messages.slice(0, only.messages.count() / 2);
        }
        SavedPage(runs)
    }
}

impl SavedRun {
    /// The number of messages.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.messages.count().into()
    }

    /// The queues that lack the messages.
    #[must_use]
    pub fn targets(&self) -> &[QueueName] {
        self.state.departure.as_ref().map_or(&[], |departure| &departure.targets)
    }

    /// An upper bound on the encoded size.
    #[must_use]
    pub fn size(&self) -> usize {
        let targets = self.targets().iter().map(|name| TARGET_FIXED_BYTES + name.as_str().len());
        let address = self.exchange.as_str().len() + self.routing_key.as_str().len();
        let keys = self.messages.encoded_keys().map_or(0, Bytes::len);
        RUN_FIXED_BYTES + address + keys + self.messages.len() + targets.sum::<usize>()
    }
}

wire_struct!(SavedRun { first, time_ms, exchange, routing_key, messages, state });
wire_struct!(SavedState {
    returns,
    retry_ms,
    expires_ms,
    due_ms,
    is_sized,
    was_dead_lettered,
    departure
});
wire_struct!(Departure { reason, targets, time_ms, is_stored });
wire_enum!(DepartureReason "departure reason" {
    Expired = 1, Undeliverable = 2, Dropped = 3, Rejected = 4, Moved = 5, Step = 6,
});

impl Wire for SavedPage {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let check = |what, value: u64, max: u64| match value <= max {
            true => Ok(()),
            false => Err(Problem::Limit { what, value, max }),
        };
        let count = reader.array()?;
        check("runs of a page", count.into(), PAGE_RUNS_MAX as u64)?;
        let page = SavedPage((0..count).map(|_| SavedRun::take(reader)).collect::<Result<_, _>>()?);
        check("messages of a page", page.count(), PAGE_MESSAGES_MAX)?;
        let targets = page.0.iter().map(|run| run.targets().len() as u64).sum();
        check("targets of a page", targets, PAGE_TARGETS_MAX as u64)?;
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(first: u64, count: u64) -> SavedRun {
        let bodies = (first..first + count).map(|n| (None, Bytes::from(format!("{n:100}"))));
        SavedRun {
            first: Offset(first),
            time_ms: u64::MAX,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("key").unwrap(),
            messages: MessageBlock::from_messages(bodies),
            state: SavedState::default(),
        }
    }

    #[test]
    fn a_page_that_is_sent_in_parts_keeps_every_message_at_its_offset() {
        for bytes_max in [0, 500, 2_000, 10_000] {
            let (mut page, mut next) = (SavedPage(vec![run(0, 1), run(1, 30), run(31, 2)]), 0);
            while page.count() > 0 {
                let front = page.front(bytes_max);
                assert!(front.count() == 1 || front.encode().len() <= bytes_max);
                for part in &front.0 {
                    assert_eq!(*part, run(next, part.count()));
                    next += part.count();
                }
                page.skip(front.count());
            }
            assert_eq!(next, 33);
        }
    }

    #[test]
    fn the_redelivered_mark_survives_encoding() {
        let mut page = SavedPage(vec![run(0, 1)]);
        assert!(!page.0[0].state.is_marked_redelivered());
        page.0[0].state.mark_redelivered();
        assert!(page.0[0].state.is_marked_redelivered());
        assert_eq!(SavedPage::decode(page.encode()).unwrap(), page);
    }

    #[test]
    fn a_page_over_a_limit_is_refused() {
        for (runs, what) in [
            (vec![run(0, 1); PAGE_RUNS_MAX + 1], "runs of a page"),
            (vec![run(0, PAGE_MESSAGES_MAX + 1)], "messages of a page"),
        ] {
            let error = SavedPage::decode(SavedPage(runs).encode()).unwrap_err();
            assert!(error.to_string().contains(what), "{error}");
        }
    }
}
