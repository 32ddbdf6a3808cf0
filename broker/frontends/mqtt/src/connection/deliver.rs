//! PUBLISH and PUBREL to a client. The session decides their order and packet ids.

use std::borrow::Cow;

use bellwether_mqtt::message::export_sparkplug;
use bellwether_mqtt::{Ack, Error, OutgoingPublish, Reason};
use bellwether_topics::{Delivery, Message, Outgoing};

use super::Connection;

impl Connection {
    /// Fills the output, within the client's Receive Maximum.
    pub(super) fn deliver(&mut self) -> Result<(), Error> {
        self.sys.write(&self.log, self.encoder, &mut self.transport);
        while !self.transport.is_output_full()
            && let Some(next) = self.next_outgoing()
        {
            match next {
                Outgoing::Release(id) => {
                    self.encoder.ack(&mut self.transport.output, Ack::Pubrel, id)
                }
                Outgoing::Publish(delivery) => {
                    let is_written =
                        self.is_permitted(&delivery)? && self.write_delivery(&delivery);
                    if !is_written {
                        self.skip(&delivery);
                    }
                }
            }
        }
        Ok(())
    }

    fn next_outgoing(&mut self) -> Option<Outgoing> {
        if !self.permissions.has_login_service() || self.passes_gate() {
            self.session.next(self.receive_max)
        } else {
            self.session.next_release()
        }
    }

    fn passes_gate(&mut self) -> bool {
        if self.permissions.has_new_filters() {
            if !self.session.has_waiting() {
                return false;
            }
            let admission = &self.transport.client.admission;
            let client_id = admission.rights().service().and_then(|it| it.client_id());
            let queues = self.log.session_queues(client_id.unwrap_or_default());
            let check = self.permissions.read_check(queues);
            match &self.gate {
                Some(gate) => gate.set_check(check),
                None => self.gate = admission.delivery_gate(|| check, &self.wake_transport),
            }
        }
        self.gate.as_ref().is_none_or(|gate| gate.admits(|| self.session.has_waiting()))
    }

    /// A skipped message counts as delivered (MQTT-3.1.2-25). The client may have a QoS 2 resend
    /// already. Without a PUBREL it would keep the packet id, and discard a later message with it.
    fn skip(&self, delivery: &Delivery) {
        if delivery.qos == 2 && delivery.dup {
            self.session.received(delivery.packet_id);
        } else if delivery.qos > 0 {
            self.session.acknowledge(delivery.packet_id);
        }
    }

    pub(super) fn handle_pubrec(&mut self, id: u16) -> Result<(), Error> {
        if self.session.received(id) {
            return Ok(());
        }
        let unknown = Reason::PacketIdNotFound.because("unknown packet id");
        self.encoder.nack(&mut self.transport.output, Ack::Pubrel, id, unknown)
    }

    /// Fails if the permission may only be unknown here. The session then keeps the message (G29).
    fn is_permitted(&mut self, delivery: &Delivery) -> Result<bool, Error> {
        if self.may_receive(&delivery.message) {
            return Ok(true);
        }
        let service = &self.transport.client.service;
        if delivery.qos > 0 {
            let checked = service.catalog.check_users_are_current();
            checked.map_err(|error| Reason::ServerBusy.because(error.message))?;
        }
        service.metrics.access_refused.increment();
        Ok(false)
    }

    fn may_receive(&mut self, message: &Message) -> bool {
        if self.permissions.may_receive(message) {
            return true;
        }
        self.permissions.add_imported(&self.session);
        self.permissions.may_receive(message)
    }

    /// Returns false if the message is too large for the client.
    fn write_delivery(&mut self, delivery: &Delivery) -> bool {
        let message = &*delivery.message;
        let content = &message.content;
        let respelled = self.permissions.respelled_topic(message);
        let topic = respelled.as_ref().unwrap_or(&message.topic);
        let ids = subscription_ids(delivery);
        let mut publish = OutgoingPublish {
            topic,
            qos: delivery.qos,
            retain: delivery.retain,
            dup: delivery.dup,
            id: delivery.packet_id,
            payload: &content.body,
            ..OutgoingPublish::default()
        };
        if self.encoder.is_v5() {
            let left_ms = message.expires_ms.map(|at_ms| at_ms.saturating_sub(self.log.now_ms()));
            publish.expiry_s = left_ms.map(|ms| ms.div_ceil(1000).try_into().unwrap_or(u32::MAX));
            publish.subscription_ids = &ids;
            let escapes = || self.transport.client.service.catalog.escapes_sparkplug();
            let encoded = message.encoded.get_or_init(|| {
                export_sparkplug(
                    content.headers.as_ref(),
                    content.properties,
                    &content.body,
                    escapes,
                )
            });
            publish.properties = encoded;
        }
        let fits = self.encoder.publish(&mut self.transport.output, &publish);
        if fits {
            self.transport.client.note_topic_delivery(content.headers.as_ref());
            self.transport.meters.delivered.add(self.transport.now, 1);
        } else {
            self.transport.client.service.metrics.topic_dropped_too_large.increment();
        }
        fits
    }
}

/// One filter can match both the topic and an extra key, and a client would then call its handler
/// twice.
fn subscription_ids(delivery: &Delivery) -> Cow<'_, [u32]> {
    let mut ids = Cow::from(delivery.ids.as_slice());
    if ids.len() > 1 && !delivery.message.content.extra_keys().is_empty() {
        ids.to_mut().dedup();
    }
    ids
}
