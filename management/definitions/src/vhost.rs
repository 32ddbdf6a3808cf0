//! Virtual hosts in RabbitMQ's JSON form.

use bellwether_client::VirtualHost;
use bellwether_client::admin::VirtualHostOptions;
use serde_json::{Value, json};

use crate::json::{Fields, Invalid};

const QUEUE_TYPE: &str = "default_queue_type";

/// Reads `description`, `tags` and `default_queue_type`, from the object itself or from its
/// `metadata`. Returns `None` if it has none of them.
///
/// # Errors
/// [`Invalid`] if a field is malformed.
pub fn parse(body: &Value) -> Result<Option<VirtualHostOptions>, Invalid> {
    let outer = Fields::of(body)?;
    let mut merged = outer.object("metadata")?;
    for name in ["description", "tags", QUEUE_TYPE] {
        merged.extend(outer.get(name).map(|value| (name.to_owned(), value.clone())));
    }
    let fields = Fields(&merged);
    let (description, tags) = (fields.text("description")?, fields.tags()?);
    let queue_type = fields.text(QUEUE_TYPE)?;
    if description.is_none() && tags.is_none() && queue_type.is_none() {
        return Ok(None);
    }
    let mut options = VirtualHostOptions::default();
    options.description = description.unwrap_or_default().to_owned();
    options.tags = tags.unwrap_or_default();
    options.default_queue_type = match queue_type {
        None | Some("undefined" | "" | "classic") => None,
        Some(kind @ ("quorum" | "stream")) => Some(kind.to_owned()),
        Some(kind) => {
            return Err(Invalid(format!("{QUEUE_TYPE:?} is {kind:?}; use classic or quorum")));
        }
    };
    Ok(Some(options))
}

/// The virtual host as in a definitions file. RabbitMQ's versions read its options from different
/// places, so they appear twice.
#[must_use]
pub fn to_json(name: &VirtualHost, options: &VirtualHostOptions) -> Value {
    let metadata = json!({
        "description": options.description,
        "tags": options.tags,
        QUEUE_TYPE: options.default_queue_type.as_deref().unwrap_or("classic"),
    });
    let mut host = metadata.clone();
    host["name"] = name.as_str().into();
    host["metadata"] = metadata;
    host
}
