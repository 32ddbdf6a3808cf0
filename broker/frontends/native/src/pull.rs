//! Consumer requests: pull, release, ack timeout extension and take by offset. Also authorizes the
//! target queue of a move.

use std::sync::Arc;

use bellwether_protocol::client::{
    ACK_TIMEOUT_MS, AttachConsumerWith, Basis, ConsumerTerms, Extend, Release, Response, Settle,
    Settlement,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{ConsumerHandle, OffsetRange, QueueId, RequestId};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::input::{
    ConsumerExtend, ConsumerKey, ConsumerRelease, ConsumerTake, ShardInput,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

use super::consumer::ClientConsumer;
use super::requests::answer;
use super::session::{Finished, Session, no_such_consumer};
use super::shard_requests::{SHARD_REPLY_TIMEOUT, await_shard, shard_timeout};

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// Requests messages from the shard. The response comes through the consumer's sink.
    pub(super) async fn pull(
        &mut self,
        id: RequestId,
        consumer: ConsumerHandle,
        messages: u32,
        waits: bool,
    ) {
        let (outlet, queue) = match self.attached_consumer(consumer) {
            Ok(attached) => attached,
            Err(error) => return self.outbox.push(answer(id, Err(error))),
        };
        if let Err(error) = check_pulls(outlet.terms) {
            return self.outbox.push(answer(id, Err(error)));
        }
        outlet.pulls(id);
        let consumer = outlet.key;
        let shard = self.service.shards.shard_of(queue);
        let pull = ShardInput::Pull { queue, consumer, messages, waits };
        self.service.shards.send(shard, pull).await;
    }

    /// Gives back a consumer's unseen messages. The shard gets this before a later detach.
    pub(super) async fn release(&mut self, id: RequestId, release: Release) {
        let Release { consumer: handle, prefetch, keep } = release;
        let (outlet, queue) = match self.attached_consumer(handle) {
            Ok(attached) => attached,
            Err(error) => return self.answer(id, Err(error)),
        };
        let prefetch = prefetch.min(self.admission.prefetch_max());
        let (reply, answered) = oneshot::channel();
        let release = ConsumerRelease { queue, consumer: outlet.key, prefetch, keep, reply };
        self.service.send_to(queue, ShardInput::Release(release)).await;
        // A consumer that wants nothing more need not know which messages it has lost.
        if prefetch == 0 {
            return self.answer(id, Ok(Response::Done));
        }
        let (service, outbox) = (Arc::clone(&self.service), Arc::clone(&self.outbox));
        self.requests.spawn(async move {
            match await_shard(&service, queue, Outcome::Unknown, answered).await {
                Ok(()) => outbox.push_done_behind_deliveries(handle, id),
                Err(error) => outbox.push(answer(id, Err(error))),
            }
            Finished::Other
        });
    }

    /// Asks the shard to extend the ack timeout. The shard replies at once.
    pub(super) fn extend(&mut self, id: RequestId, extend: Extend) {
        if let Err(error) = check_ack_timeout("for_ms", extend.for_ms) {
            return self.outbox.push(answer(id, Err(error)));
        }
        let handle = extend.consumer;
        let ask = |queue, consumer, reply| {
            ShardInput::Extend(ConsumerExtend { queue, consumer, extend, reply })
        };
        self.ask_consumer_shard(id, handle, ask, |()| Response::Done);
    }

    /// Takes messages by their offsets, which the client has browsed. The shard replies at once.
    pub(super) fn take_by_offset(
        &mut self,
        id: RequestId,
        handle: ConsumerHandle,
        ranges: Vec<OffsetRange>,
        basis: Option<Basis>,
    ) {
        let ask = |queue, consumer, reply| {
            ShardInput::Take(ConsumerTake { queue, consumer, ranges, basis, reply })
        };
        self.ask_consumer_shard(id, handle, ask, |(epoch, held)| Response::Taken { epoch, held });
    }

    /// Sends a request about one consumer to the shard of its queue.
    fn ask_consumer_shard<T: Send + 'static>(
        &mut self,
        id: RequestId,
        handle: ConsumerHandle,
        ask: impl FnOnce(QueueId, ConsumerKey, oneshot::Sender<Result<T, ErrorBody>>) -> ShardInput,
        done: impl FnOnce(T) -> Response + Send + 'static,
    ) {
        let (outlet, queue) = match self.attached_consumer(handle) {
            Ok(attached) => attached,
            Err(error) => return self.outbox.push(answer(id, Err(error))),
        };
        if QueueKind::of(queue).is_reply() {
            let text = "a reply queue pushes its messages and has no ack timeout: settle each \
                        message when it is processed, or declare a queue with one replica to use \
                        this request";
            let error = ErrorBody::not_done(ErrorCode::InvalidOption, text);
            return self.outbox.push(answer(id, Err(error)));
        }
        let (reply, answered) = oneshot::channel();
        let input = ask(queue, outlet.key, reply);
        let (service, outbox) = (Arc::clone(&self.service), Arc::clone(&self.outbox));
        self.requests.spawn(async move {
            service.shards.send(service.shards.shard_of(queue), input).await;
            let done = match tokio::time::timeout(SHARD_REPLY_TIMEOUT, answered).await {
                Ok(Ok(answered)) => answered.map(done),
                Ok(Err(_gone)) => Err(super::shutting_down()),
                Err(_elapsed) => Err(shard_timeout(&outlet.queue_name, Outcome::Unknown)),
            };
            outbox.push(answer(id, done));
            Finished::Other
        });
    }

    /// An open consumer of this connection, and its queue.
    pub(super) fn attached_consumer(
        &self,
        handle: ConsumerHandle,
    ) -> Result<(Arc<ClientConsumer>, QueueId), ErrorBody> {
        let outlet = self.consumers.get(&handle).filter(|outlet| !outlet.is_closed());
        let attached = outlet.and_then(|outlet| Some((Arc::clone(outlet), outlet.queue()?)));
        attached.ok_or_else(|| no_such_consumer(handle))
    }

    /// The queue that a settle moves messages to, or `None` if it moves none.
    pub(super) fn move_target(
        &mut self,
        settle: &Settle,
        terms: ConsumerTerms,
    ) -> Result<Option<QueueId>, ErrorBody> {
        if settle.settlement != Settlement::Move {
            return Ok(None);
        }
        if !terms.moves {
            let text = "this consumer was not attached to move messages (AttachConsumerWith)";
            return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
        }
        let Some(name) = &settle.to else { return Ok(None) };
        // A move needs the same permission as a publish to the target queue.
        let key = RoutingKey::new(name.as_str())
            .map_err(|error| ErrorBody::not_done(ErrorCode::InvalidName, error.to_string()))?;
        self.admission.cached_address(&ExchangeName::default(), &key)?;
        self.service.catalog.move_destination(&self.host, name).map(Some)
    }
}

/// Rejects a pull by a consumer that is not in pull mode.
fn check_pulls(terms: ConsumerTerms) -> Result<(), ErrorBody> {
    let text = if !terms.pulls {
        "this consumer receives pushed messages up to its prefetch; attach one that pulls (AttachConsumerWith)"
    } else if terms.chooses() {
        // Messages that such a consumer releases are requeued as never delivered. If it could pull
        // them, the next consumer would get them without the redelivered flag.
        "this consumer moves messages that it takes by their offsets (Take); attach one that pulls \
         and does not move (AttachConsumerWith)"
    } else {
        return Ok(());
    };
    Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
}

/// Validates a consumer's options.
pub(super) fn check_terms(attach: &AttachConsumerWith) -> Result<(), ErrorBody> {
    match attach.terms.ack_timeout_ms {
        0 => Ok(()),
        timeout_ms => check_ack_timeout("ack_timeout_ms", timeout_ms.into()),
    }
}

fn check_ack_timeout(what: &str, time_ms: u64) -> Result<(), ErrorBody> {
    if ACK_TIMEOUT_MS.contains(&time_ms) {
        return Ok(());
    }
    let (min, max) = (ACK_TIMEOUT_MS.start(), ACK_TIMEOUT_MS.end());
    let text = format!("{what} is {time_ms}; the allowed range is {min} to {max} (seven days)");
    Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
}
