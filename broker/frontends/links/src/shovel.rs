//! Reads the definition of a shovel.

use bellwether_amqp::BasicProperties;
use bellwether_coordinator::records::LinkTerms;
use bellwether_options::integer;
use bellwether_protocol::names::VirtualHost;
use bellwether_shovel::{
    AckMode, DeleteAfter, Kind, Link, QueueEnd, Shovel, ShovelSource, ShovelTarget, Uri,
};
use bytes::Bytes;
use serde_json::Value;

use super::fields::{Fields, Parsed};

/// The names of RabbitMQ 3.6, which later releases still accept.
const ALIASES: [(&str, &str); 5] = [
    ("prefetch-count", "src-prefetch-count"),
    ("delete-after", "src-delete-after"),
    ("publish-properties", "dest-publish-properties"),
    ("add-forward-headers", "dest-add-forward-headers"),
    ("add-timestamp-header", "dest-add-timestamp-header"),
];

pub(super) fn parse(
    host: &VirtualHost,
    name: &str,
    value: &Value,
    terms: LinkTerms,
) -> Parsed<Link> {
    let mut fields = Fields::of(value)?;
    for (earlier, key) in ALIASES {
        fields.alias(earlier, key);
    }
    let source = uris(&mut fields, "src")?;
    let ack_mode = fields.ack_mode()?;
    // RabbitMQ marks the shovels of its own plug-ins with this key. It has no effect.
    fields.flag("internal")?;
    let mut shovel = Shovel {
        target: uris(&mut fields, "dest")?,
        from: source_of(&mut fields)?,
        to: target_of(&mut fields)?,
        consumer_arguments: fields.table("src-consumer-args")?,
        consumer_tag: fields.name("src-consumer-name")?,
        copy_id: None,
        delete_after: delete_after(&mut fields)?,
        add_forward_headers: fields.flag("dest-add-forward-headers")?,
        add_timestamp_header: fields.flag("dest-add-timestamp-header")?,
        properties: properties(fields.object("dest-publish-properties")?)
            .map_err(|why| format!("dest-publish-properties: {why}"))?,
    };
    if is_one_time_copy(&shovel) {
        shovel.copy_id = terms.copy_id;
    }
    check_combination(&source, ack_mode, &shovel)?;
    let link = Link {
        virtual_host: host.to_string(),
        name: name.to_owned(),
        source,
        kind: Kind::Shovel(Box::new(shovel)),
        ack_mode,
        prefetch: fields.prefetch("src-prefetch-count")?,
        reconnect_delay: fields.reconnect_delay()?,
    };
    fields.finish()?;
    Ok(link)
}

/// Whether a shovel copies a stated part of a stream, and then deletes itself.
pub(super) fn is_one_time_copy(shovel: &Shovel) -> bool {
    matches!(shovel.from, ShovelSource::Queue(_))
        && shovel.delete_after != DeleteAfter::Never
        && shovel.consumer_arguments.get("x-stream-offset").is_some()
}

fn uris(fields: &mut Fields, end: &str) -> Parsed<Vec<Uri>> {
    let protocol = fields.choice(&format!("{end}-protocol"), &["amqp091", "local"])?;
    // As in RabbitMQ, the default is `/`, wherever the shovel is defined.
    let uris = fields.uris(&format!("{end}-uri"), "/")?;
    if protocol == Some("local") && uris.iter().any(|uri| uri.address().is_some()) {
        return Err(format!("the protocol local needs a {end}-uri without a host: amqp:///VHOST"));
    }
    Ok(uris)
}

fn source_of(fields: &mut Fields) -> Parsed<ShovelSource> {
    let key = fields.text("src-exchange-key")?.unwrap_or_default();
    match (queue(fields, "src")?, fields.name("src-exchange")?) {
        (Some(queue), None) => Ok(ShovelSource::Queue(queue)),
        (None, Some(name)) => Ok(ShovelSource::Exchange { name, key }),
        _ => Err("set exactly one of src-queue and src-exchange".to_owned()),
    }
}

fn target_of(fields: &mut Fields) -> Parsed<ShovelTarget> {
    let name = fields.text("dest-exchange")?;
    let key = fields.text("dest-exchange-key")?;
    match queue(fields, "dest")? {
        None => Ok(ShovelTarget::Exchange { name, key }),
        Some(queue) if name.as_ref().is_none_or(String::is_empty) => Ok(ShovelTarget::Queue(queue)),
        Some(_) => Err("set dest-queue or dest-exchange, not both".to_owned()),
    }
}

fn queue(fields: &mut Fields, end: &str) -> Parsed<Option<QueueEnd>> {
    let arguments = fields.table(&format!("{end}-queue-args"))?;
    let predeclared = fields.flag(&format!("{end}-predeclared"))?;
    let Some(name) = fields.name(&format!("{end}-queue"))? else { return Ok(None) };
    Ok(Some(QueueEnd { name, arguments, predeclared, ..QueueEnd::default() }))
}

fn delete_after(fields: &mut Fields) -> Parsed<DeleteAfter> {
    let read = |value: &Value| match value.as_str() {
        Some("never") => Some(DeleteAfter::Never),
        Some("queue-length") => Some(DeleteAfter::QueueLength),
        _ => integer(value)?.try_into().ok().map(DeleteAfter::Messages),
    };
    let expected = "never, queue-length or a number of messages";
    Ok(fields.take("src-delete-after", expected, read)?.unwrap_or_default())
}

fn properties(mut fields: Fields) -> Parsed<BasicProperties> {
    let expiration: Option<u64> = fields.number("expiration", 0..=u32::MAX.into())?;
    let properties = BasicProperties {
        content_type: fields.text("content_type")?.map(Bytes::from),
        content_encoding: fields.text("content_encoding")?.map(Bytes::from),
        headers: None,
        delivery_mode: fields.number("delivery_mode", 1..=2)?,
        priority: fields.number("priority", 0..=u8::MAX.into())?,
        correlation_id: fields.text("correlation_id")?.map(Bytes::from),
        reply_to: fields.text("reply_to")?.map(Bytes::from),
        expiration: expiration.map(|ms| ms.to_string().into()),
        message_id: fields.text("message_id")?.map(Bytes::from),
        timestamp: fields.number("timestamp", 0..=i64::MAX.cast_unsigned())?,
        kind: fields.text("type")?.map(Bytes::from),
        user_id: fields.text("user_id")?.map(Bytes::from),
        app_id: fields.text("app_id")?.map(Bytes::from),
        cluster_id: fields.text("cluster_id")?.map(Bytes::from),
    };
    fields.finish()?;
    Ok(properties)
}

fn check_combination(source: &[Uri], ack_mode: AckMode, shovel: &Shovel) -> Parsed<()> {
    let is_endless = shovel.delete_after == DeleteAfter::Never;
    if !is_endless && ack_mode == AckMode::NoAck {
        return Err("src-delete-after needs an ack-mode other than no-ack".to_owned());
    }
    let is_same_queue = match (&shovel.from, &shovel.to) {
        (ShovelSource::Queue(from), ShovelTarget::Queue(to)) => {
            let mut pairs = source.iter().zip(&shovel.target);
            from.name == to.name
                && source.len() == shovel.target.len()
                && pairs.all(|(from, to)| from.is_same_place(to))
        }
        _ => false,
    };
    if is_endless && is_same_queue {
        let text = "the source and the target are the same queue, so messages would circle";
        return Err(text.to_owned());
    }
    Ok(())
}
