//! What a declaration with groups or deduplication sends, tested against a fake broker.

use std::time::Duration;

use bellwether_client::admin::{PolicyDetails, PolicyOptions, Put};
use bellwether_client::{
    Client, DeclareError, Deduplication, GroupBy, Outcome, Policy, QueueLimits, QueueOptions,
    StreamOptions,
};
use bellwether_protocol::client::{AmqpDeclaration, AmqpRequest, Request, Response};
use bellwether_protocol::error::ErrorCode;
use serde_json::{Value, json};

use crate::support::{Session, brokers, client_builder};

async fn connected() -> (Client, Session) {
    let [broker] = brokers().await;
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let (client, session) = tokio::join!(connecting, broker.accept());
    (client.unwrap(), session)
}

/// Accepts a declaration, and returns its arguments.
async fn accept_declaration(session: &mut Session) -> Value {
    let (id, request) = session.request().await;
    let Request::Amqp(AmqpRequest::DeclareQueue { declaration, .. }) = request else {
        panic!("an AMQP declaration was expected, not {request:?}")
    };
    session.respond(id, Response::Done).await;
    declaration.arguments.parse().unwrap()
}

async fn refuse_lookup(session: &mut Session) {
    let (id, request) = session.request().await;
    assert!(matches!(request, Request::QueueCondition { .. }), "{request:?}");
    session.refuse(id, ErrorCode::NoSuchQueue, "no such queue").await;
}

fn grouped() -> QueueOptions {
    QueueOptions { group_by: Some(GroupBy::RoutingKey), ..QueueOptions::default() }
}

#[tokio::test]
async fn groups_and_deduplication_become_arguments_that_turn_no_priorities_on() {
    let (client, mut session) = connected().await;
    let keys = Deduplication::by_header("order").cache_ttl(Duration::from_secs(2)).cache_size(9);
    let declaring = client.declare_deduplicated("orders", &keys, grouped());
    let (declared, arguments) = tokio::join!(declaring, accept_declaration(&mut session));
    declared.unwrap();
    let expected = json!({
        "x-group-by": "routing-key",
        "x-message-deduplication": true,
        "x-deduplication-header": "order",
        "x-cache-ttl": 2000,
        "x-cache-size": 9,
        "x-queue-type": "quorum",
        "x-ignore-priorities": true,
        "x-dead-letter-strategy": "at-least-once",
    });
    assert_eq!(arguments, expected);
}

#[tokio::test]
async fn queue_that_asks_for_priorities_does_not_ignore_them() {
    let (client, mut session) = connected().await;
    let limits = QueueLimits { max_priority: Some(5), ..QueueLimits::default() };
    let options = QueueOptions { limits, ..QueueOptions::default() };
    let keys = Deduplication::default();
    let declaring = client.declare_deduplicated("orders", &keys, options);
    let (declared, arguments) = tokio::join!(declaring, accept_declaration(&mut session));
    declared.unwrap();
    let expected = json!({
        "x-message-deduplication": true,
        "x-queue-type": "quorum",
        "x-dead-letter-strategy": "at-least-once",
    });
    assert_eq!(arguments, expected);
}

#[tokio::test]
async fn stream_options_carry_deduplication() {
    let (client, mut session) = connected().await;
    let resends = Deduplication::by_message_id().cache_ttl(Duration::from_secs(2));
    let declaring =
        client.declare_stream("events", StreamOptions::default().deduplication(resends));
    let (declared, arguments) = tokio::join!(declaring, accept_declaration(&mut session));
    declared.unwrap();
    let expected = json!({
        "x-message-deduplication": true,
        "x-deduplicate-by": "message-id",
        "x-cache-ttl": 2000,
        "x-queue-type": "stream",
    });
    assert_eq!(arguments, expected);
}

/// G11: the queue was created, whatever happened to it afterwards.
#[tokio::test]
async fn failed_lookup_after_a_declaration_is_an_unknown_outcome() {
    let (client, mut session) = connected().await;
    let answering = async {
        refuse_lookup(&mut session).await;
        assert_eq!(accept_declaration(&mut session).await["x-group-by"], "routing-key");
        refuse_lookup(&mut session).await;
    };
    let (declared, ()) = tokio::join!(client.declare_with("orders", grouped()), answering);
    assert_eq!(declared.unwrap_err().outcome(), Outcome::Unknown);
}

#[tokio::test]
async fn requests_that_cannot_carry_groups_refuse_them() {
    let (client, _session) = connected().await;
    let declaration = AmqpDeclaration { durable: true, arguments: "{}".to_owned() };
    for error in [
        client.ephemeral_queue_with(None, grouped()).await.unwrap_err(),
        client.declare_amqp_queue("orders", grouped(), declaration).await.unwrap_err(),
    ] {
        assert!(matches!(error, DeclareError::InvalidOption { .. }), "{error:?}");
    }
}

#[tokio::test]
async fn options_that_the_broker_would_ignore_are_refused() {
    let (client, _session) = connected().await;
    let options = QueueOptions::default().with_option("consumer-timeout", 5);
    let refusal = client.declare_with("orders", options).await.unwrap_err();
    assert!(refusal.to_string().contains("would ignore consumer-timeout"), "{refusal}");

    let (name, pattern) = ("slow".parse().unwrap(), ".*".to_owned());
    let mut policy = PolicyDetails::from(Policy {
        name,
        pattern,
        priority: 0,
        options: PolicyOptions::default(),
    });
    policy.source = Some(json!([{"consumer-timeout": 5}]).to_string());
    let refusal = client.put(Put::Policy(policy)).await.unwrap_err();
    assert!(refusal.to_string().contains("would ignore consumer-timeout"), "{refusal}");
}
