//! Releases of the messages that the application was never handed, tested against a fake broker.

use std::future::pending;
use std::time::Duration;

use bellwether_client::{Client, ConsumeError, Consumer, HeaderValue, Headers, REPLY_TO, Verdict};
use bellwether_protocol::client::{
    BrokerFrame, ClientFrame, Deliver, DeliveredRun, Release, Request, Response,
};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset, OffsetRange, RequestId};
use bellwether_protocol::message::{MessageBlock, Properties};
use tokio::sync::{Semaphore, mpsc};

use crate::support::{Session, brokers, client_builder, connected, consuming, soon};

fn range(first: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset(first), Offset(end))
}

/// A consumer that has been sent the offsets 100 to 109.
async fn with_ten_messages() -> (Client, Consumer, Session, ConsumerHandle) {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    session.knows_releases = true;
    let (consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["job"; 10]).await;
    (client, consumer, session, handle)
}

/// The next release. Settles before it stay unconfirmed.
async fn release(session: &mut Session) -> (RequestId, u32, Option<Vec<OffsetRange>>) {
    loop {
        match session.next().await {
            ClientFrame::Request {
                id,
                request: Request::Release(Release { prefetch, keep, .. }),
            } => {
                return (id, prefetch, keep);
            }
            ClientFrame::Settle(_) => {}
            other => panic!("a release was expected, not {other:?}"),
        }
    }
}

#[tokio::test]
async fn a_dropped_consumer_keeps_only_what_the_application_was_handed() {
    let (_client, mut consumer, mut session, handle) = with_ten_messages().await;
    drop(consumer.next().await.unwrap().unwrap().ack());
    let _held = consumer.next().await.unwrap().unwrap();
    drop(consumer);
    let (_, prefetch, keep) = release(&mut session).await;
    assert_eq!((prefetch, keep), (0, Some(vec![range(100, 102)])));
    session.settled(handle, 1).await;
    assert_eq!(release(&mut session).await.2, Some(vec![range(101, 102)]));
    assert_eq!(session.request().await.1, Request::DetachConsumer { consumer: handle });
}

#[tokio::test]
async fn closing_the_client_releases_the_buffer_of_an_open_consumer() {
    let (client, mut consumer, mut session, _) = with_ten_messages().await;
    let _held = consumer.next().await.unwrap().unwrap();
    let closing = tokio::spawn(client.close());
    assert_eq!(release(&mut session).await.2, Some(vec![range(100, 101)]));
    release(&mut session).await;
    let (detach, _) = session.request().await;
    assert!(!closing.is_finished(), "the process could exit before the broker has the release");
    session.respond(detach, Response::Done).await;
    soon("the close", closing).await.unwrap().unwrap();
    assert_eq!(consumer.next().await.unwrap().unwrap_err(), ConsumeError::Closed);
}

#[tokio::test]
async fn a_slow_worker_keeps_its_concurrency_and_handles_nothing_that_it_released() {
    let (_client, consumer, mut session, handle) = with_ten_messages().await;
    let (started, mut offsets) = mpsc::channel(10);
    let finish = std::sync::Arc::new(Semaphore::new(0));
    let may_finish = std::sync::Arc::clone(&finish);
    tokio::spawn(consumer.worker().concurrency(2).run(move |delivery| {
        started.try_send(delivery.offset()).unwrap();
        let may_finish = std::sync::Arc::clone(&may_finish);
        async move {
            may_finish.acquire().await.unwrap().forget();
            Verdict::Ack
        }
    }));
    let (id, prefetch, keep) = release(&mut session).await;
    let keep = keep.unwrap();
    assert!((2..=4).contains(&prefetch), "{prefetch}");
    assert_eq!(keep, [range(100, 100 + u64::from(prefetch))]);

    // The handlers become free while the release is unanswered, and one more delivery crosses it.
    finish.add_permits(100);
    session.settle().await;
    session.deliver(handle, 1, 110, &["job"]).await;
    let ranges = vec![OffsetRange::new(keep[0].end, Offset(111))];
    session.send(BrokerFrame::TakenBack { consumer: handle, ranges }).await;
    session.respond(id, Response::Done).await;
    session.deliver(handle, 1, 200, &["job"]).await;
    for expected in (100..keep[0].end.0).chain([200]) {
        assert_eq!(soon("a handler", offsets.recv()).await, Some(expected));
    }
}

#[tokio::test]
async fn a_worker_keeps_its_messages_if_the_broker_has_no_releases() {
    let (_client, consumer, mut session, _) = with_ten_messages().await;
    let (go, gone) = tokio::sync::watch::channel(false);
    tokio::spawn(consumer.run(move |_| {
        let mut gone = gone.clone();
        async move { gone.wait_for(|go| *go).await.map(|_| Verdict::Ack).unwrap() }
    }));
    let (id, ..) = release(&mut session).await;
    session.refuse(id, ErrorCode::MalformedFrame, "unknown request").await;
    go.send(true).unwrap();
    let mut acked = 0;
    while acked < 10 {
        acked += session.settle().await.ranges.iter().map(|range| range.count()).sum::<u64>();
    }
}

#[tokio::test]
async fn a_worker_gets_a_prefetch_of_at_least_its_concurrency() {
    let (_client, consumer, mut session, _) = with_ten_messages().await;
    tokio::spawn(consumer.worker().concurrency(2_000).run(|_| pending()));
    let (_, prefetch, keep) = release(&mut session).await;
    assert_eq!((prefetch, keep), (2_000, None));
}

/// A request that the leader accepted long ago.
fn old_request(consumer: ConsumerHandle, offset: u64) -> BrokerFrame {
    let headers = Headers([(REPLY_TO.to_owned(), HeaderValue::Text("answers".to_owned()))].into());
    let properties = Properties { ttl_ms: Some(1_000), ..Properties::default() };
    let mut block = MessageBlock::builder();
    block.push_scheduled(Some(&headers.encode().unwrap()), b"apples", properties, None);
    let run = DeliveredRun {
        first: Offset(offset),
        redelivered: false,
        returns: 0,
        time_ms: 1_700_000_000_000,
        exchange: Default::default(),
        routing_key: "prices".parse().unwrap(),
        messages: block.finish(),
    };
    BrokerFrame::Deliver(Deliver { consumer, epoch: Epoch(1), runs: vec![run] })
}

#[tokio::test]
async fn the_leader_decides_whether_a_buffered_request_has_expired() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    session.knows_releases = true;
    let (mut consumer, handle) = consuming(&mut session, client.consumer("prices")).await;
    // The response follows the delivery, so the request is then in the buffer, where it grows old.
    let buffer_request = async |session: &mut Session| {
        session.send(old_request(handle, 7)).await;
        let answer = async {
            let (id, _) = session.request().await;
            session.respond(id, Response::Done).await;
        };
        tokio::join!(client.delete_exchange("barrier"), answer).0.unwrap();
        tokio::time::sleep(Duration::from_millis(25)).await;
    };
    buffer_request(&mut session).await;
    let (id, prefetch, keep) = tokio::select! {
        next = consumer.next() => panic!("{next:?} was handed out after its deadline"),
        release = release(&mut session) => release,
    };
    assert_eq!((prefetch, keep), (500, Some(Vec::new())));

    // By the leader's clock it has not expired.
    session.send(BrokerFrame::TakenBack { consumer: handle, ranges: vec![range(7, 8)] }).await;
    session.respond(id, Response::Done).await;
    buffer_request(&mut session).await;
    assert_eq!(soon("the request", consumer.next()).await.unwrap().unwrap().offset(), 7);
}
