//! The check before `mqtt-sparkplug` changes. Topic permissions then see other routing keys, and a
//! session loses a subscription that is no longer permitted, with its waiting messages.

use bellwether_client::Client;
use bellwether_client::admin::TopicPermission;
use bellwether_cluster::auth::names_sparkplug_namespace;
use bellwether_cluster::config::MQTT_SPARKPLUG;

use super::table::print_warning;
use crate::outcome::Failure;

/// The most permissions that the error names.
const NAMED_MAX: usize = 10;

/// RabbitMQ's usual patterns for every key and for none.
const FOR_ALL_OR_NONE: [&str; 5] = [".*", "^.*", "^.*$", "", "^$"];

const UNCHECKED_WARNING: &str = "routing keys switch between spBv1.0 and spBv1___0. If OAuth 2, \
    LDAP or a login service limits topics, its rules must allow the new spelling, or devices lose \
    their subscriptions when they reconnect";

/// Returns whether `key` changes routes. Without `force`, it fails if a stored topic permission may
/// treat the two spellings of a routing key differently.
pub async fn check_route_change(
    client: &Client,
    (key, value): (&str, &str),
    old: Option<&str>,
    force: bool,
) -> Result<bool, Failure> {
    if key != MQTT_SPARKPLUG || force || value.parse() != Ok(old != Some("true")) {
        return Ok(key == MQTT_SPARKPLUG);
    }
    let mut affected = Vec::new();
    for account in client.accounts(false).await? {
        for topic in account.topics.iter().filter(|topic| may_depend_on_spelling(topic)) {
            let TopicPermission { virtual_host, exchange, .. } = topic;
            affected.push(format!("{} for {exchange} in {virtual_host}", account.user));
        }
    }
    if affected.is_empty() {
        print_warning(UNCHECKED_WARNING);
        return Ok(true);
    }
    if affected.len() > NAMED_MAX {
        let others = affected.split_off(NAMED_MAX).len();
        affected.push(format!("{others} more"));
    }
    Err(Failure::NotDone(format!(
        "mqtt-sparkplug is unchanged. It switches routing keys between spBv1.0 and spBv1___0, \
         which may widen or revoke the topic permissions of {}. A revoked subscription loses its \
         waiting messages. Make those patterns treat both spellings alike, then add --force",
        affected.join(", ")
    )))
}

fn may_depend_on_spelling(permission: &TopicPermission) -> bool {
    let (write, read) = &permission.rabbitmq;
    let is_safe =
        |pattern: &str| FOR_ALL_OR_NONE.contains(&pattern) || names_sparkplug_namespace(pattern);
    !is_safe(write) || !is_safe(read)
}
