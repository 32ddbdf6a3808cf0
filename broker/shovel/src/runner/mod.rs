//! The runner: connects a link's two ends, and replaces either one when it fails.
//!
//! The source stays connected while the target is down, and is not dialled before the target is up.
//! An outage of the target therefore requeues nothing.

mod progress;
mod pump;

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::AmqpError;
use crate::dial::Context;
use crate::ledger::Ledger;
use crate::source::Source;
use crate::stall::Stall;
use crate::target::Target;
use crate::window::Window;
use crate::{Host, Kind, Link, Monitor, State, StoreError, Uri};

/// The first pause after a failure. It doubles up to the link's reconnect delay.
const PAUSE_MIN: Duration = Duration::from_millis(50);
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
    cx: Context<'a>,
    monitor: &'a Monitor,
    source: Option<Source>,
    target: Option<Target>,
    /// The number of times that the source has failed, which selects its next address.
    source_failures: usize,
    /// The same for the target.
    target_failures: usize,
    window: Window,
    stall: Stall,
    pause: Duration,
    ledger: Ledger,
    is_stopping: bool,
}

/// Runs a link until it has finished or `stop` is cancelled. Dropping the future loses no message
/// of a link that waits for confirms.
pub async fn run(
    link: &Link,
    host: &dyn Host,
    monitor: &Monitor,
    stop: &CancellationToken,
) -> Ended {
    let mut runner = Runner {
        cx: Context::new(link, host),
        monitor,
        source: None,
        target: None,
        source_failures: 0,
        target_failures: 0,
        window: Window::default(),
        stall: Stall::default(),
        pause: PAUSE_MIN,
        ledger: Ledger::default(),
        is_stopping: false,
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
            let began = Instant::now();
            let Err(failure) = self.connect_and_pump().await else { continue };
            if began.elapsed() >= STABLE_AFTER {
                self.pause = PAUSE_MIN;
            }
            let is_transient = self.fail(failure);
            let delay = self.cx.link.reconnect_delay;
            if delay.is_zero() {
                self.close().await;
                return std::future::pending().await;
            }
            let pause = if is_transient { self.pause.min(delay) } else { delay };
            self.pause = pause.saturating_mul(2);
            if let Err(failure) = keep_alive(&mut self.source, &mut self.target, sleep(pause)).await
            {
                self.fail(failure);
            }
        }
    }

    async fn connect_and_pump(&mut self) -> Result<(), Failure> {
        let (from, to) = self.choose_addresses();
        if self.target.is_none() {
            let opened = keep_alive(&mut self.source, &mut None, Target::open(&self.cx, &to)).await;
            self.target = Some(opened?.map_err(Failure::Target)?);
        }
        if self.source.is_none() && self.window.is_empty() {
            let is_native = self.target.as_ref().is_some_and(|target| target.is_native);
            let opening = Source::open(&self.cx, &from, &to, is_native);
            let opened = keep_alive(&mut None, &mut self.target, opening).await;
            let mut source = opened?.map_err(Failure::Source)?;
            self.resume(&mut source).await?;
            self.source = Some(source);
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

    /// Gives up the end that has failed. Returns whether a quick retry may help.
    fn fail(&mut self, failure: Failure) -> bool {
        // Confirms that came before the failure count.
        self.settle_unless_counted();
        let (state, is_transient) = match failure {
            Failure::Source(error) => {
                self.drop_source();
                (State::Failed(error.at("source")), error.is_transient())
            }
            Failure::Target(error) => {
                let is_refusal =
                    matches!(error, AmqpError::ChannelClosed { .. }) && !self.window.is_empty();
                self.drop_target();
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
        self.monitor.enter(self.cx.link, state);
        is_transient
    }

    fn drop_both(&mut self) {
        self.drop_source();
        self.drop_target();
        self.window = Window::default();
    }

    fn drop_source(&mut self) {
        if let Some(source) = self.source.take() {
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
        self.monitor.edit().pending = 0;
    }
}

/// Waits for `work`, and meanwhile sends the heartbeats of the end that is still connected.
async fn keep_alive<T>(
    source: &mut Option<Source>,
    target: &mut Option<Target>,
    work: impl Future<Output = T>,
) -> Result<T, Failure> {
    match (source, target) {
        (Some(source), _) => source.connection.while_alive(work).await.map_err(Failure::Source),
        (None, Some(target)) => target.connection.while_alive(work).await.map_err(Failure::Target),
        (None, None) => Ok(work.await),
    }
}
