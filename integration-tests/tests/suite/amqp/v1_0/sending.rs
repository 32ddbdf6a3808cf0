//! Links on which the client sends.

use anyhow::Result;
use bellwether_amqp10::{
    Attach, Coordinator, DeliveryState, End, Performative, TargetKind, Transfer, Value, condition,
};
use bellwether_integration_tests::amqp10::{Connection, message, receiver, sender};
use serde_json::json;

use super::{bodies, declare, fill, refusal};

pub async fn each_message_of_the_anonymous_terminus_gets_its_own_outcome(
    client: &mut Connection,
) -> Result<()> {
    declare(client, "/queues/one", json!({"x-max-length": 1, "x-overflow": "reject-publish"}))
        .await?;
    let anonymous = client.sender("").await?;
    for (to, expected) in [
        ("/exchanges/missing", condition::NOT_FOUND),
        ("/nonsense", condition::INVALID_FIELD),
        ("/exchanges/amq.direct/unbound", "Released"),
        ("/queues/undeclared", "Released"),
        ("amq.gen-gone", "Released"),
        ("undeclared", "Accepted"),
        ("/queues/one", "Accepted"),
        ("/queues/one", condition::RESOURCE_LIMIT_EXCEEDED),
    ] {
        let mut addressed = message("m");
        addressed.metadata.properties.to = Some(to.to_owned());
        let outcome = match client.publish(anonymous, &addressed.encode()).await? {
            DeliveryState::Rejected(rejected) => rejected.error.unwrap().condition.0,
            other => format!("{other:?}"),
        };
        assert_eq!(outcome, expected, "{to}");
    }
    Ok(())
}

pub async fn a_refused_link_leaves_the_session_usable(client: &mut Connection) -> Result<()> {
    let target = Some(TargetKind::Coordinator(Coordinator::default()));
    for (attach, expected) in [
        (sender("/queues/missing"), condition::NOT_FOUND),
        (receiver("/queues/missing"), condition::NOT_FOUND),
        (receiver("/exchanges/amq.topic/key"), condition::INVALID_FIELD),
        (Attach { target, ..sender("") }, condition::NOT_IMPLEMENTED),
        (Attach { incomplete_unsettled: true, ..sender("") }, condition::NOT_IMPLEMENTED),
    ] {
        assert_eq!(refusal(client.attach(attach).await), expected);
    }
    let subscriber = client.receiver("/topic/news.*", 0).await?;
    fill(client, "/exchanges/amq.topic/news.eu", &["m"]).await?;
    assert_eq!(bodies(&client.drain(subscriber, 5).await?), ["m"]);
    Ok(())
}

pub async fn an_aborted_message_is_discarded_and_a_large_one_arrives(
    client: &mut Connection,
) -> Result<()> {
    let large = message((0..500_000).map(|at| (at % 251) as u8).collect::<Vec<_>>());
    let handle = client.sender("large").await?;
    client.transfer_as(Transfer { handle, more: true, ..Transfer::default() }, &large.encode());
    let abort = Transfer { handle, aborted: true, ..Transfer::default() };
    client.send(&Performative::Transfer(abort, Default::default()));
    assert_eq!(client.publish(handle, &large.encode()).await?, DeliveryState::Accepted);
    let consumer = client.receiver("large", 0).await?;
    let received = client.drain(consumer, 5).await?;
    assert!(matches!(&received[..], [only] if only.message.body == large.body));
    Ok(())
}

pub async fn a_forged_user_id_detaches_the_link(client: &mut Connection) -> Result<()> {
    let mut forged = message("m");
    forged.metadata.properties.user_id = Some("somebody".into());
    let handle = client.sender("forged").await?;
    client.transfer(handle, &forged.encode());
    assert_eq!(refusal(client.receive(handle).await), condition::UNAUTHORIZED_ACCESS);
    let consumer = client.receiver("forged", 0).await?;
    assert!(client.drain(consumer, 1).await?.is_empty());
    Ok(())
}

pub async fn a_failure_is_reported_to_a_client_that_leaves_at_once(
    client: &mut Connection,
) -> Result<()> {
    let mut forged = message("m");
    forged.metadata.properties.user_id = Some("somebody".into());
    let handle = client.sender("hasty").await?;
    for sent in [message("valid"), forged] {
        let settled = Transfer { handle, settled: Some(true), ..Transfer::default() };
        client.transfer_as(settled, &sent.encode());
    }
    client.send(&Performative::End(End { error: None }));
    assert_eq!(refusal(client.receive(handle).await), condition::UNAUTHORIZED_ACCESS);
    Ok(())
}

pub async fn a_send_to_a_deleted_target_fails(client: &mut Connection) -> Result<()> {
    let handle = client.sender("doomed").await?;
    assert_eq!(client.manage("DELETE", "/queues/doomed", Value::Null).await?.0, 200);
    let sent = client.publish(handle, &message("m").encode()).await;
    assert_eq!(refusal(sent), condition::RESOURCE_DELETED);
    assert_eq!(client.manage("PUT", "/exchanges/doomed", Value::Null).await?.0, 204);
    let handle = client.sender("/exchanges/doomed").await?;
    assert_eq!(client.manage("DELETE", "/exchanges/doomed", Value::Null).await?.0, 204);
    assert_eq!(client.publish(handle, &message("m").encode()).await?, DeliveryState::Released);
    assert_eq!(refusal(client.receive(handle).await), condition::NOT_FOUND);
    Ok(())
}
