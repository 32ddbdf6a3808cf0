//! `/api/queues`: listing, declaring, purging and deleting queues.

mod json;

use std::collections::HashMap;

use axum::http::StatusCode;
use bellwether_client::stats::{Page, QueueQuery, QueueSort, QueueState, QueueStats};
use bellwether_client::{BrokerId, Client, DeclareError, QueryError, VirtualHost};
use bellwether_definitions::Queue;
use serde_json::json;
use tokio::time::{Duration, Instant, sleep};

use self::json::{Presenter, declaration, example};
use super::figures::{self, History};
use super::input::{Fields, Parameters, Segments, check_not_blank};
use super::listing::Listing;
use super::{Route, Status, Written, clients, put_status, scope};
use crate::{ApiError, Caller};

const ONE: &str = "/api/queues/{vhost}/{name}";
const SINGLE_ACTIVE_TAG: &str = "single_active_consumer_tag";

/// A new leader has counts only after its first sync. The request waits here, because a wait in the
/// broker would delay the user's other lookups.
const COUNTS_TIMEOUT: Duration = Duration::from_secs(2);
const COUNTS_RETRY_DELAY: Duration = Duration::from_millis(250);

pub(super) fn routes() -> Vec<Route> {
    let lists = [
        Route::get("/api/queues", list, "The queues of all virtual hosts"),
        Route::get("/api/queues/detailed", list, "The same as /api/queues"),
        Route::get("/api/queues/{vhost}", list, "The queues of a virtual host"),
    ];
    let show = Route::get(ONE, show, "A queue, with its consumers and followers").query(
        "consumers_limit",
        json!(100),
        "At most this many `consumer_details`.",
    );
    let reads = lists.into_iter().map(|route| {
        route
            .lists(example())
            .query("leader", json!(1), "Only the queues that the broker with this id leads.")
            .query("without_streams", json!(false), "Leave out streams.")
            .query("unhealthy", json!(false), "Only the queues whose `health` is not `running`.")
    });
    let reads = reads.chain([show.shows(example()).with_samples()]).map(|route| {
        let unknown = "Leave out unknown counts. Otherwise they make a request for one queue, or \
                       one with `use_regex`, fail with 503.";
        route
            .query("allow_unknown", json!(false), unknown)
            .query("disable_stats", json!(false), "Leave out counts and rates.")
            .query("enable_queue_totals", json!(false), "With `disable_stats`, keep the lengths.")
    });
    let body = json!({ "durable": true, "auto_delete": false, "arguments": { "x-max-length": 9 } });
    let writes = [
        Route::put(ONE, declare, "Declare a queue, as over AMQP").body(body, &[]).creates(),
        Route::delete(ONE, delete, "Delete a queue and its messages")
            .query("if-empty", json!(false), "Fail if it has messages, also unacked ones.")
            .query("if-unused", json!(false), "Fail if it has consumers.")
            .done(),
        Route::delete("/api/queues/{vhost}/{name}/contents", purge, "Purge the ready messages")
            .done(),
    ];
    reads.chain(writes).collect()
}

async fn list(caller: Caller, path: Segments, parameters: Parameters, listing: Listing) -> Written {
    let (window, mut query) = (listing.window(sort_of), QueueQuery::default());
    query.virtual_host = scope::optional_host(&caller, &path).await?;
    query.name = listing.name.clone();
    query.unhealthy = parameters.flag("unhealthy")?;
    query.without_streams = parameters.flag("without_streams")?;
    let broker = |id: u64| BrokerId(u32::try_from(id).unwrap_or(u32::MAX));
    query.leader = parameters.number("leader")?.map(broker);
    (query.sort, query.descending) = (window.sort, window.descending);
    (query.offset, query.limit) = (window.offset, window.limit);
    let page = match scope::listing_client(&caller).await? {
        Some(client) if listing.name.regex => {
            let presenter = Presenter::new(&caller, &parameters, &[]).await?;
            page_with_counts(&client, &query, &presenter).await?
        }
        Some(client) => client.queue_stats(&query).await?,
        None => Page::default(),
    };
    let presenter = Presenter::new(&caller, &parameters, &page.items).await?;
    listing.gathered(&window, page, |queue, out| presenter.queue(queue, None, out))
}

/// A page on which `presenter` lacks no counts. It waits for those of new queues.
async fn page_with_counts(
    client: &Client,
    query: &QueueQuery,
    presenter: &Presenter,
) -> Result<Page<QueueStats>, ApiError> {
    let deadline = Instant::now() + COUNTS_TIMEOUT;
    let mut page = client.queue_stats(query).await?;
    while let Err(unknown) = page.items.iter().try_for_each(|queue| presenter.check_known(queue)) {
        if Instant::now() >= deadline {
            return Err(unknown);
        }
        sleep(COUNTS_RETRY_DELAY).await;
        fill_in_counts(&mut page, client.queue_stats(query).await?);
    }
    Ok(page)
}

/// Replaces only the queues without counts, because `newer` may have further new queues. If one of
/// them has left the page, `newer` replaces all.
fn fill_in_counts(page: &mut Page<QueueStats>, newer: Page<QueueStats>) {
    let by_id: HashMap<_, _> = newer.items.iter().map(|queue| (queue.summary.id, queue)).collect();
    let mut is_outdated = false;
    for queue in page.items.iter_mut().filter(|queue| queue.activity.is_none()) {
        match by_id.get(&queue.summary.id) {
            Some(fresh) => queue.clone_from(fresh),
            None => is_outdated = true,
        }
    }
    if is_outdated {
        *page = newer;
    }
}

fn sort_of(field: &str) -> Option<QueueSort> {
    Some(match field {
        "vhost" => QueueSort::VirtualHost,
        "name" => QueueSort::Name,
        "health" | "state" => QueueSort::State,
        "node" | "leader" => QueueSort::Leader,
        "policy" => QueueSort::Policy,
        "messages" => QueueSort::Messages,
        "messages_ready" => QueueSort::Ready,
        "messages_unacknowledged" => QueueSort::Unacked,
        "consumers" => QueueSort::Consumers,
        "message_bytes" => QueueSort::Bytes,
        "head_message_age" => QueueSort::Age,
        "message_stats.publish_details.rate" => QueueSort::PublishRate,
        "message_stats.deliver_get_details.rate" => QueueSort::DeliverRate,
        "message_stats.ack_details.rate" => QueueSort::AckRate,
        "message_stats.redeliver_details.rate" => QueueSort::RedeliverRate,
        _ => return None,
    })
}

async fn show(caller: Caller, path: Segments, parameters: Parameters, listing: Listing) -> Written {
    let client = scope::client(&caller, &path).await?;
    let deadline = Instant::now() + COUNTS_TIMEOUT;
    let (detail, presenter) = loop {
        let detail = client.queue_detail(path.get("name")).await?;
        let queue = &detail.stats;
        let presenter = Presenter::new(&caller, &parameters, std::slice::from_ref(queue)).await?;
        match presenter.check_known(queue) {
            Ok(()) => break (detail, presenter),
            Err(_) if queue.state == QueueState::Unknown && Instant::now() < deadline => {
                sleep(COUNTS_RETRY_DELAY).await;
            }
            Err(unknown) => return Err(unknown),
        }
    };
    let queue = &detail.stats;
    let day = client.queue_day_history(path.get("name"));
    let points = figures::points(&parameters, &detail.history, day).await?;
    let history = History::new(&points, &parameters)?;
    let limit = parameters.number("consumers_limit")?;
    let needs_tag = queue.summary.single_active_consumer && listing.includes(SINGLE_ACTIVE_TAG);
    let needs_consumers = needs_tag || listing.includes("consumer_details");
    let lists_consumers = presenter.has_stats && needs_consumers && limit != Some(0);
    let consumers = match lists_consumers {
        true => clients::consumers_of(&client, queue, limit).await?,
        false => Vec::new(),
    };
    listing.write_one(|out| {
        presenter.queue(queue, Some(history), out);
        if presenter.has_stats {
            out.array("followers", &detail.followers, |lag, out| out.fields(&json::follower(lag)));
            out.array("consumer_details", &consumers, clients::consumer);
            if let Some(active) = consumers.iter().find(|one| needs_tag && one.is_single_active) {
                out.field(SINGLE_ACTIVE_TAG, &active.tag);
            }
        }
    })
}

async fn declare(caller: Caller, path: Segments, body: Fields) -> Status {
    let client = scope::client(&caller, &path).await?;
    let (name, host) = (path.get("name"), client.virtual_host());
    let wanted = Queue::parse(name, host, body.with_default("durable", false).json())?;
    let existed = find(&client, name).await?.is_some();
    if !existed {
        check_not_blank("queue", name)?;
    }
    match wanted.declare(&client).await {
        Ok(()) => Ok(put_status(!existed)),
        // The broker compares the arguments themselves, and AMQP compares what they mean.
        Err(error @ DeclareError::OptionsDiffer { .. }) => {
            let current = find(&client, name).await?.ok_or(error)?;
            check_equivalent(&wanted, &current, host).map(|()| StatusCode::NO_CONTENT)
        }
        Err(error) => Err(error.into()),
    }
}

async fn find(client: &Client, name: &str) -> Result<Option<QueueStats>, ApiError> {
    match client.queue_detail(name).await {
        Ok(detail) => Ok(Some(detail.stats)),
        Err(QueryError::NoSuchQueue { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn check_equivalent(
    wanted: &Queue,
    current: &QueueStats,
    host: &VirtualHost,
) -> Result<(), ApiError> {
    let what = format!("queue '{}' in vhost '{host}'", wanted.name);
    if current.exclusive {
        let reason = format!("cannot obtain exclusive access to locked {what}");
        return Err(ApiError::bad_request(reason));
    }
    let mut declared = declaration(current);
    // A queue that was declared with the native protocol matches either flag.
    declared.durable = current.amqp.as_ref().map_or(wanted.durable, |amqp| amqp.durable);
    declared.earlier_values = bellwether_definitions::updates::of_queue(current);
    let difference = wanted.difference(&declared);
    difference.map_or(Ok(()), |found| Err(ApiError::bad_request(found.inequivalent(&what))))
}

async fn delete(caller: Caller, path: Segments, parameters: Parameters) -> Status {
    let (if_unused, if_empty) = (parameters.flag("if-unused")?, parameters.flag("if-empty")?);
    let client = scope::client(&caller, &path).await?;
    client.delete_with(path.get("name"), if_unused, if_empty).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn purge(caller: Caller, path: Segments) -> Status {
    scope::client(&caller, &path).await?.purge(path.get("name")).await?;
    Ok(StatusCode::NO_CONTENT)
}
