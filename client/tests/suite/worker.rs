//! Workers, tested against a fake broker.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bellwether_client::{Client, ClientBuilder, Consumer, Delivery, Outcome, Verdict};
use bellwether_protocol::client::{BrokerFrame, Request, Response, Settlement};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, ConsumerHandle};
use futures::FutureExt as _;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::support::{Session, brokers, client_builder, soon, summary};

/// The leader's end of a consumer.
struct Leader {
    client: Client,
    session: Session,
    handle: ConsumerHandle,
}

impl Leader {
    /// Starts a consumer and delivers `bodies` from offset 100.
    async fn delivering(builder: ClientBuilder, bodies: &[&'static str]) -> (Leader, Consumer) {
        let [broker] = brokers().await;
        let connecting = builder.connect([broker.socket().to_string()]);
        let (client, mut session) = tokio::join!(connecting, broker.accept());
        let client = client.unwrap();
        let (consumer, handle) =
            tokio::join!(client.consumer("orders").start(), session.attach_consumer(1));
        session.deliver(handle, 1, 100, bodies).await;
        (Leader { client, session, handle }, consumer.unwrap())
    }

    /// Reads the settles of `count` messages. Returns them by offset, and the last frame's number.
    async fn settles(&mut self, count: usize) -> (Vec<(u64, Settlement)>, u64) {
        let (mut settles, mut number) = (Vec::new(), 0);
        while settles.len() < count {
            let settle = self.session.settle().await;
            let offsets = settle.ranges.iter().flat_map(|range| range.first.0..range.end.0);
            settles.extend(offsets.map(|offset| (offset, settle.settlement)));
            number = settle.number;
        }
        settles.sort_by_key(|(offset, _)| *offset);
        (settles, number)
    }
}

#[tokio::test]
async fn verdicts_are_sent_without_waiting_for_confirms_and_shutdown_waits_for_them() {
    let (mut leader, consumer) =
        Leader::delivering(client_builder(), &["ok", "again", "bad", "ok"]).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let mut worker =
        tokio::spawn(consumer.worker().until(stopped).run(
            async |delivery| match &delivery.body()[..] {
                b"ok" => Verdict::Ack,
                b"again" => Verdict::Requeue,
                _ => Verdict::Reject,
            },
        ));
    let (settles, last) = leader.settles(4).await;
    let (ack, requeue, reject) = (Settlement::Ack, Settlement::Return, Settlement::Reject);
    assert_eq!(settles, [(100, ack), (101, requeue), (102, reject), (103, ack)]);
    stop.send(()).unwrap();
    tokio::task::yield_now().await;
    assert!((&mut worker).now_or_never().is_none(), "the worker stopped before the confirms");
    leader.session.settled(leader.handle, last).await;
    leader.session.detach().await;
    let summary = soon("the shutdown", worker).await.unwrap().unwrap();
    assert_eq!(
        (summary.acked, summary.requeued, summary.rejected, summary.unconfirmed),
        (2, 1, 1, 0)
    );
}

#[tokio::test]
async fn concurrency_is_bounded_and_shutdown_finishes_only_the_running_handlers() {
    let (mut leader, consumer) = Leader::delivering(client_builder(), &["a"; 8]).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let (started, mut starts) = mpsc::channel(8);
    let permits = Arc::new(Semaphore::new(0));
    let gate = Arc::clone(&permits);
    // The handler borrows from the task, which must still be `Send`.
    let worker = tokio::spawn(async move {
        let worker = consumer.worker().concurrency(3).until(stopped);
        worker
            .run(async |delivery| {
                started.send(delivery.offset()).await.unwrap();
                gate.acquire().await.unwrap().forget();
                Verdict::Ack
            })
            .await
    });
    for offset in 100..103 {
        assert_eq!(soon("a handler", starts.recv()).await, Some(offset));
    }
    assert!(starts.try_recv().is_err(), "a fourth handler started");
    permits.add_permits(1);
    assert_eq!(soon("the next handler", starts.recv()).await, Some(103));
    stop.send(()).unwrap();
    permits.add_permits(8);
    let (settles, last) = leader.settles(4).await;
    assert_eq!(settles, [100, 101, 102, 103].map(|offset| (offset, Settlement::Ack)));
    leader.session.settled(leader.handle, last).await;
    leader.session.detach().await;
    assert_eq!(soon("the shutdown", worker).await.unwrap().unwrap().acked, 4);
    assert_eq!(starts.recv().await, None);
}

#[tokio::test]
async fn a_failed_settle_is_reported_and_the_worker_continues() {
    let (mut leader, consumer) = Leader::delivering(client_builder(), &["a"]).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let (failed, mut failures) = mpsc::channel(1);
    let worker = consumer
        .worker()
        .until(stopped)
        .on_settle_error(move |offset, error| failed.try_send((offset, error.outcome())).unwrap());
    let worker = tokio::spawn(worker.run(async |_| Verdict::Ack));
    let (_, number) = leader.settles(1).await;
    let error = ErrorBody::not_done(ErrorCode::Stale, "not held");
    leader.session.send(BrokerFrame::SettleFailed { consumer: leader.handle, number, error }).await;
    assert_eq!(soon("the report", failures.recv()).await, Some((100, Outcome::NotDone)));
    leader.session.deliver(leader.handle, 1, 101, &["b"]).await;
    let (_, number) = leader.settles(1).await;
    leader.session.settled(leader.handle, number).await;
    stop.send(()).unwrap();
    leader.session.detach().await;
    let summary = soon("the shutdown", worker).await.unwrap().unwrap();
    assert_eq!((summary.acked, summary.unconfirmed), (1, 1));
}

#[tokio::test]
async fn shutdown_gives_up_on_all_missing_confirms_after_one_deadline() {
    // One deadline for each settle would exceed the timeout of `soon`.
    let builder = client_builder().deadline(Duration::from_secs(1));
    let (mut leader, consumer) = Leader::delivering(builder, &["a"; 100]).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let unknown = AtomicUsize::new(0);
    let worker = consumer.worker().until(stopped).on_settle_error(|_, error| {
        unknown.fetch_add(usize::from(error.outcome() == Outcome::Unknown), Ordering::Relaxed);
    });
    let (summary, ()) = tokio::join!(soon("the end", worker.run(async |_| Verdict::Ack)), async {
        leader.settles(100).await;
        stop.send(()).unwrap();
    });
    assert_eq!((summary.unwrap().unconfirmed, unknown.into_inner()), (100, 100));
}

#[tokio::test]
async fn the_error_that_ends_the_consumer_is_returned() {
    let (mut leader, consumer) = Leader::delivering(client_builder(), &["a"]).await;
    let worker = tokio::spawn(consumer.run(async |_| Verdict::Ack));
    let (_, number) = leader.settles(1).await;
    leader.session.settled(leader.handle, number).await;
    tokio::join!(soon("the close", leader.client.close()), leader.session.detach()).0.unwrap();
    let ended = soon("the end", worker).await.unwrap();
    assert_eq!(ended, Err(bellwether_client::ConsumeError::Closed));
}

#[tokio::test]
async fn a_panic_charges_only_its_message_and_then_reaches_the_caller() {
    let (mut leader, consumer) = Leader::delivering(client_builder(), &["ok", "bad", "ok"]).await;
    let gate = Arc::new(Semaphore::new(0));
    let permits = Arc::clone(&gate);
    let worker = tokio::spawn(async move {
        let handler = async |delivery: Arc<Delivery>| {
            assert_ne!(delivery.body(), "bad", "a malformed job");
            gate.acquire().await.unwrap().forget();
            Verdict::Ack
        };
        consumer.worker().concurrency(2).run(handler).await
    });
    assert_eq!(leader.settles(1).await.0, [(101, Settlement::Return)]);
    permits.add_permits(1);
    let (settles, last) = leader.settles(1).await;
    assert_eq!(settles, [(100, Settlement::Ack)]);
    leader.session.settled(leader.handle, last).await;
    leader.session.detach().await;
    let panic = soon("the end", worker).await.unwrap_err().into_panic();
    assert!(panic.downcast_ref::<String>().unwrap().contains("a malformed job"));
}

#[tokio::test]
async fn on_panic_makes_a_verdict_of_a_panic() {
    let (mut leader, consumer) = Leader::delivering(client_builder(), &["bad", "ok"]).await;
    // This handler panics before it returns its future.
    tokio::spawn(consumer.worker().on_panic(Verdict::Reject).run(|delivery| {
        assert_ne!(delivery.body(), "bad", "a malformed job");
        async { Verdict::Ack }
    }));
    assert_eq!(leader.settles(2).await.0, [(100, Settlement::Reject), (101, Settlement::Ack)]);
}

async fn hang_on_first(delivery: Arc<Delivery>) -> Verdict {
    if delivery.body() == "hangs" {
        std::future::pending::<()>().await;
    }
    Verdict::Ack
}

#[tokio::test]
async fn hung_handler_is_ended_at_its_limit_and_the_next_gets_a_limit_of_its_own() {
    let (mut leader, consumer) = Leader::delivering(client_builder(), &["hangs", "ok"]).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let worker = consumer.worker().handler_timeout(Duration::from_millis(50)).until(stopped);
    let worker = tokio::spawn(worker.run(hang_on_first));
    let (settles, number) = leader.settles(2).await;
    assert_eq!(settles, [(100, Settlement::Return), (101, Settlement::Ack)]);
    leader.session.settled(leader.handle, number).await;
    drop(stop);
    leader.session.detach().await;
    let summary = soon("the end", worker).await.unwrap().unwrap();
    assert_eq!((summary.timed_out, summary.requeued, summary.acked), (1, 1, 1));
}

#[tokio::test]
async fn consumer_timeout_of_the_queue_is_the_default_limit() {
    let (mut leader, consumer) = Leader::delivering(client_builder(), &["hangs"]).await;
    let _worker = tokio::spawn(consumer.run(hang_on_first));
    let (id, Request::DescribeQueue { queue }) = leader.session.request().await else {
        panic!("the worker should look the timeout up")
    };
    let mut summary = Box::new(summary(&queue, 7, BrokerId(1)));
    summary.consumer_timeout_ms = Some(1_100);
    leader.session.respond(id, Response::Queue { summary, counts: Box::default() }).await;
    assert_eq!(leader.settles(1).await.0, [(100, Settlement::Return)]);
}

#[tokio::test]
async fn shutdown_ends_a_hung_handler_at_its_limit() {
    let (mut leader, consumer) = Leader::delivering(client_builder(), &["hangs"]).await;
    let (started, mut has_started) = mpsc::channel(1);
    let worker = consumer.worker().shutdown_timeout(Duration::from_millis(50));
    let worker = worker.until(async move { has_started.recv().await }).run(move |delivery| {
        started.try_send(()).unwrap();
        hang_on_first(delivery)
    });
    let worker = tokio::spawn(worker);
    let (settles, number) = leader.settles(1).await;
    assert_eq!(settles, [(100, Settlement::Return)]);
    leader.session.settled(leader.handle, number).await;
    leader.session.detach().await;
    assert_eq!(soon("the end", worker).await.unwrap().unwrap().timed_out, 1);
}
