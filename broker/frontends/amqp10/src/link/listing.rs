//! A link's rows in the listings of links and of consumers.

use bellwether_amqp10::{Attach, Role, TargetKind};
use bellwether_cluster::stats::Registration;
use bellwether_protocol::client::stats::{ConsumerStats, SessionLinkStats};
use bellwether_shard::names::QueueKind;

use super::{Consumer, Link, Publisher, Requests, State};

/// The most characters of a name or an address that are listed.
const LISTED_CHARACTERS_MAX: usize = 160;

impl Link {
    /// `None` unless it is attached.
    pub fn row(&self) -> Option<SessionLinkStats> {
        let mut row = SessionLinkStats::new(shortened(&self.name));
        row.handle = self.id.slot().handle;
        row.address.clone_from(&self.listed_address);
        match &self.state {
            State::Publisher(Publisher { inflow, .. })
            | State::Requests(Requests { inflow, .. }) => {
                row.incoming = true;
                row.credit = inflow.credit.left();
                row.delivery_count = inflow.credit.delivery_count();
                row.unsettled = inflow.credit.unanswered();
            }
            State::Consumer(Consumer { outflow, .. }) | State::Responses(outflow) => {
                row.credit = outflow.free_credit();
                row.delivery_count = outflow.delivery_count();
                row.unsettled =
                    self.consumer().map_or(0, |consumer| consumer.source.relayed.held());
            }
            State::Attaching(_) | State::Detaching(_) | State::Released => return None,
        }
        Some(row)
    }

    /// A reply queue is not listed, and so neither is its consumer.
    pub fn listed_consumer(&self) -> Option<&Consumer> {
        self.consumer().filter(|consumer| !QueueKind::of(consumer.source.queue).is_reply())
    }

    pub fn consumer_row(&self, registration: &Registration) -> Option<ConsumerStats> {
        let Consumer { source, outflow, .. } = self.listed_consumer()?;
        let mut row = registration.consumer(source.name.clone(), shortened(&self.name));
        row.channel = Some(self.id.slot().channel);
        row.handle = source.relayed.handle();
        row.priority = source.priority;
        row.unacked = Some(source.relayed.held());
        row.ack_required = !outflow.is_settled();
        Some(row)
    }
}

/// The address of the node that a client's `attach` names.
pub(super) fn address(attach: &Attach) -> String {
    let address = match (attach.role, &attach.source, &attach.target) {
        (Role::Receiver, Some(source), _) => source.address.as_deref(),
        (Role::Sender, _, Some(TargetKind::Node(target))) => target.address.as_deref(),
        (Role::Receiver | Role::Sender, ..) => None,
    };
    shortened(address.unwrap_or_default())
}

fn shortened(text: &str) -> String {
    text.chars().take(LISTED_CHARACTERS_MAX).collect()
}
