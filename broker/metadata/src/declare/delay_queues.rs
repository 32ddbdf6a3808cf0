//! The delay queue of a delayed exchange. It exists whenever the exchange does: the write that
//! creates the exchange checks for the queue, and the write that deletes the queue checks that the
//! exchange is gone. An empty delay queue without an exchange expires.
//!
//! A deduplicating exchange has one too, which holds its keys. One record there stores a message and
//! its key, so a key never counts for a message that was lost (G26).
//!
//! `amq.topic` gets a delay queue with the first scheduled message for its topic log.

use bellwether_coordinator::coordinator::Write;
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_options::is_deduplication_argument;
use bellwether_protocol::client::{DeadLetters, Lifetime, QueueOptions};
use bellwether_protocol::delayed_exchange::{
    DELAY_QUEUE_PREFIX, DELAYED_TYPE, delay_queue_of, exchange_of_delay_queue,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::hash_exchange::TYPE_ARGUMENT;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, NAME_BYTES_MAX, QueueName, VirtualHost};
use bellwether_protocol::topic_log;
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::Declarations;
use super::exchanges::unreadable;
use crate::cache::effective::{GENERATION_ARGUMENT, generation, is_delay_queue};
use crate::cache::exchange_types::has_delay_queue;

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
    /// checks that it still exists and gives it the exchange's options, or `None` if it has just
    /// been deleted.
    pub(super) async fn create_delay_queue(
        &self,
        host: &VirtualHost,
        exchange: &ExchangeName,
        of_exchange: &AmqpDeclaration,
        deadline: Instant,
    ) -> Result<Option<Write>, ErrorBody> {
        let (name, (options, mut amqp)) = (checked_name(exchange)?, declaration(exchange));
        let cache = cache_arguments(of_exchange)?;
        let has_cache = !cache.is_empty();
        amqp.arguments.extend(cache);
        let (queue, _) = self.create_queue(host, &name, options, Some(amqp.clone()), false).await?;
        if !is_delay_queue(&queue) {
            return Err(reserved(&name));
        }
        let path = paths::queue(queue.queue);
        let Some(document) = self.writer.read_document(&path, deadline).await? else {
            return Ok(None);
        };
        let found = QueueDefinition::parse(&document.bytes).map_err(|error| unreadable(&error))?;
        let version = document.version;
        if !has_cache && !found.reads_deduplication {
            return Ok(Some(Write::Check { path, version }));
        }
        // The queue may remain from a deleted exchange, whose options and keys must not apply.
        let generation = generation(&found).wrapping_add(found.used.into());
        if generation > 0 {
            amqp.arguments.insert(GENERATION_ARGUMENT.to_owned(), generation.into());
        }
        let adopted = QueueDefinition {
            amqp: Some(amqp),
            used: has_cache,
            reads_deduplication: has_cache,
            ..found
        };
        Ok(Some(Write::Set { path, bytes: adopted.to_bytes(), version }))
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
            Some((record, _)) if has_delay_queue(record.amqp.as_ref()) => {
                let text = format!(
                    "the queue holds the messages of the exchange {exchange}; purge it, or \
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
        found.is_some_and(|(_, amqp)| has_delay_queue(amqp.as_ref()))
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
        let text = format!("the name of such an exchange has at most {max} bytes; shorten it");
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
    let mut amqp = amqp.cloned().unwrap_or_default();
    amqp.arguments.retain(|name, _| !is_cache_argument(name));
    let is_same = (options.limits, &options.dead_letters, options.lifetime, amqp)
        == (wanted.limits, &wanted.dead_letters, wanted.lifetime, wanted_amqp);
    if is_same { Ok(()) } else { Err(reserved(name)) }
}

/// The arguments that an exchange adds to its delay queue: none, unless it deduplicates.
pub(super) fn cache_arguments(
    of_exchange: &AmqpDeclaration,
) -> Result<Map<String, Value>, ErrorBody> {
    let cache = bellwether_amqp::exchange_cache(&of_exchange.arguments)
        .map_err(|error| ErrorBody::not_done(ErrorCode::InvalidOption, error.to_string()))?;
    Ok(cache.unwrap_or_default().to_arguments())
}

fn is_cache_argument(name: &str) -> bool {
    is_deduplication_argument(name)
        || [GENERATION_ARGUMENT, "x-dead-letter-strategy"].contains(&name)
}

pub(super) fn reserved(name: &QueueName) -> ErrorBody {
    let text =
        format!("{name} has the prefix that is reserved for the queues of delayed exchanges");
    ErrorBody::not_done(ErrorCode::NotAllowed, text)
}

/// A classic queue, so that a message that is unroutable when it is due is dropped, unless it is
/// mandatory.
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
