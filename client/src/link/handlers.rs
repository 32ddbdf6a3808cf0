//! Frame handlers: the interfaces through which a connection calls its producers and consumers.

use std::fmt::Debug;
use std::sync::Arc;

use bellwether_protocol::client::{Deliver, Withheld};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{ConsumerHandle, OffsetRange, ProducerHandle, SeqRange};
use bellwether_protocol::partitions::ReaderRole;

use super::LinkId;

/// Receives the frames addressed to one producer.
pub(crate) trait ProducerHandler: Send + Sync + Debug {
    /// The broker confirmed the messages in `ranges`.
    fn on_confirmed(&self, ranges: &[SeqRange]);

    /// A queue dropped the messages in `ranges` because it has their keys.
    fn on_duplicates(&self, ranges: &[SeqRange]);

    /// The broker routed `range`. `route` is the number of queues and the routing stamp.
    fn on_routed(&self, link: LinkId, handle: ProducerHandle, range: SeqRange, route: (u32, u64));

    /// The broker reported a failure for the messages in `range`.
    fn on_publish_failed(
        &self,
        link: LinkId,
        handle: ProducerHandle,
        range: SeqRange,
        error: &ErrorBody,
    );

    /// The broker granted credit, as `(messages, bytes)`, or reported why it withholds credit.
    fn on_credit(
        self: Arc<Self>,
        link: LinkId,
        handle: ProducerHandle,
        granted: (u64, u64),
        withheld: Option<Withheld>,
    );
}

/// Receives the frames addressed to one consumer, and the loss of its connection.
pub(crate) trait ConsumerHandler: Send + Sync + Debug {
    /// The broker delivered messages. An error closes the connection.
    fn on_deliver(self: Arc<Self>, link: LinkId, deliver: Deliver) -> Result<(), String>;

    /// The broker confirmed the settle frames numbered up to `up_to`.
    fn on_settled(self: Arc<Self>, link: LinkId, handle: ConsumerHandle, up_to: u64);

    /// The broker reported a failure for settle frame `number`.
    fn on_settle_failed(
        self: Arc<Self>,
        link: LinkId,
        handle: ConsumerHandle,
        number: u64,
        error: &ErrorBody,
    );

    /// The broker revoked the deliveries in `ranges` after their ack timeout.
    fn on_revoked(&self, link: LinkId, handle: ConsumerHandle, ranges: &[OffsetRange]);

    /// The role of a stream's reader in its group changed. Other consumers have none.
    fn on_role(&self, _link: LinkId, _handle: ConsumerHandle, _role: ReaderRole) {}

    /// The broker closed the consumer.
    fn on_closed_by_broker(&self, link: LinkId, handle: ConsumerHandle, error: ErrorBody);

    /// The connection closed.
    fn on_link_lost(&self, link: LinkId);
}
