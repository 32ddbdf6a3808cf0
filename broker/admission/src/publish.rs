//! The rules for publishes: the address, the message's size, the memory alarm, and the trace span.

use std::sync::Arc;
use std::time::Instant;

use bellwether_cluster::auth::ResourceKind;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::groups::GROUP_KEY_BYTES_MAX;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::{
    HEADERS_ALLOWANCE_BYTES, HEADERS_BYTES_MAX, MESSAGE_BYTES_MAX, MessageBlock,
};
use bellwether_protocol::names::{ExchangeName, NAME_BYTES_MAX, QueueName, RoutingKey};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_telemetry::memory::TransactionMemory;
use bellwether_telemetry::traces::{Parent, Step, Traces};
use bytes::Bytes;
use opentelemetry::KeyValue;

use crate::audit_event::AuditEvent;
use crate::{Admission, Refusal, Rule, WayIn};

/// Proof that the client may publish to an address. It holds until the user changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressPermit {
    spares_subscribers: bool,
}

/// Proof that a message has passed the rules for its size and its `user-id`.
#[derive(Clone, Copy, Debug)]
pub struct MessagePermit(());

impl AddressPermit {
    /// For what the broker itself sends: dead letters, wills and the topic log's commands.
    pub const OF_BROKER: AddressPermit = AddressPermit::WHOLE;

    const WHOLE: AddressPermit = AddressPermit { spares_subscribers: false };

    /// Whether the key may be permitted only for queues. [`Admission::restrict`] then decides about
    /// topic subscribers for each message, so its route must not be cached.
    #[must_use]
    pub fn spares_subscribers(self) -> bool {
        self.spares_subscribers
    }
}

impl MessagePermit {
    /// See [`AddressPermit::OF_BROKER`].
    pub const OF_BROKER: MessagePermit = MessagePermit(());
}

/// What the rules need of a message. Its body may not have arrived yet.
#[derive(Clone, Copy)]
pub struct MessageOutline<'a> {
    /// The encoded native headers.
    pub headers: Option<&'a Bytes>,
    pub user_id: Option<&'a Bytes>,
    pub body_bytes: u64,
}

impl Admission {
    /// Admits publishes to an address.
    pub fn address(
        &self,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<AddressPermit, Refusal> {
        let rights = self.rights();
        let key = &key.printable();
        self.permit("publish to", &target(exchange, key), rights.may_publish(exchange, key))?;
        Ok(AddressPermit { spares_subscribers: rights.must_spare_subscribers(exchange, key) })
    }

    /// Removes the topic log from the `queues` of some messages, unless all their `keys` may reach
    /// subscribers. Refuses messages that only subscribers would get.
    #[inline]
    pub fn restrict(
        &self,
        exchange: &ExchangeName,
        keys: &[RoutingKey],
        headers: impl IntoIterator<Item = Option<Bytes>>,
        queues: &mut Vec<QueueId>,
    ) -> Result<(), Refusal> {
        let (rights, catalog) = (self.rights(), self.catalog());
        if !keys.iter().any(|key| rights.must_spare_subscribers(exchange, key)) {
            return Ok(());
        }
        let check = || keys.iter().try_for_each(|key| rights.may_reach_subscribers(exchange, key));
        // A delayed exchange routes later, without the publisher's permissions.
        if queues.iter().any(|queue| catalog.is_delay_queue(*queue)) {
            return self.permit("publish to", exchange, check());
        }
        let Some(at) = queues.iter().copied().position(is_topic_log_id) else { return Ok(()) };
        let log = [queues[at]];
        let is_wanted =
            |headers: &Option<Bytes>| !catalog.is_unwanted(&log, keys, headers.as_ref());
        let wanted = headers.into_iter().filter(is_wanted).count();
        if wanted > 0 {
            let Err(error) = check() else { return Ok(()) };
            // After an outage the subscribers may be owed the message, so it is not confirmed (G1).
            if queues.len() == 1 || error.code != ErrorCode::AccessRefused {
                return self.permit("publish to", exchange, Err(error));
            }
            self.metrics().topic_withheld.add(wanted as u64);
            self.log_refusal(&AuditEvent::new("copy to the subscribers of", exchange), &error);
        }
        queues.remove(at);
        Ok(())
    }

    /// Admits a will.
    pub fn will(&self, exchange: &ExchangeName, key: &RoutingKey) -> Result<(), Refusal> {
        self.permit(
            "publish to",
            &target(exchange, key),
            self.rights().may_leave_will(exchange, key),
        )
    }

    /// Like [`Admission::address`], and remembers a permitted address.
    #[inline]
    pub fn cached_address(
        &mut self,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Result<AddressPermit, Refusal> {
        // The keys of long MQTT topics would make the cache large.
        if key.as_str().len() <= NAME_BYTES_MAX && self.access.may_publish(exchange, key).is_ok() {
            let spares_subscribers = self.rights().must_spare_subscribers(exchange, key);
            return Ok(AddressPermit { spares_subscribers });
        }
        self.address(exchange, key)
    }

    /// A permit for every key of the exchange. Without one, each key must be admitted by itself.
    pub fn every_key(
        &mut self,
        exchange: &ExchangeName,
        key: &RoutingKey,
    ) -> Option<AddressPermit> {
        let is_permitted = !self.rights().depends_on_key(exchange)
            && self.access.may_publish(exchange, key).is_ok();
        is_permitted.then_some(AddressPermit::WHOLE)
    }

    /// Admits a sender whose messages bring their own keys, each of which is admitted later.
    pub fn sender(&self, exchange: &ExchangeName) -> Result<(), Refusal> {
        if exchange.is_default() {
            return Ok(());
        }
        let checked = self.rights().may_write(ResourceKind::Exchange, exchange.as_str());
        self.permit("publish to", exchange, checked)
    }

    /// Admits a publisher of the stream protocol. As in RabbitMQ, it needs the write permission on
    /// the stream itself, and none on the default exchange.
    pub fn stream(&self, stream: &QueueName) -> Result<AddressPermit, Refusal> {
        let checked = self.rights().may_write(ResourceKind::Queue, stream.as_str());
        self.permit("publish to", stream, checked).map(|()| AddressPermit::WHOLE)
    }

    /// Admits a query for a publisher's last id, from a reader or a publisher of the stream.
    pub fn last_publishing_id(&self, stream: &QueueName) -> Result<(), Refusal> {
        self.rights().may_read(stream).or_else(|_| self.stream(stream).map(drop))
    }

    /// Whether that query fences the stream's publishers, which a mere reader must not do.
    pub fn may_fence(&self, stream: &QueueName) -> Result<bool, Refusal> {
        match self.rights().may_write(ResourceKind::Queue, stream.as_str()) {
            Err(error) if error.code == ErrorCode::AccessRefused => Ok(false),
            checked => self.permit("publish to", stream, checked).map(|()| true),
        }
    }

    /// Admits one more producer on a connection that has `count`.
    pub fn one_more_producer(&self, count: usize) -> Result<(), Refusal> {
        let max = self.connection.producers_max;
        if count < max {
            return Ok(());
        }
        let text = format!("a connection may have {max} producers (producers-per-connection-max)");
        Err(self.over_limit(ErrorCode::ConnectionLimit, text))
    }

    /// Admits a message for `queues`. Their leaders would refuse a whole batch for one invalid
    /// message, and with it the messages of other clients.
    #[inline]
    pub fn message(
        &self,
        message: MessageOutline<'_>,
        queues: &[QueueId],
    ) -> Result<MessagePermit, Refusal> {
        if let Some(claimed) = message.user_id {
            self.check_user_id(claimed)?;
        }
        self.check_size(message.headers.map_or(0, Bytes::len), message.body_bytes)?;
        if let Some(headers) = message.headers.filter(|it| it.len() > GROUP_KEY_BYTES_MAX) {
            let checked = self.catalog().check_group_keys(queues, headers);
            checked.map_err(|error| self.over_limit(ErrorCode::InvalidOption, error.message))?;
        }
        Ok(MessagePermit(()))
    }

    /// Admits the messages of a native frame, which may get shorter by a `user-id`.
    pub fn block(&self, messages: &mut MessageBlock) -> Result<MessagePermit, Refusal> {
        self.imported_block(messages)?;
        self.check_user_ids(messages).map(MessagePermit)
    }

    /// Admits the messages of an importer. Only an administrator can start one, to put other users'
    /// messages back, so it keeps every `user-id`.
    pub fn imported_block(&self, messages: &MessageBlock) -> Result<MessagePermit, Refusal> {
        if messages.len() as u64 > self.connection.message_bytes_max {
            for message in messages.iter() {
                self.check_size(message.size() - message.body.len(), message.body.len() as u64)?;
            }
        }
        Ok(MessagePermit(()))
    }

    /// Whether the memory alarm holds back the next publish. A large message that has begun to
    /// arrive goes on, because its memory would otherwise keep the alarm on.
    #[inline]
    #[must_use]
    pub fn must_wait_for_memory(&self, has_begun_large_message: impl FnOnce() -> bool) -> bool {
        self.has_memory_alarm() && !has_begun_large_message()
    }

    /// Whether producers get no new credit.
    #[inline]
    #[must_use]
    pub fn has_memory_alarm(&self) -> bool {
        self.metrics().memory.is_above_limit()
    }

    /// Admits the growth of a transaction by `more` bytes. The waker must make the caller call
    /// [`Admission::open_transaction`].
    pub fn transaction(
        &self,
        memory: &mut TransactionMemory,
        more: usize,
        waker: impl FnOnce() -> Arc<dyn Fn() + Send + Sync>,
    ) -> Result<(), Refusal> {
        let (bytes, max) = (memory.bytes() + more as u64, self.connection.transaction_bytes_max);
        if bytes <= max && memory.grow(bytes, waker) {
            return Ok(());
        }
        let text = format!(
            "there is no memory for a transaction of {bytes} bytes; at most {max} are allowed \
             (publish-bytes-in-flight-max, memory-limit), so commit more often"
        );
        Err(self.over_limit(ErrorCode::LimitReached, text))
    }

    /// Fails if a transaction must end, because smaller ones need its memory.
    pub fn open_transaction(&self, memory: &TransactionMemory) -> Result<(), Refusal> {
        if !memory.must_end() {
            return Ok(());
        }
        let text = format!(
            "this transaction of {} bytes was rolled back, because it was the largest and others \
             needed the memory (memory-limit); commit more often",
            memory.bytes()
        );
        Err(self.over_limit(ErrorCode::LimitReached, text))
    }

    /// The limit applies to the body. Large headers lower it, so that the message fits in a frame.
    #[inline]
    fn check_size(&self, header_bytes: usize, body_bytes: u64) -> Result<(), Refusal> {
        let limit = self.connection.message_bytes_max;
        let max = match self.connection.way_in {
            WayIn::Native | WayIn::Http => {
                limit.saturating_sub(header_bytes.saturating_sub(HEADERS_ALLOWANCE_BYTES) as u64)
            }
            WayIn::ClientPort | WayIn::Link | WayIn::ImportedLink => {
                limit.min(MESSAGE_BYTES_MAX.saturating_sub(header_bytes) as u64)
            }
        };
        let text = if header_bytes > HEADERS_BYTES_MAX {
            format!("the headers exceed {HEADERS_BYTES_MAX} bytes")
        } else if body_bytes > max {
            format!("message size {body_bytes} is larger than configured max size {max}")
        } else {
            return Ok(());
        };
        Err(self.over_limit(ErrorCode::MessageTooLarge, text))
    }

    #[cold]
    fn over_limit(&self, code: ErrorCode, text: String) -> Refusal {
        self.refuse(&AuditEvent::new("publish over a limit", &""), Rule::Limit.refusal(code, text))
    }
}

/// Records the span from receipt to answer for each traced message of a publish.
pub fn record_publish_spans(
    traces: &Traces,
    parents: Vec<Parent>,
    received_at: Instant,
    confirmed: bool,
) {
    for parent in parents {
        let attributes = vec![KeyValue::new("messaging.confirmed", confirmed)];
        traces.record_span(parent, Step::Publish, received_at, attributes);
    }
}

/// The name that the audit log gives an address.
fn target<'a>(exchange: &'a ExchangeName, key: &'a RoutingKey) -> &'a str {
    if exchange.is_default() { key.as_str() } else { exchange.as_str() }
}
