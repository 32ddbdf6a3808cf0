//! A subscriber. At QoS 2 it recognizes repeats by packet id alone, as real clients do.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use rand::RngExt;
use tokio::time::{Instant, timeout, timeout_at};

use super::client::{Client, REPLY_TIMEOUT};
use super::workload::Workload;
use crate::checker::{SubscriberIndex, SubscriberKind};
use crate::mqtt::{Ack, Connection, Packet, Publish};
use crate::stamp;

/// How long a persistent session stays without a connection.
const OFFLINE_MS: [u64; 4] = [0, 0, 100, 1_500];
/// One packet in this many makes a persistent subscriber drop its socket without an answer.
const CRASH_INTERVAL: u32 = 500;
/// In each cycle, a lagging subscriber first takes one message in each pause, and then catches up.
const LAG_CYCLE: Duration = Duration::from_secs(32);
const LAG_TIME: Duration = Duration::from_secs(24);
const LAG_PAUSE: Duration = Duration::from_millis(500);
/// The reason with which a broker closes a subscriber that is too slow.
const QUOTA_EXCEEDED: u8 = 0x97;

pub struct Subscriber {
    client: Client,
    workload: Arc<Workload>,
    /// The packet ids of the QoS 2 messages that await a PUBREL.
    unreleased: BTreeSet<u16>,
    lags: bool,
}

impl Subscriber {
    pub fn new(client: Client, workload: Arc<Workload>) -> Subscriber {
        Subscriber { client, workload, unreleased: BTreeSet::new(), lags: false }
    }

    pub fn lagging(self) -> Subscriber {
        Subscriber { lags: true, ..self }
    }

    /// Keeps resuming its session, and never subscribes again.
    pub async fn run_persistent(mut self, index: SubscriberIndex) {
        loop {
            let ended = self.resume(index).await;
            self.client.disconnected(ended).await;
            let offline = OFFLINE_MS[self.client.random.random_range(0..OFFLINE_MS.len())];
            tokio::time::sleep(Duration::from_millis(offline)).await;
        }
    }

    /// Stays while its broker delivers, so that it lives through the failovers of others.
    pub async fn run_clean(mut self) {
        loop {
            let ended = self.subscribe_anew().await;
            self.client.disconnected(ended).await;
        }
    }

    async fn resume(&mut self, index: SubscriberIndex) -> Result<()> {
        let mut connection = self.client.connect().await?;
        let departure = self.client.departure();
        while let Ok(packet) = timeout_at(departure, connection.packet()).await {
            self.handle(&mut connection, index, packet?)?;
            if self.client.random.random_ratio(1, CRASH_INTERVAL) {
                break;
            }
        }
        Ok(())
    }

    async fn subscribe_anew(&mut self) -> Result<()> {
        self.unreleased.clear();
        let (mut connection, filter) = (self.client.connect().await?, self.workload.filter());
        timeout(REPLY_TIMEOUT, connection.subscribe(&filter, self.workload.qos)).await??;
        let index = self.workload.history().subscribed(self.client.name(), SubscriberKind::Clean);
        let subscribed_at = Instant::now();
        loop {
            let packet = timeout(REPLY_TIMEOUT, connection.packet()).await??;
            if self.lags && packet == (Packet::Disconnect { reason: QUOTA_EXCEEDED }) {
                self.client.report("mqtt_error", "it was disconnected for lagging".to_owned());
            }
            self.handle(&mut connection, index, packet)?;
            let in_cycle_s = subscribed_at.elapsed().as_secs() % LAG_CYCLE.as_secs();
            if self.lags && in_cycle_s < LAG_TIME.as_secs() {
                tokio::time::sleep(LAG_PAUSE).await;
            }
        }
    }

    fn handle(
        &mut self,
        connection: &mut Connection,
        index: SubscriberIndex,
        packet: Packet,
    ) -> Result<()> {
        match packet {
            Packet::Publish(message) => {
                let step = if message.qos == 2 { Ack::Pubrec } else { Ack::Puback };
                connection.send_ack(step, message.id);
                self.receive(index, &message);
            }
            Packet::Ack { step: Ack::Pubrel, id, .. } => {
                self.client.event(&format!("Pubrel id {id}"));
                self.unreleased.remove(&id);
                connection.send_ack(Ack::Pubcomp, id);
            }
            other => bail!("received {other:?}"),
        }
        Ok(())
    }

    fn receive(&mut self, index: SubscriberIndex, publish: &Publish) {
        let Publish { topic, qos, id, dup, .. } = publish;
        let message = match stamp::read(&publish.payload) {
            Ok(message) => message,
            Err(what) => return self.client.report("invented", what),
        };
        if *qos != self.workload.qos || *topic != self.workload.topic(message.producer) {
            self.client.report("mqtt_error", format!("{message} has QoS {qos} and topic {topic}"));
        }
        if *qos == 2 && !self.unreleased.insert(*id) {
            return self.client.event(&format!("ignore {message} id {id}"));
        }
        self.client.progress(&format!("receive {message} id {id} dup {dup}"));
        if let Some(violation) = self.workload.history().delivered(index, message, *dup) {
            self.client.recorder.broken(violation);
        }
    }
}
