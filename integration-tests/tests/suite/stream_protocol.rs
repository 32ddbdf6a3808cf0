//! The stream protocol through a failover (G1, G7 and G16), and its answers to bad input.

use std::time::Duration;

use anyhow::{Result, bail};
use bellwether_client::{Deduplication, StreamOptions};
use bellwether_integration_tests::amqp10;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::stream::{
    Answer, Batch, ClientFrame, Code, Compression, Connection, Entry, Error, Published, Request,
    ServerFrame, data_message,
};
use bellwether_protocol::stream::StreamPosition;
use bytes::Bytes;

const STREAM: &str = "events";

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_surviving_broker_notice_neither_a_failover_nor_a_bad_client() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup::shared(1).with_stream_protocol()).await?;
    Connection::open(&cluster.broker(1).stream_endpoint()).await?.create(STREAM).await?;
    cluster.whole(&[STREAM]).await?;
    let leader = cluster.leader_of(STREAM).await?;
    let survivor = cluster.broker(leader % 3 + 1).stream_endpoint();
    let mut client = Connection::open(&survivor).await?;
    let named = leader_address(&mut client).await?;
    assert_eq!(named, cluster.broker(leader).stream_endpoint().address);
    client.declare_publisher(0, "billing", STREAM).await?;
    client.subscribe(0, STREAM, StreamPosition::First, 100, &[]).await?;
    // The batch is large enough to be decompressed on another thread.
    let messages =
        [data_message(&vec![1; 300_000]), Bytes::from("any bytes"), data_message(&[3; 300])];
    let batch = Batch::pack(Compression::Gzip, &messages[..2]);
    client.publish(0, &[entry(10, batch.clone())]).await?;
    client.send(&ClientFrame::StoreOffset { name: "me".into(), stream: STREAM.into(), offset: 1 });
    assert_eq!(client.query_offset("me", STREAM).await?, Some(1));

    let mut bad = Connection::open(&survivor).await?;
    bad.declare_publisher(0, "", STREAM).await?;
    let closed = bad.publish(0, &[entry(0, Batch { messages: 3, ..batch.clone() })]).await;
    assert_eq!(closed.unwrap_err().downcast::<Error>()?.code, Code::UNKNOWN_FRAME);

    cluster.broker(leader).kill()?;
    client.publish(0, &[entry(10, batch), Published::message(25, messages[2].clone())]).await?;
    let mut received = Vec::new();
    while received.len() < messages.len() {
        let frame = client.frame().await?;
        let ServerFrame::Deliver(chunk) = frame else { bail!("expected a chunk, got {frame:?}") };
        assert_eq!(chunk.header.first_offset, received.len() as u64);
        received.extend(chunk.messages);
    }
    assert_eq!(received, messages);
    let last_id = Request::QuerySequence { name: "billing".into(), stream: STREAM.into() };
    assert_eq!(client.call(last_id).await?, Answer::Number(25));
    assert_eq!(client.query_offset("me", STREAM).await?, Some(1));

    client.call(Request::Delete { stream: STREAM.into() }).await?;
    let code = Code::STREAM_UNAVAILABLE;
    assert_eq!(client.frame().await?, ServerFrame::MetadataUpdate { code, stream: STREAM.into() });
    let late = client.publish(0, &[Published::message(26, "late")]).await;
    assert_eq!(late.unwrap_err().downcast::<Error>()?.code, Code::NO_PUBLISHER);
    Ok(())
}

/// G26: a reader that publishes a message again is retrying it.
#[tokio::test(flavor = "multi_thread")]
async fn copy_by_message_id_is_stored_only_from_a_connection_that_has_read_it() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup::shared(1).with_stream_protocol()).await?;
    let resends = Deduplication::by_message_id().cache_ttl(Duration::from_hours(1));
    let driver = cluster.driver().await?;
    driver.client().declare_stream(STREAM, StreamOptions::default().deduplication(resends)).await?;
    cluster.whole(&[STREAM]).await?;
    let mut job = amqp10::message("job");
    job.metadata.properties.message_id = Some(bellwether_amqp10::Value::string("1"));
    let job = [Published::message(0, job.encode())];

    let mut client = Connection::open(&cluster.broker(1).stream_endpoint()).await?;
    client.declare_publisher(0, "", STREAM).await?;
    for _ in 0..2 {
        client.publish(0, &job).await?;
    }
    assert_eq!(driver.describe(STREAM).await?.counts.ready, 1);
    client.subscribe(0, STREAM, StreamPosition::First, 100, &[]).await?;
    assert!(matches!(client.frame().await?, ServerFrame::Deliver(_)));
    client.publish(0, &job).await?;
    assert_eq!(driver.describe(STREAM).await?.counts.ready, 2);
    Ok(())
}

fn entry(id: u64, batch: Batch) -> Published {
    Published { id, filter_value: String::new(), entry: Entry::Batch(batch) }
}

async fn leader_address(client: &mut Connection) -> Result<String> {
    let answer = client.call(Request::Metadata { streams: vec![STREAM.into()] }).await?;
    let Answer::Metadata { brokers, streams } = answer else { bail!("got {answer:?}") };
    let leader = brokers.iter().find(|broker| broker.reference == streams[0].leader).unwrap();
    Ok(format!("{}:{}", leader.host, leader.port))
}
