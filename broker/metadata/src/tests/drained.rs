//! Drained and retired brokers, and queues that no other broker can take over.

use super::*;

#[tokio::test]
async fn broker_drained_of_replicas_gets_no_new_ones_until_the_drain_is_cancelled() {
    let world = three_brokers().await;
    for (drain, copies) in [(Some(Drain::Leaderships), 3), (Some(Drain::Copies), 2), (None, 3)] {
        world.declarations.drain(BrokerId(2), drain, false).await.unwrap();
        // Repeating the request is not an error.
        world.declarations.drain(BrokerId(2), drain, false).await.unwrap();
        let name = queue(&format!("orders-{drain:?}"));
        let declared = world.declarations.declare_queue(&host(), &name, options(3)).await;
        let Ok(Response::Declared { queue, .. }) = declared else { panic!("{declared:?}") };
        assert_eq!(queue.replicas.len(), copies, "{drain:?}");
        assert_eq!(queue.replicas.contains(&BrokerId(2)), copies == 3);
        assert_eq!(world.catalog.status().brokers[1].drain, drain);
    }
    let error =
        world.declarations.drain(BrokerId(9), Some(Drain::Copies), false).await.unwrap_err();
    assert!(error.message.contains("live brokers: 1, 2, 3"), "{}", error.message);
}

/// A strict declare must succeed while two of three brokers are drained of leaderships for
/// maintenance.
#[tokio::test]
async fn brokers_drained_of_leaderships_hold_replicas_of_new_queues_but_lead_none() {
    let world = three_brokers().await;
    for broker in [1, 3] {
        world.declarations.drain(BrokerId(broker), Some(Drain::Leaderships), false).await.unwrap();
    }
    for n in 0..8 {
        let strict = QueueOptions { strict: true, ..options(3) };
        let name = queue(&format!("q{n}"));
        match world.declarations.declare_queue(&host(), &name, strict).await.unwrap() {
            Response::Declared { queue, warning: None, .. } => {
                assert_eq!((queue.replicas.len(), queue.min_isr), (3, 2));
                assert_eq!((queue.leader, queue.replicas[0]), (Some(BrokerId(2)), BrokerId(2)));
            }
            other => panic!("{other:?}"),
        }
    }
    // Some broker has to lead, even if it is drained.
    world.declarations.drain(BrokerId(2), Some(Drain::Leaderships), false).await.unwrap();
    let declared = world.declarations.declare_queue(&host(), &queue("last"), options(3)).await;
    assert!(
        matches!(&declared, Ok(Response::Declared { queue, .. }) if queue.leader.is_some()),
        "{declared:?}"
    );
}

#[tokio::test]
async fn too_few_brokers_error_names_the_drained_ones_and_how_to_undo_the_drain() {
    let world = three_brokers().await;
    let declare = |options| {
        let name = queue("orders");
        let world = &world;
        async move { world.declarations.declare_queue(&host(), &name, options).await }
    };
    world.declarations.drain(BrokerId(3), Some(Drain::Copies), false).await.unwrap();
    let strict = QueueOptions { strict: true, ..options(3) };
    let error = declare(strict).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::TooFewBrokers);
    assert_eq!(
        error.message,
        "3 replicas were requested, but 3 brokers are live, of which broker 3 is being drained of \
         its replicas: start more brokers, or end a drain (`bellwether cluster drain 3 --undo`), \
         request fewer replicas, or declare the queue without strict"
    );
    world.declarations.drain(BrokerId(2), Some(Drain::Copies), false).await.unwrap();
    let error = declare(QueueOptions { min_isr: Some(2), ..options(3) }).await.unwrap_err();
    let text = &error.message;
    assert!(text.contains("of which brokers 2, 3 are being drained of their replicas"), "{text}");
    world.declarations.drain(BrokerId(1), Some(Drain::Copies), false).await.unwrap();
    let error = declare(options(1)).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::TooFewBrokers);
    let text = &error.message;
    assert!(
        text.starts_with("no broker can hold a replica: 3 brokers are live, of which"),
        "{text}"
    );
}

#[tokio::test]
async fn replicas_are_spread_evenly_over_the_live_brokers() {
    let world = TestBroker::new().await;
    for broker in [2, 3] {
        register(&*world.session, incarnation_of(broker)).await;
    }
    world.until("three brokers are live", |catalog| catalog.addresses().len() == 3).await;
    let mut leads = [0; 4];
    for n in 0..12 {
        match world
            .declarations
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

/// The operator must not be told that a stored change failed (guarantee G11).
#[tokio::test]
async fn broker_change_is_reported_as_done_when_its_reply_arrives_just_before_the_deadline() {
    let world = TestBroker::new().await;
    let coordinator = Arc::new(DelayedCoordinator::new(
        Arc::clone(&world.session),
        super::cache::refresh::REQUEST_TIMEOUT,
    ));
    world.incarnations.send_replace(Some(IncarnationSession {
        id: world.me,
        coordinator,
        connected: true,
        recently_connected: true,
    }));
    tokio::time::pause();
    world.declarations.drain(BrokerId(1), Some(Drain::Copies), false).await.unwrap();
    let drained = world.session.read(&paths::drained(BrokerId(1))).await.unwrap();
    assert!(drained.is_some());
}

/// Retiring a broker and cancelling its retirement must both work while it is offline.
#[tokio::test]
async fn offline_retired_broker_can_be_retired_again_and_reinstated() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    one.until("broker 2 is known", |catalog| catalog.status().brokers.len() == 2).await;
    one.declarations.drain(BrokerId(2), Some(Drain::Copies), true).await.unwrap();
    two.session.close().await.unwrap();
    one.until("broker 2 is gone", |catalog| catalog.status().brokers.len() == 1).await;

    let copies = Some(Drain::Copies);
    one.declarations.drain(BrokerId(2), copies, true).await.unwrap();
    let error = one.declarations.drain(BrokerId(2), copies, false).await.unwrap_err();
    assert!(error.message.contains("there is no broker 2"), "{error:?}");
    one.declarations.drain(BrokerId(2), None, false).await.unwrap();
    assert_eq!(one.session.read(&paths::drained(BrokerId(2))).await.unwrap(), None);
    for (broker, drain, retire) in [(2, None, false), (9, copies, true)] {
        let error = one.declarations.drain(BrokerId(broker), drain, retire).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidOption, "broker {broker} must have no record");
    }
    one.declarations.drain(BrokerId(2), copies, true).await.unwrap();
}

/// Otherwise a drain whose replicas have no destination would wait forever and report no problem.
#[tokio::test]
async fn queues_that_block_a_drain_are_named_in_the_preview_and_during_the_drain() {
    let one = TestBroker::new().await;
    one.declare("orders").await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let both = |catalog: &Catalog| catalog.live_broker_count() == 2;
    one.until("both are known", both).await;
    two.until("both are known", both).await;
    let named = async |world: &TestBroker, suppose| {
        let stuck = world.catalog.placements().stuck(suppose, 10).await.unwrap();
        let queues = stuck.queues.iter().map(|one| {
            let first: Vec<_> = one.queues.first.iter().map(|(_, name)| name.as_str()).collect();
            (one.what, one.missing, one.copies, first.join(","))
        });
        (stuck.takers.iter().map(|broker| broker.0).collect::<Vec<_>>(), queues.collect::<Vec<_>>())
    };
    assert_eq!(named(&one, None).await, (vec![1, 2], vec![]));
    // Broker 2 can take the replica, but no current replica can take only the leadership.
    let drained = Some((BrokerId(1), Drain::Copies));
    assert_eq!(named(&one, drained).await, (vec![2], vec![]));
    let resigned = Some((BrokerId(1), Drain::Leaderships));
    let stuck = (MoveKind::Leadership, false, 1, "orders".to_owned());
    assert_eq!(named(&one, resigned).await, (vec![2], vec![stuck]));

    two.declarations
        .declare_queue(&host(), &queue("wide"), QueueOptions { replicas: 3, ..options(3) })
        .await
        .unwrap();
    one.until("the queue is known", |catalog| {
        catalog.queue_named(&host(), &queue("wide")).is_some()
    })
    .await;
    let missing = (MoveKind::Copy, true, 3, "wide".to_owned());
    assert_eq!(named(&one, None).await, (vec![1, 2], vec![missing]));
    // The real drain reports the same as the preview.
    one.declarations.drain(BrokerId(2), Some(Drain::Copies), false).await.unwrap();
    let leaving = (MoveKind::Copy, false, 3, "wide".to_owned());
    let now = named(&one, None).await;
    assert_eq!(now, (vec![1], vec![leaving]));
    assert_eq!(named(&one, Some((BrokerId(2), Drain::Copies))).await, now);
}
