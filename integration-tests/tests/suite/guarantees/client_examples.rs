//! The Rust client's example service and worker, through a failover and under `bellwether dev`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bellwether_client::{Client, ConnectionState, Event, StreamOptions, StreamPosition};
use bellwether_integration_tests::binary;
use bellwether_integration_tests::eventually::eventually;
use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use super::scenario::{Scenario, TIMEOUT};

#[allow(dead_code, reason = "the test calls `run`, not `main`")]
#[path = "../../../../client/examples/order_service.rs"]
mod order_service;
#[allow(dead_code, reason = "the test calls `run`, not `main`")]
#[path = "../../../../client/examples/order_worker.rs"]
mod order_worker;

const ORDERS: u64 = 40;
const TRACE: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";

async fn status_of(service: SocketAddr, request: &str, body: &str) -> String {
    let mut socket = TcpStream::connect(service).await.unwrap();
    let headers = format!("traceparent: {TRACE}\r\ncontent-length: {}", body.len());
    let request = format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    response.split(' ').nth(1).unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn service_and_worker_lose_no_order_in_a_failover() {
    let mut scenario = Scenario::start().await;
    scenario.queue("orders").await;
    let url = format!("bellwether://{}", scenario.cluster.addresses().join(","));
    let of_service = Client::connect_url(&url).await.unwrap();
    let of_worker = Client::connect_url(&url).await.unwrap();
    let events = of_worker.events();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let stop = CancellationToken::new();
    let shipped = Mutex::new(BTreeSet::new());
    let ship = |line| shipped.lock().extend([line]);
    let customers = async {
        for order in 0..ORDERS {
            if order == ORDERS / 2 {
                let leader = scenario.driver.describe("orders").await.unwrap().leader.unwrap();
                scenario.cluster.broker(leader).kill().unwrap();
            }
            assert_eq!(status_of(address, "POST /orders", &order.to_string()).await, "202");
            let line = format!("\"{order}\" in trace {TRACE:?}");
            let is_shipped = async || {
                anyhow::ensure!(shipped.lock().contains(&line));
                Ok(())
            };
            eventually(&line, TIMEOUT, is_shipped).await.unwrap();
        }
        assert_eq!(status_of(address, "GET /health", "").await, "200");
        stop.cancel();
        Ok(())
    };
    let service = order_service::run(of_service.clone(), listener, stop.clone().cancelled_owned());
    let worker = order_worker::run(of_worker.clone(), ship, stop.cancelled());
    tokio::try_join!(service, worker, customers).unwrap();

    let counters = of_service.counters();
    assert_eq!((counters.sent, counters.confirmed, counters.failed), (ORDERS, ORDERS, 0));
    assert!(of_worker.counters().received >= ORDERS);
    assert_eq!(of_worker.state(), ConnectionState::Closed);
    let events: Vec<Event> = events.collect().await;
    assert!(events.iter().any(|it| matches!(it, Event::Lost { .. })), "{events:?}");
    assert!(events.iter().any(|it| matches!(it, Event::LeaderChanged { .. })), "{events:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn clone_outlives_its_closed_original_and_a_reader_is_a_stream() {
    let scenario = Scenario::start().await;
    let client = scenario.driver.client();
    client.declare_stream("events", StreamOptions::default()).await.unwrap();
    let original = client.producer().to_queue("events").start().await.unwrap();
    let clone = original.clone();
    drop(original.send("a").await.unwrap());
    original.close().await.unwrap();
    clone.send_and_confirm("b").await.unwrap();
    let mut reader = client.reader("events").from(StreamPosition::First).start().await.unwrap();
    let bodies = reader.by_ref().take(2).map(|message| message.unwrap().body().clone());
    assert_eq!(bodies.collect::<Vec<_>>().await, ["a", "b"]);
    client.delete("events").await.unwrap();
    assert_eq!(reader.map(|end| end.is_err()).collect::<Vec<_>>().await, [true]);
}

#[tokio::test]
async fn workers_integration_test_passes_under_dev() {
    let mut dev = Command::new(binary::bellwether().unwrap());
    dev.args("dev --brokers=1 --base-port=0 --amqp-base-port=0 --http-base-port=0 --".split(' '));
    dev.arg(std::env::current_exe().unwrap()).args(["--ignored", "published_order_is_shipped"]);
    let output = dev.kill_on_drop(true).output().await.unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
}

#[tokio::test]
async fn dev_accepts_the_native_login_of_guest() {
    for (password, is_accepted) in [("guest", true), ("wrong", false)] {
        let binary = binary::bellwether().unwrap();
        let list = r#""$0" queue list --connect "bellwether://guest:$1@$BELLWETHER_CONNECT""#;
        let mut dev = Command::new(&binary);
        dev.args("dev --brokers=1 --base-port=0 --amqp-base-port=0 --http-base-port=0".split(' '));
        dev.args(["--", "sh", "-c", list]).arg(&binary).arg(password);
        let output = dev.kill_on_drop(true).output().await.unwrap();
        assert_eq!(output.status.success(), is_accepted, "{output:?}");
    }
}
