//! Parameters: a virtual host's shovels, federation upstreams, limits and operator policies, and
//! the masking of passwords.

use std::fmt;

use bellwether_net::split_login;
use bellwether_protocol::client::Component;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{RecordError, UnknownFields};

/// The keys whose values are a URI or a list of URIs.
const URI_KEYS: [&str; 3] = ["uri", "src-uri", "dest-uri"];

const MASKED_KEY_PASSWORD: &str = "password=***";

/// `/parameters/<vhost>`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParametersRecord {
    /// Sorted by component and name.
    pub parameters: Vec<StoredParameter>,
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// One parameter. Its `Debug` form leaves out the value.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredParameter {
    pub component: String,
    pub name: String,
    pub value: Value,
    /// The stored user whose permissions apply. `None` has full access, unless it is confined.
    pub owner: Option<String>,
    /// A random number that each put and each restart replaces.
    pub revision: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<ShovelProgress>,
    #[serde(default, skip_serializing_if = "LinkTerms::is_default")]
    pub terms: LinkTerms,
    /// An operator policy's byte limit also counts a queue's earlier messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_backlog: bool,
    #[serde(flatten)]
    pub unknown: UnknownFields,
}

/// How a definition is run. The default is how release 0.1.3 runs every definition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkTerms {
    /// A local URI runs as the user that it names, or else only in the link's virtual host.
    pub is_confined: bool,
    /// An upstream's URI without a virtual host means the link's, and not `/`.
    pub uses_own_host: bool,
    /// A random id, which tells a one-time copy of a stream from earlier ones of the same name.
    pub copy_id: Option<u32>,
    /// Its links wait for an operator, because the cluster of a backup may still run the originals.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped: bool,
}

impl LinkTerms {
    /// Whether release 0.1.3 runs the definition in the same way.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == LinkTerms::default()
    }
}

/// What a shovel's next runner continues from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShovelProgress {
    /// The random id of the only runner that may change this.
    pub runner: Option<u64>,
    /// What is left of `src-delete-after`.
    pub remaining: Option<u64>,
    /// The next offset to read from a stream.
    pub stream_offset: Option<i64>,
    /// The checksum of the message before `stream_offset`.
    pub stream_checksum: Option<u32>,
}

impl ParametersRecord {
    /// Serializes the record for the coordinator.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        super::json::write(self)
    }

    /// Parses the output of [`Self::to_bytes`] from any version.
    ///
    /// # Errors
    /// [`RecordError`] gives only the position, because the parser's message can quote a password.
    pub fn parse(bytes: &[u8]) -> Result<ParametersRecord, RecordError> {
        serde_json::from_slice(bytes).map_err(|error| RecordError {
            what: "list of parameters",
            reason: format!("it is invalid at column {}", error.column()),
        })
    }

    /// The parameters of one component, by name.
    pub fn of(&self, component: Component) -> impl Iterator<Item = &StoredParameter> {
        self.parameters.iter().filter(move |stored| stored.component == component.name())
    }

    /// The record without passwords, and without later versions' fields, which may hold some.
    #[must_use]
    pub fn masked(mut self) -> ParametersRecord {
        self.unknown.clear();
        for parameter in &mut self.parameters {
            parameter.value = parameter.masked_value();
            parameter.unknown.clear();
        }
        self
    }
}

impl StoredParameter {
    /// The value with `***` in place of each password.
    #[must_use]
    pub fn masked_value(&self) -> Value {
        let mut value = self.value.clone();
        for key in URI_KEYS {
            value.get_mut(key).into_iter().for_each(mask);
        }
        value
    }
}

impl fmt::Debug for StoredParameter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.component, self.name)
    }
}

/// Whether `uri` comes from [`StoredParameter::masked_value`], and so cannot log in.
#[must_use]
pub fn has_masked_password(uri: &str) -> bool {
    uri.contains(":***@") || uri.split(['?', '&']).any(|pair| pair == MASKED_KEY_PASSWORD)
}

fn mask(value: &mut Value) {
    match value {
        Value::String(uri) => *uri = masked_uri(uri),
        Value::Array(uris) => uris.iter_mut().for_each(mask),
        _ => {}
    }
}

/// Masks the login's password, and that of a private key in the query.
fn masked_uri(uri: &str) -> String {
    let uri = with_masked_login(uri);
    let Some((address, query)) = uri.split_once('?') else { return uri };
    let pairs = query.split('&');
    let masked = pairs.map(|it| if it.starts_with("password=") { MASKED_KEY_PASSWORD } else { it });
    format!("{address}?{}", masked.collect::<Vec<_>>().join("&"))
}

/// Masks up to the last `@`, because a password may lack its percent-encoding.
fn with_masked_login(uri: &str) -> String {
    let Some((before, host)) = uri.rsplit_once('@') else { return uri.to_owned() };
    let (scheme, login) = before.split_at(before.find("://").map_or(0, |at| at + "://".len()));
    match split_login(login) {
        (user, Some(_)) => format!("{scheme}{user}:***@{host}"),
        (_, None) => uri.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masking_removes_passwords_and_leaves_other_uris_alone() {
        for (uri, masked) in [
            ("amqp://ann:iris@h:1/v", "amqp://ann:***@h:1/v"),
            ("amqp://ann:i@r/i:s@h", "amqp://ann:***@h"),
            ("amqp://ann@h:1/v", "amqp://ann@h:1/v"),
            ("amqp://ann%3Airis@h:1/v", "amqp://ann:***@h:1/v"),
            ("amqp://ann%3air%3ais@/v", "amqp://ann:***@/v"),
            ("amqp://shop%3Aann:iris@h", "amqp://shop%3Aann:***@h"),
            (" AMQP://ann%40west%253Airis@h", " AMQP://ann%40west:***@h"),
            ("amqp://ann@h/a%3Ab", "amqp://ann@h/a%3Ab"),
            ("amqp://", "amqp://"),
            ("amqps://h?password=iris&heartbeat=5", "amqps://h?password=***&heartbeat=5"),
        ] {
            assert_eq!(masked_uri(uri), masked);
            assert_eq!(has_masked_password(masked), uri != masked);
        }
    }
}
