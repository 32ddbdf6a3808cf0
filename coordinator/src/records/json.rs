//! JSON serialization of the records, as an operator sees them in zkCli.
//!
//! Fields written by a newer version are kept in `unknown` and written back, so this version can
//! update a document without losing them. `UnknownEntryFields` does the same inside entries such as
//! members, elections and bindings.

mod arguments;
mod cluster;
mod policies;
mod queue;
mod state;
#[cfg(test)]
mod tests;
mod tombstone;
mod topology;
mod virtual_host;

pub use arguments::{arguments_from_json, arguments_to_json};

use bellwether_protocol::names::{QueueName, VirtualHost};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A document that this version cannot parse. The caller must leave it unchanged and report the
/// error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this version cannot read this {what}: {reason}")]
pub struct RecordError {
    pub what: &'static str,
    pub reason: String,
}

/// Implements `to_bytes` and `parse` for a record through its JSON type.
macro_rules! document {
    ($record:ident as $json:ident, $what:literal) => {
        impl $record {
            /// Serializes the record for the coordinator.
            #[must_use]
            pub fn to_bytes(&self) -> bytes::Bytes {
                $crate::records::json::write(&$json::from(self))
            }

            /// Parses the output of [`Self::to_bytes`] from any version.
            ///
            /// # Errors
            /// [`RecordError`](crate::records::RecordError) if it cannot be parsed. Leave the
            /// document unchanged in that case.
            pub fn parse(bytes: &[u8]) -> Result<Self, $crate::records::RecordError> {
                $crate::records::json::read::<$json, Self>($what, bytes)
            }
        }
    };
}

use document;

pub(super) fn write<J: Serialize>(json: &J) -> Bytes {
    // Cannot fail: records hold only string-keyed maps, numbers and strings, and the output is in
    // memory.
    Bytes::from(serde_json::to_vec(json).expect("a record is always valid JSON"))
}

fn read<J: DeserializeOwned, R: TryFrom<J, Error = String>>(
    what: &'static str,
    bytes: &[u8],
) -> Result<R, RecordError> {
    let json: J = serde_json::from_slice(bytes)
        .map_err(|error| RecordError { what, reason: error.to_string() })?;
    R::try_from(json).map_err(|reason| RecordError { what, reason })
}

fn host(name: &str) -> Result<VirtualHost, String> {
    VirtualHost::new(name).map_err(|error| error.to_string())
}

fn queue_name(name: &str) -> Result<QueueName, String> {
    QueueName::new(name).map_err(|error| error.to_string())
}
