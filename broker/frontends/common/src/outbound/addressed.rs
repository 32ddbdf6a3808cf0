//! Publishes with an [`Address`]. Each is a batch of its own, of which the topic log gets a wrapped
//! copy. The other queues get the message as it is, and one confirm covers both.

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::message::MessageBlock;
use bellwether_topics::Address;

use super::{ChannelId, Message, Outbound, Route, Stamp};

impl Outbound {
    /// Like [`Outbound::publish_stamped`]. The caller has checked the permissions for `address`.
    pub fn publish_addressed(
        &mut self,
        now: Instant,
        (channel, tag): (ChannelId, Option<u64>),
        route: &Arc<Route>,
        message: &Message<'_>,
        stamp: Option<Stamp>,
        address: Option<&Address>,
    ) {
        if address.is_some()
            && let Some(earlier) = self.lanes.get(&route.queues[0]).and_then(|lane| lane.open)
        {
            self.seal(now, earlier);
        }
        self.publish_stamped(now, (channel, tag), route, message, stamp);
        let Some(address) = address else { return };
        let (exchange, body) = address.wrap(&route.exchange, message.body);
        let mut builder = MessageBlock::builder();
        builder.push_with_properties(message.headers, &body, message.properties);
        let block = builder.finish();
        self.bytes += block.len() as u64;
        self.last_batch(route).wrapped = Some((exchange, block));
    }
}
