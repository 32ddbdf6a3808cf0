//! The mirror: keeps an exchange source's bindings equal to the wanted ones.
//!
//! ```text
//! source exchange ──wanted bindings──> "<identity> A" ──> queue "<identity>"
//! ```
//!
//! AMQP cannot list bindings, so a new connection replaces the exchange `A` to be rid of outdated
//! ones. Meanwhile a second exchange, `B`, routes the same messages to the same queue.
//!
//! A federated exchange's runner then binds its *marker* to `A`: an auto-delete exchange, which goes
//! when another runner replaces `A`. While the marker exists, the runner knows every copied binding.
//! It may then reconnect without the coordinator, and leaves the bindings as they are (G19).

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_amqp::{Field, LINK_CAPABILITY, Method, ReplyCode, Table, binding_hops};
use bellwether_protocol::federation::{
    BOUND_FROM, DOWNSTREAM_HOST, DOWNSTREAM_NAME, MAX_HOPS, UPSTREAM_TYPE,
};
use tokio::time::{Instant, timeout};

use crate::client::{AmqpError, Connection, Emptiness, QueueCounts};
use crate::dial::Context;
use crate::{FederatedExchange, Host, Kind, Link, LocalExchange, ShovelSource, Uri};

/// The time between two comparisons of the local bindings.
const COMPARE_INTERVAL: Duration = Duration::from_millis(200);
/// Every 1,000 bindings add one [`COMPARE_INTERVAL`] to that time.
const BINDINGS_PER_INTERVAL: u32 = 1_000;
/// All bindings are made again after a second for each, within these bounds, in case the source
/// exchange was redeclared.
const REBIND_SECONDS: (u64, u64) = (10, 300);
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Routing keys and arguments, by their `Debug` form, because a table has no order.
type Bindings = BTreeMap<String, (String, Table)>;

/// The suffix of exchange `A`, which stays.
const PRIMARY: char = 'A';
/// The suffix of exchange `B`, which exists only while `A` is replaced.
const TEMPORARY: char = 'B';

pub(crate) struct Mirror {
    exchange: String,
    bound: Bindings,
    compare_at: Instant,
    rebind_at: Instant,
}

/// What becomes of the messages that wait for a link which no longer reads them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backlog {
    /// Their queue gets no further messages, and stays unless it is empty.
    Keep,
    /// The same, where the queue is known to have messages, whatever its counts say.
    KeepReturned,
    Delete,
}

/// Deletes the queue that a removed link has behind its source exchange. Logs a failure.
pub async fn clean_up(link: &Link, host: &dyn Host, backlog: Backlog) {
    let keeps = matches!(&link.kind, Kind::Exchange(exchange) if exchange.keeps_buffer);
    if keeps || link.source_exchange().is_none() {
        return;
    }
    let cx = Context::new(link, host);
    let mut reason = String::new();
    for uri in &link.source {
        reason = match timeout(CLEAN_UP_TIMEOUT, delete_all(&cx, uri, backlog)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.at("source"),
            Err(_) => "the source did not answer".to_owned(),
        };
    }
    tracing::warn!(queue = ?cx.identity, ?reason, "a removed link's queue is left at its source");
}

async fn delete_all(cx: &Context<'_>, uri: &Uri, backlog: Backlog) -> Result<(), AmqpError> {
    let mut connection = cx.connect(uri).await?;
    for side in [PRIMARY, TEMPORARY] {
        connection.call(&delete(cx, side)).await?;
    }
    let queue = cx.identity.clone();
    let is_needed = match backlog {
        Backlog::Delete => false,
        Backlog::KeepReturned => true,
        Backlog::Keep => match may_have_messages(&mut connection, &queue).await {
            Ok(found) => found,
            Err(error) if error.is_missing_queue() => false,
            Err(error) => return Err(error),
        },
    };
    if is_needed {
        tracing::warn!(
            ?queue,
            "a link's queue stays at its source, because messages may wait in it"
        );
    } else {
        // A message may still be on its way. RabbitMQ's quorum queues do not support `if_empty`.
        let if_empty =
            matches!(backlog, Backlog::Keep) && connection.server.has_capability(LINK_CAPABILITY);
        let delete = Method::QueueDelete { queue, if_unused: false, if_empty, nowait: false };
        connection.open_channel().await?;
        connection.call(&delete).await?;
    }
    connection.close().await;
    Ok(())
}

/// Whether the queue has messages or consumers, or cannot show that it has none. A message that the
/// check takes is requeued when the connection closes.
async fn may_have_messages(connection: &mut Connection, queue: &str) -> Result<bool, AmqpError> {
    let is_used = |counts: QueueCounts| counts.messages > 0 || counts.consumers > 0;
    if is_used(connection.counts(queue).await?) {
        return Ok(true);
    }
    connection.body_bytes_max = 0;
    match connection.check_empty(queue).await? {
        // A false count also hides the consumers, which may hold messages.
        Emptiness::Empty => Ok(is_used(connection.counts(queue).await?)),
        Emptiness::NotEmpty(_) | Emptiness::Unknown => Ok(true),
    }
}

/// Declares the upstream exchange like the local one, unless it exists. Without current bindings,
/// returns the request for the marker, which must succeed again when the consumer starts.
pub(crate) async fn ensure_exchange(
    cx: &Context<'_>,
    connection: &mut Connection,
    federated: &FederatedExchange,
) -> Result<Option<Method>, AmqpError> {
    let Some(local) = cx.host.exchange(&federated.exchange) else {
        let find_marker = declare(&marker(cx), &collector(cx, false), true);
        return match connection.call(&find_marker).await {
            Err(error) if error.is_refusal(ReplyCode::NotFound) => Err(unknown_exchange()),
            found => found.map(|_| Some(find_marker)),
        };
    };
    let name = &federated.upstream_exchange;
    match connection.call(&declare(name, &local, true)).await {
        Err(error) if error.is_refusal(ReplyCode::NotFound) => {}
        found => return found.map(|_| None),
    }
    connection.open_channel().await?;
    connection.call(&declare(name, &local, false)).await.map(|_| None)
}

impl Mirror {
    /// Returns the mirror and the requests that set it up. Send them behind the `basic.consume`
    /// that excludes other runners, because two at once could delete both exchanges. `None` while
    /// the current bindings are unknown.
    pub fn start(
        cx: &Context<'_>,
        exchange: &str,
        is_native: bool,
    ) -> Option<(Mirror, Vec<Method>)> {
        let bound = wanted(cx)?;
        let now = Instant::now();
        let mirror = Mirror {
            exchange: exchange.to_owned(),
            rebind_at: now + rebind_interval(&bound),
            bound,
            compare_at: now,
        };
        let mut requests = Vec::new();
        for (side, other) in [(TEMPORARY, PRIMARY), (PRIMARY, TEMPORARY)] {
            let filters = is_native && side == PRIMARY;
            requests.push(declare(&name(cx, side), &collector(cx, filters), false));
            requests.push(Method::QueueBind {
                queue: cx.identity.clone(),
                exchange: name(cx, side),
                routing_key: String::new(),
                nowait: false,
                arguments: Table::default(),
            });
            for binding in mirror.bound.values() {
                requests.push(mirror.bind(name(cx, side), binding));
            }
            requests.push(delete(cx, other));
        }
        if matches!(cx.link.kind, Kind::Exchange(_)) {
            requests.push(declare(&marker(cx), &collector(cx, false), false));
            requests.push(Method::ExchangeBind {
                destination: name(cx, PRIMARY),
                source: marker(cx),
                routing_key: String::new(),
                nowait: false,
                arguments: Table::default(),
            });
        }
        Some((mirror, requests))
    }

    /// The requests that are due.
    pub fn changes(&mut self, cx: &Context<'_>, now: Instant) -> Vec<Method> {
        if now < self.compare_at {
            return Vec::new();
        }
        let Some(wanted) = wanted(cx) else { return Vec::new() };
        let rebinds = now >= self.rebind_at;
        let mut requests = Vec::new();
        for (key, binding) in &wanted {
            if rebinds || !self.bound.contains_key(key) {
                requests.push(self.bind(name(cx, PRIMARY), binding));
            }
        }
        for (key, binding) in &self.bound {
            if !wanted.contains_key(key) {
                requests.push(self.unbind(name(cx, PRIMARY), binding));
            }
        }
        if rebinds {
            self.rebind_at = now + rebind_interval(&wanted);
        }
        let intervals = 1 + wanted.len() as u32 / BINDINGS_PER_INTERVAL;
        self.compare_at = now + COMPARE_INTERVAL * intervals;
        self.bound = wanted;
        requests
    }

    fn bind(&self, destination: String, binding: &(String, Table)) -> Method {
        let (routing_key, arguments) = binding.clone();
        let source = self.exchange.clone();
        Method::ExchangeBind { destination, source, routing_key, nowait: false, arguments }
    }

    fn unbind(&self, destination: String, binding: &(String, Table)) -> Method {
        let (routing_key, arguments) = binding.clone();
        let source = self.exchange.clone();
        Method::ExchangeUnbind { destination, source, routing_key, nowait: false, arguments }
    }
}

fn rebind_interval(bindings: &Bindings) -> Duration {
    let (min, max) = REBIND_SECONDS;
    Duration::from_secs((bindings.len() as u64).clamp(min, max))
}

/// `None` while the local exchange is unknown.
fn wanted(cx: &Context<'_>) -> Option<Bindings> {
    let bindings = match &cx.link.kind {
        Kind::Shovel(shovel) => match &shovel.from {
            ShovelSource::Exchange { key, .. } => vec![(key.clone(), Table::default())],
            ShovelSource::Queue(_) => Vec::new(),
        },
        Kind::Exchange(federated) => {
            let local = cx.host.exchange(&federated.exchange)?.bindings.into_iter();
            local.filter_map(|(key, how)| Some((key, onward(cx, federated, how)?))).collect()
        }
        Kind::Queue(_) => Vec::new(),
    };
    Some(bindings.into_iter().map(|binding| (format!("{binding:?}"), binding)).collect())
}

/// The arguments with which a local binding travels upstream, if it does. Each link lowers its
/// hops, so the links of a cycle cannot keep each other's bindings alive.
fn onward(cx: &Context<'_>, federated: &FederatedExchange, mut arguments: Table) -> Option<Table> {
    let left = binding_hops(&arguments).map_or(u16::MAX, |hops| hops.saturating_sub(1));
    let hops = i16::try_from(left.min(federated.max_hops)).unwrap_or(i16::MAX);
    let origin = [
        ("cluster-name", Field::text(&cx.cluster)),
        ("vhost", Field::text(&cx.link.virtual_host)),
        ("exchange", Field::text(&federated.exchange)),
        ("hops", Field::I16(hops)),
    ];
    // In these modes the argument would become a header to match.
    let mode = arguments.get("x-match").and_then(Field::as_str);
    if !mode.is_some_and(|mode| mode.ends_with("-with-x")) {
        set_origin(&mut arguments, origin.into_iter().collect());
    }
    (hops > 0).then_some(arguments)
}

/// Puts the origin last. Bindings that differed only in its position would be one at the upstream,
/// and the unbind of either would remove both.
fn set_origin(arguments: &mut Table, origin: Table) {
    arguments.remove(BOUND_FROM);
    arguments.set(BOUND_FROM, Field::Array(vec![Field::Table(origin)]));
}

/// The exchange between the source exchange and the queue. Another broker may lack the type that
/// `filters`, so the link itself skips the same messages too.
fn collector(cx: &Context<'_>, filters: bool) -> LocalExchange {
    let (kind, arguments) = match &cx.link.kind {
        Kind::Exchange(federated) if filters => {
            let arguments = [
                (MAX_HOPS, Field::I32(federated.max_hops.into())),
                (DOWNSTREAM_NAME, Field::text(&cx.cluster)),
                (DOWNSTREAM_HOST, Field::text(&cx.link.virtual_host)),
            ];
            (UPSTREAM_TYPE, arguments.into_iter().collect())
        }
        Kind::Exchange(_) | Kind::Shovel(_) | Kind::Queue(_) => ("fanout", Table::default()),
    };
    LocalExchange {
        kind: kind.to_owned(),
        durable: true,
        auto_delete: true,
        internal: true,
        arguments,
        bindings: Vec::new(),
    }
}

fn name(cx: &Context<'_>, side: char) -> String {
    format!("{} {side}", cx.identity)
}

fn marker(cx: &Context<'_>) -> String {
    format!("{} {:08x}", cx.identity, cx.runner)
}

fn declare(name: &str, like: &LocalExchange, passive: bool) -> Method {
    Method::ExchangeDeclare {
        exchange: name.to_owned(),
        kind: like.kind.clone(),
        passive,
        durable: like.durable,
        auto_delete: like.auto_delete,
        internal: like.internal,
        nowait: false,
        arguments: like.arguments.clone(),
    }
}

fn delete(cx: &Context<'_>, side: char) -> Method {
    Method::ExchangeDelete { exchange: name(cx, side), if_unused: false, nowait: false }
}

pub(crate) fn unknown_exchange() -> AmqpError {
    AmqpError::Lost("this broker does not know the exchange's current bindings".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_and_forwarded_bindings_with_equal_arguments_are_one_binding() {
        let mode = ("x-match", Field::text("all"));
        let mut own = Table::from_iter([mode.clone()]);
        let mut forwarded = Table::from_iter([(BOUND_FROM, Field::Array(Vec::new())), mode]);
        set_origin(&mut own, Table::default());
        set_origin(&mut forwarded, Table::default());
        assert_eq!(format!("{own:?}"), format!("{forwarded:?}"));
    }
}
