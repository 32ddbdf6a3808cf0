//! The requests of a connection that wait for other brokers. They run side by side, so that an
//! unavailable stream holds up no other. Only a frame that needs a request's effect waits for it.

use std::collections::BTreeMap;

use bellwether_stream::{Answer, ClientFrame, Request};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};

use crate::failure::Failure;
use crate::publishers::Declaration;
use crate::reader::Reader;
use crate::streams::Stream;
use crate::subscription::Subscription;

/// With this many requests, or frames of this size in all, the next request waits.
const REQUESTS_MAX: usize = 512;
const FRAME_BYTES_MAX: usize = 256 * 1024;

/// What the session must do for a request that has succeeded.
pub enum Success {
    Answer(Answer),
    Declare(Box<Declaration>),
    Subscribe(u8, Box<Subscription>),
}

pub enum Finished {
    Request {
        key: u16,
        correlation: u32,
        result: Result<Success, Failure>,
    },
    /// The reader for an answered `ConsumerUpdate`.
    Update {
        correlation: u32,
        stream: Stream,
        result: Result<Reader, Failure>,
    },
}

/// What a request changes.
#[derive(PartialEq, Eq)]
pub enum Effect {
    None,
    Publisher(u8),
    Subscription(u8),
    /// A stream, or a super stream with the partitions that are named after it.
    Stream(String),
}

#[derive(Default)]
pub struct Pending {
    running: FuturesUnordered<BoxFuture<'static, (u64, Finished)>>,
    /// The effect and the frame size of each running request.
    by_number: BTreeMap<u64, (Effect, usize)>,
    last_number: u64,
    frame_bytes: usize,
}

impl Effect {
    pub fn of(request: &Request) -> Effect {
        match request {
            Request::DeclarePublisher { publisher, .. } => Effect::Publisher(*publisher),
            Request::Subscribe { subscription, .. } => Effect::Subscription(*subscription),
            Request::Create { stream, .. }
            | Request::Delete { stream }
            | Request::CreateSuperStream { super_stream: stream, .. }
            | Request::DeleteSuperStream { super_stream: stream } => Effect::Stream(stream.clone()),
            _ => Effect::None,
        }
    }

    fn is_needed_by(&self, frame: &ClientFrame) -> bool {
        match frame {
            ClientFrame::Publish(publish) => *self == Effect::Publisher(publish.publisher),
            ClientFrame::Credit { subscription, .. } => {
                *self == Effect::Subscription(*subscription)
            }
            ClientFrame::StoreOffset { stream, .. } => self.changes(stream),
            ClientFrame::Request { request, .. } => self.is_needed_by_request(request),
            _ => false,
        }
    }

    fn is_needed_by_request(&self, request: &Request) -> bool {
        match request {
            Request::DeclarePublisher { publisher, stream, .. } => {
                *self == Effect::Publisher(*publisher) || self.changes(stream)
            }
            Request::Subscribe { subscription, stream, .. } => {
                *self == Effect::Subscription(*subscription) || self.changes(stream)
            }
            Request::DeletePublisher { publisher } => *self == Effect::Publisher(*publisher),
            Request::Unsubscribe { subscription } => *self == Effect::Subscription(*subscription),
            Request::Metadata { streams } => streams.iter().any(|stream| self.changes(stream)),
            Request::Create { stream, .. }
            | Request::Delete { stream }
            | Request::StreamStats { stream }
            | Request::QuerySequence { stream, .. }
            | Request::QueryOffset { stream, .. }
            | Request::CreateSuperStream { super_stream: stream, .. }
            | Request::DeleteSuperStream { super_stream: stream }
            | Request::Partitions { super_stream: stream }
            | Request::Route { super_stream: stream, .. } => self.changes(stream),
            Request::Close { .. } => matches!(self, Effect::Stream(_)),
            _ => false,
        }
    }

    fn changes(&self, stream: &str) -> bool {
        let Effect::Stream(name) = self else { return false };
        let suffix = stream.strip_prefix(name.as_str());
        suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('-'))
    }
}

impl Pending {
    pub fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    pub fn holds_up(&self, frame: &ClientFrame) -> bool {
        let is_full = self.by_number.len() >= REQUESTS_MAX || self.frame_bytes >= FRAME_BYTES_MAX;
        is_full && matches!(frame, ClientFrame::Request { .. })
            || self.by_number.values().any(|(effect, _)| effect.is_needed_by(frame))
    }

    /// Starts an operation. Returns its result if it did not have to wait.
    pub fn start(
        &mut self,
        (effect, frame_bytes): (Effect, usize),
        mut operation: BoxFuture<'static, Finished>,
    ) -> Option<Finished> {
        if let Some(finished) = (&mut operation).now_or_never() {
            return Some(finished);
        }
        self.last_number += 1;
        let number = self.last_number;
        self.by_number.insert(number, (effect, frame_bytes));
        self.frame_bytes += frame_bytes;
        self.running.push(operation.map(move |finished| (number, finished)).boxed());
        None
    }

    /// Waits until an operation has finished. Cancel-safe.
    pub async fn next(&mut self) -> Finished {
        let Some((number, finished)) = self.running.next().await else {
            return std::future::pending().await;
        };
        self.frame_bytes -= self.by_number.remove(&number).map_or(0, |(_, bytes)| bytes);
        finished
    }
}
