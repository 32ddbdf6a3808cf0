//! The connection's side of a consumer: the sink that the queue's shard delivers to.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use bellwether_admission::{Admission, Reads};
use bellwether_cluster::auth::DeliveryGate;
use bellwether_cluster::stats::IndexedConsumer;
use bellwether_protocol::client::{
    BrokerFrame, ConsumerAttached, ConsumerTerms, DeliveredRun, Response,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{
    BrokerId, ConsumerHandle, Epoch, Offset, OffsetRange, QueueId, RequestId,
};
use bellwether_protocol::names::QueueName;
use bellwether_protocol::partitions::ReaderRole;
use bellwether_protocol::stream::ReaderAttached;
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::input::{
    ConsumerKey, ConsumerSink, Lease, MessageSelector, ReadPermit, ShardInput,
};
use bellwether_telemetry::memory::{PermitWaiter, PlaceInLine};
use parking_lot::{Mutex, MutexGuard};

use super::Service;
use super::held_deliveries::HeldDeliveries;
use super::outbox::{Delivery, Outbox};

/// An emptied list of unwritten runs keeps room for this many.
const UNWRITTEN_KEPT_MAX: usize = 64;

/// One consumer, shared by the connection's reader and writer and the queue's shard.
pub(super) struct ClientConsumer {
    pub key: ConsumerKey,
    pub handle: ConsumerHandle,
    /// The queue name that the client gave.
    pub queue_name: QueueName,
    pub terms: ConsumerTerms,
    weak_self: Weak<ClientConsumer>,
    queue: OnceLock<QueueId>,
    selector: OnceLock<Arc<dyn MessageSelector>>,
    /// The attach request, until it is answered. The response precedes the first delivery.
    attach_request: Mutex<Option<RequestId>>,
    /// Unanswered pull requests, oldest first.
    pulls: Mutex<VecDeque<RequestId>>,
    /// The runs in the outbox whose write has not begun, in order.
    unwritten: Mutex<VecDeque<OffsetRange>>,
    /// Once set, this consumer's deliveries that are still in the outbox are dropped.
    closed: AtomicBool,
    /// The highest [`bellwether_protocol::client::Settle::number`] received so far.
    last_settle_number: AtomicU64,
    /// Its entry in the registry, while it is open.
    indexed: Mutex<Option<IndexedConsumer>>,
    /// `None` on a relay connection, whose other end counts for its own clients.
    held: Mutex<Option<HeldDeliveries>>,
    /// Set if a login service decides for its user.
    gate: OnceLock<DeliveryGate>,
    place: PlaceInLine,
    outbox: Arc<Outbox>,
    service: Arc<Service>,
}

impl ClientConsumer {
    pub fn new(
        key: ConsumerKey,
        handle: ConsumerHandle,
        queue_name: QueueName,
        terms: ConsumerTerms,
        request: RequestId,
        outbox: Arc<Outbox>,
        service: Arc<Service>,
    ) -> Arc<ClientConsumer> {
        service.metrics.consumers.add(1);
        Arc::new_cyclic(|me| ClientConsumer {
            key,
            handle,
            queue_name,
            terms,
            weak_self: me.clone(),
            queue: OnceLock::new(),
            selector: OnceLock::new(),
            attach_request: Mutex::new(Some(request)),
            pulls: Mutex::default(),
            unwritten: Mutex::default(),
            closed: AtomicBool::new(false),
            last_settle_number: AtomicU64::new(0),
            indexed: Mutex::default(),
            held: Mutex::default(),
            gate: OnceLock::new(),
            place: PlaceInLine::default(),
            outbox,
            service,
        })
    }

    /// The consumer's queue, once its name has been resolved.
    pub fn queue(&self) -> Option<QueueId> {
        self.queue.get().copied()
    }

    pub fn set_queue(&self, queue: QueueId) {
        self.queue.get_or_init(|| queue);
        // An ack frees nothing in a stream.
        if QueueKind::of(queue).is_stream() {
            self.set_held(None);
        }
    }

    /// Has a login service asked again about the consumer. A lasting denial closes it alone.
    pub fn follow_login_service(&self, admission: &Admission) {
        if admission.rights().service().is_none() {
            return;
        }
        let (woken, ended) = (self.weak_self.clone(), self.weak_self.clone());
        let wake = Arc::new(move || {
            if let Some(consumer) = woken.upgrade() {
                consumer.resume();
            }
        });
        let end = move |refusal| {
            if let Some(consumer) = ended.upgrade() {
                tokio::spawn(consumer.revoke(refusal));
            }
        };
        let check = Reads::of_queue(&self.queue_name).into_check();
        if let Some(gate) = admission.delivery_gate_with(check, wake, end) {
            self.gate.get_or_init(|| gate);
        }
    }

    async fn revoke(self: Arc<Self>, refusal: ErrorBody) {
        self.closed(refusal);
        if let Some(queue) = self.queue() {
            self.service.send_to(queue, ShardInput::Detach { queue, consumer: self.key }).await;
        }
    }

    pub fn set_held(&self, held: Option<HeldDeliveries>) {
        *self.held.lock() = held;
    }

    pub fn update_held(&self, change: impl FnOnce(&mut HeldDeliveries)) {
        if let Some(held) = &mut *self.held.lock() {
            change(held);
        }
    }

    pub fn set_selector(&self, selector: Arc<dyn MessageSelector>) {
        self.selector.get_or_init(|| selector);
    }

    pub fn set_indexed(&self, indexed: Option<IndexedConsumer>) {
        *self.indexed.lock() = indexed;
    }

    /// Closes the consumer. Returns `false` if it was already closed.
    pub fn close(&self) -> bool {
        let first = !self.closed.swap(true, Ordering::AcqRel);
        if first {
            self.service.metrics.consumers.subtract(1);
            self.set_indexed(None);
            self.set_held(None);
            self.fail_open_pulls();
        }
        first
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Records a settle number and returns whether it is higher than all earlier ones.
    pub fn accept_settle_number(&self, number: u64) -> bool {
        self.last_settle_number.fetch_max(number, Ordering::AcqRel) < number
    }

    /// Registers a pull request. It is answered by [`ConsumerSink::pulled`], or fails when the
    /// consumer closes.
    pub fn pulls(&self, id: RequestId) {
        self.open_pulls().push_back(id);
        if self.is_closed() {
            self.fail_open_pulls();
        }
    }

    fn open_pulls(&self) -> MutexGuard<'_, VecDeque<RequestId>> {
        self.pulls.lock()
    }

    /// Records that the socket has accepted the first bytes of the next `runs` runs.
    pub fn begin_writing(&self, runs: usize) {
        let mut unwritten = self.unwritten_runs();
        let runs = runs.min(unwritten.len());
        unwritten.drain(..runs);
        if unwritten.is_empty() {
            unwritten.shrink_to(UNWRITTEN_KEPT_MAX);
        }
    }

    fn unwritten_runs(&self) -> MutexGuard<'_, VecDeque<OffsetRange>> {
        self.unwritten.lock()
    }

    fn fail_open_pulls(&self) {
        let open = std::mem::take(&mut *self.open_pulls());
        self.outbox.push_all(open.into_iter().map(closed_failure));
    }

    /// Fails a request about this consumer because the consumer has ended.
    pub fn fail_request(&self, id: RequestId) {
        self.outbox.push(closed_failure(id));
    }

    /// Closes the consumer and fails its attach request.
    pub fn fail_attach(&self, error: ErrorBody) {
        self.close();
        if let Some(id) = self.take_attach_request() {
            self.outbox.push(BrokerFrame::Failure { id, error });
        }
    }

    /// Asks whether this broker, and one that relays for the client, have memory for `bytes`. If
    /// not, the consumer is resumed later.
    pub fn take_permit(&self, bytes: u64) -> bool {
        self.outbox.is_allowed(|| self.weak_self.upgrade(), bytes)
            && self.service.metrics.memory.permit_delivery((self, &self.weak_self), bytes)
    }

    fn take_attach_request(&self) -> Option<RequestId> {
        self.attach_request.lock().take()
    }
}

fn closed_failure(id: RequestId) -> BrokerFrame {
    let text = "the consumer was closed; its unsettled messages are requeued";
    BrokerFrame::Failure { id, error: ErrorBody::not_done(ErrorCode::Stale, text) }
}

impl PermitWaiter for ClientConsumer {
    fn place(&self) -> &PlaceInLine {
        &self.place
    }

    fn resume(&self) {
        if let Some(consumer) = self.weak_self.upgrade() {
            self.outbox.resume(consumer);
        }
    }
}

impl ConsumerSink for ClientConsumer {
    fn is_closed(&self) -> bool {
        ClientConsumer::is_closed(self)
    }

    fn selector(&self) -> Option<Arc<dyn MessageSelector>> {
        self.selector.get().cloned()
    }

    fn relayed_by(&self) -> Option<(BrokerId, ConsumerHandle)> {
        self.service.relay_origin.map(|broker| (broker, self.handle))
    }

    fn link_epochs(&self, starts: Vec<(Epoch, Offset)>) {
        self.outbox.push(BrokerFrame::LinkEpochs { consumer: self.handle, starts });
    }

    fn attached(&self, attached: ConsumerAttached) {
        if let Some(id) = self.take_attach_request() {
            let response = Response::ConsumerAttached(attached);
            self.outbox.push(BrokerFrame::Response { id, response });
        }
    }

    fn reader_attached(&self, attached: ReaderAttached) {
        if let Some(id) = self.take_attach_request() {
            let response = Response::ReaderAttached(attached);
            self.outbox.push(BrokerFrame::Response { id, response });
        }
    }

    fn partition(&self) -> Option<usize> {
        self.service.catalog.partition_index(self.queue()?)
    }

    fn role_changed(&self, role: ReaderRole) {
        if !self.is_closed() {
            self.outbox.push(BrokerFrame::ReaderRole { consumer: self.handle, role });
        }
    }

    fn deliver(&self, epoch: Epoch, lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        let Some(outlet) = self.weak_self.upgrade() else { return false };
        let offsets = |run: &DeliveredRun| {
            OffsetRange::new(run.first, run.first.plus(run.messages.count().into()))
        };
        self.unwritten_runs().extend(runs.iter().map(offsets));
        let messages = runs.iter().map(|run| u64::from(run.messages.count())).sum();
        self.outbox.delivery_meter().add(Instant::now(), messages);
        self.update_held(|held| held.on_delivered(&runs, &self.service.metrics.limits));
        self.outbox.deliver(Delivery { outlet, epoch, lease, runs })
    }

    fn has_capacity(&self) -> bool {
        self.gate.get().is_none_or(|gate| gate.admits(|| true))
            && self.weak_self.upgrade().is_some_and(|outlet| self.outbox.has_capacity_for(outlet))
    }

    fn is_short_of_memory(&self) -> bool {
        self.outbox.refuses_large_deliveries()
    }

    fn permit_cached(&self, bytes: u64) -> bool {
        self.take_permit(bytes)
    }

    fn reserve_read(&self, bytes: u64) -> Option<ReadPermit> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        Some(Box::new(self.outbox.reserve_read(self.weak_self.upgrade()?, bytes)?))
    }

    fn take_unwritten(&self) -> Vec<OffsetRange> {
        // A write that is under way ends first. Later ones skip a closed consumer.
        let _no_write = self.outbox.lock_writing();
        if self.is_closed() {
            std::mem::take(&mut *self.unwritten_runs()).into()
        } else {
            Vec::new()
        }
    }

    fn settled(&self, up_to: u64) {
        self.update_held(|held| held.on_committed(up_to, &self.service.metrics.limits));
        if !self.is_closed() {
            self.outbox.push_settled(self.handle, up_to);
        }
    }

    fn settle_failed(&self, number: u64, error: ErrorBody) {
        self.update_held(|held| held.on_refused(number));
        if !self.is_closed() {
            self.outbox.push(BrokerFrame::SettleFailed { consumer: self.handle, number, error });
        }
    }

    fn pulled(&self, total: u64, ready: Option<u64>) {
        let open = self.open_pulls().pop_front();
        if let Some(id) = open {
            let ready = ready.filter(|_| self.service.serves_relay);
            let response = Response::Pulled { total, ready };
            self.outbox.push(BrokerFrame::Response { id, response });
        }
    }

    fn revoked(&self, ranges: Vec<OffsetRange>) {
        self.update_held(|held| held.on_returned(&ranges));
        if !self.is_closed() {
            self.outbox.push(BrokerFrame::TakenBack { consumer: self.handle, ranges });
        }
    }

    fn closed(&self, error: ErrorBody) {
        let error = match self.queue() {
            Some(queue) => self.service.catalog.with_leader(queue, error),
            None => error,
        };
        if !self.close() {
            return;
        }
        match self.take_attach_request() {
            Some(id) => self.outbox.push(BrokerFrame::Failure { id, error }),
            None => self.outbox.push(BrokerFrame::ConsumerClosed { consumer: self.handle, error }),
        }
    }
}
