//! A connection's producers: attaching them, detaching them, and their settings.

use bellwether_protocol::client::Publish;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::ProducerHandle;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};

use super::Publisher;
use crate::publish::confirms;
use crate::publish::credit::Credit;
use crate::publish::producer::Producer;

impl Publisher {
    /// Attaches a producer. Its initial credit is sent with the next frames.
    ///
    /// # Errors
    /// If the handle or name is in use, or the connection has too many producers.
    pub fn attach(
        &mut self,
        handle: ProducerHandle,
        name: Option<ProducerName>,
        routes: bool,
    ) -> Result<(), ErrorBody> {
        if self.producers.contains_key(&handle) {
            let text = format!(
                "producer handle {} is in use on this connection; choose another",
                handle.0
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        // A detaching producer of the same name may still have frames in flight. Its client resends
        // them here, as it would on another broker, and they are deduplicated.
        let mut staying = self.producers.values().filter(|producer| !producer.detaching);
        if name.is_some() && staying.any(|producer| producer.name == name) {
            let text = "a producer of this name is attached on this connection already";
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        if self.producers.len() >= self.limits.producers_max {
            let text = format!(
                "this connection has {} producers, the maximum allowed",
                self.producers.len()
            );
            return Err(ErrorBody::not_done(ErrorCode::ConnectionLimit, text));
        }
        let credit = Credit::new(self.limits.credit_messages, self.limits.credit_bytes);
        let producer = Producer::new(name, credit, routes);
        self.producers.insert(handle, producer);
        Ok(())
    }

    /// Detaches a producer. Its frames in flight are still answered.
    ///
    /// # Errors
    /// If no such producer is attached.
    pub fn detach(&mut self, handle: ProducerHandle) -> Result<(), ErrorBody> {
        let producer = self.producers.get_mut(&handle).filter(|producer| !producer.detaching);
        let Some(producer) = producer else { return Err(no_such_producer(handle)) };
        producer.detaching = true;
        self.remove_if_detached(handle);
        Ok(())
    }

    pub(super) fn remove_if_detached(&mut self, handle: ProducerHandle) {
        let is_done = |producer: &Producer| producer.detaching && producer.in_flight == 0;
        if !self.producers.get(&handle).is_some_and(is_done) {
            return;
        }
        let producer = self.producers.remove(&handle).expect("the producer was just looked up");
        confirms::push_frame(handle, producer.confirmed, &mut self.frames);
        self.lanes.remove_producer(handle);
    }

    /// The number of attached producers, excluding those that are detaching.
    #[must_use]
    pub fn attached(&self) -> usize {
        self.producers.values().filter(|producer| !producer.detaching).count()
    }

    /// Redirects the producers that can resend safely when this broker becomes slow (G18). Each is
    /// redirected only once, because it may reach no other broker.
    pub fn set_broker_slow(&mut self, is_slow: bool) {
        if std::mem::replace(&mut self.is_broker_slow, is_slow) != is_slow {
            for producer in self.producers.values_mut() {
                producer.must_leave = is_slow && producer.name.is_some();
            }
        }
    }

    /// Makes an attached producer an importer, whose frames all go to the queue named `queue`.
    pub fn import_into(&mut self, handle: ProducerHandle, queue: RoutingKey) {
        if let Some(producer) = self.producers.get_mut(&handle) {
            producer.import_address = Some((ExchangeName::default(), queue));
        }
    }

    /// The exchange and routing key by which `frame` must be routed.
    #[must_use]
    pub fn address_of<'a>(&'a self, frame: &'a Publish) -> (&'a ExchangeName, &'a RoutingKey) {
        let producer = self.producers.get(&frame.producer);
        match producer.and_then(|producer| producer.import_address.as_ref()) {
            Some((exchange, key)) => (exchange, key),
            None => (&frame.exchange, &frame.routing_key),
        }
    }

    /// Whether the producer is an importer.
    #[must_use]
    pub fn is_importer(&self, handle: ProducerHandle) -> bool {
        self.producers.get(&handle).is_some_and(|producer| producer.import_address.is_some())
    }

    /// Whether the producer of this name is an importer.
    #[must_use]
    pub fn has_importer(&self, name: &ProducerName) -> bool {
        self.producers
            .values()
            .any(|it| it.import_address.is_some() && it.name.as_ref() == Some(name))
    }

    /// The name under which a producer's messages are deduplicated.
    #[must_use]
    pub fn name_of(&self, handle: ProducerHandle) -> Option<&ProducerName> {
        self.producers.get(&handle)?.name.as_ref()
    }

    /// Returns the credit for `bytes` that the producer sent, but that were removed from its last
    /// frame.
    pub fn refund(&mut self, producer: ProducerHandle, bytes: u64) {
        if let Some(producer) = self.producers.get_mut(&producer) {
            producer.credit.refund(bytes);
        }
    }

    /// The number of producers that were told that their credit is withheld.
    #[must_use]
    pub fn withheld(&self) -> usize {
        self.producers.values().filter(|producer| producer.notified_withheld).count()
    }
}

pub(super) fn no_such_producer(handle: ProducerHandle) -> ErrorBody {
    let text = format!("no producer with handle {} is attached on this connection", handle.0);
    ErrorBody::not_done(ErrorCode::NoSuchProducer, text)
}
