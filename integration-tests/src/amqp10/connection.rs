//! A connection with one session: the handshake, outgoing frames and incoming events.

use std::collections::VecDeque;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bellwether_amqp10::{
    AMQP_HEADER, Begin, Close, DeliveryState, Detach, Disposition, End, Error, Flow, Frame, Open,
    Performative, Role, SASL_HEADER, Sasl, SaslCode, SaslInit, Transfer, condition, decode_frame,
    encode_heartbeat,
};
use tokio::time::timeout;

use super::Event;
use super::links::Links;
use crate::amqp::{Endpoint, REPLY_TIMEOUT, Transport};

const CHANNEL: u16 = 0;
const FRAME_BYTES_MAX: usize = 64 * 1024;
/// The client answers each heartbeat that this asks for, and so needs no timer of its own.
const IDLE_TIMEOUT_MS: u32 = 20_000;

/// The first transfer id, delivery id and delivery count, so that every test crosses their wrap.
pub(super) const FIRST_NUMBER: u32 = u32::MAX - 1;

/// An open connection. If the broker ends it or its session, the error downcasts to [`Error`].
/// Methods that are not `async` only buffer their frames, which the next wait sends.
#[derive(Debug)]
pub struct Connection {
    /// The transfer frames that the broker may send after each of the client's flows.
    pub incoming_window: u32,
    pub(super) links: Links,
    transport: Transport,
    next_incoming_id: u32,
    next_outgoing_id: u32,
    next_delivery_id: u32,
    /// Events that arrived while the client waited for another.
    backlog: VecDeque<Event>,
}

impl Connection {
    /// Connects, logs in with PLAIN and begins the session.
    pub async fn open(endpoint: &Endpoint) -> Result<Connection> {
        Connection::over(Transport::connect(&endpoint.address).await?, endpoint).await
    }

    pub async fn over(transport: Transport, endpoint: &Endpoint) -> Result<Connection> {
        Connection::start(transport, endpoint, FRAME_BYTES_MAX as u32).await
    }

    /// Like [`Connection::open`], for a client that accepts only small frames.
    pub async fn with_frame_size(endpoint: &Endpoint, bytes: u32) -> Result<Connection> {
        Connection::start(Transport::connect(&endpoint.address).await?, endpoint, bytes).await
    }

    async fn start(
        transport: Transport,
        endpoint: &Endpoint,
        frame_bytes: u32,
    ) -> Result<Connection> {
        let mut connection = Connection {
            incoming_window: u32::MAX / 2,
            links: Links::default(),
            transport,
            next_incoming_id: 0,
            next_outgoing_id: FIRST_NUMBER,
            next_delivery_id: FIRST_NUMBER,
            backlog: VecDeque::new(),
        };
        timeout(REPLY_TIMEOUT, connection.log_in(endpoint)).await??;
        timeout(REPLY_TIMEOUT, connection.begin(endpoint, frame_bytes)).await??;
        Ok(connection)
    }

    /// Closes the connection, and waits for the broker's answer.
    pub async fn close(mut self) -> Result<()> {
        self.send(&Performative::Close(Close::default()));
        loop {
            if let Frame::Amqp { performative: Performative::Close(close), .. } =
                timeout(REPLY_TIMEOUT, self.frame()).await??
            {
                return close.error.map_or(Ok(()), |error| Err(error.into()));
            }
        }
    }

    pub fn transport(&mut self) -> &mut Transport {
        &mut self.transport
    }

    pub fn send(&mut self, performative: &Performative) {
        performative.encode(CHANNEL, self.transport.output());
    }

    /// The deliveries that the link's sender may still begin.
    #[must_use]
    pub fn credit(&self, handle: u32) -> u32 {
        let link = &self.links.all[handle as usize];
        link.limit.wrapping_sub(link.delivery_count).cast_signed().max(0).cast_unsigned()
    }

    /// Sends an unsettled message, with or without credit. Returns its delivery id.
    pub fn transfer(&mut self, handle: u32, payload: &[u8]) -> u32 {
        self.transfer_as(Transfer { handle, ..Transfer::default() }, payload)
    }

    /// Begins a delivery with the handle and the flags of `transfer`.
    pub fn transfer_as(&mut self, mut transfer: Transfer, mut payload: &[u8]) -> u32 {
        let id = self.next_delivery_id;
        self.next_delivery_id = id.wrapping_add(1);
        let link = self.links.get(transfer.handle);
        link.delivery_count = link.delivery_count.wrapping_add(1);
        transfer.delivery_id = Some(id);
        transfer.delivery_tag = Some(id.into());
        transfer.message_format = Some(0);
        loop {
            transfer.encode(CHANNEL, &mut payload, FRAME_BYTES_MAX, self.transport.output());
            self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
            if payload.is_empty() {
                return id;
            }
        }
    }

    /// Sets a receiver's credit.
    pub fn flow(&mut self, handle: u32, credit: u32, drain: bool) {
        let link = self.links.get(handle);
        link.limit = link.delivery_count.wrapping_add(credit);
        let flow = Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: self.incoming_window,
            next_outgoing_id: self.next_outgoing_id,
            outgoing_window: u32::MAX / 2,
            handle: Some(handle),
            delivery_count: Some(link.delivery_count),
            link_credit: Some(credit),
            drain,
            ..Flow::default()
        };
        self.send(&Performative::Flow(flow));
    }

    pub fn settle(&mut self, id: u32, outcome: DeliveryState) {
        self.send(&Performative::Disposition(Disposition {
            role: Role::Receiver,
            first: id,
            settled: true,
            state: Some(outcome),
            ..Disposition::default()
        }));
    }

    /// The next event, without a time limit. Cancel-safe.
    pub async fn event(&mut self) -> Result<Event> {
        match self.backlog.pop_front() {
            Some(event) => Ok(event),
            None => self.read_event().await,
        }
    }

    /// Removes the first event that `pick` accepts, and keeps the others for later.
    pub async fn wait_for<T>(&mut self, pick: impl Fn(&Event) -> Option<T>) -> Result<T> {
        let deadline = tokio::time::Instant::now() + REPLY_TIMEOUT;
        let mut at = 0;
        loop {
            if at == self.backlog.len() {
                let event = tokio::time::timeout_at(deadline, self.read_event()).await;
                self.backlog.push_back(event.context("the broker did not answer")??);
            }
            if let Some(found) = pick(&self.backlog[at]) {
                self.backlog.remove(at);
                return Ok(found);
            }
            at += 1;
        }
    }

    /// The events that have arrived during waits for others.
    pub fn backlog(&self) -> impl Iterator<Item = &Event> {
        self.backlog.iter()
    }

    /// Detaches a link without waiting for the answer.
    pub fn send_detach(&mut self, handle: u32) {
        if !std::mem::replace(&mut self.links.get(handle).has_sent_detach, true) {
            self.send(&Performative::Detach(Detach { handle, closed: true, error: None }));
        }
    }

    async fn read_event(&mut self) -> Result<Event> {
        loop {
            let Frame::Amqp { performative, .. } = self.frame().await? else {
                encode_heartbeat(self.transport.output());
                continue;
            };
            if let Some(event) = self.apply(performative)? {
                return Ok(event);
            }
        }
    }

    fn apply(&mut self, performative: Performative) -> Result<Option<Event>> {
        Ok(Some(match performative {
            Performative::Attach(mut attach) => {
                self.links.handle_attach(&mut attach)?;
                Event::Attach(attach)
            }
            Performative::Flow(mut flow) => {
                self.links.handle_flow(&mut flow)?;
                Event::Flow(flow)
            }
            Performative::Transfer(transfer, part) => {
                self.next_incoming_id = self.next_incoming_id.wrapping_add(1);
                return Ok(self.links.handle_transfer(transfer, &part)?.map(Event::Delivery));
            }
            Performative::Disposition(disposition) => Event::Disposition(disposition),
            Performative::Detach(detach) => {
                let handle = self.links.own_handle(detach.handle)?;
                self.links.handles.remove(&detach.handle);
                self.send_detach(handle);
                Event::Detach(Detach { handle, ..detach })
            }
            Performative::End(End { error }) | Performative::Close(Close { error }) => {
                return Err(ended(error));
            }
            Performative::Open(_) | Performative::Begin(_) => bail!("a second open or begin"),
        }))
    }

    async fn log_in(&mut self, endpoint: &Endpoint) -> Result<()> {
        self.exchange_headers(SASL_HEADER).await?;
        ensure!(matches!(self.frame().await?, Frame::Sasl(Sasl::Mechanisms(_))), "no mechanisms");
        let initial_response = Some(format!("\0{}\0{}", endpoint.user, endpoint.password).into());
        let init = SaslInit { mechanism: "PLAIN".into(), initial_response, hostname: None };
        Sasl::Init(init).encode(self.transport.output());
        let Frame::Sasl(Sasl::Outcome(outcome)) = self.frame().await? else { bail!("no outcome") };
        match outcome.code {
            SaslCode::Ok => Ok(()),
            SaslCode::Auth => Err(Error::new(condition::UNAUTHORIZED_ACCESS, "SASL").into()),
            other => bail!("the login failed with {other:?}"),
        }
    }

    async fn begin(&mut self, endpoint: &Endpoint, max_frame_size: u32) -> Result<()> {
        self.exchange_headers(AMQP_HEADER).await?;
        let open = Open {
            container_id: "test".to_owned(),
            hostname: Some(format!("vhost:{}", endpoint.virtual_host)),
            max_frame_size,
            idle_time_out: Some(IDLE_TIMEOUT_MS),
            ..Open::default()
        };
        open.encode(CHANNEL, self.transport.output());
        let window = self.incoming_window;
        let begin = Begin {
            next_outgoing_id: FIRST_NUMBER,
            incoming_window: window,
            outgoing_window: window,
            ..Begin::default()
        };
        begin.encode(CHANNEL, self.transport.output());
        loop {
            let Frame::Amqp { performative, .. } = self.frame().await? else { continue };
            match performative {
                Performative::Open(_) => {}
                Performative::Begin(begin) => {
                    self.next_incoming_id = begin.next_outgoing_id;
                    return Ok(());
                }
                Performative::Close(close) => return Err(ended(close.error)),
                other => bail!("expected begin, but got {other:?}"),
            }
        }
    }

    async fn exchange_headers(&mut self, header: [u8; 8]) -> Result<()> {
        self.transport.output().extend_from_slice(&header);
        while self.transport.input().len() < header.len() {
            self.transport.receive().await?;
        }
        let answer = self.transport.input().split_to(header.len());
        ensure!(answer[..] == header, "the broker answered with the header {answer:?}");
        Ok(())
    }

    async fn frame(&mut self) -> Result<Frame> {
        loop {
            let decoded = decode_frame(self.transport.input(), FRAME_BYTES_MAX);
            if let Some(frame) = decoded.map_err(|error| anyhow!("an invalid frame: {error}"))? {
                return Ok(frame);
            }
            self.transport.receive().await?;
        }
    }
}

pub(super) fn ended(error: Option<Error>) -> anyhow::Error {
    error.map_or_else(|| anyhow!("the broker ended an endpoint without an error"), Into::into)
}
