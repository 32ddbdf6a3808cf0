//! Resource limits of a connection: incomplete frames, credit under the memory limit, and unread
//! responses.

use bellwether_cluster::config::Bounds;
use bellwether_protocol::client::Withheld;
use bellwether_telemetry::memory::{Pool, PoolLimits, Upload, Uploader};

use super::*;

const MIB: u64 = 1024 * 1024;

fn limits(bounds: Bounds) -> Limits {
    Limits { bounds, ..Limits::default() }
}

#[tokio::test(start_paused = true)]
async fn trickled_frame_times_out_although_bytes_keep_arriving() {
    let frame_timeout = Duration::from_secs(5);
    let mut world =
        World::with(timing(), limits(Bounds { frame_timeout, ..Bounds::default() })).await;
    let began = tokio::time::Instant::now();
    // Announce a frame of 60 bytes, then send one byte per second.
    world.client.get_mut().write_all(&[0, 0, 0, 60, 3]).await.unwrap();
    for _ in 0..4 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.client.get_mut().write_all(&[0]).await.unwrap();
    }
    let error = world.goodbye().await;
    assert_eq!(error.code, ErrorCode::FrameTimeout);
    assert!(error.message.contains("frame-timeout"), "{}", error.message);
    assert!(began.elapsed() >= frame_timeout && began.elapsed() < 2 * frame_timeout);
}

#[tokio::test(start_paused = true)]
async fn slow_frame_holds_what_has_arrived_and_times_out_only_when_it_stalls() {
    let frame_timeout = Duration::from_secs(5);
    let mut world =
        World::with(timing(), limits(Bounds { frame_timeout, ..Bounds::default() })).await;
    world.client.get_mut().write_all(&head(8 * MIB as u32)).await.unwrap();
    for _ in 0..60 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.client.get_mut().write_all(&[0; 1_250]).await.unwrap();
    }
    let held = world.metrics.memory.held(Pool::Frames).get();
    assert!((70_000..200_000).contains(&held), "{held}");
    let stalled_at = tokio::time::Instant::now();
    assert_eq!(world.goodbye().await.code, ErrorCode::FrameTimeout);
    assert!(stalled_at.elapsed() <= frame_timeout + Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn frame_timeout_restarts_after_each_complete_frame() {
    let frame_timeout = Duration::from_secs(5);
    let mut world =
        World::with(timing(), limits(Bounds { frame_timeout, ..Bounds::default() })).await;
    let mut heartbeat = BytesMut::new();
    ClientFrame::Heartbeat.encode(&mut heartbeat);
    let (head, tail) = heartbeat.split_at(2);
    world.client.get_mut().write_all(head).await.unwrap();
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_secs(3)).await;
        world.client.get_mut().write_all(tail).await.unwrap();
        world.client.get_mut().write_all(head).await.unwrap();
    }
    world.client.get_mut().write_all(tail).await.unwrap();
    assert!(matches!(world.done(Request::ListExchanges).await, Response::Exchanges(_)));
}

#[tokio::test(start_paused = true)]
async fn credit_is_withheld_until_the_memory_alarm_clears() {
    let mut world = World::with(timing(), Limits::default()).await;
    let metrics = Arc::clone(&world.metrics);
    metrics.memory.set_limits(PoolLimits::split(1000 * MIB, MIB, MIB));
    metrics.memory.held(Pool::Peers).set(500 * MIB);
    assert_eq!(metrics.memory.update_alarm(), Some(true));
    world.attach_producer().await;
    // The broker tells the producer once why its credit is withheld.
    match world.next().await {
        BrokerFrame::PublishCredit { producer, messages: 0, bytes: 0, withheld } => {
            assert_eq!((producer, withheld), (PRODUCER, Some(Withheld::Memory)))
        }
        other => panic!("expected PublishCredit, got {other:?}"),
    }
    assert_eq!(metrics.producers_withheld.get(), 1);
    // No further credit frame follows, and the broker still serves requests.
    assert!(matches!(world.done(Request::ListExchanges).await, Response::Exchanges(_)));
    assert!(timeout(Duration::from_secs(20), world.client.next()).await.is_err());
    world.send(ClientFrame::Heartbeat).await;
    metrics.memory.held(Pool::Peers).set(0);
    assert_eq!(metrics.memory.update_alarm(), Some(false));
    match world.next().await {
        BrokerFrame::PublishCredit { producer, messages, withheld, .. } => {
            assert!(producer == PRODUCER && messages > 0 && withheld.is_none())
        }
        other => panic!("expected PublishCredit, got {other:?}"),
    }
    assert_eq!(metrics.producers_withheld.get(), 0);
}

#[tokio::test]
async fn large_frame_stays_in_the_socket_until_the_frame_budget_has_capacity() {
    let limits =
        Limits { message_bytes_max: MIB, frame_bytes_max: MIB + 65_536, ..Limits::default() };
    let mut world = World::with(timing(), limits).await;
    world.attach_producer().await;
    assert!(matches!(world.next().await, BrokerFrame::PublishCredit { .. }));
    let all = exhaust_frame_budget(&world);
    let publish = Publish {
        producer: PRODUCER,
        first: Seq(1),
        resent: false,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("orders").unwrap(),
        messages: big(200_000),
        mandatory: false,
        route: None,
        waited_ms: 0,
        expected_route: None,
        age_ms: None,
        is_retry: None,
    };
    let mut bytes = BytesMut::new();
    ClientFrame::Publish(publish).encode(&mut bytes);
    // The pipe buffers the whole frame. The broker stops reading once it knows the length.
    world.client.get_mut().write_all(&bytes).await.unwrap();
    let reads = world.metrics.memory.held(Pool::Connections);
    world.test_broker.until("the broker has begun to read", |_| reads.get() > 0).await;
    assert!(reads.get() < 100_000, "{} bytes are held", reads.get());
    assert_eq!(world.metrics.published_messages.get(), 0);
    drop(all);
    assert_eq!(world.shard_takes_publishes().await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn outbox_overflows_before_unread_responses_exhaust_memory() {
    let outbox = outbox::Outbox::new(1024, Arc::default());
    let answer = || {
        let exchanges =
            vec![
                (ExchangeName::default(), bellwether_protocol::client::ExchangeKind::Direct);
                10_000
            ];
        BrokerFrame::Response { id: RequestId(1), response: Response::Exchanges(exchanges) }
    };
    let mut pushed = 0;
    while !outbox.has_overflowed() {
        outbox.push(answer());
        pushed += 1;
        assert!(pushed < 20, "the outbox accepted too many responses of 2 MB each");
    }
}

#[tokio::test(start_paused = true)]
async fn client_that_stops_reading_is_disconnected_after_the_write_timeout() {
    let write_timeout = Duration::from_secs(3);
    let mut world =
        World::with(timing(), limits(Bounds { write_timeout, ..Bounds::default() })).await;
    let consumer = world.attach_consumer().await;
    // The delivery is larger than the pipe's buffer.
    consumer.sink.deliver(Epoch(1), lease(), vec![run(0, big(1024 * 1024))]);
    let gone = |input| matches!(input, ShardInput::Detach { .. }).then_some(());
    world.test_broker.shard.next(gone).await;
    let metrics = Arc::clone(&world.metrics);
    world
        .test_broker
        .until("the outbox memory is released", |_| metrics.memory.held(Pool::Outboxes).get() == 0)
        .await;
}

/// The client keeps reading, so it never hits the write timeout.
#[tokio::test(start_paused = true)]
async fn slow_reader_is_disconnected_only_when_response_memory_is_exhausted() {
    let mut world = World::with(timing(), Limits::default()).await;
    for number in 0..200 {
        world.test_broker.declare(&format!("queue-{number}")).await;
    }
    world.metrics.memory.set_limits(PoolLimits::split(1000 * MIB, MIB, MIB));
    for id in 0..20 {
        let request = Request::ListQueues { after: None, limit: 200 };
        world.send(ClientFrame::Request { id: RequestId(id), request }).await;
    }
    let mut socket = world.client.into_inner();
    let mut byte = [0];
    let reads_for = async |seconds, socket: &mut DuplexStream, byte: &mut [u8]| {
        for second in 0..seconds {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if socket.read(byte).await.unwrap() == 0 {
                return Some(second);
            }
        }
        None
    };
    assert_eq!(reads_for(60, &mut socket, &mut byte).await, None, "closed although memory is free");
    let answers = world.metrics.memory.held(Pool::Answers);
    answers.add(1000 * MIB);
    wait_until("the client's responses are freed", || answers.get() == 1000 * MIB).await;
    // The client can still read what the pipe has buffered.
    socket.read_to_end(&mut Vec::new()).await.unwrap();
}

#[tokio::test]
async fn full_outbox_pool_still_lets_each_consumer_receive_one_run_at_a_time() {
    let mut world = World::with(timing(), Limits::default()).await;
    world.metrics.memory.set_limits(PoolLimits::split(100 * MIB, MIB, MIB));
    let others = 99 * MIB;
    world.metrics.memory.held(Pool::Outboxes).add(others);
    let consumer = world.attach_consumer().await;
    for first in 0..5 {
        let room = consumer.sink.deliver(Epoch(1), lease(), vec![run(first, block(1))]);
        assert!(!room, "a full pool must apply backpressure after each run");
        assert_eq!(world.delivered().await, Offset(first));
        world.expect_drained().await;
    }
}

#[tokio::test]
async fn reads_wait_for_the_brokers_permit_and_resume_when_memory_is_free() {
    let mut world = World::with(timing(), Limits::default()).await;
    let memory = &Arc::clone(&world.metrics).memory;
    memory.set_limits(PoolLimits::split(100 * MIB, MIB, MIB));
    memory.held(Pool::Outboxes).add(19 * MIB);
    let consumer = world.attach_consumer().await;
    let read = consumer.sink.reserve_read(MIB).expect("the ceiling is 20 MiB");
    assert!(consumer.sink.reserve_read(MIB).is_none() && !consumer.sink.permit_cached(MIB));
    drop(read);
    memory.call_waiting_consumers();
    world.expect_drained().await;
    assert!(consumer.sink.permit_cached(MIB));
}

#[tokio::test]
async fn broker_wide_producer_and_consumer_limits_are_enforced_and_named() {
    let bounds = Bounds { producers_max: 1, consumers_max: 1, ..Bounds::default() };
    let mut world = World::with(timing(), limits(bounds)).await;
    world.attach_producer().await;
    world.attach_consumer().await;
    let another =
        |producer| Request::AttachProducer { producer, name: None, next: Seq(1), routes: false };
    let error = world.refused(another(ProducerHandle(2))).await;
    assert_eq!(error.code, ErrorCode::BrokerLimit);
    assert!(error.message.contains("producers-max"), "{}", error.message);
    let consumer = Request::AttachConsumer {
        consumer: ConsumerHandle(2),
        queue: queue("orders"),
        prefetch: 1,
        prefetch_bytes: 0,
        claim: None,
        priority: 0,
    };
    assert!(world.refused(consumer).await.message.contains("consumers-max"));
    world.done(Request::DetachProducer { producer: PRODUCER }).await;
    assert_eq!(
        world.done(another(ProducerHandle(2))).await,
        Response::ProducerAttached { routes: false }
    );
}

/// Polls a condition that has no notification. The paused clock advances only when all tasks are
/// idle.
async fn wait_until(fact: &str, holds: impl Fn() -> bool) {
    let waited = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TEST_TIMEOUT, waited)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until {fact}"));
}

/// The header of a frame of `length` bytes, without the payload.
fn head(length: u32) -> BytesMut {
    BytesMut::from(&[&length.to_be_bytes()[..], &[3]].concat()[..])
}

/// 100 connections each send part of a 900 kB frame and stall. The budget fits only some parts.
#[tokio::test(start_paused = true)]
async fn partial_frames_stay_within_the_frame_budget_and_time_out() {
    let frame_timeout = Duration::from_secs(5);
    let mut world =
        World::with(timing(), limits(Bounds { frame_timeout, ..Bounds::default() })).await;
    let mut stalled_clients = Vec::new();
    for _ in 0..100 {
        stalled_clients.push(world.another().await);
    }
    let room = 4_300_000;
    let others = reserve_all_but(&world, room);
    for client in &mut stalled_clients {
        client.get_mut().write_all(&head(900_000)).await.unwrap();
        client.get_mut().write_all(&[0; 100_000]).await.unwrap();
    }
    let metrics = Arc::clone(&world.metrics);
    let held = |pool| metrics.memory.held(pool).get();
    let own = || held(Pool::Frames) - others.bytes();
    wait_until("the frame budget is in use", || own() > 2_500_000).await;
    assert!(own() <= room);
    // One read can exceed its reservation before the connection waits.
    assert!(held(Pool::Connections) < room + 100 * 16 * 1024, "{}", held(Pool::Connections));
    for client in &mut stalled_clients {
        let error = loop {
            match client.next().await.unwrap().unwrap() {
                BrokerFrame::Goodbye(error) => break error,
                BrokerFrame::Heartbeat => {}
                other => panic!("expected Goodbye, got {other:?}"),
            }
        };
        assert_eq!(error.code, ErrorCode::FrameTimeout, "{}", error.message);
    }
    drop(others);
    stalled_clients.clear();
    wait_until("the frame budget is released", || held(Pool::Frames) == 0).await;
    assert!(matches!(world.done(Request::ListExchanges).await, Response::Exchanges(_)));
}

#[tokio::test(start_paused = true)]
async fn small_frame_needs_no_budget_and_a_partial_frame_does_not_grow_the_read_buffer() {
    let mut world = World::new().await;
    let all = exhaust_frame_budget(&world);
    let metrics = Arc::clone(&world.metrics);
    // A small frame that arrives in two parts needs no reservation.
    let mut request = BytesMut::new();
    let name = "x".repeat(200);
    let ask = Request::PurgeQueue { queue: queue(&name) };
    ClientFrame::Request { id: RequestId(7), request: ask }.encode(&mut request);
    let (first, rest) = request.split_at(100);
    world.client.get_mut().write_all(first).await.unwrap();
    world.client.get_mut().write_all(rest).await.unwrap();
    assert!(matches!(world.answer().await, BrokerFrame::Failure { id: RequestId(7), .. }));
    world.client.get_mut().write_all(&head(MIB as u32)).await.unwrap();
    world.client.get_mut().write_all(&[0; 200_000]).await.unwrap();
    let held = || metrics.memory.held(Pool::Connections).get();
    wait_until("a part of the frame has arrived", || held() > 0).await;
    assert!(held() < 16 * 1024, "{} bytes buffered for a frame without a reservation", held());
    drop(all);
}

/// The client keeps sending requests and reads nothing. The broker stops reading long before the
/// responses use much memory. If the client never resumed, the write timeout would close it.
#[tokio::test(start_paused = true)]
async fn broker_stops_reading_from_a_client_until_it_reads_its_responses() {
    let world = World::new().await;
    for number in 0..200 {
        world.test_broker.declare(&format!("queue-{number}")).await;
    }
    let metrics = Arc::clone(&world.metrics);
    let held = |pool| metrics.memory.held(pool).get();
    let mut asks = BytesMut::new();
    for id in 0..200 {
        // Use long requests, so that the pipe buffers few of them.
        let after = Some(queue(&"a".repeat(250)));
        let request = Request::ListQueues { after, limit: 200 };
        ClientFrame::Request { id: RequestId(1_000 + id), request }.encode(&mut asks);
    }
    // Send more than the pipe buffers, so that the writer blocks once the broker stops reading.
    const ROUNDS: u64 = 30;
    let (reading, mut writing) = tokio::io::split(world.client.into_inner());
    let asking = tokio::spawn(async move {
        let mut asked = 0_u64;
        for _ in 0..ROUNDS {
            writing.write_all(&asks).await.unwrap();
            asked += 200;
        }
        asked
    });
    let is_full = || held(Pool::Answers) >= UNREAD_BYTES_MAX as u64;
    wait_until("unread responses reach their limit", is_full).await;
    // The paused clock advances only when all tasks are idle, so the writer is blocked by now.
    assert!(!asking.is_finished(), "the broker must stop reading requests");
    let most = (UNREAD_BYTES_MAX + 200 * 192 * 2) as u64;
    assert!(held(Pool::Answers) <= most, "{} bytes of responses are buffered", held(Pool::Answers));
    // Once the client reads, each request gets a response or fails on the in-flight request limit.
    let mut reading = tokio_util::codec::FramedRead::new(
        reading,
        FrameCodec::<BrokerFrame>::new(FrameLimits::CLIENT),
    );
    let mut answers = 0;
    while answers < ROUNDS * 200 {
        match reading.next().await.unwrap().unwrap() {
            BrokerFrame::Response { .. } | BrokerFrame::Failure { .. } => answers += 1,
            BrokerFrame::Heartbeat => {}
            other => panic!("unexpected frame: {other:?}"),
        }
    }
    assert_eq!(asking.await.unwrap(), ROUNDS * 200);
    wait_until("all response memory is released", || held(Pool::Answers) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn full_response_pool_delays_large_responses_but_not_small_ones() {
    let mut world = World::new().await;
    world.metrics.memory.set_limits(PoolLimits::split(100 * MIB, MIB, MIB));
    let full = world.metrics.memory.limit_of(Pool::Answers).unwrap();
    world.metrics.memory.held(Pool::Answers).add(full);
    let listed = world.ask(Request::ListExchanges).await;
    world.attach_producer().await;
    assert!(
        timeout(Duration::from_secs(5), world.client.next())
            .await
            .is_ok_and(|frame| matches!(frame, Some(Ok(BrokerFrame::PublishCredit { .. }))))
    );
    // Simulate another client reading its responses.
    world.metrics.memory.held(Pool::Answers).subtract(full);
    world.metrics.memory.answers_read.notify_one();
    assert!(matches!(world.answer().await, BrokerFrame::Response { id, .. } if id == listed));
}

/// An upload of another virtual host that leaves `bytes` of the pool.
fn reserve_all_but(world: &World, bytes: u64) -> Upload {
    let memory = &world.metrics.memory;
    memory.set_limits(PoolLimits::split(1024 * MIB, 64 * MIB, 64 * MIB));
    let mut upload = Uploader::new(&world.metrics).begin();
    let taken = memory.limit_of(Pool::Frames).unwrap() - bytes;
    assert!(upload.grow(taken, taken));
    upload
}

/// Uploads of other virtual hosts that fill the pool, and have every turn to overdraw it.
fn exhaust_frame_budget(world: &World) -> Vec<Upload> {
    let mut uploads = vec![reserve_all_but(world, 0)];
    for host in ["a", "b"] {
        let mut upload = Uploader::in_host(&world.metrics, &host.parse().unwrap()).begin();
        assert!(upload.grow(MIB, MIB));
        uploads.push(upload);
    }
    uploads
}
