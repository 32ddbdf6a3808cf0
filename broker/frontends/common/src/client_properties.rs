//! What an AMQP client says about itself, as far as it is kept for the list of connections.

use bellwether_amqp::{Field, Table, arguments_json};
use bellwether_protocol::client::stats::ConnectionStats;
use serde_json::Value;

/// RabbitMQ's clients enable SQL filters and direct reply-to from this version on.
pub const RABBITMQ_VERSION: &str = "4.2.0";

/// The client properties that are kept, as JSON. Client libraries send 300 to 600 bytes.
const PROPERTIES_BYTES_MAX: usize = 2_048;

/// The characters of a connection's name that are kept.
const CLIENT_NAME_CHARS_MAX: usize = 255;

pub fn describe_client(properties: &Table, stats: &mut ConnectionStats) {
    let name = properties.get("connection_name").and_then(Field::as_str);
    stats.client_name = name.map(|name| name.chars().take(CLIENT_NAME_CHARS_MAX).collect());
    stats.client_properties = properties_json(properties);
}

/// The properties as a JSON object, without those that do not fit.
fn properties_json(properties: &Table) -> String {
    let mut kept = serde_json::Map::new();
    let mut left = PROPERTIES_BYTES_MAX;
    for property in &properties.0 {
        let Ok(one) = arguments_json(&Table(vec![property.clone()])) else { continue };
        if let Some(rest) = left.checked_sub(Value::Object(one.clone()).to_string().len()) {
            left = rest;
            kept.extend(one);
        }
    }
    let mut json = Value::Object(kept).to_string();
    json.shrink_to_fit();
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_property_is_omitted_and_the_others_are_kept() {
        let text = |name: &str, text: String| (name.to_owned(), Field::LongString(text.into()));
        let properties = Table(vec![text("big", "x".repeat(3_000)), text("product", "p".into())]);
        assert_eq!(properties_json(&properties), r#"{"product":"p"}"#);
    }
}
