//! Churn: what short-lived AMQP connections and queues cost, and the memory of an idle connection.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bellwether_amqp::BasicProperties;
use bellwether_integration_tests::amqp::{Connection, Endpoint, Route};
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;
use futures::future::try_join_all;
use serde_json::{Value, json};

use crate::amqp;
use crate::load::Amount;
use crate::system::System;

/// The value of `trial` in a report.
pub const REPORT_NAME: &str = "amqp-churn";
/// Few enough for the usual limit of 1,024 file descriptors.
const IDLE_CONNECTIONS: usize = 900;
/// Every rate is measured with one client, and with this many at once.
pub const CONCURRENT_CLIENTS: usize = 8;
const STORED_WITHIN: Duration = Duration::from_secs(30);
const EXCHANGE: &str = "amq.direct";
const BODY: [u8; 1024] = [b'x'; 1024];

/// The servers under test.
#[derive(Clone, Debug)]
pub struct Servers {
    pub endpoints: Vec<Endpoint>,
    /// The processes that hold client connections.
    pub processes: Vec<u32>,
}

/// What a client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cycle {
    /// Log in with a password, publish one message without a confirm, and close.
    ConnectPublishClose,
    /// The same with a confirm.
    ConnectConfirmClose,
    /// Declare a server-named exclusive queue, bind it and delete it.
    DeclareBindDelete,
}

impl Cycle {
    pub const ALL: [Cycle; 3] =
        [Cycle::ConnectPublishClose, Cycle::ConnectConfirmClose, Cycle::DeclareBindDelete];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Cycle::ConnectPublishClose => "connect_publish_close",
            Cycle::ConnectConfirmClose => "connect_confirm_close",
            Cycle::DeclareBindDelete => "declare_bind_delete",
        }
    }
}

/// When a client stops.
#[derive(Clone, Copy, Debug)]
pub enum Limit {
    Time(Duration),
    Cycles(u64),
}

/// Measures idle connections, and then each cycle after its own warm-up. Returns one report.
pub async fn measure(system: System, servers: &Servers, amount: Amount) -> Result<Value> {
    let Amount { warm_up, time, .. } = amount;
    let idle = servers.idle_connection_kib().await.context("measuring idle connections")?;
    let mut report = json!({ "trial": REPORT_NAME, "system": system, "idle_connection_kib": idle });
    for cycle in Cycle::ALL {
        servers.rate(cycle, CONCURRENT_CLIENTS, Limit::Time(warm_up)).await?;
        let alone = servers.rate(cycle, 1, Limit::Time(time)).await?;
        let together = servers.rate(cycle, CONCURRENT_CLIENTS, Limit::Time(time)).await?;
        report[format!("{}_per_second", cycle.name())] = json!(alone.round());
        report[format!("{}_concurrent_per_second", cycle.name())] = json!(together.round());
    }
    Ok(report)
}

impl Servers {
    /// The brokers of a Bellwether cluster with AMQP ports.
    pub fn of(cluster: &mut Cluster) -> Result<Servers> {
        let brokers = cluster.brokers();
        Ok(Servers {
            endpoints: brokers.iter().map(|broker| broker.amqp_endpoint()).collect(),
            processes: brokers.iter().map(|broker| broker.process_id()).collect::<Result<_>>()?,
        })
    }

    /// Cycles per second of all clients together. Fails if a published message was not stored.
    pub async fn rate(&self, cycle: Cycle, clients: usize, limit: Limit) -> Result<f64> {
        let queue = format!("churn-{:08x}", rand::random::<u32>());
        amqp::declare(&self.endpoints[0], &queue, amqp::QUORUM).await?;
        let started = Instant::now();
        let running = (0..clients).map(|client| self.repeat(cycle, client, &queue, limit));
        let cycles: u64 = try_join_all(running).await.context(cycle.name())?.into_iter().sum();
        let rate = cycles as f64 / started.elapsed().as_secs_f64();
        let expected = if cycle == Cycle::DeclareBindDelete { 0 } else { cycles };
        let mut connection = Connection::open(&self.endpoints[0]).await?;
        eventually("all messages to be stored", STORED_WITHIN, async || {
            let stored = u64::from(connection.queue_status(&queue).await?.messages);
            ensure!(stored == expected, "{}: {stored} of {expected} are stored", cycle.name());
            Ok(())
        })
        .await?;
        connection.delete_queue(&queue).await?;
        connection.close().await?;
        Ok(rate)
    }

    /// The resident memory of all servers together.
    pub fn resident_kib(&self) -> Result<u64> {
        let of_process = |process: &u32| -> Result<u64> {
            let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
            let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
            Ok(line.context("no VmRSS")?.trim().trim_end_matches(" kB").parse()?)
        };
        self.processes.iter().map(of_process).sum()
    }

    /// The growth of resident memory per connection with one open channel. Run it on fresh servers,
    /// because memory that an earlier load freed would hide the growth.
    async fn idle_connection_kib(&self) -> Result<f64> {
        let before = self.resident_kib()?;
        let mut connections = Vec::new();
        for endpoint in self.endpoints.iter().cycle().take(IDLE_CONNECTIONS) {
            connections.push(Connection::open(endpoint).await?);
        }
        let growth = self.resident_kib()?.saturating_sub(before);
        for connection in connections {
            connection.close().await?;
        }
        Ok(growth as f64 / IDLE_CONNECTIONS as f64)
    }

    /// One client's cycles, on each server in turn. Returns their number.
    async fn repeat(&self, cycle: Cycle, client: usize, queue: &str, limit: Limit) -> Result<u64> {
        let mut connections = Vec::new();
        if cycle == Cycle::DeclareBindDelete {
            connections = try_join_all(self.endpoints.iter().map(Connection::open)).await?;
        }
        let (started, route, mut cycles) = (Instant::now(), Route::to_queue(queue), 0);
        while match limit {
            Limit::Time(time) => started.elapsed() < time,
            Limit::Cycles(count) => cycles < count,
        } {
            let server = (client + cycles as usize) % self.endpoints.len();
            match cycle {
                Cycle::ConnectPublishClose => {
                    publish(&self.endpoints[server], &route, false).await?
                }
                Cycle::ConnectConfirmClose => {
                    publish(&self.endpoints[server], &route, true).await?
                }
                Cycle::DeclareBindDelete => declare_bind_delete(&mut connections[server]).await?,
            }
            cycles += 1;
        }
        try_join_all(connections.into_iter().map(Connection::close)).await?;
        Ok(cycles)
    }
}

async fn publish(endpoint: &Endpoint, route: &Route, confirm: bool) -> Result<()> {
    let properties = BasicProperties { delivery_mode: Some(2), ..Default::default() };
    let mut connection = Connection::open(endpoint).await?;
    if confirm {
        connection.select_confirms().await?;
        connection.publish_confirmed(route, &properties, &BODY).await?;
    } else {
        connection.publish(route, &properties, &BODY);
    }
    connection.close_with_channel().await
}

async fn declare_bind_delete(connection: &mut Connection) -> Result<()> {
    let queue = connection.declare_exclusive("").await?.name;
    connection.bind(EXCHANGE, &queue, "churn").await?;
    connection.delete_queue(&queue).await
}

/// A figure from the newest report of `system`.
#[must_use]
pub fn figure(reports: &[Value], system: System, field: &str) -> Option<f64> {
    let is_wanted =
        |report: &&Value| report["trial"] == REPORT_NAME && report["system"] == json!(system);
    reports.iter().rev().find(is_wanted)?[field].as_f64()
}
