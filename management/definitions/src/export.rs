//! Export in a form that both RabbitMQ 4 and [`crate::Import`] accept.

use bellwether_client::admin::{Account, PolicyDetails, VirtualHostSummary};
use bellwether_client::{Binding, Destination, VirtualHost};
use bellwether_options::{DEDUPLICATION_KEYS, PolicySettings, QueueType, RETRY_KEYS, Spec, key};
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

use crate::cluster::{Cluster, Error, Snapshot};
use crate::document::RESERVED_PREFIX;
use crate::queue::OWN_ARGUMENTS;
use crate::{Exchange, Queue, binding, grant, parameter, policy, user, vhost};

/// The RabbitMQ release whose format is written. Importers choose the default password hash by it.
const FORMAT_VERSION: &str = "4.2.0";

/// The sections whose objects belong to a virtual host, except the bindings.
const HOST_SECTIONS: [&str; 4] = ["parameters", "policies", "queues", "exchanges"];

/// A definitions file, ready to be serialized as JSON.
#[derive(Serialize)]
pub struct Export {
    bindings: Bindings,
    #[serde(flatten)]
    document: Value,
}

/// Converted one at a time, because a binding takes over ten times the memory as a JSON value.
struct Bindings {
    by_host: Vec<(VirtualHost, Vec<Binding>)>,
    names_host: bool,
}

impl Serialize for Bindings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let all =
            self.by_host.iter().flat_map(|(host, all)| all.iter().map(move |one| (host, one)));
        serializer.collect_seq(all.map(|(host, one)| {
            let mut row = binding::to_json(one, host);
            if !self.names_host
                && let Some(fields) = row.as_object_mut()
            {
                fields.remove("vhost");
            }
            row
        }))
    }
}

/// All definitions, including the users with their password hashes.
///
/// # Errors
/// [`Error`] if the cluster cannot be read, or does not send password hashes on this connection.
pub async fn export_cluster(cluster: &impl Cluster) -> Result<Export, Error> {
    let client = cluster.client(&VirtualHost::default()).await.map_err(Error::Unreadable)?;
    let accounts = client.accounts(true).await?;
    if accounts.iter().any(|account| account.has_password && account.secret.is_none()) {
        let why = "password hashes are exported only over TLS or loopback";
        return Err(Error::Refused(why.to_owned()));
    }
    let mut hosts = client.virtual_hosts().await?;
    hosts.retain(|host| !host.deleting);
    let mut sections: [Vec<Value>; 4] = Default::default();
    let mut by_host = Vec::new();
    for host in &hosts {
        let (found, bindings) = read_sections(cluster, host).await?;
        by_host.push((host.name.clone(), bindings));
        sections.iter_mut().zip(found).for_each(|(all, rows)| all.extend(rows));
    }
    let mut document = header("cluster", sections);
    document["users"] = accounts.iter().map(user::to_json).collect();
    document["vhosts"] =
        hosts.iter().map(|host| vhost::to_json(&host.name, &host.options)).collect();
    document["permissions"] = accounts.iter().flat_map(permissions).collect();
    document["topic_permissions"] = (accounts.iter())
        .flat_map(|account| {
            account.topics.iter().map(|one| crate::topic::to_json(&account.user, one))
        })
        .collect();
    let name = crate::cluster::name(&client).await?.into_iter();
    document["global_parameters"] =
        name.map(|name| json!({ "name": "cluster_name", "value": name })).collect();
    Ok(Export { bindings: Bindings { by_host, names_host: true }, document })
}

/// The parameters, policies, queues, exchanges and bindings of one virtual host.
///
/// # Errors
/// [`Error`] if the cluster cannot be read.
pub async fn export_virtual_host(
    cluster: &impl Cluster,
    host: &VirtualHostSummary,
) -> Result<Export, Error> {
    let (mut sections, bindings) = read_sections(cluster, host).await?;
    for row in sections.iter_mut().flatten().filter_map(Value::as_object_mut) {
        row.remove("vhost");
    }
    let mut document = header("single_virtual_host", sections);
    document["original_vhost_name"] = host.name.as_str().into();
    document["metadata"] = vhost::to_json(&host.name, &host.options)["metadata"].take();
    let by_host = vec![(host.name.clone(), bindings)];
    Ok(Export { bindings: Bindings { by_host, names_host: false }, document })
}

fn header(format: &str, sections: [Vec<Value>; 4]) -> Value {
    let mut document = json!({
        "rabbit_version": FORMAT_VERSION,
        "rabbitmq_version": FORMAT_VERSION,
        "product_name": "Bellwether",
        "product_version": env!("CARGO_PKG_VERSION"),
        "rabbitmq_definition_format": format,
    });
    for (name, rows) in HOST_SECTIONS.into_iter().zip(sections) {
        document[name] = rows.into();
    }
    document
}

fn permissions(account: &Account) -> impl Iterator<Item = Value> {
    account.grants.iter().map(|one| {
        let mut row = grant::to_json(&account.user, one);
        if one.rabbitmq.is_none() {
            row[grant::NATIVE] = true.into();
        }
        row
    })
}

/// The rows of [`HOST_SECTIONS`], and the bindings. Names with the reserved prefix cannot be
/// declared, so they are left out, as are the bindings that would miss one of their ends.
async fn read_sections(
    cluster: &impl Cluster,
    summary: &VirtualHostSummary,
) -> Result<([Vec<Value>; 4], Vec<Binding>), Error> {
    let host = &summary.name;
    let client = cluster.passing_client(host).await.map_err(Error::Unreadable)?;
    let Snapshot { policies, mut exchanges, mut queues, bindings, .. } =
        Snapshot::read(&client).await?;
    let mut parameters = client.parameters(true).await?;
    parameters.extend(client.limit_parameters().await?);
    if parameters.iter().any(|one| one.is_masked) {
        let why = "the passwords of links are exported only over TLS or loopback";
        return Err(Error::Refused(why.to_owned()));
    }
    exchanges.retain(|name, _| !name.as_str().starts_with(RESERVED_PREFIX));
    queues.retain(|name, _| !name.as_str().starts_with(RESERVED_PREFIX));
    let has_exchange =
        |name| exchanges.contains_key(name) || Exchange::standard(name.as_str()).is_some();
    let kept = bindings.iter().filter(|one| {
        has_exchange(&one.exchange)
            && match &one.destination {
                Destination::Queue(name) => queues.contains_key(name),
                Destination::Exchange(name) => has_exchange(name),
            }
    });
    let default_type = summary.options.default_queue_type.as_deref().unwrap_or("classic");
    let sections = [
        parameters.iter().map(|one| parameter::to_json(one, host)).collect(),
        policies.values().map(|one| exported_policy(one, host)).collect(),
        queues.values().map(|one| exported_queue(one, host, default_type)).collect(),
        exchanges.values().map(|one| one.to_json(host)).collect(),
    ];
    Ok((sections, kept.cloned().collect()))
}

/// A policy with only the keys that are in effect, because RabbitMQ 4 refuses others such as
/// `ha-mode`. It also refuses an empty definition, so that one states a default.
pub(crate) fn exported_policy(details: &PolicyDetails, host: &VirtualHost) -> Value {
    let mut definition = policy::definition(details);
    // RabbitMQ does not know these keys, so they travel with those that have no effect.
    for key in [key::IGNORE_PRIORITIES, key::RETRY_FACTOR, key::RETRY_JITTER] {
        definition.remove(key);
    }
    // Delays without a type are a backoff, which RabbitMQ lacks too.
    if !definition.contains_key(key::RETRY_TYPE) {
        definition.retain(|key, _| !RETRY_KEYS.contains(&key.as_str()));
    }
    // An import would turn on the deduplication that an earlier release has ignored.
    let unset: Vec<_> =
        DEDUPLICATION_KEYS.into_iter().filter(|key| definition.remove(*key).is_none()).collect();
    if definition.is_empty() {
        definition.insert("queue-leader-locator".to_owned(), "client-local".into());
    }
    let mut row = policy::to_json(details, host);
    let mut others = row["definition"].as_object().cloned().unwrap_or_default();
    others.retain(|key, _| policy::is_known_key(key) && !definition.contains_key(key));
    others.retain(|key, _| !unset.contains(&key.as_str()));
    // 0.1.9 reads a backoff only from this field, and would skip classic queues for its keys.
    let backoff = PolicySettings::of(details).settings.whole_backoff();
    if details.apply_to.is_none() && backoff.is_some() {
        others.retain(|key, _| !RETRY_KEYS.contains(&key.as_str()));
        row[policy::NATIVE]["retries"] = json!(backoff);
    }
    if !others.is_empty() {
        row[policy::OTHER_KEYS] = others.into();
    }
    row["definition"] = definition.into();
    row
}

/// Every argument works on every queue here. Those that RabbitMQ would refuse go to a field that
/// it ignores.
fn exported_queue(queue: &Queue, host: &VirtualHost, default_type: &str) -> Value {
    let declared = queue.arguments.get("x-queue-type").and_then(Value::as_str);
    let wants_quorum = declared.unwrap_or(default_type) == "quorum";
    let is_quorum = wants_quorum && queue.durable && !queue.options.lifetime.auto_delete;
    let kind = match declared {
        Some("stream") => QueueType::Stream,
        _ if is_quorum => QueueType::Quorum,
        _ => QueueType::Classic,
    };
    let (own, arguments): (Map<_, _>, Map<_, _>) =
        queue.arguments.clone().into_iter().partition(|(name, _)| {
            Spec::of_argument(name).is_some_and(|spec| !spec.is_argument_of(kind))
                || (name == "x-queue-type" && wants_quorum != is_quorum)
        });
    let mut row = json!({
        "name": queue.name.as_str(),
        "vhost": host.as_str(),
        "durable": queue.durable,
        "auto_delete": queue.options.lifetime.auto_delete,
        "arguments": arguments,
    });
    if !own.is_empty() {
        row[OWN_ARGUMENTS] = own.into();
    }
    queue.export_own_fields(&mut row);
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_that_rabbitmq_would_refuse_survive_in_another_field() {
        let host = VirtualHost::default();
        let arguments =
            json!({"x-queue-type": "quorum", "x-max-priority": 3, "x-delivery-limit": 2});
        for (auto_delete, for_rabbitmq) in [
            (false, json!({"x-queue-type": "quorum", "x-delivery-limit": 2})),
            (true, json!({"x-max-priority": 3})),
        ] {
            let body = json!({"auto_delete": auto_delete, "arguments": arguments});
            let queue = Queue::parse("q", &host, &body).unwrap();
            let row = exported_queue(&queue, &host, "classic");
            assert_eq!(row["arguments"], for_rabbitmq);
            assert_eq!(Queue::parse("q", &host, &row), Ok(queue));
        }
    }
}
