//! Malformed input closes the sender's connection and disturbs no other client.

use anyhow::{Context, Result};
use bellwether_amqp::{Frame, Method, PROTOCOL_HEADER, Table, decode_frame};
use bellwether_integration_tests::amqp::{CHANNEL, Scope, Transport};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bytes::{BufMut, BytesMut};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::{TIMEOUT, closed, connect, get, publish, setup};

const QUEUE: &str = "orders";
const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
/// Below the lengths that the inputs announce, so that the broker dies if it allocates for one.
const DATA_BYTES_MAX: u64 = 2 << 30;

fn frame(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    [&frame_prefix(kind, channel, payload.len() as u32), payload, &[0xCE]].concat()
}

fn frame_prefix(kind: u8, channel: u16, size: u32) -> Vec<u8> {
    [&[kind][..], &channel.to_be_bytes(), &size.to_be_bytes()].concat()
}

fn method(channel: u16, method: &Method) -> Vec<u8> {
    let mut encoded = BytesMut::new();
    method.encode(channel, &mut encoded);
    encoded.to_vec()
}

/// A `basic.publish` and a content header that announces `body_size` bytes.
fn publish_header(body_size: u64) -> Vec<u8> {
    let (exchange, routing_key) = (String::new(), QUEUE.to_owned());
    let publish =
        Method::BasicPublish { exchange, routing_key, mandatory: false, immediate: false };
    let header = [&[0, 60, 0, 0][..], &body_size.to_be_bytes(), &[0, 0]].concat();
    [method(CHANNEL, &publish), frame(HEADER, CHANNEL, &header)].concat()
}

/// A `queue.declare` with these bytes as its argument table.
fn declare_with(table: &[u8]) -> Vec<u8> {
    frame(METHOD, CHANNEL, &[&[0, 50, 0, 10, 0, 0, 1, b'q', 0][..], table].concat())
}

/// Tables nested `depth` deep, each with one field named `k`.
fn nested_tables(depth: u32) -> Vec<u8> {
    let mut encoded = Vec::new();
    for remaining in (1..=depth).rev() {
        encoded.put_u32(remaining * 7);
        encoded.put_slice(b"\x01kF");
    }
    encoded.put_u32(0);
    encoded
}

/// Inputs for an open connection, with the reply codes that may close it.
fn connection_errors() -> Vec<(&'static str, Vec<u8>, &'static [u16])> {
    let open = Method::ConnectionOpen { virtual_host: "/".to_owned() };
    let long_body = [publish_header(1), frame(BODY, CHANNEL, b"long")].concat();
    let interrupted = [publish_header(1), method(CHANNEL, &Method::TxSelect)].concat();
    vec![
        ("oversized frame", frame_prefix(BODY, CHANNEL, u32::MAX), &[501]),
        ("unknown frame type", frame(9, CHANNEL, b""), &[501]),
        ("wrong frame end", [frame_prefix(METHOD, CHANNEL, 0), vec![0]].concat(), &[501]),
        ("truncated method", frame(METHOD, CHANNEL, &[0, 50, 0, 10, 0]), &[501, 502]),
        ("false table length", declare_with(&u32::MAX.to_be_bytes()), &[501, 502]),
        ("deep table", declare_with(&nested_tables(15_000)), &[501, 502]),
        ("unknown method", frame(METHOD, CHANNEL, &[0, 99, 0, 99]), &[503, 540]),
        ("second connection.open", method(0, &open), &[503, 504]),
        ("second channel.open", method(CHANNEL, &Method::ChannelOpen), &[503, 504]),
        ("unopened channel", method(2, &Method::TxSelect), &[504]),
        ("body without a publish", frame(BODY, CHANNEL, b"x"), &[505]),
        ("method inside content", interrupted, &[505]),
        ("body longer than announced", long_body, &[501, 505]),
    ]
}

/// Sends `input` on a new socket and returns everything that the broker sends before it closes.
async fn response_to(address: &str, input: &[u8]) -> Result<BytesMut> {
    let mut transport = Transport::connect(address).await?;
    transport.output().extend_from_slice(input);
    tokio::time::timeout(TIMEOUT, transport.read_to_end()).await.context("the socket stays open")?
}

/// Sends bad handshakes. None may get as far as `connection.tune`.
async fn check_handshakes(address: &str) -> Result<()> {
    assert_eq!(response_to(address, b"GET / HTTP/1.1\r\n\r\n").await?, PROTOCOL_HEADER[..]);
    let after_header = |input: Vec<u8>| [PROTOCOL_HEADER.to_vec(), input].concat();
    let inputs = [
        Vec::new(),
        PROTOCOL_HEADER[..4].to_vec(),
        after_header(Vec::new()),
        after_header(frame_prefix(METHOD, 0, u32::MAX)),
        after_header(method(CHANNEL, &Method::ChannelOpen)),
    ];
    let responses = inputs.iter().map(|input| response_to(address, input));
    for mut response in futures::future::try_join_all(responses).await? {
        while let Some(Frame::Method { payload, .. }) = decode_frame(&mut response, 0)? {
            let name = Method::decode(payload)?.name();
            assert!(["connection.start", "connection.close"].contains(&name), "{name}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_closes_only_the_connection_that_sent_it() -> Result<()> {
    let mut setup = Setup { brokers: 1, ..setup() };
    setup.options.arguments.extend(["--handshake-timeout", "2s"].map(str::to_owned));
    let mut cluster = Cluster::start_with(setup).await?;
    let process = Pid::from_raw(cluster.broker(1).process_id()?.try_into()?);
    let cap = Rlimit { current: Some(DATA_BYTES_MAX), maximum: Some(DATA_BYTES_MAX) };
    prlimit(Some(process.context("a process id is positive")?), Resource::Data, cap)?;
    let mut bystander = connect(&mut cluster, 1).await?;
    bystander.declare_queue(QUEUE, Table::default()).await?;

    check_handshakes(&cluster.broker(1).amqp_endpoint().address).await?;
    for (name, input, codes) in connection_errors() {
        let mut connection = connect(&mut cluster, 1).await?;
        connection.transport().output().extend_from_slice(&input);
        let (scope, code) = closed(connection.expect_event().await.context(name));
        assert!(scope == Scope::Connection && codes.contains(&code), "{name}: {scope:?} {code}");
        publish(&mut bystander, "", QUEUE, name).await?;
        assert_eq!(get(&mut bystander, QUEUE).await?.as_deref(), Some(name));
    }

    // As with RabbitMQ, an oversized message closes only the channel.
    let mut connection = connect(&mut cluster, 1).await?;
    connection.transport().output().extend_from_slice(&publish_header(1 << 40));
    assert_eq!(closed(connection.expect_event().await), (Scope::Channel, 406));
    assert_eq!(get(&mut bystander, QUEUE).await?, None);
    assert_eq!(cluster.crashes()?, []);
    Ok(())
}
