//! The client on its application's runtime: loops that never wait, a runtime that shuts down, and
//! durations without an end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bellwether_client::{Client, Verdict};
use bellwether_protocol::client::{ClientFrame, Request};
use tokio::runtime::{Builder, Runtime};

use crate::support::{Session, brokers, client_builder, connected, consuming, producing, soon};

fn current_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Stands for a handler that computes.
fn compute() {
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(10) {
        std::hint::spin_loop();
    }
}

/// A flag that is set once the broker, a task of the same thread, has got a frame.
fn on_first_frame(mut session: Session) -> Arc<AtomicBool> {
    let has_frame = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&has_frame);
    tokio::spawn(async move {
        while session.next_or_end().await.is_some() {
            flag.store(true, Ordering::Relaxed);
        }
    });
    has_frame
}

async fn one_broker() -> (Client, Session) {
    let [broker] = brokers().await;
    connected(&broker, client_builder()).await
}

#[tokio::test]
async fn a_loop_that_computes_lets_its_acks_out() {
    let (client, mut session) = one_broker().await;
    let (mut consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["job"; 10]).await;
    let has_frame = on_first_frame(session);
    for _ in 0..10 {
        let delivery = consumer.next().await.unwrap().unwrap();
        compute();
        drop(delivery.ack());
    }
    assert!(has_frame.load(Ordering::Relaxed));
}

#[tokio::test]
async fn handlers_that_become_ready_together_let_their_acks_out() {
    let (client, mut session) = one_broker().await;
    let (consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["job"; 10]).await;
    let has_frame = on_first_frame(session);
    let all_started = tokio::sync::Barrier::new(10);
    let (report, mut reports) = tokio::sync::mpsc::channel(10);
    let worker = consumer.worker().concurrency(10).run(async |_| {
        all_started.wait().await;
        compute();
        report.try_send(has_frame.load(Ordering::Relaxed)).unwrap();
        Verdict::Ack
    });
    let last_report = async {
        for _ in 0..9 {
            reports.recv().await;
        }
        reports.recv().await
    };
    tokio::select! {
        ended = worker => panic!("{ended:?}"),
        had_frame = last_report => assert_eq!(had_frame, Some(true)),
    }
}

#[tokio::test]
async fn a_loop_that_computes_lets_its_publishes_out() {
    let (client, mut session) = one_broker().await;
    let (producer, _) = producing(&mut session, client.producer()).await;
    let has_frame = on_first_frame(session);
    for _ in 0..10 {
        compute();
        drop(producer.send("result").await.unwrap());
    }
    assert!(has_frame.load(Ordering::Relaxed));
}

/// Runs `application` on a runtime that shuts down afterwards.
async fn on_own_runtime<T: Send + 'static>(
    application: impl Future<Output = T> + Send + 'static,
) -> T {
    tokio::task::spawn_blocking(|| current_thread().block_on(application)).await.unwrap()
}

#[tokio::test]
async fn what_waits_for_a_runtime_that_is_gone_fails_and_the_client_goes_on() {
    let [broker] = brokers().await;
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let application = on_own_runtime(async {
        let client = connecting.await.unwrap();
        let producer = client.producer().start().await.unwrap();
        let consumer = client.consumer("orders").start().await.unwrap();
        let receipt = producer.send("order").await.unwrap();
        (client, producer, consumer, receipt)
    });
    let serving = async {
        let mut session = broker.accept().await;
        session.attach_producer().await;
        session.attach_consumer(1).await;
        session
    };
    let ((client, producer, mut consumer, receipt), _session) = tokio::join!(application, serving);
    let errors = [
        soon("the receipt", receipt).await.unwrap_err().to_string(),
        producer.send("order").await.unwrap_err().to_string(),
        soon("the end", consumer.next()).await.unwrap().unwrap_err().to_string(),
    ];
    assert!(errors.iter().all(|error| error.contains("runtime")), "{errors:?}");
    soon("the close", consumer.close()).await;

    let serving = async { broker.accept().await.attach_producer().await };
    tokio::join!(client.producer().start(), serving).0.unwrap();
}

#[tokio::test]
async fn a_main_that_returns_without_closing_still_releases() {
    let [broker] = brokers().await;
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let application = on_own_runtime(async {
        let client = connecting.await.unwrap();
        drop(client.consumer("orders").start().await.unwrap());
    });
    let serving = async {
        let mut session = broker.accept().await;
        session.knows_releases = true;
        session.attach_consumer(1).await;
        session.next().await
    };
    let ((), frame) = tokio::join!(application, serving);
    assert!(
        matches!(frame, ClientFrame::Request { request: Request::Release(_), .. }),
        "{frame:?}"
    );
}

#[tokio::test]
async fn a_producer_without_a_deadline_resends_after_a_lost_connection() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder().deadline(Duration::MAX)).await;
    let (producer, _) = producing(&mut session, client.producer().deadline(Duration::MAX)).await;
    let receipt = producer.send("order").await.unwrap();
    drop(session);
    let mut session = broker.accept().await;
    let (handle, ..) = session.attach_producer().await;
    session.publish().await;
    session.confirm(handle, 1, 1).await;
    soon("the confirm", receipt).await.unwrap();
    soon("the close", client.close()).await.unwrap();
}
