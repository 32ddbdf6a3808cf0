//! Shovels and federation links: their status as JSON, and their health issues.

use std::time::{Duration, SystemTime};

use bellwether_client::Client;
use bellwether_client::stats::{LinkEnd, LinkState, LinkStats};
use serde_json::{Value, json};

use super::issue::{Finding, Issue};

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A link that is blocked or down for less than this is no issue yet: a failover takes that long.
const GRACE_MS: u64 = 5_000;

/// The links that get an issue of their own.
const NAMED_MAX: usize = 5;

/// The links that need an operator.
pub async fn issues(client: &Client) -> Vec<Issue> {
    let mut texts = match tokio::time::timeout(QUERY_TIMEOUT, client.links(None)).await {
        Ok(Ok(links)) => {
            stopped(&links).into_iter().chain(links.iter().filter_map(problem)).collect()
        }
        Ok(Err(error)) => vec![format!("The links could not be listed: {error}.")],
        Err(_elapsed) => vec!["The links could not be listed in time.".to_owned()],
    };
    if texts.len() > NAMED_MAX {
        let more = texts.split_off(NAMED_MAX).len();
        texts.push(format!("More links that do not work: {more}. See `bellwether link list`."));
    }
    Finding::Link.issues(texts).collect()
}

/// One issue for all stopped links, without a grace time, because none starts by itself.
fn stopped(links: &[LinkStats]) -> Option<String> {
    let mut stopped = links.iter().filter(|link| link.is_stopped);
    let first = stopped.next()?;
    let others = match stopped.count() {
        0 => String::new(),
        count => format!(", and {count} more"),
    };
    Some(format!(
        "Links from another cluster's backup are stopped: the {first} in virtual host {}{others}. \
         If that cluster is gone, run `bellwether link start --all-stopped`. Otherwise run \
         `bellwether link delete --all-stopped`.",
        first.virtual_host
    ))
}

fn problem(link: &LinkStats) -> Option<String> {
    if link.is_stopped {
        return None;
    }
    let lasts = link.state != LinkState::Running && link.activity.as_ref()?.state_ms >= GRACE_MS;
    let host = &link.virtual_host;
    let state = link.state.name();
    let reason = link.reason.as_ref().filter(|_| lasts)?.replace(char::is_control, " ");
    Some(format!("The {link} in virtual host {host} is {state}: {reason}."))
}

/// When the link entered its state, in Unix milliseconds by this machine's clock.
#[must_use]
pub fn since_ms(link: &LinkStats) -> Option<u64> {
    let now_ms = u64::try_from(SystemTime::UNIX_EPOCH.elapsed().ok()?.as_millis()).ok()?;
    now_ms.checked_sub(link.activity.as_ref()?.state_ms)
}

/// Figures that the link's broker did not supply are null.
#[must_use]
pub fn to_json(link: &LinkStats) -> Value {
    let end = |LinkEnd { uri, queue, exchange, key, .. }: &LinkEnd| json!({ "uri": uri, "queue": queue, "exchange": exchange, "key": key });
    let activity = link.activity.as_ref();
    json!({
        "id": link.id, "vhost": link.virtual_host.as_str(), "kind": link.kind.name(),
        "name": link.name, "source": end(&link.source), "target": end(&link.target),
        "broker": link.broker.map(|broker| broker.0), "state": link.state_name(),
        "reason": link.reason, "since_ms": since_ms(link),
        "forwarded": activity.map(|it| it.forwarded),
        "rate": activity.map(|it| it.rate.per_second()),
        "pending": activity.map(|it| it.pending),
        "backlog": activity.and_then(|it| it.backlog),
        "possible_duplicates": activity.map(|it| it.possible_duplicates),
        "unroutable": activity.map(|it| it.unroutable),
        "exactly_once": activity.map(|it| it.exactly_once),
    })
}
