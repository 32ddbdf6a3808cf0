//! Declares the queues that an address implies.

use bellwether_amqp::{Exception, Method, Table};
use bellwether_amqp10::Error;
use bellwether_amqp10::condition::INTERNAL_ERROR;
use bellwether_protocol::names::QueueName;

use bellwether_frontends_common::errors::queue_name;
use bellwether_frontends_common::topology::Client;

pub(super) async fn declare_if_missing(client: &Client, name: &QueueName) -> Result<(), Exception> {
    client.declare_if_missing(name, declaration(name.to_string(), false)).await
}

pub(super) async fn declare_temporary(client: &Client) -> Result<QueueName, Error> {
    let Method::QueueDeclareOk { queue, .. } =
        client.execute(declaration(String::new(), true)).await?
    else {
        return Err(Error::new(INTERNAL_ERROR, "the declaration of a queue returned no name"));
    };
    Ok(queue_name(&queue)?)
}

fn declaration(queue: String, exclusive: bool) -> Method {
    Method::QueueDeclare {
        queue,
        passive: false,
        durable: !exclusive,
        exclusive,
        auto_delete: false,
        nowait: false,
        arguments: Table::default(),
    }
}
