//! Clients of the stream protocol through crashes of their own, stops, outages and resets.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bellwether_client::StreamOptions;
use bellwether_identity::fixtures::Issuer;
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::stream::{
    Answer, ClientFrame, Code, Connection, Error, Publish, Published, Request, ServerFrame,
};
use bellwether_protocol::stream::StreamPosition;
use bytes::Bytes;
use serde_json::json;
use tempfile::NamedTempFile;

const STREAM: &str = "events";
const NAME: &str = "billing";
const TIMEOUT: Duration = Duration::from_mins(1);

/// A cluster with the stream, and the brokers that lead and follow it.
async fn start() -> Result<(Cluster, [u32; 3])> {
    let mut cluster = Cluster::start_with(Setup::shared(1).with_stream_protocol()).await?;
    connect(&mut cluster, 1).await?.create(STREAM).await?;
    cluster.whole(&[STREAM]).await?;
    let leader = cluster.leader_of(STREAM).await?;
    Ok((cluster, [leader, leader % 3 + 1, (leader + 1) % 3 + 1]))
}

async fn connect(cluster: &mut Cluster, broker: u32) -> Result<Connection> {
    Connection::open(&cluster.broker(broker).stream_endpoint()).await
}

async fn publisher(cluster: &mut Cluster, broker: u32) -> Result<Connection> {
    let mut client = connect(cluster, broker).await?;
    client.declare_publisher(0, NAME, STREAM).await?;
    Ok(client)
}

async fn receive(client: &mut Connection, count: usize) -> Result<Vec<Bytes>> {
    let mut received = Vec::new();
    while received.len() < count {
        let frame = client.frame().await?;
        let ServerFrame::Deliver(chunk) = frame else { bail!("expected a chunk, got {frame:?}") };
        received.extend(chunk.messages);
    }
    Ok(received)
}

/// Waits for the end of the socket. The Java client would never reconnect after a `Close`.
async fn expect_disconnect(client: &mut Connection) {
    let error = client.frame().await.unwrap_err();
    assert!(!error.is::<Error>() && !error.is::<tokio::time::error::Elapsed>(), "{error:#}");
}

fn code_of<T: std::fmt::Debug>(result: Result<T>) -> Code {
    result.unwrap_err().downcast::<Error>().unwrap().code
}

/// G26: the frozen broker has a predecessor's message, and learns of the fence too late.
#[tokio::test(flavor = "multi_thread")]
async fn late_message_of_a_predecessor_takes_no_id_even_after_a_failover() -> Result<()> {
    let (mut cluster, [leader, frozen, other]) = start().await?;
    let mut old = publisher(&mut cluster, frozen).await?;
    old.publish(0, &[Published::message(1, "first")]).await?;
    let mut idle = publisher(&mut cluster, frozen).await?;
    cluster.broker(frozen).pause()?;
    old.send(&ClientFrame::Publish(Publish::new(0, &[Published::message(2, "late")])));
    old.transport().flush().await?;

    let mut new = publisher(&mut cluster, other).await?;
    assert_eq!(new.last_id(NAME, STREAM).await?, 1);
    cluster.broker(leader).kill()?;
    cluster.broker(frozen).resume()?;
    cluster.start_brokers().await?;
    expect_disconnect(&mut old).await;
    idle.send(&ClientFrame::Publish(Publish::new(0, &[Published::message(2, "idle")])));
    expect_disconnect(&mut idle).await;

    new.publish(0, &[Published::message(2, "second")]).await?;
    new.subscribe(0, STREAM, StreamPosition::First, 10, &[]).await?;
    assert_eq!(receive(&mut new, 2).await?, ["first", "second"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_through_any_broker_see_the_last_write_and_spare_a_connected_publisher()
-> Result<()> {
    let (mut cluster, [_, one, other]) = start().await?;
    let mut writer = publisher(&mut cluster, one).await?;
    let mut asker = connect(&mut cluster, other).await?;
    for number in 1..=20 {
        writer.publish(0, &[Published::message(number, "event")]).await?;
        assert_eq!(asker.last_id(NAME, STREAM).await?, number);
        let (name, stream) = (NAME.into(), STREAM.into());
        writer.send(&ClientFrame::StoreOffset { name, stream, offset: number });
        // The answer shows that the broker has read the store.
        writer.call(Request::SaslHandshake).await?;
        assert_eq!(asker.query_offset(NAME, STREAM).await?, Some(number));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_ends_the_socket_and_an_unavailable_stream_holds_up_no_other() -> Result<()> {
    let (mut cluster, _) = start().await?;
    let driver = cluster.driver().await?;
    driver.client().declare_stream("scratch", StreamOptions::default().replicas(1)).await?;
    let stopped = cluster.leader_of("scratch").await?;
    let mut evicted = publisher(&mut cluster, stopped).await?;
    let mut client = publisher(&mut cluster, stopped % 3 + 1).await?;
    cluster.broker(stopped).terminate()?;
    expect_disconnect(&mut evicted).await;
    cluster.broker(stopped).end(TIMEOUT).await?;

    let reported = eventually("the look-up fails", TIMEOUT, async || {
        let mut locator = connect(&mut cluster, stopped % 3 + 1).await?;
        let answer = locator.call(Request::Metadata { streams: vec!["scratch".into()] }).await?;
        let Answer::Metadata { streams, .. } = answer else { bail!("got {answer:?}") };
        ensure!(streams[0].code == Code::STREAM_UNAVAILABLE, "{streams:?}");
        Ok(())
    });
    reported.await?;
    let (name, stream) = (String::from(NAME), String::from("scratch"));
    let queries = [
        (1_000, Request::QuerySequence { name: name.clone(), stream: stream.clone() }),
        (1_001, Request::QueryOffset { name, stream }),
    ];
    for (correlation, request) in queries {
        client.send(&ClientFrame::Request { correlation, request });
    }
    client.publish(0, &[Published::message(1, "event")]).await?;
    let refused = client.subscribe(0, "scratch", StreamPosition::First, 1, &[]).await;
    assert_eq!(code_of(refused), Code::STREAM_UNAVAILABLE);

    cluster.start_brokers().await?;
    let mut answers = Vec::new();
    while answers.len() < 2 {
        let frame = client.frame().await?;
        let ServerFrame::Response { correlation, code, .. } = frame else { bail!("got {frame:?}") };
        answers.push((correlation, code));
    }
    answers.sort_by_key(|(correlation, _)| *correlation);
    assert_eq!(answers, [(1_000, Code::OK), (1_001, Code::NO_OFFSET)]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn subscriptions_skip_nothing_after_a_reset_or_beyond_the_end() -> Result<()> {
    let (mut cluster, [_, broker, _]) = start().await?;
    let mut writer = publisher(&mut cluster, broker).await?;
    writer.publish(0, &[Published::message(1, "old")]).await?;
    cluster.driver().await?.client().reset_cursor(STREAM, NAME, StreamPosition::First).await?;

    let mut beyond = connect(&mut cluster, broker).await?;
    beyond.subscribe(0, STREAM, StreamPosition::Offset(1_000), 10, &[]).await?;
    let mut members = Vec::new();
    for group in [NAME, "never reset"] {
        let mut member = connect(&mut cluster, broker).await?;
        let properties = [("name", group), ("single-active-consumer", "true")];
        member.subscribe(0, STREAM, StreamPosition::Next, 10, &properties).await?;
        let frame = member.frame().await?;
        let ServerFrame::ConsumerUpdate { correlation, .. } = frame else { bail!("got {frame:?}") };
        assert_eq!(member.query_offset(group, STREAM).await?, None);
        member.send(&ClientFrame::ConsumerUpdated { correlation, code: Code::OK, start: None });
        member.transport().flush().await?;
        members.push(member);
    }
    let driver = cluster.driver().await?;
    let attached = eventually("the members read", TIMEOUT, async || {
        let consumers = driver.client().consumers(&Default::default()).await?.items;
        ensure!(consumers.iter().filter(|one| one.active).count() == 3, "{consumers:?}");
        Ok(())
    });
    attached.await?;
    writer.publish(0, &[Published::message(2, "new")]).await?;
    assert_eq!(receive(&mut beyond, 1).await?, ["new"]);
    assert_eq!(receive(&mut members[0], 2).await?, ["old", "new"]);
    assert_eq!(receive(&mut members[1], 1).await?, ["new"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn renewed_token_brings_its_rights_and_an_expired_one_ends_the_socket() -> Result<()> {
    let issuer = Issuer::start().await;
    let (mut setup, file) = (Setup::shared(1).with_stream_protocol(), NamedTempFile::new()?);
    std::fs::write(&file, issuer.settings())?;
    setup.options.arguments.push(format!("--config={}", file.path().display()));
    let mut cluster = Cluster::start_with(setup).await?;
    let address = cluster.broker(1).stream_endpoint().address;
    let reading = issuer.token(json!({ "scope": "broker.read:*/*" }));
    let mut client = Connection::open(&Endpoint::new(&address, "", &reading)).await?;
    assert_eq!(code_of(client.create(STREAM).await), Code::ACCESS_REFUSED);

    let renewal = |token: &str| Request::SaslAuthenticate {
        mechanism: "PLAIN".into(),
        response: format!("\0\0{token}").into(),
    };
    client.call(renewal(&issuer.token(json!({})))).await?;
    client.create(STREAM).await?;

    let expiry = std::time::UNIX_EPOCH.elapsed()?.as_secs() + 8;
    client.call(renewal(&issuer.token(json!({ "exp": expiry })))).await?;
    expect_disconnect(&mut client).await;

    let mut client = Connection::open(&Endpoint::new(&address, "", &reading)).await?;
    assert_eq!(code_of(client.call(renewal("no.such.token")).await), Code::AUTHENTICATION_FAILED);
    expect_disconnect(&mut client).await;
    Ok(())
}
