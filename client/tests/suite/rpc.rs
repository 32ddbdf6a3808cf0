//! Request/reply (RPC) and its exclusive reply queues, tested against fake brokers.

use std::time::Duration;

use bellwether_client::{
    CORRELATION_ID, Client, HeaderValue, Headers, Message, MessageProperties, Outcome,
    PublishError, REPLY_TO, ReplyError, RequestError,
};
use bellwether_protocol::amqp_properties::{ENVELOPE, Envelope};
use bellwether_protocol::client::{
    BrokerFrame, ClientFrame, ConsumerAttached, Deliver, DeliveredRun, Publish, Request, Response,
    StopStep,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset, QueueId, RequestId};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bytes::Bytes;

use crate::support::{FakeBroker, Session, brokers, client_builder, soon};

const LONG: Duration = Duration::from_mins(10);

async fn connected(broker: &FakeBroker) -> (Client, Session) {
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let (client, session) = tokio::join!(connecting, broker.accept());
    (client.unwrap(), session)
}

/// The reply queues of a client.
#[derive(Default)]
struct ExclusiveQueues {
    declared: Vec<QueueName>,
    consumer: Option<ConsumerHandle>,
    /// The request that awaits the broker's stop.
    watch: Option<RequestId>,
}

impl ExclusiveQueues {
    fn declare(&mut self) -> Response {
        let queue = QueueName::new(format!("bellwether.gen-{}", self.declared.len())).unwrap();
        self.declared.push(queue.clone());
        Response::Exclusive { queue }
    }

    /// Serves the setup requests of a requester or responder, and returns its next publish.
    async fn serve_until_publish(&mut self, session: &mut Session) -> Publish {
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
            Request::DeclareExclusive => session.respond(id, self.declare()).await,
            Request::BrokerStop { step: StopStep::Watch, .. } => self.watch = Some(id),
            Request::AttachConsumer { consumer, queue, .. } => {
                assert_eq!(
                    self.declared.last(),
                    Some(&queue),
                    "the consumer attached to a stale queue"
                );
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

/// Delivers a message with one header to a consumer.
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

/// A leaked queue would collect messages that nobody reads, and count toward the limit on exclusive
/// queues.
#[tokio::test]
async fn a_reply_queue_is_deleted_when_its_consumer_is_dropped() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let requester = client.clone();
    let starting = tokio::spawn(async move { requester.reply_queue().await });
    let mut exclusive = ExclusiveQueues::default();
    while exclusive.consumer.is_none() {
        let (id, request) = session.request().await;
        exclusive.serve(&mut session, id, request).await;
    }
    drop(soon("a consumer", starting).await.unwrap().unwrap());
    assert_eq!(Some(session.detach().await), exclusive.consumer);
    assert_eq!(session.request().await.1, delete_request(&exclusive));
}

#[tokio::test]
async fn stopping_broker_is_held_until_the_request_in_flight_has_its_reply() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let requester = client.clone();
    let asking = tokio::spawn(async move { requester.request("prices", "apples", LONG).await });
    let mut exclusive = ExclusiveQueues::default();
    let publish = exclusive.serve_until_publish(&mut session).await;
    session.confirm(publish.producer, 1, 1).await;
    session.respond(exclusive.watch.unwrap(), Response::Done).await;
    let queue = exclusive.declared[0].clone();
    assert_eq!(session.request().await.1, Request::BrokerStop { queue, step: StopStep::Delay });

    let (old_consumer, requester) = (exclusive.consumer.unwrap(), client.clone());
    let _next = tokio::spawn(async move { requester.request("prices", "pears", LONG).await });
    let next = exclusive.serve_until_publish(&mut session).await;
    assert_eq!(header(&next, REPLY_TO), exclusive.declared[1].as_str());

    deliver(&mut session, old_consumer, 0, CORRELATION_ID, header(&publish, CORRELATION_ID)).await;
    assert_eq!(soon("the reply", asking).await.unwrap().unwrap().body(), "42");
    loop {
        match session.next().await {
            ClientFrame::Request { request, .. } if request == delete_request(&exclusive) => break,
            ClientFrame::Request { id, .. } => session.respond(id, Response::Done).await,
            ClientFrame::Settle(settle) => session.settled(settle.consumer, settle.number).await,
            other => panic!("the old queue should be deleted, not {other:?}"),
        }
    }
}

fn delete_request(exclusive: &ExclusiveQueues) -> Request {
    Request::DeleteQueue { queue: exclusive.declared[0].clone(), if_unused: false, if_empty: false }
}

#[tokio::test]
async fn a_reply_queue_is_deleted_if_its_declare_was_cancelled() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let id = tokio::select! {
        started = client.reply_queue() => panic!("the call ended before the broker answered: {started:?}"),
        (id, _) = session.request() => id,
    };
    let mut exclusive = ExclusiveQueues::default();
    session.respond(id, exclusive.declare()).await;
    assert_eq!(session.request().await.1, delete_request(&exclusive));
}

/// The reply queue is deleted with its connection. A request that still named it would be processed
/// although its reply could never arrive.
#[tokio::test]
async fn a_request_never_names_the_reply_queue_of_a_lost_connection() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let send_request = || {
        let client = client.clone();
        tokio::spawn(async move { client.request("prices", "42 apples", LONG).await })
    };
    let (first, mut exclusive) = (send_request(), ExclusiveQueues::default());
    let publish = exclusive.serve_until_publish(&mut session).await;
    assert_eq!(header(&publish, REPLY_TO), exclusive.declared[0].as_str());
    session.confirm(publish.producer, 1, 1).await;
    drop(session);
    let mut session = broker.accept().await;
    let second = send_request();
    let publish = exclusive.serve_until_publish(&mut session).await;
    assert_eq!(header(&publish, REPLY_TO), exclusive.declared[1].as_str());
    assert_eq!(soon("the loss", first).await.unwrap(), Err(RequestError::ReplyLost));
    second.abort();
}

#[tokio::test]
async fn a_request_accepts_an_unlimited_timeout() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let requesting =
        tokio::spawn(async move { client.request("prices", "?", Duration::MAX).await });
    let mut exclusive = ExclusiveQueues::default();
    let publish = exclusive.serve_until_publish(&mut session).await;
    let id = header(&publish, CORRELATION_ID);
    deliver(&mut session, exclusive.consumer.unwrap(), 0, CORRELATION_ID, id).await;
    let reply = soon("the reply", requesting).await.unwrap().unwrap();
    assert_eq!(&reply.body()[..], b"42");
}

/// A user may lose access to the virtual host briefly. The client must not keep the refused
/// producer, or every later request would fail.
#[tokio::test]
async fn requests_work_again_after_a_temporary_access_refusal() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let mut exclusive = ExclusiveQueues::default();
    tokio::select! {
        answered = client.request("prices", "?", LONG) => panic!("the request ended without a reply: {answered:?}"),
        _ = exclusive.serve_until_publish(&mut session) => {}
    }
    drop(session);
    let mut session = broker.accept().await;
    loop {
        let (id, request) = session.request().await;
        if let Request::AttachProducer { .. } = request {
            session.refuse(id, ErrorCode::AccessRefused, "not in this virtual host").await;
            break;
        }
        exclusive.serve(&mut session, id, request).await;
    }
    let requesting = async {
        loop {
            // Requests fail until the client has replaced the refused producer.
            let answered = client.request("prices", "?", LONG).await;
            let is_refused =
                matches!(answered, Err(RequestError::NotSent(PublishError::Closed { .. })));
            assert!(is_refused, "{answered:?}");
        }
    };
    tokio::select! {
        () = requesting => unreachable!("the request loop never ends"),
        _ = exclusive.serve_until_publish(&mut session) => {}
    }
}

/// A responder must be able to retry when the reply queue is briefly full. Otherwise it would ack
/// the request, and the requester would never get a reply.
#[tokio::test]
async fn a_reply_is_retryable_if_its_queue_is_full_but_not_if_it_is_gone() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let starting = tokio::spawn(async move { client.consumer("prices").start().await });
    let (id, request) = session.request().await;
    let Request::AttachConsumer { consumer, .. } = request else { panic!("{request:?}") };
    session.respond(id, attached()).await;
    let mut requests = soon("a consumer", starting).await.unwrap().unwrap();
    deliver(&mut session, consumer, 0, REPLY_TO, "bellwether.gen-1".to_owned()).await;
    let request = soon("a request", requests.next()).await.unwrap().unwrap();
    let mut exclusive = ExclusiveQueues::default();
    for (number, code, again) in
        [(1, ErrorCode::QueueFull, true), (2, ErrorCode::NoSuchQueue, false)]
    {
        let refusing = async {
            let publish = exclusive.serve_until_publish(&mut session).await;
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
    let mut exclusive = ExclusiveQueues::default();
    let publish = tokio::select! {
        replied = request.reply(reply) => panic!("nothing was confirmed: {replied:?}"),
        publish = exclusive.serve_until_publish(&mut session) => publish,
    };
    assert_eq!(publish.routing_key.as_str(), address);
    let sent = Headers::decode(&publish.messages.iter().next().unwrap().headers.unwrap()).unwrap();
    assert_eq!((&sent.0[CORRELATION_ID], &sent.0[ENVELOPE]), (&id, &headers.0[ENVELOPE]));
}
