//! Parameters in RabbitMQ's JSON form. The broker validates their values.

use bellwether_client::admin::{Component, ManageError, Parameter};
use bellwether_client::{Client, VirtualHost};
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

/// The operator policies of the client's virtual host, in the form of policies.
///
/// # Errors
/// Returns [`ManageError`].
pub async fn operator_policies(client: &Client) -> Result<Vec<Value>, ManageError> {
    let all = client.limit_parameters().await?;
    let policies = all.iter().filter(|one| one.component == Component::OperatorPolicy).map(|one| {
        let mut shown = value(one).as_object().cloned().unwrap_or_default();
        shown.insert("vhost".to_owned(), client.virtual_host().as_str().into());
        shown.insert("name".to_owned(), one.name.as_str().into());
        Value::Object(shown)
    });
    Ok(policies.collect())
}
