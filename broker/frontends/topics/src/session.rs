//! A connection's hold on its session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::message::{HEADERS_ALLOWANCE_BYTES, MESSAGE_BYTES_MAX};
use bellwether_topics::{
    Answer, Command, Connect, ConnectionId, Content, End, Filter, Inbox, NameHash, Outgoing,
    RetainHandling, Step, Subscription,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::hub::Hub;
use super::mailboxes::Mailbox;
use super::{Commit, barriers, refill, unavailable};

/// The most filters in one command, so that no packet makes a command too large for the log.
const FILTERS_PER_COMMAND: usize = 128;

/// The largest message that fits into a batch of commands.
const CONTENT_BYTES_MAX: usize = MESSAGE_BYTES_MAX + HEADERS_ALLOWANCE_BYTES / 4;

/// How long a connection's messages wait while other brokers read its new subscription.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A change of a session's subscriptions.
pub enum FilterChange {
    Subscribe(Vec<(Subscription, RetainHandling)>),
    Unsubscribe(Vec<Filter>),
}

/// Dropping it counts as a lost connection, which publishes the will.
pub struct Session {
    hub: Arc<Hub>,
    id: ConnectionId,
    mailbox: Arc<Mailbox>,
    /// Unset until the connect is answered, because a refused client leaves no will.
    pub(super) with_will: bool,
    expiry_s: Option<u32>,
    /// Keeps a new subscription's messages behind its answer.
    is_paused: AtomicBool,
    /// It is clean, and has neither a will nor a subscription, so no client can see when it ends.
    only_publishes: AtomicBool,
}

impl Session {
    /// The bytes of the stored messages that wait for it.
    pub fn backlog_bytes(&self) -> u64 {
        self.hub.machine().backlog_bytes(self.id)
    }

    /// Its current filters for which `is_wanted` holds.
    pub fn filters(&self, is_wanted: impl Fn(&Filter) -> bool) -> Vec<Filter> {
        let machine = self.hub.machine();
        let filters = machine.subscriptions_of(self.id).iter().map(|it| &it.filter);
        filters.filter(|filter| is_wanted(filter)).cloned().collect()
    }

    pub(super) fn open(
        hub: &Arc<Hub>,
        request: Connect,
        checked: Option<NameHash>,
        wake: Arc<Notify>,
    ) -> Result<(Session, Commit), ErrorBody> {
        // Only MQTT, whose sessions have client ids, allows dropping messages.
        let is_lossy = !request.client_id.is_empty();
        let only_publishes = request.clean_start && request.expiry_s == 0 && request.will.is_none();
        let inbox = Mutex::new(Inbox::new(is_lossy));
        let mailbox = Arc::new(Mailbox { inbox, wake, is_reading: AtomicBool::new(false) });
        let command = match checked {
            Some(filters) => Command::Adopt(Box::new(request), filters),
            None => Command::Connect(Box::new(request)),
        };
        // The reader needs the table, so the mailbox is there before its first event.
        let mut table = hub.mailboxes.table();
        let commit = hub.commands.ask(&command);
        let id = ConnectionId(commit.number()?);
        table.insert(id, Arc::clone(&mailbox));
        let session = Session {
            hub: Arc::clone(hub),
            id,
            mailbox,
            with_will: false,
            expiry_s: None,
            is_paused: AtomicBool::new(false),
            only_publishes: AtomicBool::new(only_publishes),
        };
        Ok((session, commit))
    }

    /// Returns which subscriptions were within the limits. They then hold on every broker.
    pub async fn subscribe(
        &self,
        wanted: Vec<(Subscription, RetainHandling)>,
    ) -> Result<Vec<bool>, ErrorBody> {
        self.change(vec![FilterChange::Subscribe(wanted)]).await
    }

    /// Makes the changes in order, with shared commits. Returns the result for each filter.
    pub async fn change(&self, changes: Vec<FilterChange>) -> Result<Vec<bool>, ErrorBody> {
        let subscribes = changes.iter().any(|change| matches!(change, FilterChange::Subscribe(_)));
        if !subscribes {
            return self.ask_each(changes).await;
        }
        self.only_publishes.store(false, Ordering::Relaxed);
        self.hub.feed.ensure(&self.hub.service, &self.hub.host).await?;
        let stored = self.ask_each(changes).await?;
        self.is_paused.store(true, Ordering::Relaxed);
        let needed = self.hub.machine().offset();
        let propagated = self.propagate().await;
        barriers::await_skipping_brokers(&self.hub, needed).await;
        self.is_paused.store(false, Ordering::Relaxed);
        self.mailbox.wake.notify_one();
        propagated?;
        Ok(stored)
    }

    /// Returns which subscriptions existed.
    pub async fn unsubscribe(&self, filters: Vec<Filter>) -> Result<Vec<bool>, ErrorBody> {
        self.change(vec![FilterChange::Unsubscribe(filters)]).await
    }

    /// The next packet to send, while fewer than `receive_max` deliveries are in flight. Call it
    /// after a wake, after an acknowledgement, and whenever there is space again for its result.
    pub fn next(&self, receive_max: u16) -> Option<Outgoing> {
        if self.is_paused.load(Ordering::Relaxed) {
            return None;
        }
        let take = |inbox: &mut Inbox| inbox.next(receive_max, || self.hub.now_ms());
        let mut needs_refill = false;
        let mut next = self.update(|inbox| {
            let next = take(inbox);
            needs_refill = next.is_none() && inbox.needs_refill(receive_max);
            next
        });
        if needs_refill {
            refill::start(&self.hub, self.id, &self.mailbox);
            next = self.update(take);
        }
        if let Some(Outgoing::Publish(_)) = next {
            self.hub.service.metrics.topic_delivered.increment();
        }
        next
    }

    /// Whether a message waits to be sent.
    pub fn has_waiting(&self) -> bool {
        self.mailbox.inbox.lock().waiting() > 0
    }

    /// Like [`Session::next`], but sends no waiting message.
    pub fn next_release(&self) -> Option<Outgoing> {
        let now_ms = || self.hub.now_ms();
        self.update(|inbox| (inbox.waiting() == 0).then(|| inbox.next(0, now_ms))?)
    }

    /// Finishes a delivery. Returns whether it was in flight.
    pub fn acknowledge(&self, packet_id: u16) -> bool {
        self.update(|inbox| inbox.acknowledge(packet_id))
    }

    /// Notes a STOMP client's acknowledgement, which shows that it has not stalled.
    pub fn note_progress(&self) {
        self.mailbox.inbox.lock().note_progress();
    }

    /// Handles PUBREC. [`Session::next`] returns the PUBREL once that is safe to send.
    pub fn received(&self, packet_id: u16) -> bool {
        self.update(|inbox| inbox.received(packet_id))
    }

    /// Publishes to the subscribers, unless the session has this packet id already.
    pub fn publish_once(&self, packet_id: u16, content: Content) -> Commit {
        if content.bytes() > CONTENT_BYTES_MAX as u64 {
            let text = format!(
                "a QoS 2 message has at most {MESSAGE_BYTES_MAX} bytes with its properties"
            );
            return Commit::refused(ErrorBody::not_done(ErrorCode::MessageTooLarge, text));
        }
        self.ask(Step::PublishOnce(packet_id, Box::new(content)))
    }

    /// Handles PUBREL.
    pub fn release(&self, packet_id: u16) -> Commit {
        self.ask(Step::Release(packet_id))
    }

    /// Like [`Session::release`], but is never refused, so it precedes the next publish.
    pub fn forget_packet_id(&self, packet_id: u16) {
        self.hub.commands.tell(&Command::Session(self.id, Step::Release(packet_id)));
    }

    pub fn discard_will(&self) {
        self.hub.commands.tell(&Command::Session(self.id, Step::DiscardWill));
    }

    pub fn ended(&self) -> Option<End> {
        self.mailbox.inbox.lock().ended()
    }

    pub fn is_persistent(&self) -> bool {
        self.mailbox.inbox.lock().is_persistent()
    }

    /// Ends the connection. `expiry_s` replaces a persistent session's expiry.
    pub fn disconnect(mut self, with_will: bool, expiry_s: Option<u32>) {
        // Dropping `self` submits the disconnect with these values.
        self.with_will = with_will;
        self.expiry_s = expiry_s;
    }

    /// Waits for the other brokers, but never lets a slow one fill this session to its limits.
    async fn propagate(&self) -> Result<(), ErrorBody> {
        // Other connections share the round, so it must go on when this one stops waiting.
        let hub = Arc::clone(&self.hub);
        let mut round = tokio::spawn(async move { barriers::propagate(&hub).await });
        loop {
            match timeout(PAUSE_MAX, &mut round).await {
                Ok(result) => return result.map_err(|_| unavailable()),
                Err(_) if self.mailbox.inbox.lock().waiting() > 0 => return Ok(()),
                Err(_) => {}
            }
        }
    }

    fn ask(&self, step: Step) -> Commit {
        self.hub.commands.ask(&Command::Session(self.id, step))
    }

    fn ask_in_chunks<T: Clone>(&self, all: &[T], step: fn(Vec<T>) -> Step) -> Vec<Commit> {
        all.chunks(FILTERS_PER_COMMAND).map(|some| self.ask(step(some.to_vec()))).collect()
    }

    async fn ask_each(&self, changes: Vec<FilterChange>) -> Result<Vec<bool>, ErrorBody> {
        let mut commits = Vec::new();
        for change in changes {
            commits.extend(match change {
                FilterChange::Subscribe(wanted) => self.ask_in_chunks(&wanted, Step::Subscribe),
                FilterChange::Unsubscribe(filters) => {
                    self.ask_in_chunks(&filters, Step::Unsubscribe)
                }
            });
        }
        let mut results = Vec::new();
        for commit in commits {
            let Answer::Each(each) = commit.answer().await? else { return Err(unavailable()) };
            results.extend(each);
        }
        Ok(results)
    }

    fn update<T>(&self, change: impl FnOnce(&mut Inbox) -> T) -> T {
        self.hub.mailboxes.update(&self.mailbox, |inbox| {
            let result = change(inbox);
            for step in std::mem::take(&mut inbox.steps) {
                self.hub.commands.tell(&Command::Session(self.id, step));
            }
            result
        })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let last = self.update(|inbox| inbox.disconnect(self.with_will, self.expiry_s));
        let last = Command::Session(self.id, last);
        match *self.only_publishes.get_mut() {
            true => self.hub.commands.tell_soon(&last),
            false => self.hub.commands.tell(&last),
        }
        self.hub.mailboxes.table().remove(&self.id);
    }
}
