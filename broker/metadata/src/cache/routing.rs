//! Routing: finds the queues that a publish or a dead letter goes to, from the cached bindings.

use std::time::Instant;

use bellwether_coordinator::records::OperatorCap;
use bellwether_protocol::client::Overflow;
use bellwether_protocol::deduplication::DeduplicateBy;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::groups::check_group_key;
use bellwether_protocol::headers::Headers;
use bellwether_protocol::ids::{QueueId, Seq};
use bellwether_protocol::message::{Message, MessageBlock};
use bellwether_protocol::names::{ExchangeName, ProducerName, QueueName, RoutingKey, VirtualHost};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_routing::{self as routing, Route, RouteError, RoutingTable, Targets};
use bellwether_shard::names::reply;
use bellwether_shard::publish::{CachedRoute, RunLimit};
use bellwether_shard::shard::dead_letter_port::{DeadLetterRoute, SourceQueue};
use bytes::Bytes;

use super::Catalog;
use super::topic_logs::only_topic_log;

/// Minimum number of publish runs needed to fill a reject-publish queue. The queue overshoots its
/// limit by less than one run, and not at all if the limit is small.
const RUNS_TO_FILL_MIN: u64 = 64;

/// How a queue looks for duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyCheck {
    Header,
    MessageId,
    /// A delay queue, whose targets may check by message id.
    Deferred,
    /// The queue of a deduplicating exchange, whose targets do not.
    Exchange,
}

impl Catalog {
    /// Routes an address, and determines the maximum size of a publish run to its queues.
    ///
    /// # Errors
    /// As for [`Catalog::route`].
    pub fn route_with_limit(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<CachedRoute, ErrorBody> {
        let route = self.route(host, exchange, key)?;
        Ok(CachedRoute::new(route, |targets| self.native_run_limit(targets)))
    }

    /// Routes an importer's messages to `queue`. That may be a delay queue, which no address reaches.
    ///
    /// # Errors
    /// The queue does not exist.
    pub fn route_import(
        &self,
        host: &VirtualHost,
        queue: &RoutingKey,
    ) -> Result<CachedRoute, ErrorBody> {
        let Some(id) = QueueName::new(queue).ok().and_then(|name| self.queue_named(host, &name))
        else {
            return self.route_with_limit(host, &ExchangeName::default(), queue);
        };
        let route = Route::To(Targets { queues: vec![id], stamp: 0 });
        Ok(CachedRoute::new(route, |targets| self.native_run_limit(targets)))
    }

    /// The maximum size of a publish run to these queues, if any of them rejects publishes on
    /// overflow. A topic log does not limit the size, because its sessions refuse single messages.
    #[must_use]
    pub fn run_limit(&self, targets: &Targets) -> Option<RunLimit> {
        let of_log = self.rejecting_session_cap(targets).map(|_| RunLimit::UNLIMITED);
        let tree = self.shared.tree();
        let limits = targets.queues.iter().filter_map(|id| tree.queue(*id)).map(|(d, ..)| d.limits);
        let refusing = limits.filter(|limits| limits.overflow == Overflow::RejectPublish);
        let of_queues = refusing.map(|limits| run_limit_for(limits.max_length, limits.max_bytes));
        of_queues.chain(of_log).reduce(RunLimit::and)
    }

    /// Like [`Catalog::run_limit`], for a native client. A full session refuses its whole run.
    #[must_use]
    pub fn native_run_limit(&self, targets: &Targets) -> Option<RunLimit> {
        let limit = self.run_limit(targets)?;
        let cap = self.rejecting_session_cap(targets);
        Some(cap.map_or(limit, |cap| limit.and(run_limit_for(cap.messages, cap.bytes))))
    }

    fn rejecting_session_cap(&self, targets: &Targets) -> Option<OperatorCap> {
        let log = targets.queues.iter().find(|queue| is_topic_log_id(**queue))?;
        self.operator_cap(*log).filter(|cap| cap.rejects)
    }

    /// Those of `queues` that need to know a message's publisher, and what for.
    #[must_use]
    pub fn deduplicating(&self, queues: &[QueueId]) -> Vec<(QueueId, KeyCheck)> {
        let tree = self.shared.tree();
        let with_kind = |id: &QueueId| {
            let (definition, ..) = tree.queue(*id)?;
            let settings = definition.behavior.deduplication.as_ref();
            if definition.behavior.is_delay_queue {
                return match tree.by_message_id.used_since(&definition.virtual_host) {
                    Some(_) => Some((*id, KeyCheck::Deferred)),
                    None => settings.map(|_| (*id, KeyCheck::Exchange)),
                };
            }
            match settings?.by {
                DeduplicateBy::Header(_) => Some((*id, KeyCheck::Header)),
                DeduplicateBy::MessageId => Some((*id, KeyCheck::MessageId)),
            }
        };
        queues.iter().filter_map(with_kind).collect()
    }

    /// Whether the queue holds the messages of a delayed exchange.
    #[must_use]
    pub fn is_delay_queue(&self, queue: QueueId) -> bool {
        let tree = self.shared.tree();
        tree.queue(queue).is_some_and(|(definition, ..)| definition.behavior.is_delay_queue)
    }

    /// Since when this broker knows of a queue in `host` that deduplicates by message id.
    #[must_use]
    pub fn checks_message_ids_since(&self, host: &VirtualHost) -> Option<Instant> {
        self.shared.tree().by_message_id.used_since(host)
    }

    /// Checks a message's group key for each of these queues. An AMQP connection does so itself,
    /// because a leader's refusal would take other messages with it.
    ///
    /// # Errors
    /// The key is too long.
    pub fn check_group_keys(&self, queues: &[QueueId], headers: &Bytes) -> Result<(), ErrorBody> {
        let tree = self.shared.tree();
        for (definition, ..) in queues.iter().filter_map(|id| tree.queue(*id)) {
            let group_by = definition.behavior.group_by.as_ref();
            let key = group_by.and_then(|group_by| group_by.key("", Some(headers)));
            check_group_key(&definition.name, key.as_deref())?;
        }
        Ok(())
    }

    /// Routes dead letters from `sender`, each given by its routing keys and headers. `is_cycle`
    /// tells whether a message was already dead-lettered from the named queue without a consumer's
    /// involvement.
    pub fn route_dead_letters(
        &self,
        sender: &SourceQueue,
        letters: &[(Vec<RoutingKey>, Headers)],
        is_cycle: impl Fn(&Headers, &str) -> bool,
    ) -> Vec<DeadLetterRoute> {
        // With a partial cache the dead letters would reach only some of their queues.
        if !self.is_complete() {
            return vec![DeadLetterRoute::NotKnownYet; letters.len()];
        }
        // Without the coordinator the cache may lack a binding, and a drop cannot be undone (G1).
        let without_target = match sender.drops_unroutable && self.is_up_to_date() {
            true => DeadLetterRoute::Dropped,
            false => DeadLetterRoute::Unroutable,
        };
        // The queues that are bound to `amq.topic` got these messages when they were published.
        if sender.is_delay_queue
            && self.delays_for_subscribers(&sender.virtual_host, &sender.exchange)
        {
            let log = self.topic_log(&sender.virtual_host);
            let route = log.map_or(without_target, |log| DeadLetterRoute::To(vec![log]));
            return vec![route; letters.len()];
        }
        // Like any publish to a topic, it needs no subscriber, and may be retained.
        let is_publish = sender.is_exchange_cache && self.is_up_to_date();
        let tree = self.shared.tree();
        let route = |(keys, headers): &(Vec<RoutingKey>, Headers)| {
            let (host, exchange) = (&sender.virtual_host, &sender.exchange);
            // Only a delayed message has yet to be checked for duplicates.
            let skips_caches = !sender.is_delay_queue || sender.is_exchange_cache;
            let message = routing::Message { skips_caches, ..routed_once(headers) };
            let targets = tree.routing.route_dead_letter(host, exchange, keys, message);
            if let Err(RouteError::DelayQueueUnknown { .. }) = targets {
                return DeadLetterRoute::NotKnownYet;
            }
            // This broker may lack the newest subscription, so a drop is left to the topic log.
            let may_wait = matches!(without_target, DeadLetterRoute::Unroutable) && !is_publish;
            let Some(targets) = targets.ok().filter(|it| !it.queues.is_empty()) else {
                return without_target.clone();
            };
            if may_wait && let Some(log) = only_topic_log(&targets.queues) {
                // Without headers that can be encoded, its keys alone decide.
                let encoded = headers.encode().ok();
                let escapes = || tree.routing.escapes_sparkplug;
                match self.has_subscriber(log, &Vec::from_iter(keys), encoded.as_ref(), escapes) {
                    Some(true) => {}
                    Some(false) => return DeadLetterRoute::Unroutable,
                    None => return DeadLetterRoute::NotKnownYet,
                }
            }
            let is_cycle = |id: &QueueId| {
                let queue = tree.queue(*id);
                queue.is_some_and(|(definition, ..)| is_cycle(headers, definition.name.as_str()))
            };
            let queues: Vec<_> = targets.queues.into_iter().filter(|id| !is_cycle(id)).collect();
            if queues.is_empty() { DeadLetterRoute::Cycle } else { DeadLetterRoute::To(queues) }
        };
        letters.iter().map(route).collect()
    }
}

/// Maximum number of messages routed by headers per acquisition of the tree lock, which blocks the
/// watcher and any reader queued behind it.
pub(crate) const LOOKUP_BATCH_MAX: usize = 256;

/// Maximum bytes of encoded headers decoded at once, not counting the last message. Decoded headers
/// can be 200 times larger and are not charged to any memory pool.
const HEADER_BATCH_BYTES_MAX: usize = 64 * 1024;

impl Catalog {
    /// Routes an address to its queues.
    ///
    /// # Errors
    /// The exchange does not exist or is internal, or, for the default exchange, the queue does not
    /// exist.
    pub fn route(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<Route, ErrorBody> {
        // A reply queue's name encodes its broker, and that broker checks whether it still
        // exists.
        if exchange.is_default()
            && let Some(queue) = reply::named(host, key.as_str())
        {
            return Ok(Route::To(Targets { queues: vec![queue], stamp: 0 }));
        }
        self.look_up(exchange, |table| table.route(host, exchange, key))
    }

    /// Routes one message by several keys: its routing key and those in its `CC` and `BCC` headers.
    /// Each queue is returned once. The default exchange skips keys that name no queue.
    ///
    /// # Errors
    /// The exchange does not exist or is internal, or the cache cannot tell yet whether a key names
    /// a queue.
    pub fn route_keys(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
        keys: &[RoutingKey],
        headers: Option<&Bytes>,
    ) -> Result<Targets, ErrorBody> {
        if !exchange.is_default() {
            let headers = decode_headers(headers)?;
            return self.look_up(exchange, |table| {
                table.route_keys(host, exchange, keys, routed_once(&headers))
            });
        }
        let mut queues = Vec::new();
        for key in keys {
            match self.route(host, exchange, key) {
                Ok(Route::To(targets)) => queues.extend(targets.queues),
                Ok(Route::ByHeaders) => unreachable!("the default exchange routes by name"),
                Err(error) if error.code == ErrorCode::NoSuchQueue => {}
                Err(error) => return Err(error),
            }
        }
        queues.sort_unstable();
        queues.dedup();
        Ok(Targets { queues, stamp: 0 })
    }

    /// Routes each message by itself. Returns runs of consecutive messages with the same targets,
    /// each with its length. Each message is routed by one version of the bindings, but later
    /// messages may see a later version. `producer` has the name and the first sequence number, if
    /// the messages are deduplicated.
    ///
    /// # Errors
    /// As for [`Catalog::route`].
    pub fn route_each(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
        key: &RoutingKey,
        messages: &MessageBlock,
        producer: Option<(&ProducerName, Seq)>,
    ) -> Result<Vec<(u32, Targets)>, ErrorBody> {
        let (name, first) = match producer {
            Some((name, first)) => (name.as_str(), first.0),
            None => ("", rand::random()),
        };
        let mut seeds = (0..).map(|index| routing::seed(name, Seq(first.wrapping_add(index))));
        let mut runs: Vec<(u32, Targets)> = Vec::new();
        let mut messages = messages.iter();
        loop {
            // Decode outside the lock.
            let headers = next_headers(&mut messages)?;
            if headers.is_empty() {
                return Ok(runs);
            }
            self.look_up(exchange, |table| {
                for (headers, seed) in headers.iter().zip(&mut seeds) {
                    let message = routing::Message { headers, seed, skips_caches: false };
                    let targets = table.route_by_headers(host, exchange, key, message)?;
                    match runs.last_mut() {
                        Some((count, same)) if *same == targets => *count += 1,
                        _ => runs.push((1, targets)),
                    }
                }
                Ok(())
            })?;
        }
    }

    fn look_up<T>(
        &self,
        exchange: &ExchangeName,
        look: impl FnOnce(&RoutingTable) -> Result<T, RouteError>,
    ) -> Result<T, ErrorBody> {
        // Exchanges are loaded before their bindings. With a partly loaded cache, messages would be
        // confirmed without reaching the queues whose bindings load later. The default exchange is
        // safe because it routes to a single named queue.
        if !exchange.is_default() && !self.is_complete() {
            let text = "this broker has just started and has not read all bindings yet; try again";
            return Err(ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text));
        }
        let found = look(&self.shared.tree().routing);
        found.map_err(|error| match &error {
            // The exchange exists, so this error is definite.
            RouteError::Internal { .. } | RouteError::DelayQueueUnknown { .. } => error.into(),
            RouteError::NoSuchExchange { .. } | RouteError::NoSuchQueue { .. } => {
                self.not_found_or_unavailable(error.into())
            }
        })
    }
}

/// A message whose retries keep its first route, as AMQP publishes and dead letters do.
pub(super) fn routed_once(headers: &Headers) -> routing::Message<'_> {
    routing::Message { headers, seed: rand::random(), skips_caches: false }
}

/// Decodes the headers of the next batch of messages. Empty when no messages are left.
pub(crate) fn next_headers(
    messages: &mut impl Iterator<Item = Message>,
) -> Result<Vec<Headers>, ErrorBody> {
    let (mut found, mut bytes) = (Vec::new(), 0);
    while found.len() < LOOKUP_BATCH_MAX && bytes < HEADER_BATCH_BYTES_MAX {
        let Some(message) = messages.next() else { break };
        bytes += message.headers.as_ref().map_or(0, Bytes::len);
        found.push(decode_headers(message.headers.as_ref())?);
    }
    Ok(found)
}

fn decode_headers(encoded: Option<&Bytes>) -> Result<Headers, ErrorBody> {
    let decoded = encoded.map_or_else(|| Ok(Headers::default()), Headers::decode);
    decoded.map_err(|error| ErrorBody::not_done(ErrorCode::InvalidOption, error.to_string()))
}

fn run_limit_for(max_length: Option<u64>, max_bytes: Option<u64>) -> RunLimit {
    let part = |max: Option<u64>| max.map_or(u64::MAX, |max| max / RUNS_TO_FILL_MIN);
    RunLimit { messages: part(max_length), bytes: part(max_bytes) }
}
