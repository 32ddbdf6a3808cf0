//! Requests: the client's frames that have a correlation id and get a response.

use bellwether_protocol::stream::StreamPosition;
use bytes::{Bytes, BytesMut};

use crate::wire::{Wire, put, read, read_optional, wire_struct};
use crate::{Code, Error, key};

/// Names and values, in the order in which they were sent.
pub type Properties = Vec<(String, String)>;

/// The versions of one command that a peer understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandVersions {
    pub key: u16,
    pub min: u16,
    pub max: u16,
}

wire_struct!(CommandVersions { key, min, max });

impl CommandVersions {
    /// All commands in the order of their keys, because rstream finds one by its position.
    #[must_use]
    pub fn supported() -> Vec<CommandVersions> {
        let keys = key::DECLARE_PUBLISHER..=key::DELETE_SUPER_STREAM;
        keys.map(|key| CommandVersions { key, min: 1, max: key::version_max(key) }).collect()
    }
}

/// Defines each request with its fields in wire order. A client may omit the field after a `;`.
macro_rules! requests {
    ($(
        $key:ident => $name:ident $({ $($field:ident: $kind:ty),* $(; $last:ident: $tail:ty)? })?
    ),* $(,)?) => {
        /// A request, without its correlation id. An empty `name` stands for none.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Request {
            $($name $({ $($field: $kind,)* $($last: $tail)? })?),*
        }

        impl Request {
            #[must_use]
            pub fn key(&self) -> u16 {
                match self {
                    $(Request::$name { .. } => key::$key),*
                }
            }

            pub(crate) fn put(&self, out: &mut BytesMut) {
                match self {
                    $(Request::$name $({ $($field,)* $($last)? })? => {
                        put!(out $($(, $field)* $(, $last)?)?)
                    })*
                }
            }

            pub(crate) fn read(key: u16, input: &mut Bytes) -> Result<Request, Error> {
                match key {
                    $(key::$key => Ok(Request::$name $({
                        $($field: read(input)?,)* $($last: read_optional(input)?)?
                    })?),)*
                    _ => Err(Error::unknown(key, 1)),
                }
            }
        }
    };
}

requests! {
    PEER_PROPERTIES => PeerProperties { properties: Properties },
    SASL_HANDSHAKE => SaslHandshake,
    SASL_AUTHENTICATE => SaslAuthenticate { mechanism: String; response: Bytes },
    OPEN => Open { virtual_host: String },
    CLOSE => Close { code: Code; reason: String },
    COMMAND_VERSIONS => CommandVersions { versions: Vec<CommandVersions> },
    DECLARE_PUBLISHER => DeclarePublisher { publisher: u8, name: String, stream: String },
    DELETE_PUBLISHER => DeletePublisher { publisher: u8 },
    QUERY_SEQUENCE => QuerySequence { name: String, stream: String },
    SUBSCRIBE => Subscribe {
        subscription: u8, stream: String, start: Option<StreamPosition>, credit: u16;
        properties: Properties
    },
    UNSUBSCRIBE => Unsubscribe { subscription: u8 },
    QUERY_OFFSET => QueryOffset { name: String, stream: String },
    CREATE => Create { stream: String; arguments: Properties },
    DELETE => Delete { stream: String },
    METADATA => Metadata { streams: Vec<String> },
    STREAM_STATS => StreamStats { stream: String },
    CREATE_SUPER_STREAM => CreateSuperStream {
        super_stream: String, partitions: Vec<String>, keys: Vec<String>; arguments: Properties
    },
    DELETE_SUPER_STREAM => DeleteSuperStream { super_stream: String },
    PARTITIONS => Partitions { super_stream: String },
    ROUTE => Route { routing_key: String, super_stream: String },
}
