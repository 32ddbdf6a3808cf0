//! A fake broker: a listener that speaks the wire protocol and is scripted by the test.
#![allow(dead_code, reason = "each test file uses different helpers")]

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use bellwether_client::{Client, ClientBuilder};
use bellwether_protocol::FrameCodec;
use bellwether_protocol::client::{
    AttachConsumerWith, BrokerFrame, Claim, ClientFrame, ConsumerAttached, ConsumerHistory,
    ConsumerTerms, Deliver, DeliveredRun, Hello, Publish, QueueClass, QueueSummary, Request,
    Response, Settle, Welcome, Withheld,
};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::frame::Limits;
use bellwether_protocol::ids::{
    BrokerId, ClusterId, ConsumerHandle, Epoch, Offset, OffsetRange, ProducerHandle, QueueId,
    RequestId, Seq, SeqRange,
};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::codec::Framed;
use uuid::Uuid;

/// The timeout for each step of a test. A passing test never waits for it to expire.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Awaits `future`, and panics if it takes longer than `TIMEOUT`.
pub async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(done) => done,
        Err(_) => panic!("timed out after {TIMEOUT:?} waiting for {what}"),
    }
}

pub struct FakeBroker {
    pub id: u32,
    listener: TcpListener,
    pub peers: Vec<BrokerAddress>,
    pub message_bytes_max: u32,
}

/// One accepted connection, past the handshake.
pub struct Session {
    /// The history in the latest consumer attach.
    pub history: Option<ConsumerHistory>,
    /// Unless this is set, releases are refused as for a stream, and are not returned.
    pub knows_releases: bool,
    framed: Framed<TcpStream, FrameCodec<ClientFrame>>,
    broker: BrokerAddress,
}

/// A builder with a long heartbeat interval, because fake brokers send no heartbeats.
pub fn client_builder() -> ClientBuilder {
    Client::builder().heartbeat(Duration::from_mins(10))
}

/// A loopback address that no other test uses. On a shared address, one test could reopen a port
/// that another has closed, and accept that test's clients.
fn unique_address() -> Ipv4Addr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let [high, low] = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    let process = std::process::id() % 62_500;
    Ipv4Addr::new(127, 1 + (process / 250) as u8, (process % 250) as u8 ^ high, low)
}

/// `N` fake brokers that list each other as peers.
pub async fn brokers<const N: usize>() -> [FakeBroker; N] {
    let mut brokers = Vec::new();
    for id in 1..=N as u32 {
        let listener = TcpListener::bind((unique_address(), 0)).await.unwrap();
        brokers.push(FakeBroker { id, listener, peers: Vec::new(), message_bytes_max: 1 << 20 });
    }
    let addresses: Vec<BrokerAddress> = brokers.iter().map(FakeBroker::address).collect();
    for broker in &mut brokers {
        broker.peers.clone_from(&addresses);
    }
    brokers.try_into().ok().unwrap()
}

impl FakeBroker {
    pub fn address(&self) -> BrokerAddress {
        BrokerAddress { broker: BrokerId(self.id), address: self.socket().to_string() }
    }

    pub fn socket(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }

    /// Accepts a connection and sends nothing, like a frozen process.
    pub async fn accept_silently(&self) -> TcpStream {
        soon("a connection", self.listener.accept()).await.unwrap().0
    }

    /// Accepts a connection and completes the handshake.
    pub async fn accept(&self) -> Session {
        let mut session = self.accept_without_handshake().await;
        soon("a hello", session.hello()).await;
        session.send(BrokerFrame::Welcome(self.welcome())).await;
        session
    }

    pub async fn accept_without_handshake(&self) -> Session {
        let stream = self.accept_silently().await;
        stream.set_nodelay(true).unwrap();
        Session {
            history: None,
            knows_releases: false,
            framed: Framed::new(stream, FrameCodec::new(Limits::CLIENT)),
            broker: self.address(),
        }
    }

    pub fn welcome(&self) -> Welcome {
        Welcome {
            version: 1,
            cluster: ClusterId(Uuid::from_u128(1)),
            broker: BrokerId(self.id),
            heartbeat_ms: 0,
            frame_bytes_max: Limits::CLIENT.frame_bytes_max as u32,
            message_bytes_max: self.message_bytes_max,
            brokers: self.peers.clone(),
            proof: None,
            keyed: true,
            schedules: true,
            steps: true,
            allowances: false,
            further_options: false,
        }
    }
}

impl Session {
    pub async fn hello(&mut self) -> Hello {
        match self.any_frame().await {
            Some(ClientFrame::Hello(hello)) => hello,
            other => panic!("a hello was expected, not {other:?}"),
        }
    }

    pub async fn send(&mut self, frame: BrokerFrame) {
        self.framed.send(frame).await.unwrap();
    }

    pub async fn any_frame(&mut self) -> Option<ClientFrame> {
        self.framed.next().await.map(|frame| frame.expect("the client sends well-formed frames"))
    }

    /// The next frame other than a heartbeat, or `None` if the client has closed the connection.
    pub async fn next_or_end(&mut self) -> Option<ClientFrame> {
        soon("a frame, or the end of the connection", async {
            loop {
                match self.framed.next().await {
                    Some(Ok(ClientFrame::Heartbeat)) => {}
                    Some(Ok(ClientFrame::Request { id, request: Request::Release(_) }))
                        if !self.knows_releases =>
                    {
                        let error =
                            ErrorBody::not_done(ErrorCode::MalformedFrame, "unknown request");
                        // The client may have closed the connection after its last frames.
                        drop(self.framed.send(BrokerFrame::Failure { id, error }).await);
                    }
                    Some(Ok(frame)) => return Some(self.without_history(frame)),
                    Some(Err(_)) | None => return None,
                }
            }
        })
        .await
    }

    /// Moves the history of an attach into `self.history`, so that tests can match on the rest.
    fn without_history(&mut self, frame: ClientFrame) -> ClientFrame {
        let ClientFrame::Request {
            id,
            request: Request::AttachConsumerWithHistory(attach, history),
        } = frame
        else {
            return frame;
        };
        self.history = Some(history);
        let request = match attach {
            AttachConsumerWith {
                consumer,
                queue,
                prefetch,
                prefetch_bytes,
                claim,
                priority,
                terms,
            } if terms == ConsumerTerms::default() => Request::AttachConsumer {
                consumer,
                queue,
                prefetch,
                prefetch_bytes,
                claim,
                priority,
            },
            attach => Request::AttachConsumerWith(attach),
        };
        ClientFrame::Request { id, request }
    }

    pub async fn next(&mut self) -> ClientFrame {
        self.next_or_end().await.expect("the client must keep the connection open")
    }

    pub async fn request(&mut self) -> (RequestId, Request) {
        match self.next().await {
            ClientFrame::Request { id, request } => (id, request),
            other => panic!("a request was expected, not {other:?}"),
        }
    }

    pub async fn respond(&mut self, id: RequestId, response: Response) {
        self.send(BrokerFrame::Response { id, response }).await;
    }

    pub async fn refuse(&mut self, id: RequestId, code: ErrorCode, message: &str) {
        let error = ErrorBody::not_done(code, message);
        self.send(BrokerFrame::Failure { id, error }).await;
    }

    pub async fn redirect(&mut self, id: RequestId, leader: Option<BrokerAddress>) {
        let error = ErrorBody {
            code: ErrorCode::NotLeader,
            outcome: Outcome::NotDone,
            message: "not led here".to_owned(),
            leader,
        };
        self.send(BrokerFrame::Failure { id, error }).await;
    }

    /// Accepts a producer and grants unlimited credit. Answers earlier requests as the leader.
    pub async fn attach_producer(&mut self) -> (ProducerHandle, String, Seq) {
        let attached = self.attach_producer_without_credit().await;
        self.credit(attached.0, u64::MAX, u64::MAX).await;
        attached
    }

    pub async fn attach_producer_without_credit(&mut self) -> (ProducerHandle, String, Seq) {
        loop {
            let (id, request) = self.request().await;
            match request {
                Request::AttachProducer { producer, name, next, routes } => {
                    self.respond(id, Response::ProducerAttached { routes }).await;
                    let name = name.expect("the client always names its producers");
                    return (producer, name.to_string(), next);
                }
                Request::DescribeQueue { queue } => self.describe(id, &queue, 7).await,
                Request::DetachProducer { .. } | Request::DetachConsumer { .. } => {
                    self.respond(id, Response::Done).await;
                }
                other => panic!("a producer was expected, not {other:?}"),
            }
        }
    }

    pub async fn describe(&mut self, id: RequestId, queue: &QueueName, queue_id: u128) {
        let summary = Box::new(summary(queue, queue_id, self.broker.broker));
        let counts = Box::default();
        self.respond(id, Response::Queue { summary, counts }).await;
    }

    pub async fn credit(&mut self, producer: ProducerHandle, messages: u64, bytes: u64) {
        self.send(BrokerFrame::PublishCredit { producer, messages, bytes, withheld: None }).await;
    }

    /// Sends the credit limits and reports that further credit is withheld for lack of memory.
    pub async fn withhold(&mut self, producer: ProducerHandle, messages: u64, bytes: u64) {
        let withheld = Some(Withheld::Memory);
        self.send(BrokerFrame::PublishCredit { producer, messages, bytes, withheld }).await;
    }

    /// The next publish frame. Answers any `DescribeQueue` request before it.
    pub async fn publish(&mut self) -> Publish {
        loop {
            match self.next().await {
                ClientFrame::Publish(publish) => return publish,
                ClientFrame::Request { id, request: Request::DescribeQueue { queue } } => {
                    self.describe(id, &queue, 7).await;
                }
                other => panic!("a publish was expected, not {other:?}"),
            }
        }
    }

    /// Reads publish frames until they hold at least `messages` messages.
    pub async fn publishes(&mut self, messages: u64) -> Vec<Publish> {
        let mut publishes = Vec::new();
        let mut count = 0;
        while count < messages {
            let publish = self.publish().await;
            count += u64::from(publish.messages.count());
            publishes.push(publish);
        }
        publishes
    }

    pub async fn confirm(&mut self, producer: ProducerHandle, first: u64, last: u64) {
        let ranges = vec![SeqRange { first: Seq(first), last: Seq(last) }];
        self.send(BrokerFrame::Confirmed { producer, ranges }).await;
    }

    pub async fn fail_publish(
        &mut self,
        producer: ProducerHandle,
        first: u64,
        last: u64,
        error: ErrorBody,
    ) {
        let range = SeqRange { first: Seq(first), last: Seq(last) };
        self.send(BrokerFrame::PublishFailed { producer, range, error }).await;
    }

    /// Accepts a consumer in `epoch`.
    pub async fn attach_consumer(&mut self, epoch: u64) -> ConsumerHandle {
        self.attach_consumer_of(epoch, 7).await
    }

    /// Accepts a consumer and reports `queue_id` as the id of its queue.
    pub async fn attach_consumer_of(&mut self, epoch: u64, queue_id: u128) -> ConsumerHandle {
        self.attach_consumer_with_claim(epoch, queue_id, &[], &[]).await.0
    }

    /// Accepts a consumer and reports which claimed offsets are `held` and which are `settled`.
    /// Returns the consumer's handle and its claim.
    pub async fn attach_consumer_with_claim(
        &mut self,
        epoch: u64,
        queue_id: u128,
        held: &[(u64, u64)],
        settled: &[(u64, u64)],
    ) -> (ConsumerHandle, Option<Claim>) {
        loop {
            let (id, request) = self.request().await;
            match request {
                Request::AttachConsumer { consumer, claim, .. } => {
                    let ranges = |ranges: &[(u64, u64)]| {
                        let range = |(first, end): &(u64, u64)| {
                            OffsetRange::new(Offset(*first), Offset(*end))
                        };
                        ranges.iter().map(range).collect()
                    };
                    let attached = ConsumerAttached {
                        epoch: Epoch(epoch),
                        queue: QueueId(Uuid::from_u128(queue_id)),
                        held: ranges(held),
                        settled: ranges(settled),
                    };
                    self.respond(id, Response::ConsumerAttached(attached)).await;
                    return (consumer, claim);
                }
                Request::DetachConsumer { .. } => self.respond(id, Response::Done).await,
                other => panic!("a consumer was expected, not {other:?}"),
            }
        }
    }

    pub async fn deliver(
        &mut self,
        consumer: ConsumerHandle,
        epoch: u64,
        first: u64,
        bodies: &[&'static str],
    ) {
        self.deliver_block(consumer, epoch, first, block(bodies)).await;
    }

    pub async fn deliver_block(
        &mut self,
        consumer: ConsumerHandle,
        epoch: u64,
        first: u64,
        messages: MessageBlock,
    ) {
        let run = DeliveredRun {
            first: Offset(first),
            redelivered: false,
            returns: 0,
            time_ms: 1_700_000_000_000,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("orders").unwrap(),
            messages,
        };
        let deliver = Deliver { consumer, epoch: Epoch(epoch), runs: vec![run] };
        self.send(BrokerFrame::Deliver(deliver)).await;
    }

    /// The next settle frame. Answers any `DescribeQueue` request before it.
    pub async fn settle(&mut self) -> Settle {
        loop {
            match self.next().await {
                ClientFrame::Settle(settle) => return settle,
                ClientFrame::Request { id, request: Request::DescribeQueue { queue } } => {
                    self.describe(id, &queue, 7).await;
                }
                other => panic!("a settle was expected, not {other:?}"),
            }
        }
    }

    /// Answers the detach of a closing consumer, and returns its handle.
    pub async fn detach(&mut self) -> ConsumerHandle {
        let (id, request) = self.request().await;
        let Request::DetachConsumer { consumer } = request else {
            panic!("a detach was expected, not {request:?}")
        };
        self.respond(id, Response::Done).await;
        consumer
    }

    pub async fn settled(&mut self, consumer: ConsumerHandle, up_to: u64) {
        self.send(BrokerFrame::Settled { consumer, up_to }).await;
    }
}

pub fn block(bodies: &[&'static str]) -> MessageBlock {
    MessageBlock::from_messages(
        bodies.iter().map(|body| (None, Bytes::from_static(body.as_bytes()))),
    )
}

pub fn bodies(publish: &Publish) -> Vec<String> {
    publish
        .messages
        .iter()
        .map(|message| String::from_utf8(message.body.to_vec()).unwrap())
        .collect()
}

pub fn summary(queue: &QueueName, queue_id: u128, leader: BrokerId) -> QueueSummary {
    QueueSummary {
        name: queue.clone(),
        id: QueueId(Uuid::from_u128(queue_id)),
        replicas: vec![leader],
        in_sync: vec![leader],
        min_isr: 1,
        leader: Some(leader),
        epoch: Epoch(1),
        class: QueueClass::default(),
        single_active_consumer: false,
        limits: bellwether_protocol::client::QueueLimits::default(),
        dead_letters: bellwether_protocol::client::DeadLetters::default(),
        tainted: false,
        lifetime: bellwether_client::Lifetime::default(),
        policy: None,
        consumer_timeout_ms: None,
    }
}

/// Sequence numbers of publishes, as (first, count, resent).
pub fn numbers(publishes: &[Publish]) -> Vec<(u64, u32, bool)> {
    publishes
        .iter()
        .map(|publish| (publish.first.0, publish.messages.count(), publish.resent))
        .collect()
}

/// Connects a client to `broker`.
pub async fn connected(broker: &FakeBroker, builder: ClientBuilder) -> (Client, Session) {
    let connecting = builder.connect([broker.socket().to_string()]);
    let (client, session) = tokio::join!(connecting, broker.accept());
    (client.unwrap(), session)
}

/// Starts a producer with unlimited credit.
pub async fn producing(
    session: &mut Session,
    builder: bellwether_client::ProducerBuilder,
) -> (bellwether_client::Producer, ProducerHandle) {
    let (producer, (handle, ..)) = tokio::join!(builder.start(), session.attach_producer());
    (producer.unwrap(), handle)
}

/// Starts a consumer in epoch 1.
pub async fn consuming(
    session: &mut Session,
    builder: bellwether_client::ConsumerBuilder,
) -> (bellwether_client::Consumer, ConsumerHandle) {
    let (consumer, handle) = tokio::join!(builder.start(), session.attach_consumer(1));
    (consumer.unwrap(), handle)
}
