//! A publisher with a persistent session. After reconnecting it resends its unacknowledged PUBLISH
//! and PUBREL packets, as the standard requires.

use std::collections::VecDeque;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use tokio_util::sync::CancellationToken;

use super::client::Client;
use super::workload::{DONE_WITHIN, Workload};
use crate::checker::MessageId;
use crate::load::background::RecoveryTimeout;
use crate::load::pace::Pace;
use crate::mqtt::{Ack, Connection, Packet, Publish};
use crate::stamp;

const WINDOW: usize = 16;

pub struct Publisher {
    client: Client,
    workload: Arc<Workload>,
    number: u32,
    in_flight: VecDeque<InFlight>,
}

#[derive(Clone, Copy)]
struct InFlight {
    id: u16,
    message: MessageId,
    awaits: Ack,
}

impl Publisher {
    pub fn new(client: Client, workload: Arc<Workload>, number: u32) -> Publisher {
        Publisher { client, workload, number, in_flight: VecDeque::new() }
    }

    /// Publishes until `stop`, and fails if a message then stays in flight.
    pub async fn run(mut self, stop: CancellationToken) -> Result<()> {
        let mut timeout = RecoveryTimeout::new(stop.clone(), DONE_WITHIN);
        while !self.is_done(&stop) {
            ensure!(!timeout.is_over(), "{} gets no acknowledgement", self.client.name());
            let ended = self.use_connection(&stop).await;
            self.client.disconnected(ended).await;
        }
        Ok(())
    }

    fn is_done(&self, stop: &CancellationToken) -> bool {
        stop.is_cancelled() && self.in_flight.is_empty()
    }

    async fn use_connection(&mut self, stop: &CancellationToken) -> Result<()> {
        let mut connection = self.client.connect().await?;
        for &sent in &self.in_flight {
            if sent.awaits == Ack::Pubcomp {
                connection.send_ack(Ack::Pubrel, sent.id);
            } else {
                self.workload.history().resend(sent.message);
                self.send(&mut connection, sent, true);
            }
        }
        let (departure, mut pace) = (self.client.departure(), Pace::new(self.workload.per_second));
        while !self.is_done(stop) {
            let may_publish = self.in_flight.len() < WINDOW && !stop.is_cancelled();
            tokio::select! {
                packet = connection.packet() => self.handle(&mut connection, packet?)?,
                () = pace.next(), if may_publish => self.publish(&mut connection),
                () = tokio::time::sleep_until(departure) => {
                    // Leave with a message on its way, which then races its own resend.
                    if may_publish {
                        self.publish(&mut connection);
                    }
                    return connection.transport().flush().await;
                }
            }
        }
        Ok(())
    }

    /// Reuses the lowest free packet id, so a broker that keeps a released id loses a message.
    fn publish(&mut self, connection: &mut Connection) {
        let is_free = |id: &u16| self.in_flight.iter().all(|sent| sent.id != *id);
        let id = (1..=u16::MAX).find(is_free).expect("the window leaves ids free");
        let awaits = if self.workload.qos == 1 { Ack::Puback } else { Ack::Pubrec };
        let sent = InFlight { id, message: self.workload.history().publish(self.number), awaits };
        self.in_flight.push_back(sent);
        self.send(connection, sent, false);
    }

    fn send(&self, connection: &mut Connection, InFlight { id, message, .. }: InFlight, dup: bool) {
        self.client.event(&format!("publish {message} id {id} dup {dup}"));
        let (topic, body) =
            (self.workload.topic(self.number), stamp::body(message, self.workload.bytes));
        connection.send(&Publish { id, dup, ..Publish::new(&topic, body, self.workload.qos) });
    }

    fn handle(&mut self, connection: &mut Connection, packet: Packet) -> Result<()> {
        let Packet::Ack { step, id, reason } = packet else { bail!("received {packet:?}") };
        let Some(at) = self.in_flight.iter().position(|it| (it.id, it.awaits) == (id, step)) else {
            self.client.report("mqtt_error", format!("nothing awaits {packet:?}"));
            return Ok(());
        };
        let message = self.in_flight[at].message;
        let event = format!("{step:?} {message} id {id} reason {reason:#04x}");
        let is_accepted = reason < 0x80 && step != Ack::Pubcomp;
        if is_accepted {
            self.workload.history().acknowledged(message);
            self.client.progress(&event);
        } else {
            self.client.event(&event);
        }
        if is_accepted && step == Ack::Pubrec {
            self.in_flight[at].awaits = Ack::Pubcomp;
            connection.send_ack(Ack::Pubrel, id);
        } else {
            self.in_flight.remove(at);
        }
        Ok(())
    }
}
