//! Parameters in RabbitMQ's JSON form. The broker validates their values.

use bellwether_client::{Parameter, VirtualHost};
use serde_json::{Value, json};

/// The parameter as in a definitions file.
#[must_use]
pub fn to_json(parameter: &Parameter, host: &VirtualHost) -> Value {
    json!({
        "component": parameter.component.name(), "vhost": host.as_str(),
        "name": parameter.name.as_str(), "value": value(parameter),
    })
}

/// The parsed value. Text that is not JSON, which no broker lists, stays text.
#[must_use]
pub fn value(parameter: &Parameter) -> Value {
    parameter.value.parse().unwrap_or_else(|_| parameter.value.as_str().into())
}
