//! Publishes whose messages have their own routing keys. Such a frame means the same as one frame
//! per key, but consecutive messages with the same target queues stay together.

use std::sync::Arc;

use bellwether_admission::AddressPermit;
use bellwether_protocol::client::Publish;
use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::RoutingKey;
use bellwether_routing::Targets;
use bellwether_shard::publish::CachedRoute;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Session;

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    pub(super) fn publish_keyed(&mut self, mut frame: Publish) {
        let permit = self.permit_to_stay_keyed(&frame);
        loop {
            // Nothing may overtake a parked publish (guarantee G5).
            if let Some(permit) = permit
                && !self.publishing.has_parked()
                && let Some((count, targets)) = self.leading_route(&frame)
            {
                let (key, messages) = (frame.routing_key.clone(), frame.messages.split_to(count));
                let run = next_run(&mut frame, key, messages);
                self.publish_routed(run, Ok((permit, CachedRoute::To(targets))));
            } else if let Some((key, messages)) = frame.messages.split_by_key(&frame.routing_key) {
                self.publish(next_run(&mut frame, key, messages));
            } else {
                return;
            }
        }
    }

    /// A permit if no message can be refused for its key.
    fn permit_to_stay_keyed(&mut self, frame: &Publish) -> Option<AddressPermit> {
        let (exchange, routing_key) = self.publisher.address_of(frame);
        let permit = self.admission.every_key(exchange, routing_key)?;
        let may_stay = !self.waits_for_routes()
            && !self.awaits_topic_log(frame)
            && !self.may_delay_for_subscribers(frame);
        may_stay.then_some(permit)
    }

    fn may_delay_for_subscribers(&self, frame: &Publish) -> bool {
        !frame.messages.is_plain()
            && self.service.catalog.topic_log(&self.host).is_some()
            && frame.messages.has_schedules()
    }

    /// How many leading messages go to the same queues, and those queues. `None` if the first
    /// message needs more than that: routing by headers, a run limit or an error that names its key.
    fn leading_route(&mut self, frame: &Publish) -> Option<(u32, Arc<Targets>)> {
        let (catalog, host, exchange) = (&self.service.catalog, &self.host, &frame.exchange);
        let version = catalog.routing_version();
        let mut routes = frame.messages.keys().map_while(|key| {
            let look_up = || catalog.route_with_limit(host, exchange, &key);
            match self.publishing.routes.route(version, exchange, &key, look_up) {
                Ok(CachedRoute::To(to))
                    if frame.mandatory && super::subscribers::lacks_queue(&to) =>
                {
                    None
                }
                Ok(CachedRoute::To(targets)) if !targets.queues.is_empty() => Some(targets),
                // The ordinary path looks these up again, and reports any error.
                Ok(CachedRoute::To(_) | CachedRoute::InRuns(..) | CachedRoute::ByHeaders)
                | Err(_) => None,
            }
        });
        let first = routes.next()?;
        let others = routes.take_while(|targets| *targets == first).count();
        Some((1 + others as u32, first))
    }
}

/// The publish for `messages`, which were split off the front of `frame`.
fn next_run(frame: &mut Publish, routing_key: RoutingKey, messages: MessageBlock) -> Publish {
    let run = Publish { exchange: frame.exchange.clone(), routing_key, messages, ..*frame };
    // This cannot overflow: the decoder keeps sequence numbers below 2^63.
    frame.first = Seq(run.first.0 + u64::from(run.messages.count()));
    run
}
