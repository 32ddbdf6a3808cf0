//! Clients that leave right after their last transfer.

use anyhow::Result;
use bellwether_amqp10::message::{Body, Message};
use bellwether_amqp10::{Attach, DeliveryState, End, Performative, Value};
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::amqp10::{Connection, Event, message, receiver, sender};
use serde_json::json;

use super::map;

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

pub async fn requests_before_a_detach_are_executed(client: &mut Connection) -> Result<()> {
    let queues = ["/queues/detach-1", "/queues/detach-2", "/queues/detach-3"];
    let (requests, responses) = buffer_declarations(client, &queues).await?;
    client.send_detach(responses);
    client.detach(requests).await?;
    assert_declared(client, &queues).await
}

pub async fn requests_before_a_close_are_executed(endpoint: &Endpoint) -> Result<()> {
    let queues = ["/queues/close-1", "/queues/close-2", "/queues/close-3"];
    let mut client = Connection::open(endpoint).await?;
    buffer_declarations(&mut client, &queues).await?;
    client.close().await?;
    assert_declared(&mut Connection::open(endpoint).await?, &queues).await
}

/// Returns the handles of the links for requests and for responses.
async fn buffer_declarations(client: &mut Connection, queues: &[&str]) -> Result<(u32, u32)> {
    let paired = |attach| Attach { name: "pipelined".to_owned(), ..attach };
    let requests = client.attach(paired(sender("/management"))).await?.handle;
    let responses = client.attach(paired(receiver("/management"))).await?.handle;
    client.wait_for(|event| matches!(event, Event::Flow(_)).then_some(())).await?;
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
