//! Failure detection: when a peer counts as up, dead or only unreachable, and when it is refused.

use tokio::io::AsyncReadExt;

use super::*;

#[tokio::test]
async fn a_reset_and_then_a_refused_connection_prove_a_broker_dead() {
    let mut broker = Broker::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    broker.dials(1, listener.local_addr().unwrap());
    let played = Played::accepts(&listener, &hello_of(1, 1, CLUSTER)).await;
    broker.next_up(Side::Dialed).await;
    drop(listener);
    drop(played);
    assert_eq!(broker.next_dead().await, incarnation_of(1, 1));
}

#[tokio::test]
async fn new_incarnation_of_the_same_store_proves_the_old_one_dead() {
    let mut broker = Broker::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    broker.dials(1, listener.local_addr().unwrap());
    drop(Played::accepts(&listener, &hello_of(1, 1, CLUSTER)).await);
    broker.next_up(Side::Dialed).await;
    let _again = Played::accepts(&listener, &hello_of(1, 2, CLUSTER)).await;
    assert_eq!(broker.next_dead().await, incarnation_of(1, 1));
    assert_eq!(broker.next_up(Side::Dialed).await.0, incarnation_of(1, 2));
}

/// A frozen broker keeps its listener, so connections succeed but get no hello. It may still be the
/// leader.
#[tokio::test]
async fn a_broker_that_does_not_answer_is_not_dead() {
    let mut broker = Broker::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    broker.dials(1, listener.local_addr().unwrap());
    drop(Played::accepts(&listener, &hello_of(1, 1, CLUSTER)).await);
    broker.next_down(Side::Dialed).await;
    // The next connection gets no hello, so the dialer times out and dials again.
    let (silent, _) = listener.accept().await.unwrap();
    let (_other, _) = listener.accept().await.unwrap();
    drop(silent);
    while let Ok((_, input)) = broker.inputs.try_recv() {
        assert!(
            !matches!(input, ShardInput::Peer(PeerEvent::Dead { .. })),
            "a silent peer must not be reported dead"
        );
    }
}

/// In a one-way partition, the goodbye may be all that arrives.
#[tokio::test]
async fn silent_connection_ends_with_a_goodbye_and_a_goodbye_ends_a_connection() {
    let broker = Broker::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    broker.dials(1, listener.local_addr().unwrap());
    let mut silent = Played::accepts(&listener, &hello_of(1, 1, CLUSTER)).await;
    let goodbye = loop {
        let frame = silent.framed.read().await.unwrap().expect("a goodbye precedes the close");
        if matches!(frame, PeerFrame::Goodbye(_)) {
            break frame;
        }
    };
    let mut leaving = Played::accepts(&listener, &hello_of(1, 1, CLUSTER)).await;
    leaving.framed.write(&goodbye).await.unwrap();
    while let Some(frame) = leaving.framed.read().await.unwrap() {
        assert_eq!(
            frame,
            PeerFrame::Heartbeat,
            "the connection must not wait for its idle timeout"
        );
    }
}

/// The proxy goes on accepting connections, so no dial finds the host silent.
#[tokio::test]
async fn idle_timeout_counts_towards_a_partition_behind_a_proxy_that_forwards_nothing() {
    let mut broker = Broker::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    broker.dials(1, listener.local_addr().unwrap());
    let mut silent = Played::accepts(&listener, &hello_of(1, 1, CLUSTER)).await;
    while !matches!(silent.framed.read().await.unwrap(), None | Some(PeerFrame::Goodbye(_))) {}
    broker.next_down(Side::Dialed).await;
    let unreachable = broker.next_input(|_, input| {
        matches!(input, ShardInput::Peer(PeerEvent::Unreachable { .. })).then_some(())
    });
    unreachable.await;
    // The idle timeout of 5 s outlasts a session of 3 s.
    assert_eq!(broker.peers.partitioned(Duration::from_secs(3)), [incarnation_of(1, 1)]);
}

/// A proxy accepts connections for a dead broker, and then closes them.
#[tokio::test]
async fn broker_behind_a_proxy_that_closes_connections_is_unreachable_but_not_dead() {
    let mut broker = Broker::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    broker.dials(1, listener.local_addr().unwrap());
    drop(Played::accepts(&listener, &hello_of(1, 1, CLUSTER)).await);
    broker.next_down(Side::Dialed).await;
    let proxy = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let unreachable = broker.next_input(|_, input| match input {
        ShardInput::Peer(PeerEvent::Unreachable { peer }) => Some(peer),
        ShardInput::Peer(PeerEvent::Dead { .. }) => panic!("a closed connection proves nothing"),
        _ => None,
    });
    assert_eq!(unreachable.await, incarnation_of(1, 1));
    proxy.abort();
}

#[tokio::test]
async fn a_refused_connection_alone_proves_nothing() {
    let mut broker = Broker::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    broker.dials(1, address);
    let refused = || broker.peers.shared.metrics.peer_dials_refused.get();
    eventually("two dials are refused", || refused() > 1).await;
    let listener = TcpListener::bind(address).await.unwrap();
    let _played = Played::accepts(&listener, &hello_of(1, 1, CLUSTER)).await;
    broker
        .next_input(|_, input| match input {
            ShardInput::Peer(PeerEvent::Dead { .. }) => {
                panic!("a peer that was never connected must not be reported dead")
            }
            ShardInput::Peer(PeerEvent::Up { .. }) => Some(()),
            _ => None,
        })
        .await;
}

#[tokio::test]
async fn unready_broker_completes_the_handshake_but_is_not_reported_up() {
    let mut broker = Broker::start(2).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    broker.dials(1, listener.local_addr().unwrap());
    let unready = PeerHello { ready: false, ..hello_of(1, 1, CLUSTER) };
    let _played = Played::accepts(&listener, &unready).await;
    let not_ready = broker.next_input(|_, input| match input {
        ShardInput::Peer(PeerEvent::NotReady { broker }) => Some(broker),
        ShardInput::Peer(PeerEvent::Up { .. }) => panic!("an unready peer was reported up"),
        _ => None,
    });
    assert_eq!(not_ready.await, BrokerId(1));
}

async fn refusal(broker: &Broker, hello: &PeerHello) -> ErrorBody {
    let mut framed = Framed::new(TcpStream::connect(broker.address).await.unwrap());
    framed.write(&PeerFrame::Hello(hello.clone())).await.unwrap();
    match (Played { framed }).next().await {
        PeerFrame::Goodbye(error) => error,
        other => panic!("expected Goodbye, got {other:?}"),
    }
}

#[tokio::test]
async fn wrong_cluster_version_or_broker_id_is_refused_with_a_reason() {
    let broker = Broker::start(2).await;
    let other_cluster = ClusterId(Uuid::from_u128(8));
    let error = refusal(&broker, &hello_of(1, 1, other_cluster)).await;
    assert_eq!(error.code, ErrorCode::NotAllowed);
    assert!(error.message.contains(&other_cluster.to_string()), "{}", error.message);
    // Without TLS, the cluster id is all a peer needs to connect, so the refusal must not leak it.
    assert!(!error.message.contains(&CLUSTER.to_string()), "{}", error.message);

    let from_the_future = PeerHello { version_min: 7, version_max: 9, ..hello_of(1, 1, CLUSTER) };
    assert_eq!(refusal(&broker, &from_the_future).await.code, ErrorCode::UnsupportedVersion);
    assert_eq!(
        refusal(&broker, &hello_of(2, 5, CLUSTER)).await.code,
        ErrorCode::NotAllowed,
        "a peer with this broker's own id must be refused"
    );
}

#[tokio::test]
async fn new_incarnation_closes_the_connections_of_the_old_one() {
    let (mut follower, mut leader, _) = follower_and_leader().await;
    follower.me.send_replace(None);
    assert_eq!(leader.next_down(Side::Accepted).await, incarnation_of(2, 1));
    assert_eq!(follower.next_down(Side::Dialed).await, incarnation_of(1, 1));
    follower.me.send_replace(Some(LocalBroker { incarnation: incarnation_of(2, 2), ready: true }));
    assert_eq!(leader.next_up(Side::Accepted).await.0, incarnation_of(2, 2));
}

/// If idle sockets could fill all handshake slots, two disconnected brokers could never reconnect.
#[tokio::test]
async fn idle_sockets_do_not_block_a_peer_handshake() {
    let mut broker = Broker::start(2).await;
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(TcpStream::connect(broker.address).await.unwrap());
    }
    let mut framed = Framed::new(TcpStream::connect(broker.address).await.unwrap());
    handshake::initiate_handshake(&mut framed, &hello_of(1, 1, CLUSTER), None).await.unwrap();
    assert_eq!(broker.next_up(Side::Accepted).await.0, incarnation_of(1, 1));
    // The oldest idle socket was evicted.
    let mut byte = [0];
    let ended =
        tokio::time::timeout(TEST_TIMEOUT, silent[0].read(&mut byte)).await.expect("not evicted");
    assert!(!matches!(ended, Ok(1..)));
}
