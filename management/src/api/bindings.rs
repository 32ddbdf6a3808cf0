//! Bindings: `/api/bindings`, and the bindings of one queue or exchange.

use axum::http::{HeaderName, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bellwether_client::admin::TopologyQuery;
use bellwether_client::{
    Binding, Client, Destination, ExchangeKind, ExchangeName, QueueName, VirtualHost,
};
use bellwether_definitions::binding;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::exchanges::{exchange_name, named_exchange};
use super::input::{Fields, Segments};
use super::listing::{Listing, Window};
use super::topology::{self, Span};
use super::writer::Object;
use super::{Route, Status, Written, scope};
use crate::{ApiError, Caller};

/// The characters that RabbitMQ escapes in a properties key.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// The paths of the bindings between two ends, and of one of them.
const BETWEEN: [(&str, &str); 2] = [
    (
        "/api/bindings/{vhost}/e/{source}/q/{queue}",
        "/api/bindings/{vhost}/e/{source}/q/{queue}/{properties_key}",
    ),
    (
        "/api/bindings/{vhost}/e/{source}/e/{exchange}",
        "/api/bindings/{vhost}/e/{source}/e/{exchange}/{properties_key}",
    ),
];

pub(super) fn routes() -> Vec<Route> {
    let example = json!({
        "source": "events", "vhost": "/", "destination": "orders", "destination_type": "queue",
        "routing_key": "order.#", "arguments": {}, "properties_key": "order.%23",
    });
    let lists = [
        Route::get("/api/bindings", list, "The bindings of all virtual hosts"),
        Route::get("/api/bindings/{vhost}", list, "The bindings of a virtual host"),
        Route::get("/api/queues/{vhost}/{name}/bindings", to_queue, "The bindings to a queue"),
        Route::get("/api/exchanges/{vhost}/{name}/bindings/source", from, "Outgoing bindings"),
        Route::get("/api/exchanges/{vhost}/{name}/bindings/destination", to, "Incoming bindings"),
    ];
    let between = BETWEEN.into_iter().flat_map(|(all, one)| {
        [
            Route::get(all, list_between, "The bindings between two ends").lists(example.clone()),
            Route::post(all, bind, "Create a binding")
                .body(json!({ "routing_key": "order.#", "arguments": {} }), &[])
                .status(201, "The binding exists, at the path in the Location header"),
            Route::get(one, show, "A binding").shows(example.clone()),
            Route::delete(one, unbind, "Delete a binding").done(),
        ]
    });
    lists.into_iter().map(|route| route.lists(example.clone())).chain(between).collect()
}

async fn list(caller: Caller, path: Segments, listing: Listing) -> Written {
    let mut query = TopologyQuery::default();
    query.implicit = true;
    answer(&caller, &path, &listing, query).await
}

async fn to_queue(caller: Caller, path: Segments, listing: Listing) -> Written {
    let (client, queue) = (scope::client(&caller, &path).await?, QueueName::new(path.get("name"))?);
    // Fails if the queue does not exist.
    client.queue_condition(&queue).await?;
    let mut query = TopologyQuery::default();
    query.implicit = true;
    query.destination = Some(Destination::Queue(queue));
    answer(&caller, &path, &listing, query).await
}

async fn from(caller: Caller, path: Segments, listing: Listing) -> Written {
    let mut query = TopologyQuery::default();
    query.implicit = true;
    query.exchange = Some(exchange_name(path.get("name"))?);
    answer(&caller, &path, &listing, query).await
}

async fn to(caller: Caller, path: Segments, listing: Listing) -> Written {
    let mut query = TopologyQuery::default();
    query.destination = Some(Destination::Exchange(exchange_name(path.get("name"))?));
    answer(&caller, &path, &listing, query).await
}

async fn list_between(caller: Caller, path: Segments, listing: Listing) -> Written {
    let mut query = TopologyQuery::default();
    query.exchange = Some(exchange_name(path.get("source"))?);
    query.destination = Some(destination(&path)?);
    answer(&caller, &path, &listing, query).await
}

async fn show(caller: Caller, path: Segments, listing: Listing) -> Written {
    let client = scope::client(&caller, &path).await?;
    let found = find(&client, &path).await?;
    listing.write_one(|out| write(&found, client.virtual_host(), out))
}

async fn bind(
    caller: Caller,
    path: Segments,
    body: Fields,
) -> Result<(StatusCode, [(HeaderName, String); 1]), ApiError> {
    let client = scope::client(&caller, &path).await?;
    let (source, destination) = (named_exchange(path.get("source"))?, destination(&path)?);
    let kind = kind_of(&client, &source).await?;
    let Some(binding) = binding::parse(source, kind, destination, body.json())? else {
        let reason = "this binding could route no message: it leads back to its source, or \
                      x-match is 'any' and there is no header to match";
        return Err(ApiError::bad_request(reason));
    };
    check_arguments_kept(&body, &binding)?;
    let escape = |text: &str| utf8_percent_encode(text, ESCAPED).to_string();
    let key = properties_key(&binding).split('~').map(escape).collect::<Vec<_>>().join("~");
    let location = format!("{}/{key}", escape(binding.destination.name()));
    client.bind_with(binding).await?;
    Ok((StatusCode::CREATED, [(header::LOCATION, location)]))
}

/// A tool that does not find its arguments in the listing would bind again at every run.
fn check_arguments_kept(body: &Fields, binding: &Binding) -> Result<(), ApiError> {
    let Some(given) = body.object("arguments")? else { return Ok(()) };
    let mut names = given.json().as_object().into_iter().flat_map(|fields| fields.keys());
    match names.find(|name| !binding.arguments.iter().any(|(kept, _)| kept == name.as_str())) {
        None => Ok(()),
        Some(name) => Err(ApiError::bad_request(format!(
            "the argument '{name}' cannot be stored: a binding keeps up to 64 strings, numbers, \
             booleans and nulls in 4096 bytes, and only a valid x-match; leave it out"
        ))),
    }
}

async fn unbind(caller: Caller, path: Segments) -> Status {
    let client = scope::client(&caller, &path).await?;
    named_exchange(path.get("source"))?;
    client.unbind_with(find(&client, &path).await?).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn kind_of(client: &Client, name: &ExchangeName) -> Result<ExchangeKind, ApiError> {
    let found = topology::exchange(client, name).await?;
    found.map(|found| found.summary.options.kind).ok_or_else(|| {
        let host = client.virtual_host();
        ApiError::not_found_because(format!("no exchange '{name}' in vhost '{host}'"))
    })
}

fn destination(path: &Segments) -> Result<Destination, ApiError> {
    Ok(match path.optional("queue") {
        Some(queue) => Destination::Queue(QueueName::new(queue)?),
        None => Destination::Exchange(named_exchange(path.get("exchange"))?),
    })
}

async fn find(client: &Client, path: &Segments) -> Result<Binding, ApiError> {
    let key = path.get("properties_key");
    let source = exchange_name(path.get("source"))?;
    let mut bindings = client.bindings_between(Some(source), Some(destination(path)?)).await?;
    // Some tools put the key into the path as it is, so that it is decoded once too often.
    let exact = bindings.iter().position(|one| properties_key(one) == key);
    let is_decoded = |one: &Binding| {
        let is_routing_key = one.arguments.is_empty() && one.routing_key.as_str() == key;
        is_routing_key || percent_decode_str(&properties_key(one)).eq(key.bytes())
    };
    let found = exact.or_else(|| bindings.iter().position(is_decoded));
    Ok(bindings.swap_remove(found.ok_or_else(ApiError::not_found)?))
}

async fn answer(
    caller: &Caller,
    path: &Segments,
    listing: &Listing,
    mut query: TopologyQuery,
) -> Written {
    let window = match (listing.sort.as_deref(), listing.reverse) {
        // A binding has no name, so sorting by it keeps the broker's order.
        (None, false) | (Some("name"), _) => listing.window(|_| Some(())),
        _ => Window::default(),
    };
    query.name = listing.name.clone();
    (query.offset, query.limit) = (window.offset, window.limit);
    let hosts = scope::hosts(caller, path).await?;
    let page = topology::gather(caller, hosts, query, Span::AllHosts, topology::bindings).await?;
    listing.gathered(&window, page, |(host, one), out| write(one, host, out))
}

fn write(one: &Binding, host: &VirtualHost, out: &mut Object<'_>) {
    out.fields(&binding::to_json(one, host));
    out.field("properties_key", properties_key(one));
}

/// Tells apart the bindings between two ends: the escaped routing key and, after `~`, a hash of the
/// arguments. Without arguments it equals RabbitMQ's key.
fn properties_key(one: &Binding) -> String {
    let key = utf8_percent_encode(one.routing_key.as_str(), ESCAPED).to_string();
    let key = key.replace("%20", "+");
    if one.arguments.is_empty() {
        return if key.is_empty() { "~".to_owned() } else { key };
    }
    let arguments = binding::to_json(one, &VirtualHost::default())["arguments"].to_string();
    format!("{key}~{}", URL_SAFE_NO_PAD.encode(&Sha256::digest(arguments)[..9]))
}
