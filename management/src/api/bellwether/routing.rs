//! Where a message would go. The brokers' own routing table matches the current bindings, and
//! nothing is published.

use std::collections::{BTreeSet, HashSet, VecDeque};

use axum::Json;
use bellwether_client::admin::QueueId;
use bellwether_client::{
    Binding, Client, Destination, ExchangeName, HeaderValue, Headers, QueryError, RoutingKey,
    VirtualHost,
};
use bellwether_definitions::Exchange;
use bellwether_protocol::hash_exchange::{HashExchange, HashInput};
use bellwether_routing::{RoutingTable, Target};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::parse;
use crate::api::exchanges::exchange_name;
use crate::api::input::{Fields, Segments};
use crate::api::{Answer, Route, scope, topology};
use crate::{ApiError, Caller};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Probe {
    #[serde(default)]
    routing_key: String,
    #[serde(default)]
    headers: Map<String, Value>,
}

/// An exchange with the bindings whose source it is.
type Loaded = (Exchange, Vec<Binding>);

/// What one exchange does with the message.
#[derive(Debug, PartialEq)]
struct Step {
    exchange: ExchangeName,
    matched: BTreeSet<Destination>,
    /// Set if no binding matches.
    alternate: Option<ExchangeName>,
}

pub(super) fn routes() -> Vec<Route> {
    let matched = json!([{ "destination_type": "queue", "destination": "orders" }]);
    let step = json!({ "exchange": "events", "matched": matched, "alternate": "unrouted" });
    let summary = "Show the queues that a message would reach, without publishing it";
    vec![
        Route::post("/api/bellwether/exchanges/{vhost}/{name}/route", show, summary)
            .body(json!({ "routing_key": "order.created", "headers": {} }), &[])
            .returns(json!({ "queues": ["orders"], "steps": [step] })),
    ]
}

async fn show(caller: Caller, path: Segments, body: Fields) -> Answer {
    let probe: Probe = parse(&body)?;
    let (client, key) = (scope::client(&caller, &path).await?, RoutingKey::new(probe.routing_key)?);
    let start = exchange_name(path.get("name"))?;
    let steps = if start.is_default() {
        vec![by_queue_name(&client, &key).await?]
    } else {
        let headers = Headers(probe.headers.into_iter().map(header).collect());
        trace(|name| load(&client, name), start, &key, &headers).await?
    };
    let reached = steps.iter().flat_map(|step| &step.matched).filter_map(Destination::queue);
    let queues: BTreeSet<&str> = reached.map(|queue| queue.as_str()).collect();
    Ok(Json(json!({ "queues": queues, "steps": steps.iter().map(as_json).collect::<Value>() })))
}

async fn load(client: &Client, name: ExchangeName) -> Result<Option<Loaded>, ApiError> {
    let Some(found) = topology::exchange(client, &name).await? else { return Ok(None) };
    let bindings = client.bindings_between(Some(name.clone()), None).await?;
    let exchange = Exchange::existing(name, found.summary.in_force(), found.amqp.as_ref());
    check_predictable(&exchange, bindings.len() as u64 >= found.summary.bindings)?;
    Ok(Some((exchange, bindings)))
}

/// Refuses to guess the choice of a hash exchange.
fn check_predictable(exchange: &Exchange, sees_all_bindings: bool) -> Result<(), ApiError> {
    let why = match exchange.hash() {
        Some(HashExchange::Random) => "it chooses at random",
        Some(HashExchange::Consistent(HashInput::MessageId | HashInput::Timestamp)) => {
            "it hashes a property that this test cannot set"
        }
        Some(_) if !sees_all_bindings => "you may not see all its destinations",
        Some(_) | None => return Ok(()),
    };
    let name = &exchange.name;
    Err(ApiError::bad_request(format!(
        "exchange '{name}' routes the message to one destination, which cannot be predicted: {why}"
    )))
}

async fn by_queue_name(client: &Client, key: &RoutingKey) -> Result<Step, ApiError> {
    let matched = match client.queue_condition(key).await {
        Ok(condition) => BTreeSet::from([Destination::Queue(condition.queue.name)]),
        Err(QueryError::NoSuchQueue { .. } | QueryError::InvalidName(_)) => BTreeSet::new(),
        Err(error) => return Err(error.into()),
    };
    Ok(Step { exchange: ExchangeName::new("")?, matched, alternate: None })
}

/// Follows the message from `start`, and visits each exchange once.
async fn trace<Load: Future<Output = Result<Option<Loaded>, ApiError>>>(
    load: impl Fn(ExchangeName) -> Load,
    start: ExchangeName,
    key: &RoutingKey,
    headers: &Headers,
) -> Result<Vec<Step>, ApiError> {
    let mut steps = Vec::new();
    let mut visited = HashSet::new();
    let mut pending = VecDeque::from([start]);
    while let Some(exchange) = pending.pop_front() {
        if !visited.insert(exchange.clone()) {
            continue;
        }
        let Some((known, own)) = load(exchange.clone()).await? else { continue };
        let matched = matching(&known, &own, key, headers)?;
        let alternate = known.options.alternate.clone().filter(|_| matched.is_empty());
        pending.extend(alternate.clone());
        pending.extend(matched.iter().filter_map(|destination| match destination {
            Destination::Exchange(next) => Some(next.clone()),
            Destination::Queue(_) => None,
        }));
        steps.push(Step { exchange, matched, alternate });
    }
    if steps.is_empty() { Err(ApiError::not_found()) } else { Ok(steps) }
}

/// The destinations of one exchange's matching bindings. In the table, each binding leads to a
/// queue id that is the binding's index.
fn matching(
    exchange: &Exchange,
    bindings: &[Binding],
    key: &RoutingKey,
    headers: &Headers,
) -> Result<BTreeSet<Destination>, ApiError> {
    let (mut table, host) = (RoutingTable::default(), VirtualHost::default());
    table.set_exchange(&host, exchange.name.clone(), exchange.options.kind.into(), exchange.hash());
    for (index, binding) in (0..).zip(bindings) {
        table.bind(&host, binding.clone(), Target::Queue(QueueId(Uuid::from_u128(index))));
    }
    let targets = table
        .route_by_headers(&host, &exchange.name, key, headers)
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    let matched = targets.queues.iter().filter_map(|id| bindings.get(id.0.as_u128() as usize));
    Ok(matched.map(|binding| binding.destination.clone()).collect())
}

fn header((name, value): (String, Value)) -> (String, HeaderValue) {
    (name, header_value(value))
}

fn header_value(value: Value) -> HeaderValue {
    match value {
        Value::Null => HeaderValue::Nil,
        Value::Bool(truth) => HeaderValue::Bool(truth),
        Value::Number(number) => (number.as_u64().map(HeaderValue::UInt))
            .or(number.as_i64().map(HeaderValue::Int))
            .or(number.as_f64().map(HeaderValue::Float))
            .unwrap_or(HeaderValue::Nil),
        Value::String(text) => HeaderValue::Text(text),
        Value::Array(values) => HeaderValue::List(values.into_iter().map(header_value).collect()),
        Value::Object(values) => HeaderValue::Map(values.into_iter().map(header).collect()),
    }
}

fn as_json(step: &Step) -> Value {
    let matched = step.matched.iter().map(|destination| {
        let kind = if destination.queue().is_some() { "queue" } else { "exchange" };
        json!({ "destination_type": kind, "destination": destination.name() })
    });
    json!({
        "exchange": step.exchange.as_str(),
        "matched": matched.collect::<Value>(),
        "alternate": step.alternate.as_ref().map(ExchangeName::as_str),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use bellwether_client::{ExchangeKind, ExchangeOptions, QueueName};
    use futures::{FutureExt, future};

    use super::*;

    fn exchange(name: &str) -> ExchangeName {
        ExchangeName::new(name).unwrap()
    }

    fn to_queue(source: &str, key: &str, queue: &str) -> Binding {
        Binding::of_queue(exchange(source), QueueName::new(queue).unwrap(), key.parse().unwrap())
    }

    fn to_exchange(source: &str, key: &str, next: &str) -> Binding {
        Binding { destination: Destination::Exchange(exchange(next)), ..to_queue(source, key, "-") }
    }

    /// Each step as `exchange: destinations`.
    fn path(key: &str) -> Vec<String> {
        let alternate = Some(exchange("rest"));
        let exchanges = [
            (exchange("events"), ExchangeOptions { alternate, ..ExchangeKind::Topic.into() }),
            (exchange("eu"), ExchangeOptions { internal: true, ..ExchangeKind::Fanout.into() }),
            (exchange("rest"), ExchangeKind::Fanout.into()),
        ];
        let known = |(name, options): (ExchangeName, _)| {
            (name.clone(), Exchange::existing(name, options, None))
        };
        let exchanges = HashMap::from(exchanges.map(known));
        let bindings = [
            to_queue("events", "order.*", "orders"),
            to_exchange("events", "#.eu", "eu"),
            to_exchange("eu", "", "events"),
            to_queue("eu", "", "audit"),
            to_queue("rest", "", "unrouted"),
        ];
        let key = key.parse().unwrap();
        let load = |name| {
            let own = bindings.iter().filter(|one| one.exchange == name).cloned().collect();
            future::ok(exchanges.get(&name).map(|known| (known.clone(), own)))
        };
        let steps =
            trace(load, exchange("events"), &key, &Headers::default()).now_or_never().unwrap();
        let line = |step: &Step| {
            let names: Vec<&str> = step.matched.iter().map(Destination::name).collect();
            format!("{}: {}", step.exchange, names.join(" "))
        };
        steps.unwrap().iter().map(line).collect()
    }

    #[test]
    fn a_message_follows_exchange_bindings_and_a_cycle_ends() {
        assert_eq!(path("order.eu"), ["events: orders eu", "eu: audit events"]);
    }

    #[test]
    fn only_an_unmatched_message_goes_to_the_alternate_exchange() {
        assert_eq!(path("order.us"), ["events: orders"]);
        assert_eq!(path("refund"), ["events: ", "rest: unrouted"]);
    }
}
