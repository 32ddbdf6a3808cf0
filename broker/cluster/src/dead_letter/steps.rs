//! The routes of the messages that steps have published. A message goes to the queues that its step
//! has logged. Only if none of them is left is it routed again, by its own address.

use bellwether_log::StepAddress;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::{Message, MessageBlock};
use bellwether_protocol::names::VirtualHost;
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::names::QueueKind;
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_shard::shard::dead_letter_port::DeadLetterRoute;

use crate::metadata::Catalog;

/// Routes the messages, as consecutive runs of `(count, route)`.
pub(super) fn route(
    catalog: &Catalog,
    host: &VirtualHost,
    address: &StepAddress,
    messages: &MessageBlock,
) -> Vec<(u32, DeadLetterRoute)> {
    // The forwarder decides about the others, which this broker may merely not know yet.
    if address.targets.iter().any(|target| catalog.leader(*target) != Leadership::Deleted) {
        return vec![(messages.count(), DeadLetterRoute::To(address.targets.clone()))];
    }
    if !catalog.is_complete() {
        return vec![(messages.count(), DeadLetterRoute::NotKnownYet)];
    }
    let routes: Vec<_> = messages.iter().map(|one| reroute(catalog, host, address, &one)).collect();
    let runs = routes.chunk_by(|one, next| one == next);
    runs.map(|same| (same.len() as u32, same[0].clone())).collect()
}

fn reroute(
    catalog: &Catalog,
    host: &VirtualHost,
    address: &StepAddress,
    message: &Message,
) -> DeadLetterRoute {
    let keys = std::slice::from_ref(&address.routing_key);
    // Without its exchange the message waits, like one that matches no binding.
    let Ok(targets) = catalog.route_keys(host, &address.exchange, keys, message.headers.as_ref())
    else {
        return DeadLetterRoute::Unroutable;
    };
    // The worker's permission to reach topic subscribers can no longer be checked.
    let may_get = |queue: &QueueId| !is_topic_log_id(*queue) && !QueueKind::of(*queue).is_reply();
    let queues: Vec<_> = targets.queues.into_iter().filter(may_get).collect();
    if queues.is_empty() { DeadLetterRoute::Unroutable } else { DeadLetterRoute::To(queues) }
}
