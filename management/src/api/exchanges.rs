//! `/api/exchanges`: listing, declaring and deleting exchanges.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use bellwether_client::admin::{ExchangeDetails, TopologyQuery};
use bellwether_client::stats::{ExchangeStats, Page, QueueActivity};
use bellwether_client::{
    Client, DeclareError, ErrorCode, ExchangeName, PolicyName, QueryError, VirtualHost,
};
use bellwether_definitions::Exchange;
use futures::future::try_join_all;
use serde_json::{Value, json};

use super::figures::{meters, unroutable};
use super::input::{Fields, Parameters, Segments, check_not_blank};
use super::listing::{Listing, Window};
use super::topology::{self, Span};
use super::writer::Object;
use super::{Route, Status, Written, merge, put_status, scope};
use crate::operations::deduplication;
use crate::{ApiError, Caller};

const ONE: &str = "/api/exchanges/{vhost}/{name}";

/// How many delay queues a listing asks for their counts at once.
const CONCURRENT_COUNTS: usize = 16;

pub(super) fn routes() -> Vec<Route> {
    let body = json!({
        "type": "topic", "durable": true, "auto_delete": false, "internal": false, "arguments": {},
    });
    let shown = json!({ "name": "events", "vhost": "/", "policy": "ae", "messages_delayed": 0 });
    let mut example = merge(body.clone(), shown);
    example["message_stats"] = message_stats(None);
    vec![
        Route::get("/api/exchanges", list, "The exchanges of all virtual hosts")
            .lists(example.clone()),
        Route::get("/api/exchanges/{vhost}", list, "The exchanges of a virtual host")
            .lists(example.clone()),
        Route::get(ONE, show, "An exchange; amq.default names the default one").shows(example),
        Route::put(ONE, declare, "Declare an exchange, as over AMQP").body(body, &[]).creates(),
        Route::delete(ONE, delete, "Delete an exchange and its bindings")
            .query("if-unused", json!(false), "Fail if it is the source of a binding.")
            .done(),
    ]
}

/// The exchange that a path segment names.
pub(super) fn exchange_name(segment: &str) -> Result<ExchangeName, ApiError> {
    Ok(ExchangeName::new(if segment == "amq.default" { "" } else { segment })?)
}

/// Like [`exchange_name`], for an operation that the default exchange does not permit.
pub(super) fn named_exchange(segment: &str) -> Result<ExchangeName, ApiError> {
    let refusal = || ApiError::not_authorised("operation not permitted on the default exchange");
    Some(exchange_name(segment)?).filter(|name| !name.is_default()).ok_or_else(refusal)
}

/// The orders in which a page needs only its own rows.
#[derive(Default, PartialEq, Eq)]
enum Order {
    #[default]
    VirtualHost,
    Name,
}

/// An exchange with its figures.
struct Row {
    host: VirtualHost,
    exchange: Exchange,
    policy: Option<PolicyName>,
    traffic: Option<ExchangeStats>,
    /// The figures of its delay queue.
    queue: Option<QueueActivity>,
}

impl Row {
    /// `traffic` is sorted by name.
    async fn new(
        caller: &Caller,
        host: &VirtualHost,
        details: &ExchangeDetails,
        traffic: &[ExchangeStats],
    ) -> Result<Row, ApiError> {
        let exchange = declared(details);
        let found = traffic.binary_search_by(|one| one.name.cmp(&exchange.name));
        Ok(Row {
            host: host.clone(),
            policy: details.summary.policy.clone(),
            traffic: found.ok().map(|at| traffic[at].clone()),
            queue: queue_activity(caller, host, &exchange).await?,
            exchange,
        })
    }

    fn write(&self, out: &mut Object<'_>) {
        out.fields(&self.exchange.to_json(&self.host));
        out.object("message_stats", |out| out.fields(&message_stats(self.traffic.as_ref())));
        if let Some(policy) = &self.policy {
            out.field("policy", policy.as_str());
        }
        let Some(queue) = &self.queue else { return };
        match queue.deduplication {
            Some(stats) => out.field("deduplication", deduplication::to_json(stats)),
            None => out.field("messages_delayed", queue.delayed),
        }
    }
}

fn declared(ExchangeDetails { summary, amqp, .. }: &ExchangeDetails) -> Exchange {
    Exchange::existing(summary.name.clone(), summary.options.clone(), amqp.as_ref())
}

/// The figures of a delayed or deduplicating exchange's queue. `None` also if that has no leader, or
/// the caller may not see it.
async fn queue_activity(
    caller: &Caller,
    host: &VirtualHost,
    exchange: &Exchange,
) -> Result<Option<QueueActivity>, ApiError> {
    let Some(queue) = exchange.delay_queue().or_else(|| exchange.cache_queue()) else {
        return Ok(None);
    };
    match caller.client(host).await?.queue_detail(&queue).await {
        Ok(detail) => Ok(detail.stats.activity),
        Err(
            QueryError::NoSuchQueue { .. }
            | QueryError::Refused { code: ErrorCode::AccessRefused, .. },
        ) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn message_stats(traffic: Option<&ExchangeStats>) -> Value {
    let [published, routed, dropped, returned] =
        traffic.map(|it| [it.published, it.routed, it.dropped, it.returned]).unwrap_or_default();
    let flow = meters(&[("publish_in", Some(published)), ("publish_out", Some(routed))]);
    merge(flow, unroutable(dropped, returned))
}

async fn traffic(caller: &Caller, host: &VirtualHost) -> Result<Vec<ExchangeStats>, ApiError> {
    Ok(caller.any_client().await?.overview(Some(host)).await?.exchanges)
}

/// The virtual hosts with a queue, a stored exchange, a client or an unroutable message. A listing
/// saves the traffic query for the others.
async fn used_hosts(caller: &Caller) -> Result<BTreeSet<VirtualHost>, ApiError> {
    let overview = caller.any_client().await?.overview(None).await?;
    Ok(overview.virtual_hosts.into_iter().map(|host| host.name).collect())
}

async fn list(caller: Caller, path: Segments, listing: Listing) -> Written {
    let window = match listing.reverse {
        false => listing.window(|field| (field == "name").then_some(Order::Name)),
        true => Window::default(),
    };
    let found = select(&caller, scope::hosts(&caller, &path).await?, &listing, &window).await?;
    let mut page = Page::default();
    (page.total, page.filtered) = (found.total, found.filtered);
    let by_host: Vec<_> = found.items.chunk_by(|one, next| one.0 == next.0).collect();
    let used = if by_host.len() > 1 { Some(used_hosts(&caller).await?) } else { None };
    for of_host in by_host {
        let host = &of_host[0].0;
        let is_used = used.as_ref().is_none_or(|used| used.contains(host));
        let traffic = if is_used { traffic(&caller, host).await? } else { Vec::new() };
        for some in of_host.chunks(CONCURRENT_COUNTS) {
            let rows: Vec<_> =
                some.iter().map(|(host, one)| Row::new(&caller, host, one, &traffic)).collect();
            page.items.extend(try_join_all(rows).await?);
        }
    }
    if window.sort == Order::Name {
        page.items.sort_by(|one, other| one.exchange.name.cmp(&other.exchange.name));
    }
    listing.gathered(&window, page, Row::write)
}

/// The exchanges in `window`, grouped by virtual host.
async fn select(
    caller: &Caller,
    hosts: Vec<VirtualHost>,
    listing: &Listing,
    window: &Window<Order>,
) -> Result<Page<(VirtualHost, ExchangeDetails)>, ApiError> {
    let mut query = TopologyQuery::default();
    query.name = listing.name.clone();
    let interleaves_hosts = window.sort == Order::Name && hosts.len() > 1;
    let Some(limit) = window.limit.filter(|_| interleaves_hosts) else {
        (query.offset, query.limit) = (window.offset, window.limit);
        return topology::gather_exchanges(caller, hosts, query, Span::AllHosts).await;
    };
    // Any one virtual host may hold all rows up to the end of the page.
    query.limit = Some(window.offset.saturating_add(limit));
    let mut page = topology::gather_exchanges(caller, hosts, query, Span::EachHost).await?;
    page.items.sort_by(|(_, one), (_, other)| one.summary.name.cmp(&other.summary.name));
    page.items = page.items.into_iter().skip(window.offset as usize).take(limit as usize).collect();
    page.items.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(page)
}

async fn show(caller: Caller, path: Segments, listing: Listing) -> Written {
    let (client, name) = (scope::client(&caller, &path).await?, exchange_name(path.get("name"))?);
    let found = topology::exchange(&client, &name).await?.ok_or_else(ApiError::not_found)?;
    let host = client.virtual_host();
    let row = Row::new(&caller, host, &found, &traffic(&caller, host).await?).await?;
    listing.write_one(|out| row.write(out))
}

/// An exchange as `wanted` is compared with it. The native protocol has no `durable` flag, so an
/// exchange that it declared matches either.
async fn find(client: &Client, wanted: &Exchange) -> Result<Option<Exchange>, ApiError> {
    let Some(stored) = client.exchange_details(Some(&wanted.name)).await?.pop() else {
        return Ok(Exchange::standard(wanted.name.as_str()));
    };
    let durable = stored.amqp.as_ref().map_or(wanted.durable, |amqp| amqp.durable);
    Ok(Some(Exchange { durable, ..declared(&stored) }))
}

async fn declare(caller: Caller, path: Segments, body: Fields) -> Status {
    let (client, name) = (scope::client(&caller, &path).await?, named_exchange(path.get("name"))?);
    let wanted = Exchange::parse(name.as_str(), body.with_default("durable", false).json())?;
    let before = find(&client, &wanted).await?;
    if before.is_none() {
        check_not_blank("exchange", name.as_str())?;
    }
    let current = match before {
        // It exists even if it is not stored yet, so this request must not choose its options.
        Some(current) if Exchange::standard(name.as_str()).is_some() => current,
        before => match wanted.declare(&client).await {
            Ok(()) => return Ok(put_status(before.is_none())),
            // The broker compares the arguments themselves, and AMQP compares what they mean.
            Err(error @ DeclareError::OptionsDiffer { .. }) => {
                find(&client, &wanted).await?.ok_or(error)?
            }
            Err(error) => return Err(error.into()),
        },
    };
    let Some(difference) = wanted.difference(&current) else {
        return Ok(StatusCode::NO_CONTENT);
    };
    let what = format!("exchange '{name}' in vhost '{}'", client.virtual_host());
    Err(ApiError::bad_request(difference.inequivalent(&what)))
}

async fn delete(caller: Caller, path: Segments, parameters: Parameters) -> Status {
    let (client, name) = (scope::client(&caller, &path).await?, named_exchange(path.get("name"))?);
    client.delete_exchange_with(&name, parameters.flag("if-unused")?).await?;
    Ok(StatusCode::NO_CONTENT)
}
