//! Frames, lease grants, forwarded publishes and snapshots between two brokers.

use super::*;

#[tokio::test]
async fn two_brokers_connect_and_exchange_frames() {
    let (follower, mut leader, _) = follower_and_leader().await;
    let subscribe = PeerFrame::Subscribe(vec![subscription(queue(1), Epoch(4))]);
    assert!(follower.peers.to_leader(incarnation_of(1, 1), subscribe.clone()));
    let received =
        leader.next_frame(|frame| matches!(frame, PeerFrame::Subscribe(_)).then_some(frame)).await;
    assert_eq!(received, subscribe);
    assert_eq!(
        leader.peers.to_follower(incarnation_of(2, 9), PeerFrame::Heartbeat),
        SendOutcome::Down,
        "there must be no connection to another incarnation"
    );
    assert!(leader.peers.to_broker(BrokerId(2), PeerFrame::PositionAsk(vec![queue(1)])));
}

#[tokio::test]
async fn a_frame_about_many_queues_is_split_by_shard() {
    let mut leader = Broker::with(1, 2, CLUSTER, 1 << 20).await;
    let mut follower = Broker::start(2).await;
    follower.dials(1, leader.address);
    follower.next_up(Side::Dialed).await;
    let ends = (1..=4).map(|number| (queue(number), Epoch(1), Offset(9))).collect();
    assert!(follower.peers.to_leader(incarnation_of(1, 1), PeerFrame::Durable(ends)));
    let mut received = [0, 0];
    while received != [2, 2] {
        let (shard, ends) = leader
            .next_input(|shard, input| match input {
                ShardInput::Peer(PeerEvent::Frames { frames, .. }) => match &frames[..] {
                    [PeerFrame::Durable(ends)] => Some((shard, ends.clone())),
                    _ => None,
                },
                _ => None,
            })
            .await;
        assert!(ends.iter().all(|(queue, _, _)| queue.0.as_u128() % 2 == shard as u128));
        received[shard] += ends.len();
    }
}

/// The reader sends to the mailbox itself until that is full, and again once nothing is queued.
#[tokio::test]
async fn frames_keep_their_order_while_the_mailbox_fills_and_drains() {
    let (follower, mut leader, _) = follower_and_leader().await;
    let ask = |number: usize| PeerFrame::PositionAsk(vec![queue(number.try_into().unwrap())]);
    let send = |number| assert!(follower.peers.to_leader(incarnation_of(1, 1), ask(number)));
    let mut sent = 0;
    while leader.inputs.capacity() > 0 {
        let before = leader.inputs.len();
        send(sent);
        sent += 1;
        let arrived = async {
            while leader.inputs.len() == before {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, arrived).await.unwrap();
    }
    let last = sent + 32;
    for expected in 0..last {
        if sent < last {
            send(sent);
            sent += 1;
            tokio::task::yield_now().await;
        }
        assert_eq!(leader.next_frame(Some).await, ask(expected));
    }
    send(last);
    assert_eq!(leader.next_frame(Some).await, ask(last));
}

#[tokio::test]
async fn grant_extends_the_lease_and_a_lost_connection_ends_it() {
    let (follower, mut leader, grants) = follower_and_leader().await;
    // Let a frame pass, which takes as long as a grant would.
    let ask = PeerFrame::PositionAsk(vec![queue(1)]);
    assert!(follower.peers.to_leader(incarnation_of(1, 1), ask));
    leader.next_frame(|frame| matches!(frame, PeerFrame::PositionAsk(_)).then_some(())).await;
    assert!(!grants.is_valid(Instant::now()), "a broker without followers needs no grant");
    let subscribe = PeerFrame::Subscribe(vec![subscription(queue(1), Epoch(1))]);
    assert!(follower.peers.to_leader(incarnation_of(1, 1), subscribe));
    eventually("a lease grant arrives", || grants.is_valid(Instant::now())).await;
    let in_the_far_future = Instant::now() + LEASE_GRANT;
    assert!(
        !grants.is_valid(in_the_far_future),
        "a lease must end at most two thirds of the grant duration after the request"
    );
    eventually("the lease is extended", || grants.is_valid(in_the_far_future)).await;
    drop(follower);
    leader.next_down(Side::Accepted).await;
    assert!(!grants.is_valid(Instant::now()));
}

#[tokio::test]
async fn unsubscribe_ends_the_lease_of_its_queue_before_any_later_grant() {
    let (follower, mut leader, _) = follower_and_leader().await;
    let lease = Lease::default();
    leader.leases.grant(queue(1), &lease, Vec::new());
    assert!(
        follower
            .peers
            .to_leader(incarnation_of(1, 1), PeerFrame::Unsubscribe(vec![(queue(1), Epoch(1))]))
    );
    leader.next_frame(|frame| matches!(frame, PeerFrame::Unsubscribe(_)).then_some(())).await;
    assert!(!lease.is_valid(Instant::now()));
}

/// Records the publish outcomes that are reported to the origin.
#[derive(Default)]
struct Origin(Mutex<Vec<(u64, Result<(), ErrorBody>)>>);

impl PublishOrigin for Origin {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.0.lock().extend(outcomes);
    }
}

fn publish_of(origin: &Arc<Origin>, token: u64, bytes: usize) -> QueuePublish {
    QueuePublish {
        queue: queue(1),
        token,
        origin: origin.clone(),
        producer: None,
        previous: Seq(0),
        chained: false,
        first: Seq(token),
        resent: false,
        may_be_rerouted: false,
        created_at: Instant::now(),
        age_ms: None,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("orders").unwrap(),
        messages: MessageBlock::from_messages([(None, Bytes::from(vec![1; bytes]))]),
        sender: None,
        ids: None,
    }
}

#[tokio::test]
async fn outcome_of_a_forwarded_publish_reaches_its_origin() {
    let (follower, mut leader, _) = follower_and_leader().await;
    let origin = Arc::new(Origin::default());
    // A small publish, one larger than a chunk, and one that the leader never answers.
    for (token, bytes) in [(1, 100), (2, 2_000_000), (3, 100)] {
        assert!(
            follower.peers.forward(incarnation_of(1, 1), publish_of(&origin, token, bytes)).is_ok()
        );
    }
    let mut arrived = Vec::new();
    while arrived.len() < 3 {
        arrived.extend(
            leader
                .next_input(|_, input| match input {
                    ShardInput::Publish(publishes) => Some(publishes),
                    _ => None,
                })
                .await,
        );
    }
    let sizes: Vec<usize> =
        arrived.iter().map(|publish| publish.messages.iter().next().unwrap().size()).collect();
    assert_eq!(sizes, [100, 2_000_000, 100]);
    arrived[0].origin.outcomes(vec![
        (arrived[0].token, Ok(())),
        (arrived[1].token, Err(ErrorBody::not_done(ErrorCode::NotLeader, "not here"))),
    ]);
    eventually("two outcomes arrive", || origin.0.lock().len() == 2).await;

    drop(leader);
    eventually("the third outcome arrives", || origin.0.lock().len() == 3).await;
    let outcomes = origin.0.lock();
    assert_eq!(outcomes[0], (1, Ok(())));
    assert_eq!(outcomes[1].1.as_ref().unwrap_err().code, ErrorCode::NotLeader);
    let lost = outcomes[2].1.as_ref().unwrap_err();
    assert_eq!((lost.code, lost.outcome), (ErrorCode::Unconfirmed, Outcome::Unknown));
    drop(outcomes);
    assert!(
        follower.peers.forward(incarnation_of(1, 1), publish_of(&origin, 4, 1)).is_err(),
        "forwarding must fail without a connection"
    );
}

/// Message 5 was unroutable and message 6 was stored. A binding is added, and 5 is resent through a
/// broker that does not lead the queue. Without the `may_be_rerouted` flag, the leader would confirm 5 as a
/// duplicate and never store it (guarantee G1).
#[tokio::test]
async fn forwarded_publish_keeps_its_unsure_flag() {
    let (follower, mut leader, _) = follower_and_leader().await;
    let origin = Arc::new(Origin::default());
    for (token, may_be_rerouted) in [(6, false), (5, true)] {
        let publish = QueuePublish { may_be_rerouted, ..publish_of(&origin, token, 100) };
        assert!(follower.peers.forward(incarnation_of(1, 1), publish).is_ok());
        let arrived = leader.next_input(|_, input| match input {
            ShardInput::Publish(publishes) => Some(publishes),
            _ => None,
        });
        let arrived = arrived.await;
        assert_eq!((arrived[0].first, arrived[0].may_be_rerouted), (Seq(token), may_be_rerouted));
    }
}

#[tokio::test]
async fn snapshot_is_transferred_over_its_own_connection() {
    let (mut follower, mut leader, _) = follower_and_leader().await;
    let batches =
        [batch_of(queue(1), 0, 600_000), batch_of(queue(1), 4, 10), batch_of(queue(1), 9, 10)];
    let state = Bytes::from(vec![3; 700_000]);
    let _wanted = follower.peers.fetch_snapshot(incarnation_of(1, 1), queue(1), Epoch(1), 1);

    let reply = leader.next_input(|_, input| match input {
        ShardInput::SnapshotRequested { queue: asked, epoch: Epoch(1), reply }
            if asked == queue(1) =>
        {
            Some(reply)
        }
        _ => None,
    });
    let live =
        vec![OffsetRange::new(Offset(0), Offset(5)), OffsetRange::new(Offset(9), Offset(10))];
    let head = SnapshotHead {
        at: Offset(10),
        high_watermark: Offset(10),
        state: state.clone(),
        epochs: vec![(Epoch(1), Offset(0))],
        live: live.into_iter().collect(),
    };
    assert!(reply.await.send(Ok(head)).is_ok());
    // Reply with one batch at a time, as for large batches.
    for batch in &batches {
        let (ranges, reply) = leader
            .next_input(|_, input| match input {
                ShardInput::SnapshotMore { ranges, reply, .. } => Some((ranges, reply)),
                _ => None,
            })
            .await;
        assert!(ranges[0].first <= batch.base(), "{ranges:?}");
        assert!(reply.send(Ok((SnapshotBatches::Ready(vec![batch.clone()]), 0))).is_ok());
    }

    let mut arrived = Vec::new();
    loop {
        let part = follower.next_input(|_, input| match input {
            ShardInput::Peer(PeerEvent::Snapshot { part, .. }) => Some(part),
            _ => None,
        });
        match part.await {
            SnapshotPart::Head { at, state: arrived, .. } => {
                assert_eq!((at, arrived), (Offset(10), state.clone()))
            }
            SnapshotPart::Live(bytes) => arrived.extend(decoded(bytes)),
            SnapshotPart::End => break,
            SnapshotPart::Failed(why) => panic!("{why}"),
        }
    }
    assert_eq!(arrived, batches);
}

/// Answers a request for a snapshot whose messages are at the offsets 0 to 9.
async fn serve_head(leader: &mut Broker) {
    let reply = leader.next_input(|_, input| match input {
        ShardInput::SnapshotRequested { reply, .. } => Some(reply),
        _ => None,
    });
    let (at, state) = (Offset(10), Bytes::from_static(b"state"));
    let (epochs, live) =
        (vec![(Epoch(1), Offset(0))], [OffsetRange::new(Offset(0), at)].into_iter().collect());
    assert!(
        reply.await.send(Ok(SnapshotHead { at, high_watermark: at, state, epochs, live })).is_ok()
    );
}

/// Answers the next read of a snapshot, and returns the first offset that it asked for. `None`
/// drops the request, which breaks the connection.
async fn serve_batch(leader: &mut Broker, answer: Option<(Batch, u64)>) -> Offset {
    let asked = leader.next_input(|_, input| match input {
        ShardInput::SnapshotMore { ranges, reply, .. } => Some((ranges, reply)),
        _ => None,
    });
    let (ranges, reply) = asked.await;
    if let Some((batch, published_bytes)) = answer {
        assert!(reply.send(Ok((SnapshotBatches::Ready(vec![batch]), published_bytes))).is_ok());
    }
    ranges[0].first
}

/// The batches of a snapshot, which must have one head and be complete.
async fn received_batches(follower: &mut Broker) -> Vec<Batch> {
    let (mut heads, mut arrived) = (0, Vec::new());
    loop {
        let part = follower.next_input(|_, input| match input {
            ShardInput::Peer(PeerEvent::Snapshot { part, .. }) => Some(part),
            _ => None,
        });
        match part.await {
            SnapshotPart::Head { .. } => heads += 1,
            SnapshotPart::Live(bytes) => arrived.extend(decoded(bytes)),
            SnapshotPart::End => break,
            SnapshotPart::Failed(why) => panic!("{why}"),
        }
    }
    assert_eq!(heads, 1);
    arrived
}

#[tokio::test]
async fn interrupted_snapshot_resumes_after_its_last_complete_batch() {
    let (mut follower, mut leader, _) = follower_and_leader().await;
    let batches = [batch_of(queue(1), 0, 10), batch_of(queue(1), 9, 10)];
    let _wanted = follower.peers.fetch_snapshot(incarnation_of(1, 1), queue(1), Epoch(1), 1);
    serve_head(&mut leader).await;
    serve_batch(&mut leader, Some((batches[0].clone(), 0))).await;
    serve_batch(&mut leader, None).await;
    assert_eq!(serve_batch(&mut leader, Some((batches[1].clone(), 0))).await, batches[0].end());
    assert_eq!(received_batches(&mut follower).await, batches);
}

/// Accepts the next snapshot connection as broker 1, and returns it with its request.
async fn accept_fetch(listener: &TcpListener) -> (Played, PeerFrame) {
    let hello = PeerHello { purpose: Purpose::Snapshot, ..hello_of(1, 1, CLUSTER) };
    let mut played = Played::accepts(listener, &hello).await;
    let request = played.next().await;
    (played, request)
}

/// A release before 0.1.2 closes the connection on which it is asked to resume.
#[tokio::test]
async fn fetch_skips_what_the_replica_has_unless_the_leader_cannot_resume() {
    for can_resume in [true, false] {
        let mut follower = Broker::start(2).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        follower.dials(1, listener.local_addr().unwrap());
        let _connection = Played::accepts(&listener, &hello_of(1, 1, CLUSTER)).await;
        follower.next_up(Side::Dialed).await;
        let (queue, epoch, at, from) = (queue(1), Epoch(1), Offset(10), Offset(9));
        let wanted = follower.peers.fetch_snapshot(incarnation_of(1, 1), queue, epoch, 1);
        wanted.needed_from.set(from);

        let batches = [batch_of(queue, 0, 300_000), batch_of(queue, 9, 10)];
        let mut unneeded = batches[0].bytes().clone();
        let (mut serving, _) = accept_fetch(&listener).await;
        let start =
            PeerFrame::SnapshotStart { at, high_watermark: at, state_bytes: 0, epochs: Vec::new() };
        serving.framed.write(&start).await.unwrap();
        serving
            .framed
            .write(&PeerFrame::SnapshotPart(unneeded.split_to(256 * 1024)))
            .await
            .unwrap();
        let (second, request) = accept_fetch(&listener).await;
        assert_eq!(request, PeerFrame::SnapshotResume { queue, epoch, at, from });
        if can_resume {
            serving = second;
        } else {
            drop(second);
            serving.framed.write(&PeerFrame::SnapshotPart(unneeded)).await.unwrap();
        }
        serving.framed.write(&PeerFrame::SnapshotPart(batches[1].bytes().clone())).await.unwrap();
        serving.framed.write(&PeerFrame::SnapshotEnd).await.unwrap();
        assert_eq!(received_batches(&mut follower).await, batches[usize::from(can_resume)..]);
    }
}

/// At the limit alone, the last batch would take ten minutes, and the tail would be compacted.
#[tokio::test]
async fn snapshot_of_a_busy_queue_exceeds_the_rate_limit() {
    let (mut follower, mut leader, _) = follower_and_leader().await;
    leader.peers.pacer().set(1_000);
    let batches = [batch_of(queue(1), 0, 10), batch_of(queue(1), 9, 600_000)];
    let _wanted = follower.peers.fetch_snapshot(incarnation_of(1, 1), queue(1), Epoch(1), 1);
    serve_head(&mut leader).await;
    serve_batch(&mut leader, Some((batches[0].clone(), 7_000))).await;
    serve_batch(&mut leader, Some((batches[1].clone(), 407_000))).await;
    assert_eq!(received_batches(&mut follower).await, batches);
}

#[tokio::test]
async fn refused_snapshot_is_reported_with_its_reason() {
    let (mut follower, mut leader, _) = follower_and_leader().await;
    let _wanted = follower.peers.fetch_snapshot(incarnation_of(1, 1), queue(1), Epoch(1), 1);
    let reply = leader.next_input(|_, input| match input {
        ShardInput::SnapshotRequested { reply, .. } => Some(reply),
        _ => None,
    });
    let refusal = Err(ErrorBody::not_done(ErrorCode::NotLeader, "led elsewhere"));
    assert!(reply.await.send(refusal).is_ok());
    let why = follower.next_input(|_, input| match input {
        ShardInput::Peer(PeerEvent::Snapshot { part: SnapshotPart::Failed(why), .. }) => Some(why),
        _ => None,
    });
    assert!(why.await.contains("led elsewhere"));
}

/// Otherwise, after a few leader changes, obsolete snapshots would hold every fetch permit
/// (guarantee G10).
#[tokio::test]
async fn cancelled_snapshot_fetch_releases_its_permit() {
    let (follower, mut leader, _) = follower_and_leader().await;
    let wanted = follower.peers.fetch_snapshot(incarnation_of(1, 1), queue(1), Epoch(1), 1);
    let asked = leader.next_input(|_, input| match input {
        ShardInput::SnapshotRequested { reply, .. } => Some(reply),
        _ => None,
    });
    let _unanswered = asked.await;
    let turns = &follower.peers.shared.fetches;
    let all = turns.available_permits() as u32 + 1;
    drop(wanted);
    tokio::time::pause();
    assert!(tokio::time::timeout(Duration::from_secs(1), turns.acquire_many(all)).await.is_ok());
}

/// A cached batch keeps its read buffer alive. With one buffer per read, the follower of a slow
/// queue would hold many times the memory it accounts for.
#[tokio::test]
async fn small_batches_that_arrive_one_by_one_share_a_buffer() {
    let (mut follower, leader, _) = follower_and_leader().await;
    let mut kept = Vec::new();
    for base in 0..20 {
        let run = run_of(queue(1), &[batch_of(queue(1), base, 100)]);
        let sent = leader.peers.to_follower(incarnation_of(2, 1), PeerFrame::Append(vec![run]));
        assert_eq!(sent, SendOutcome::Sent);
        let batches = |frame| match frame {
            PeerFrame::Append(mut runs) => Some(runs.remove(0).batches),
            _ => None,
        };
        kept.push(follower.next_frame(batches).await);
    }
    let is_apart =
        |pair: &&[Bytes]| pair[0].as_ptr().addr().abs_diff(pair[1].as_ptr().addr()) > 64 * 1024;
    assert!(
        kept.windows(2).filter(is_apart).count() <= 1,
        "batches must share a buffer, except one that arrived with the hello"
    );
}

/// If a shard saw the old connection go down after the new one came up, it would discard the new
/// connection's lease grants and stop delivering (guarantee G10).
#[tokio::test]
async fn connection_stays_registered_until_every_shard_is_told_it_is_down() {
    let mut leader = Broker::with(1, 2 * INPUTS_MAX, CLUSTER, 1024 * 1024).await;
    let follower = Broker::start(2).await;
    follower.dials(1, leader.address);
    leader.next_up(Side::Accepted).await;
    let shared = leader.peers.shared.clone();
    let connection = || shared.connection_of(BrokerId(2), Side::Accepted);
    let old = connection().expect("the connection must be up");
    old.cancel.cancel();
    leader.next_down(Side::Accepted).await;
    assert_eq!(connection().map(|connection| connection.id), Some(old.id));
}

/// Message 5 was refused and 6 follows it. A leader that stored 6 would confirm the retry of 5
/// without storing it (guarantee G1). A leader that has forgotten the producer would store a retry
/// twice unless it is marked as one (guarantee G7).
#[tokio::test]
async fn forwarded_publish_keeps_its_predecessor_and_retry_flag() {
    let (follower, mut leader, _) = follower_and_leader().await;
    let origin = Arc::new(Origin::default());
    for (chained, resent) in [(true, false), (false, true)] {
        let previous = Seq(5);
        let age_ms = resent.then_some(40);
        let publish =
            QueuePublish { previous, chained, resent, age_ms, ..publish_of(&origin, 6, 100) };
        assert!(follower.peers.forward(incarnation_of(1, 1), publish).is_ok());
        let arrived = leader.next_input(|_, input| match input {
            ShardInput::Publish(mut publishes) => publishes.pop(),
            _ => None,
        });
        let arrived = arrived.await;
        assert_eq!(
            (arrived.previous, arrived.chained, arrived.resent, arrived.age_ms),
            (previous, chained, resent, age_ms)
        );
    }
}

/// During a rolling configuration change, the follower's grant duration is a tenth of the leader's.
/// A leader that used its own duration would still deliver after the follower has taken over and
/// accepts settles (guarantee G3).
#[tokio::test]
async fn lease_grant_lasts_no_longer_than_the_peers_hello_states() {
    let mut leader = Broker::start(1).await;
    let mut framed = Framed::new(TcpStream::connect(leader.address).await.unwrap());
    let brief = PeerHello { promise_ms: 30, ..hello_of(2, 1, CLUSTER) };
    handshake::initiate_handshake(&mut framed, &brief, None).await.unwrap();
    let mut follower = Played { framed };
    let subscribe = PeerFrame::Subscribe(vec![subscription(queue(1), Epoch(1))]);
    follower.framed.write(&subscribe).await.unwrap();
    let number = loop {
        if let PeerFrame::PromiseAsk { number } = follower.next().await {
            break number;
        }
    };
    let kept_until = Instant::now() + Duration::from_millis(30);
    follower.framed.write(&PeerFrame::Promise { number }).await.unwrap();
    // Frames are handled in order, so once this one arrives the grant has been recorded.
    follower.framed.write(&PeerFrame::PositionAsk(vec![queue(1)])).await.unwrap();
    let (_, grants) = leader.next_up(Side::Accepted).await;
    leader.next_frame(|frame| matches!(frame, PeerFrame::PositionAsk(_)).then_some(())).await;
    assert!(!grants.expect("an accepted connection has lease grants").is_valid(kept_until));
}
