//! A source: one broker's remnant of the log, as a salvage reads it.

use std::sync::Arc;
use std::time::Duration;

use bellwether_journal::RemnantPage;
use bellwether_protocol::client::{RemnantChunk, RemnantPart, RemnantRequest, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Offset, QueueId};
use bytes::{Bytes, BytesMut};
use tokio::time::timeout;

use super::remnants::Remnants;
use super::wire::{self, Head};
use crate::relay::Relay;

/// How long a broker may take for one request. A scan reads the index of every segment.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(30);

/// The largest answer, which is a checkpoint that fills the largest segment.
const ANSWER_BYTES_MAX: usize = 1 << 30;

#[derive(Clone)]
pub(super) enum Link {
    Local(Arc<Remnants>),
    Remote(Relay),
}

/// An open scan. Dropping it ends the scan.
pub(super) struct Source {
    link: Link,
    broker: BrokerIncarnation,
    queue: QueueId,
    scan: u64,
    head: Head,
}

impl Source {
    pub async fn open(
        link: Link,
        broker: BrokerIncarnation,
        queue: QueueId,
    ) -> Result<Source, ErrorBody> {
        let mut source =
            Source { link, broker, queue, scan: rand::random(), head: Head::default() };
        source.head = Head::decode(&source.fetch(RemnantPart::Head, Offset(0)).await?)?;
        Ok(source)
    }

    pub fn broker(&self) -> BrokerId {
        self.broker.broker
    }

    pub fn head(&self) -> &Head {
        &self.head
    }

    pub async fn checkpoint(&self) -> Result<Bytes, ErrorBody> {
        self.fetch(RemnantPart::Checkpoint, Offset(0)).await
    }

    /// The next batches that end after `from`.
    pub async fn read(&self, from: Offset) -> Result<RemnantPage, ErrorBody> {
        let page = wire::decode_page(&self.fetch(RemnantPart::Batches, from).await?)?;
        match page.batches.iter().find(|batch| batch.queue() != self.queue || batch.end() <= from) {
            Some(batch) => Err(wire::invalid(format!("{batch:?} was not asked for"))),
            None => Ok(page),
        }
    }

    pub async fn keep_damaged_files(&self) -> Result<Vec<String>, ErrorBody> {
        wire::decode(&self.fetch(RemnantPart::KeepFiles, Offset(0)).await?)
    }

    /// The space that [`Source::keep_damaged_files`] will take on the salvaging broker.
    pub async fn local_bytes_to_keep(&self) -> Result<u64, ErrorBody> {
        match &self.link {
            Link::Local(remnants) => remnants.bytes_to_keep(self.scan).await,
            Link::Remote(_) => Ok(0),
        }
    }

    async fn fetch(&self, part: RemnantPart, from: Offset) -> Result<Bytes, ErrorBody> {
        let mut answer = BytesMut::new();
        while answer.len() <= ANSWER_BYTES_MAX {
            let request =
                RemnantRequest { position: answer.len() as u64, ..self.request(part, from) };
            let chunk = self.link.ask(self.broker, request).await?;
            answer.extend_from_slice(&chunk.bytes);
            if chunk.is_last || chunk.bytes.is_empty() {
                return Ok(answer.freeze());
            }
        }
        Err(wire::invalid("the answer is too large"))
    }

    fn request(&self, part: RemnantPart, from: Offset) -> RemnantRequest {
        RemnantRequest { queue: self.queue, scan: self.scan, part, from, position: 0 }
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        let (link, broker) = (self.link.clone(), self.broker);
        let close = self.request(RemnantPart::Close, Offset(0));
        tokio::spawn(async move {
            if let Err(error) = link.ask(broker, close).await {
                tracing::debug!(reason = %error.message, "a salvage's scan was not closed");
            }
        });
    }
}

impl Link {
    async fn ask(
        &self,
        broker: BrokerIncarnation,
        request: RemnantRequest,
    ) -> Result<RemnantChunk, ErrorBody> {
        let answer = match self {
            Link::Local(remnants) => remnants.read(request).await.map_err(|error| error.message),
            Link::Remote(relay) => {
                let asked = relay.ask(broker, Request::ReadRemnant(request));
                match timeout(REQUEST_TIMEOUT, asked).await {
                    Ok(Ok(Response::Remnant(chunk))) => Ok(chunk),
                    Ok(Ok(_)) => Err("it sent another answer".to_owned()),
                    Ok(Err(error)) => Err(error.message),
                    Err(_elapsed) => Err("it does not answer".to_owned()),
                }
            }
        };
        answer.map_err(|why| {
            let text = format!("the replica on broker {} cannot be read: {why}", broker.broker);
            ErrorBody::not_done(ErrorCode::CopyUnusable, text)
        })
    }
}
