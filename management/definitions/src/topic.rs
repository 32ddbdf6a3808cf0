//! A topic permission in RabbitMQ's JSON form.

use bellwether_client::admin::{TopicPermission, UserName};
use bellwether_client::{ExchangeName, VirtualHost};
use bellwether_coordinator::users::Pattern;
use serde_json::{Value, json};

use crate::json::{Fields, Invalid};
use crate::pattern;

/// Reads `exchange`, `write` and `read`, and expands the variables in the patterns. As in RabbitMQ,
/// an empty pattern permits only the empty routing key.
///
/// # Errors
/// [`Invalid`] if a field is missing or cannot be converted.
pub fn parse(user: &UserName, host: VirtualHost, body: &Value) -> Result<TopicPermission, Invalid> {
    let fields = Fields::of(body)?;
    let (write, read) = (fields.required("write")?, fields.required("read")?);
    let native = |text: &str| {
        // The broker expands this one for each MQTT connection.
        let text = (text.replace("{client_id}", r"\{client_id\}"))
            .replace("{vhost}", &Pattern::escape(host.as_str()))
            .replace("{username}", &Pattern::escape(user.as_str()));
        if text.is_empty() { Ok(text) } else { pattern::to_native(&text) }
    };
    Ok(TopicPermission {
        exchange: ExchangeName::new(fields.required("exchange")?)?,
        write: native(write)?,
        read: native(read)?,
        rabbitmq: (write.to_owned(), read.to_owned()),
        virtual_host: host,
    })
}

/// The topic permission as in a definitions file.
#[must_use]
pub fn to_json(user: &UserName, topic: &TopicPermission) -> Value {
    json!({
        "user": user.as_str(),
        "vhost": topic.virtual_host.as_str(),
        "exchange": topic.exchange.as_str(),
        "write": topic.rabbitmq.0,
        "read": topic.rabbitmq.1,
    })
}
