//! Requests, replies and the queues that these come to, told against brokers that the test plays.

use std::time::Duration;

use bellwether_client::{
    CORRELATION_ID, Client, HeaderValue, Headers, Message, MessageProperties, Outcome,
    PublishError, REPLY_TO, ReplyError, RequestError,
};
use bellwether_protocol::amqp_properties::{ENVELOPE, Envelope};
use bellwether_protocol::client::{
    BrokerFrame, ClientFrame, ConsumerAttached, Deliver, DeliveredRun, Publish, Request, Response,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset, QueueId, RequestId};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bytes::Bytes;

use crate::support::{FakeBroker, Session, brokers, patient, soon};

const LONG: Duration = Duration::from_secs(600);

async fn connected(broker: &FakeBroker) -> (Client, Session) {
    let connecting = patient().connect([broker.socket().to_string()]);
    let (client, session) = tokio::join!(connecting, broker.accept());
    (client.unwrap(), session)
}

/// The exclusive queues of a client.
#[derive(Default)]
struct Own {
    declared: Vec<QueueName>,
    consumer: Option<ConsumerHandle>,
}

impl Own {
    fn declares(&mut self) -> Response {
        let queue = QueueName::new(format!("bellwether.gen-{}", self.declared.len())).unwrap();
        self.declared.push(queue.clone());
        Response::Exclusive { queue }
    }

    /// Does what whoever asks or answers needs, until it publishes.
    async fn until_published(&mut self, session: &mut Session) -> Publish {
        loop {
            match session.next().await {
                ClientFrame::Publish(publish) => return publish,
                ClientFrame::Request { id, request } => self.serve(session, id, request).await,
                ClientFrame::Settle(_) => {}
                other => panic!("a publish was expected, not {other:?}"),
            }
        }
    }

    async fn serve(&mut self, session: &mut Session, id: RequestId, request: Request) {
        match request {
            Request::AttachProducer { producer, routes, .. } => {
                session.respond(id, Response::ProducerAttached { routes }).await;
                session.credit(producer, u64::MAX, u64::MAX).await;
            }
            Request::DeclareExclusive => session.respond(id, self.declares()).await,
            Request::AttachConsumer { consumer, queue, .. } => {
                assert_eq!(self.declared.last(), Some(&queue), "it is gone");
                self.consumer = Some(consumer);
                session.respond(id, attached()).await;
            }
            _ => session.respond(id, Response::Done).await,
        }
    }
}

fn attached() -> Response {
    let queue = QueueId(uuid::Uuid::from_u128(7));
    let (held, settled) = (Vec::new(), Vec::new());
    Response::ConsumerAttached(ConsumerAttached { epoch: Epoch(1), queue, held, settled })
}

fn header(publish: &Publish, name: &str) -> String {
    let message = publish.messages.iter().next().unwrap();
    let headers = Headers::decode(&message.headers.unwrap()).unwrap();
    let Some(HeaderValue::Text(text)) = headers.0.get(name) else { panic!("{headers:?}") };
    text.clone()
}

/// Hands a consumer a message with a header.
async fn deliver(session: &mut Session, to: ConsumerHandle, at: u64, name: &str, value: String) {
    let headers = Headers([(name.to_owned(), HeaderValue::Text(value))].into());
    deliver_with(session, to, at, &headers).await;
}

async fn deliver_with(session: &mut Session, to: ConsumerHandle, at: u64, headers: &Headers) {
    let headers = headers.encode().unwrap();
    let run = DeliveredRun {
        first: Offset(at),
        redelivered: false,
        returns: 0,
        time_ms: 1_700_000_000_000,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("prices").unwrap(),
        messages: MessageBlock::from_messages([(Some(headers), Bytes::from_static(b"42"))]),
    };
    let deliver = Deliver { consumer: to, epoch: Epoch(1), runs: vec![run] };
    session.send(BrokerFrame::Deliver(deliver)).await;
}

/// One was left behind with each consumer that was dropped, and took messages that nobody read; after a thousand there could be no more.
#[tokio::test]
async fn an_exclusive_queue_goes_with_its_consumer() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let asker = client.clone();
    let starting = tokio::spawn(async move { asker.exclusive_queue().await });
    let mut own = Own::default();
    while own.consumer.is_none() {
        let (id, request) = session.request().await;
        own.serve(&mut session, id, request).await;
    }
    drop(soon("a consumer", starting).await.unwrap().unwrap());
    let (_, request) = session.request().await;
    assert_eq!(Some(request), own.consumer.map(|consumer| Request::DetachConsumer { consumer }));
    assert_eq!(session.request().await.1, deleting(&own));
}

fn deleting(own: &Own) -> Request {
    Request::DeleteQueue { queue: own.declared[0].clone(), if_unused: false, if_empty: false }
}

#[tokio::test]
async fn an_exclusive_queue_whose_asker_has_left_is_deleted() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let id = tokio::select! {
        started = client.exclusive_queue() => panic!("nobody has answered: {started:?}"),
        (id, _) = session.request() => id,
    };
    let mut own = Own::default();
    session.respond(id, own.declares()).await;
    assert_eq!(session.request().await.1, deleting(&own));
}

/// Its consumer asked for the queue twice before it believed that it was gone. Until then requests were sent whose replies could not come, and somebody worked on them.
#[tokio::test]
async fn no_request_names_a_queue_for_its_reply_that_went_with_a_lost_connection() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let ask = || {
        let client = client.clone();
        tokio::spawn(async move { client.request("prices", "42 apples", LONG).await })
    };
    let (first, mut own) = (ask(), Own::default());
    let publish = own.until_published(&mut session).await;
    assert_eq!(header(&publish, REPLY_TO), own.declared[0].as_str());
    session.confirm(publish.producer, 1, 1).await;
    drop(session);
    let mut session = broker.accept().await;
    let second = ask();
    let publish = own.until_published(&mut session).await;
    assert_eq!(header(&publish, REPLY_TO), own.declared[1].as_str());
    assert_eq!(soon("the loss", first).await.unwrap(), Err(RequestError::ReplyLost));
    second.abort();
}

#[tokio::test]
async fn a_request_may_wait_for_its_reply_for_ever() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let asking = tokio::spawn(async move { client.request("prices", "?", Duration::MAX).await });
    let mut own = Own::default();
    let publish = own.until_published(&mut session).await;
    let id = header(&publish, CORRELATION_ID);
    deliver(&mut session, own.consumer.unwrap(), 0, CORRELATION_ID, id).await;
    let reply = soon("the reply", asking).await.unwrap().unwrap();
    assert_eq!(&reply.body()[..], b"42");
}

/// A user lost the access to the virtual host for a moment, and could never ask again: the producer that was refused then was kept.
#[tokio::test]
async fn who_was_refused_once_may_ask_again_later() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let mut own = Own::default();
    tokio::select! {
        answered = client.request("prices", "?", LONG) => panic!("nobody answers: {answered:?}"),
        _ = own.until_published(&mut session) => {}
    }
    drop(session);
    let mut session = broker.accept().await;
    loop {
        let (id, request) = session.request().await;
        if let Request::AttachProducer { .. } = request {
            session.refuse(id, ErrorCode::AccessRefused, "not in this virtual host").await;
            break;
        }
        own.serve(&mut session, id, request).await;
    }
    let asking = async {
        loop {
            // Until it has heard of the refusal.
            let answered = client.request("prices", "?", LONG).await;
            let is_refused =
                matches!(answered, Err(RequestError::NotSent(PublishError::Closed { .. })));
            assert!(is_refused, "{answered:?}");
        }
    };
    tokio::select! {
        () = asking => unreachable!("it asks until somebody has the request"),
        _ = own.until_published(&mut session) => {}
    }
}

/// Whatever went wrong, the request was acknowledged: an asker whose queue was full for a moment never got a reply.
#[tokio::test]
async fn a_reply_that_may_be_taken_later_is_told_from_one_for_which_nobody_waits() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let starting = tokio::spawn(async move { client.consumer("prices").start().await });
    let (id, request) = session.request().await;
    let Request::AttachConsumer { consumer, .. } = request else { panic!("{request:?}") };
    session.respond(id, attached()).await;
    let mut requests = soon("a consumer", starting).await.unwrap().unwrap();
    deliver(&mut session, consumer, 0, REPLY_TO, "bellwether.gen-1".to_owned()).await;
    let request = soon("a request", requests.next()).await.unwrap().unwrap();
    let mut own = Own::default();
    for (number, code, again) in
        [(1, ErrorCode::QueueFull, true), (2, ErrorCode::NoSuchQueue, false)]
    {
        let refusing = async {
            let publish = own.until_published(&mut session).await;
            let error = ErrorBody::not_done(code, "no");
            session.fail_publish(publish.producer, number, number, error).await;
        };
        let (replied, ()) = tokio::join!(soon("an answer", request.reply("EUR 12.40")), refusing);
        let error = replied.unwrap_err();
        assert_eq!((error.is_worth_retrying(), error.outcome()), (again, Outcome::NotDone));
    }
    assert!(!ReplyError::NotAsked.is_worth_retrying());
}

#[tokio::test]
async fn reply_to_an_amqp_client_carries_its_binary_correlation_id_and_the_properties() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let starting = tokio::spawn(async move { client.consumer("prices").start().await });
    let (id, request) = session.request().await;
    let Request::AttachConsumer { consumer, .. } = request else { panic!("{request:?}") };
    session.respond(id, attached()).await;
    let mut requests = soon("a consumer", starting).await.unwrap().unwrap();
    let address = "amq.rabbitmq.reply-to.bellwether.gen-1";
    let id = HeaderValue::Binary(Bytes::from_static(b"\xff"));
    let envelope = |properties| Envelope { copy_bytes_max: 0, checksum: 0, properties }.to_value();
    let headers = [
        (REPLY_TO, HeaderValue::Text(address.to_owned())),
        (CORRELATION_ID, id.clone()),
        (ENVELOPE, envelope(b"\x80\x00\x03a/b")),
    ];
    let headers = Headers(headers.map(|(name, value)| (name.to_owned(), value)).into());
    deliver_with(&mut session, consumer, 0, &headers).await;
    let request = soon("a request", requests.next()).await.unwrap().unwrap();
    assert!(!request.headers().unwrap().0.contains_key(ENVELOPE));
    let mut properties = MessageProperties::default();
    properties.content_type = request.properties().unwrap().content_type;
    let reply = Message::new("42").with_properties(&properties).unwrap();
    let mut own = Own::default();
    let publish = tokio::select! {
        replied = request.reply(reply) => panic!("nothing was confirmed: {replied:?}"),
        publish = own.until_published(&mut session) => publish,
    };
    assert_eq!(publish.routing_key.as_str(), address);
    let sent = Headers::decode(&publish.messages.iter().next().unwrap().headers.unwrap()).unwrap();
    assert_eq!((&sent.0[CORRELATION_ID], &sent.0[ENVELOPE]), (&id, &headers.0[ENVELOPE]));
}
