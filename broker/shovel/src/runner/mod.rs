//! The runner: connects a link's two ends, and replaces either one when it fails.
//!
//! The source stays connected while the target is down, and is not dialled before the target is up.
//! An outage of the target therefore requeues nothing.

mod memory;
mod progress;
mod pump;

use std::time::Duration;

use bellwether_amqp::ReplyCode;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::memory::Memory;
use crate::client::AmqpError;
use crate::dial::Context;
use crate::ledger::Ledger;
use crate::prefetch::{FAILED_DELIVERIES_MAX, Prefetch};
use crate::source::Source;
use crate::stall::Stall;
use crate::target::Target;
use crate::window::Window;
use crate::{Host, Kind, Link, Monitor, State, StoreError, Uri};

/// The first pause after a failure. It doubles up to the link's reconnect delay.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The longest pause after a target has closed the connection only to make the link wait.
const POSTPONED_PAUSE_MAX: Duration = Duration::from_secs(5);
/// After this long without a failure, the pauses start afresh.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// How long a link that stops goes on with the messages that it has.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why [`run`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    Stopped,
    /// A shovel has moved the messages after which it is to be deleted.
    Finished,
}

enum Failure {
    Source(AmqpError),
    Target(AmqpError),
    /// See [`crate::target::Notice::Stale`].
    Stale(String),
    Store(StoreError),
}

/// *Invariant:* while there is a source, the window holds only its deliveries.
struct Runner<'a> {
    cx: &'a Context<'a>,
    monitor: &'a Monitor,
    source: Option<Source>,
    target: Option<Target>,
    /// The number of times that the source has failed, which selects its next address.
    source_failures: usize,
    /// The number of times that the target has failed, which selects its next address.
    target_failures: usize,
    window: Window,
    prefetch: Prefetch,
    memory: Memory,
    stall: Stall,
    pause: Duration,
    ledger: Ledger,
    is_stopping: bool,
    /// Whether the messages in the window stay in their virtual host.
    is_redrive: bool,
}

/// Runs a link until it has finished or `stop` is cancelled. Dropping the future loses no message
/// of a link that waits for confirms.
pub async fn run(
    link: &Link,
    host: &dyn Host,
    monitor: &Monitor,
    stop: &CancellationToken,
) -> Ended {
    let cx = &Context::new(link, host);
    let mut runner = Runner {
        cx,
        monitor,
        source: None,
        target: None,
        source_failures: 0,
        target_failures: 0,
        window: Window::default(),
        prefetch: Prefetch::default(),
        memory: Memory::default(),
        stall: Stall::default(),
        pause: PAUSE_MIN,
        ledger: Ledger::default(),
        is_stopping: false,
        is_redrive: false,
    };
    stop.run_until_cancelled(runner.keep_running()).await;
    runner.is_stopping = true;
    if !matches!(timeout(DRAIN_TIMEOUT, runner.pump()).await, Ok(Ok(()))) {
        tracing::debug!("a link stops with unconfirmed messages");
    }
    runner.close().await;
    if runner.ledger.progress.remaining == Some(0) { Ended::Finished } else { Ended::Stopped }
}

impl Runner<'_> {
    async fn keep_running(&mut self) {
        while self.ledger.progress.remaining != Some(0) {
            if self.prefetch.is_exhausted() {
                self.close().await;
                return std::future::pending().await;
            }
            let began = Instant::now();
            let Err(failure) = self.connect_and_pump().await else { continue };
            if began.elapsed() >= STABLE_AFTER {
                self.pause = PAUSE_MIN;
            }
            let is_postponed = self.is_postponed(&failure);
            let is_transient = self.fail(failure) || is_postponed;
            let delay =
                if is_postponed { POSTPONED_PAUSE_MAX } else { self.cx.link.reconnect_delay };
            if delay.is_zero() {
                self.close().await;
                return std::future::pending().await;
            }
            let pause = if is_transient { self.pause.min(delay) } else { delay };
            self.pause = pause.saturating_mul(2);
            if let Err(failure) = self.wait_for(sleep(pause)).await {
                self.fail(failure);
            }
        }
    }

    async fn connect_and_pump(&mut self) -> Result<(), Failure> {
        let (from, to) = self.choose_addresses();
        if self.target.is_none() {
            let opened = self.wait_for(Target::open(self.cx, &to)).await;
            self.target = Some(opened?.map_err(Failure::Target)?);
        }
        if self.source.is_none() && self.window.is_empty() {
            let is_native = self.target.as_ref().is_some_and(|target| target.is_native);
            let targets_bellwether = self.target.as_ref().is_some_and(Target::is_bellwether);
            let opening = Source::open(self.cx, &from, &to, targets_bellwether);
            let opened = keep_alive(&mut self.target, opening).await;
            let mut source = opened?.map_err(Failure::Source)?;
            self.resume(&mut source).await?;
            source.adapt(self.cx, is_native);
            self.source = Some(source);
        }
        if let (Some(source), Some(target)) = (&self.source, &self.target) {
            let link = self.cx.link;
            let [from, to] =
                [&from, &to].map(|uri| uri.virtual_host().unwrap_or(&link.virtual_host));
            self.is_redrive = matches!(link.kind, Kind::Shovel(_))
                && from == to
                && source.connection.server.cluster_name()
                    == target.connection.server.cluster_name();
        }
        if let Some(target) = &mut self.target {
            target.name_source(self.is_redrive);
        }
        self.pump().await
    }

    fn choose_addresses(&self) -> (Uri, Uri) {
        let link = self.cx.link;
        let from = link.source[self.source_failures % link.source.len()].clone();
        let to = match &link.kind {
            Kind::Shovel(shovel) => {
                shovel.target[self.target_failures % shovel.target.len()].clone()
            }
            Kind::Exchange(_) | Kind::Queue(_) => Uri::default(),
        };
        let mut status = self.monitor.edit();
        status.source_uri = from.to_string();
        status.target_uri = to.to_string();
        (from, to)
    }

    /// Whether the target works, and only needs a new connection: its queue must be declared again,
    /// or it has no memory for the messages that wait for a full queue.
    fn is_postponed(&self, failure: &Failure) -> bool {
        let (Failure::Target(error), Some(target)) = (failure, &self.target) else { return false };
        let lacks_memory = matches!(error, AmqpError::ConnectionClosed { code, .. } if *code == ReplyCode::ResourceError.number());
        (target.is_native && lacks_memory) || (target.is_checking_queue && error.is_missing_queue())
    }

    /// Gives up the end that has failed. Returns whether a quick retry may help.
    fn fail(&mut self, failure: Failure) -> bool {
        // Confirms that came before the failure count.
        self.settle_unless_counted();
        let is_postponed = self.is_postponed(&failure);
        let (mut state, is_transient) = match failure {
            Failure::Source(error) => {
                self.drop_source(matches!(error, AmqpError::Protocol(_)));
                (State::Failed(error.at("source")), error.is_transient())
            }
            Failure::Target(error) => {
                let is_refusal = (is_postponed || matches!(error, AmqpError::ChannelClosed { .. }))
                    && !self.window.is_empty();
                self.drop_target();
                if is_postponed && error.is_missing_queue() {
                    self.window.lift_limit();
                }
                let reason = error.at("target");
                let state = if is_refusal {
                    self.stall.reason = Some(reason.clone());
                    State::Blocked(reason)
                } else {
                    self.stall.reason = None;
                    State::Failed(reason)
                };
                (state, error.is_transient())
            }
            Failure::Stale(reason) => {
                self.drop_both();
                (State::Failed(reason), true)
            }
            Failure::Store(error) => {
                self.drop_both();
                self.ledger = Ledger::default();
                (State::Failed(error.to_string()), true)
            }
        };
        if self.prefetch.is_exhausted()
            && let State::Failed(reason) = &mut state
        {
            *reason = format!(
                "it has failed {FAILED_DELIVERIES_MAX} times on the same message, and takes no more \
                 so that the source's delivery limit drops none; fix the cause and restart the \
                 link. The last failure: {reason}"
            );
        }
        self.monitor.enter(self.cx.link, state);
        is_transient
    }

    fn drop_both(&mut self) {
        let was_unreadable = false;
        self.drop_source(was_unreadable);
        self.drop_target();
        self.window = Window::default();
    }

    /// Input that `was_unreadable` may have been a delivery.
    fn drop_source(&mut self, was_unreadable: bool) {
        if let Some(mut source) = self.source.take() {
            let has_more = was_unreadable || source.connection.is_receiving();
            let held = source.intake.unacked() + u64::from(has_more);
            source.release_acks();
            if source.was_cancelled {
                self.ledger.forget_stream();
            }
            if source.counts_deliveries() {
                self.prefetch.lost(held, source.intake.acked() > 0);
            }

            if source.marker_check.is_some() {
                self.window = Window::default();
            }
            source.connection.abandon();
        }
        self.source_failures += 1;
    }

    fn drop_target(&mut self) {
        if let Some(target) = self.target.take() {
            target.connection.abandon();
            self.window.lose_target();
        }
        self.target_failures += 1;
    }

    /// Closes the target first, so that it stores nothing that the source has taken back.
    async fn close(&mut self) {
        if !matches!(timeout(CLOSE_TIMEOUT, self.checkpoint()).await, Ok(Ok(()))) {
            tracing::debug!("a shovel stops without storing its last progress");
        }
        self.monitor.edit().has_returned_messages |=
            !self.window.is_empty() || self.memory.is_short;
        if self.ledger.progress.remaining.is_some() {
            // The stored count does not cover these messages, so none of them may be acked.
            self.window = Window::default();
        }
        if let Some(target) = self.target.take() {
            target.connection.close().await;
        }
        if let Some(mut source) = self.source.take() {
            let closed = timeout(CLOSE_TIMEOUT, source.close_channel(&self.window)).await;
            if !matches!(closed, Ok(Ok(()))) {
                tracing::info!("the source did not confirm a link's last acks");
            }
            source.connection.close().await;
        }
        self.window = Window::default();
        self.update_memory();
        self.monitor.edit().pending = 0;
    }
}

/// Waits for `work`, and meanwhile sends the target's heartbeats.
async fn keep_alive<T>(
    target: &mut Option<Target>,
    work: impl Future<Output = T>,
) -> Result<T, Failure> {
    match target {
        Some(target) => target.connection.while_alive(work).await.map_err(Failure::Target),
        None => Ok(work.await),
    }
}
