//! The settle path of a connection: validates settles, batches them per read and sends them to the
//! shards.

use bellwether_protocol::client::{
    BrokerFrame, RETRY_AFTER_MS_MAX, RequeueCause, Settle, Settlement,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::ConsumerHandle;
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::input::{ConsumerSettle, ShardInput};
use bellwether_shard::shard::step::StepInput;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Session;

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    pub(in super::super) fn settle(
        &mut self,
        settle: Settle,
        cause: RequeueCause,
        annotations: Option<Box<bytes::Bytes>>,
    ) {
        self.settle_with_step(settle, cause, annotations, Ok(None));
    }

    /// `step` is what a step adds to this ack, or the reason why it is refused.
    pub(super) fn settle_with_step(
        &mut self,
        settle: Settle,
        cause: RequeueCause,
        annotations: Option<Box<bytes::Bytes>>,
        step: Result<Option<Box<StepInput>>, ErrorBody>,
    ) {
        let terms = self.consumers.get(&settle.consumer).map(|outlet| outlet.terms);
        let (step, checked) = match step {
            Ok(step) => (step, self.check_retry_delay(&settle)),
            Err(error) => (None, Err(error)),
        };
        let to = checked.and_then(|()| self.move_target(&settle, terms.unwrap_or_default()));
        let Settle {
            consumer,
            number,
            epoch,
            settlement,
            ranges,
            to: destination,
            take_backs: revocations_seen,
            failure,
        } = settle;
        let has_failed = matches!(settlement, Settlement::Reject | Settlement::Return);
        let failure = failure.filter(|_| has_failed);
        let annotations = annotations.or_else(|| failure.as_ref()?.annotations().map(Box::new));
        let outlet = self.consumers.get(&consumer).filter(|outlet| !outlet.is_closed());
        let refused = match outlet.and_then(|outlet| Some((outlet, outlet.queue()?))) {
            Some((outlet, _)) if !outlet.accept_settle_number(number) => {
                let text = format!("settle number {number} is not higher than the previous one");
                ErrorBody::not_done(ErrorCode::InvalidOption, text)
            }
            Some((outlet, queue)) if to.is_ok() => {
                if let (Ok(Some(_)), Some(destination)) = (&to, &destination)
                    && outlet.terms.chooses()
                {
                    self.admission.log_move(&outlet.queue_name, destination, &ranges);
                }
                let limits = &self.service.metrics.limits;
                outlet.update_held(|held| held.on_settle(number, settlement, &ranges, limits));
                let settle = ConsumerSettle {
                    queue,
                    consumer: outlet.key,
                    number,
                    epoch,
                    settlement,
                    cause,
                    annotations,
                    retry_after_ms: failure.and_then(|failure| failure.retry_after_ms),
                    ranges,
                    to: to.ok().flatten(),
                    revocations_seen,
                    step,
                };
                self.settles[self.service.shards.shard_of(queue)].push(settle);
                return;
            }
            Some(_) => to.err().unwrap_or_else(|| no_such_consumer(consumer)),
            None if self.consumers.contains_key(&consumer) => {
                let text = "the consumer was closed; its unsettled messages are requeued";
                ErrorBody::not_done(ErrorCode::Stale, text)
            }
            None => no_such_consumer(consumer),
        };
        self.outbox.push(BrokerFrame::SettleFailed { consumer, number, error: refused });
    }

    /// A consumer may choose a delay wherever a queue may have retry delays.
    fn check_retry_delay(&self, settle: &Settle) -> Result<(), ErrorBody> {
        let failure = settle.failure.as_ref().filter(|_| settle.settlement == Settlement::Return);
        let Some(delay_ms) = failure.and_then(|it| it.retry_after_ms) else { return Ok(()) };
        let queue = self.consumers.get(&settle.consumer).and_then(|outlet| outlet.queue());
        let Some(queue) = queue.filter(|_| delay_ms > 0) else { return Ok(()) };
        let definition = self.service.catalog.effective_queue(queue);
        let why = if delay_ms > RETRY_AFTER_MS_MAX {
            "it is longer than 30 days"
        } else if QueueKind::of(queue).is_stream() || QueueKind::of(queue).is_reply() {
            "streams and reply queues have no retry delays"
        } else if definition.is_some_and(|it| it.single_active_consumer) {
            "it would reorder the messages of a single active consumer; use message groups instead"
        } else {
            return Ok(());
        };
        let text = format!("a retry delay of {delay_ms} ms is not allowed: {why}");
        Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
    }

    pub(in super::super) async fn send_settles(&mut self) {
        for (shard, settles) in self.settles.iter_mut().enumerate() {
            if !settles.is_empty() {
                self.service.shards.send(shard, ShardInput::Settle(std::mem::take(settles))).await;
            }
        }
    }
}

pub(in super::super) fn no_such_consumer(handle: ConsumerHandle) -> ErrorBody {
    let text = format!("no consumer with handle {} is attached on this connection", handle.0);
    ErrorBody::not_done(ErrorCode::NoSuchConsumer, text)
}
