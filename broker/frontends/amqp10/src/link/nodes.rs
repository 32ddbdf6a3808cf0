//! Nodes: the queue or exchange behind a link's address.

use std::sync::Arc;
use std::task::Waker;

use bellwether_admission::Reads;
use bellwether_amqp::message::DIRECT_REPLY_TO;
use bellwether_amqp::{Exception, Method, ReplyCode, Table, read_terms};
use bellwether_amqp10::condition::{INVALID_FIELD, UNAUTHORIZED_ACCESS};
use bellwether_amqp10::path::queue_address;
use bellwether_amqp10::{Address, Error, Role, StreamFilters};
use bellwether_cluster::relay::{SubscribeOptions, Subscription};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bellwether_protocol::stream::{ReadTerms, StreamPosition};
use bellwether_shard::names::{QueueKind, ephemeral, reply};

use super::declare::{declare_if_missing, declare_temporary};
use super::routing::Destination;
use crate::farewell::Requeues;
use bellwether_frontends_common::consuming::Uses;
use bellwether_frontends_common::errors::{
    exchange_name, not_found, queue_name, refused, routing_key,
};
use bellwether_frontends_common::topology::Client;

/// The node that a client asks for.
pub(super) enum Wanted {
    Address(Address),
    Dynamic,
    Anonymous,
}

/// How a client wants to receive.
pub(super) struct Reading {
    pub filters: StreamFilters,
    /// It filters or browses. A queue would give it messages that it does not mean to consume.
    pub needs_stream: bool,
    pub is_volatile: bool,
    pub priority: i16,
    pub waker: Waker,
    pub requeues: Requeues,
}

pub(super) struct Opened {
    pub node: Node,
    /// A queue that was declared for the link.
    pub temporary: Option<QueueName>,
}

pub(super) enum Node {
    /// `None` is the anonymous terminus, where each message has its own destination.
    Target(Option<Destination>),
    Source(Source),
    /// With the client's role.
    Management(Role),
}

/// A subscription to a queue or a stream. The relay keeps it attached across failovers.
pub(crate) struct Source {
    pub relayed: Subscription,
    pub queue: QueueId,
    pub name: QueueName,
    pub priority: i16,
    reads: Reads,
}

impl Opened {
    fn existing(node: Node) -> Opened {
        Opened { node, temporary: None }
    }

    /// The address under which other clients reach a dynamic node.
    pub fn dynamic_address(&self) -> Option<String> {
        if let Node::Source(source) = &self.node
            && QueueKind::of(source.queue).is_reply()
        {
            return Some(queue_address(format!("{DIRECT_REPLY_TO}.{}", source.name)));
        }
        Some(queue_address(self.temporary.as_ref()?.as_str()))
    }

    /// Commits the settles, requeues what the client holds, and deletes a queue that ends with it.
    pub async fn close(self, client: Client) {
        if let Node::Source(source) = self.node {
            source.relayed.close().await;
            client.delete_with_consumer(source.queue).await;
        }
        if let Some(name) = self.temporary {
            delete_temporary(client, name).await;
        }
    }
}

impl Source {
    pub fn is_stream(&self) -> bool {
        QueueKind::of(self.queue).is_stream()
    }

    pub fn check_permissions(&self, client: &Client) -> Result<(), Error> {
        Ok(client.admission.consume(&self.reads).map_err(refused)?)
    }
}

pub(super) async fn open_target(client: Client, wanted: Wanted) -> Result<Opened, Error> {
    let address = match wanted {
        Wanted::Anonymous => return Ok(Opened::existing(Node::Target(None))),
        Wanted::Address(Address::Management) => {
            return Ok(Opened::existing(Node::Management(Role::Sender)));
        }
        Wanted::Dynamic => {
            let name = declare_temporary(&client).await?;
            let node = Node::Target(Some(Destination::queue(name.as_str())?));
            return Ok(Opened { node, temporary: Some(name) });
        }
        Wanted::Address(address) => address,
    };
    let destination = Destination::of(&address)?;
    destination.check_permissions(&client)?;
    if let Address::Queue { name, declare } = &address {
        check_target_queue(&client, &queue_name(name)?, *declare).await?;
    } else {
        check_target_exchange(&client, &destination.exchange).await?;
    }
    Ok(Opened::existing(Node::Target(Some(destination))))
}

pub(super) async fn open_source(
    client: Client,
    wanted: Wanted,
    reading: Reading,
) -> Result<Opened, Error> {
    let source = match wanted {
        Wanted::Address(Address::Management) => {
            return Ok(Opened::existing(Node::Management(Role::Receiver)));
        }
        Wanted::Address(Address::Queue { name, declare }) => {
            let name = queue_name(&name)?;
            if declare {
                client.admission.consume_queue(&name).map_err(refused)?;
                declare_if_missing(&client, &name).await?;
            }
            subscribe_by_name(&client, name, reading).await?
        }
        Wanted::Address(Address::Exchange { name, key, is_v1: true }) if !name.is_empty() => {
            let binding = (exchange_name(&name)?, routing_key(&key.unwrap_or_default())?);
            return open_temporary_source(client, Some(binding), reading).await;
        }
        Wanted::Dynamic if reading.is_volatile => {
            reading.check_fits_queue()?;
            let queue = client.open_reply_queue().await?;
            subscribe(&client, queue, reply::name(queue), reading).await?
        }
        Wanted::Dynamic => return open_temporary_source(client, None, reading).await,
        Wanted::Address(Address::Exchange { .. }) | Wanted::Anonymous => {
            return Err(Error::new(
                INVALID_FIELD,
                "a source must be dynamic, or a queue such as /queues/NAME",
            ));
        }
    };
    Ok(Opened::existing(Node::Source(source)))
}

pub(super) async fn delete_temporary(client: Client, name: QueueName) {
    let queue = name.to_string();
    let delete = Method::QueueDelete { queue, if_unused: false, if_empty: false, nowait: false };
    if let Err(error) = client.execute(delete).await {
        tracing::debug!(queue = %name, reason = error.text, "a link's queue stays until its connection ends");
    }
}

/// Anyone may publish to an exclusive queue or a reply queue.
async fn check_target_queue(
    client: &Client,
    name: &QueueName,
    declares: bool,
) -> Result<(), Exception> {
    let exists = || client.service.catalog.find_queue(&client.host, name).is_some();
    if exists() || reply::named(&client.host, name.as_str()).is_some() {
        return Ok(());
    }
    if declares {
        return declare_if_missing(client, name).await;
    }
    let key = routing_key(name.as_str())?;
    client.wait_for_queues(Some(&key), ephemeral::named(name.as_str()).as_slice()).await?;
    if exists() { Ok(()) } else { Err(not_found("queue", name.as_str(), &client.host)) }
}

async fn check_target_exchange(client: &Client, name: &ExchangeName) -> Result<(), Error> {
    match client.find_exchange(name).await? {
        Some((options, _)) if options.internal => Err(Error::new(
            UNAUTHORIZED_ACCESS,
            format!("cannot publish to internal exchange '{name}'"),
        )),
        Some(_) => Ok(()),
        None => Err(not_found("exchange", name.as_str(), &client.host).into()),
    }
}

async fn open_temporary_source(
    client: Client,
    binding: Option<(ExchangeName, RoutingKey)>,
    reading: Reading,
) -> Result<Opened, Error> {
    let name = declare_temporary(&client).await?;
    let subscribed = async {
        if let Some((exchange, key)) = &binding {
            let bind = Method::QueueBind {
                queue: name.to_string(),
                exchange: exchange.to_string(),
                routing_key: key.to_string(),
                nowait: false,
                arguments: Table::default(),
            };
            client.execute(bind).await?;
        }
        subscribe_by_name(&client, name.clone(), reading).await
    };
    match subscribed.await {
        Ok(mut source) => {
            source.reads.binding = binding;
            if let Some(gate) = source.relayed.gate() {
                gate.set_check(source.reads.clone().into_check());
            }
            Ok(Opened { node: Node::Source(source), temporary: Some(name) })
        }
        Err(error) => {
            delete_temporary(client, name).await;
            Err(error.into())
        }
    }
}

async fn subscribe_by_name(
    client: &Client,
    name: QueueName,
    reading: Reading,
) -> Result<Source, Exception> {
    client.admission.consume_queue(&name).map_err(refused)?;
    let queue = client.usable_queue(&name).await?.queue;
    subscribe(client, queue, name, reading).await
}

async fn subscribe(
    client: &Client,
    queue: QueueId,
    name: QueueName,
    reading: Reading,
) -> Result<Source, Exception> {
    reading.requeues.finished(queue).await;
    let fits_queue = reading.check_fits_queue();
    let Reading { filters, priority, waker, .. } = reading;
    let options = SubscribeOptions {
        prefetch: u32::MAX,
        uses_credit: true,
        priority,
        exclusive: false,
        pulls: false,
        link: None,
    };
    let stream = read_terms(&filters.arguments, rand::random()).map(|terms| {
        let start = filters.start_ms.map_or(terms.start, StreamPosition::Time);
        Box::new(ReadTerms { start, selector: filters.selector, ..terms })
    });
    let is_reply = QueueKind::of(queue).is_reply();
    let reads = Reads { queue: (!is_reply).then(|| name.clone()), binding: None };
    let uses = Uses { stream, queue: fits_queue, holds_messages: !is_reply };
    let wake = Arc::new(move || waker.wake_by_ref());
    let relayed = client.attach((queue, &name), (options, uses), wake).await?;
    Ok(Source { relayed, queue, name, priority, reads })
}

impl Reading {
    fn check_fits_queue(&self) -> Result<(), Exception> {
        if self.needs_stream {
            let text =
                "filters and the distribution mode 'copy' need a stream, but this is a queue";
            return Err(Exception::new(ReplyCode::NotImplemented, text));
        }
        Ok(())
    }
}
