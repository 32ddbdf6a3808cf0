//! The sessions of one connection. The links that have messages take turns at the output.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bellwether_amqp10::condition::{FRAMING_ERROR, ILLEGAL_STATE, RESOURCE_LIMIT_EXCEEDED};
use bellwether_amqp10::{Begin, Error, Performative};
use bellwether_protocol::ids::QueueId;

use super::CHANNEL_MAX;
use super::context::{Context, LinkId, Slot};
use super::link::Link;
use super::session::Session;

/// How often consumer timeouts, closed windows and the reachability of leaders are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A consumer timeout waits until the broker has read for this long, as the outcome may be unread.
const READING_MIN: Duration = Duration::from_millis(100);

pub(super) struct Sessions {
    /// Boxed, because a node has room for eleven and most connections have one.
    by_channel: BTreeMap<u16, Box<Session>>,
    /// The links that may have messages to deliver, and the one that had the last turn.
    ready: BTreeSet<Slot>,
    cursor: Slot,
    check_at: Instant,
    reading_since: Instant,
}

impl Sessions {
    pub fn new(now: Instant) -> Sessions {
        Sessions {
            by_channel: BTreeMap::new(),
            ready: BTreeSet::new(),
            cursor: Slot::default(),
            check_at: now,
            reading_since: now,
        }
    }

    /// Each session with its channel.
    pub fn numbered(&self) -> impl ExactSizeIterator<Item = (u16, &Session)> {
        self.by_channel.iter().map(|(channel, session)| (*channel, &**session))
    }

    pub fn links(&self) -> impl Iterator<Item = &Link> {
        self.by_channel.values().flat_map(|session| session.links())
    }

    pub fn consumed_queues(&self) -> impl Iterator<Item = QueueId> {
        self.links().filter_map(|link| Some(link.consumer()?.source.queue))
    }

    /// Whether a frame must wait. The connection is woken when that may have changed.
    pub fn must_postpone(
        &self,
        channel: u16,
        performative: &Performative,
        cx: &mut Context,
    ) -> bool {
        if matches!(performative, Performative::Close(_)) {
            return self.links().any(Link::has_waiting_requests);
        }
        self.by_channel.get(&channel).is_some_and(|session| session.must_postpone(performative, cx))
    }

    /// An error closes the connection.
    pub fn handle(
        &mut self,
        channel: u16,
        performative: Performative,
        cx: &mut Context,
    ) -> Result<(), Error> {
        match (self.by_channel.get_mut(&channel), performative) {
            (_, Performative::Begin(begin)) => self.begin(channel, &begin, cx),
            (Some(session), performative) => session.handle(performative, cx),
            (None, _) => {
                Err(Error::new(ILLEGAL_STATE, format!("channel {channel} has no session")))
            }
        }
    }

    /// Writes what is due on all links.
    pub fn advance(&mut self, cx: &mut Context) -> Result<(), Error> {
        self.check_consumers(cx)?;
        self.settle_publishes(cx);
        cx.touch_woken();
        while let Some(slot) = cx.next_touched() {
            let Some(session) = self.by_channel.get_mut(&slot.channel) else { continue };
            session.advance(slot.handle, cx);
            if session.is_over() {
                self.by_channel.remove(&slot.channel);
                cx.connection.close_channel();
            } else {
                self.ready.insert(slot);
            }
        }
        self.check_answers(cx)?;
        self.deliver(cx);
        cx.failure.clone().map_or(Ok(()), Err)
    }

    /// When [`Sessions::advance`] is next due.
    pub fn check_at(&self, cx: &Context) -> Option<Instant> {
        let consumers = (cx.receivers.get() > 0).then_some(self.check_at);
        consumers.into_iter().chain(cx.check_answers_at).min()
    }

    pub fn note_reading_paused(&mut self, now: Instant) {
        self.reading_since = now;
    }

    /// Sends the response to a management request that arrived on `slot`.
    pub fn respond(&mut self, slot: Slot, response: &[u8], cx: &mut Context) {
        if let Some(session) = self.by_channel.get_mut(&slot.channel) {
            session.respond(slot.handle, response, cx);
        }
    }

    /// Detaches the links that may no longer read their source.
    pub fn check_permissions(&mut self, cx: &mut Context) {
        for session in self.by_channel.values_mut() {
            session.check_permissions(cx);
        }
    }

    pub fn release_consumers(&mut self, cx: &mut Context) {
        for session in self.by_channel.values_mut() {
            session.release_consumers(cx);
        }
    }

    /// Begins the end of the connection. Publishers stay for their last outcomes.
    pub fn release_all_but_publishers(&mut self, cx: &mut Context) {
        for session in self.by_channel.values_mut() {
            session.release_all_but_publishers(cx);
        }
    }

    /// Publishes the messages that wait for their route. Cancel-safe.
    pub async fn publish_waiting(&mut self, cx: &mut Context) {
        for session in self.by_channel.values_mut() {
            session.publish_waiting(cx).await;
        }
    }

    pub fn write_last_outcomes(&mut self, cx: &mut Context) {
        self.settle_publishes(cx);
        for session in self.by_channel.values_mut() {
            session.flush(cx);
            session.write_last_detaches(cx);
        }
    }

    fn begin(&mut self, channel: u16, begin: &Begin, cx: &mut Context) -> Result<(), Error> {
        if channel > CHANNEL_MAX {
            let text = format!("channel {channel} exceeds the channel-max of {CHANNEL_MAX}");
            return Err(Error::new(FRAMING_ERROR, text));
        }
        if begin.remote_channel.is_some() {
            return Err(Error::new(ILLEGAL_STATE, "begin answers a session that was not begun"));
        }
        if let Some(earlier) = self.by_channel.get_mut(&channel)
            && !earlier.vacate(cx)
        {
            return Err(Error::new(
                ILLEGAL_STATE,
                format!("channel {channel} already has a session"),
            ));
        }
        if self.by_channel.remove(&channel).is_some() {
            cx.connection.close_channel();
        }
        let admitted = cx.connection.open_channel();
        admitted.map_err(|refusal| Error::new(RESOURCE_LIMIT_EXCEEDED, refusal.error.message))?;
        self.by_channel.insert(channel, Box::new(Session::begin(channel, begin, cx)));
        Ok(())
    }

    fn settle_publishes(&mut self, cx: &mut Context) {
        for answered in cx.connection.take_answered() {
            if let (None, Some(refusal)) = (answered.ticket.delivery, &answered.refusal) {
                let client = &cx.connection.client;
                client.service.unconfirmed_refused(&refusal.message, client);
            }
            let slot = LinkId(answered.ticket.link).slot();
            if let Some(session) = self.by_channel.get_mut(&slot.channel) {
                session.settle_publish(slot.handle, &answered, cx);
                cx.touch(slot);
            }
        }
    }

    fn deliver(&mut self, cx: &mut Context) {
        while !cx.connection.is_output_full()
            && !cx.connection.socket.is_broken
            && cx.failure.is_none()
        {
            let later = self.ready.range(self.cursor..).find(|slot| **slot != self.cursor);
            let Some(&slot) = later.or(self.ready.first()) else { break };
            self.cursor = slot;
            let session = self.by_channel.get_mut(&slot.channel);
            if !session.is_some_and(|session| session.deliver(slot.handle, cx)) {
                self.ready.remove(&slot);
            }
        }
    }

    fn check_answers(&self, cx: &mut Context) -> Result<(), Error> {
        let now = cx.connection.now;
        if cx.check_answers_at.is_none_or(|at| now < at) {
            return Ok(());
        }
        let earliest = self.by_channel.values().filter_map(|it| it.answer_deadline()).min();
        // The answer may be waiting in a socket that was not read.
        cx.check_answers_at = earliest.map(|at| at.max(self.reading_since + CHECK_INTERVAL));
        if cx.check_answers_at.is_some_and(|at| at <= now) {
            let text = "the client has not answered a detach or an end in time";
            return Err(Error::new(RESOURCE_LIMIT_EXCEEDED, text));
        }
        Ok(())
    }

    fn check_consumers(&mut self, cx: &mut Context) -> Result<(), Error> {
        let now = cx.connection.now;
        if now < self.check_at {
            return Ok(());
        }
        self.check_at = now + CHECK_INTERVAL;
        let has_read = self.reading_since + READING_MIN <= now;
        for session in self.by_channel.values_mut() {
            session.check_consumers(has_read, cx);
        }
        Ok(cx.connection.client.service.check_leaders_reachable(self.consumed_queues())?)
    }
}
