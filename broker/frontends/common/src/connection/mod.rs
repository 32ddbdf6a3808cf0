//! An open AMQP 1.0, MQTT or STOMP connection, without its protocol. The protocol's loop parses
//! `socket.input`, appends to `output` and calls [`Connection::wait`], which does everything else.
//!
//! *Invariant:* `wait` reports no input before it has applied the changes of the connection's user.

mod buffers;
mod deferred;
mod health;
mod publishing;
mod unordered;
mod window;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::{Duration, Instant};

use bellwether_cluster::config::{BrokerConfig, PortProtocol};
use bellwether_cluster::stats::{
    ClientMeters, Command, CountedConnection, Inspection, ListedConnection, Registration, Risk,
    ShedOffer,
};
use bellwether_protocol::client::stats::{ClientKind, ConnectionStats};
use bellwether_protocol::error::ErrorCode;
use bellwether_shard::publish::RETRY_TIMEOUT;
use bellwether_telemetry::memory::MemoryRetry;
use bytes::BytesMut;
pub use publishing::{AtLimit, Confirm};
use tokio::sync::oneshot;
use tokio::time::Sleep;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tokio_util::task::task_tracker::TaskTrackerToken;
pub use unordered::{Answered, Ticket};

use super::arrival::{Admitted, Arrival};
use super::inbox::Inbox;
use super::socket::{Socket, Transfer};
use super::topology::Client;
use super::upkeep::{FloodLimit, Health, OutputMemory, ReauthorizeError, Reauthorized, SavedLogin};

/// How long a client may take to read the last frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a broker that is stopping or isolated waits for a closed connection's publishes.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Why [`Connection::wait`] has returned.
pub enum Event {
    /// There may be input, confirms, room in the output, a wake-up or a timer that is due.
    Progress,
    /// Like `Progress`, but subscriptions must first be checked against the new permissions.
    RightsChanged,
    /// An operator is listing connections.
    Inspect(ClientKind, oneshot::Sender<Inspection>),
    /// An operator is rebalancing connections.
    Shed(ShedOffer),
}

/// Why a connection must end.
#[derive(Debug, thiserror::Error)]
pub enum Ending {
    #[error("the client disconnected")]
    Disconnected,
    #[error("the client missed its heartbeats")]
    Silent,
    /// The broker is stopping or cut off, so the client should try another one.
    #[error("{0}")]
    Unavailable(String),
    /// An operator closed the connection.
    #[error("{0}")]
    Closed(String),
    #[error("{0}")]
    NotAuthorized(String),
    #[error("{0}")]
    Limit(String),
}

/// One client connection.
pub struct Connection {
    pub client: Client,
    pub config: Arc<BrokerConfig>,
    pub socket: Socket,
    /// Whole frames that the socket has not accepted yet.
    pub output: BytesMut,
    pub now: Instant,
    pub meters: ClientMeters,
    protocol: PortProtocol,
    inbox: Arc<Inbox>,
    saved: SavedLogin,
    publishing: publishing::Publishing,
    buffers: buffers::Buffers,
    output_memory: OutputMemory,
    health: Health,
    flood: FloodLimit,
    memory_retry: MemoryRetry,
    /// Whether the last poll read from the socket.
    is_reading: bool,
    /// The last read filled the buffer, so other tasks run before the next one.
    must_yield: bool,
    empty_reads: u64,
    signals: Signals,
}

/// The sources of events other than the socket and the inbox.
struct Signals {
    timer: Pin<Box<Sleep>>,
    closing: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Set while the connection is listed in the statistics.
    registration: Option<Registration>,
    counted: CountedConnection,
    commands: Vec<Command>,
    _open: TaskTrackerToken,
}

impl Connection {
    pub(super) fn new(
        arrival: Arrival,
        admitted: Admitted,
        stats: Option<ConnectionStats>,
    ) -> Connection {
        let uploader = arrival.uploader.clone();
        uploader.set_host(&admitted.host);
        let mut buffers =
            buffers::Buffers::new(&arrival.service.metrics, uploader, &arrival.config);
        buffers.large.waits = !arrival.is_websocket();
        let Arrival { mut socket, config, service, protocol, .. } = arrival;
        let Admitted { admission, host, saved, counted, .. } = admitted;
        let client = Client::new(Arc::clone(&service), host, admission);
        let now = Instant::now();
        let inbox = Arc::new(Inbox::new(client.clone()));
        let woken_by_eviction = Arc::clone(&inbox);
        let output_memory = OutputMemory::new(&client, move || woken_by_eviction.wake());
        // The buffer held the password, and more frames may have followed it.
        socket.shrink();
        inbox.wake();
        let signals = Signals {
            timer: Box::pin(tokio::time::sleep_until(now.into())),
            closing: Box::pin(service.closing().cancelled_owned()),
            registration: stats.map(|stats| service.registry.register(stats, inbox.clone())),
            counted,
            commands: Vec::new(),
            _open: service.track_connection(),
        };
        Connection {
            buffers,
            client,
            config,
            socket,
            output: BytesMut::new(),
            now,
            meters: ClientMeters::default(),
            protocol,
            inbox,
            saved,
            publishing: publishing::Publishing::default(),
            output_memory,
            health: Health::new(now),
            flood: FloodLimit::default(),
            memory_retry: MemoryRetry::default(),
            is_reading: false,
            must_yield: false,
            empty_reads: 0,
            signals,
        }
    }

    /// Writes the output and, if `reads` is set, reads. Returns at the next event, or at `wake_at`.
    /// Cancel-safe.
    pub async fn wait(&mut self, reads: bool, wake_at: Option<Instant>) -> Result<Event, Ending> {
        tokio::task::coop::consume_budget().await;
        if std::mem::take(&mut self.must_yield) {
            tokio::task::yield_now().await;
        }
        if !self.has_user_changes() {
            let polled = poll_fn(|task| self.poll_events(task, reads, wake_at)).await;
            self.now = Instant::now();
            polled?;
        }
        if self.has_user_changes() {
            // The other events are looked at in the next call.
            self.inbox.wake();
            return Box::pin(self.apply_user_changes()).await;
        }
        self.check_health()?;
        self.next_command()
    }

    /// How often the socket was found open and without input.
    pub fn empty_reads(&self) -> u64 {
        self.empty_reads
    }

    /// Counts a frame that carries no work. A flood of them pauses reading.
    pub fn count_idle_frame(&mut self) {
        if self.flood.count_idle_frame() {
            self.socket.shrink();
        }
    }

    /// Replaces the token of an outside login, and applies its rights. A stored user's login does
    /// not expire, so there is nothing to renew for it.
    pub async fn renew_login(&mut self, secret: &str) -> Result<Event, Ending> {
        if self.client.admission.rights().outside_login().is_none() {
            return Ok(Event::Progress);
        }
        if let Err(error) = self.saved.renew(&self.client, secret).await {
            let text = format!("the new token was refused: {}", error.message);
            let is_wrong = error.code == ErrorCode::LoginRefused;
            return Err(if is_wrong {
                Ending::NotAuthorized(text)
            } else {
                Ending::Unavailable(text)
            });
        }
        self.apply_user_changes().await
    }

    /// Counts the requests of one read that were answered at once. A flood of them pauses reading.
    pub fn count_answered_requests(&mut self, requests: u32) {
        if self.flood.count_answered_requests(self.now, requests) {
            self.socket.shrink();
        }
    }

    /// A function that makes [`Connection::wait`] return.
    pub fn waker(&self) -> Arc<dyn Fn() + Send + Sync> {
        let inbox = Arc::clone(&self.inbox);
        Arc::new(move || inbox.wake())
    }

    /// The answer to [`Event::Inspect`], without consumers.
    pub fn inspection(&self) -> Inspection {
        Inspection {
            blocked: self.publishing.is_blocked,
            meters: Some(self.meters),
            bytes: Some(self.socket.meters),
            ..Inspection::default()
        }
    }

    pub fn registration(&self) -> Option<&Registration> {
        self.signals.registration.as_ref()
    }

    pub fn note_risk(&self, risk: Risk) {
        self.signals.registration.iter().for_each(|listed| listed.note_risk(risk));
    }

    /// Admits and counts an AMQP 1.0 session.
    pub fn open_channel(&mut self) -> Result<(), bellwether_admission::Refusal> {
        self.client.admission.open_channel(&mut self.signals.counted)?;
        if let Some(registration) = self.registration() {
            registration.channel_opened();
        }
        Ok(())
    }

    pub fn close_channel(&mut self) {
        self.signals.counted.remove_channel();
        if let Some(registration) = self.registration() {
            registration.channel_closed();
        }
    }

    /// Counts and logs why the broker closes the connection, unless the broker is stopping.
    pub fn log_failure(&self, reason: &str) {
        let service = &self.client.service;
        if !service.is_closing_connections() || service.is_isolated() {
            service.count_error(self.protocol);
            let closed = format!("a connection over {}", self.protocol.key().to_uppercase());
            service.log(&closed, reason, &self.client);
        }
    }

    /// Logs the reason for a refusal that the protocol reports only as a code.
    pub fn log_refusal(&self, reason: &str) {
        self.client.service.request_refused(reason, &self.client);
    }

    /// Writes the output and closes the socket.
    pub async fn hang_up(&mut self) {
        self.signals.registration = None;
        self.signals.counted.release();
        self.socket.close(&mut self.output, CLOSE_TIMEOUT).await;
        self.socket.release().await;
        self.free_buffers();
    }

    /// Waits, for a limited time, until all publishes are answered.
    pub async fn finish_publishes(&mut self) {
        self.client.inbox_budget.overshoot.grant_last_publishes();
        let mut give_up = std::pin::pin!(self.give_up_on_publishes());
        self.collect_answers();
        while self.publishing.window.messages() > 0 || !self.publishing.unordered.is_empty() {
            tokio::select! {
                () = poll_fn(|task| self.inbox.poll_woken(task)) => self.collect_answers(),
                () = &mut give_up => return,
            }
        }
    }

    /// Completes when a closed connection has waited long enough for its publishes.
    pub(super) fn give_up_on_publishes(&self) -> impl Future<Output = ()> + use<> {
        let service = Arc::clone(&self.client.service);
        let closing = service.closing();
        async move {
            closing.run_until_cancelled(tokio::time::sleep(RETRY_TIMEOUT)).await;
            service.wait_past_fanouts(SHUTDOWN_TIMEOUT).await;
        }
    }

    /// Closes the socket, deletes the exclusive queues and waits for the publishes.
    pub async fn close(mut self) {
        self.hang_up().await;
        self.client.delete_owned_queues().await;
        self.finish_publishes().await;
    }

    fn has_user_changes(&self) -> bool {
        self.saved.needs_check(&self.client)
    }

    /// Cancel-safe.
    async fn apply_user_changes(&mut self) -> Result<Event, Ending> {
        match self.saved.reauthorize(&mut self.client).await {
            Ok(Reauthorized::SameRights) => Ok(Event::Progress),
            Ok(Reauthorized::ExpiredAnswers) => {
                self.publishing.last_route = None;
                Ok(Event::Progress)
            }
            Ok(Reauthorized::NewRights) => {
                self.publishing.last_route = None;
                Ok(Event::RightsChanged)
            }
            Err(ReauthorizeError::Withdrawn(text)) => Err(Ending::NotAuthorized(text)),
            Err(ReauthorizeError::Unavailable(error)) => Err(Ending::Unavailable(error.message)),
        }
    }

    fn poll_events(
        &mut self,
        task: &mut task::Context<'_>,
        reads: bool,
        wake_at: Option<Instant>,
    ) -> Poll<Result<(), Ending>> {
        if self.signals.closing.as_mut().poll(task).is_ready() {
            let reason = self.client.service.closing_reason();
            return Poll::Ready(Err(Ending::Unavailable(reason.text)));
        }
        let mut is_ready = self.inbox.poll_woken(task).is_ready();
        is_ready |= self.saved.poll_changed(task).is_ready() || self.has_user_changes();
        self.check_evicted()?;
        self.collect_answers();
        self.client.check_ending(&self.socket);
        let was_blocked = self.publishing.is_blocked;
        is_ready |= was_blocked && self.may_publish();
        let has_memory = self.account_input()?;
        let has_room_for_answers = self.account_output();
        let reads =
            reads && has_memory && has_room_for_answers && self.flood.poll_open(task).is_ready();
        if !self.is_reading {
            self.health.note_reading_paused(Instant::now());
        }
        self.is_reading = reads;
        if self.poll_socket(task, reads)?.is_ready() || is_ready {
            return Poll::Ready(Ok(()));
        }
        self.free_empty_input();
        let mut due = self.health.next_check();
        if let Some(wake_at) = wake_at {
            due = due.min(wake_at);
        }
        if was_blocked || !has_memory {
            due = due.min(self.memory_check_at());
        }
        if self.signals.timer.deadline().into_std() != due {
            self.signals.timer.as_mut().reset(due.into());
        }
        self.signals.timer.as_mut().poll(task).map(Ok)
    }

    /// When a connection that waits for memory asks again.
    pub fn memory_check_at(&mut self) -> Instant {
        self.memory_retry.next(&self.client.service.metrics.memory, self.now)
    }

    /// Writes and also reads, so that a steady stream of deliveries cannot keep acks unread.
    fn poll_socket(
        &mut self,
        task: &mut task::Context<'_>,
        reads: bool,
    ) -> Poll<Result<(), Ending>> {
        let wrote = self.socket.poll_transfer(task, &mut self.output, false).is_ready();
        if wrote {
            self.note_write();
        }
        let read = if reads { self.socket.poll_read(task) } else { Poll::Pending };
        self.empty_reads += u64::from(reads && read.is_pending());
        match read {
            Poll::Ready(Transfer::Ended) => Poll::Ready(Err(Ending::Disconnected)),
            Poll::Ready(transfer) => {
                self.must_yield = matches!(transfer, Transfer::Read { filled: true });
                Poll::Ready(Ok(()))
            }
            Poll::Pending if wrote => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        }
    }

    fn next_command(&mut self) -> Result<Event, Ending> {
        let Signals { registration, commands, .. } = &mut self.signals;
        if let Some(registration) = registration {
            commands.extend(registration.take_commands());
        }
        match commands.pop() {
            None => Ok(Event::Progress),
            Some(Command::Close(reason)) => Err(Ending::Closed(reason)),
            Some(Command::Shed(offer)) => {
                commands.shrink_to_fit();
                self.inbox.wake();
                Ok(Event::Shed(offer))
            }
            Some(Command::Inspect(kind, reply)) => {
                commands.shrink_to_fit();
                self.inbox.wake();
                Ok(Event::Inspect(kind, reply))
            }
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.client.service.metrics.producers_withheld.subtract(self.publishing.is_blocked.into());
    }
}
