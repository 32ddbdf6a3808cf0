//! The limits of virtual hosts and users in RabbitMQ's JSON form.

use bellwether_client::Client;
use bellwether_client::admin::{
    Account, AccountUpdate, Component, ManageError, Parameter, ParameterName, Put, UserName, limit,
};
use bellwether_options::read_limits;
use serde_json::{Map, Value, json};

use crate::json::Invalid;
use crate::parameter;

/// Reads limits whose names are among `known`.
///
/// # Errors
/// [`Invalid`] if a name is unknown or a value is no integer.
pub fn parse(value: &Value, known: &[&str]) -> Result<Vec<limit::Change>, Invalid> {
    read_limits(value, known).map_err(Invalid)
}

#[must_use]
pub fn of_user(account: &Account) -> Map<String, Value> {
    account.limits.iter().map(|(name, max)| (name.clone(), json!(max))).collect()
}

/// The limits of the client's virtual host.
///
/// # Errors
/// Returns [`ManageError`].
pub async fn of_virtual_host(client: &Client) -> Result<Map<String, Value>, ManageError> {
    let all = client.limit_parameters().await?;
    let found = all.iter().find(|one| one.component == Component::VirtualHostLimits);
    Ok(found.and_then(|one| parameter::value(one).as_object().cloned()).unwrap_or_default())
}

/// Changes limits of a user that exists.
///
/// # Errors
/// Returns [`ManageError`].
pub async fn change_user(
    client: &Client,
    user: UserName,
    changes: Vec<limit::Change>,
) -> Result<(), ManageError> {
    let mut update = AccountUpdate::new(user);
    update.must_exist = true;
    update.limits = changes;
    client.put(Put::Account(update)).await.map(drop)
}

/// Changes limits of the client's virtual host.
///
/// # Errors
/// Returns [`ManageError`].
pub async fn change_virtual_host(
    client: &Client,
    changes: Vec<limit::Change>,
) -> Result<(), ManageError> {
    let mut value = json!({});
    write(changes, &mut value);
    let name = ParameterName::new(limit::PARAMETER)?;
    let parameter = Parameter::new(Component::VirtualHostLimits, name, value.to_string());
    client.put_parameter(parameter).await.map(drop)
}

/// Why a virtual host with these `limits` cannot have all of `queues`, if it cannot.
pub fn queues_refusal<'a>(limits: &Value, queues: impl Iterator<Item = &'a str>) -> Option<String> {
    let max = limits[limit::QUEUES].as_u64()?;
    let count = queues.count() as u64;
    (count > max).then(|| format!("there would be {count} queues, and max-queues allows {max}"))
}

/// Adds `changes` to the object that is the value of a virtual host's parameter.
pub(crate) fn write(changes: Vec<limit::Change>, value: &mut Value) {
    for (name, max) in changes {
        value[name] = max.map_or(json!(-1), Value::from);
    }
}
