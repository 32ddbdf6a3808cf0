//! `/api/exchanges`: listing, declaring and deleting exchanges.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use bellwether_client::stats::{ExchangeStats, Meter};
use bellwether_client::{
    Client, DeclareError, ErrorCode, ExchangeKind, ExchangeName, PolicyName, QueryError,
};
use bellwether_definitions::Exchange;
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};

use super::figures::meters;
use super::input::{Fields, Parameters, Segments};
use super::listing::Listing;
use super::{Answer, RESERVED_PREFIX, Route, Status, merge, put_status, reserved, scope};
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
    example["message_stats"] = message_stats(Default::default());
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

/// Creates `name` if it is a standard exchange, because those are stored only from their first use.
/// Returns its kind if so.
pub(super) async fn create_if_standard(
    client: &Client,
    name: &ExchangeName,
) -> Result<Option<ExchangeKind>, ApiError> {
    let Some(standard) = Exchange::standard(name.as_str()) else { return Ok(None) };
    match standard.declare(client).await {
        // A native client has declared it, perhaps with other options.
        Err(DeclareError::OptionsDiffer { .. }) => Ok(None),
        declared => Ok(declared.map(|()| Some(standard.options.kind))?),
    }
}

struct Found {
    exchange: Exchange,
    policy: Option<PolicyName>,
    /// It was declared with the native protocol, which has no `durable` flag.
    is_native: bool,
}

impl Found {
    /// `traffic` is sorted by name.
    async fn into_json(
        self,
        client: &Client,
        traffic: &[ExchangeStats],
    ) -> Result<Value, ApiError> {
        let mut shown = self.exchange.to_json(client.virtual_host());
        let found = traffic.binary_search_by(|one| one.name.cmp(&self.exchange.name));
        let counted = found.ok().map(|at| (traffic[at].published, traffic[at].routed));
        shown["message_stats"] = message_stats(counted.unwrap_or_default());
        if let Some(policy) = &self.policy {
            shown["policy"] = policy.as_str().into();
        }
        if let Some(count) = self.messages_delayed(client).await? {
            shown["messages_delayed"] = count.into();
        }
        Ok(shown)
    }

    /// The messages that wait in a delayed exchange. `None` also if its delay queue has no leader,
    /// or the caller may not see that queue.
    async fn messages_delayed(&self, client: &Client) -> Result<Option<u64>, ApiError> {
        let Some(queue) = self.exchange.delay_queue() else { return Ok(None) };
        match client.queue_detail(&queue).await {
            Ok(detail) => Ok(detail.stats.activity.map(|activity| activity.delayed)),
            Err(
                QueryError::NoSuchQueue { .. }
                | QueryError::Refused { code: ErrorCode::AccessRefused, .. },
            ) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// The exchanges of the client's virtual host, with the standard ones that are not stored yet.
async fn load(client: &Client) -> Result<BTreeMap<ExchangeName, Found>, ApiError> {
    let default = Exchange::existing(ExchangeName::default(), ExchangeKind::Direct.into(), None);
    let unstored = |exchange: Exchange| {
        (exchange.name.clone(), Found { exchange, policy: None, is_native: false })
    };
    let mut all: BTreeMap<_, _> = Exchange::all_standard().chain([default]).map(unstored).collect();
    let stored = client.exchanges().await?;
    let declarations = client.amqp_exchange_declarations().await?;
    for summary in stored {
        let declaration = declarations.get(&summary.name);
        let exchange = Exchange::existing(summary.name.clone(), summary.options, declaration);
        let is_native = declaration.is_none();
        all.insert(summary.name, Found { exchange, policy: summary.policy, is_native });
    }
    Ok(all)
}

fn message_stats((published, routed): (Meter, Meter)) -> Value {
    meters(&[("publish_in", Some(published)), ("publish_out", Some(routed))])
}

async fn traffic(client: &Client) -> Result<Vec<ExchangeStats>, ApiError> {
    Ok(client.overview(Some(client.virtual_host())).await?.exchanges)
}

async fn list(caller: Caller, path: Segments, listing: Listing) -> Answer {
    let mut all = Vec::new();
    for host in scope::hosts(&caller, &path).await? {
        let client = caller.client(&host).await?;
        let (found, traffic) = (load(&client).await?, traffic(&client).await?);
        let rows: Vec<_> =
            found.into_values().map(|one| one.into_json(&client, &traffic)).collect();
        let rows = futures::stream::iter(rows).buffered(CONCURRENT_COUNTS);
        all.extend(rows.try_collect::<Vec<_>>().await?);
    }
    listing.all(all)
}

async fn show(caller: Caller, path: Segments, listing: Listing) -> Answer {
    let (client, name) = (scope::client(&caller, &path).await?, exchange_name(path.get("name"))?);
    let found = load(&client).await?.remove(&name).ok_or_else(ApiError::not_found)?;
    listing.one(found.into_json(&client, &traffic(&client).await?).await?)
}

async fn declare(caller: Caller, path: Segments, body: Fields) -> Status {
    let (client, name) = (scope::client(&caller, &path).await?, named_exchange(path.get("name"))?);
    let wanted = Exchange::parse(name.as_str(), body.with_default("durable", false).json())?;
    let before = load(&client).await?.remove(&name);
    let current = if name.as_str().starts_with(RESERVED_PREFIX) {
        before.ok_or_else(|| reserved("exchange", name.as_str()))?
    } else {
        match wanted.declare(&client).await {
            Ok(()) => return Ok(put_status(before.is_none())),
            // The broker compares the arguments themselves, and AMQP compares what they mean.
            Err(error @ DeclareError::OptionsDiffer { .. }) => {
                load(&client).await?.remove(&name).ok_or(error)?
            }
            Err(error) => return Err(error.into()),
        }
    };
    let durable = if current.is_native { wanted.durable } else { current.exchange.durable };
    let Some(difference) = wanted.difference(&Exchange { durable, ..current.exchange }) else {
        return Ok(StatusCode::NO_CONTENT);
    };
    let what = format!("exchange '{name}' in vhost '{}'", client.virtual_host());
    Err(ApiError::bad_request(difference.inequivalent(&what)))
}

async fn delete(caller: Caller, path: Segments, parameters: Parameters) -> Status {
    let (client, name) = (scope::client(&caller, &path).await?, named_exchange(path.get("name"))?);
    if name.as_str().starts_with(RESERVED_PREFIX) {
        let reason = format!("deletion of system exchange '{name}' not allowed");
        return Err(ApiError::not_authorised(reason));
    }
    client.delete_exchange_with(&name, parameters.flag("if-unused")?).await?;
    Ok(StatusCode::NO_CONTENT)
}
