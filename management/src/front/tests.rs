//! Tests of what cannot be shown on loopback in real time: remote callers and slow clients.

use std::net::Ipv4Addr;
use std::sync::Arc;

use async_trait::async_trait;
use bellwether_client::admin::ClusterId;
use bellwether_client::{BrokerId, Client, ConnectError, VirtualHost};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

use crate::{Gateway, Identity, LoginError, Management, Node, Options, Peer};

/// Answers every login with 429, which shows that the request got that far.
struct Throttling;

#[async_trait]
impl Gateway for Throttling {
    async fn login(&self, _: &str, _: &str, _: Peer) -> Result<Identity, LoginError> {
        Err(LoginError::Throttled)
    }

    async fn refresh(&self, _: &Identity, _: Peer) -> Result<Identity, LoginError> {
        Err(LoginError::Throttled)
    }

    async fn connect(
        &self,
        _: &Identity,
        _: &VirtualHost,
        _: Peer,
    ) -> Result<Client, ConnectError> {
        Err(ConnectError::NoAddress)
    }

    fn audit_refusal(&self, _: &Identity, _: Peer, _: &str, _: &str) {
        unreachable!("nobody logs in");
    }

    fn node(&self) -> Node {
        Node {
            cluster: ClusterId(uuid::Uuid::nil()),
            cluster_name: None,
            is_full: false,
            broker: BrokerId(1),
            listeners: Vec::new(),
            certificate_expiry: None,
        }
    }
}

/// Sends `request` and keeps the connection open. Returns all that arrives until the server closes.
async fn exchange(may_log_in: bool, request: &str) -> String {
    let management = Management::new(Arc::new(Throttling), Options::default());
    let address = Ipv4Addr::new(192, 0, 2, 1).into();
    let peer = Peer { address, tls: false, local: false, may_log_in };
    let (mut client, server) = tokio::io::duplex(64 * 1024);
    client.write_all(request.as_bytes()).await.unwrap();
    management.serve(server, peer, CancellationToken::new()).await;
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test(start_paused = true)]
async fn a_password_is_neither_requested_nor_checked_on_an_unprotected_connection() {
    let request = "GET /api/whoami HTTP/1.1\r\nauthorization: Basic YTpi\r\n\r\n";
    assert!(exchange(true, request).await.starts_with("HTTP/1.1 429"));
    let response = exchange(false, request).await;
    assert!(response.starts_with("HTTP/1.1 403"), "{response}");
    assert!(response.contains("--http-plaintext-login") && !response.contains("www-authenticate"));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_never_ends_is_cut_off() {
    assert!(!exchange(true, "GET / HTTP/1.1\r\nhost: a").await.contains("200"));
    let response = exchange(true, "POST /api/session HTTP/1.1\r\ncontent-length: 9\r\n\r\n{").await;
    assert!(response.starts_with("HTTP/1.1 408"), "{response}");
}
