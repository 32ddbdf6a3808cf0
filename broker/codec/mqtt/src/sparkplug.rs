//! Sparkplug namespaces. A routing key has a dot for both `.` and `/`, so with `mqtt-sparkplug` the
//! namespace `spBv1.0` is `spBv1___0` inside the broker, as in RabbitMQ. Only MQTT packets have
//! the dot.

use mqtt_proto::TopicName;

use crate::{Error, Message, Packet, Reason};

const ESCAPED_DOT: &str = "___";

/// Escapes the topics and filters of a client's packet.
pub fn escape_packet(packet: &mut Packet) -> Result<(), Error> {
    match packet {
        Packet::Publish(publish) => escape_message(&mut publish.message),
        Packet::Subscribe(subscribe) => {
            subscribe.filters.iter_mut().try_for_each(|(filter, _)| escape_filter(filter))
        }
        Packet::Unsubscribe { filters, .. } => filters.iter_mut().try_for_each(escape_filter),
        Packet::Ack { .. } | Packet::Ping | Packet::Disconnect { .. } => Ok(()),
    }
}

/// Escapes the topic and the Response Topic of a message or a will.
pub fn escape_message(message: &mut Message) -> Result<(), Error> {
    escape_topic(&mut message.topic)?;
    match message.properties.as_mut().and_then(|it| it.response_topic.as_mut()) {
        Some(topic) => escape_topic(topic),
        None => Ok(()),
    }
}

/// The topic that a client sees, if it differs from the broker's.
pub fn unescaped(topic: &str) -> Option<String> {
    respelled(topic, ESCAPED_DOT, ".")
}

fn escape_topic(topic: &mut TopicName) -> Result<(), Error> {
    let Some(escaped) = respelled(topic, ".", ESCAPED_DOT) else { return Ok(()) };
    check_length(&escaped, Reason::TopicNameInvalid)?;
    *topic = TopicName::try_from(escaped.as_str())
        .map_err(|error| Reason::TopicNameInvalid.because(format!("invalid topic: {error}")))?;
    Ok(())
}

fn escape_filter(filter: &mut String) -> Result<(), Error> {
    let levels = crate::topic::without_group(filter);
    let Some(escaped) = respelled(levels, ".", ESCAPED_DOT) else { return Ok(()) };
    let group = &filter[..filter.len() - levels.len()];
    *filter = format!("{group}{escaped}");
    check_length(filter, Reason::TopicFilterInvalid)
}

fn check_length(escaped: &str, reason: Reason) -> Result<(), Error> {
    if escaped.len() <= u16::MAX.into() {
        return Ok(());
    }
    Err(reason.because("a Sparkplug topic or filter may have at most 65,533 bytes"))
}

/// `topic` with `to` in place of the `from` between the two numbers of its namespace.
fn respelled(topic: &str, from: &str, to: &str) -> Option<String> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    let rest = topic.strip_prefix("spAv").or_else(|| topic.strip_prefix("spBv"))?;
    let (major, minor) = rest.split_once('/')?.0.split_once(from)?;
    (is_number(major) && is_number(minor)).then(|| topic.replacen(from, to, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn escaped(filter: &str) -> Result<String, Reason> {
        let mut filter = filter.to_owned();
        escape_filter(&mut filter).map_err(|error| error.reason)?;
        Ok(filter)
    }

    #[test]
    fn only_the_dot_of_a_namespace_is_escaped() {
        assert_eq!(escaped("spBv1.0/a.b/#").unwrap(), "spBv1___0/a.b/#");
        assert_eq!(escaped("$share/g.1/spAv10.2/+").unwrap(), "$share/g.1/spAv10___2/+");
        for other in
            ["spBv1.0", "spBv1.x/a", "spCv1.0/a", "a/spBv1.0/b", "spBv1/0.1", "spBv1.0.1/a"]
        {
            assert_eq!(escaped(other).unwrap(), other);
        }
        assert_eq!(unescaped("spBv1___0/a___b").unwrap(), "spBv1.0/a___b");
        assert_eq!(unescaped("spBv1___x/a"), None);
    }

    #[test]
    fn a_filter_that_outgrows_a_string_is_refused() {
        let filter = |bytes: usize| format!("spBv1.0/{}", "a".repeat(bytes - 8));
        assert!(escaped(&filter(65_533)).is_ok());
        assert_eq!(escaped(&filter(65_534)), Err(Reason::TopicFilterInvalid));
    }
}
