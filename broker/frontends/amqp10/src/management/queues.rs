//! `/queues/NAME`: declaring, describing, purging and deleting a queue.

use bellwether_amqp::{Exception, Field, Method, Table, table_of};
use bellwether_amqp10::message::value_of;
use bellwether_amqp10::{Map, Value};
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::stream::QUEUE_TYPE_ARGUMENT;

use super::request::Fields;
use super::response::{Answer, Response};
use bellwether_frontends_common::errors::queue_name;
use bellwether_frontends_common::topology::Client;

pub(super) async fn get(client: &Client, queue: String) -> Answer {
    let method = Method::QueueDeclare {
        queue,
        passive: true,
        durable: false,
        exclusive: false,
        auto_delete: false,
        nowait: false,
        arguments: Table::default(),
    };
    Ok(Response::ok(describe(client, method).await?))
}

pub(super) async fn declare(client: &Client, queue: String, fields: Fields<'_>) -> Answer {
    let name = queue_name(&queue).map_err(|invalid| Response::bad_request(invalid.text))?;
    let method = Method::QueueDeclare {
        queue,
        passive: false,
        durable: fields.flag("durable")?.unwrap_or(true),
        exclusive: fields.flag("exclusive")?.unwrap_or(false),
        auto_delete: fields.flag("auto_delete")?.unwrap_or(false),
        nowait: false,
        arguments: fields.arguments()?,
    };
    let find = || client.service.catalog.queue_named(&client.host, &name);
    let before = find();
    let description = describe(client, method).await?;
    let existed = before.is_some() && before == find();
    Ok(if existed { Response::ok(description) } else { Response::created(description) })
}

pub(super) async fn purge(client: &Client, queue: String) -> Answer {
    remove_messages(client, Method::QueuePurge { queue, nowait: false }).await
}

pub(super) async fn delete(client: &Client, queue: String) -> Answer {
    let method = Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: false };
    remove_messages(client, method).await
}

async fn remove_messages(client: &Client, method: Method) -> Answer {
    let (Method::QueuePurgeOk { message_count } | Method::QueueDeleteOk { message_count }) =
        client.execute(method).await?
    else {
        unreachable!("a purge and a delete are answered with a count");
    };
    let count = Value::ULong(message_count.into());
    Ok(Response::ok(Value::Map(Map::of_strings([("message_count", count)]))))
}

/// Executes a declare, and describes its queue. Clients cast each value to RabbitMQ's exact type.
async fn describe(client: &Client, declare: Method) -> Result<Value, Exception> {
    let Method::QueueDeclareOk { queue, message_count, consumer_count } =
        client.execute(declare).await?
    else {
        unreachable!("a declare is answered with declare-ok");
    };
    let catalog = &client.service.catalog;
    // A reply queue has no definition.
    let definition = catalog.find_queue(&client.host, &queue_name(&queue)?);
    let definition = definition.as_deref();
    let declaration = definition.and_then(|found| found.amqp.as_ref());
    let kind =
        definition.map_or_else(|| "classic".to_owned(), |found| catalog.queue_type_name(found));
    let mut arguments = declaration.map(|found| table_of(&found.arguments)).unwrap_or_default();
    arguments.set(QUEUE_TYPE_ARGUMENT, Field::text(&kind));
    let arguments = arguments.0.iter().map(|(name, field)| (name.as_str(), value_of(field)));
    let summary = definition.and_then(|found| catalog.summary(found.queue));
    let replicas =
        summary.as_ref().map_or_else(|| vec![catalog.me()], |found| found.replicas.clone());
    // Clients require a leader. During an election, the first replica is the likely winner.
    let leader = summary.and_then(|found| found.leader).or(replicas.first().copied());
    Ok(Value::Map(Map::of_strings([
        ("name", Value::String(queue)),
        ("vhost", Value::string(client.host.as_str())),
        ("type", Value::String(kind)),
        ("durable", Value::Bool(declaration.map_or(definition.is_some(), |found| found.durable))),
        ("exclusive", Value::Bool(definition.is_none_or(|found| found.owner.is_some()))),
        ("auto_delete", Value::Bool(definition.is_none_or(|found| found.lifetime.auto_delete))),
        ("arguments", Value::Map(Map::of_strings(arguments))),
        ("leader", leader.map_or(Value::Null, node)),
        ("replicas", Value::Array(replicas.into_iter().map(node).collect())),
        ("message_count", Value::ULong(message_count.into())),
        ("consumer_count", Value::UInt(consumer_count)),
    ])))
}

/// The name by which `open` and the HTTP API also know the broker.
fn node(broker: BrokerId) -> Value {
    Value::String(format!("bellwether@{broker}"))
}
