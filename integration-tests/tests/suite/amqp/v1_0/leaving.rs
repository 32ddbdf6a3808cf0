//! Clients that leave right after their last transfer.

use anyhow::Result;
use bellwether_amqp10::message::{Body, Message};
use bellwether_amqp10::{Attach, DeliveryState, End, Performative, SenderSettleMode, Value};
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::amqp10::{Connection, Event, message, receiver, sender};
use serde_json::json;

use super::{fill, map};

pub async fn outcomes_precede_the_answer_to_a_detach(client: &mut Connection) -> Result<()> {
    let link = client.sender("detached").await?;
    let id = client.transfer(link, &message("last").encode());
    client.send_detach(link);
    assert_eq!(client.outcome(link, id).await?, DeliveryState::Accepted);
    client.detach(link).await
}

pub async fn outcomes_precede_the_answer_to_an_end(client: &mut Connection) -> Result<()> {
    let link = client.sender("ended").await?;
    let id = client.transfer(link, &message("last").encode());
    client.send(&Performative::End(End::default()));
    assert_eq!(client.outcome(link, id).await?, DeliveryState::Accepted);
    let ended = client.wait_for(|_| None::<()>).await.unwrap_err();
    assert_eq!(ended.to_string(), "the broker ended an endpoint without an error");
    Ok(())
}

pub async fn a_detach_is_answered_before_an_attach_of_the_same_name(
    client: &mut Connection,
) -> Result<()> {
    let named = Attach { name: "reused".to_owned(), ..sender("reattached") };
    let link = client.attach(named.clone()).await?.handle;
    client.publish(link, &message("first").encode()).await?;
    client.transfer(link, &message("last").encode());
    client.send_detach(link);
    client.attach(named).await?;
    assert!(client.backlog().any(|event| matches!(event, Event::Detach(_))));
    Ok(())
}

pub async fn responses_precede_the_answer_to_an_end(client: &mut Connection) -> Result<()> {
    let (_, responses) = buffer_declarations(client, &["/queues/end-1"]).await?;
    client.send(&Performative::End(End::default()));
    let response = client.receive(responses).await?.message;
    assert_eq!(response.metadata.properties.subject.as_deref(), Some("201"));
    Ok(())
}

pub async fn requests_before_a_detach_are_executed(client: &mut Connection) -> Result<()> {
    let queues = ["/queues/detach-1", "/queues/detach-2", "/queues/detach-3"];
    let (requests, responses) = buffer_declarations(client, &queues).await?;
    client.send_detach(responses);
    client.detach(requests).await?;
    assert_declared(client, &queues).await
}

/// The `close` waits for the requests, and a pre-settled receiver gets no message meanwhile.
pub async fn requests_before_a_close_are_executed(endpoint: &Endpoint) -> Result<()> {
    let queues = ["/queues/close-1", "/queues/close-2", "/queues/close-3"];
    let mut client = Connection::open(endpoint).await?;
    fill(&mut client, "unread", &["kept"]).await?;
    let settled = Attach { snd_settle_mode: SenderSettleMode::Settled, ..receiver("unread") };
    let link = client.attach(settled).await?.handle;
    buffer_declarations(&mut client, &queues).await?;
    client.flow(link, 1, false);
    client.close().await?;

    let mut client = Connection::open(endpoint).await?;
    let link = client.receiver("unread", 1).await?;
    assert_eq!(client.receive(link).await?.body(), b"kept");
    assert_declared(&mut client, &queues).await
}

/// Returns the handles of the links for requests and for responses.
async fn buffer_declarations(client: &mut Connection, queues: &[&str]) -> Result<(u32, u32)> {
    let paired = |attach| Attach { name: "pipelined".to_owned(), ..attach };
    let requests = client.attach(paired(sender("/management"))).await?.handle;
    let responses = client.attach(paired(receiver("/management"))).await?.handle;
    client.wait_for_credit(requests).await?;
    client.flow(responses, queues.len() as u32, false);
    for queue in queues {
        let mut request = Message { body: Body::Value(map(&json!({}))), ..Message::default() };
        request.metadata.properties.subject = Some("PUT".to_owned());
        request.metadata.properties.to = Some((*queue).to_owned());
        client.transfer(requests, &request.encode());
    }
    Ok((requests, responses))
}

async fn assert_declared(client: &mut Connection, queues: &[&str]) -> Result<()> {
    for queue in queues {
        assert_eq!(client.manage("GET", queue, Value::Null).await?.0, 200, "{queue}");
    }
    Ok(())
}
