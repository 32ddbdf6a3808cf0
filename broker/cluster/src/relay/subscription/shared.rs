//! What a subscription's handles, its driver and its connection share: the state machine behind a
//! lock, and the notifications that follow a change.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bellwether_protocol::client::{ConsumerHistory, RequeueCause, Settlement};
use bellwether_protocol::deduplication::may_have_marks;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerIncarnation, ConsumerHandle, Epoch, QueueId};
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::input::Closing;
use bellwether_telemetry::held_bytes::HeldBytes;
use bellwether_telemetry::memory::{LARGE_MESSAGE_BYTES, MemoryCharge, Pool};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::InboxBudget;
use super::keyed::KeyedDeliveries;
use super::marks::DeliveryRef;
use crate::relay::connection::{RelayConnection, RelayConsumer};
use crate::relay::state::{AttachmentId, Event, Output, SubscriptionState};
use crate::relay::{Relay, SubscribeOptions, Taken};

/// The most bytes that may be in transit to one subscription or waiting to be taken.
const WINDOW_BYTES: u64 = 1024 * 1024;

/// A stream's reader gets an eighth of what it has taken, up to this, so that the leader's next
/// disk read overlaps the current delivery. A client that takes nothing keeps the usual window.
const READER_WINDOW_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The window while the outbox memory pool is full.
const WINDOW_BYTES_LOW_MEMORY: u64 = 64 * 1024;

pub(in crate::relay) struct Shared {
    pub relay: Relay,
    pub host: VirtualHost,
    pub queue: QueueId,
    locked: Mutex<Locked>,
    budget: Arc<InboxBudget>,
    wake: Arc<dyn Fn() + Send + Sync>,
    /// Notified after every event.
    progress: Notify,
    /// Notified when an attachment ends. Deliveries do not wake those who wait here.
    losses: Notify,
}

struct Locked {
    state: SubscriptionState,
    keyed: KeyedDeliveries,
    /// `None` for a stream, where an ack frees nothing, and once the subscription has ended.
    held: Option<HeldBytes>,
    route: Option<Route>,
    /// The route's connection is going to poll for output.
    scheduled: bool,
    charge: MemoryCharge,
    /// When the subscription took its place among the queue's consumers.
    placed_at: Option<Instant>,
}

/// Where an attachment's frames go.
#[derive(Clone)]
pub(in crate::relay) struct Route {
    pub connection: Arc<RelayConnection>,
    pub consumer: ConsumerHandle,
    pub attachment: AttachmentId,
}

/// Detaches an abandoned attachment when it is dropped.
pub(in crate::relay) struct DetachGuard(Route);

impl Drop for DetachGuard {
    fn drop(&mut self) {
        self.0.connection.detach(self.0.consumer, None);
    }
}

/// One attachment, as registered with its connection.
struct Attachment {
    shared: Arc<Shared>,
    id: AttachmentId,
}

impl Shared {
    pub fn new(
        relay: Relay,
        host: VirtualHost,
        queue: QueueId,
        options: SubscribeOptions,
        budget: Arc<InboxBudget>,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> Arc<Shared> {
        let overshoot = match options.link {
            Some(_) => relay.inner.metrics.limits.overshoot_of_links(&host),
            None => Arc::clone(&budget.overshoot),
        };
        let locked = Mutex::new(Locked {
            held: (!QueueKind::of(queue).is_stream()).then(|| HeldBytes::new(overshoot)),
            state: SubscriptionState::new(queue, options),
            keyed: KeyedDeliveries::default(),
            route: None,
            scheduled: false,
            placed_at: None,
            charge: MemoryCharge::new(&relay.inner.metrics, Pool::Outboxes, 0),
        });
        let (progress, losses) = (Notify::new(), Notify::new());
        let shared =
            Arc::new(Shared { relay, host, queue, locked, budget, wake, progress, losses });
        shared.budget.add_member(&shared);
        shared
    }

    pub fn read<T>(&self, read: impl FnOnce(&SubscriptionState) -> T) -> T {
        read(&self.lock().state)
    }

    pub(super) fn read_keyed<T>(
        &self,
        read: impl FnOnce(&SubscriptionState, &KeyedDeliveries) -> T,
    ) -> T {
        let locked = self.lock();
        read(&locked.state, &locked.keyed)
    }

    /// Takes messages, and remembers what deduplication needs to know of them.
    pub fn take(self: &Arc<Self>, max_messages: u32) -> Option<Taken> {
        let cluster = &*self.relay.inner.leaders.cluster;
        // Asked first, because a view that has just caught up has a new version.
        let may_be_stale = cluster.may_be_stale();
        let (taken, checks_message_ids) =
            self.update_locked(|Locked { state, keyed, held, .. }| {
                let taken = state.take(max_messages)?;
                self.count_held(held, &taken);
                self.note_size(&taken);
                keyed.refresh(&self.host, self.queue, cluster);
                keyed.on_taken(&taken.run, state);
                Some((taken, keyed.checks_message_ids))
            })?;
        self.record_marks(&taken);
        let mut received = self.budget.received();
        if checks_message_ids || may_be_stale {
            received.add(&taken.run.messages, &self.relay.inner.metrics);
        } else {
            received.note_unrecorded(std::time::Instant::now());
        }
        Some(taken)
    }

    pub fn take_for_link(&self, max: u32, epochs: &RangeInclusive<Epoch>) -> Option<(Taken, u64)> {
        self.update_locked(|Locked { state, held, .. }| {
            state.take_for_link(max, epochs).inspect(|(taken, _)| self.count_held(held, taken))
        })
    }

    /// Settles messages. An ack or a reject waits for the connection's earlier publishes.
    pub fn settle(
        self: &Arc<Self>,
        kind: (Settlement, RequeueCause),
        ids: &[Range<u64>],
        annotations: Option<&Bytes>,
    ) {
        self.release_held(kind.0, ids);
        if kind.0 == Settlement::Return {
            return self.update(|state| state.settle_with(kind, ids, annotations));
        }
        let ack = |stage| self.update(|state| state.settle_after(stage, kind, ids, annotations));
        self.budget.ack_order.ack(self, ack);
    }

    fn release_held(&self, settlement: Settlement, ids: &[Range<u64>]) {
        let full = self.relay.inner.metrics.limits.full_host(&self.host);
        let acked_in = full.as_ref().filter(|_| settlement == Settlement::Ack);
        if let Some(held) = &mut self.lock().held {
            for ids in ids {
                held.remove(ids.clone(), acked_in);
            }
        }
    }

    fn count_held(&self, held: &mut Option<HeldBytes>, taken: &Taken) {
        if let Some(held) = held {
            let is_host_full = self.relay.inner.metrics.limits.full_host(&self.host).is_some();
            held.add(taken.first_id, &taken.run.messages, is_host_full);
        }
    }

    /// The marks may be those of an exchange or of another queue, so every queue's messages count.
    fn record_marks(self: &Arc<Self>, taken: &Taken) {
        for (id, message) in (taken.first_id..).zip(taken.run.messages.entries()) {
            if let Some(headers) = message.headers.filter(|headers| may_have_marks(headers)) {
                let delivery = DeliveryRef { subscription: Arc::downgrade(self), id };
                self.budget.marks.add(&headers, &delivery, &self.relay.inner.metrics);
            }
        }
    }

    /// Changes the state, and schedules any resulting output on the connection.
    pub fn update<T>(&self, change: impl FnOnce(&mut SubscriptionState) -> T) -> T {
        self.update_locked(|locked| change(&mut locked.state))
    }

    fn update_locked<T>(&self, change: impl FnOnce(&mut Locked) -> T) -> T {
        let mut locked = self.lock();
        let (places, bytes_before) = (locked.state.places(), locked.state.inbox_bytes());
        let result = change(&mut locked);
        if self.budget.is_revoked() {
            locked.state.discard_inbox();
        }
        let may_drop = || self.relay.inner.leaders.cluster.may_drop_returned(self.queue);
        locked.state.shed_inbox(self.budget.is_shed() && !may_drop());
        if locked.state.places() != places {
            locked.placed_at = Some(Instant::now());
        }
        let bytes = locked.state.inbox_bytes();
        locked.charge.set(bytes);
        let has_output = !locked.scheduled && locked.state.has_output(self.window(&locked.state));
        let route = locked.route.as_ref().filter(|_| has_output).cloned();
        locked.scheduled |= route.is_some();
        drop(locked);
        if let Some(route) = route {
            route.connection.schedule(route.consumer);
        }
        if bytes != bytes_before {
            self.budget.record(bytes_before, bytes, self.is_memory_low());
        }
        result
    }

    /// Waits until `check` returns something.
    pub async fn wait<T>(&self, check: impl Fn(&SubscriptionState) -> Option<T>) -> T {
        self.wait_on(&self.progress, check).await
    }

    /// Waits until `attachment` is lost or replaced.
    pub async fn lost(&self, attachment: AttachmentId) {
        let is_lost = |state: &SubscriptionState| (!state.is_current(attachment)).then_some(());
        self.wait_on(&self.losses, is_lost).await;
    }

    /// Waits until the settles made so far are committed or can no longer be applied.
    pub async fn flush(&self) {
        let mark = self.read(SubscriptionState::settle_mark);
        self.wait(|state| state.is_flushed(mark).then_some(())).await;
    }

    pub fn route(&self) -> Option<Route> {
        self.lock().route.clone()
    }

    /// Starts an attachment to `leader`. The caller must [`Shared::detach`] before the next one.
    pub fn attach(self: &Arc<Self>, leader: BrokerIncarnation) -> AttachmentId {
        let connection = self.relay.inner.connections.to(leader, &self.host);
        self.lock().state.set_leader(leader);
        let attachment = self.lock().state.begin_attachment();
        match connection.register(Arc::new(Attachment { shared: Arc::clone(self), id: attachment }))
        {
            Ok(consumer) => {
                let mut locked = self.lock();
                let window = self.window(&locked.state);
                let request = locked.state.attach_request(consumer, window);
                locked.route =
                    Some(Route { connection: Arc::clone(&connection), consumer, attachment });
                locked.scheduled = false;
                let history = locked.placed_at.map(|at| ConsumerHistory {
                    age_ms: Some(u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX)),
                    was_served: locked.state.was_served(),
                });
                let read = locked.state.read_terms(request.claim.as_ref());
                let link_id = locked.state.link_id();
                drop(locked);
                connection.attach(request, history, read, link_id);
            }
            Err(error) => self.handle_event(attachment, Event::Lost(error)),
        }
        attachment
    }

    /// Leaves the current connection, if there is one. `closing` is as for
    /// [`RelayConnection::detach`].
    pub fn detach(&self, closing: Option<Closing>) {
        let route = self.lock().route.take();
        if let Some(route) = route {
            route.connection.detach(route.consumer, closing);
        }
    }

    /// Like [`Shared::detach`], but the replica counts the reader until the result is dropped.
    pub fn detach_later(&self) -> Option<DetachGuard> {
        self.lock().route.take().map(DetachGuard)
    }

    pub fn handle_event(&self, attachment: AttachmentId, event: Event) {
        let offers_messages = match &event {
            Event::Attached(_)
            | Event::ReaderAttached(_)
            | Event::Delivered(..)
            | Event::Regulated => true,
            Event::Drained
            | Event::DrainTimedOut
            | Event::LinkEpochs(_)
            | Event::Role(_)
            | Event::Settled(_)
            | Event::Cancelled
            | Event::Lost(_) => false,
        };
        let ends_drain = matches!(event, Event::Drained);
        let (has_messages, is_current, watches_role) = self.update(|state| {
            state.handle_event(attachment, event);
            (state.has_messages(), state.is_current(attachment), state.chooses_offset())
        });
        self.progress.notify_waiters();
        if !is_current {
            self.losses.notify_waiters();
        }
        if offers_messages && has_messages || ends_drain || watches_role {
            (self.wake)();
        }
    }

    pub fn end(&self, error: ErrorBody) {
        self.update(|state| state.end(error));
        self.lock().held = None;
        self.progress.notify_waiters();
        self.losses.notify_waiters();
        (self.wake)();
    }

    async fn wait_on<T>(
        &self,
        changes: &Notify,
        check: impl Fn(&SubscriptionState) -> Option<T>,
    ) -> T {
        loop {
            // Created before the check, so that no notification is missed.
            let changed = changes.notified();
            if let Some(found) = self.read(&check) {
                return found;
            }
            changed.await;
        }
    }

    fn window(&self, state: &SubscriptionState) -> u64 {
        let budget = &self.budget;
        match self.is_memory_low() {
            _ if budget.is_exhausted() || budget.awaits_output() || budget.is_revoked() => 0,
            true => WINDOW_BYTES_LOW_MEMORY,
            false => (state.bytes_read() / 8).clamp(WINDOW_BYTES, READER_WINDOW_BYTES_MAX),
        }
    }

    /// Fetching a large message while the last is written is faster, so it stops only once a
    /// quarter of the outbox pool is in use.
    fn note_size(&self, taken: &Taken) {
        let (messages, memory) = (&taken.run.messages, &self.relay.inner.metrics.memory);
        if messages.len() as u64 > LARGE_MESSAGE_BYTES * u64::from(messages.count())
            && let Some(limit) = memory.limit_of(Pool::Outboxes)
            && memory.held(Pool::Outboxes).get() >= limit / 4
        {
            self.budget.write_large();
        }
    }

    fn is_memory_low(&self) -> bool {
        self.relay.inner.metrics.memory.is_full(Pool::Outboxes)
    }

    fn lock(&self) -> MutexGuard<'_, Locked> {
        self.locked.lock()
    }
}

impl RelayConsumer for Attachment {
    fn handle_event(&self, event: Event) {
        self.shared.handle_event(self.id, event);
    }

    fn poll_output(&self, output: &mut Vec<Output>) {
        let mut locked = self.shared.lock();
        if locked.state.is_current(self.id) {
            locked.scheduled = false;
            let window = self.shared.window(&locked.state);
            locked.state.poll_output(self.id, window, output);
        }
    }
}
