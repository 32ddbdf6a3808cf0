//! A user's permissions in one virtual host, in RabbitMQ's JSON form.

use bellwether_client::VirtualHost;
use bellwether_client::admin::{Grant, Permissions, UserName};
use serde_json::{Value, json};

use crate::json::{Fields, Invalid};
use crate::pattern;

/// The field of an export that marks a grant with Bellwether's rule for the default exchange.
pub(crate) const NATIVE: &str = "bellwether_native";

/// Reads `configure`, `write` and `read`. An empty pattern permits nothing in either broker.
///
/// # Errors
/// [`Invalid`] if one is missing or cannot be converted.
pub fn parse(host: VirtualHost, body: &Value) -> Result<Grant, Invalid> {
    convert(host, original(Fields::of(body)?)?)
}

/// The grant as in a definitions file. Converted patterns are shown as they were given.
#[must_use]
pub fn to_json(user: &UserName, grant: &Grant) -> Value {
    let Permissions { configure, write, read } = shown(grant);
    json!({
        "user": user.as_str(),
        "vhost": grant.virtual_host.as_str(),
        "configure": configure,
        "write": write,
        "read": read,
    })
}

/// The patterns in RabbitMQ's syntax.
pub(crate) fn shown(grant: &Grant) -> Permissions {
    grant.rabbitmq.clone().unwrap_or_else(|| {
        let Permissions { configure, write, read } = &grant.permissions;
        let [configure, write, read] = [configure, write, read].map(|native| {
            if native.is_empty() { String::new() } else { pattern::from_native(native) }
        });
        Permissions { configure, write, read }
    })
}

pub(crate) fn original(fields: Fields<'_>) -> Result<Permissions, Invalid> {
    let text = |name| fields.required(name).map(str::to_owned);
    Ok(Permissions { configure: text("configure")?, write: text("write")?, read: text("read")? })
}

pub(crate) fn convert(host: VirtualHost, original: Permissions) -> Result<Grant, Invalid> {
    let native =
        |text: &str| if text.is_empty() { Ok(String::new()) } else { pattern::to_native(text) };
    let permissions = Permissions {
        configure: native(&original.configure)?,
        write: native(&original.write)?,
        read: native(&original.read)?,
    };
    Ok(Grant::converted(host, permissions, original))
}
