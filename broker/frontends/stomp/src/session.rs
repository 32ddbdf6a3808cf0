//! The loop of a STOMP connection. It handles one frame at a time. While a frame waits, the session
//! reads nothing, but goes on sending messages, receipts and heart-beats.
//!
//! *Invariant:* the socket is read only when every complete frame has been handled, so a client
//! that closes right after its last frame loses nothing.

use std::time::{Duration, Instant};

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::stats::{Risk, ShedOffer};
use bellwether_frontends_common::AtLimit;
use bellwether_stomp::{Command, Decoder, Frame, HeartBeats, Version, encode_error};
use futures::future::{self, FutureExt, TryFutureExt};
use tokio::time::timeout;
use tracing::debug;

use super::receipts::Receipts;
use super::subscription::Style;
use super::subscriptions::Subscriptions;
use super::transactions::Transactions;
use super::{Operation, checked_id};
use bellwether_frontends_common::{Connection, Ending, Event};
use bellwether_frontends_topics::Topics;

/// How long an `ERROR` waits for earlier receipts, and then for the requeue of held messages.
const FAREWELL_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a session ends.
pub(super) enum Stop {
    /// The client's `DISCONNECT` is answered.
    Left,
    /// The socket was closed.
    Disconnected,
    /// The frame that is being handled has failed.
    Rejected(Exception),
    /// Something else has failed, possibly the earlier frame with this receipt.
    Failed(Exception, Option<String>),
}

impl From<Exception> for Stop {
    fn from(error: Exception) -> Stop {
        Stop::Rejected(error)
    }
}

impl From<Ending> for Stop {
    fn from(ending: Ending) -> Stop {
        let code = match ending {
            Ending::Disconnected => return Stop::Disconnected,
            Ending::Silent | Ending::Unavailable(_) | Ending::Closed(_) => {
                ReplyCode::ConnectionForced
            }
            Ending::NotAuthorized(_) => ReplyCode::AccessRefused,
            Ending::Limit(_) => ReplyCode::ResourceError,
        };
        Stop::Failed(Exception::new(code, ending.to_string()), None)
    }
}

pub(super) struct Session {
    pub connection: Connection,
    pub topics: Topics,
    pub subscriptions: Subscriptions,
    pub transactions: Transactions,
    pub receipts: Receipts,
    decoder: Decoder,
    version: Version,
    /// Half of the agreed interval, so that a late heart-beat is still in time.
    beat_after: Option<Duration>,
    /// The receipt of the frame that is being handled.
    receipt: Option<String>,
    /// The operation that the end of the session interrupted. It may yet declare a queue.
    interrupted: Option<Operation>,
}

impl Session {
    pub fn new(
        connection: Connection,
        topics: Topics,
        id: u64,
        (version, beats): (Version, HeartBeats),
    ) -> Session {
        connection.client.inbox_budget.overshoot.grant_first_publishes();
        Session {
            topics,
            subscriptions: Subscriptions::new(Style { version, session: id }, &connection),
            transactions: Transactions::new(&connection),
            receipts: Receipts::default(),
            decoder: Decoder::new(version, connection.config.limits.message_bytes_max as usize),
            version,
            beat_after: beats.from_broker.map(|interval| interval / 2),
            receipt: None,
            interrupted: None,
            connection,
        }
    }

    pub async fn run(mut self: Box<Self>) {
        let stop = loop {
            // Only the future of `turn` is not boxed, so that an idle session stays small.
            let step = match self.decoder.decode(&mut self.connection.socket.input) {
                Ok(Some(frame)) => Box::pin(self.handle(frame)).await,
                Ok(None) => self.turn(true).await,
                Err(error) => Err(error.into()),
            };
            if let Err(stop) = step {
                break stop;
            }
        };
        Box::pin(self.close(stop)).await;
    }

    /// Serves the connection until `operation` has completed.
    pub async fn drive<T: 'static>(&mut self, mut operation: Operation<T>) -> Result<T, Stop> {
        loop {
            let turn = tokio::select! {
                biased;
                result = &mut operation => return Ok(result?),
                turn = self.turn(false) => turn,
            };
            if let Err(stop) = turn {
                self.interrupted = Some(operation.map_ok(drop).boxed());
                return Err(stop);
            }
        }
    }

    /// Serves the connection until `is_done` holds.
    pub async fn until(&mut self, is_done: fn(&mut Session) -> bool) -> Result<(), Stop> {
        while !is_done(self) {
            self.write_pending(false)?;
            if !is_done(self) {
                self.connection.check_departure()?;
                self.wait(false).await?;
            }
        }
        Ok(())
    }

    async fn handle(&mut self, frame: Frame) -> Result<(), Stop> {
        self.receipt = frame.header("receipt").map(checked_id).transpose()?;
        let (command, is_deferred) = (frame.command, frame.header("transaction").is_some());
        let is_told = self.receipt.is_some() || command == Command::Send && is_deferred;
        let commits_sends = command == Command::Commit && self.transactions.has_sends(&frame);
        // A transaction's messages have their memory already, but are routed only now.
        let commit_waits = commits_sends && (!is_told || self.connection.waits_for_routes());
        self.connection.set_at_limit(if is_told { AtLimit::Refuse } else { AtLimit::Wait });
        if (command == Command::Send || commits_sends) && !is_told {
            self.connection.note_risk(Risk::Unconfirmed);
        }
        if command == Command::Send || commit_waits {
            self.until(|this| this.connection.may_publish()).await?;
        }
        match command {
            Command::Send | Command::Ack | Command::Nack if is_deferred => {
                self.transactions.add(frame, &self.connection)?;
            }
            Command::Send => {
                let publish = self.prepare(frame).await?;
                self.publish(&publish);
            }
            Command::Ack | Command::Nack => self.settle(&frame)?,
            Command::Subscribe => Box::pin(self.subscribe(&frame)).await?,
            Command::Unsubscribe => Box::pin(self.unsubscribe(&frame)).await?,
            Command::Begin => self.transactions.begin(&frame)?,
            Command::Commit => Box::pin(self.commit(&frame)).await?,
            Command::Abort => {
                self.connection.count_idle_frame();
                drop(self.transactions.end(&frame)?);
            }
            Command::Disconnect => {
                let release = self.subscriptions.release(&self.connection);
                self.drive(release).await?;
            }
            Command::Connect | Command::Stomp => {
                let text = "the client is already connected";
                return Err(Exception::new(ReplyCode::CommandInvalid, text).into());
            }
        }
        if let Some(receipt) = self.receipt.take() {
            self.receipts.add(receipt);
        }
        if command == Command::Disconnect {
            self.until(|this| this.receipts.is_empty()).await?;
            return Err(Stop::Left);
        }
        self.until(|this| !this.receipts.is_full()).await
    }

    /// A late ack is common after `UNSUBSCRIBE` or a reconnect, and is ignored. A receipt for it
    /// would claim that the message is settled (G3).
    fn settle(&mut self, frame: &Frame) -> Result<(), Exception> {
        let needs_commit = self.receipt.is_some();
        if needs_commit {
            self.subscriptions.check_held(frame)?;
        }
        self.receipts.wait_for(self.subscriptions.settle(frame, needs_commit)?);
        Ok(())
    }

    /// Cancel-safe.
    async fn turn(&mut self, reads: bool) -> Result<(), Stop> {
        self.write_pending(reads)?;
        self.wait(reads).await
    }

    fn write_pending(&mut self, reads: bool) -> Result<(), Stop> {
        let connection = &mut self.connection;
        self.receipts.write(connection, self.version)?;
        self.transactions.check(connection).map_err(|error| Stop::Failed(error, None))?;
        self.subscriptions.advance(connection, reads).map_err(|error| Stop::Failed(error, None))?;
        if self.beat_at().is_some_and(|at| at <= self.connection.now) {
            self.connection.output.extend_from_slice(b"\n");
        }
        Ok(())
    }

    fn beat_at(&self) -> Option<Instant> {
        let Connection { socket, output, .. } = &self.connection;
        let after = self.beat_after.filter(|_| output.is_empty() && !socket.is_broken)?;
        Some(socket.wrote_at + after)
    }

    async fn wait(&mut self, reads: bool) -> Result<(), Stop> {
        let wake_at = self.beat_at().into_iter().chain(self.subscriptions.check_at()).min();
        let event = tokio::select! {
            biased;
            () = self.receipts.settled() => Event::Progress,
            event = self.connection.wait(reads, wake_at) => event?,
            () = self.subscriptions.feeds.arrived.notified() => Event::Progress,
        };
        match event {
            Event::Progress => {}
            Event::RightsChanged => {
                let checked = self.subscriptions.check_permissions(&self.connection.client);
                checked.map_err(|error| Stop::Failed(error, None))?;
            }
            Event::Shed(offer) => {
                // The session stops reading while a frame waits, which may be declaring a queue.
                let consumed = self.subscriptions.consumed_queues();
                if offer.answer(!reads || self.connection.client.keeps_a_queue_alive(consumed)) {
                    return Err(Ending::Closed(ShedOffer::REASON.to_owned()).into());
                }
            }
            Event::Inspect(kind, reply) => {
                let _caller_gone = reply.send(self.subscriptions.inspect(&self.connection, kind));
            }
        }
        Ok(())
    }

    async fn close(mut self: Box<Self>, stop: Stop) {
        self.connection.socket.is_broken |= matches!(stop, Stop::Disconnected);
        self.transactions = Transactions::new(&self.connection);
        let release = self.subscriptions.release(&self.connection).shared();
        let failure = match stop {
            Stop::Left | Stop::Disconnected => None,
            Stop::Rejected(error) => Some(self.after_earlier_receipts(error).await),
            Stop::Failed(error, receipt) => Some((error, receipt)),
        };
        if let Some((error, receipt)) = failure {
            self.connection.log_failure(&error.reply_text());
            // The client may reconnect at once, and later messages must not overtake these (G5).
            if timeout(FAREWELL_TIMEOUT, release.clone()).await.is_err() {
                debug!("a STOMP connection closes before its messages are requeued");
            }
            encode_error(&mut self.connection.output, self.version, &error, receipt.as_deref());
        }
        let interrupted = self.interrupted.take().unwrap_or_else(|| future::ok(()).boxed());
        let ((), released, finished) =
            tokio::join!(self.connection.hang_up(), release, interrupted);
        if let Err(error) = released.and(finished) {
            debug!(reason = ?error.text, "the last work of a STOMP connection failed");
        }
        self.connection.close().await;
    }

    /// Returns the first error in the order of the frames, and its frame's receipt.
    async fn after_earlier_receipts(&mut self, error: Exception) -> (Exception, Option<String>) {
        let answered = timeout(FAREWELL_TIMEOUT, self.until(|this| this.receipts.is_empty())).await;
        match answered {
            Ok(Err(Stop::Failed(earlier, receipt @ Some(_)))) => (earlier, receipt),
            Ok(_) | Err(_) => (error, self.receipt.take()),
        }
    }
}
