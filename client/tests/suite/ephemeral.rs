//! Ephemeral queues, tested against a fake broker.

use bellwether_client::admin::QueueId;
use bellwether_client::{BindError, Client, ConsumeError, EphemeralQueue};
use bellwether_protocol::client::{Request, Response};
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::QueueName;

use crate::support::{FakeBroker, Session, brokers, client_builder, soon, summary};

async fn connected(broker: &FakeBroker) -> (Client, Session) {
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let (client, session) = tokio::join!(connecting, broker.accept());
    (client.unwrap(), session)
}

async fn declared(client: &Client, session: &mut Session) -> (EphemeralQueue, QueueId) {
    let answering = async {
        let (id, request) = session.request().await;
        assert!(matches!(request, Request::DeclareEphemeral { queue: None, .. }), "{request:?}");
        let queue = Box::new(summary(&QueueName::new("amq.gen-1").unwrap(), 1, BrokerId(1)));
        let queue_id = queue.id;
        session.respond(id, Response::Declared { created: true, queue, warning: None }).await;
        queue_id
    };
    let (queue, id) = tokio::join!(client.ephemeral_queue(), answering);
    (queue.unwrap(), id)
}

/// By name, the delete could hit a durable queue that was declared after this one expired.
#[tokio::test]
async fn dropping_the_last_handle_deletes_the_queue_by_its_id() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let (queue, id) = declared(&client, &mut session).await;
    assert_eq!(queue.name(), "amq.gen-1");
    drop(queue);
    assert_eq!(session.request().await.1, Request::DeleteEphemeral { queue: id });
}

#[tokio::test]
async fn a_lost_connection_ends_the_consumer_and_fails_later_binds() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let (queue, _) = declared(&client, &mut session).await;
    let (consumer, _) = tokio::join!(queue.consumer().start(), session.attach_consumer(1));
    let mut consumer = consumer.unwrap();
    drop(session);
    let ended = soon("the end of the stream", consumer.next()).await;
    assert!(matches!(ended, Some(Err(ConsumeError::NoSuchQueue { .. }))), "{ended:?}");
    assert!(matches!(queue.bind("events", "").await, Err(BindError::NoSuchQueue { .. })));
}
