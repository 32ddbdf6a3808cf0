//! Finalizing an upgrade, tested against a fake broker.

use bellwether_client::admin::UpgradeError;
use bellwether_protocol::client::Request;
use bellwether_protocol::error::ErrorCode;

use crate::support::{brokers, client_builder};

#[tokio::test]
async fn broker_that_does_not_know_the_request_is_named() {
    let [broker] = brokers().await;
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let (client, mut session) = tokio::join!(connecting, broker.accept());
    let client = client.unwrap();
    let refusing = async {
        let (id, request) = session.request().await;
        assert_eq!(request, Request::FinalizeUpgrade);
        session.refuse(id, ErrorCode::MalformedFrame, "unknown request 108").await;
    };
    let (finalized, ()) = tokio::join!(client.finalize_upgrade(), refusing);
    let Err(UpgradeError::OlderBroker { message }) = finalized else { panic!("{finalized:?}") };
    assert!(message.starts_with("broker 1 runs an older version"), "{message}");
}
