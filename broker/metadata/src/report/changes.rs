//! The events for changes of the metadata. Those of a deletion are described before it, while the
//! cache still has the object and its bindings.

use bellwether_coordinator::coordinator::{Document, Write};
use bellwether_coordinator::records::{AmqpDeclaration, ExchangeRecord, QueueDefinition};
use bellwether_coordinator::users::UserRecord;
use bellwether_options::PolicySettings;
use bellwether_protocol::arguments::Argument;
use bellwether_protocol::client::{Binding, Destination, PolicyDetails};
use bellwether_protocol::delayed_exchange::DELAY_QUEUE_PREFIX;
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_protocol::names::{ExchangeName, UserName, VirtualHost};
use bellwether_protocol::secret::Secret;
use bellwether_protocol::topic_log::is_topic_log;
use serde_json::{Value, json};

use crate::cache::Catalog;
use crate::cache::exchange_types::declared_type;
use crate::events::{Event, erlang_table, node_name};

impl Catalog {
    /// The first of the `replicas` is the preferred leader.
    pub(crate) fn report_new_queue(&self, queue: &QueueDefinition, replicas: &[BrokerId]) {
        if is_internal(queue.name.as_str()) {
            return;
        }
        self.events().report(|| {
            let members = Vec::from_iter(replicas.iter().copied().map(node_name));
            let mut headers = declaration(queue.amqp.as_ref());
            headers["name"] = queue.name.as_str().into();
            headers["vhost"] = queue.virtual_host.as_str().into();
            headers["type"] = self.queue_module(queue).into();
            headers["auto_delete"] = queue.lifetime.auto_delete.into();
            headers["exclusive"] = queue.owner.is_some().into();
            headers["leader"] = json!(members.first());
            headers["members"] = members.into();
            Event::change("queue.created", headers)
        });
    }

    /// The events to report once the queue is deleted.
    #[must_use]
    pub fn queue_deletion_events(&self, id: QueueId) -> Vec<Event> {
        if !self.events().is_wanted() {
            return Vec::new();
        }
        let queue = self.tree().as_declared(id).cloned();
        queue.map(|queue| self.deletion_events_of(&queue)).unwrap_or_default()
    }

    pub(crate) fn deletion_events_of(&self, queue: &QueueDefinition) -> Vec<Event> {
        if !self.events().is_wanted() || is_internal(queue.name.as_str()) {
            return Vec::new();
        }
        let host = &queue.virtual_host;
        let bindings = self.tree().bindings_to(host, &Destination::Queue(queue.name.clone()));
        let kind = self.queue_module(queue);
        let headers = json!({"name": queue.name.as_str(), "vhost": host.as_str(), "type": kind});
        after_unbinding(host, &bindings, Event::change("queue.deleted", headers))
    }

    /// The built-in exchanges are stored at their first use, but have always existed.
    pub(crate) fn report_new_exchange(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
        record: &ExchangeRecord,
    ) {
        if bellwether_amqp::built_in_exchange(name.as_str()).is_some() {
            return;
        }
        self.events().report(|| {
            let (_, policy) = self.tree().policies.exchange(host, name, &record.options);
            let mut headers = declaration(record.amqp.as_ref());
            headers["name"] = name.as_str().into();
            headers["vhost"] = host.as_str().into();
            headers["type"] = declared_type(&record.options, record.amqp.as_ref()).into();
            headers["auto_delete"] = record.options.auto_delete.into();
            headers["internal"] = record.options.internal.into();
            headers["policy"] = policy.map(|name| name.to_string()).unwrap_or_default().into();
            Event::change("exchange.created", headers)
        });
    }

    pub(crate) fn exchange_deletion_events(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
    ) -> Vec<Event> {
        if !self.events().is_wanted() {
            return Vec::new();
        }
        let tree = self.tree();
        let mut bindings = tree.bindings_to(host, &Destination::Exchange(name.clone()));
        bindings.retain(|binding| binding.exchange != *name);
        bindings.extend(tree.routing.bindings_from(host, name).map(|(binding, _)| binding.clone()));
        let headers = json!({"name": name.as_str(), "vhost": host.as_str()});
        after_unbinding(host, &bindings, Event::change("exchange.deleted", headers))
    }

    pub(crate) fn report_binding(&self, host: &VirtualHost, binding: &Binding, exists: bool) {
        if !is_internal(binding.destination.name()) {
            self.events().report(|| binding_event(host, binding, exists));
        }
    }

    pub(crate) fn report_vhost(&self, routing_key: &'static str, host: &VirtualHost) {
        self.events().report(|| Event::change(routing_key, json!({"name": host.as_str()})));
    }

    /// The events to report once `write` has replaced a user's `present` document.
    pub(crate) fn user_events(
        &self,
        name: &UserName,
        present: Option<&Document>,
        write: &Write,
    ) -> Vec<Event> {
        if !self.events().is_wanted() {
            return Vec::new();
        }
        let user = name.as_str();
        let (Write::Create { bytes, .. } | Write::Set { bytes, .. }) = write else {
            return vec![Event::change("user.deleted", json!({"name": user}))];
        };
        // The change was made by parsing the first document and encoding the second.
        let parse = |bytes: &[u8]| UserRecord::parse(bytes).unwrap_or_default();
        let before = present.map(|document| parse(&document.bytes)).unwrap_or_default();
        let now = parse(bytes);
        let key = match present {
            None => Some("user.created"),
            Some(_)
                if now.secret == before.secret || now.secret.is_same_password(&before.secret) =>
            {
                None
            }
            Some(_) if now.secret == Secret::default() => Some("user.password.cleared"),
            Some(_) => Some("user.password.changed"),
        };
        let mut events = Vec::from_iter(key.map(|key| Event::change(key, json!({"name": user}))));
        if now.tags != before.tags {
            events.push(Event::change("user.tags.set", json!({"name": user, "tags": now.tags})));
        }
        events.extend(permission_events(user, &before, &now));
        events
    }

    fn queue_module(&self, queue: &QueueDefinition) -> String {
        format!("rabbit_{}_queue", self.queue_type_name(queue))
    }
}

pub(crate) fn policy_set(host: &VirtualHost, details: &PolicyDetails) -> Event {
    let source =
        details.source.as_deref().and_then(|text| serde_json::from_str::<Value>(text).ok());
    let as_given = |key: &str| source.as_ref().and_then(|source| source.get(key)).cloned();
    let definition = || PolicySettings::of(details).settings.to_definition().into();
    let headers = json!({
        "name": details.policy.name.as_str(),
        "vhost": host.as_str(),
        "pattern": as_given("pattern").unwrap_or(json!(details.policy.pattern)),
        "priority": as_given("priority").unwrap_or(json!(details.policy.priority)),
        "definition": as_given("definition").unwrap_or_else(definition),
        "apply-to": details.apply_to.map_or("all", |kinds| kinds.name()),
    });
    Event::change("policy.set", headers)
}

fn permission_events(user: &str, before: &UserRecord, now: &UserRecord) -> Vec<Event> {
    let mut events = Vec::new();
    let mut add = |key, host: &VirtualHost, mut headers: Value| {
        headers["user"] = user.into();
        headers["vhost"] = host.as_str().into();
        events.push(Event::change(key, headers));
    };
    for (host, grant) in &now.grants {
        if before.grants.get(host) != Some(grant) {
            let may = grant.rabbitmq.as_ref().unwrap_or(&grant.permissions);
            let headers = json!({"configure": may.configure, "write": may.write, "read": may.read});
            add("permission.created", host, headers);
        }
    }
    for (key, topic) in &now.topics {
        if before.topics.get(key) != Some(topic) {
            let (write, read) = &topic.rabbitmq;
            let headers =
                json!({"exchange": topic.exchange.as_str(), "write": write, "read": read});
            add("topic.permission.created", &topic.virtual_host, headers);
        }
    }
    for host in before.grants.keys().filter(|host| !now.grants.contains_key(host)) {
        add("permission.deleted", host, json!({}));
    }
    for (host, _) in before.topics.keys().filter(|key| !now.topics.contains_key(key)) {
        add("topic.permission.deleted", host, json!({}));
    }
    events
}

fn after_unbinding(host: &VirtualHost, bindings: &[Binding], deletion: Event) -> Vec<Event> {
    bindings.iter().map(|binding| binding_event(host, binding, false)).chain([deletion]).collect()
}

fn binding_event(host: &VirtualHost, binding: &Binding, exists: bool) -> Event {
    let arguments = binding.arguments.iter().map(|(name, value)| (name, argument_json(value)));
    let headers = json!({
        "vhost": host.as_str(),
        "source_name": binding.exchange.as_str(),
        "source_kind": "exchange",
        "destination_name": binding.destination.name(),
        "destination_kind": binding.destination.queue().map_or("exchange", |_| "queue"),
        "routing_key": binding.routing_key.as_str(),
        "arguments": erlang_table(&arguments.collect()),
    });
    Event::change(if exists { "binding.created" } else { "binding.deleted" }, headers)
}

fn argument_json(argument: &Argument) -> Value {
    match argument {
        Argument::Present => Value::Null,
        Argument::Bool(flag) => json!(flag),
        Argument::Number(number) => json!(number),
        Argument::Real(real) => json!(real.get()),
        Argument::Text(text) => json!(text),
    }
}

fn declaration(amqp: Option<&AmqpDeclaration>) -> Value {
    let arguments = erlang_table(&json!(amqp.map(|amqp| &amqp.arguments)));
    json!({"durable": amqp.is_none_or(|amqp| amqp.durable), "arguments": arguments})
}

fn is_internal(queue: &str) -> bool {
    is_topic_log(queue) || queue.starts_with(DELAY_QUEUE_PREFIX)
}
