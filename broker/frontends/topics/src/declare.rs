//! Creating a topic log and its binding. These are the only coordinator writes that MQTT and STOMP
//! topics ever need.

use std::sync::atomic::{AtomicBool, Ordering};

use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::client::{Binding, Destination, QueueOptions};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, RoutingKey, VirtualHost};
use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};
use bellwether_protocol::topic_log::{EXCHANGE, is_topic_log_id, queue_name};

use bellwether_frontends_common::Service;
use bellwether_frontends_common::topology::Topology;

/// Creates the stream unless it exists.
pub(super) async fn create(service: &Service, host: &VirtualHost) -> Result<QueueId, ErrorBody> {
    let arguments = [(QUEUE_TYPE_ARGUMENT.to_owned(), STREAM_TYPE.into())].into_iter().collect();
    let amqp = Some(AmqpDeclaration { arguments, durable: true, ..AmqpDeclaration::default() });
    let name = queue_name();
    let options = QueueOptions::default();
    let is_ephemeral = false;
    let (found, _) =
        service.declarations.create_queue(host, &name, options, amqp, is_ephemeral).await?;
    if !is_topic_log_id(found.queue) {
        let text = format!("MQTT and STOMP need the name of queue {name}; delete that queue");
        return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
    }
    Ok(found.queue)
}

/// The binding that feeds a topic log. Until the first subscription needs it, publishes to
/// `amq.topic` do not wait for the log.
pub(super) struct Feed {
    binding: Binding,
    /// Whether the other brokers were asked to load it.
    is_propagated: AtomicBool,
    turn: tokio::sync::Mutex<()>,
}

impl Feed {
    pub fn new() -> Feed {
        let binding = Binding {
            exchange: ExchangeName::new(EXCHANGE).expect("the name is valid"),
            destination: Destination::Queue(queue_name()),
            routing_key: RoutingKey::new("#").expect("the key is valid"),
            arguments: Arguments::default(),
        };
        Feed { binding, is_propagated: AtomicBool::new(false), turn: tokio::sync::Mutex::default() }
    }

    /// Returns once every broker routes to the log.
    pub async fn ensure(&self, service: &Service, host: &VirtualHost) -> Result<(), ErrorBody> {
        if self.is_in_place(service, host) {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        // The previous holder of the lock may have done the work.
        if self.is_in_place(service, host) {
            return Ok(());
        }
        Box::pin(self.bind(service, host)).await
    }

    pub fn is_in_place(&self, service: &Service, host: &VirtualHost) -> bool {
        service.catalog.has_binding(host, &self.binding)
            && self.is_propagated.load(Ordering::Acquire)
    }

    async fn bind(&self, service: &Service, host: &VirtualHost) -> Result<(), ErrorBody> {
        self.is_propagated.store(false, Ordering::Release);
        if !service.catalog.has_binding(host, &self.binding) {
            // MQTT and STOMP sessions answer at once if the coordinator is unreachable.
            let topology = Topology::new(service.declarations.clone(), Some(service.relay.clone()));
            topology.store_built_in(host, &self.binding.exchange).await?;
            topology.bind(host, &self.binding).await?;
        } else if service.catalog.is_connected() {
            // The binding's creator may still be waiting for the other brokers.
            service.topology.propagate().await;
        }
        self.is_propagated.store(true, Ordering::Release);
        Ok(())
    }
}
