//! Dead letters for publishes that a full queue has refused (`reject-publish-dlx`). The queue never
//! stored them, so the publisher's connection sends them on.

use std::time::Instant;

use bellwether_log::RemovalReason;
use bellwether_protocol::ids::{Offset, QueueId};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::cluster_time::ClusterTime;
use bellwether_shard::shard::dead_letter_port::{DeadLetterRoute, DeadMessages, SourceQueue};
use bellwether_topics::Address;

use super::batches::with_deaths;
use super::router::route;
use super::subscribers::address;
use crate::metadata::{Catalog, now_ms};

/// Dead letters with their address and their target queues, of which there is at least one.
pub struct Refused {
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    pub queues: Vec<QueueId>,
    pub messages: MessageBlock,
    /// For each message, its `CC` keys for a topic log.
    pub addresses: Vec<Option<Address>>,
}

/// The dead letters for `messages`, which were published to `address` and which `queue` refused.
/// Empty unless the queue dead-letters such messages.
pub fn dead_letter_refused(
    catalog: &Catalog,
    time: &ClusterTime,
    queue: QueueId,
    (exchange, first_key): (&ExchangeName, &RoutingKey),
    messages: &MessageBlock,
) -> Vec<Refused> {
    let definition = catalog.effective_queue(queue).filter(|it| it.behavior.dead_letters_refused);
    let source =
        definition.and_then(|it| Some(SourceQueue::of(&it, it.dead_letters.exchange.clone()?)));
    let Some(source) = source else { return Vec::new() };
    let time_ms = time.agreed().map_or_else(now_ms, |agreed| agreed.time_ms(Instant::now()));
    let (mut refused, mut rest) = (Vec::new(), messages.clone());
    while let Some((routing_key, messages)) = rest.split_by_key(first_key) {
        let mut dead = DeadMessages {
            letter_index: 0,
            first: Offset(0),
            reason: RemovalReason::Dropped,
            exchange: exchange.clone(),
            routing_key,
            from_dead_lettering: false,
            origin: None,
            step: None,
            messages,
        };
        for (count, route) in route(catalog, &source, &dead) {
            let run = DeadMessages { messages: dead.messages.split_to(count), ..dead.clone() };
            let DeadLetterRoute::To(queues) = route else { continue };
            let needs_addresses = queues.iter().copied().any(is_topic_log_id);
            let address_of = |one| needs_addresses.then(|| address(&one)).flatten();
            refused.extend(with_deaths(&source, &run, time_ms).into_iter().map(|messages| {
                Refused {
                    exchange: source.exchange.clone(),
                    routing_key: source.routing_key.as_ref().unwrap_or(&run.routing_key).clone(),
                    queues: queues.clone(),
                    addresses: messages.iter().map(address_of).collect(),
                    messages,
                }
            }));
        }
    }
    refused
}
