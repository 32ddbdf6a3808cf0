//! Finds the queues of a message: at once from this broker's cache, or after it has caught up.

use std::sync::Arc;

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_amqp10::condition::{INVALID_FIELD, PRECONDITION_FAILED};
use bellwether_amqp10::message::Imported;
use bellwether_amqp10::{Address, Error};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bellwether_shard::names::{ephemeral, reply};
use bytes::Bytes;
use futures::future::BoxFuture;

use super::declare::declare_if_missing;
use bellwether_frontends_common::Connection;
use bellwether_frontends_common::errors::{
    exception, exchange_name, publish_key, queue_name, refused, routing_key,
};
use bellwether_frontends_common::outbound::Route;
use bellwether_frontends_common::topology::Client;

pub(super) type Lookup = BoxFuture<'static, Result<Arc<Route>, Exception>>;

pub(super) enum Routed {
    Now(Arc<Route>),
    Later(Lookup),
}

impl Routed {
    /// Postpones a route whose outcome depends on topic subscriptions that are still unread.
    pub fn once_subscribers_are_known(self, client: &Client) -> Routed {
        let catalog = &client.service.catalog;
        match self {
            Routed::Now(route) if catalog.awaits_subscribers(&route.queues) => {
                let catalog = catalog.clone();
                Routed::Later(Box::pin(async move {
                    catalog.wait_for_subscribers(&route.queues).await;
                    Ok(route)
                }))
            }
            Routed::Now(_) | Routed::Later(_) => self,
        }
    }
}

/// An address to publish to.
pub(super) struct Destination {
    pub exchange: ExchangeName,
    /// `None` if each message's subject is its routing key.
    pub key: Option<RoutingKey>,
}

impl Destination {
    pub fn of(address: &Address) -> Result<Destination, Error> {
        match address {
            Address::Queue { name, .. } => Destination::queue(name),
            Address::Exchange { name, key, .. } => {
                let key = key.as_deref().map(publish_key).transpose()?;
                Ok(Destination { exchange: exchange_name(name)?, key })
            }
            Address::Management => Err(Error::new(INVALID_FIELD, "/management needs a link pair")),
        }
    }

    pub fn queue(name: &str) -> Result<Destination, Error> {
        Ok(Destination { exchange: ExchangeName::default(), key: Some(routing_key(name)?) })
    }

    pub fn check_permissions(&self, client: &Client) -> Result<(), Error> {
        let admitted = match &self.key {
            Some(key) => client.admission.address(&self.exchange, key).map(drop),
            None => client.admission.sender(&self.exchange),
        };
        Ok(admitted.map_err(refused)?)
    }

    pub fn is_queue(&self) -> bool {
        self.exchange.is_default() && self.key.is_some()
    }
}

/// Checks the permissions and routes a message that arrived on a link to `target`.
pub(super) fn route(
    target: Option<&Destination>,
    message: &Imported,
    connection: &mut Connection,
) -> Result<Routed, Error> {
    if let Some(target) = target {
        return route_to(target, message, connection);
    }
    let Some(to) = &message.to else {
        let text = "the link has no target address, so each message needs the property 'to'";
        return Err(Error::new(PRECONDITION_FAILED, text));
    };
    let address = Address::parse_as(to, message.is_to_topic)?;
    match (route_to(&Destination::of(&address)?, message, connection)?, &address) {
        (Routed::Later(lookup), Address::Queue { name, declare: true }) => {
            let declared = declare_first(connection.client.clone(), queue_name(name)?, lookup);
            Ok(Routed::Later(Box::pin(declared)))
        }
        (routed, _) => Ok(routed),
    }
}

/// The key by which [`route`] has routed a message, as it was sent.
pub(super) fn sent_key(target: Option<&Destination>, message: &Imported) -> Option<RoutingKey> {
    let key = match target {
        Some(target) => target.key.clone(),
        None => {
            let address = Address::parse_as(message.to.as_ref()?, message.is_to_topic).ok()?;
            Destination::of(&address).ok()?.key
        }
    };
    key.or_else(|| publish_key(message.subject.as_deref()?).ok())
}

/// Declares a missing queue, unless a broker has named it: a late reply must not bring it back.
async fn declare_first(
    client: Client,
    name: QueueName,
    lookup: Lookup,
) -> Result<Arc<Route>, Exception> {
    let key = routing_key(name.as_str())?;
    client.admission.address(&ExchangeName::default(), &key).map_err(refused)?;
    let is_server_named =
        name.as_str().starts_with("amq.") || reply::named(&client.host, name.as_str()).is_some();
    if !is_server_named && let Err(error) = declare_if_missing(&client, &name).await {
        // A missing permission would end the link, which serves other addresses too.
        let code =
            if error.code == ReplyCode::AccessRefused { ReplyCode::NotFound } else { error.code };
        let text = format!("no queue '{name}', and it cannot be declared: {}", error.text);
        return Err(Exception::new(code, text));
    }
    lookup.await
}

fn route_to(
    Destination { exchange, key }: &Destination,
    message: &Imported,
    connection: &mut Connection,
) -> Result<Routed, Error> {
    let key = match key {
        Some(key) => key,
        None => &publish_key(message.subject.as_deref().unwrap_or_default())?,
    };
    let headers = &message.headers;
    if !message.extra_keys.is_empty() {
        let keys = std::iter::once(key).chain(&message.extra_keys).cloned().collect();
        let lookup = route_keys(connection.client.clone(), exchange.clone(), keys, headers.clone());
        return Ok(Routed::Later(Box::pin(lookup)));
    }
    Ok(match connection.route(exchange, key, headers.as_ref())? {
        Some(route) => Routed::Now(route),
        None => Routed::Later(connection.route_caught_up(
            exchange.clone(),
            key.clone(),
            headers.clone(),
        )),
    })
}

/// Routes a message with further keys in `x-cc`. It waits only for names that the cache lacks.
async fn route_keys(
    client: Client,
    exchange: ExchangeName,
    keys: Vec<RoutingKey>,
    headers: Option<Bytes>,
) -> Result<Arc<Route>, Exception> {
    let catalog = &client.service.catalog;
    let permit = client.admission.address(&exchange, &keys[0]).map_err(refused)?;
    let mut missing = Vec::new();
    for key in &keys {
        client.admission.address(&exchange, key).map_err(refused)?;
        if exchange.is_default() && catalog.route(&client.host, &exchange, key).is_err() {
            missing.push(key);
        }
    }
    if let Some(first) = missing.first() {
        let server_named: Vec<QueueId> =
            missing.iter().filter_map(|key| ephemeral::named(key.as_str())).collect();
        client.wait_for_queues(Some(first), &server_named).await?;
    }
    client.find_exchange(&exchange).await?;
    client.prepare_to_retain(&exchange, headers.as_ref()).await?;
    let mut targets =
        catalog.route_keys(&client.host, &exchange, &keys, headers.as_ref()).map_err(exception)?;
    client.admission.restrict(&exchange, &keys, [headers], &mut targets.queues).map_err(refused)?;
    let run_limit = catalog.run_limit(&targets);
    Ok(Arc::new(Route {
        exchange,
        routing_key: keys[0].printable(),
        deduplicating: client.deduplicating(&targets.queues),
        queues: targets.queues,
        run_limit,
        permit,
    }))
}
