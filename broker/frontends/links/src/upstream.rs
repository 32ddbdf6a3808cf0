//! Reads upstreams and upstream sets, and finds the upstreams that a policy chooses.

use bellwether_amqp::{Field, Table};
use bellwether_coordinator::records::{LinkTerms, ParametersRecord, StoredParameter};
use bellwether_coordinator::users::Pattern;
use bellwether_options::key;
use bellwether_protocol::client::Component;
use bellwether_protocol::client::stats::LinkKind;
use bellwether_protocol::message::TTL_MS_MAX;
use bellwether_protocol::names::VirtualHost;
use bellwether_shovel::{FederatedExchange, FederatedQueue, Kind, Link};
use serde_json::Value;

use super::fields::{Fields, Parsed, RECONNECT_DELAY};

/// The built-in set of all upstreams.
const ALL: &str = "all";

/// The link from an upstream to the local exchange or queue `local`. Checks every key, also those
/// that only the other kind uses.
pub(super) fn parse(
    host: &VirtualHost,
    name: &str,
    value: &Value,
    terms: LinkTerms,
    kind: LinkKind,
    local: &str,
) -> Parsed<Link> {
    let mut fields = Fields::of(value)?;
    let trust_user_id = fields.flag("trust-user-id")?;
    let exchange = FederatedExchange {
        exchange: local.to_owned(),
        upstream_exchange: fields.name("exchange")?.unwrap_or_else(|| local.to_owned()),
        max_hops: fields.number("max-hops", 1..=u8::MAX.into())?.unwrap_or(1),
        trust_user_id,
        buffer_arguments: buffer_arguments(&mut fields)?,
        keeps_buffer: fields.choice("resource-cleanup-mode", &["default", "never"])?
            == Some("never"),
    };
    let queue = FederatedQueue {
        queue: local.to_owned(),
        upstream_queue: fields.name("queue")?.unwrap_or_else(|| local.to_owned()),
        trust_user_id,
        consumer_tag: fields.name("consumer-tag")?,
    };
    // These tune RabbitMQ's own implementation, and have no effect.
    fields.flag("bind-nowait")?;
    fields.choice("channel-use-mode", &["multiple", "single"])?;
    fields.text("ha-policy")?;
    let default_host = if terms.uses_own_host { host.as_str() } else { "/" };
    // Tools send 0 for a delay that is not set, and RabbitMQ's federation then reconnects too.
    let delay = Some(fields.reconnect_delay()?).filter(|delay| !delay.is_zero());
    let link = Link {
        virtual_host: host.to_string(),
        name: name.to_owned(),
        source: fields.uris("uri", default_host)?,
        kind: if kind == LinkKind::Queue { Kind::Queue(queue) } else { Kind::Exchange(exchange) },
        ack_mode: fields.ack_mode()?,
        prefetch: fields.prefetch("prefetch-count")?,
        reconnect_delay: delay.unwrap_or(RECONNECT_DELAY),
    };
    fields.finish()?;
    Ok(link)
}

/// Whether [`LinkTerms::uses_own_host`] changes what an upstream in `host` reads.
pub(super) fn depends_on_default_host(host: &VirtualHost, value: &Value) -> bool {
    let uris = Fields::of(value).and_then(|mut fields| fields.uris("uri", "/"));
    *host != VirtualHost::default()
        && uris.is_ok_and(|uris| uris.iter().any(|uri| !uri.names_virtual_host()))
}

/// A member of a set names an upstream, and may override any of its keys except the URI, which
/// would lend the upstream's owner to the set's author.
pub(super) fn check_set(host: &VirtualHost, name: &str, value: &Value) -> Parsed<()> {
    if name == ALL {
        return Err(format!("the set {ALL} is built in; choose another name"));
    }
    for member in value.as_array().ok_or("the value must be a list of objects")? {
        let upstream = Fields::of(member)?.name("upstream")?.ok_or("upstream is missing")?;
        if member.get("uri").is_some() {
            return Err("a set cannot override uri; define another upstream".to_owned());
        }
        let value = overridden(serde_json::json!({ "uri": "amqp://" }), member);
        parse(host, &upstream, &value, LinkTerms::default(), LinkKind::Queue, "")?;
    }
    Ok(())
}

/// The upstreams that a policy's key chooses, with a set's overrides applied.
pub(super) fn chosen(record: &ParametersRecord, key: &str, text: &str) -> Vec<StoredParameter> {
    let upstreams = parameters_of(record, Component::Upstream);
    match key {
        key::UPSTREAM => upstreams.filter(|upstream| upstream.name == text).cloned().collect(),
        key::UPSTREAM_PATTERN => {
            // Only an earlier release can have stored an invalid pattern. It matches nothing.
            let Ok(pattern) = Pattern::new(&format!(".*(?:{text}).*")) else { return Vec::new() };
            upstreams.filter(|upstream| pattern.permits(&upstream.name)).cloned().collect()
        }
        _ if text == ALL => upstreams.cloned().collect(),
        _ => members_of_set(record, text),
    }
}

/// A member that names a missing upstream is left out.
fn members_of_set(record: &ParametersRecord, name: &str) -> Vec<StoredParameter> {
    let mut sets = parameters_of(record, Component::UpstreamSet);
    let Some(set) = sets.find(|set| set.name == name) else { return Vec::new() };
    let Some(members) = set.value.as_array() else { return Vec::new() };
    let mut found = Vec::new();
    for member in members {
        let mut upstreams = parameters_of(record, Component::Upstream);
        if let Some(upstream) = upstreams.find(|upstream| member["upstream"] == upstream.name) {
            let mut upstream = upstream.clone();
            upstream.value = overridden(upstream.value, member);
            found.push(upstream);
        }
    }
    found
}

fn parameters_of(
    record: &ParametersRecord,
    component: Component,
) -> impl Iterator<Item = &StoredParameter> {
    record.parameters.iter().filter(move |stored| stored.component == component.name())
}

fn overridden(mut value: Value, member: &Value) -> Value {
    if let (Some(fields), Some(member)) = (value.as_object_mut(), member.as_object()) {
        fields.extend(member.clone().into_iter().filter(|(key, _)| key != "upstream"));
    }
    value
}

fn buffer_arguments(fields: &mut Fields) -> Parsed<Table> {
    let expires = fields.number::<i64>("expires", 0..=TTL_MS_MAX)?.filter(|ms| *ms > 0);
    let arguments = [
        ("x-expires", expires.map(Field::I64)),
        ("x-message-ttl", fields.number("message-ttl", 0..=TTL_MS_MAX)?.map(Field::I64)),
        ("x-queue-type", fields.choice("queue-type", &["classic", "quorum"])?.map(Field::text)),
    ];
    Ok(arguments.into_iter().filter_map(|(name, field)| Some((name, field?))).collect())
}
