//! The health issues of virtual hosts and users that are near one of their limits, and of the limits
//! at which publishes are refused.

use std::cmp::Reverse;
use std::time::Duration;

use bellwether_client::admin::limit;
use bellwether_client::stats::{ClientQuery, LimitUse, QueueQuery, QueueSort};
use bellwether_client::{Client, QueueName, VirtualHost};
use futures::future::join_all;
use tokio::time::timeout;

use super::diagnosis::{Explanation, NO_RISK_YET, Verdict};
use super::issue::{Finding, Issue};
use super::text::grouped;

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The limits of each severity that get an issue of their own.
const NAMED_MAX: usize = 5;

/// The places, and the connections, that one issue names.
const DETAILS_MAX: usize = 3;

const MAKE_ROOM: &str = "Consume or purge messages, shorten a stream's retention, delete MQTT \
    sessions or retained messages, or raise the limit with `bellwether limit set`.";

const LIFT_CAP: &str = "Cancel scheduled messages, unblock the target of the dead letters, or raise \
    the cap with `bellwether operator-policy set`.";

pub(super) async fn issues(client: &Client) -> Vec<Issue> {
    let (reached, others): (Vec<_>, Vec<_>) = match measure(client, None).await {
        Ok(limits) => limits.into_iter().filter(is_unintended).partition(refuses_publishes),
        Err(text) => return vec![Issue::Finding(Finding::LimitUnknown, text)],
    };
    let mut failing = join_all(reached.iter().take(NAMED_MAX).map(|it| outage(client, it))).await;
    if reached.len() > NAMED_MAX {
        failing.push(format!("More limits that refuse publishes: {}.", reached.len() - NAMED_MAX));
    }
    let mut near = Vec::from_iter(others.iter().filter_map(nearly_reached));
    if near.len() > NAMED_MAX {
        let more = near.split_off(NAMED_MAX).len();
        near.push(format!("More limits that are nearly reached: {more}."));
    }
    Finding::LimitReached.issues(failing).chain(Finding::LimitNear.issues(near)).collect()
}

/// Adds to a queue's diagnosis the limits at which it refuses publishes.
pub(super) async fn add_to(explanation: &mut Explanation, client: &Client, queue: &QueueName) {
    let mut limits = match measure(client, Some(client.virtual_host().clone())).await {
        Ok(limits) => limits,
        Err(text) => return explanation.missing.push(text),
    };
    limits.retain(|it| {
        refuses_publishes(it) && it.queue.as_deref().is_none_or(|it| it == queue.as_str())
    });
    for reached in limits {
        let claims_confirms = matches!(
            explanation.verdict,
            Verdict::Healthy | Verdict::Moving | Verdict::Degraded | Verdict::ReplicaMissing
        );
        if claims_confirms {
            explanation.verdict = Verdict::LimitReached;
            explanation.sentence =
                format!("Queue {queue} refuses publishes, because {} is reached.", reached.limit);
            explanation.advice.retain(|line| !line.starts_with(NO_RISK_YET));
        }
        explanation.missing.push(outage(client, &reached).await);
        explanation
            .advice
            .push(if reached.queue.is_some() { LIFT_CAP } else { MAKE_ROOM }.to_owned());
    }
}

async fn measure(client: &Client, host: Option<VirtualHost>) -> Result<Vec<LimitUse>, String> {
    match timeout(QUERY_TIMEOUT, client.limit_use(host)).await {
        Ok(Ok(limits)) => Ok(limits),
        Ok(Err(error)) => Err(format!("The use of the limits could not be measured: {error}.")),
        Err(_elapsed) => Err("The use of the limits could not be measured in time.".to_owned()),
    }
}

/// A limit of 0 is reached on purpose.
fn is_unintended(one: &LimitUse) -> bool {
    one.max > 0
}

fn refuses_publishes(one: &LimitUse) -> bool {
    one.queue.is_some() || one.limit == limit::BYTES && one.used >= one.max
}

fn nearly_reached(one: &LimitUse) -> Option<String> {
    let LimitUse { is_of_user, name, limit, max, used, .. } = one;
    let owner = if *is_of_user { "User" } else { "Virtual host" };
    (*used >= max - max / 5).then(|| {
        format!("{owner} {name} uses {} of its {limit} of {}.", grouped(*used), grouped(*max))
    })
}

async fn outage(client: &Client, reached: &LimitUse) -> String {
    let LimitUse { name, limit, queue, .. } = reached;
    let (used, max) = (grouped(reached.used), grouped(reached.max));
    let mut text = match queue {
        Some(queue) => format!(
            "Queue {queue} in virtual host {name} refuses or blocks publishes: its scheduled \
             messages and blocked dead letters use {used} of its operator policy's {limit} of {max}."
        ),
        None => format!(
            "Virtual host {name} uses {used} of its {limit} of {max}, so its publishes are refused \
             or blocked."
        ),
    };
    let Ok(host) = name.parse() else { return text };
    let details = async { tokio::join!(largest_places(client, &host), blocked(client, &host)) };
    // The outage matters more than its details, which may also need more rights.
    let (places, connections) = timeout(QUERY_TIMEOUT, details).await.unwrap_or_default();
    if queue.is_none() && !places.is_empty() {
        text = format!("{text} The most bytes are in {}.", places.join(", "));
    }
    if !connections.is_empty() {
        text = format!("{text} Blocked connections: {}.", connections.join(", "));
    }
    text
}

async fn largest_places(client: &Client, host: &VirtualHost) -> Vec<String> {
    let mut query = QueueQuery::default();
    query.virtual_host = Some(host.clone());
    query.sort = QueueSort::Bytes;
    query.descending = true;
    query.limit = Some(DETAILS_MAX as u32);
    let (queues, topics) = tokio::join!(client.queue_stats(&query), client.topic_totals());
    let mut places = Vec::new();
    for queue in queues.into_iter().flat_map(|page| page.items) {
        places.extend(queue.activity.map(|it| (it.bytes, format!("queue {}", queue.summary.name))));
    }
    for totals in topics.into_iter().flatten().filter(|it| it.virtual_host == *host) {
        places.push((totals.disk_bytes, "MQTT backlogs and retained messages".to_owned()));
    }
    places.retain(|(bytes, _)| *bytes > 0);
    places.sort_by_key(|(bytes, _)| Reverse(*bytes));
    places.iter().map(|(bytes, place)| format!("{place} ({})", grouped(*bytes))).collect()
}

/// Those that also consume come first, because they keep the virtual host from draining.
async fn blocked(client: &Client, host: &VirtualHost) -> Vec<String> {
    let mut query = ClientQuery::default();
    query.virtual_host = Some(host.clone());
    let all = client.connections(&query).await.into_iter().flat_map(|page| page.items);
    let mut blocked = Vec::from_iter(all.filter(|connection| connection.blocked));
    blocked.sort_by_key(|connection| Reverse(connection.consumers));
    let mut names = Vec::new();
    for connection in blocked.iter().take(DETAILS_MAX) {
        let own_name = connection.client_name.as_ref().map(|name| format!(" ({name:.80})"));
        names.push(format!("{}{}", connection.name, own_name.unwrap_or_default()));
    }
    if blocked.len() > DETAILS_MAX {
        names.push(format!("and {} more", blocked.len() - DETAILS_MAX));
    }
    names
}
