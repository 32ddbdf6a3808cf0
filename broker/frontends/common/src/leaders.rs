//! How publishes reach the queue leaders: through a local shard or a peer connection.

use std::sync::Arc;

use bellwether_cluster::dead_letter::{Refused, dead_letter_refused};
use bellwether_cluster::metadata::DroppedPositions;
use bellwether_protocol::client::Overflow;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::MessageBlock;
use bellwether_shard::publish::{Dispatch, LeaderLookup, Leadership};
use bellwether_shard::shard::input::{PublishOrigin, ShardInput};

use super::Service;
use super::outbound::{Leaders, Route};

/// The local shards and the peer connections, with the connection that their outcomes return to.
pub struct Ports<'a> {
    pub service: &'a Service,
    pub origin: Arc<dyn PublishOrigin>,
}

impl Leaders for Ports<'_> {
    fn leader(&self, queue: QueueId) -> Leadership {
        self.service.catalog.leader(queue)
    }

    fn stopped_error(&self, queue: QueueId) -> ErrorBody {
        self.service.catalog.stopped_error(queue)
    }

    fn may_be_stale(&self) -> bool {
        !self.service.catalog.is_up_to_date()
    }

    fn rejects_overflow(&self, queue: QueueId) -> bool {
        let definition = self.service.catalog.effective_queue(queue);
        definition.is_some_and(|queue| queue.limits.overflow == Overflow::RejectPublish)
    }

    fn dead_letters(&self, queue: QueueId, route: &Route, messages: &MessageBlock) -> Vec<Refused> {
        dead_letter_refused(
            &self.service.catalog,
            &self.service.cluster_time,
            queue,
            (&route.exchange, &route.routing_key),
            messages,
        )
    }

    fn is_stopping(&self) -> bool {
        self.service.is_about_to_stop()
    }

    fn send(&self, attempt: Dispatch, dropped: Option<&DroppedPositions>) -> bool {
        let Service { catalog, shards, peers, .. } = self.service;
        let leader = attempt.to.incarnation;
        let mut publish = attempt.into_publish(Arc::clone(&self.origin));
        if dropped.is_some() {
            catalog.apply_session_cap(&mut publish, dropped);
        }
        if leader.broker != catalog.me() {
            return peers.forward(leader, publish).is_ok();
        }
        let shard = shards.shard_of(publish.queue);
        shards.try_send(shard, ShardInput::Publish(vec![publish])).is_ok()
    }
}
