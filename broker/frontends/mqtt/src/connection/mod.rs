//! An accepted MQTT connection: one task, which works in turns. A turn handles all packets that
//! have arrived and writes all deliveries that are due, so they share a wake-up and a system call.

mod deliver;
mod publish;
mod requests;
mod subscribe;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bellwether_cluster::auth::DeliveryGate;
use bellwether_cluster::stats::ShedOffer;
use bellwether_mqtt::message::Importer;
use bellwether_mqtt::{Connect, Encoder, Error, Reason, Version};
use bellwether_protocol::ids::QueueId;
use bellwether_topics::{End, Unreleased};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::timeout;

use self::requests::Requests;
use super::answers::Answers;
use super::errors::of_end;
use super::permissions::Permissions;
use super::sys::SysTopics;
use super::will_order::WillOrder;
use bellwether_frontends_common::{self as common, Ending, Event};
use bellwether_frontends_topics::{Session, TopicLog};

/// How long a will waits for the client's last messages, which it should not overtake.
const LAST_PUBLISHES_TIMEOUT: Duration = Duration::from_secs(5);

/// A session that the handshake has started or resumed.
pub(super) struct Joined {
    pub log: TopicLog,
    pub session: Session,
    pub wake: Arc<Notify>,
    pub permissions: Permissions,
    pub is_present: bool,
    pub received: Vec<Unreleased>,
    /// The id of the last will of this client that each queue may lack.
    pub earlier_wills: BTreeMap<QueueId, u64>,
    pub sys: SysTopics,
}

pub(super) struct Connection {
    transport: common::Connection,
    wake_transport: Arc<dyn Fn() + Send + Sync>,
    encoder: Encoder,
    receive_max: u16,
    log: TopicLog,
    /// The last turn in which a QoS 0 message could not skip the log.
    used_log_at: Option<std::time::Instant>,
    /// Only `operation` shares it.
    session: Arc<Session>,
    wake: Arc<Notify>,
    permissions: Permissions,
    /// Set from the first message on, if a login service decides for the user.
    gate: Option<DeliveryGate>,
    importer: Importer,
    requests: Requests,
    answers: Answers,
    will_order: WillOrder,
    sys: SysTopics,
    /// What the current request waits for. Later requests wait behind it.
    operation: Option<BoxFuture<'static, Continuation>>,
}

/// The rest of a request, after its operation.
type Continuation = Box<dyn FnOnce(&mut Connection) -> Result<(), Error> + Send>;

/// Why a connection ends.
#[derive(Clone)]
enum Close {
    /// The client sent DISCONNECT.
    Requested {
        session_expiry_s: Option<u32>,
    },
    /// The socket closed.
    Lost,
    Failed(Error),
    /// The login has ended, and possibly the permission for the will.
    LoggedOut(Error),
}

impl Connection {
    pub fn new(mut transport: common::Connection, connect: &Connect, joined: Joined) -> Connection {
        transport.hold_refused_publishes(connect.version != Version::V5);
        Connection {
            will_order: WillOrder::new(joined.earlier_wills, &mut transport),
            sys: joined.sys,
            wake_transport: transport.waker(),
            transport,
            encoder: Encoder::for_client(connect),
            receive_max: connect.receive_max,
            log: joined.log,
            used_log_at: None,
            session: Arc::new(joined.session),
            wake: joined.wake,
            importer: Importer::for_client(connect, &joined.permissions.user_name()),
            permissions: joined.permissions,
            gate: None,
            requests: Requests::new(connect),
            answers: Answers::new(&joined.received),
            operation: None,
        }
    }

    /// The boxes keep the future of an idle connection small.
    pub async fn run(mut self: Box<Self>) {
        let close = loop {
            // The first wait writes the CONNACK.
            if let Err(close) = self.wait().await.and_then(|()| self.turn()) {
                break close;
            }
        };
        Box::pin(self.finish(close)).await;
    }

    /// Every event passes through the transport, which first applies changes of the user.
    /// Cancelling its wait instead would let a steady flow of deliveries postpone the end of a
    /// login.
    async fn wait(&mut self) -> Result<(), Close> {
        let timers = [
            self.requests.pong_at,
            self.will_order.check_at(&self.transport),
            self.sys.wake_at(self.transport.now),
        ];
        let wake_at = timers.into_iter().flatten().min();
        let (event, continuation) = {
            let Connection {
                transport, operation, answers, requests, wake, wake_transport, ..
            } = self;
            let mut event = pin!(transport.wait(requests.wants_input(), wake_at));
            let finished =
                poll_fn(|task| operation.as_mut().map_or(Poll::Pending, |it| it.poll_unpin(task)));
            let (early, continuation) = tokio::select! {
                biased;
                continuation = finished => (None, Some(continuation)),
                () = poll_fn(|task| answers.poll_commits(task)) => (None, None),
                () = wake.notified() => (None, None),
                event = &mut event => (Some(event), None),
            };
            match early {
                Some(event) => (event, continuation),
                None => {
                    wake_transport();
                    (event.await, continuation)
                }
            }
        };
        self.handle_event(event)?;
        let Some(continuation) = continuation else { return Ok(()) };
        self.operation = None;
        Ok(continuation(self)?)
    }

    fn handle_event(&mut self, event: Result<Event, Ending>) -> Result<(), Close> {
        match event {
            Ok(Event::Progress) => {}
            Ok(Event::RightsChanged) => {
                self.permissions.update(&self.transport.client.admission)?
            }
            Ok(Event::Inspect(_, reply)) => {
                let _caller_gone = reply.send(self.transport.inspection());
            }
            Ok(Event::Shed(offer)) => {
                let is_busy = self.operation.is_some() || self.requests.are_waiting();
                if offer.answer(is_busy || self.permissions.has_permitted_will()) {
                    return Err(Reason::UseAnotherServer.because(ShedOffer::REASON).into());
                }
            }
            // The requests that arrived before the socket closed still count.
            Err(Ending::Disconnected) if self.requests.last.is_none() => {
                self.requests.last = Some(Close::Lost)
            }
            Err(ending) => return Err(ending.into()),
        }
        Ok(())
    }

    fn turn(&mut self) -> Result<(), Close> {
        self.will_order.check(&self.log, &mut self.transport);
        for confirm in self.transport.take_confirms() {
            self.answers.confirm(confirm, &self.session);
        }
        self.answers.write(self.encoder, &mut self.transport.output)?;
        self.handle_input()?;
        self.expect_publish();
        if let Some(end) = self.session.ended() {
            return Err(of_end(end).into());
        }
        let is_busy =
            self.operation.is_some() || self.requests.are_waiting() || self.answers.has_staged();
        match &self.requests.last {
            // Nobody waits for the acknowledgements any more.
            Some(_) if is_busy => self.transport.hold_refused_publishes(false),
            Some(close) => return Err(close.clone()),
            // Deliveries pause, so that a SUBACK precedes the subscription's messages.
            None if self.requests.awaits_suback => {}
            None => self.deliver()?,
        }
        Ok(())
    }

    /// Holds later requests until `operation` has finished and `rest` has handled its result.
    fn start<T: Send + 'static>(
        &mut self,
        operation: impl Future<Output = T> + Send + 'static,
        rest: impl FnOnce(&mut Connection, T) -> Result<(), Error> + Send + 'static,
    ) {
        debug_assert!(self.operation.is_none());
        self.operation = Some(Box::pin(operation.map(|result| -> Continuation {
            Box::new(move |connection| rest(connection, result))
        })));
    }

    async fn finish(mut self: Box<Self>, mut close: Close) {
        self.operation = None;
        self.transport.hold_refused_publishes(false);
        if let Close::LoggedOut(error) = &close {
            let users = self.transport.client.service.catalog.users();
            self.permissions.log_out(users.as_deref().ok(), &error.text);
        } else if let Close::Failed(error) = &mut close
            && let Some(end @ (End::TakenOver | End::Removed)) = self.session.ended()
        {
            // A request that was fenced fails first, and would hide the cause (MQTT-3.1.4-3).
            *error = of_end(end);
        }
        let (has_will, mut expiry_s) = (self.permissions.has_permitted_will(), None);
        if let Some(Close::Requested { session_expiry_s }) = self.requests.last {
            expiry_s = session_expiry_s;
        } else if let Close::Failed(error) | Close::LoggedOut(error) = &close {
            self.encoder.disconnect(&mut self.transport.output, error);
            if !matches!(error.reason, Reason::SessionTakenOver | Reason::ServerShuttingDown) {
                self.transport.log_failure(&error.text);
            }
        }
        if has_will {
            self.wait_for_last_publishes().await;
        }
        let Connection { mut transport, session, will_order, log, .. } = *self;
        Arc::into_inner(session).expect("no operation is left").disconnect(has_will, expiry_s);
        will_order.finish(&log, &mut transport).await;
        transport.close().await;
    }

    /// The wait lasts for as long as the topic log has no space, because the will would overtake
    /// the messages there too. A retained "online" would then replace the will's "offline".
    async fn wait_for_last_publishes(&mut self) {
        while timeout(LAST_PUBLISHES_TIMEOUT, self.finish_publishes()).await.is_err() {
            if !self.log.lacks_space() || self.session.ended().is_some() {
                tracing::debug!(
                    "publishing a will before its client's last messages are confirmed"
                );
                return;
            }
            self.transport.hang_up().await;
        }
    }

    async fn finish_publishes(&mut self) {
        self.will_order.wait(&self.log, &mut self.transport).await;
        self.transport.finish_publishes().await;
    }
}

impl From<Error> for Close {
    fn from(error: Error) -> Close {
        Close::Failed(error)
    }
}

impl From<Ending> for Close {
    fn from(ending: Ending) -> Close {
        let reason = match ending {
            Ending::Disconnected => return Close::Lost,
            Ending::NotAuthorized(text) => {
                return Close::LoggedOut(Reason::NotAuthorized.because(text));
            }
            Ending::Silent => Reason::KeepAliveTimeout,
            Ending::Unavailable(_) => Reason::ServerShuttingDown,
            Ending::Closed(_) => Reason::AdministrativeAction,
            Ending::Limit(_) => Reason::QuotaExceeded,
        };
        Close::Failed(reason.because(ending.to_string()))
    }
}
