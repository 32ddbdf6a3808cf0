//! The queues and bindings that destinations imply, and the permissions that a subscription needs.

use bellwether_admission::Reads;
use bellwether_amqp::{Exception, Method, Table};
use bellwether_protocol::names::QueueName;
use bellwether_stomp::{Destination, QueueOptions, TOPIC_EXCHANGE};
use bellwether_topics::Filter;

use bellwether_frontends_common::errors::{exchange_name, not_found, queue_name, routing_key};
use bellwether_frontends_common::generated_name;
use bellwether_frontends_common::topology::Client;

use super::durable::{self, QUEUE_PREFIX};

/// How a subscription gets its messages.
pub(super) enum Plan {
    Topic(Filter),
    /// With options, the queue is declared.
    Queue(QueueName, Option<QueueOptions>),
}

/// Plans the subscription `id`.
pub(super) fn plan(
    (destination, id): (&Destination, &str),
    mut options: QueueOptions,
    client: &Client,
    is_session_queue: impl Fn(&str) -> bool,
) -> Result<(Plan, Reads), Exception> {
    let of_queue = |name| queue_name(name).map(|name| Reads { queue: Some(name), binding: None });
    let (exchange, key) = match destination {
        Destination::Queue(name) if is_session_queue(name) => {
            return Ok((Plan::Topic(Filter::Queue(name.clone())), of_queue(name)?));
        }
        Destination::Queue(name) => {
            return Ok((Plan::Queue(queue_name(name)?, Some(options)), of_queue(name)?));
        }
        Destination::ExistingQueue(name) => {
            return Ok((Plan::Queue(queue_name(name)?, None), of_queue(name)?));
        }
        Destination::Exchange { name, key } => (name, key),
    };
    let binding = Some((exchange_name(exchange)?, routing_key(key)?));
    let name = match (options.name.take(), *options.durable.get_or_insert(false)) {
        (Some(name), _) => name,
        (None, true) => durable::name([exchange, key, id], |name| {
            let catalog = &client.service.catalog;
            queue_name(name).is_ok_and(|name| catalog.queue_named(&client.host, &name).is_some())
        }),
        (None, false) if exchange == TOPIC_EXCHANGE && options.arguments.is_empty() => {
            return Ok((Plan::Topic(Filter::Pattern(key.clone())), Reads { queue: None, binding }));
        }
        // No client could find this queue again.
        (None, false) => {
            (options.exclusive, options.auto_delete) = (Some(true), Some(true));
            generated_name(QUEUE_PREFIX)
        }
    };
    let is_kept = options.durable == Some(true) && options.exclusive != Some(true);
    if is_kept {
        durable::add_default_expiry(&mut options);
    } else {
        options.auto_delete.get_or_insert(true);
    }
    let name = queue_name(&name)?;
    Ok((Plan::Queue(name.clone(), Some(options)), Reads { queue: Some(name), binding }))
}

/// Declares and binds the queue of a subscription.
pub(super) async fn for_subscription(
    client: &Client,
    name: &QueueName,
    options: &QueueOptions,
    reads: &Reads,
) -> Result<(), Exception> {
    let Some((exchange, key)) = &reads.binding else {
        return match *options == QueueOptions::default() {
            true => if_missing(client, name, options).await,
            false => declare(client, name, options).await,
        };
    };
    // A failed bind would leave the queue behind.
    if client.find_exchange(exchange).await?.is_none() {
        return Err(not_found("exchange", exchange.as_str(), &client.host));
    }
    match options.auto_delete {
        // Such a durable subscription takes its queue as it is, whichever defaults declared it.
        None => if_missing(client, name, options).await?,
        Some(_) => declare(client, name, options).await?,
    }
    let bind = Method::QueueBind {
        queue: name.to_string(),
        exchange: exchange.to_string(),
        routing_key: key.to_string(),
        nowait: false,
        arguments: Table::default(),
    };
    client.execute(bind).await.map(drop)
}

/// Declares a queue unless one of that name exists, whatever its options.
pub(super) async fn if_missing(
    client: &Client,
    name: &QueueName,
    options: &QueueOptions,
) -> Result<(), Exception> {
    client.declare_if_missing(name, declaration(name, options)).await
}

async fn declare(
    client: &Client,
    name: &QueueName,
    options: &QueueOptions,
) -> Result<(), Exception> {
    client.execute(declaration(name, options)).await.map(drop)
}

fn declaration(name: &QueueName, options: &QueueOptions) -> Method {
    Method::QueueDeclare {
        queue: name.to_string(),
        passive: false,
        durable: options.durable.unwrap_or(true),
        exclusive: options.exclusive.unwrap_or(false),
        auto_delete: options.auto_delete.unwrap_or(false),
        nowait: false,
        arguments: options.arguments.clone(),
    }
}

pub(super) async fn delete(client: Client, name: QueueName) -> Result<(), Exception> {
    let queue = name.to_string();
    let delete = Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: false };
    client.execute(delete).await.map(drop)
}
