//! What every MQTT client of a load does: it moves between brokers and checks its session.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::amqp::Endpoint;
use crate::checker::Violation;
use crate::mqtt::{Connect, Connection};
use crate::recorder::{AmqpFlow, Recorder};

/// A client tries the next broker after waiting this long for a reply.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
const CONNECTED_MS: std::ops::RangeInclusive<u64> = 500..=8_000;

pub struct Client {
    pub recorder: Arc<Recorder>,
    pub random: StdRng,
    endpoints: watch::Receiver<Vec<Endpoint>>,
    connect: Connect,
    flow: AmqpFlow,
    /// Selects the next broker.
    turn: usize,
    has_session: bool,
}

impl Client {
    pub fn new(
        recorder: Arc<Recorder>,
        endpoints: watch::Receiver<Vec<Endpoint>>,
        connect: Connect,
        seed: u64,
    ) -> Client {
        let (flow, random) = (recorder.amqp_flow(), StdRng::seed_from_u64(seed));
        let turn = usize::from(seed as u8);
        Client { recorder, random, endpoints, connect, flow, turn, has_session: false }
    }

    pub fn name(&self) -> &str {
        &self.connect.client_id
    }

    /// Connects to the next broker, which must have any persistent session from before.
    pub async fn connect(&mut self) -> Result<Connection> {
        self.turn += 1;
        let endpoints = self.endpoints.borrow().clone();
        let endpoint = &endpoints[self.turn % endpoints.len()];
        self.event(&format!("connects to {}", endpoint.address));
        let opened = tokio::time::timeout(REPLY_TIMEOUT, Connection::open(endpoint, &self.connect));
        let connection = opened.await.context("no CONNACK")??;
        if self.has_session && !connection.session_present() {
            self.report("session_lost", format!("{} has no session for it", endpoint.address));
        }
        self.has_session = !self.connect.clean_start;
        Ok(connection)
    }

    /// Draws the time at which a new connection is dropped.
    pub fn departure(&mut self) -> Instant {
        Instant::now() + Duration::from_millis(self.random.random_range(CONNECTED_MS))
    }

    /// Records how a connection ended, and pauses after a failure.
    pub async fn disconnected(&self, ended: Result<()>) {
        if let Err(error) = ended {
            self.event(&format!("lost its connection: {error:#}"));
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Records an event that shows progress, which must resume after every fault.
    pub fn progress(&self, what: &str) {
        self.event(what);
        self.recorder.flowed(self.flow);
    }

    pub fn event(&self, what: &str) {
        self.recorder.event(self.name(), what);
    }

    pub fn report(&self, kind: &'static str, what: String) {
        self.recorder.broken(Violation::Mqtt { kind, workload: self.name().to_owned(), what });
    }
}
