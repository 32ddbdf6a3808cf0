//! Workers: run a handler for each delivery, with bounded concurrency and pipelined settles.
//!
//! A settle is confirmed only after it is replicated and synced, so a loop that awaits each ack
//! handles one message per commit. A worker starts the next handler at once, and collects the
//! confirms as they arrive.

use std::any::Any;
use std::collections::VecDeque;
use std::future::{Future, pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bellwether_protocol::client::Settlement;
use bellwether_protocol::error::ErrorBody;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, Span};

use super::{Consumer, Delivery, HandlerError, HandlerLimit, Settled, Step};
use crate::error::{CallError, ConsumeError, ErrorCode, SettleError};
use crate::producer::as_own_sender;
use crate::runtime::{FOREVER, Yielder};
use crate::spans;

/// With this many settles unconfirmed, a worker starts no more handlers.
const UNCONFIRMED_MAX: usize = 65_536;

/// A handler's decision on a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// The message was processed. Removes it from the queue.
    Ack,
    /// The message should be tried again. It counts toward the queue's delivery limit, and comes
    /// back at once unless the queue has a retry delay.
    Requeue,
    /// The message cannot be processed. Dead-letters or drops it.
    Reject,
}

/// What a [`Worker`] did. Every message that a handler got is in exactly one of the first four
/// counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerSummary {
    /// Confirmed acks, including steps.
    pub acked: u64,
    /// Confirmed requeues.
    pub requeued: u64,
    /// Confirmed rejects.
    pub rejected: u64,
    /// Settles that failed or whose outcome is unknown. Their messages may be redelivered.
    pub unconfirmed: u64,
    /// Handlers that were ended at a time limit. Their messages were requeued.
    pub timed_out: u64,
}

type Panic = Box<dyn Any + Send>;

type SettleErrorCallback<'a> = Box<dyn FnMut(u64, SettleError) + Send + 'a>;

/// Runs a handler for each delivery of a [`Consumer`]. Created by [`Consumer::worker`].
///
/// ```no_run
/// # use bellwether_client::{Client, Verdict};
/// # async fn store(order: &[u8]) -> std::io::Result<()> { Ok(()) }
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let consumer = client.consumer("orders").start().await?;
/// let summary = consumer
///     .worker()
///     .concurrency(16)
///     .until(tokio::signal::ctrl_c())
///     .on_settle_error(|offset, error| eprintln!("message {offset} may come again: {error}"))
///     .run(async |delivery| match store(delivery.body()).await {
///         Ok(()) => Verdict::Ack,
///         Err(_) => Verdict::Requeue,
///     })
///     .await?;
/// println!("{} orders stored", summary.acked);
/// # Ok(()) }
/// ```
#[must_use = "a worker does nothing until `run` is called"]
pub struct Worker<'a> {
    consumer: Consumer,
    concurrency: usize,
    stop: BoxFuture<'a, ()>,
    on_settle_error: SettleErrorCallback<'a>,
    on_panic: Option<Verdict>,
    handler_timeout: Option<Duration>,
    shutdown_timeout: Option<Duration>,
}

impl std::fmt::Debug for Worker<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Worker")
            .field("queue", &self.consumer.queue())
            .field("concurrency", &self.concurrency)
            .finish_non_exhaustive()
    }
}

impl<'a> Worker<'a> {
    pub(super) fn new(consumer: Consumer) -> Worker<'a> {
        let queue = consumer.queue.clone();
        let log = move |offset, error: SettleError| {
            tracing::warn!(queue.name = %queue, offset, %error, "a settle was not confirmed");
        };
        Worker {
            consumer,
            concurrency: 1,
            stop: Box::pin(pending()),
            on_settle_error: Box::new(log),
            on_panic: None,
            handler_timeout: None,
            shutdown_timeout: None,
        }
    }

    /// Sets how many handlers may run at once. A [prefetch](crate::ConsumerBuilder::prefetch) that
    /// you set limits this too. Default: 1, which handles messages in delivery order.
    ///
    /// Handlers share the task that awaits [`run`](Self::run), so they overlap only while they
    /// wait. Move CPU-bound work to [`tokio::task::spawn_blocking`].
    pub fn concurrency(mut self, handlers: usize) -> Self {
        self.concurrency = handlers.max(1);
        self
    }

    /// Shuts down when `stop` completes: messages that no handler has started are released at
    /// once, running handlers finish, and their settles are confirmed.
    pub fn until(mut self, stop: impl Future + Send + 'a) -> Self {
        self.stop = Box::pin(async move {
            stop.await;
        });
        self
    }

    /// Ends a handler that has run for `limit`: drops its future, and requeues its message, which
    /// counts as an attempt. The time in the prefetch buffer does not count, and zero means no limit.
    /// Default: the queue's consumer timeout, from its arguments or its policy, if it has one.
    ///
    /// A handler can be ended only while it waits, not while it blocks the thread.
    pub fn handler_timeout(mut self, limit: Duration) -> Self {
        self.handler_timeout = Some(limit);
        self
    }

    /// Gives the running handlers `limit` to finish once the worker shuts down, and then ends them
    /// as [`handler_timeout`](Self::handler_timeout) does. Default: no limit.
    pub fn shutdown_timeout(mut self, limit: Duration) -> Self {
        self.shutdown_timeout = Some(limit);
        self
    }

    /// Calls `report` with the offset of each message whose settle was not confirmed, for example
    /// after a failover. Such a message may be redelivered, and the worker goes on. Default: log a
    /// warning with `tracing`.
    pub fn on_settle_error(mut self, report: impl FnMut(u64, SettleError) + Send + 'a) -> Self {
        self.on_settle_error = Box::new(report);
        self
    }

    /// Settles the message of a handler that panics with `verdict`, and goes on. Default: the
    /// worker ends, as [`run`](Self::run) describes.
    pub fn on_panic(mut self, verdict: Verdict) -> Self {
        self.on_panic = Some(verdict);
        self
    }

    /// Calls `handler` for each delivery and settles it as the handler decides, until the future
    /// given to [`until`](Self::until) completes. Then closes the consumer, and waits up to the
    /// client's deadline for the remaining confirms.
    ///
    /// The handler may borrow from its surroundings, as in `async |delivery| { … }`. To give it
    /// owned state, clone that for each call: `move |delivery| { let db = db.clone(); async move
    /// { … } }`.
    ///
    /// Not cancel safe: if this future is dropped, the running handlers are dropped and their
    /// messages requeued, which counts as an attempt. Use [`until`](Self::until).
    ///
    /// # Panics
    /// Passes on a handler's panic, unless [`on_panic`](Self::on_panic) is set. First it requeues
    /// that message, releases the waiting ones, and gives the running handlers the client's
    /// deadline to finish. So only the message that caused the panic is charged an attempt.
    ///
    /// # Errors
    /// Returns the error that ended the consumer, such as the deletion of its queue. Running
    /// handlers finish first, and failed settles are still reported.
    // Not `AsyncFn(&Delivery)`: rustc cannot prove such a closure `Send` once it borrows anything,
    // so the worker could not run inside `tokio::spawn`.
    pub async fn run<F: Future<Output = Verdict>>(
        self,
        handler: impl FnMut(Arc<Delivery>) -> F,
    ) -> Result<WorkerSummary, ConsumeError> {
        self.run_handler(handler).await
    }

    /// Like [`run`](Self::run), for a stage of a pipeline. The handler returns a [`Step`], so its
    /// results are published exactly once, together with the ack. The handler itself can still run
    /// several times for one message.
    ///
    /// ```no_run
    /// # use bellwether_client::{Client, HandlerError, Message, Step};
    /// # async fn price(items: &[String]) -> std::io::Result<u64> { Ok(1_240) }
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let worker = client.consumer("orders").start().await?.worker().concurrency(16);
    /// worker
    ///     .run_steps(async |order| {
    ///         let items: Vec<String> = order.decode().map_err(HandlerError::reject)?;
    ///         let cents = price(&items).await?; // An error requeues the order.
    ///         Ok(Step::ack().publish_to_queue("invoices", Message::json(&cents)?))
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// A step that fails goes to [`on_settle_error`](Self::on_settle_error), and the worker goes on.
    /// [`Delivery::finish`] says what becomes of its message.
    ///
    /// # Panics
    /// As for [`run`](Self::run).
    ///
    /// # Errors
    /// As for [`run`](Self::run). It also ends if the cluster does not support steps yet.
    pub async fn run_steps<F: Future<Output = Result<Step, HandlerError>>>(
        self,
        handler: impl FnMut(Arc<Delivery>) -> F,
    ) -> Result<WorkerSummary, ConsumeError> {
        self.run_handler(handler).await
    }

    async fn run_handler<T: Into<Ending>, F: Future<Output = T>>(
        self,
        mut handler: impl FnMut(Arc<Delivery>) -> F,
    ) -> Result<WorkerSummary, ConsumeError> {
        let Worker { mut consumer, concurrency, mut stop, on_settle_error, on_panic, .. } = self;
        let limits = Limits {
            handler: consumer.handler_limit(self.handler_timeout),
            shutdown: CancellationToken::new(),
        };
        let mut cut_off = pin!(async {
            sleep(self.shutdown_timeout.unwrap_or(FOREVER).min(FOREVER)).await;
            limits.shutdown.cancel();
        });
        let mut confirms = Confirms::new(on_settle_error);
        let mut running = FuturesUnordered::new();
        let mut ended = None;
        let mut yielder = Yielder::default();
        if consumer.has_default_prefetch {
            consumer.inbox.start_pacing(u32::try_from(concurrency).unwrap_or(u32::MAX));
        }
        let mut panic = None;
        while panic.is_none() && (ended.is_none() || !running.is_empty()) {
            let has_room = running.len() < concurrency && confirms.pending.len() < UNCONFIRMED_MAX;
            tokio::select! {
                biased;
                Some((delivery, outcome)) = running.next() => {
                    let outcome = match (outcome, on_panic) {
                        (Ending::Panicked(_), Some(verdict)) => Ending::Decided(verdict),
                        (outcome, _) => outcome,
                    };
                    if let Some(cause) = confirms.settle(delivery, outcome) {
                        consumer.inbox.stop();
                        panic = Some(cause);
                    }
                    yielder.between_messages().await;
                }
                () = &mut stop, if ended.is_none() => {
                    consumer.inbox.stop();
                    ended = Some(Ok(()));
                }
                () = &mut cut_off, if ended.is_some() && !limits.shutdown.is_cancelled() => {}
                () = confirms.next(), if !confirms.pending.is_empty() => {
                    if ended.is_none() && let Some(error) = confirms.unsupported.take() {
                        consumer.inbox.stop();
                        ended = Some(Err(CallError::Refused(error).into()));
                    }
                }
                next = consumer.next(), if ended.is_none() && has_room => match next {
                    Some(Ok(delivery)) => {
                        let delivery = Arc::new(delivery);
                        let span = spans::of_handler(&consumer.queue, &delivery);
                        let call = AssertUnwindSafe(|| handler(Arc::clone(&delivery)));
                        let started = span.in_scope(|| catch_unwind(call));
                        running.push(finish_handler(started, span, delivery, &limits));
                    }
                    Some(Err(error)) => ended = Some(Err(error)),
                    None => ended = Some(Ok(())),
                },
            }
            // A handler that never waits must not starve the task that sends the settles.
            tokio::task::coop::consume_budget().await;
        }
        if panic.is_some() {
            let finishing = async {
                while let Some((delivery, outcome)) = running.next().await {
                    confirms.settle(delivery, outcome);
                }
            };
            if tokio::time::timeout(consumer.inbox.timeout(), finishing).await.is_err() {
                tracing::warn!("handlers did not finish in time after another's panic");
            }
        }
        drop(running);
        // Closing resolves every settle within one deadline. Awaiting them first could take one
        // deadline each.
        consumer.close().await;
        while !confirms.pending.is_empty() {
            confirms.next().await;
        }
        if let Some(panic) = panic {
            resume_unwind(panic);
        }
        ended.unwrap_or(Ok(())).map(|()| confirms.summary)
    }
}

/// What ends a handler early.
struct Limits {
    handler: HandlerLimit,
    /// Cancelled when the shutdown's time is over.
    shutdown: CancellationToken,
}

/// How a handler has ended.
enum Ending {
    Decided(Verdict),
    Stepped(Step),
    Failed(HandlerError),
    Panicked(Panic),
    /// The text names the limit.
    TimedOut(String),
}

impl From<Verdict> for Ending {
    fn from(verdict: Verdict) -> Ending {
        Ending::Decided(verdict)
    }
}

impl From<Result<Step, HandlerError>> for Ending {
    fn from(result: Result<Step, HandlerError>) -> Ending {
        result.map_or_else(Ending::Failed, Ending::Stepped)
    }
}

/// Awaits the future that a handler has returned, and records a failure in its span.
async fn finish_handler<T: Into<Ending>>(
    started: Result<impl Future<Output = T>, Panic>,
    span: Span,
    delivery: Arc<Delivery>,
    limits: &Limits,
) -> (Arc<Delivery>, Ending) {
    let ending = match started {
        Ok(handler) => {
            let handler = AssertUnwindSafe(as_own_sender(handler).instrument(span.clone()));
            // Biased, so that a handler which never waits starts no timer.
            tokio::select! {
                biased;
                result = handler.catch_unwind() => result.map_or_else(Ending::Panicked, T::into),
                limit = limits.handler.reached() => {
                    Ending::TimedOut(format!("the handler did not finish within {limit:?}"))
                }
                () = limits.shutdown.cancelled() => {
                    Ending::TimedOut("the handler did not finish before its worker stopped".into())
                }
            }
        }
        Err(panic) => Ending::Panicked(panic),
    };
    match &ending {
        Ending::Decided(Verdict::Ack) | Ending::Stepped(_) => {}
        Ending::Failed(error) => {
            tracing::warn!(offset = delivery.offset(), error = error.reason(), "a handler failed");
            delivery.set_failure_reason(error.reason());
            let kind = if error.is_reject() { "rejected" } else { "requeued" };
            spans::fail(&span, kind, error.reason());
        }
        Ending::Decided(Verdict::Requeue) => {
            spans::fail(&span, "requeued", "the handler requeued the message")
        }
        Ending::Decided(Verdict::Reject) => {
            spans::fail(&span, "rejected", "the handler rejected the message")
        }
        Ending::Panicked(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
            delivery.set_failure_reason(format_args!("the handler panicked: {text}"));
            spans::fail(&span, "panicked", "the handler panicked");
        }
        Ending::TimedOut(why) => {
            tracing::warn!(offset = delivery.offset(), "{why}; requeueing its message");
            delivery.set_failure_reason(why);
            spans::fail(&span, "timed_out", "the handler timed out");
        }
    }
    (delivery, ending)
}

/// The settles that await their confirm, and the counts of those that are resolved.
struct Confirms<'a> {
    /// Oldest first, which is the order in which the leader confirms them.
    pending: VecDeque<(u64, Verdict, Settled)>,
    summary: WorkerSummary,
    on_error: SettleErrorCallback<'a>,
    /// A refusal that only an upgrade ends. Every further message would fail alike.
    unsupported: Option<ErrorBody>,
}

impl<'a> Confirms<'a> {
    fn new(on_error: SettleErrorCallback<'a>) -> Confirms<'a> {
        let summary = WorkerSummary::default();
        Confirms { pending: VecDeque::new(), summary, on_error, unsupported: None }
    }

    /// Returns the handler's panic, if that is how it has ended.
    fn settle(&mut self, delivery: Arc<Delivery>, ending: Ending) -> Option<Panic> {
        let (verdict, panic) = match ending {
            Ending::Decided(verdict) => (verdict, None),
            Ending::Stepped(step) => {
                let settled = delivery.settle_step(&step);
                self.pending.push_back((delivery.offset(), Verdict::Ack, settled));
                return None;
            }
            Ending::Failed(error) if error.is_reject() => (Verdict::Reject, None),
            Ending::Failed(_) => (Verdict::Requeue, None),
            Ending::Panicked(panic) => (Verdict::Requeue, Some(panic)),
            Ending::TimedOut(_) => {
                self.summary.timed_out += 1;
                (Verdict::Requeue, None)
            }
        };
        let settled = delivery.settle(match verdict {
            Verdict::Ack => Settlement::Ack,
            Verdict::Requeue => Settlement::Return,
            Verdict::Reject => Settlement::Reject,
        });
        self.pending.push_back((delivery.offset(), verdict, settled));
        panic
    }

    /// Waits for the outcome of the oldest settle, and records it. Cancel safe.
    async fn next(&mut self) {
        poll_fn(|context| self.poll_oldest(context)).await;
    }

    fn poll_oldest(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some((offset, verdict, settled)) = self.pending.front_mut() else {
            return Poll::Ready(());
        };
        match (ready!(Pin::new(settled).poll(context)), verdict) {
            (Ok(()), Verdict::Ack) => self.summary.acked += 1,
            (Ok(()), Verdict::Requeue) => self.summary.requeued += 1,
            (Ok(()), Verdict::Reject) => self.summary.rejected += 1,
            (Err(error), _) => {
                self.summary.unconfirmed += 1;
                if let SettleError::Refused { code, message } = &error
                    && *code == ErrorCode::UnsupportedVersion
                {
                    self.unsupported = Some(ErrorBody::not_done(*code, message.clone()));
                }
                (self.on_error)(*offset, error);
            }
        }
        self.pending.pop_front();
        Poll::Ready(())
    }
}
