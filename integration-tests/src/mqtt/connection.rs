//! An MQTT connection: the handshake, calls that wait for their reply, and raw packets.

use std::collections::VecDeque;
use std::fmt;

use anyhow::{Context, Result, bail, ensure};

use super::packet::{Ack, Connect, Packet, Publish, put_packet, put_subscription};
use crate::amqp::{Endpoint, REPLY_TIMEOUT, Transport};

/// The failure reason in a CONNACK, PUBACK, PUBREC, SUBACK or DISCONNECT. Errors downcast to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused(pub u8);

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the server refused with reason {:#04x}", self.0)
    }
}

impl std::error::Error for Refused {}

/// An accepted connection. Dropping it closes the socket without a DISCONNECT.
#[derive(Debug)]
pub struct Connection {
    transport: Transport,
    v5: bool,
    session_present: bool,
    last_id: u16,
    /// Packets that arrived while a call waited for its reply.
    backlog: VecDeque<Packet>,
}

impl Connection {
    /// Connects and waits for the CONNACK.
    pub async fn open(endpoint: &Endpoint, connect: &Connect) -> Result<Connection> {
        Connection::over(Transport::connect(&endpoint.address).await?, endpoint, connect).await
    }

    /// Like [`Connection::open`], after whatever output `transport` has buffered.
    pub async fn over(
        mut transport: Transport,
        endpoint: &Endpoint,
        connect: &Connect,
    ) -> Result<Connection> {
        connect.encode(endpoint, transport.output());
        let (v5, backlog) = (connect.v5, VecDeque::new());
        let mut connection =
            Connection { transport, v5, session_present: false, last_id: 0, backlog };
        match connection.wait_for("CONNACK", |packet| Some(packet.clone())).await? {
            Packet::Connack { session_present, reason: 0, .. } => {
                Ok(Connection { session_present, ..connection })
            }
            Packet::Connack { reason, .. } => bail!(Refused(reason)),
            other => bail!("expected CONNACK, got {other:?}"),
        }
    }

    /// Whether the server resumed a session.
    #[must_use]
    pub fn session_present(&self) -> bool {
        self.session_present
    }

    /// Subscribes and returns the granted QoS. The low two bits of `options` are the QoS.
    pub async fn subscribe(&mut self, filter: &str, options: u8) -> Result<u8> {
        let sent = self.next_id();
        put_subscription(self.transport.output(), self.v5, sent, filter, Some(options));
        let reason = self.wait_for("SUBACK", |packet| match packet {
            Packet::Suback { id, reasons } if *id == sent => reasons.first().copied(),
            _ => None,
        });
        let reason = reason.await?;
        ensure!(reason < 0x80, Refused(reason));
        Ok(reason)
    }

    pub async fn unsubscribe(&mut self, filter: &str) -> Result<()> {
        let id = self.next_id();
        put_subscription(self.transport.output(), self.v5, id, filter, None);
        self.wait_for("UNSUBACK", |packet| (*packet == Packet::Unsuback { id }).then_some(())).await
    }

    /// Publishes with a new packet id and completes the flow of the message's QoS.
    pub async fn publish(&mut self, mut message: Publish) -> Result<()> {
        message.id = self.next_id();
        self.send(&message);
        match message.qos {
            0 => self.transport.flush().await,
            1 => self.expect_ack(Ack::Puback, message.id).await,
            _ => {
                self.expect_ack(Ack::Pubrec, message.id).await?;
                self.send_ack(Ack::Pubrel, message.id);
                self.expect_ack(Ack::Pubcomp, message.id).await
            }
        }
    }

    /// Waits for the next message and does not acknowledge it.
    pub async fn message(&mut self) -> Result<Publish> {
        let message = self.wait_for("PUBLISH", |packet| match packet {
            Packet::Publish(message) => Some(message.clone()),
            _ => None,
        });
        message.await
    }

    /// Waits for the next message and completes the flow of its QoS.
    pub async fn receive(&mut self) -> Result<Publish> {
        let message = self.message().await?;
        match message.qos {
            0 => {}
            1 => self.send_ack(Ack::Puback, message.id),
            _ => {
                self.send_ack(Ack::Pubrec, message.id);
                self.expect_ack(Ack::Pubrel, message.id).await?;
                self.send_ack(Ack::Pubcomp, message.id);
            }
        }
        self.transport.flush().await?;
        Ok(message)
    }

    /// Waits for a successful `wanted` with `packet_id`.
    pub async fn expect_ack(&mut self, wanted: Ack, packet_id: u16) -> Result<()> {
        let reason = self.wait_for("acknowledgement", |packet| match *packet {
            Packet::Ack { step, id, reason } if (step, id) == (wanted, packet_id) => Some(reason),
            _ => None,
        });
        let reason = reason.await?;
        ensure!(reason < 0x80, Refused(reason));
        Ok(())
    }

    pub async fn ping(&mut self) -> Result<()> {
        put_packet(self.transport.output(), 0xC0, &[]);
        self.wait_for("PINGRESP", |packet| (*packet == Packet::Pingresp).then_some(())).await
    }

    /// Sends DISCONNECT and waits until the server closes the socket.
    pub async fn disconnect(mut self) -> Result<()> {
        put_packet(self.transport.output(), 0xE0, &[]);
        self.closed().await.map(drop)
    }

    /// Waits until the server closes the socket, and returns the reason in its DISCONNECT, if any.
    pub async fn closed(mut self) -> Result<Option<u8>> {
        let rest = tokio::time::timeout(REPLY_TIMEOUT, self.transport.read_to_end()).await;
        let mut rest = rest.context("the server kept the socket open")??;
        while let Some(packet) = Packet::decode(&mut rest, self.v5)? {
            self.backlog.push_back(packet);
        }
        Ok(match self.backlog.pop_back() {
            Some(Packet::Disconnect { reason }) => Some(reason),
            _ => None,
        })
    }

    /// The next packet id, which is never zero.
    pub fn next_id(&mut self) -> u16 {
        self.last_id = self.last_id.checked_add(1).unwrap_or(1);
        self.last_id
    }

    /// Buffers a PUBLISH unchanged. It is sent with the next flush or wait.
    pub fn send(&mut self, message: &Publish) {
        message.encode(self.v5, self.transport.output());
    }

    /// Buffers an acknowledgement.
    pub fn send_ack(&mut self, step: Ack, id: u16) {
        put_packet(self.transport.output(), step as u8, &id.to_be_bytes());
    }

    /// Waits for the next packet, without a timeout. Cancel-safe.
    pub async fn packet(&mut self) -> Result<Packet> {
        match self.backlog.pop_front() {
            Some(packet) => Ok(packet),
            None => self.read_packet().await,
        }
    }

    /// The transport, for flushing and for raw bytes.
    pub fn transport(&mut self) -> &mut Transport {
        &mut self.transport
    }

    /// Removes the first packet that `select` accepts, and keeps the others in order.
    async fn wait_for<T>(
        &mut self,
        name: &str,
        select: impl Fn(&Packet) -> Option<T>,
    ) -> Result<T> {
        for index in 0..self.backlog.len() {
            if let Some(found) = select(&self.backlog[index]) {
                self.backlog.remove(index);
                return Ok(found);
            }
        }
        let deadline = tokio::time::Instant::now() + REPLY_TIMEOUT;
        loop {
            let packet = tokio::time::timeout_at(deadline, self.read_packet()).await;
            let packet =
                packet.with_context(|| format!("no {name} within {REPLY_TIMEOUT:?}"))??;
            match (select(&packet), packet) {
                (Some(found), _) => return Ok(found),
                (None, Packet::Disconnect { reason }) => bail!(Refused(reason)),
                (None, packet) => self.backlog.push_back(packet),
            }
        }
    }

    async fn read_packet(&mut self) -> Result<Packet> {
        loop {
            if let Some(packet) = Packet::decode(self.transport.input(), self.v5)? {
                return Ok(packet);
            }
            self.transport.receive().await?;
        }
    }
}
