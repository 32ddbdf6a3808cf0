//! The loop of an AMQP 1.0 connection. Each turn handles all frames that have arrived, and then
//! writes the outcomes, credit and deliveries of all links together.
//!
//! *Invariant:* the socket is read only when every complete frame has been handled, so a client
//! that closes right after its last message loses nothing.

use std::time::{Duration, Instant};

use bellwether_amqp10::condition::{
    CONNECTION_FORCED, FRAMING_ERROR, RESOURCE_LIMIT_EXCEEDED, UNAUTHORIZED_ACCESS,
};
use bellwether_amqp10::{Close, Error, Frame, Performative, decode_frame, encode_heartbeat};
use bellwether_cluster::stats::ShedOffer;
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use tokio::time::timeout;
use tracing::debug;

use super::FRAME_BYTES_MAX;
use super::context::Context;
use super::farewell::FAREWELL_TIMEOUT;
use super::gauges::Gauges;
use super::inspect::inspect;
use super::sessions::Sessions;
use bellwether_frontends_common::partial_frame::PartialFrame;
use bellwether_frontends_common::{Ending, Event};

/// How long a `close` with an error waits for the last outcomes and requeues.
const FAILURE_TIMEOUT: Duration = Duration::from_millis(500);
/// The messages of the largest size that a client may be in the middle of sending.
const PARTIAL_MESSAGES_MAX: u64 = 4;

pub(super) struct Connection {
    cx: Context,
    sessions: Sessions,
    /// A frame that must wait, with its channel. No later frame is handled before it.
    postponed: Option<Box<(u16, Performative)>>,
    partial_memory: PartialFrame,
    waiting_memory: MemoryCharge,
    gauges: Gauges,
    /// Half of the client's idle timeout, so that a late heartbeat is still in time.
    beat_after: Option<Duration>,
}

/// Why a connection ends.
enum Stop {
    /// The client has sent `close`.
    Left,
    Disconnected,
    Failed(Error),
}

impl Connection {
    pub fn new(cx: Context, beat_after: Option<Duration>) -> Connection {
        let metrics = &cx.connection.client.service.metrics;
        Connection {
            sessions: Sessions::new(cx.connection.now),
            postponed: None,
            gauges: Gauges::new(metrics),
            partial_memory: PartialFrame::new(
                metrics,
                cx.connection.uploader(),
                &cx.connection.config,
            ),
            waiting_memory: MemoryCharge::new(metrics, Pool::Connections, 0),
            beat_after,
            cx,
        }
    }

    pub async fn run(mut self: Box<Self>) {
        // Only the future of `turn` is not boxed, so that an idle connection stays small.
        let stop = loop {
            if let Err(stop) = self.turn().await {
                break stop;
            }
        };
        Box::pin(self.close(stop)).await;
    }

    async fn turn(&mut self) -> Result<(), Stop> {
        self.handle_input()?;
        self.sessions.advance(&mut self.cx)?;
        let sessions = self.sessions.numbered().len() as u64;
        self.gauges.set(sessions, self.cx.senders.get(), self.cx.receivers.get());
        if !self.cx.renewals.is_empty() {
            return Box::pin(self.renew_tokens()).await;
        }
        if self.postponed.is_some() {
            self.cx.connection.check_departure()?;
        }
        if let Some((channel, performative)) = self.postponed.as_deref()
            && !self.sessions.must_postpone(*channel, performative, &mut self.cx)
        {
            return Ok(());
        }
        let now = self.cx.connection.now;
        if self.beat_at().is_some_and(|at| at <= now) {
            encode_heartbeat(&mut self.cx.connection.output);
        }
        let has_memory = self.account_messages()?;
        let reads = has_memory && self.postponed.is_none();
        let memory_check_at = (!has_memory).then(|| self.cx.connection.memory_check_at());
        let timers = [self.beat_at(), self.sessions.check_at(&self.cx), memory_check_at];
        let event = self.cx.connection.wait(reads, timers.into_iter().flatten().min()).await?;
        if !reads {
            self.partial_memory.restart();
            self.sessions.note_reading_paused(self.cx.connection.now);
        }
        self.handle_event(event)
    }

    fn handle_input(&mut self) -> Result<(), Stop> {
        let mut requests = 0;
        while let Some((channel, performative)) = self.next_frame()? {
            let is_close = matches!(performative, Performative::Close(_));
            if is_close {
                // The client discards deliveries from now on, even if its `close` must wait.
                self.sessions.release_consumers(&mut self.cx);
            }
            if self.sessions.must_postpone(channel, &performative, &mut self.cx) {
                self.postponed = Some(Box::new((channel, performative)));
                break;
            }
            if is_close {
                return Err(Stop::Left);
            }
            if is_ping(&performative) {
                self.cx.connection.count_idle_frame();
            } else if is_request(&performative) {
                requests += 1;
            }
            self.sessions.handle(channel, performative, &mut self.cx)?;
            if self.cx.partial_bytes.get() < self.partial_memory.bytes() {
                self.partial_memory.finish();
            }
        }
        self.cx.connection.count_answered_requests(requests);
        Ok(())
    }

    fn next_frame(&mut self) -> Result<Option<(u16, Performative)>, Error> {
        if let Some(frame) = self.postponed.take() {
            return Ok(Some(*frame));
        }
        loop {
            match decode_frame(&mut self.cx.connection.socket.input, FRAME_BYTES_MAX)? {
                None => return Ok(None),
                Some(Frame::Amqp { channel, performative }) => {
                    return Ok(Some((channel, performative)));
                }
                Some(Frame::Heartbeat) => self.cx.connection.count_idle_frame(),
                Some(Frame::Sasl(_)) => {
                    return Err(Error::new(FRAMING_ERROR, "a SASL frame arrived after the login"));
                }
            }
        }
    }

    /// Charges the messages that links hold. Returns whether there is memory to read more.
    fn account_messages(&mut self) -> Result<bool, Ending> {
        let Context { connection, partial_bytes, waiting_bytes, .. } = &self.cx;
        let limits = &connection.config.limits;
        let partial = partial_bytes.get();
        let partial_max = PARTIAL_MESSAGES_MAX * self.cx.payload_bytes_max();
        if partial > partial_max {
            let text = format!("incomplete messages exceed {partial_max} bytes; interleave fewer");
            return Err(Ending::Limit(text));
        }
        // Messages that are well under way would keep the memory that they wait for.
        self.partial_memory.waits = partial <= 3 * FRAME_BYTES_MAX as u64;
        let updated = self.partial_memory.update(partial);
        let has_memory = updated.map_err(|text| Ending::Limit(text.to_owned()))?;
        let paced = self.partial_memory.check_pace(connection.socket.received);
        paced.map_err(|text| Ending::Limit(text.to_owned()))?;
        let small_partial = partial - self.partial_memory.bytes();
        self.waiting_memory.set(waiting_bytes.get() + small_partial);
        Ok(has_memory && waiting_bytes.get() < limits.producer_credit_bytes)
    }

    fn beat_at(&self) -> Option<Instant> {
        let connection = &self.cx.connection;
        let is_idle = connection.output.is_empty() && !connection.socket.is_broken;
        Some(connection.socket.wrote_at + self.beat_after.filter(|_| is_idle)?)
    }

    fn handle_event(&mut self, event: Event) -> Result<(), Stop> {
        match event {
            Event::Progress => {}
            Event::RightsChanged => self.sessions.check_permissions(&mut self.cx),
            Event::Shed(offer) => {
                let is_busy = self.sessions.links().any(|link| link.is_busy());
                let consumed = self.sessions.consumed_queues();
                if offer.answer(is_busy || self.cx.connection.client.keeps_a_queue_alive(consumed))
                {
                    return Err(Ending::Closed(ShedOffer::REASON.to_owned()).into());
                }
            }
            Event::Inspect(kind, reply) => {
                let _caller_gone = reply.send(inspect(&self.sessions, &self.cx.connection, kind));
            }
        }
        Ok(())
    }

    /// A token that is refused closes the connection, as over AMQP 0-9-1.
    async fn renew_tokens(&mut self) -> Result<(), Stop> {
        for (slot, request) in std::mem::take(&mut self.cx.renewals) {
            let token = String::from_utf8_lossy(request.token().unwrap_or_default());
            let event = self.cx.connection.renew_login(&token).await?;
            self.handle_event(event)?;
            self.sessions.respond(slot, &request.answer(Ok(())), &mut self.cx);
        }
        Ok(())
    }

    async fn close(self: Box<Self>, stop: Stop) {
        let Connection { mut cx, mut sessions, .. } = *self;
        cx.connection.socket.is_broken |= matches!(stop, Stop::Disconnected);
        let (wait_max, error) = match stop {
            Stop::Left => (FAREWELL_TIMEOUT, None),
            Stop::Disconnected => (Duration::ZERO, None),
            Stop::Failed(error) => {
                cx.connection.log_failure(&error.to_string());
                (FAILURE_TIMEOUT, Some(error))
            }
        };
        sessions.release_all_but_publishers(&mut cx);
        cx.cleanups.close();
        let last_work = async {
            sessions.publish_waiting(&mut cx).await;
            cx.connection.finish_publishes().await;
            cx.cleanups.wait().await;
        };
        let is_done = timeout(wait_max, last_work).await.is_ok();
        if !is_done {
            debug!("an AMQP 1.0 connection closes before its last work is done");
        } else if error.is_none() {
            // The client may declare these names again as soon as it has the answer.
            cx.connection.client.delete_owned_queues().await;
        }
        sessions.write_last_outcomes(&mut cx);
        Close { error }.encode(0, &mut cx.connection.output);
        cx.connection.hang_up().await;
        let closing = cx.connection.client.service.closing();
        closing.run_until_cancelled(sessions.publish_waiting(&mut cx)).await;
        // A cleanup may be waiting for the declaration of an exclusive queue.
        cx.cleanups.wait().await;
        cx.connection.close().await;
    }
}

/// Whether the frame asks for an echo and grants no credit.
fn is_ping(performative: &Performative) -> bool {
    let Performative::Flow(flow) = performative else { return false };
    flow.echo && (flow.handle.is_none() || flow.link_credit.unwrap_or(0) == 0)
}

/// Whether the broker answers the frame without a queue or a disk that would slow a flood down.
fn is_request(performative: &Performative) -> bool {
    matches!(performative, Performative::Begin(_) | Performative::Attach(_))
        || matches!(performative, Performative::Flow(flow) if flow.echo || flow.drain)
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

impl From<Ending> for Stop {
    fn from(ending: Ending) -> Stop {
        let condition = match ending {
            Ending::Disconnected => return Stop::Disconnected,
            // RabbitMQ's clients look for these words.
            Ending::Closed(_) => {
                return Error::new(CONNECTION_FORCED, format!("Connection forced: {ending}"))
                    .into();
            }
            Ending::Unavailable(_) => CONNECTION_FORCED,
            Ending::NotAuthorized(_) => UNAUTHORIZED_ACCESS,
            Ending::Silent | Ending::Limit(_) => RESOURCE_LIMIT_EXCEEDED,
        };
        Stop::Failed(Error::new(condition, ending.to_string()))
    }
}
