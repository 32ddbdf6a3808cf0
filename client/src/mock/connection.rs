//! The mock's end of a connection: as much of the protocol as producers and requests need.

use std::error::Error;

use bellwether_protocol::FrameCodec;
use bellwether_protocol::client::{
    AttachConsumerWith, BrokerFrame, ClientFrame, ConsumerAttached, Deliver, DeliveredRun, Publish,
    Request, Response, VERSIONS, Welcome,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::frame::{Frame as _, Limits};
use bellwether_protocol::ids::{
    ClusterId, ConsumerHandle, Epoch, Offset, QueueId, RequestId, Seq, SeqRange,
};
use bellwether_protocol::message::{MESSAGE_BYTES_MAX, MessageBlock};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_util::codec::Decoder as _;
use uuid::Uuid;

use super::{BROKER, MockBroker};
use crate::{CORRELATION_ID, Delivery, Message};

const REPLY_QUEUE: &str = "bellwether.gen-mock";
const EPOCH: Epoch = Epoch(1);

type Failure = Box<dyn Error + Send + Sync>;

pub(super) async fn serve(broker: MockBroker, stream: DuplexStream) {
    let connection = Connection { broker, out: BytesMut::new(), replies: None, next_reply: 0 };
    if let Err(error) = connection.run(stream).await {
        tracing::warn!(%error, "the mock broker closed its connection");
    }
}

struct Connection {
    broker: MockBroker,
    out: BytesMut,
    /// The consumer of the client's reply queue.
    replies: Option<ConsumerHandle>,
    next_reply: u64,
}

impl Connection {
    async fn run(mut self, mut stream: DuplexStream) -> Result<(), Failure> {
        let mut codec = FrameCodec::<ClientFrame>::new(Limits::CLIENT);
        let mut arrived = BytesMut::new();
        while stream.read_buf(&mut arrived).await? > 0 {
            while let Some(frame) = codec.decode(&mut arrived)? {
                match frame {
                    ClientFrame::Hello(_) => self.send(&BrokerFrame::Welcome(welcome())),
                    ClientFrame::Request { id, request } => self.handle_request(id, request)?,
                    ClientFrame::Publish(publish) => self.handle_publish(publish)?,
                    ClientFrame::Settle(settle) => {
                        let (consumer, up_to) = (settle.consumer, settle.number);
                        self.send(&BrokerFrame::Settled { consumer, up_to });
                    }
                    ClientFrame::Heartbeat => self.send(&BrokerFrame::Heartbeat),
                    ClientFrame::Goodbye => return Ok(()),
                    ClientFrame::UnreadableRequest { .. }
                    | ClientFrame::Authenticate(_)
                    | ClientFrame::Step(_) => {
                        return Err("the client sent an unexpected frame".into());
                    }
                }
            }
            stream.write_all_buf(&mut self.out).await?;
        }
        Ok(())
    }

    fn handle_request(&mut self, id: RequestId, request: Request) -> Result<(), Failure> {
        let response = match request {
            Request::AttachProducer { producer, .. } => {
                let response = Response::ProducerAttached { routes: false };
                self.send(&BrokerFrame::Response { id, response });
                let (messages, bytes, withheld) = (u64::MAX, u64::MAX, None);
                self.send(&BrokerFrame::PublishCredit { producer, messages, bytes, withheld });
                return Ok(());
            }

            Request::DeclareExclusive => {
                Response::Exclusive { queue: QueueName::new(REPLY_QUEUE)? }
            }
            Request::AttachConsumer { consumer, queue, .. }
            | Request::AttachConsumerWithHistory(AttachConsumerWith { consumer, queue, .. }, _)
                if queue.as_str() == REPLY_QUEUE =>
            {
                self.replies = Some(consumer);
                let (queue, held, settled) = (QueueId(Uuid::nil()), Vec::new(), Vec::new());
                Response::ConsumerAttached(ConsumerAttached { epoch: EPOCH, queue, held, settled })
            }
            Request::DetachProducer { .. } | Request::DetachConsumer { .. } => Response::Done,
            _ => {
                self.refuse(id);
                return Ok(());
            }
        };
        self.send(&BrokerFrame::Response { id, response });
        Ok(())
    }

    fn refuse(&mut self, id: RequestId) {
        let text = "a mock client can only publish and make requests; make deliveries with \
                    `Delivery::mock`, or run the test under `bellwether dev`";
        let error = ErrorBody::not_done(ErrorCode::NotAllowed, text);
        self.send(&BrokerFrame::Failure { id, error });
    }

    fn handle_publish(&mut self, mut publish: Publish) -> Result<(), Failure> {
        while let Some((routing_key, messages)) =
            publish.messages.split_by_key(&publish.routing_key)
        {
            let first = publish.first;
            publish.first = Seq(first.0 + u64::from(messages.count()));
            let range = SeqRange { first, last: Seq(publish.first.0 - 1) };
            self.store(&publish, range, &routing_key, &messages)?;
        }
        Ok(())
    }

    /// Confirms or refuses the part of `publish` that has one routing key.
    fn store(
        &mut self,
        publish: &Publish,
        range: SeqRange,
        routing_key: &RoutingKey,
        messages: &MessageBlock,
    ) -> Result<(), Failure> {
        let producer = publish.producer;
        let checked = self.broker.0.lock().check_key(routing_key.as_str());
        if let Err(error) = checked {
            self.send(&BrokerFrame::PublishFailed { producer, range, error });
            return Ok(());
        }
        for (stored, properties) in messages.iter().zip(messages.properties()) {
            let message = Message {
                body: stored.body,
                headers: stored.headers,
                properties,
                schedule: None,
                exchange: Some(publish.exchange.clone()),
                routing_key: Some(routing_key.clone()),
            };
            self.broker.0.lock().published.push(message.clone());
            self.reply(&Delivery::mock(message).0)?;
        }
        self.send(&BrokerFrame::Confirmed { producer, ranges: vec![range] });
        Ok(())
    }

    fn reply(&mut self, request: &Delivery) -> Result<(), Failure> {
        let respond = self.broker.0.lock().responders.get(request.routing_key()).cloned();
        let id = request.text_header(CORRELATION_ID);
        let (Some(respond), Some(id), Some(consumer)) = (respond, id, self.replies) else {
            return Ok(());
        };
        let reply = respond(request).with_header(CORRELATION_ID, id)?;
        let mut messages = MessageBlock::builder();
        messages.push_with_properties(reply.headers.as_deref(), &reply.body, reply.properties);
        let run = DeliveredRun {
            first: Offset(self.next_reply),
            redelivered: false,
            returns: 0,
            time_ms: 0,
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new(REPLY_QUEUE)?,
            messages: messages.finish(),
        };
        self.next_reply += 1;
        self.send(&BrokerFrame::Deliver(Deliver { consumer, epoch: EPOCH, runs: vec![run] }));
        Ok(())
    }

    fn send(&mut self, frame: &BrokerFrame) {
        frame.encode(&mut self.out);
    }
}

fn welcome() -> Welcome {
    Welcome {
        version: *VERSIONS.end(),
        cluster: ClusterId(Uuid::nil()),
        broker: BROKER,
        heartbeat_ms: 0,
        frame_bytes_max: Limits::CLIENT.frame_bytes_max as u32,
        message_bytes_max: MESSAGE_BYTES_MAX as u32,
        brokers: Vec::new(),
        proof: None,
        keyed: true,
        schedules: true,
        steps: true,
        allowances: false,
        further_options: true,
    }
}
