//! Publishes, their credit and their confirms.

use bellwether_protocol::client::AmqpRequest;

use super::*;

#[tokio::test]
async fn publish_is_confirmed_when_the_queues_shard_reports_success() {
    let mut world = World::new().await;
    world.attach_producer().await;
    world.publish(1, "orders").await;
    let publishes = world.shard_takes_publishes().await;
    assert_eq!((publishes[0].queue, publishes[0].first), (world.orders, Seq(1)));
    publishes[0].origin.outcomes(vec![(publishes[0].token, Ok(()))]);
    let ranges = vec![SeqRange { first: Seq(1), last: Seq(1) }];
    assert_eq!(world.answer().await, BrokerFrame::Confirmed { producer: PRODUCER, ranges });
}

#[tokio::test]
async fn an_importer_publishes_to_its_queue_and_keeps_the_address_of_the_frame() {
    let mut world = World::new().await;
    let (name, queue) = ("import".parse().unwrap(), "orders".parse().unwrap());
    let attach = AmqpRequest::AttachImporter { producer: PRODUCER, name, queue };
    world.done(Request::Amqp(attach)).await;
    let ClientFrame::Publish(publish) = one_message(1, "eu.new") else { unreachable!() };
    let exchange = ExchangeName::new("missing").unwrap();
    world.send(ClientFrame::Publish(Publish { exchange, ..publish })).await;
    let publishes = world.shard_takes_publishes().await;
    let [QueuePublish { queue, exchange, routing_key, .. }] = &publishes[..] else { panic!() };
    assert_eq!(*queue, world.orders);
    assert_eq!((exchange.as_str(), routing_key.as_str()), ("missing", "eu.new"));
}

#[tokio::test]
async fn the_first_credit_comes_with_the_attach() {
    let mut world = World::new().await;
    world
        .ask(Request::AttachProducer {
            producer: PRODUCER,
            name: None,
            next: Seq(1),
            routes: false,
        })
        .await;
    assert!(matches!(world.next().await, BrokerFrame::Response { .. }));
    let limits = Limits::default();
    let (messages, bytes) = (limits.producer_credit_messages, limits.producer_credit_bytes);
    assert_eq!(
        world.next().await,
        BrokerFrame::PublishCredit { producer: PRODUCER, messages, bytes, withheld: None }
    );
}

#[tokio::test]
async fn a_publish_to_an_unknown_queue_is_refused_by_name() {
    let mut world = World::new().await;
    world.attach_producer().await;
    world.publish(1, "oders").await;
    match world.answer().await {
        BrokerFrame::PublishFailed { error, .. } => {
            assert_eq!((error.code, error.outcome), (ErrorCode::NoSuchQueue, Outcome::NotDone));
            assert!(error.message.contains("oders"), "{}", error.message);
        }
        other => panic!("expected PublishFailed, got {other:?}"),
    }
}

/// Publishes wait while the catalog looks up an unknown queue. Their memory must be bounded and
/// counted.
#[tokio::test(start_paused = true)]
async fn publishes_behind_a_catalog_lookup_are_bounded_and_counted() {
    const BYTES: usize = 64 * 1024;
    let (test_broker, _watcher) = TestBroker::with_paused_watcher().await;
    let nowhere = QueueId(uuid::Uuid::from_u128(1));
    let origin = Origin::default();
    let mut world =
        World::among(test_broker, nowhere, timing(), Limits::default(), false, origin, |socket| {
            socket
        });
    world.send(ClientFrame::Hello(hello())).await;
    assert!(matches!(world.next().await, BrokerFrame::Welcome(_)));
    world.attach_producer().await;
    let metrics = Arc::clone(&world.metrics);
    let (reading, mut writing) = tokio::io::split(world.client.into_inner());
    let publishing = tokio::spawn(async move {
        for first in 1..=60 {
            let publish = Publish {
                producer: PRODUCER,
                first: Seq(first),
                resent: false,
                exchange: ExchangeName::default(),
                routing_key: RoutingKey::new("nowhere").unwrap(),
                messages: big(BYTES),
                mandatory: false,
                route: None,
                waited_ms: 0,
                expected_route: None,
                age_ms: None,
                is_retry: None,
            };
            let mut bytes = BytesMut::new();
            ClientFrame::Publish(publish).encode(&mut bytes);
            writing.write_all(&bytes).await.unwrap();
        }
    });
    tokio::time::sleep(Duration::from_millis(500)).await;
    let held = metrics.publish_bytes_in_flight.get() as usize;
    assert!((4 * BYTES..=6 * BYTES).contains(&held), "{held} bytes are buffered");
    assert!(!publishing.is_finished(), "the broker must stop reading publishes");
    // The catalog never catches up, so the waiting publishes fail and the broker reads the rest.
    let limits = FrameLimits::CLIENT;
    let mut reading =
        tokio_util::codec::FramedRead::new(reading, FrameCodec::<BrokerFrame>::new(limits));
    let mut refused = 0;
    while refused < 60 {
        match reading.next().await.unwrap().unwrap() {
            BrokerFrame::PublishFailed { range, error, .. } => {
                assert_eq!(error.outcome, Outcome::NotDone);
                refused += range.last.0 - range.first.0 + 1;
            }
            BrokerFrame::PublishCredit { .. } | BrokerFrame::Heartbeat => {}
            other => panic!("unexpected frame: {other:?}"),
        }
    }
    publishing.await.unwrap();
    assert_eq!(metrics.publish_bytes_in_flight.get(), 0);
}

#[tokio::test]
async fn a_publish_to_a_queue_declared_elsewhere_a_moment_ago_finds_it() {
    let mut world = World::new().await;
    world.attach_producer().await;
    world.test_broker.faults().delay_changes();
    let other = TestBroker::join(world.test_broker.embedded.clone(), 2, Vec::new()).await;
    other.declare("fresh").await;
    world.test_broker.faults().resume_changes();
    world.publish(1, "fresh").await;
    world.publish(2, "orders").await;
    let publishes = world.shard_takes_publishes().await;
    assert!(!publishes.is_empty());
}

#[tokio::test]
async fn settles_and_requests_do_not_wait_behind_publishes_to_a_full_shard() {
    let mut world = World::new().await;
    world.attach_producer().await;
    world.test_broker.shard.set_full(true);
    world.publish(1, "orders").await;
    assert!(matches!(world.done(Request::ListExchanges).await, Response::Exchanges(_)));
    world.test_broker.shard.set_full(false);
    assert_eq!(world.shard_takes_publishes().await[0].first, Seq(1));
}

#[tokio::test]
async fn publishes_follow_the_leader_to_another_broker() {
    let mut world = World::new().await;
    world.attach_producer().await;
    world.publish(1, "orders").await;
    world.publish(2, "orders").await;
    world.shard_takes_publishes().await;
    let _two = TestBroker::join(world.test_broker.embedded.clone(), 2, Vec::new()).await;
    world
        .test_broker
        .until("the other broker is known", |catalog| catalog.addresses().len() == 2)
        .await;
    world.test_broker.peers.up.store(true, Ordering::Release);
    move_leader(&world, 2).await;
    let forwarded = world.test_broker.peers.forwarded(2).await;
    let forwarded =
        forwarded.iter().map(|(to, publish)| (to.broker.0, publish.first.0, publish.resent));
    assert_eq!(forwarded.collect::<Vec<_>>(), [(2, 1, true), (2, 2, true)]);
}

/// If each socket read were dispatched separately, a producer with many queues would get one record
/// per publish.
#[tokio::test]
async fn buffered_publishes_reach_the_shard_as_one_batch_even_before_a_goodbye() {
    let mut world = World::new().await;
    world.attach_producer().await;
    let mut bytes = BytesMut::new();
    for first in 1..=2_000 {
        one_message(first, "orders").encode(&mut bytes);
    }
    ClientFrame::Goodbye.encode(&mut bytes);
    world.client.get_mut().write_all(&bytes).await.unwrap();
    assert_eq!(world.shard_takes_publishes().await.len(), 2_000);
}

#[tokio::test]
async fn a_message_over_the_limit_is_refused_by_its_size() {
    let limits = Limits { message_bytes_max: 2_000, ..Limits::default() };
    let mut world = World::with(timing(), limits).await;
    world.attach_producer().await;
    let ClientFrame::Publish(publish) = one_message(1, "orders") else { unreachable!() };
    let messages = MessageBlock::from_messages([(None, vec![0; 2_001].into())]);
    world.send(ClientFrame::Publish(Publish { messages, ..publish })).await;
    let BrokerFrame::PublishFailed { error, .. } = world.answer().await else { panic!() };
    assert_eq!((error.code, error.outcome), (ErrorCode::MessageTooLarge, Outcome::NotDone));
}
