//! Planning the MQTT sessions of one virtual host.

use std::collections::BTreeMap;

use bellwether_client::Client;
use bellwether_protocol::sparkplug;
use bellwether_protocol::topic_log::EXCHANGE;

use super::Planner;
use crate::cluster::Error;
use crate::document::Host;
use crate::report::{Action, Change, Kind, Object};
use crate::sessions::{Session, client_and_qos, persistent_client_ids};

const NOT_MOVED: &str = "`bellwether migrate` moves the messages of its MQTT sessions; retained \
    messages stay in RabbitMQ, so publish them again";
const SPARKPLUG_KEY: &str = "its key comes from RabbitMQ's mqtt.sparkplug, and reaches devices \
    only with mqtt-sparkplug; unless that is on, run `bellwether cluster config set mqtt-sparkplug \
    true`";

impl Planner {
    /// Takes the sessions and their bindings out of `host`, and returns them.
    pub(super) async fn plan_sessions(
        &mut self,
        client: &Client,
        host: &mut Host,
    ) -> Result<BTreeMap<String, Session>, Error> {
        self.note_sparkplug_bindings(host);
        let mut sessions = std::mem::take(&mut host.sessions);
        if sessions.is_empty() {
            return Ok(sessions);
        }
        for row in std::mem::take(&mut host.bindings) {
            let owner = row.destination.queue().and_then(client_and_qos);
            let Some((session, qos)) =
                owner.and_then(|(id, qos)| Some((sessions.get_mut(id)?, qos)))
            else {
                host.bindings.push(row);
                continue;
            };
            let subscribed = match row.source.as_str() {
                EXCHANGE => session.subscribe(&row.body, qos),
                _ => Err("an MQTT session can subscribe only to amq.topic"),
            };
            self.report.notes.extend(subscribed.err().map(|why| row.object.skipped(why)));
        }
        let name = client.virtual_host();
        let object_of = |id: &str| Object::new(Kind::Other("MQTT session"), Some(name), id);
        let existing = persistent_client_ids(client).await?;
        for client_id in sessions.keys() {
            let (action, detail) = match existing.contains(client_id) {
                true => (Action::Update, Some("its expiry, and any new subscriptions".to_owned())),
                false => (Action::Create, None),
            };
            self.report.changes.push(Change { action, object: object_of(client_id), detail });
        }
        self.report.notes.push(Object::new(Kind::VirtualHost, None, name).remark(NOT_MOVED));
        Ok(sessions)
    }

    /// One note stands for all of a virtual host's bindings.
    fn note_sparkplug_bindings(&mut self, host: &Host) {
        let is_escaped = |key: &str| sparkplug::unescaped(key, '.').is_some();
        let mut bindings = host.bindings.iter();
        let first = bindings.find(|row| row.body["routing_key"].as_str().is_some_and(is_escaped));
        self.report.notes.extend(first.map(|row| row.object.clone().remark(SPARKPLUG_KEY)));
    }
}
