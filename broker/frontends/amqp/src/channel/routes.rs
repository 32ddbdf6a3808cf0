//! Routes AMQP publishes, with a cache per connection that is keyed by the encoded `basic.publish`.

use std::collections::HashMap;
use std::sync::Arc;

use bellwether_admission::{AddressPermit, built_in_exchange};
use bellwether_amqp::message::Imported;
use bellwether_amqp::{Exception, Method, ReplyCode};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_routing::Targets;
use bellwether_shard::names::ephemeral;
use bellwether_telemetry::memory::free_if_large;
use bytes::Bytes;

use bellwether_frontends_common::errors::{self, exception, not_found, precondition, refused};
use bellwether_frontends_common::outbound::Route;
use bellwether_frontends_common::topology::Client;

/// Maximum cached addresses. The cache is cleared when it is full.
const ADDRESSES_MAX: usize = 4_096;

/// A `basic.publish` that the user may send to an exchange that exists.
#[derive(Clone)]
pub(super) struct Address {
    pub mandatory: bool,
    pub route: Arc<Route>,
    /// The key as it was sent, if it has control characters.
    pub sent_key: Option<RoutingKey>,
    /// Each message must be routed by itself, so the queues of `route` do not count.
    by_headers: bool,
    /// The queue is not in the catalog, and the coordinator or the queue's owner cannot be asked
    /// whether it exists.
    pub is_uncertain: bool,
}

/// The result of looking up an address.
pub(super) enum Lookup {
    Found(Arc<Address>),
    /// The catalog lacks this exchange or, for the default exchange, the queue.
    Unknown {
        exchange: ExchangeName,
        key: RoutingKey,
        mandatory: bool,
        /// The queue's id, if the key is the name of a server-named queue.
        server_named: Option<QueueId>,
    },
}

/// The server-named queues whose owners a channel flushed before its last catch-up.
#[derive(Debug, Default)]
pub(super) struct Flushed {
    pub queues: Vec<QueueId>,
    /// The owners have written them, so one that the catalog still lacks does not exist.
    pub is_written: bool,
}

impl Flushed {
    pub fn pending(queues: Vec<QueueId>) -> Flushed {
        Flushed { queues, is_written: false }
    }

    pub fn covers(&self, server_named: &[QueueId]) -> bool {
        server_named.iter().all(|queue| self.queues.contains(queue))
    }
}

/// The addresses of one connection, for one version of the topology.
#[derive(Default)]
pub(crate) struct Routes {
    version: u64,
    addresses: HashMap<Box<[u8]>, Arc<Address>>,
}

impl Routes {
    /// Frees the cache. Also needed when the user's permissions change.
    pub fn clear(&mut self) {
        self.addresses = HashMap::new();
    }

    /// Frees the cache if it has grown large.
    pub fn shrink(&mut self) {
        free_if_large(&mut self.addresses, HashMap::capacity);
    }

    /// Looks up a publish. `caught_up` is set if the catalog has caught up since it arrived.
    pub(super) fn look_up(
        &mut self,
        payload: &Bytes,
        caught_up: Option<&Flushed>,
        client: &mut Client,
    ) -> Result<Lookup, Exception> {
        let catalog = &client.service.catalog;
        let version = catalog.routing_version();
        if self.version != version || self.addresses.len() >= ADDRESSES_MAX {
            self.version = version;
            self.addresses.clear();
        }
        if let Some(address) = self.addresses.get(&payload[..]) {
            return Ok(Lookup::Found(Arc::clone(address)));
        }
        let (exchange, key, mandatory) = parse(payload)?;
        let permit = client.admission.cached_address(&exchange, &key).map_err(refused)?;
        let found = catalog.route(&client.host, &exchange, &key);
        let is_missing_queue = found.is_err() && exchange.is_default();
        let server_named = is_missing_queue.then(|| ephemeral::named(key.as_str())).flatten();
        let flushed = caught_up.filter(|flushed| flushed.covers(server_named.as_slice()));
        let (targets, by_headers) = match &found {
            Ok(bellwether_routing::Route::To(targets)) => (targets.clone(), false),
            Ok(bellwether_routing::Route::ByHeaders) => (Targets::default(), true),
            Err(error) if error.code == ErrorCode::NotAllowed => {
                let text = format!(
                    "cannot publish to internal exchange '{exchange}' in vhost '{}'",
                    client.host
                );
                return Err(Exception::new(ReplyCode::AccessRefused, text));
            }
            Err(_) if flushed.is_none() || built_in_exchange(&exchange).is_some() => {
                return Ok(Lookup::Unknown { exchange, key, mandatory, server_named });
            }
            Err(_) if exchange.is_default() => (Targets::default(), false),
            Err(error) if error.code == ErrorCode::NoSuchExchange => {
                return Err(not_found("exchange", exchange.as_str(), &client.host));
            }
            Err(error) => return Err(exception(error.clone())),
        };
        let lookup_failed = found.as_ref().is_err_and(|error| error.code != ErrorCode::NoSuchQueue);
        let may_be_unwritten =
            server_named.is_some() && flushed.is_some_and(|flushed| !flushed.is_written);
        let names_session = is_missing_queue && client.check_names_no_session(&key).is_err();
        let is_uncertain = lookup_failed || may_be_unwritten || names_session;
        let (key, sent_key) =
            if key.is_printable() { (key, None) } else { (key.printable(), Some(key)) };
        let route = route(client, permit, exchange, key, targets);
        let address = Arc::new(Address { mandatory, route, sent_key, by_headers, is_uncertain });
        if found.is_ok() && !permit.spares_subscribers() {
            self.addresses.insert(payload[..].into(), Arc::clone(&address));
        }
        Ok(Lookup::Found(address))
    }
}

fn parse(payload: &Bytes) -> Result<(ExchangeName, RoutingKey, bool), Exception> {
    match Method::decode(payload.clone())? {
        Method::BasicPublish { exchange, routing_key, mandatory, immediate: false } => {
            Ok((errors::exchange_name(&exchange)?, errors::publish_key(&routing_key)?, mandatory))
        }
        _ => Err(Exception::new(ReplyCode::NotImplemented, "immediate=true")),
    }
}

fn route(
    client: &Client,
    permit: AddressPermit,
    exchange: ExchangeName,
    routing_key: RoutingKey,
    targets: Targets,
) -> Arc<Route> {
    let run_limit = client.service.catalog.run_limit(&targets);
    let deduplicating = client.deduplicating(&targets.queues);
    Arc::new(Route {
        exchange,
        routing_key,
        queues: targets.queues,
        run_limit,
        permit,
        deduplicating,
    })
}

impl Address {
    /// The key that routes the message.
    pub fn key(&self) -> &RoutingKey {
        self.sent_key.as_ref().unwrap_or(&self.route.routing_key)
    }

    /// For a message with CC or BCC keys, the server-named queues that it names and the catalog
    /// lacks.
    pub fn missing_server_named(&self, message: &Imported, client: &Client) -> Vec<QueueId> {
        let exchange = &self.route.exchange;
        if message.extra_keys.is_empty() || !exchange.is_default() {
            return Vec::new();
        }
        let is_missing =
            |key: &&RoutingKey| client.service.catalog.route(&client.host, exchange, key).is_err();
        let keys = std::iter::once(self.key()).chain(&message.extra_keys);
        keys.filter(is_missing).filter_map(|key| ephemeral::named(key.as_str())).collect()
    }

    /// This address without queues, so that its message is stored nowhere and nacked.
    pub fn refused(&self, client: &Client) -> Arc<Address> {
        let Route { exchange, routing_key, .. } = &*self.route;
        let route = route(
            client,
            self.route.permit,
            exchange.clone(),
            routing_key.clone(),
            Targets::default(),
        );
        Arc::new(Address { route, is_uncertain: true, ..self.clone() })
    }

    /// This address without its cached queues, for a message that waits for a new binding.
    pub fn routed_anew(&self) -> Arc<Address> {
        Arc::new(Address { by_headers: true, ..self.clone() })
    }

    /// The route of one message, which may depend on its headers, on its CC and BCC keys, and on
    /// whether it may reach topic subscribers.
    pub fn route_message(
        &self,
        message: &Imported,
        client: &mut Client,
    ) -> Result<Arc<Route>, Exception> {
        let has_one_route = !self.by_headers && !self.route.permit.spares_subscribers();
        if has_one_route && message.extra_keys.is_empty() {
            return Ok(Arc::clone(&self.route));
        }
        if self.by_headers && message.hides_routing_headers() {
            let text = "this route depends on headers, and the message has more than about 30 KiB \
                        of them; move large values to the body";
            return Err(precondition(text));
        }
        let Route { exchange, routing_key, .. } = &*self.route;
        let keys: Vec<_> =
            std::iter::once(self.key()).chain(&message.extra_keys).cloned().collect();
        for key in &keys {
            client.admission.cached_address(exchange, key).map_err(refused)?;
        }
        let headers = message.headers.as_ref();
        let targets = client.service.catalog.route_keys(&client.host, exchange, &keys, headers);
        let mut targets = targets.map_err(|error| match error.code {
            ErrorCode::NoSuchExchange => not_found("exchange", exchange.as_str(), &client.host),
            _ => exception(error),
        })?;
        let queues = &mut targets.queues;
        client.admission.restrict(exchange, &keys, [headers.cloned()], queues).map_err(refused)?;
        Ok(route(client, self.route.permit, exchange.clone(), routing_key.clone(), targets))
    }
}
