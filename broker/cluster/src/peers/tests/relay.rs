//! Relay connections: the peer handshake, then a plain byte stream.

use std::io::ErrorKind;

use bellwether_protocol::Frame;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::over_tls::TestCa;
use super::*;

/// Makes the broker echo whatever arrives on its relay connections.
fn echo(broker: &Broker) {
    broker.peers.on_relay(|stream| {
        let (mut read, mut write) = tokio::io::split(stream);
        tokio::spawn(async move { tokio::io::copy(&mut read, &mut write).await });
    });
}

#[tokio::test]
async fn a_relay_carries_bytes_both_ways_with_and_without_tls() {
    let authority = TestCa::new();
    for secure in [false, true] {
        let start = |broker| {
            let tls = secure.then(|| authority.tls(broker, CLUSTER));
            Broker::secured(broker, 1, CLUSTER, 1 << 20, tls)
        };
        let (leader, near) = (start(1).await, start(2).await);
        echo(&leader);
        near.dials(1, leader.address);
        let mut stream = near.peers.dial_relay(incarnation_of(1, 1)).await.unwrap();
        stream.write_u64(42).await.unwrap();
        stream.flush().await.unwrap();
        assert_eq!(stream.read_u64().await.unwrap(), 42);
    }
}

#[tokio::test]
async fn bytes_sent_together_with_the_hello_are_kept() {
    let leader = Broker::start(1).await;
    echo(&leader);
    let mut sent = bytes::BytesMut::new();
    let hello = PeerHello { purpose: Purpose::Relay, ..hello_of(2, 1, CLUSTER) };
    PeerFrame::Hello(hello).encode(&mut sent);
    PeerFrame::Heartbeat.encode(&mut sent);
    let mut framed = Framed::new(TcpStream::connect(leader.address).await.unwrap());
    framed.stream.write_all(&sent).await.unwrap();
    assert!(matches!(framed.read().await, Ok(Some(PeerFrame::Hello(_)))));
    let echoed = tokio::time::timeout(TEST_TIMEOUT, framed.read()).await.unwrap();
    assert!(matches!(echoed, Ok(Some(PeerFrame::Heartbeat))));
}

#[tokio::test]
async fn dialing_a_past_incarnation_is_refused() {
    let (near, leader, _) = follower_and_leader().await;
    echo(&leader);
    let refused = near.peers.dial_relay(incarnation_of(1, 0)).await.err().unwrap();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn a_broker_has_connections_only_while_a_peer_is_connected() {
    assert!(!Broker::start(3).await.peers.has_connections());
    let (follower, leader, _) = follower_and_leader().await;
    assert!(follower.peers.has_connections() && leader.peers.has_connections());
}
