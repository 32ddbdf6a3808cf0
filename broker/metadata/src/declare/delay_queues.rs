//! The delay queue of a delayed exchange. It exists whenever the exchange does: the write that
//! creates the exchange checks for the queue, and the write that deletes the queue checks that the
//! exchange is gone. An empty delay queue without an exchange expires.
//!
//! `amq.topic` gets a delay queue with the first scheduled message for its topic log.

use bellwether_coordinator::coordinator::Write;
use bellwether_coordinator::paths;
use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_protocol::client::{DeadLetters, Lifetime, QueueOptions};
use bellwether_protocol::delayed_exchange::{
    DELAY_QUEUE_PREFIX, DELAYED_TYPE, delay_queue_of, exchange_of_delay_queue,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::hash_exchange::TYPE_ARGUMENT;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, NAME_BYTES_MAX, QueueName, VirtualHost};
use bellwether_protocol::topic_log;
use tokio::time::Instant;

use super::Declarations;
use crate::cache::effective::is_delay_queue;
use crate::cache::exchange_types::is_delayed;

/// How long a delay queue waits for its exchange to be created, or created again.
const EXPIRES_MS: u64 = 60_000;

impl Declarations {
    /// Creates the queue in which scheduled messages wait for topic subscribers.
    ///
    /// # Errors
    /// A quota is reached, or the coordinator is unreachable.
    pub async fn create_subscriber_delay_queue(&self, host: &VirtualHost) -> Result<(), ErrorBody> {
        let exchange = topic_log::exchange_name();
        let (options, amqp) = declaration(&exchange);
        let name = checked_name(&exchange)?;
        self.create_queue(host, &name, options, Some(amqp), false).await.map(drop)
    }

    /// Creates the delay queue of an exchange that is about to be created. Returns the step that
    /// checks that it still exists, or `None` if it has just been deleted.
    pub(super) async fn create_delay_queue(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
        deadline: Instant,
    ) -> Result<Option<Write>, ErrorBody> {
        let (name, (options, amqp)) = (checked_name(exchange)?, declaration(exchange));
        let (queue, _) = self.create_queue(host, &name, options, Some(amqp), false).await?;
        if !is_delay_queue(&queue) {
            return Err(reserved(&name));
        }
        let path = paths::queue(queue.queue);
        let found = self.writer.read_document(&path, deadline).await?;
        Ok(found.map(|document| Write::Check { path, version: document.version }))
    }

    /// For a delay queue, the steps that check that no delayed exchange needs it any more.
    ///
    /// # Errors
    /// The exchange exists.
    pub(super) async fn delay_queue_delete_checks(
        &self,
        queue: QueueId,
        deadline: Instant,
    ) -> Result<Vec<Write>, ErrorBody> {
        let Some((host, exchange)) = self.exchange_of(queue) else { return Ok(Vec::new()) };
        let path = paths::exchange(&host, &exchange);
        match self.read_exchange(&path, deadline).await? {
            None => {
                self.writer.create_parents(std::slice::from_ref(&path)).await?;
                Ok(Write::absent(path).into())
            }
            Some((record, _)) if is_delayed(record.amqp.as_ref()) => {
                let text = format!(
                    "the queue holds the messages of the delayed exchange {exchange}; purge it, or \
                     delete the exchange first"
                );
                Err(ErrorBody::not_done(ErrorCode::InUse, text))
            }
            Some((_, version)) => Ok(vec![Write::Check { path, version }]),
        }
    }

    /// Whether the cache shows a delayed exchange or a topic log that needs this queue.
    pub(super) fn is_delay_queue_in_use(&self, queue: QueueId) -> bool {
        let Some((host, name)) = self.exchange_of(queue) else { return false };
        if self.catalog.delays_for_subscribers(&host, &name) {
            return self.catalog.topic_log(&host).is_some();
        }
        let found = self.catalog.find_exchange(&host, &name);
        found.is_some_and(|(_, amqp)| is_delayed(amqp.as_ref()))
    }

    /// The exchange of a delay queue. A virtual host that is being deleted loses its queues first.
    fn exchange_of(&self, queue: QueueId) -> Option<(VirtualHost, ExchangeName)> {
        let queue = self.catalog.effective_queue(queue).filter(|it| it.behavior.is_delay_queue)?;
        let exchange = exchange_of_delay_queue(queue.name.as_str())?;
        let host = queue.virtual_host.clone();
        (!self.catalog.is_being_deleted(&host)).then_some((host, exchange))
    }
}

/// The name of an exchange's delay queue.
pub(super) fn checked_name(exchange: &ExchangeName) -> Result<QueueName, ErrorBody> {
    delay_queue_of(exchange).ok_or_else(|| {
        let max = NAME_BYTES_MAX - DELAY_QUEUE_PREFIX.len();
        let text = format!("the name of a delayed exchange has at most {max} bytes; shorten it");
        ErrorBody::not_done(ErrorCode::InvalidOption, text)
    })
}

/// Refuses the name of a delay queue, unless the declaration is that of a delay queue, as in a
/// restored backup.
pub(super) fn check_declaration(
    name: &QueueName,
    options: &QueueOptions,
    amqp: Option<&AmqpDeclaration>,
) -> Result<(), ErrorBody> {
    let Some(exchange) = exchange_of_delay_queue(name.as_str()) else { return Ok(()) };
    let (wanted, wanted_amqp) = declaration(&exchange);
    let is_same = (options.limits, &options.dead_letters, options.lifetime, amqp)
        == (wanted.limits, &wanted.dead_letters, wanted.lifetime, Some(&wanted_amqp));
    if is_same { Ok(()) } else { Err(reserved(name)) }
}

pub(super) fn reserved(name: &QueueName) -> ErrorBody {
    let text =
        format!("{name} has the prefix that is reserved for the queues of delayed exchanges");
    ErrorBody::not_done(ErrorCode::NotAllowed, text)
}

/// A classic queue, so that a message that is unroutable when it is due is dropped.
fn declaration(exchange: &ExchangeName) -> (QueueOptions, AmqpDeclaration) {
    let options = QueueOptions {
        dead_letters: DeadLetters { exchange: Some(exchange.clone()), routing_key: None },
        lifetime: Lifetime { expires_ms: Some(EXPIRES_MS), auto_delete: false },
        ..QueueOptions::default()
    };
    let arguments = [(TYPE_ARGUMENT, DELAYED_TYPE), ("x-queue-type", "classic")];
    let arguments = arguments.into_iter().map(|(name, value)| (name.to_owned(), value.into()));
    let amqp =
        AmqpDeclaration { durable: true, arguments: arguments.collect(), ..Default::default() };
    (options, amqp)
}
