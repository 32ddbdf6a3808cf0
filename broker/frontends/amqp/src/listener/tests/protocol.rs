//! The order of the handshake, tuning, and bad input.

use super::*;

#[tokio::test]
async fn a_handshake_sent_in_one_piece_opens_the_connection_and_keeps_the_following_bytes() {
    let mut server = Server::start(|_| {}).await;
    let mut client = server.connect().await;
    let following = frame(1, &Method::ChannelOpen);
    let tuned = Method::ConnectionTuneOk { channel_max: 10, frame_max: 4096, heartbeat: 600 };
    let all = [
        &PROTOCOL_HEADER[..],
        &frame(0, &start_ok(client_properties(), "PLAIN", plain("alice", "pencil"))),
        &frame(0, &tuned),
        b"\x08\0\0\0\0\0\0\xce",
        &frame(0, &Method::ConnectionOpen { virtual_host: "/".to_owned() }),
        &following,
    ];
    client.write(&all.concat()).await;
    let opened = server.next_opened().await;
    assert_eq!((opened.login.as_str(), opened.host), ("alice", host()));
    assert_eq!(opened.user.unwrap().name.as_str(), "alice");
    assert_eq!((opened.channel_max, opened.frame_max, opened.heartbeat.as_secs()), (10, 4096, 600));
    assert_eq!((opened.client_properties, opened.read_buffer), (client_properties(), following));
    let metrics = &server.gate.metrics;
    let gauges = || (metrics.amqp_connections.get(), metrics.client_connections.get());
    assert_eq!(gauges(), (1, 1));
    drop(client);
    eventually("the connection is no longer counted", || gauges() == (0, 0)).await;
}

#[tokio::test]
async fn the_server_names_itself_and_its_capabilities() {
    let server = Server::start(|_| {}).await;
    let (properties, mechanisms) = server.connect().await.start().await;
    assert_eq!(properties.get("product"), Some(&Field::text("Bellwether")));
    assert_eq!(properties.get("version"), Some(&Field::text("4.2.0")));
    assert!(properties.get("cluster_name").is_some());
    assert!(negotiation::has_capability(&properties, "publisher_confirms"));
    assert_eq!(mechanisms, "PLAIN AMQPLAIN");

    let server = Server::start(|config| config.amqp.announces_own_name = true).await;
    let (properties, _) = server.connect().await.start().await;
    assert_eq!(properties.get("version"), Some(&Field::text(env!("CARGO_PKG_VERSION"))));
}

#[tokio::test]
async fn another_protocol_is_answered_with_the_supported_header() {
    let server = Server::start(|_| {}).await;
    for header in [&b"AMQP\x01\x01\x00\x0a"[..], b"GET / HTTP/1.1\r\n\r\n"] {
        let mut client = server.connect().await;
        client.write(header).await;
        let mut answer = Vec::new();
        timeout(TEST_TIMEOUT, client.socket.read_to_end(&mut answer)).await.unwrap().unwrap();
        assert_eq!(answer, PROTOCOL_HEADER);
    }
}

#[tokio::test]
async fn limits_outside_the_offer_are_refused() {
    let server = Server::start(|_| {}).await;
    for (channel_max, frame_max, part) in [
        (2047, 100, "frame_max = 100 is lower"),
        (2047, 131_073, "frame_max = 131073 is higher"),
        (2047, 0, "frame_max = 0 (no limit)"),
        (2048, 8192, "channel_max = 2048 is higher"),
        (0, 8192, "channel_max = 0 (no limit)"),
    ] {
        let mut client = server.logged_in().await;
        client.send(tune_ok(channel_max, frame_max)).await;
        assert_close(client.next().await, 530, part);
        client.send(Method::ConnectionCloseOk).await;
        assert_eq!(client.next().await, None);
    }
    assert_eq!(server.gate.metrics.amqp_connection_errors.get(), 5);
}

#[tokio::test]
async fn bad_frames_before_the_login_close_the_connection_with_an_error() {
    let server = Server::start(|_| {}).await;
    let open = Method::ConnectionOpen { virtual_host: "/".to_owned() };
    for (bytes, code, part) in [
        (&frame(0, &open)[..], 503, "expected 'connection.start-ok'"),
        (&frame(1, &Method::ChannelOpen)[..], 505, "channel 1"),
        // Only announced: the payload is never sent.
        (b"\x01\0\0\0\0\x20\x01", 501, "frame_too_large"),
        (b"\x01\0\0\xff\xff\xff\xff", 501, "frame_too_large"),
        (b"\x07\0\0\0\0\0\0\xce", 501, "unknown frame type"),
    ] {
        let mut client = server.connect().await;
        client.start().await;
        client.write(bytes).await;
        assert_close(client.next().await, code, part);
        assert_eq!(client.next().await, None);
    }
}

#[tokio::test]
async fn a_client_may_close_during_the_handshake() {
    let server = Server::start(|_| {}).await;
    let mut client = server.logged_in().await;
    client.write(&wire::close_frame(&Exception::new(ReplyCode::Success, "bye"))).await;
    assert_eq!(client.next().await, Some(Method::ConnectionCloseOk));
    assert_eq!(client.next().await, None);
}

#[tokio::test]
async fn a_silent_or_slow_client_is_closed_at_the_handshake_timeout() {
    let server =
        Server::start(|config| config.timing.handshake_timeout = Duration::from_millis(200)).await;
    for sent in [&b""[..], b"AMQ"] {
        let mut client = server.connect().await;
        client.write(sent).await;
        assert_close(client.next().await, 320, "did not complete within 200ms");
        assert_eq!(client.next().await, None);
    }
}

#[tokio::test]
async fn a_stopping_broker_ends_pending_handshakes() {
    let server = Server::start(|_| {}).await;
    let mut client = server.logged_in().await;
    server.shutdown.cancel();
    assert_close(client.next().await, 320, "stopping");
    timeout(TEST_TIMEOUT, server.serving).await.unwrap().unwrap();
}

#[tokio::test]
async fn an_open_connection_frees_its_handshake_slot_and_counts_against_the_limit() {
    let mut server = Server::start(|config| {
        config.limits.connections_max = 2;
        config.limits.bounds.handshakes_max = 1;
    })
    .await;
    let mut clients = Vec::new();
    for _ in 0..2 {
        let mut client = server.logged_in().await;
        assert_eq!(client.open("/").await, Some(Method::ConnectionOpenOk));
        server.next_opened().await;
        clients.push(client);
    }
    assert_close(server.connect().await.next().await, 320, "connections-max");
}

#[tokio::test]
async fn a_wave_of_clients_waits_for_handshake_slots_and_silent_sockets_take_none() {
    let server = Server::start(|config| config.limits.bounds.handshakes_per_address_max = 2).await;
    let _silent = [server.connect().await, server.connect().await];
    let wave = (0..50).map(|_| async { server.logged_in().await.open("/").await });
    for answer in futures::future::join_all(wave).await {
        assert_eq!(answer, Some(Method::ConnectionOpenOk));
    }
}
