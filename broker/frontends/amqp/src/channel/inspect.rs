//! Describes a channel and its consumers for the statistics.

use std::time::Instant;

use bellwether_cluster::stats::{Inspection, Registration};
use bellwether_protocol::client::stats::{ChannelStats, ClientKind, ConsumerStats};

use super::consumers::{Consumer, Role};
use super::{Channel, Transaction};

impl Channel {
    /// Adds this channel's part to the inspection of its connection.
    pub fn inspect(&self, of: &Registration, kind: ClientKind, into: &mut Inspection) {
        into.consumer_count += self.listed_consumers().count() as u32;
        match kind {
            ClientKind::Connections => {}
            ClientKind::Channels => into.channels.push(self.stats(of)),
            ClientKind::Consumers => {
                let row = |(tag, consumer)| (self.consumer_stats(of, tag, consumer), None);
                into.consumers.extend(self.listed_consumers().map(row));
            }
        }
    }

    /// The consumers of `basic.consume` with their tags, except that of direct reply-to.
    fn listed_consumers(&self) -> impl Iterator<Item = (&str, &Consumer)> {
        self.consumers.by_slot.values().filter_map(|one| match &one.role {
            Role::Active(tag) => one.reply_address.is_none().then_some((tag.as_str(), one)),
            Role::Puller | Role::Cancelled => None,
        })
    }

    fn stats(&self, of: &Registration) -> ChannelStats {
        let mut row = of.channel(self.id.number);
        row.prefetch = self.consumers.prefetch.into();
        row.confirm = self.confirms.enabled;
        row.transactional = self.transaction.is_some();
        row.consumers = self.listed_consumers().count() as u32;
        row.unacked = self.consumers.by_slot.values().map(|one| one.held).sum();
        row.unconfirmed = self.confirms.unconfirmed();
        row.uncommitted = self.transaction.as_ref().map_or(0, Transaction::publish_count);
        (row.published, row.delivered) = self.meters.read(Instant::now());
        row
    }

    fn consumer_stats(&self, of: &Registration, tag: &str, consumer: &Consumer) -> ConsumerStats {
        let mut row = of.consumer(consumer.queue_name.clone(), tag.to_owned());
        row.channel = Some(self.id.number);
        row.handle = consumer.subscription.handle();
        row.prefetch = consumer.prefetch.into();
        row.ack_required = !consumer.no_ack;
        row.exclusive = consumer.exclusive;
        row.priority = consumer.priority;
        row.unacked = Some(consumer.held);
        row
    }
}
