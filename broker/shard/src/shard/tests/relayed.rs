//! Relayed consumers and counts, on a queue's leader and on a reply queue.

use bellwether_protocol::client::{ConsumerTerms, Flow, RelayCounts, Settlement};
use bellwether_protocol::ids::{Offset, OffsetRange, Seq};
use bellwether_protocol::message::{MessageBlock, Properties};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::partitions::ReaderRole;

use super::super::input::{Closing, ConsumerSettle, MessageSelector, QueuePublish};
use super::expiring::Outcomes;
use super::*;

/// Records what a consumer receives.
#[derive(Default)]
pub(super) struct Inbox {
    /// Offsets, and whether each was marked as redelivered.
    messages: Mutex<Vec<(u64, bool)>>,
    completed_pulls: AtomicU64,
    /// The ready messages that the last pull reported.
    pub left: Mutex<Option<u64>>,
    pub confirms: AtomicU64,
    /// The number of the last confirmed settle.
    pub settled: AtomicU64,
    pub is_closed: AtomicBool,
    role: Mutex<Option<ReaderRole>>,
    selector: Option<Arc<dyn MessageSelector>>,
}

impl Inbox {
    pub fn selecting(selector: Option<Arc<dyn MessageSelector>>) -> Inbox {
        Inbox { selector, ..Inbox::default() }
    }

    pub fn role(&self) -> Option<ReaderRole> {
        *self.role.lock()
    }

    /// The offsets received since the last call, each with its redelivered flag.
    pub fn take_with_flags(&self) -> Vec<(u64, bool)> {
        std::mem::take(&mut *self.messages.lock())
    }

    /// The offsets received since the last call.
    pub fn take(&self) -> Vec<u64> {
        self.messages.lock().drain(..).map(|(offset, _)| offset).collect()
    }
}

impl ConsumerSink for Inbox {
    fn partition(&self) -> Option<usize> {
        Some(1)
    }
    fn role_changed(&self, role: ReaderRole) {
        *self.role.lock() = Some(role);
    }
    fn selector(&self) -> Option<Arc<dyn MessageSelector>> {
        self.selector.clone()
    }
    fn attached(&self, _attached: ConsumerAttached) {}
    fn deliver(&self, _epoch: Epoch, _lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        for run in runs {
            let offsets = run.first.0..run.first.0 + u64::from(run.messages.count());
            self.messages.lock().extend(offsets.map(|offset| (offset, run.redelivered)));
        }
        true
    }
    fn settled(&self, up_to: u64) {
        self.settled.store(up_to, Relaxed);
        self.confirms.fetch_add(1, Relaxed);
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        panic!("settle {number} failed: {error:?}");
    }
    fn pulled(&self, _total: u64, ready: Option<u64>) {
        *self.left.lock() = ready;
        self.completed_pulls.fetch_add(1, Relaxed);
    }
    fn closed(&self, _error: ErrorBody) {
        self.is_closed.store(true, Relaxed);
    }
}

pub(super) const PUSH: ConsumerTerms =
    ConsumerTerms { pulls: false, ack_timeout_ms: 0, moves: false };
pub(super) const PULL: ConsumerTerms = ConsumerTerms { pulls: true, ..PUSH };
pub(super) const CANCELLED: Flow = Flow { cancelled: true, ..prefetch(9) };

pub(super) const fn prefetch(prefetch: u32) -> Flow {
    Flow::new(prefetch, u64::MAX)
}

/// One queue on a shard whose clock moves only when the test moves it. Nothing commits between two
/// calls of [`Served::commit`], unless an attach waits for its `Consumers` record.
pub(super) struct Served {
    pub world: World,
    pub queue: QueueId,
    now: Instant,
}

impl Served {
    pub async fn new(define: impl FnOnce(&mut World)) -> Served {
        Served::with_id(QUEUE, define).await
    }

    pub async fn with_id(queue: QueueId, define: impl FnOnce(&mut World)) -> Served {
        let mut world = World::new();
        define(&mut world);
        world.reads_of(queue, state(Some(1), &[1]), 0);
        world
            .until(|world| world.shard.queues[&queue].log().replica().serving_epoch().is_some())
            .await;
        let mut served = Served { world, queue, now: Instant::now() };
        // Outlast the lease of any earlier leader.
        served.advance(1_000);
        served
    }

    pub fn log(&self) -> &ReplicatedLog {
        self.world.shard.queues[&self.queue].log()
    }

    /// Advances the clock and handles the timers that are due.
    pub fn advance(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
        self.world.shard.context.begin(self.now);
        self.world.shard.tick(false);
        self.world.shard.end_turn();
    }

    pub fn input(&mut self, input: ShardInput) {
        self.world.shard.handle_input(input);
        self.world.shard.end_turn();
    }

    /// Runs turns until every appended record is applied.
    pub async fn commit(&mut self) {
        while self.log().machine().applied() < self.world.shard.context.logs.end(self.queue) {
            tokio::time::timeout(TIMEOUT, self.world.wake.notified())
                .await
                .expect("timed out waiting for a journal sync");
            self.world.shard.handle_journal_progress();
            self.world.shard.end_turn();
        }
    }

    /// Appends one batch of `count` messages.
    pub fn publish_with(&mut self, count: u32, properties: Properties) {
        let mut messages = MessageBlock::builder();
        // The headers are the map {"a": 1}.
        let headers: &[u8] = &[0x81, 0xa1, b'a', 1];
        (0..count).for_each(|_| messages.push_with_properties(Some(headers), b"body", properties));
        self.input(ShardInput::Publish(vec![QueuePublish {
            queue: self.queue,
            token: 1,
            origin: Arc::new(Outcomes::default()),
            producer: None,
            previous: Seq(0),
            chained: false,
            first: Seq(0),
            resent: false,
            may_be_rerouted: false,
            created_at: self.now,
            age_ms: None,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("k").unwrap(),
            messages: messages.finish(),
            sender: None,
            ids: None,
        }]));
    }

    pub fn publish(&mut self, count: u32) {
        self.publish_with(count, Properties::default());
    }

    pub fn attach(&mut self, key: u64, terms: ConsumerTerms, flow: Flow) -> Arc<Inbox> {
        self.try_attach(key, terms, flow, false).unwrap()
    }

    fn try_attach(
        &mut self,
        key: u64,
        terms: ConsumerTerms,
        flow: Flow,
        exclusive: bool,
    ) -> Result<Arc<Inbox>, ErrorCode> {
        let (inbox, answer) = self.request_attach(key, (terms, flow), exclusive, None);
        self.world.await_attach(answer).map(|()| inbox).map_err(|error| error.code)
    }

    /// Attaches a runner of the only link, which may have to wait.
    pub fn attach_link(&mut self, key: u64) -> Arc<Inbox> {
        self.request_attach(key, (PUSH, prefetch(2)), false, Some(1)).0
    }

    fn request_attach(
        &mut self,
        key: u64,
        (terms, flow): (ConsumerTerms, Flow),
        exclusive: bool,
        link: Option<u64>,
    ) -> (Arc<Inbox>, AttachAnswer) {
        let (inbox, (reply, answer)) = (Arc::new(Inbox::default()), oneshot::channel());
        let attach = AttachConsumer {
            history: None,
            queue: self.queue,
            consumer: ConsumerKey(key),
            prefetch: flow.prefetch,
            prefetch_bytes: 0,
            claim: None,
            priority: 0,
            terms,
            sink: inbox.clone(),
            reply,
        };
        self.input(ShardInput::AttachRelayed { attach: Box::new(attach), link, exclusive, flow });
        (inbox, answer)
    }

    pub fn regulate(&mut self, key: u64, flow: Flow) {
        let (consumer, (reply, mut answer)) = (ConsumerKey(key), oneshot::channel());
        self.input(ShardInput::Regulate { queue: self.queue, consumer, flow, reply });
        answer.try_recv().unwrap().unwrap();
    }

    pub fn settle(&mut self, key: u64, settlement: Settlement, offset: u64) {
        self.settle_numbered(key, settlement, offset, 1);
    }

    pub fn settle_numbered(&mut self, key: u64, settlement: Settlement, offset: u64, number: u64) {
        self.input(ShardInput::Settle(vec![ConsumerSettle {
            queue: self.queue,
            consumer: ConsumerKey(key),
            number,
            epoch: self.world.shard.serves(self.queue).unwrap_or(Epoch(1)),
            settlement,
            ranges: vec![OffsetRange::new(Offset(offset), Offset(offset + 1))],
            to: None,
            revocations_seen: None,
            step: None,
            annotations: None,
            retry_after_ms: None,
            cause: Default::default(),
        }]));
    }

    pub fn get(&mut self, key: u64) {
        let consumer = ConsumerKey(key);
        self.input(ShardInput::Pull { queue: self.queue, consumer, messages: 1, waits: false });
    }

    pub fn detach(&mut self, key: u64) {
        self.input(ShardInput::Detach { queue: self.queue, consumer: ConsumerKey(key) });
    }

    pub fn request_counts(
        &mut self,
        touch: bool,
        committed: bool,
    ) -> oneshot::Receiver<Result<RelayCounts, ErrorBody>> {
        let (reply, answer) = oneshot::channel();
        self.input(ShardInput::Counts { queue: self.queue, touch, committed, reply });
        answer
    }

    /// The number of ready messages and of consumers.
    pub fn counts(&mut self) -> (u64, u32) {
        let counts = self.request_counts(false, false).try_recv().unwrap().unwrap();
        (counts.ready, counts.consumers)
    }

    pub fn is_auto_deleted(&self) -> bool {
        !self.world.keeper.unused.lock().is_empty()
    }
}

#[tokio::test]
async fn prefetch_and_byte_window_change_while_attached() {
    let mut queue = Served::new(|_| {}).await;
    (0..4).for_each(|_| queue.publish(1));
    queue.commit().await;
    let inbox = queue.attach(1, PUSH, Flow { bytes_total: 1, ..prefetch(2) });
    assert_eq!(inbox.take(), [1], "one delivery may cross the window");
    queue.regulate(1, prefetch(2));
    assert_eq!(inbox.take(), [2]);
    queue.regulate(1, prefetch(3));
    assert_eq!(inbox.take(), [3]);
    queue.regulate(1, prefetch(1));
    queue.settle(1, Settlement::Ack, 1);
    assert_eq!(inbox.take(), [0; 0]);
}

#[tokio::test]
async fn cancelled_consumer_keeps_what_it_was_sent_and_releases_the_rest() {
    let mut queue = Served::new(|_| {}).await;
    (0..2).for_each(|_| queue.publish(1));
    queue.commit().await;
    let first = queue.attach(1, PUSH, Flow { bytes_total: 1, ..prefetch(9) });
    queue.regulate(1, CANCELLED);
    queue.regulate(1, prefetch(9));
    assert_eq!((first.take(), queue.counts()), (vec![1], (1, 0)));
    let second = queue.attach(2, PUSH, prefetch(9));
    assert_eq!(*second.messages.lock(), [(2, false)]);
    queue.settle(1, Settlement::Ack, 1);
    queue.detach(1);
    queue.commit().await;
    assert_eq!((second.take(), queue.counts()), (vec![2], (0, 1)));
}

/// G5: the message may have been on its way, or inside the consumer's broker.
#[tokio::test]
async fn lost_or_stopping_relay_removes_no_message_at_its_delivery_limit() {
    let mut queue = Served::new(|world| world.limits.delivery_limit = Some(1)).await;
    queue.publish(1);
    queue.commit().await;
    for key in 1..=3 {
        assert_eq!(queue.attach(key, PUSH, prefetch(1)).take(), [1]);
        queue.detach(key);
        queue.commit().await;
    }
    for (key, is_shutdown) in [(4, true), (5, false)] {
        assert_eq!(queue.attach(key, PUSH, prefetch(1)).take(), [1]);
        let delivered = vec![OffsetRange::new(Offset(1), Offset(2))];
        let closing = Closing { delivered, is_shutdown };
        queue.input(ShardInput::Close { queue: QUEUE, consumer: ConsumerKey(key), closing });
        queue.commit().await;
    }
    assert_eq!(queue.log().machine().counts().undeliverable, 1);
}

#[tokio::test]
async fn second_runner_of_a_link_does_not_overtake_the_first() {
    let mut queue = Served::new(|_| {}).await;
    queue.publish(3);
    queue.commit().await;
    let first = queue.attach_link(1);
    queue.commit().await;
    let second = queue.attach_link(2);
    assert_eq!((first.take(), second.take()), (vec![1, 2], vec![]));
    queue.detach(1);
    queue.commit().await;
    assert_eq!(second.take(), [1, 2]);
}

#[tokio::test]
async fn exclusive_consumer_conflicts_only_with_active_consumers() {
    let mut queue = Served::new(|_| {}).await;
    queue.attach(1, PULL, prefetch(1));
    queue.attach(2, PUSH, prefetch(1));
    assert_eq!(queue.try_attach(3, PUSH, prefetch(1), true).err(), Some(ErrorCode::InUse));
    queue.regulate(2, CANCELLED);
    queue.try_attach(3, PUSH, prefetch(1), true).unwrap();
    assert_eq!(queue.try_attach(4, PUSH, prefetch(1), false).err(), Some(ErrorCode::InUse));
    queue.attach(4, PULL, prefetch(1));
    queue.attach(5, PUSH, CANCELLED);
    queue.detach(3);
    queue.attach(6, PUSH, prefetch(1));
    assert_eq!(queue.counts(), (0, 1));
}

#[tokio::test]
async fn get_and_counts_see_earlier_publishes_and_requeues() {
    let mut queue = Served::new(|_| {}).await;
    let inbox = queue.attach(1, PULL, prefetch(9));
    queue.publish(2);
    queue.get(1);
    let mut counts = queue.request_counts(false, true);
    assert!(counts.try_recv().is_err());
    assert_eq!(inbox.completed_pulls.load(Relaxed), 0);
    queue.commit().await;
    assert_eq!((inbox.take(), counts.try_recv().unwrap().unwrap().ready), (vec![2], 1));
    queue.settle(1, Settlement::Return, 2);
    queue.get(1);
    queue.commit().await;
    assert_eq!((inbox.take(), inbox.completed_pulls.load(Relaxed)), (vec![2], 2));
}

#[tokio::test]
async fn new_ephemeral_queue_answers_counts_without_a_sync() {
    let (mut world, queue) = (World::new(), crate::names::ephemeral::id(BrokerId(1), 1));
    world.reads_of(queue, state(Some(1), &[1]), 0);
    let (reply, mut counts) = oneshot::channel();
    world.shard.handle_input(ShardInput::Counts { queue, touch: false, committed: false, reply });
    world.shard.end_turn();
    assert!(!world.shard.queues[&queue].service_as::<WorkQueue>().has_barriers());
    assert!(world.shard.queues[&queue].log().replica().serving_epoch().is_some());
    assert_eq!(counts.try_recv().unwrap().unwrap(), RelayCounts::default());
}

#[tokio::test]
async fn waiting_counts_fail_when_the_leadership_ends() {
    let mut queue = Served::new(|_| {}).await;
    queue.publish(1);
    let mut counts = queue.request_counts(false, true);
    queue.world.reads(QueueState { epoch: Epoch(2), ..state(Some(2), &[2]) }, 1);
    assert_eq!(counts.try_recv().unwrap().unwrap_err().code, ErrorCode::NotLeader);
}

#[tokio::test]
async fn requeued_and_timed_out_messages_are_not_overtaken() {
    let mut queue = Served::new(|_| {}).await;
    queue.publish(3);
    queue.commit().await;
    let inbox = queue.attach(1, ConsumerTerms { ack_timeout_ms: 1_000, ..PUSH }, prefetch(1));
    queue.settle(1, Settlement::Return, 1);
    queue.commit().await;
    queue.advance(1_100);
    queue.commit().await;
    queue.settle(1, Settlement::Ack, 1);
    assert_eq!(inbox.take(), [1, 1, 1, 2]);
}

#[tokio::test]
async fn auto_delete_waits_ten_seconds_after_a_relayed_consumer() {
    let mut queue = Served::new(|world| world.lifetime.auto_delete = true).await;
    queue.attach(1, PULL, prefetch(1));
    queue.attach(2, PUSH, prefetch(1));
    queue.regulate(2, CANCELLED);
    queue.advance(9_999);
    assert!(!queue.is_auto_deleted());
    queue.advance(1);
    assert!(queue.is_auto_deleted());
}

#[tokio::test]
async fn get_and_touch_renew_the_expiry_but_an_idle_puller_does_not() {
    let mut queue = Served::new(|world| world.lifetime.expires_ms = Some(60_000)).await;
    queue.attach(1, PULL, prefetch(1));
    queue.get(1);
    queue.advance(59_999);
    queue.request_counts(true, false);
    queue.advance(59_999);
    queue.counts();
    assert!(!queue.is_auto_deleted());
    queue.advance(1);
    assert!(queue.is_auto_deleted());
}

#[tokio::test]
async fn only_amqp_ignores_held_messages_and_pullers_in_a_conditional_delete() {
    let mut queue = Served::new(|world| world.amqp = Some(AmqpDeclaration::default())).await;
    queue.attach(1, PULL, prefetch(1));
    queue.publish(1);
    queue.commit().await;
    let delete = |queue: &mut Served| {
        let (reply, mut answer) = oneshot::channel();
        queue.input(ShardInput::PrepareAmqpDelete {
            queue: QUEUE,
            if_unused: true,
            if_empty: true,
            reply,
        });
        answer.try_recv().unwrap().err().map(|error| error.code)
    };
    assert_eq!(delete(&mut queue), Some(ErrorCode::InUse));
    queue.get(1);
    let (reply, mut native) = oneshot::channel();
    queue.input(ShardInput::PrepareDelete {
        queue: QUEUE,
        if_unused: false,
        if_empty: true,
        reply,
    });
    assert_eq!(native.try_recv().unwrap().err().map(|error| error.code), Some(ErrorCode::InUse));
    assert_eq!(delete(&mut queue), None);
}

#[tokio::test]
async fn in_memory_queue_serves_relayed_consumers() {
    let id = crate::names::reply::id(BrokerId(1), &VirtualHost::default(), 5);
    let mut queue = Served { world: World::new(), queue: id, now: Instant::now() };
    queue.input(ShardInput::OpenReplyQueue { queue: id });
    let inbox = queue.attach(1, PUSH, Flow { bytes_total: 1, ..prefetch(9) });
    (0..2).for_each(|_| queue.publish(1));
    assert_eq!((inbox.take(), queue.counts()), (vec![0], (1, 1)));
    queue.regulate(1, prefetch(9));
    queue.regulate(1, CANCELLED);
    queue.publish(1);
    assert_eq!((inbox.take(), queue.counts()), (vec![1], (1, 0)));
    queue.input(ShardInput::EndReplyQueues { queues: vec![id] });
    let gone = queue.request_counts(false, true).try_recv().unwrap().unwrap_err();
    assert_eq!(gone.code, ErrorCode::NoSuchQueue);
}

#[tokio::test]
async fn relayed_consumers_alternate_while_few_messages_are_ready() {
    let mut queue = Served::new(|_| {}).await;
    let inboxes = [1, 2].map(|key| queue.attach(key, PUSH, prefetch(100)));
    queue.publish(6);
    queue.commit().await;
    assert_eq!(inboxes.map(|inbox| inbox.take()), [[2, 4, 6], [3, 5, 7]]);
}

/// G6: the client still holds the messages, so no consumer may receive them again.
#[tokio::test]
async fn a_relay_that_reconnects_at_once_keeps_its_messages() {
    let mut queue = Served::new(|_| {}).await;
    let first = queue.attach(1, PUSH, prefetch(2));
    queue.publish(2);
    queue.commit().await;
    assert_eq!(first.take(), [2, 3]);
    let other = queue.attach(2, PUSH, prefetch(2));
    queue.detach(1);
    let (again, (reply, mut answer)) = (Arc::new(Inbox::default()), oneshot::channel());
    let ranges = vec![OffsetRange::new(Offset(2), Offset(4))];
    let claim = bellwether_protocol::client::Claim { queue: QUEUE, epoch: Epoch(1), ranges };
    let attach = AttachConsumer {
        history: None,
        queue: QUEUE,
        consumer: ConsumerKey(3),
        prefetch: 2,
        prefetch_bytes: 0,
        claim: Some(Box::new(claim)),
        priority: 0,
        terms: PUSH,
        sink: again.clone(),
        reply,
    };
    queue.input(ShardInput::AttachRelayed {
        attach: Box::new(attach),
        link: None,
        exclusive: false,
        flow: prefetch(2),
    });
    queue.commit().await;
    assert_eq!(answer.try_recv().unwrap(), Ok(()));
    assert_eq!((again.take(), other.take()), (vec![], vec![]));
    queue.settle(3, Settlement::Ack, 2);
}

/// G1: the queue's other consumers have not found the new leader yet.
#[tokio::test]
async fn an_auto_delete_queue_is_not_unused_right_after_a_failover() {
    let mut queue =
        Served::new(|world| (world.lifetime.auto_delete, world.used) = (true, true)).await;
    queue.input(takeover::live(&[1, 2]));
    queue.attach(1, PUSH, prefetch(1));
    queue.fail_over().await;
    queue.relay_answers(1);
    // The takeover gives up broker 2, whose clients may still connect to another broker.
    queue.input(takeover::live(&[1]));
    queue.advance(1_000);
    assert_eq!(queue.delete_if_unused(), Some(ErrorCode::InUse));
}

/// A broker cancels the consumers of a broken connection, and detaches them a moment later.
#[tokio::test]
async fn held_message_comes_first_after_a_single_active_consumer_is_cancelled_and_detached() {
    let mut queue = Served::new(|world| world.single_active_consumer = true).await;
    queue.fill(3).await;
    assert_eq!(queue.attach(1, PUSH, prefetch(1)).take(), [1]);
    let successor = queue.attach(2, PUSH, prefetch(9));
    queue.regulate(1, CANCELLED);
    queue.detach(1);
    queue.commit().await;
    assert_eq!(successor.take(), [1, 2, 3]);
}

#[tokio::test]
async fn get_sees_the_settle_that_frees_its_group() {
    let mut grouped = AmqpDeclaration::default();
    grouped.arguments.insert("x-group-by".into(), "routing-key".into());
    let mut queue = Served::new(|world| world.amqp = Some(grouped)).await;
    queue.fill(3).await;
    let inbox = queue.attach(1, PULL, prefetch(9));
    queue.get(1);
    for (head, settlement) in [(1, Settlement::Ack), (2, Settlement::Reject)] {
        queue.get(1);
        assert_eq!(inbox.take(), [head], "the rest of the group is blocked");
        queue.settle(1, settlement, head);
        queue.get(1);
        queue.commit().await;
    }
    assert_eq!(inbox.take(), [3]);
}
