//! How dead-lettering changes a message: its routing keys and its headers. The router and the
//! forwarder share these rules, so that a dead letter is routed by the headers it arrives with.

use bellwether_protocol::amqp_properties::{BLIND_KEYS, Envelope, Property, PropertyList};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::hidden_headers;
use bellwether_protocol::names::RoutingKey;
use bellwether_protocol::sent_key::{self, SENT_KEY};
use bellwether_shard::shard::dead_letter_port::{DeadMessages, SourceQueue};
use bytes::Bytes;

use super::delayed::end_delay;
use super::x_death::{Death, clear_history, is_from_client, summarize, with_death};

/// The header in which an AMQP publisher lists further routing keys.
const CC: &str = "CC";

/// The dead-lettering of messages that share a source queue, a reason and an address.
pub(super) struct Departure<'a> {
    source: &'a SourceQueue,
    dead: &'a DeadMessages,
}

impl<'a> Departure<'a> {
    pub fn new(source: &'a SourceQueue, dead: &'a DeadMessages) -> Departure<'a> {
        Departure { source, dead }
    }

    /// The keys and headers by which a message is routed. The headers summarize this event, but
    /// `x-death` holds only the earlier ones, which is what cycle detection needs.
    pub fn for_routing(&self, mut headers: Headers) -> (Vec<RoutingKey>, Headers) {
        let Departure { source, dead } = self;
        let mut own_keys = self.prepare(&mut headers);
        own_keys.extend(listed_keys(&headers, BLIND_KEYS).unwrap_or_default());
        match source.is_delay_queue {
            true if source.is_exchange_cache => {}
            true => end_delay(&mut headers),
            false => {
                summarize(&mut headers, source.name.as_str(), dead.reason, dead.exchange.as_str())
            }
        }
        (source.routing_key.clone().map_or(own_keys, |key| vec![key]), headers)
    }

    /// The encoded headers with which a message leaves. `ttl_ms` is its own TTL.
    pub fn for_transfer(
        &self,
        encoded: Option<Bytes>,
        ttl_ms: Option<u64>,
        time_ms: u64,
    ) -> Option<Bytes> {
        let mut headers = match encoded.as_ref().map(Headers::decode) {
            None => Headers::default(),
            Some(Ok(headers)) => headers,
            // Keep undecodable headers as they are rather than replace them with `x-death`.
            Some(Err(_)) => return encoded,
        };
        let routing_keys = &printable(&self.prepare(&mut headers));
        // An `expiration` of 0 is stored as a TTL of 1 ms.
        let is_zero = || amqp_property(&headers, Property::Expiration) == Some(b"0");
        let death = Death {
            queue: self.source.name.as_str(),
            reason: self.dead.reason,
            exchange: self.dead.exchange.as_str(),
            routing_keys,
            expiration_ms: ttl_ms.map(|ms| if ms == 1 && is_zero() { 0 } else { ms }),
            time_ms,
            from_dead_lettering: self.dead.from_dead_lettering,
        };
        with_death(headers, &death)
    }

    /// Removes the headers that no longer apply. Returns the keys with which the message reached
    /// the source queue, except those of `BCC`.
    fn prepare(&self, headers: &mut Headers) -> Vec<RoutingKey> {
        if self.source.restarts_history
            && !self.source.is_delay_queue
            && (!self.dead.from_dead_lettering || is_from_client(headers))
        {
            clear_history(headers);
        }
        if !self.source.is_delay_queue {
            hidden_headers::end_effects(headers);
        }
        let stored = &self.dead.routing_key;
        let sent = headers.0.get(SENT_KEY).and_then(|header| sent_key::exact_form(stored, header));
        let mut keys = vec![sent.unwrap_or_else(|| stored.clone())];
        if let Some(copies) = listed_keys(headers, CC) {
            keys.extend(copies);
            if self.source.routing_key.is_some() {
                headers.0.remove(CC);
            }
        }
        if self.source.routing_key.is_some() {
            headers.0.remove(BLIND_KEYS);
            headers.0.remove(SENT_KEY);
        }
        keys
    }
}

/// The keys of `CC` and `BCC`, in their printable form.
pub(super) fn extra_keys(headers: &Headers) -> Vec<RoutingKey> {
    let lists = [CC, BLIND_KEYS].into_iter().filter_map(|name| listed_keys(headers, name));
    lists.flat_map(|keys| printable(&keys)).collect()
}

fn printable(keys: &[RoutingKey]) -> Vec<RoutingKey> {
    keys.iter().map(RoutingKey::printable).collect()
}

/// `None` for a message from a native client, in which `CC` is an ordinary header.
fn listed_keys(headers: &Headers, name: &str) -> Option<Vec<RoutingKey>> {
    let HeaderValue::List(copies) = headers.0.get(name)? else { return None };
    amqp_property(headers, Property::Headers)?;
    let keys = copies.iter().filter_map(|key| match key {
        HeaderValue::Text(key) => RoutingKey::as_sent(key).ok(),
        _ => None,
    });
    Some(keys.collect())
}

fn amqp_property(headers: &Headers, property: Property) -> Option<&[u8]> {
    PropertyList::parse(Envelope::of(headers)?.properties)?.get(property)
}

#[cfg(test)]
mod tests {
    use bellwether_amqp::message::{export, import};
    use bellwether_amqp::{BasicProperties, Field, Table};
    use bellwether_log::RemovalReason;
    use bellwether_protocol::ids::{Offset, QueueId};
    use bellwether_protocol::message::{MessageBlock, Properties};
    use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
    use bytes::BytesMut;

    use super::*;

    fn source(routing_key: Option<&str>) -> SourceQueue {
        SourceQueue {
            queue: QueueId(uuid::Uuid::nil()),
            virtual_host: VirtualHost::default(),
            name: QueueName::new("jobs").unwrap(),
            exchange: ExchangeName::new("lost").unwrap(),
            routing_key: routing_key.map(|key| RoutingKey::new(key).unwrap()),
            drops_unroutable: true,
            restarts_history: true,
            is_delay_queue: false,
            is_exchange_cache: false,
        }
    }

    fn dead(from_dead_lettering: bool) -> DeadMessages {
        DeadMessages {
            letter_index: 0,
            first: Offset(1),
            reason: RemovalReason::Expired,
            exchange: ExchangeName::new("shop").unwrap(),
            routing_key: RoutingKey::new("new").unwrap(),
            from_dead_lettering,
            origin: None,
            step: None,
            messages: MessageBlock::builder().finish(),
        }
    }

    /// Publishes over AMQP, dead-letters the message, and returns what an AMQP consumer receives.
    fn dead_letter(departure: &Departure<'_>, sent: &BasicProperties) -> BasicProperties {
        let (headers, ttl_ms) = publish(sent);
        let headers = departure.for_transfer(Some(headers), ttl_ms, 17_999);
        let mut out = BytesMut::new();
        export(headers.as_ref(), Properties::default(), 0, &mut out);
        BasicProperties::decode(&out.freeze()).unwrap()
    }

    fn publish(sent: &BasicProperties) -> (Bytes, Option<u64>) {
        let mut out = BytesMut::new();
        sent.encode(&mut out);
        let imported = import(&out.freeze(), None).unwrap();
        (imported.headers.unwrap(), imported.properties.ttl_ms)
    }

    fn with_cc() -> BasicProperties {
        let headers = [("n", Field::I8(1)), (CC, Field::Array(vec![Field::text("copy")]))];
        BasicProperties {
            headers: Some(Table::from_iter(headers)),
            expiration: Some("0".into()),
            content_type: Some("text/plain".into()),
            ..BasicProperties::default()
        }
    }

    fn count(received: &BasicProperties) -> Option<i64> {
        let Field::Array(deaths) = received.headers.as_ref()?.get("x-death")? else { return None };
        let [Field::Table(death)] = deaths.as_slice() else { return None };
        death.get("count")?.as_integer()
    }

    #[test]
    fn amqp_consumer_sees_x_death_in_rabbitmq_format() {
        let received =
            dead_letter(&Departure::new(&source(Some("other")), &dead(false)), &with_cc());
        let death = Table::from_iter([
            ("count", Field::I64(1)),
            ("exchange", Field::text("shop")),
            ("original-expiration", Field::text("0")),
            ("queue", Field::text("jobs")),
            ("reason", Field::text("expired")),
            ("routing-keys", Field::Array(vec![Field::text("new"), Field::text("copy")])),
            ("time", Field::Timestamp(17)),
        ]);
        let headers = Table::from_iter([
            ("n", Field::I8(1)),
            ("x-death", Field::Array(vec![Field::Table(death)])),
            ("x-first-death-exchange", Field::text("shop")),
            ("x-first-death-queue", Field::text("jobs")),
            ("x-first-death-reason", Field::text("expired")),
            ("x-last-death-exchange", Field::text("shop")),
            ("x-last-death-queue", Field::text("jobs")),
            ("x-last-death-reason", Field::text("expired")),
        ]);
        let expected = BasicProperties { headers: Some(headers), expiration: None, ..with_cc() };
        assert_eq!(received, expected);
    }

    #[test]
    fn history_from_a_client_restarts_only_in_queues_declared_over_amqp() {
        let amqp = source(None);
        let native = SourceQueue { restarts_history: false, ..source(None) };
        let once = dead_letter(&Departure::new(&amqp, &dead(false)), &with_cc());
        let again = |source, from_dead_lettering| {
            count(&dead_letter(&Departure::new(source, &dead(from_dead_lettering)), &once))
        };
        assert_eq!(again(&amqp, false), Some(1));
        assert_eq!(again(&amqp, true), Some(2));
        assert_eq!(again(&native, false), Some(2));
    }

    #[test]
    fn cc_keys_route_amqp_messages_unless_the_queue_sets_a_key() {
        let amqp = Headers::decode(&publish(&with_cc()).0).unwrap();
        let native = Headers([(CC.to_owned(), amqp.0[CC].clone())].into());
        let route = |key, headers: &Headers| {
            let (keys, headers) =
                Departure::new(&source(key), &dead(false)).for_routing(headers.clone());
            assert_eq!(headers.0["x-first-death-reason"], HeaderValue::Text("expired".to_owned()));
            let keys: Vec<_> = keys.iter().map(RoutingKey::as_str).collect();
            (keys.join(" "), headers.0.contains_key(CC))
        };
        assert_eq!(route(None, &amqp), ("new copy".to_owned(), true));
        assert_eq!(route(Some("other"), &amqp), ("other".to_owned(), false));
        assert_eq!(route(None, &native), ("new".to_owned(), true));
        assert_eq!(route(Some("other"), &native), ("other".to_owned(), true));
    }
}
