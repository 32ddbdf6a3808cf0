//! The disposition of settled messages, and how many fit in one frame.

use bellwether_protocol::client::{Failure, MOVE_MESSAGES_MAX, Settlement};
use bellwether_protocol::ids::OffsetRange;
use bellwether_protocol::names::QueueName;

/// How messages are settled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Disposition {
    pub(crate) settlement: Settlement,
    /// The target queue of a move.
    pub(crate) to: Option<QueueName>,
    pub(crate) failure: Option<Box<Failure>>,
}

impl From<Settlement> for Disposition {
    fn from(settlement: Settlement) -> Disposition {
        Disposition { settlement, to: None, failure: None }
    }
}

impl Disposition {
    /// The same requeue without its chosen delay, if it has one.
    pub(crate) fn without_delay(&self) -> Option<Disposition> {
        let mut plain = self.clone();
        plain.failure.as_mut()?.retry_after_ms.take()?;
        (self.settlement == Settlement::Return).then_some(plain)
    }

    /// Splits `range` into parts that each fit in one frame.
    pub(crate) fn parts(&self, range: OffsetRange) -> impl Iterator<Item = OffsetRange> + use<> {
        let most = self.messages_max();
        let mut rest = range;
        std::iter::from_fn(move || {
            let part = OffsetRange::new(rest.first, rest.end.min(rest.first.plus(most)));
            rest.first = part.end;
            (part.count() > 0).then_some(part)
        })
    }

    /// The maximum number of messages that one frame can settle.
    pub(crate) fn messages_max(&self) -> u64 {
        match self.settlement {
            Settlement::Move => MOVE_MESSAGES_MAX,
            Settlement::Ack | Settlement::Reject | Settlement::Return => u64::from(u32::MAX),
        }
    }
}
