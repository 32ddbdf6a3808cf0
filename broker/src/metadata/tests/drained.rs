//! Brokers that are drained or retired, and queues that nobody can take.

use super::*;

#[tokio::test]
async fn a_broker_drained_of_its_copies_gets_none_of_a_new_queue_until_that_is_taken_back() {
    let world = three_brokers().await;
    for (drain, copies) in [(Some(Drain::Leaderships), 3), (Some(Drain::Copies), 2), (None, 3)] {
        world.catalog.drain(BrokerId(2), drain, false).await.unwrap();
        // Said again it is no error.
        world.catalog.drain(BrokerId(2), drain, false).await.unwrap();
        let name = queue(&format!("orders-{drain:?}"));
        let declared = world.catalog.declare_queue(&host(), &name, options(3)).await;
        let Ok(Response::Declared { queue, .. }) = declared else { panic!("{declared:?}") };
        assert_eq!(queue.replicas.len(), copies, "{drain:?}");
        assert_eq!(queue.replicas.contains(&BrokerId(2)), copies == 3);
        assert_eq!(world.catalog.status().brokers[1].drain, drain);
    }
    let error = world.catalog.drain(BrokerId(9), Some(Drain::Copies), false).await.unwrap_err();
    assert!(error.message.contains("live brokers: 1, 2, 3"), "{}", error.message);
}

/// Two brokers of three were drained for work on them, and a strict declare failed with "1 broker is live".
#[tokio::test]
async fn brokers_drained_of_leaderships_hold_copies_of_new_queues_and_lead_none() {
    let world = three_brokers().await;
    for broker in [1, 3] {
        world.catalog.drain(BrokerId(broker), Some(Drain::Leaderships), false).await.unwrap();
    }
    for n in 0..8 {
        let strict = QueueOptions { strict: true, ..options(3) };
        let name = queue(&format!("q{n}"));
        match world.catalog.declare_queue(&host(), &name, strict).await.unwrap() {
            Response::Declared { queue, warning: None, .. } => {
                assert_eq!((queue.replicas.len(), queue.min_isr), (3, 2));
                assert_eq!((queue.leader, queue.replicas[0]), (Some(BrokerId(2)), BrokerId(2)));
            }
            other => panic!("{other:?}"),
        }
    }
    // Somebody has to.
    world.catalog.drain(BrokerId(2), Some(Drain::Leaderships), false).await.unwrap();
    let declared = world.catalog.declare_queue(&host(), &queue("last"), options(3)).await;
    assert!(
        matches!(&declared, Ok(Response::Declared { queue, .. }) if queue.leader.is_some()),
        "{declared:?}"
    );
}

#[tokio::test]
async fn too_few_brokers_are_counted_and_the_drained_ones_named_with_the_way_back() {
    let world = three_brokers().await;
    let declare = |options| {
        let name = queue("orders");
        let world = &world;
        async move { world.catalog.declare_queue(&host(), &name, options).await }
    };
    world.catalog.drain(BrokerId(3), Some(Drain::Copies), false).await.unwrap();
    let strict = QueueOptions { strict: true, ..options(3) };
    let error = declare(strict).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::TooFewBrokers);
    assert_eq!(
        error.message,
        "3 replicas were requested, but 3 brokers are live, of which broker 3 is being drained of its replicas: start more brokers, \
         or end a drain (`bellwether cluster drain 3 --undo`), request fewer replicas, or declare the queue without strict"
    );
    world.catalog.drain(BrokerId(2), Some(Drain::Copies), false).await.unwrap();
    let error = declare(QueueOptions { min_isr: Some(2), ..options(3) }).await.unwrap_err();
    let text = &error.message;
    assert!(text.contains("of which brokers 2, 3 are being drained of their replicas"), "{text}");
    world.catalog.drain(BrokerId(1), Some(Drain::Copies), false).await.unwrap();
    let error = declare(options(1)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::TooFewBrokers);
    let text = &error.message;
    assert!(
        text.starts_with("no broker can hold a replica: 3 brokers are live, of which"),
        "{text}"
    );
}

#[tokio::test]
async fn copies_are_spread_evenly_over_the_live_brokers() {
    let world = TestBroker::new().await;
    for broker in [2, 3] {
        register(&*world.session, life(broker)).await;
    }
    world.until("three brokers are live", |catalog| catalog.addresses().len() == 3).await;
    let mut leads = [0; 4];
    for n in 0..12 {
        match world
            .catalog
            .declare_queue(&host(), &queue(&format!("q{n}")), options(3))
            .await
            .unwrap()
        {
            Response::Declared { queue, warning: None, .. } => {
                assert_eq!((queue.replicas.len(), queue.in_sync.len(), queue.min_isr), (3, 3, 2));
                leads[queue.leader.unwrap().0 as usize] += 1;
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(leads, [0, 4, 4, 4]);
}

/// It was written down, and the operator was told that it was not (promise G11).
#[tokio::test]
async fn what_is_wanted_of_a_broker_is_done_also_when_that_is_heard_at_the_last_moment() {
    let world = TestBroker::new().await;
    let coordinator = Arc::new(DelayedCoordinator {
        inner: Arc::clone(&world.session),
        after: super::declare::writes::REQUEST_TIMEOUT,
    });
    world.incarnations.send_replace(Some(IncarnationSession {
        id: world.me,
        coordinator,
        connected: true,
        recently_connected: true,
    }));
    tokio::time::pause();
    world.catalog.drain(BrokerId(1), Some(Drain::Copies), false).await.unwrap();
    let drained = world.session.read(&paths::drained(BrokerId(1))).await.unwrap();
    assert!(drained.is_some());
}

/// A retired broker could be taken back only while it ran, and who retired it again heard that there is no such broker.
#[tokio::test]
async fn a_retired_broker_that_is_gone_is_retired_again_and_taken_back() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    one.until("broker 2 is known", |catalog| catalog.status().brokers.len() == 2).await;
    one.catalog.drain(BrokerId(2), Some(Drain::Copies), true).await.unwrap();
    two.session.close().await.unwrap();
    one.until("broker 2 is gone", |catalog| catalog.status().brokers.len() == 1).await;

    let copies = Some(Drain::Copies);
    one.catalog.drain(BrokerId(2), copies, true).await.unwrap();
    let error = one.catalog.drain(BrokerId(2), copies, false).await.unwrap_err();
    assert!(error.message.contains("there is no broker 2"), "{error:?}");
    one.catalog.drain(BrokerId(2), None, false).await.unwrap();
    assert_eq!(one.session.read(&paths::drained(BrokerId(2))).await.unwrap(), None);
    for (drain, retire) in [(None, false), (copies, true)] {
        let error = one.catalog.drain(BrokerId(2), drain, retire).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidOption, "nothing is written down of it");
    }
}

/// A drain whose copies had nowhere to go waited for ever, and said that all was well.
#[tokio::test]
async fn what_nobody_can_take_is_named_before_and_after_it_is_asked_for() {
    let one = TestBroker::new().await;
    one.declare("orders").await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let both = |catalog: &Catalog| catalog.live_broker_count() == 2;
    one.until("both are known", both).await;
    two.until("both are known", both).await;
    let named = async |world: &TestBroker, suppose| {
        let stuck = world.catalog.stuck(suppose, 10).await.unwrap();
        let queues = stuck.queues.iter().map(|one| {
            let first: Vec<_> = one.queues.first.iter().map(|(_, name)| name.as_str()).collect();
            (one.what, one.missing, one.copies, first.join(","))
        });
        (stuck.takers.iter().map(|broker| broker.0).collect::<Vec<_>>(), queues.collect::<Vec<_>>())
    };
    assert_eq!(named(&one, None).await, (vec![1, 2], vec![]));
    // Broker 2 takes the copy, but no broker that holds one takes the leadership alone.
    let drained = Some((BrokerId(1), Drain::Copies));
    assert_eq!(named(&one, drained).await, (vec![2], vec![]));
    let resigned = Some((BrokerId(1), Drain::Leaderships));
    let stuck = (Moved::Leadership, false, 1, "orders".to_owned());
    assert_eq!(named(&one, resigned).await, (vec![2], vec![stuck]));

    two.catalog
        .declare_queue(&host(), &queue("wide"), QueueOptions { replicas: 3, ..options(3) })
        .await
        .unwrap();
    one.until("the queue is known", |catalog| {
        catalog.queue_named(&host(), &queue("wide")).is_some()
    })
    .await;
    let missing = (Moved::Copy, true, 3, "wide".to_owned());
    assert_eq!(named(&one, None).await, (vec![1, 2], vec![missing]));
    // What was only supposed is what is, once it was asked for.
    one.catalog.drain(BrokerId(2), Some(Drain::Copies), false).await.unwrap();
    let leaving = (Moved::Copy, false, 3, "wide".to_owned());
    let now = named(&one, None).await;
    assert_eq!(now, (vec![1], vec![leaving]));
    assert_eq!(named(&one, Some((BrokerId(2), Drain::Copies))).await, now);
}
