//! The frames that a server sends.

use bytes::{Bytes, BytesMut};

use crate::key::{self, RESPONSE};
use crate::wire::{RawFrame, Wire, put, put_sized, read, read_optional, wire_struct};
use crate::{Chunk, Code, CommandVersions, Error, Properties};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerFrame {
    /// `key` is the request's.
    Response {
        key: u16,
        correlation: u32,
        code: Code,
        answer: Answer,
    },
    Confirm {
        publisher: u8,
        ids: Vec<u64>,
    },
    PublishError {
        publisher: u8,
        errors: Vec<(u64, Code)>,
    },
    Deliver(Chunk),
    CreditError {
        code: Code,
        subscription: u8,
    },
    /// The connection's publishers and subscriptions of `stream` have ended.
    MetadataUpdate {
        code: Code,
        stream: String,
    },
    /// A single active consumer must start or stop.
    ConsumerUpdate {
        correlation: u32,
        subscription: u8,
        is_active: bool,
    },
    Tune {
        frame_max: u32,
        heartbeat_seconds: u32,
    },
    Heartbeat,
    Close {
        correlation: u32,
        code: Code,
        reason: String,
    },
}

/// What follows a response's code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Empty,
    Properties(Properties),
    /// Mechanisms or streams.
    Names(Vec<String>),
    /// An offset or a publishing id.
    Number(u64),
    Versions(Vec<CommandVersions>),
    Statistics(Vec<(String, i64)>),
    /// This response has no code of its own.
    Metadata {
        brokers: Vec<Broker>,
        streams: Vec<StreamMetadata>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// Its number within one response.
    pub reference: u16,
    pub host: String,
    pub port: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamMetadata {
    pub stream: String,
    pub code: Code,
    /// A broker's reference, or `u16::MAX` for none.
    pub leader: u16,
    pub replicas: Vec<u16>,
}

wire_struct!(Broker { reference, host, port });
wire_struct!(StreamMetadata { stream, code, leader, replicas });

impl ServerFrame {
    /// The response to a request. A refusal has empty fields, because clients read them anyway.
    #[must_use]
    pub fn response(key: u16, correlation: u32, result: Result<Answer, Code>) -> ServerFrame {
        let blank = || Answer::read(key, &mut Bytes::new()).expect("every field is optional");
        let (code, answer) = match result {
            Ok(answer) => (Code::OK, answer),
            Err(code) => (code, blank()),
        };
        ServerFrame::Response { key, correlation, code, answer }
    }

    pub fn encode(&self, out: &mut BytesMut) {
        macro_rules! frame {
            ($key:expr $(, $field:expr)*) => {
                put_sized(out, |out| put!(out, $key, 1_u16 $(, $field)*))
            };
        }
        match self {
            ServerFrame::Response { key: key::METADATA, correlation, answer, .. } => {
                frame!(key::METADATA | RESPONSE, correlation, answer)
            }
            ServerFrame::Response { key, correlation, code, answer } => {
                frame!(key | RESPONSE, correlation, code, answer)
            }
            ServerFrame::Confirm { publisher, ids } => frame!(key::PUBLISH_CONFIRM, publisher, ids),
            ServerFrame::PublishError { publisher, errors } => {
                frame!(key::PUBLISH_ERROR, publisher, errors)
            }
            ServerFrame::Deliver(chunk) => chunk.encode(out),
            ServerFrame::CreditError { code, subscription } => {
                frame!(key::CREDIT | RESPONSE, code, subscription)
            }
            ServerFrame::MetadataUpdate { code, stream } => {
                frame!(key::METADATA_UPDATE, code, stream)
            }
            ServerFrame::ConsumerUpdate { correlation, subscription, is_active } => {
                frame!(key::CONSUMER_UPDATE, correlation, subscription, u8::from(*is_active))
            }
            ServerFrame::Tune { frame_max, heartbeat_seconds } => {
                frame!(key::TUNE, frame_max, heartbeat_seconds)
            }
            ServerFrame::Heartbeat => frame!(key::HEARTBEAT),
            ServerFrame::Close { correlation, code, reason } => {
                frame!(key::CLOSE, correlation, code, reason)
            }
        }
    }

    /// Removes the first frame from `input`, if it is complete.
    pub fn decode(input: &mut BytesMut) -> Result<Option<ServerFrame>, Error> {
        let Some(mut raw) = RawFrame::split(input, usize::MAX)? else { return Ok(None) };
        let input = &mut raw.fields;
        Ok(Some(match raw.key {
            key::DELIVER => ServerFrame::Deliver(Chunk::read(raw)?),
            key::PUBLISH_CONFIRM => {
                ServerFrame::Confirm { publisher: read(input)?, ids: read(input)? }
            }
            key::PUBLISH_ERROR => {
                ServerFrame::PublishError { publisher: read(input)?, errors: read(input)? }
            }
            key::METADATA_UPDATE => {
                ServerFrame::MetadataUpdate { code: read(input)?, stream: read(input)? }
            }
            key::CONSUMER_UPDATE => ServerFrame::ConsumerUpdate {
                correlation: read(input)?,
                subscription: read(input)?,
                is_active: read::<u8>(input)? != 0,
            },
            key::TUNE => {
                ServerFrame::Tune { frame_max: read(input)?, heartbeat_seconds: read(input)? }
            }
            key::HEARTBEAT => ServerFrame::Heartbeat,
            key::CLOSE => ServerFrame::Close {
                correlation: read(input)?,
                code: read(input)?,
                reason: read(input)?,
            },
            RESPONSE.. => read_response(raw.key & !RESPONSE, input)?,
            other => return Err(Error::unknown(other, raw.version)),
        }))
    }
}

fn read_response(key: u16, input: &mut Bytes) -> Result<ServerFrame, Error> {
    if key == key::CREDIT {
        return Ok(ServerFrame::CreditError { code: read(input)?, subscription: read(input)? });
    }
    let correlation = read(input)?;
    let code = if key == key::METADATA { Code::OK } else { read(input)? };
    Ok(ServerFrame::Response { key, correlation, code, answer: Answer::read(key, input)? })
}

impl Answer {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Answer::Empty => {}
            Answer::Properties(properties) => properties.put(out),
            Answer::Names(names) => names.put(out),
            Answer::Number(number) => number.put(out),
            Answer::Versions(versions) => versions.put(out),
            Answer::Statistics(statistics) => statistics.put(out),
            Answer::Metadata { brokers, streams } => put!(out, brokers, streams),
        }
    }

    fn read(key: u16, input: &mut Bytes) -> Result<Answer, Error> {
        Ok(match key {
            key::PEER_PROPERTIES | key::OPEN => Answer::Properties(read_optional(input)?),
            key::SASL_HANDSHAKE | key::ROUTE | key::PARTITIONS => {
                Answer::Names(read_optional(input)?)
            }
            key::QUERY_SEQUENCE | key::QUERY_OFFSET => Answer::Number(read_optional(input)?),
            key::COMMAND_VERSIONS => Answer::Versions(read_optional(input)?),
            key::STREAM_STATS => Answer::Statistics(read_optional(input)?),
            key::METADATA => {
                Answer::Metadata { brokers: read_optional(input)?, streams: read_optional(input)? }
            }
            _ => Answer::Empty,
        })
    }
}
