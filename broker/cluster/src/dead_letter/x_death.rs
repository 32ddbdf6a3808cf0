//! The `x-death` header: a dead letter's history in RabbitMQ's format. It is a list of maps, most
//! recent first, with one entry per queue and reason.

use std::collections::BTreeMap;

use bellwether_log::RemovalReason;
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::message::Message;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bytes::Bytes;

/// Maximum entries in `x-death`. An entry with one routing key takes at most 1 KiB of the 64 KiB
/// allowed for all headers. The oldest entry is dropped first.
const DEATHS_MAX: usize = 16;

/// Maximum bytes of routing keys in one entry. Further `CC` keys are not recorded.
const ROUTING_KEYS_BYTES_MAX: usize = 2048;

const X_DEATH: &str = "x-death";

/// Set in an entry if the message had a TTL of its own.
const EXPIRATION: &str = "original-expiration";

/// Set in an entry if a client published or moved the message since the entries behind it.
const REPUBLISHED: &str = "republished";

/// Set in the latest entry if a client has published the message to a delayed exchange since. It
/// reaches its queue by a transfer, which would otherwise continue the history.
const FROM_CLIENT: &str = "delayed-publish";

/// The headers that summarize the first and the latest event: its queue, reason and exchange.
const FIRST_DEATH: [&str; 3] =
    ["x-first-death-queue", "x-first-death-reason", "x-first-death-exchange"];
const LAST_DEATH: [&str; 3] =
    ["x-last-death-queue", "x-last-death-reason", "x-last-death-exchange"];

/// The reasons that only a client can cause.
const BY_CLIENT: [RemovalReason; 3] =
    [RemovalReason::Rejected, RemovalReason::Undeliverable, RemovalReason::Moved];

/// One dead-lettering event. Repeats with the same queue and reason share an `x-death` entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Death<'a> {
    pub queue: &'a str,
    pub reason: RemovalReason,
    /// The exchange through which the message reached the queue.
    pub exchange: &'a str,
    /// The routing key, followed by the `CC` keys.
    pub routing_keys: &'a [RoutingKey],
    /// The message's own TTL, which dead-lettering removes.
    pub expiration_ms: Option<u64>,
    pub time_ms: u64,
    /// The message reached the queue by dead-lettering, not from a client.
    pub from_dead_lettering: bool,
}

/// RabbitMQ's name for the reason.
#[must_use]
pub fn reason(why: RemovalReason) -> &'static str {
    match why {
        RemovalReason::Expired => "expired",
        RemovalReason::Undeliverable => "delivery_limit",
        RemovalReason::Dropped => "maxlen",
        RemovalReason::Rejected => "rejected",
        RemovalReason::Moved => "moved",
        RemovalReason::Step => "step",
    }
}

/// Decodes a message's headers. Undecodable headers count as empty; they were validated on publish.
#[must_use]
pub fn headers(message: &Message) -> Headers {
    let decoded = message.headers.as_ref().map(Headers::decode);
    decoded.and_then(Result::ok).unwrap_or_default()
}

/// Detects a dead-letter cycle: the message is being, or already was, dead-lettered from `queue`,
/// and no client has rejected, requeued or republished it since. It would loop forever.
#[must_use]
pub fn is_cycle(
    headers: &Headers,
    from_dead_lettering: bool,
    source_queue: &str,
    why: RemovalReason,
    queue: &str,
) -> bool {
    if BY_CLIENT.contains(&why) {
        return false;
    }
    if source_queue == queue {
        return true;
    }
    // A client that republishes a message copies its headers, so the history proves no cycle.
    if !from_dead_lettering || is_from_client(headers) {
        return false;
    }
    for death in deaths(headers) {
        let text = |name: &str| match death.get(name) {
            Some(HeaderValue::Text(text)) => Some(text.as_str()),
            _ => None,
        };
        // A malformed entry was written by a client, so a client is part of the loop.
        let is_automatic = |name: &&str| BY_CLIENT.iter().all(|why| reason(*why) != *name);
        let Some(reason) = text("reason").filter(is_automatic) else {
            return false;
        };
        if text("queue") == Some(queue) {
            return !reason.is_empty();
        }
        if death.contains_key(REPUBLISHED) {
            return false;
        }
    }
    false
}

/// Records that the history, if there is one, came with a client's publish.
pub fn mark_from_client(headers: &mut Headers) {
    if let Some(HeaderValue::List(list)) = headers.0.get_mut(X_DEATH)
        && let Some(HeaderValue::Map(latest)) = list.first_mut()
    {
        latest.insert(FROM_CLIENT.to_owned(), HeaderValue::Bool(true));
    }
}

/// Whether [`mark_from_client`] was called since the latest event.
#[must_use]
pub fn is_from_client(headers: &Headers) -> bool {
    deaths(headers).next().is_some_and(|latest| latest.contains_key(FROM_CLIENT))
}

fn deaths(headers: &Headers) -> impl Iterator<Item = &BTreeMap<String, HeaderValue>> {
    let list = match headers.0.get(X_DEATH) {
        Some(HeaderValue::List(list)) => list.as_slice(),
        _ => &[],
    };
    list.iter().map_while(|death| match death {
        HeaderValue::Map(death) => Some(death),
        _ => None,
    })
}

/// The exchange and routing key with which the message reached `queue` before it was dead-lettered
/// from there.
#[must_use]
pub fn original_address(headers: &Headers, queue: &str) -> Option<(ExchangeName, RoutingKey)> {
    let text = |value: Option<&HeaderValue>| match value {
        Some(HeaderValue::Text(text)) => Some(text.clone()),
        _ => None,
    };
    let death = deaths(headers).find(|death| text(death.get("queue")).as_deref() == Some(queue))?;
    let Some(HeaderValue::List(keys)) = death.get("routing-keys") else { return None };
    let exchange = ExchangeName::new(text(death.get("exchange"))?).ok()?;
    Some((exchange, RoutingKey::new(text(keys.first())?).ok()?))
}

/// Whether the latest event in the history happened in `queue`.
#[must_use]
pub fn last_died_in(headers: &Headers, queue: &str) -> bool {
    deaths(headers).next().is_some_and(|death| death.get("queue") == Some(&text(queue)))
}

/// The message's own TTL, if it expired in `queue` and has since died elsewhere or been republished
/// by a client. Such a queue is a stop on the message's way, like the wait queue of a retry.
#[must_use]
pub fn waiting_time_ms(headers: &Headers, from_dead_lettering: bool, queue: &str) -> Option<u64> {
    let queue = text(queue);
    let (index, death) =
        deaths(headers).enumerate().find(|(_, death)| death.get("queue") == Some(&queue))?;
    let has_expired = death.get("reason") == Some(&text(reason(RemovalReason::Expired)));
    let has_gone_on = index > 0 || !from_dead_lettering || is_from_client(headers);
    match death.get(EXPIRATION).filter(|_| has_expired && has_gone_on) {
        Some(HeaderValue::Text(ms)) => ms.parse().ok(),
        _ => None,
    }
}

/// Removes the history and its summary.
pub fn clear_history(headers: &mut Headers) {
    for name in FIRST_DEATH.into_iter().chain(LAST_DEATH).chain([X_DEATH]) {
        headers.0.remove(name);
    }
}

/// Sets the `x-last-death-*` headers, and the `x-first-death-*` headers that are missing.
pub fn summarize(headers: &mut Headers, queue: &str, why: RemovalReason, exchange: &str) {
    for (at, value) in [queue, reason(why), exchange].into_iter().enumerate() {
        headers.0.entry(FIRST_DEATH[at].to_owned()).or_insert_with(|| text(value));
        headers.0.insert(LAST_DEATH[at].to_owned(), text(value));
    }
}

/// Encodes the message's headers with `death` added to `x-death`. If they exceed the size limit,
/// the history is shortened, down to the latest entry. If even that does not fit, the original
/// headers are kept unchanged.
#[must_use]
pub fn with_death(mut headers: Headers, death: &Death<'_>) -> Option<Bytes> {
    let same = |one: &BTreeMap<String, HeaderValue>| {
        one.get("queue") == Some(&text(death.queue))
            && one.get("reason") == Some(&text(reason(death.reason)))
    };
    let mut history: Vec<BTreeMap<String, HeaderValue>> = deaths(&headers).cloned().collect();
    let is_marked = history.first_mut().and_then(|latest| latest.remove(FROM_CLIENT)).is_some();
    let before = history.iter().position(same).map(|at| history.remove(at));
    let mut latest = entry(death, before.unwrap_or_default());
    if (is_marked || !death.from_dead_lettering) && !history.is_empty() {
        latest.insert(REPUBLISHED.to_owned(), HeaderValue::Bool(true));
    }
    history.insert(0, latest);
    history.truncate(DEATHS_MAX);
    let own = headers.0.clone();
    summarize(&mut headers, death.queue, death.reason, death.exchange);
    while !history.is_empty() {
        let list = history.iter().cloned().map(HeaderValue::Map).collect();
        headers.0.insert(X_DEATH.to_owned(), HeaderValue::List(list));
        if let Ok(encoded) = headers.encode() {
            return Some(encoded);
        }
        history.truncate(history.len() / 2);
    }
    Headers(own).encode().ok().filter(|encoded| encoded.len() > 1)
}

/// The entry for `death`. `before` is the entry with the same queue and reason, or empty.
fn entry(
    death: &Death<'_>,
    mut before: BTreeMap<String, HeaderValue>,
) -> BTreeMap<String, HeaderValue> {
    let expiration = before.remove(EXPIRATION);
    let expiration = expiration.or(death.expiration_ms.map(|ms| HeaderValue::Text(ms.to_string())));
    let number = |name: &str| match before.get(name) {
        Some(HeaderValue::UInt(number)) => Some(*number),
        _ => None,
    };
    let mut bytes = 0;
    let keys = death.routing_keys.iter().map(RoutingKey::as_str).take_while(|key| {
        bytes += 1 + key.len();
        bytes <= ROUTING_KEYS_BYTES_MAX
    });
    let fields = [
        ("count", HeaderValue::UInt(number("count").unwrap_or(0).saturating_add(1))),
        ("queue", text(death.queue)),
        ("reason", text(reason(death.reason))),
        ("exchange", text(death.exchange)),
        ("routing-keys", HeaderValue::List(keys.map(text).collect())),
        ("time", HeaderValue::UInt(number("time").unwrap_or(death.time_ms))),
        ("last-time", HeaderValue::UInt(death.time_ms)),
    ];
    let fields = fields.into_iter().chain(expiration.map(|value| (EXPIRATION, value)));
    fields.map(|(name, value)| (name.to_owned(), value)).collect()
}

fn text(text: &str) -> HeaderValue {
    HeaderValue::Text(text.to_owned())
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::message::HEADERS_BYTES_MAX;

    use super::*;

    fn dies(headers: Headers, queue: &str, reason: RemovalReason, time_ms: u64) -> Headers {
        dies_after(true, headers, queue, reason, time_ms)
    }

    fn dies_after(
        from_dead_lettering: bool,
        headers: Headers,
        queue: &str,
        reason: RemovalReason,
        time_ms: u64,
    ) -> Headers {
        let routing_keys = &[RoutingKey::new("order.new").unwrap()];
        let death = Death {
            queue,
            reason,
            exchange: "shop",
            routing_keys,
            expiration_ms: None,
            time_ms,
            from_dead_lettering,
        };
        Headers::decode(&with_death(headers, &death).unwrap()).unwrap()
    }

    fn death_summary(headers: &Headers) -> Vec<(String, u64, u64, u64)> {
        let each = deaths(headers).map(|death| {
            let number = |name: &str| match &death[name] {
                HeaderValue::UInt(number) => *number,
                other => panic!("{name} is {other:?}"),
            };
            let (HeaderValue::Text(queue), HeaderValue::Text(reason)) =
                (&death["queue"], &death["reason"])
            else {
                panic!("{death:?}");
            };
            (format!("{queue} {reason}"), number("count"), number("time"), number("last-time"))
        });
        each.collect()
    }

    #[test]
    fn deaths_with_the_same_queue_and_reason_are_merged_and_the_latest_comes_first() {
        let mut headers = Headers([("color".to_owned(), text("red"))].into());
        for (queue, why, at) in [
            ("jobs", RemovalReason::Rejected, 10),
            ("later", RemovalReason::Expired, 20),
            ("jobs", RemovalReason::Rejected, 30),
        ] {
            headers = dies(headers, queue, why, at);
        }
        assert_eq!(
            death_summary(&headers),
            [("jobs rejected".to_owned(), 2, 10, 30), ("later expired".to_owned(), 1, 20, 20)]
        );
        assert_eq!(headers.0["color"], text("red"));
        assert_eq!(headers.0["x-first-death-queue"], text("jobs"));
        let headers = dies(headers, "later", RemovalReason::Expired, 40);
        assert_eq!(headers.0["x-first-death-reason"], text("rejected"));
        assert_eq!(headers.0["x-last-death-reason"], text("expired"));
    }

    #[test]
    fn own_ttl_is_a_waiting_time_once_the_message_has_gone_on() {
        let death = Death {
            queue: "later",
            reason: RemovalReason::Expired,
            exchange: "",
            routing_keys: &[],
            expiration_ms: Some(500),
            time_ms: 1,
            from_dead_lettering: false,
        };
        let expired = Headers::decode(&with_death(Headers::default(), &death).unwrap()).unwrap();
        assert_eq!(waiting_time_ms(&expired, true, "later"), None);
        assert_eq!(waiting_time_ms(&expired, false, "later"), Some(500));
        let rejected = dies(expired, "jobs", RemovalReason::Rejected, 2);
        assert_eq!(waiting_time_ms(&rejected, true, "later"), Some(500));
        assert_eq!(waiting_time_ms(&rejected, true, "jobs"), None);
    }

    /// Delayed retry through a queue with a TTL is a common pattern and must keep working. A loop
    /// without a rejection involves no consumer, so nothing would ever end it.
    #[test]
    fn loop_is_a_cycle_only_without_a_rejection() {
        let fresh = Headers::default();
        assert!(is_cycle(&fresh, true, "jobs", RemovalReason::Expired, "jobs"));
        assert!(!is_cycle(&fresh, true, "jobs", RemovalReason::Rejected, "jobs"));
        let rejected = dies(fresh.clone(), "jobs", RemovalReason::Rejected, 1);
        assert!(!is_cycle(&rejected, true, "later", RemovalReason::Expired, "jobs"));
        let expired = dies(fresh, "jobs", RemovalReason::Expired, 1);
        assert!(is_cycle(&expired, true, "later", RemovalReason::Expired, "jobs"));
        assert!(
            !is_cycle(&expired, false, "later", RemovalReason::Expired, "jobs"),
            "a manually moved message is not in a cycle"
        );
        assert!(!is_cycle(&expired, true, "later", RemovalReason::Expired, "graveyard"));
        assert!(!is_cycle(&expired, true, "later", RemovalReason::Rejected, "jobs"));
    }

    #[test]
    fn loop_through_the_delivery_limit_is_no_cycle() {
        let fresh = Headers::default();
        assert!(!is_cycle(&fresh, false, "jobs", RemovalReason::Undeliverable, "jobs"));
        let failed = dies(fresh, "jobs", RemovalReason::Undeliverable, 1);
        assert!(!is_cycle(&failed, true, "later", RemovalReason::Expired, "jobs"));
    }

    #[test]
    fn history_from_before_a_republish_proves_no_cycle() {
        let expired = RemovalReason::Expired;
        let old = dies(Headers::default(), "c", expired, 1);
        let in_b = dies_after(false, old, "a", expired, 2);
        assert!(!is_cycle(&in_b, true, "b", expired, "c"));
        assert!(is_cycle(&in_b, true, "b", expired, "a"));
        let in_c = dies(in_b, "b", expired, 3);
        assert!(is_cycle(&in_c, true, "c", expired, "a"));
    }

    #[test]
    fn death_history_is_bounded_and_never_displaces_the_messages_own_headers() {
        let mut headers = Headers::default();
        for n in 0..40 {
            headers = dies(headers, &format!("queue {n}"), RemovalReason::Expired, n);
        }
        assert_eq!(death_summary(&headers).len(), DEATHS_MAX);
        assert_eq!(death_summary(&headers)[0].0, "queue 39 expired");
        let large = HeaderValue::Binary(Bytes::from(vec![7; HEADERS_BYTES_MAX - 500]));
        headers.0.insert("large".to_owned(), large.clone());
        headers.0.remove(X_DEATH);
        let headers = dies(headers, "jobs", RemovalReason::Dropped, 1);
        assert_eq!(headers.0["large"], large);
        assert!(death_summary(&headers).len() <= 1);
    }
}
