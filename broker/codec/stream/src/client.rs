//! The frames that a client sends. Bytes after the last field are ignored, because rstream writes
//! an offset behind every offset type.

use bellwether_protocol::stream::StreamPosition;
use bytes::BytesMut;

use crate::key::{self, RESPONSE};
use crate::wire::{RawFrame, Wire, check_size, put, put_sized, read};
use crate::{Code, Error, Publish, Request};

/// The largest frame other than a publish. Its decoded lists take up to 24 times as much.
const COMMAND_BYTES_MAX: usize = 256 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientFrame {
    Request {
        correlation: u32,
        request: Request,
    },
    Publish(Publish),
    /// Allows `chunks` more deliveries.
    Credit {
        subscription: u8,
        chunks: u16,
    },
    StoreOffset {
        name: String,
        stream: String,
        offset: u64,
    },
    /// In both fields, 0 means none.
    Tune {
        frame_max: u32,
        heartbeat_seconds: u32,
    },
    Heartbeat,
    /// The answer to the server's `Close`.
    Closed {
        correlation: u32,
    },
    /// The answer to `ConsumerUpdate`, with the position at which an active consumer starts.
    ConsumerUpdated {
        correlation: u32,
        code: Code,
        start: Option<StreamPosition>,
    },
}

impl ClientFrame {
    /// Removes the first frame from `input`, if it is complete.
    pub fn decode(input: &mut BytesMut, bytes_max: usize) -> Result<Option<ClientFrame>, Error> {
        let Some(mut raw) = RawFrame::split(input, bytes_max)? else { return Ok(None) };
        if raw.key == key::PUBLISH {
            return Ok(Some(ClientFrame::Publish(Publish::read(raw)?)));
        }
        check_size(raw.fields.len(), COMMAND_BYTES_MAX)?;
        let input = &mut raw.fields;
        // Clients disagree on whether `Tune` and `ConsumerUpdated` have the response bit.
        Ok(Some(match (raw.key & !RESPONSE, raw.key & RESPONSE != 0) {
            (key::CREDIT, false) => {
                ClientFrame::Credit { subscription: read(input)?, chunks: read(input)? }
            }
            (key::STORE_OFFSET, false) => ClientFrame::StoreOffset {
                name: read(input)?,
                stream: read(input)?,
                offset: read(input)?,
            },
            (key::TUNE, _) => {
                ClientFrame::Tune { frame_max: read(input)?, heartbeat_seconds: read(input)? }
            }
            (key::HEARTBEAT, _) => ClientFrame::Heartbeat,
            (key::CLOSE, true) => ClientFrame::Closed { correlation: read(input)? },
            (key::CONSUMER_UPDATE, _) => ClientFrame::ConsumerUpdated {
                correlation: read(input)?,
                code: read(input)?,
                start: read(input)?,
            },
            _ => ClientFrame::Request {
                correlation: read(input)?,
                request: Request::read(raw.key, input)?,
            },
        }))
    }

    pub fn encode(&self, out: &mut BytesMut) {
        let head = |key: u16| (key, 1_u16);
        put_sized(out, |out| match self {
            ClientFrame::Request { correlation, request } => {
                put!(out, head(request.key()), correlation, request)
            }
            ClientFrame::Publish(publish) => publish.put(out),
            ClientFrame::Credit { subscription, chunks } => {
                put!(out, head(key::CREDIT), subscription, chunks)
            }
            ClientFrame::StoreOffset { name, stream, offset } => {
                put!(out, head(key::STORE_OFFSET), name, stream, offset)
            }
            ClientFrame::Tune { frame_max, heartbeat_seconds } => {
                put!(out, head(key::TUNE), frame_max, heartbeat_seconds)
            }
            ClientFrame::Heartbeat => put!(out, head(key::HEARTBEAT)),
            ClientFrame::Closed { correlation } => {
                put!(out, head(key::CLOSE | RESPONSE), correlation, Code::OK)
            }
            ClientFrame::ConsumerUpdated { correlation, code, start } => {
                put!(out, head(key::CONSUMER_UPDATE | RESPONSE), correlation, code, start)
            }
        });
    }
}
