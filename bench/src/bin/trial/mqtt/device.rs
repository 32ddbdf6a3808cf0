//! A device: a client with a persistent session and a topic of its own. It subscribes once, and
//! moves to another broker when its connection ends.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::mqtt::{Ack, Connection, Packet};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::client;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What the devices of one process share.
pub struct Network {
    pub endpoints: Vec<Endpoint>,
    pub spare: Option<Endpoint>,
    /// Limits the devices that connect at a time.
    pub connecting: Semaphore,
}

pub struct Device {
    number: usize,
    network: Arc<Network>,
    state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    pub failed_attempts: usize,
    pub disconnects: usize,
    /// When it last connected again, if it found its session.
    pub resumed_at: Option<Instant>,
    /// One bit for each round of messages.
    pub acknowledged: u64,
    pub received: u64,
}

impl Device {
    pub fn new(number: usize, network: Arc<Network>) -> Device {
        Device { number, network, state: Mutex::default() }
    }

    /// The index of its first broker.
    pub fn home(&self) -> usize {
        self.number % self.network.endpoints.len()
    }

    pub fn topic(&self) -> String {
        format!("devices/{}/commands", self.number)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub async fn subscribe(&self) -> Connection {
        self.connect(&self.network.endpoints[self.home()], true).await
    }

    pub async fn run(self: Arc<Self>, mut connection: Connection) {
        // Without a spare, the devices of one broker divide evenly between the other two.
        let other = (self.home() + 1 + self.number % 2) % self.network.endpoints.len();
        let other = self.network.spare.as_ref().unwrap_or(&self.network.endpoints[other]);
        loop {
            while let Ok(Packet::Publish(message)) = connection.packet().await {
                connection.send_ack(Ack::Puback, message.id);
                // Any other message leaves its round missing.
                if let Ok(round @ 0..64) = client::number_of(&message)
                    && message.topic == self.topic()
                {
                    self.state().received |= 1 << round;
                }
            }
            drop(connection);
            self.state().disconnects += 1;
            connection = self.connect(other, false).await;
            self.state().resumed_at = connection.session_present().then(Instant::now);
        }
    }

    async fn connect(&self, broker: &Endpoint, subscribes: bool) -> Connection {
        loop {
            match self.attempt(broker, subscribes).await {
                Ok(connection) => return connection,
                Err(_) => self.state().failed_attempts += 1,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt(&self, broker: &Endpoint, subscribes: bool) -> Result<Connection> {
        let _turn = self.network.connecting.acquire().await?;
        let mut connection = client::connect(broker, "device", self.number, true).await?;
        if subscribes {
            connection.subscribe(&self.topic(), 1).await?;
        }
        Ok(connection)
    }
}
