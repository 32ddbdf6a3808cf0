//! MQTT sessions in RabbitMQ's definitions. Each has a queue per QoS, whose bindings to `amq.topic`
//! are its subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::admin::{ManageError, SessionSummary, TopicQuery};
use bellwether_client::{Client, QueueName};
use bellwether_protocol::sparkplug;
use bellwether_protocol::topic_log::session_of_queue;
use bellwether_topics::{Filter, Machine, NodeId, Subscription, export};
use serde_json::Value;

const PAGE_SESSIONS: u32 = 1_000;

pub(crate) struct Session {
    expiry_s: u32,
    subscriptions: Vec<Subscription>,
}

impl Session {
    /// A session without subscriptions, for a queue with these arguments.
    pub fn of_queue(arguments: &Value) -> Session {
        let expiry_s = arguments["x-expires"].as_u64().map(|ms| ms.div_ceil(1000).max(1));
        let expiry_s = expiry_s.and_then(|seconds| seconds.try_into().ok()).unwrap_or(u32::MAX);
        Session { expiry_s, subscriptions: Vec::new() }
    }

    pub fn subscribe(&mut self, binding: &Value, qos: u8) -> Result<(), &'static str> {
        let key = binding["routing_key"].as_str().unwrap_or_default();
        let filter =
            Filter::Mqtt(filter_of(key).ok_or("its key is not an MQTT topic filter")?).as_moved();
        let options = &binding["arguments"]["x-mqtt-subscription-opts"];
        let same = self.subscriptions.extract_if(.., |other| other.filter == filter);
        let qos = same.map(|other| other.qos).fold(qos, u8::max);
        self.subscriptions.push(Subscription {
            filter,
            qos,
            no_local: options["no-local"] == true,
            retain_as_published: options["retain-as-published"] == true,
            id: options["id"].as_u64().and_then(|id| id.try_into().ok()),
        });
        Ok(())
    }
}

/// Whether RabbitMQ keeps an MQTT session in the queue of this name.
#[must_use]
pub fn is_mqtt_session(name: &QueueName) -> bool {
    client_and_qos(name).is_some()
}

pub(crate) fn client_and_qos(queue: &QueueName) -> Option<(&str, u8)> {
    session_of_queue(queue.as_str())
}

/// The persistent sessions of the client's virtual host.
///
/// # Errors
/// They cannot be listed.
pub async fn persistent_client_ids(client: &Client) -> Result<BTreeSet<String>, ManageError> {
    Ok(persistent_sessions(client).await?.into_iter().map(|it| it.client_id).collect())
}

async fn persistent_sessions(client: &Client) -> Result<Vec<SessionSummary>, ManageError> {
    let mut sessions = Vec::new();
    let mut next = Some(String::new());
    while let Some(after) = next {
        let query = TopicQuery { filter: String::new(), after, limit: PAGE_SESSIONS };
        let page = client.sessions(query).await?;
        sessions.extend(page.items.into_iter().filter(|it| it.is_persistent));
        next = page.next;
    }
    Ok(sessions)
}

/// Adds the sessions and subscriptions that the virtual host lacks, all or none.
pub(crate) async fn import(
    client: &Client,
    sessions: &BTreeMap<String, Session>,
) -> Result<u64, ManageError> {
    let mut machine = Machine::new(NodeId(0));
    for (client_id, session) in sessions {
        machine.add_moved_session(client_id, session.expiry_s, &session.subscriptions);
    }
    client.import_sessions(&export::begin(&machine).freeze()).await
}

fn filter_of(key: &str) -> Option<String> {
    let fixed = if key == "#" { "" } else { key.strip_suffix(".#").unwrap_or(key) };
    if key.is_empty() || fixed.contains(['#', '+', '\0']) {
        return None;
    }
    let filter = Filter::Pattern(key.to_owned()).to_mqtt()?;
    Some(sparkplug::unescaped(&filter, '/').unwrap_or(filter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binding_key_becomes_a_filter_if_mqtt_has_one() {
        assert_eq!(filter_of(".a.*.#").as_deref(), Some("/a/+/#"));
        assert_eq!(filter_of("#").as_deref(), Some("#"));
        assert_eq!(["", "#.a", "a+"].map(filter_of), [None, None, None]);
    }
}
