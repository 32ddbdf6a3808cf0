//! Traversal of exchange-to-exchange bindings and alternate exchanges. Each exchange is visited
//! once, so cycles terminate, and each queue is returned once.

use std::collections::HashSet;

use bellwether_protocol::headers::Headers;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bellwether_protocol::topic_log::is_topic_log_id;

use crate::exchange::Exchange;
use crate::table::Host;
use crate::{Message, RouteError, Target, Targets, stamp};

/// The queues for a message published to `start`. `None` if the route needs the message, and
/// `message` is `None`.
///
/// Every exchange on the route matches all of `keys`. If no binding of an exchange matches any of
/// them, the message continues to that exchange's alternate exchange. At a delayed exchange, a
/// message with a delay goes to the delay queue and no further. At a deduplicating exchange, so
/// does every message that would reach a queue from there.
pub(crate) fn walk<'a>(
    host: &'a Host,
    start: (&ExchangeName, &'a Exchange),
    keys: &[RoutingKey],
    escapes_sparkplug: bool,
    message: Option<Message<'_>>,
) -> Result<Option<Targets>, RouteError> {
    let mut found = Targets::default();
    // These allocate only if there is a second exchange, which is rare.
    let mut visited: HashSet<&'a ExchangeName> = HashSet::new();
    let mut to_visit: Vec<&'a ExchangeName> = Vec::new();
    let (mut by_headers, mut route_stamp) = (false, 0);
    let (mut at_name, mut at) = start;
    let no_headers = Headers::default();
    loop {
        if at.needs_message() && message.is_none() {
            return Ok(None);
        }
        by_headers |= at.needs_message();
        route_stamp ^= at.stamp();
        let (message, mut matched) = (message.unwrap_or((&no_headers).into()), false);
        if let Some(name) = at.delay_queue_for(message) {
            found.queues.push(delay_queue(host, name)?);
            matched = true;
        } else if let Some(name) = at.cache_queue_for(message) {
            let checked = Message { skips_caches: true, ..message };
            let beyond = walk(host, (at_name, at), keys, escapes_sparkplug, Some(checked))?
                .unwrap_or_default();
            route_stamp ^= beyond.stamp.rotate_left(1);
            // An unroutable message must leave no key.
            if !beyond.queues.is_empty() {
                found.queues.push(delay_queue(host, name)?);
            }
            matched = true;
        } else {
            let mut reach = |target: &'a Target| {
                // A topic log gets every message, so it must not disable the alternate exchange.
                matched |= !matches!(target, Target::Queue(queue) if is_topic_log_id(*queue));
                match target {
                    Target::Queue(queue) => found.queues.push(*queue),
                    Target::Exchange(exchange) => to_visit.push(exchange),
                }
            };
            at.matches_any(keys, message, &mut reach);
            at.matches_other_namespace(keys, escapes_sparkplug, &mut reach);
        }
        if !matched {
            to_visit.extend(at.options().and_then(|options| options.alternate.as_ref()));
        }
        let next = loop {
            let Some(name) = to_visit.pop() else {
                sort_and_dedup(&mut found.queues);
                found.stamp =
                    if by_headers { route_stamp } else { stamp::of_queues(&found.queues) };
                return Ok(Some(found));
            };
            if name == start.0 || !visited.insert(name) {
                continue;
            }
            // A bound or alternate exchange may not exist yet, or may have just been deleted.
            if let Some(known) = host.exchanges.get(name).filter(|known| known.options().is_some())
            {
                break (name, known);
            }
        };
        (at_name, at) = next;
    }
}

fn delay_queue(host: &Host, name: &QueueName) -> Result<QueueId, RouteError> {
    let unknown = || RouteError::DelayQueueUnknown { queue: name.clone() };
    host.queues.get(name).copied().ok_or_else(unknown)
}

pub(crate) fn sort_and_dedup(queues: &mut Vec<QueueId>) {
    if queues.len() > 1 {
        queues.sort_unstable();
        queues.dedup();
    }
}
