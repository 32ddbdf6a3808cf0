//! A replica's turns, pauses, deletes and start as leader.

use super::*;

/// With hash order, a run could not be reproduced.
#[tokio::test]
async fn queues_act_in_insertion_order() {
    let mut world = World::new();
    let queues: Vec<QueueId> = (0..40).rev().map(|id| QueueId(Uuid::from_u128(id))).collect();
    for queue in &queues {
        world.reads_of(*queue, state(Some(2), &[1, 2]), 0);
    }
    world.sent.0.lock().clear();
    let (peer, side, store) = (incarnation(2), Side::Dialed, StoreId(Uuid::nil()));
    let up = PeerEvent::Up { peer, store, side, promises: None };
    world.shard.handle_input(ShardInput::Peer(up));
    let sent = std::mem::take(&mut *world.sent.0.lock());
    let subscribed = sent.iter().flat_map(|frame| match frame {
        PeerFrame::Subscribe(subscriptions) => {
            subscriptions.iter().map(|subscription| subscription.queue).collect()
        }
        _ => Vec::new(),
    });
    assert_eq!(subscribed.collect::<Vec<_>>(), queues);
}

/// A leader with a stalled disk cannot commit, so a new replica must learn of a stall that has
/// already begun (guarantee G10).
#[tokio::test]
async fn replica_created_during_a_disk_stall_declines_leadership() {
    let leads = |stalls: bool| {
        let mut world = World::new();
        world.shard.handle_input(ShardInput::DiskStalls(stalls));
        world.reads(state(Some(1), &[1, 2]), 0);
        world.shard.queues[&QUEUE].log().replica().leader_epoch().is_some()
    };
    assert!(leads(false));
    assert!(!leads(true), "a replica with a stalled disk should decline leadership");
}

/// Otherwise the first publish to an idle queue would be rejected although another broker has free
/// space.
#[tokio::test]
async fn idle_queue_is_marked_for_handover_when_the_disk_is_full() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    world.is_followed().await;
    assert_eq!(world.shard.timers.misplaced(), []);
    let mut full = crate::test_support::record(incarnation(1));
    full.disk_full = true;
    let brokers = vec![full, crate::test_support::record(incarnation(2))];
    world.shard.handle_input(ShardInput::Brokers(Arc::new(LiveBrokers {
        brokers,
        is_loaded: true,
        ..LiveBrokers::default()
    })));
    world.shard.end_turn();
    assert_eq!(world.shard.timers.misplaced(), [QUEUE]);
}

/// Recording the commit in the coordinator would change the version that the delete is conditional
/// on, and the delete would fail.
#[tokio::test]
async fn commit_is_not_recorded_while_a_delete_is_pending() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let delete = |reply| ShardInput::PrepareDelete {
        queue: QUEUE,
        if_unused: false,
        if_empty: false,
        reply,
    };
    let (reply, mut prepared) = oneshot::channel();
    world.shard.handle_input(delete(reply));
    assert_eq!(prepared.try_recv().unwrap().unwrap().version, Version(0));
    world.shard.record_commits();
    assert_eq!(world.shard.queues[&QUEUE].log().commit_recorded_at(), None);
    world.shard.handle_input(ShardInput::DeleteDecided {
        queue: QUEUE,
        epoch: Epoch(1),
        deleted: false,
    });
    world.shard.record_commits();
    assert!(
        world.shard.queues[&QUEUE].log().commit_recorded_at().is_some(),
        "the commit should be recorded, because replica 2 is out of the ISR"
    );
}

/// The pending change bumps the state's version, so a delete conditional on the earlier version
/// would fail.
#[tokio::test]
async fn delete_waits_for_a_pending_state_change() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.shard.record_commits();
    let delete = |reply| ShardInput::PrepareDelete {
        queue: QUEUE,
        if_unused: false,
        if_empty: false,
        reply,
    };
    let (reply, mut prepared) = oneshot::channel();
    world.shard.handle_input(delete(reply));
    world.shard.end_turn();
    assert!(prepared.try_recv().is_err(), "the delete should wait for the pending state change");
    let (reply, mut second) = oneshot::channel();
    world.shard.handle_input(delete(reply));
    assert_eq!(second.try_recv().unwrap().unwrap_err().code, ErrorCode::InUse);
    world.reads(state(Some(1), &[1]), 1);
    world.shard.tick(false);
    world.shard.end_turn();
    assert_eq!(
        prepared.try_recv().unwrap().unwrap().version,
        Version(1),
        "the delete should use the version after the state change"
    );
}

/// After a pause longer than the follower timeout, a leader that handled a follower's reconnect
/// first would mistake its own pause for that follower's failure.
#[tokio::test]
async fn shard_detects_a_process_pause_before_handling_any_event() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let began = Instant::now();
    let mut forgives = |at: Instant, woken| {
        world.shard.turn(at, woken, [], []);
        let guards = world.shard.queues.get_mut(&QUEUE).unwrap().log_mut().take_guards().0;
        guards.times(bellwether_replication::Guard::ProcessPauseIsNotLag)
    };
    assert_eq!(forgives(began, WakeReason::Tick), 0);
    let later = began + Duration::from_secs(5);
    assert_eq!(forgives(later, WakeReason::Event), 1);
    assert_eq!(
        forgives(later + Duration::from_millis(10), WakeReason::Tick),
        0,
        "a pause should be reported only once"
    );
}

/// A delete that cannot reach the coordinator must not block the queue.
#[tokio::test]
async fn delete_times_out_if_a_pending_state_change_is_never_decided() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world.shard.record_commits();
    let (reply, mut prepared) = oneshot::channel();
    let (if_unused, if_empty) = (false, false);
    world.shard.handle_input(ShardInput::PrepareDelete {
        queue: QUEUE,
        if_unused,
        if_empty,
        reply,
    });
    world.shard.context.begin(Instant::now() + std::time::Duration::from_secs(6));
    world.shard.tick(false);
    world.shard.end_turn();
    let error = prepared.try_recv().unwrap().unwrap_err();
    assert_eq!((error.code, error.outcome), (ErrorCode::CoordinatorUnavailable, Outcome::NotDone));
    assert!(!world.shard.queues[&QUEUE].log().is_delete_pending());
}

/// The queue may already be deleted, and the confirmed message with it (guarantee G8).
#[tokio::test]
async fn leader_confirms_nothing_while_a_delete_is_pending() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let producer = Arc::new(isolation::OutcomeRecorder::default());
    world.publishes_for(&producer, 1);
    let (reply, mut prepared) = oneshot::channel();
    let (if_unused, if_empty) = (false, false);
    world.shard.handle_input(ShardInput::PrepareDelete {
        queue: QUEUE,
        if_unused,
        if_empty,
        reply,
    });
    assert!(prepared.try_recv().unwrap().is_ok());
    let committed = |world: &World| world.shard.queues[&QUEUE].log().replica().log().high_watermark;
    let end = world.end();
    world.until(|world| committed(world) == end).await;
    assert_eq!(producer.sent(), []);
    world.shard.handle_input(ShardInput::DeleteDecided {
        queue: QUEUE,
        epoch: Epoch(1),
        deleted: false,
    });
    world.shard.end_turn();
    assert_eq!(producer.sent(), [(1, None)], "a failed delete should release the confirm");
}

/// A leader that can no longer sync would block the queue although other replicas are intact
/// (guarantee G10).
#[tokio::test]
async fn journal_failure_stops_the_queues_with_its_reason() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    std::fs::remove_dir_all(world.folder.path()).unwrap();
    // Overflow the open segment. The journal cannot create another one.
    for _ in 0..8 {
        world.publishes(16, 1024);
    }
    world.until(|world| world.shard.store_failed.is_some()).await;
    let replica = world.shard.queues[&QUEUE].log().replica();
    assert_eq!(
        (replica.stop_reason(), replica.leader_epoch()),
        (world.shard.store_failed.as_deref(), None)
    );
}

/// A candidate must not mistake a starting broker's silence for an empty log (guarantee G1).
#[tokio::test]
async fn broker_without_a_log_position_reports_whether_its_replica_stopped() {
    let mut world = World::new();
    let starting = NoPosition { queue: QUEUE, member: member(1), stopped: false };
    assert_eq!(
        world.asked_for_positions(),
        PeerFrame::Positions(Vec::new(), vec![starting]),
        "a missing replica may still start, so it should not be reported as stopped"
    );
    world.reads(state(None, &[1, 2]), 0);
    let PeerFrame::Positions(positions, without) = world.asked_for_positions() else {
        panic!("expected a Positions frame");
    };
    assert_eq!((positions.len(), without.len()), (1, 0));
    world.shard.handle_input(ShardInput::Incarnation(None));
    let silent = PeerFrame::Positions(Vec::new(), vec![starting]);
    assert_eq!(
        world.asked_for_positions(),
        silent,
        "no position should be reported until the queue states are reloaded"
    );
    let why = "its log is damaged".to_owned();
    world.shard.with_queue(QUEUE, |queue, ctx| {
        queue.step(ctx, bellwether_replication::Event::InvariantViolated { why });
    });
    let stopped = NoPosition { stopped: true, ..starting };
    assert_eq!(world.asked_for_positions(), PeerFrame::Positions(Vec::new(), vec![stopped]));
}

/// A consumer that records whether it was attached.
#[derive(Default)]
struct Attached(std::sync::atomic::AtomicBool);

impl ConsumerSink for Attached {
    fn attached(&self, _attached: ConsumerAttached) {
        self.0.store(true, std::sync::atomic::Ordering::Relaxed);
    }
    fn deliver(&self, _epoch: Epoch, _lease: Lease, _runs: Vec<DeliveredRun>) -> bool {
        panic!("unexpected delivery from an empty queue");
    }
    fn settled(&self, up_to: u64) {
        panic!("unexpected settle confirmation up to {up_to}");
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        panic!("unexpected failure of settle {number}: {error:?}");
    }
    fn closed(&self, error: ErrorBody) {
        panic!("{error:?}");
    }
}

/// A consumer may settle its claim at once. If it attached sooner, it could settle a message that
/// an isolated, deposed leader then redelivers under its lease (guarantee G3).
#[tokio::test]
async fn consumer_attaches_only_after_earlier_leases_have_expired() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let deliver_from = |world: &World| world.shard.queues[&QUEUE].log().term().deliver_from();
    let may = deliver_from(&world);
    world.shard.context.begin(may.checked_sub(Duration::from_millis(1)).unwrap());
    let sink = Arc::new(Attached::default());
    let (reply, mut answered) = oneshot::channel();
    world.shard.handle_input(ShardInput::Attach(AttachConsumer {
        history: None,
        queue: QUEUE,
        consumer: ConsumerKey(1),
        prefetch: 1,
        prefetch_bytes: 0,
        claim: None,
        priority: 0,
        terms: bellwether_protocol::client::ConsumerTerms::default(),
        sink: sink.clone(),
        reply,
    }));
    world.shard.end_turn();
    // Once the log names the consumer, only the leases keep it waiting.
    world.block_until(|world| world.shard.queues[&QUEUE].log().machine().has_logged_kind(false));
    let is_attached = || sink.0.load(std::sync::atomic::Ordering::Relaxed);
    assert!(
        !is_attached(),
        "a restarted broker should wait out the lease grants that it may have made"
    );
    world.shard.context.begin(may);
    world.shard.with_queue(QUEUE, |_, ctx| ctx.touch(QUEUE));
    world.shard.end_turn();
    assert!(is_attached());
    assert!(answered.try_recv().unwrap().is_ok());
}

/// A consumer that its connection has closed.
struct Closed;

impl ConsumerSink for Closed {
    fn is_closed(&self) -> bool {
        true
    }
    fn attached(&self, attached: ConsumerAttached) {
        panic!("a closed consumer was attached: {attached:?}");
    }
    fn deliver(&self, _epoch: Epoch, _lease: Lease, _runs: Vec<DeliveredRun>) -> bool {
        panic!("unexpected delivery to a closed consumer");
    }
    fn settled(&self, up_to: u64) {
        panic!("unexpected settle confirmation up to {up_to}");
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        panic!("unexpected failure of settle {number}: {error:?}");
    }
    fn closed(&self, error: ErrorBody) {
        panic!("{error:?}");
    }
}

/// A client sends an attach and a detach, and disconnects. No second detach follows, so that
/// consumer would hold its messages for ever (guarantee G10).
#[tokio::test]
async fn attach_that_its_detach_has_overtaken_is_refused() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    let deliver_from = world.shard.queues[&QUEUE].log().term().deliver_from();
    world.shard.context.begin(deliver_from);
    let consumer = ConsumerKey(1);
    let (reply, mut answered) = oneshot::channel();
    world.shard.handle_input(ShardInput::Detach { queue: QUEUE, consumer });
    world.shard.handle_input(ShardInput::Attach(AttachConsumer {
        history: None,
        queue: QUEUE,
        consumer,
        prefetch: 1,
        prefetch_bytes: 0,
        claim: None,
        priority: 0,
        terms: bellwether_protocol::client::ConsumerTerms::default(),
        sink: Arc::new(Closed),
        reply,
    }));
    world.shard.end_turn();
    let refusal = answered.try_recv().unwrap().unwrap_err();
    assert_eq!(refusal.code, bellwether_protocol::error::ErrorCode::Stale);
}
