//! The end of a connection. Whatever the cause, the publishes that were received are still stored,
//! unacknowledged messages are requeued, and exclusive queues are deleted.

use std::future::poll_fn;
use std::time::Duration;

use bellwether_amqp::{Exception, Frame, Method, ReplyCode, decode_frame};
use bellwether_shard::publish::RETRY_TIMEOUT;
use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt, join_all};
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout, timeout_at};

use super::Connection;
use crate::failure::Failure;
use bellwether_frontends_common::socket::Transfer;

/// How long a client may take to read the last frames, and to answer `connection.close`.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a client may take to close its socket after `connection.close-ok`.
const LINGER: Duration = Duration::from_secs(1);
/// How long `connection.close` waits for the requeue of the connection's messages.
const REQUEUE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a broker that is stopping or isolated goes on with a closed connection's work.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a connection ends.
pub(super) enum Ending {
    /// The client sent `connection.close`.
    Requested,
    /// The socket was closed.
    Disconnected,
    /// The broker closes the connection.
    Failed(Failure),
}

impl From<Failure> for Ending {
    fn from(failure: Failure) -> Ending {
        Ending::Failed(failure)
    }
}

impl From<Exception> for Ending {
    fn from(exception: Exception) -> Ending {
        Ending::Failed(exception.into())
    }
}

impl Connection {
    pub(super) async fn close(mut self: Box<Self>, ending: Ending) {
        self.cx.delivers = false;
        self.cx.client.inbox_budget.overshoot.grant_last_publishes();
        self.pump_publishes(Vec::new());
        let mut releases = FuturesUnordered::new();
        if let Ending::Failed(failure) = &ending {
            self.cx.client.service.connection_failed(&failure.exception, &self.cx.client);
            if timeout(REQUEUE_TIMEOUT, self.requeue_early(&mut releases)).await.is_err() {
                tracing::debug!("an AMQP connection closes before its messages are requeued");
            }
            failure.connection_close().encode(0, &mut self.cx.output);
            let client = self.cx.client.clone();
            // A stopping broker may not wait for the client's answer. The exclusive queues would
            // then end with its session, and no event would report that.
            let early_deletes = async {
                if client.service.is_shutting_down() {
                    client.delete_owned_queues().await;
                }
            };
            tokio::join!(self.say_goodbye(CLOSE_TIMEOUT), early_deletes);
        }
        self.socket.is_broken |= !matches!(ending, Ending::Requested);
        if self.socket.is_broken {
            self.cx.free_output();
        }
        // The remaining work may wait for memory.
        self.socket.shrink();
        self.account_input();
        let closing = self.cx.client.service.closing();
        let client = self.cx.client.clone();
        let give_up = async {
            closing.cancelled().await;
            client.service.wait_past_fanouts(SHUTDOWN_TIMEOUT).await;
        };
        tokio::select! {
            _ = futures::future::join(self.finish_work(), releases.count()) => {}
            () = give_up => {}
        }
        client.delete_owned_queues().await;
        self.report_unconfirmed();
        if matches!(ending, Ending::Requested) {
            // `close-ok` tells the client that everything it sent has taken effect (G11).
            let last = match &self.late_failure {
                Some(failure) => failure.connection_close(),
                None => Method::ConnectionCloseOk,
            };
            last.encode(0, &mut self.cx.output);
            // Some clients report an error if the socket closes before they have closed it.
            self.say_goodbye(LINGER).await;
        }
    }

    /// Counts and logs the publishes whose outcome is unknown, and keeps a failure for the client.
    fn report_unconfirmed(&mut self) {
        let unconfirmed = self.cx.outbound.unconfirmed_messages();
        if unconfirmed > 0 {
            self.cx.client.service.metrics.unknown_messages.add(unconfirmed);
            tracing::warn!(
                messages = unconfirmed,
                user = self.cx.login,
                "an AMQP connection ended with publishes that no queue has confirmed; they may not be stored"
            );
        }
        if unconfirmed > 0 || self.cx.backlog_bytes > 0 {
            let text = "the connection closed before all its publishes were confirmed";
            self.late_failure.get_or_insert(Exception::new(ReplyCode::InternalError, text).into());
        }
    }

    /// Requeues what the idle channels hold. The client may reconnect as soon as it reads
    /// `connection.close`, and later messages must not overtake these (guarantee G5). If this is
    /// cancelled, the caller must finish `releases`.
    async fn requeue_early(&mut self, releases: &mut FuturesUnordered<BoxFuture<'static, ()>>) {
        let service = &self.cx.client.service;
        let consumed = self.channels.values().flat_map(|channel| channel.consumed_queues());
        // The client should move to another broker without delay.
        if service.is_isolated() || service.check_leaders_reachable(consumed).is_err() {
            return;
        }
        // Only a delivery that was written counts as requeued.
        while !self.cx.unwritten.is_empty() {
            poll_fn(|task| self.socket.poll_transfer(task, &mut self.cx.output, false)).await;
            if self.socket.is_broken {
                return;
            }
            self.cx.unwritten.advance(self.socket.written);
        }
        // The backlog of a busy channel may hold acks.
        let idle = self.channels.values_mut().filter(|channel| channel.is_idle());
        releases.extend(idle.map(|channel| channel.release(&self.cx).boxed()));
        releases.count().await;
    }

    /// Writes the last frames, waits for the client to answer or close, and closes the socket.
    async fn say_goodbye(&mut self, limit: Duration) {
        if timeout(limit, self.wait_for_close_ok()).await.is_err() {
            tracing::trace!("an AMQP client left its closed connection open");
        }
        self.socket.close(&mut self.cx.output, LINGER).await;
    }

    /// Writes the output, and discards the input up to the client's `connection.close-ok`.
    async fn wait_for_close_ok(&mut self) {
        loop {
            match decode_frame(&mut self.socket.input, self.cx.frame_max) {
                Ok(Some(Frame::Method { channel: 0, payload })) => match Method::decode(payload) {
                    Ok(Method::ConnectionCloseOk) => return,
                    Ok(Method::ConnectionClose { .. }) => {
                        Method::ConnectionCloseOk.encode(0, &mut self.cx.output)
                    }
                    Ok(_) | Err(_) => {}
                },
                Ok(Some(_)) => {}
                incomplete @ (Ok(None) | Err(_)) => {
                    if incomplete.is_err() {
                        self.socket.input.clear();
                    }
                    let transfer =
                        poll_fn(|task| self.socket.poll_transfer(task, &mut self.cx.output, true));
                    if let Transfer::Ended = transfer.await {
                        return;
                    }
                }
            }
        }
    }

    /// Handles the frames that were received, ends the consumers, and waits for the publishes.
    async fn finish_work(&mut self) {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        self.touched.extend(self.channels.keys());
        let is_finished =
            self.run_until(deadline, |this| this.channels.values().all(|one| one.is_idle())).await;
        if !is_finished {
            tracing::debug!("an AMQP connection ended with methods that had not finished");
        }
        if self.socket.is_broken {
            self.cx.unwritten.advance(self.socket.written);
            for channel in self.channels.values_mut() {
                channel.forget_unwritten(&self.cx);
            }
        }
        let releases: Vec<_> =
            self.channels.values_mut().map(|one| one.release(&self.cx)).collect();
        // What a link has not had confirmed stays at its source.
        let stored = self.run_until(deadline, |this| {
            this.cx.outbound.bytes() == 0 || this.cx.outbound.serves_link()
        });
        tokio::join!(join_all(releases), stored);
        // A declaration that is still running may add an exclusive queue.
        while self.cx.operations.next().await.is_some() {}
    }

    /// Runs the loop without reading. Returns whether `is_done` held before the deadline.
    async fn run_until(
        &mut self,
        deadline: Instant,
        is_done: impl Fn(&Connection) -> bool,
    ) -> bool {
        loop {
            // Each failure closes one channel, so this ends.
            while let Err(failure) = self.advance_work() {
                self.late_failure.get_or_insert(failure);
                self.touched.extend(self.channels.keys());
            }
            if is_done(self) {
                return true;
            }
            self.cx.health.set_next_check(deadline.into_std());
            match timeout_at(deadline, self.wait(false)).await {
                Ok(Err(Ending::Failed(failure))) => {
                    self.late_failure.get_or_insert(failure);
                }
                Ok(Ok(()) | Err(Ending::Requested | Ending::Disconnected))
                    if Instant::now() < deadline => {}
                Ok(_) | Err(_) => return false,
            }
        }
    }
}
