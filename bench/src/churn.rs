//! Churn: what short-lived AMQP connections and declarations cost, and the memory of an idle connection.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bellwether_amqp::{BasicProperties, Method, Table};
use bellwether_integration_tests::amqp::{Connection, Endpoint, Event, Route};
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
    /// The same with a quorum queue. Each bind is its queue's first, and all name one exchange.
    DurableQueue,
    /// Declare a server-named auto-delete queue, bind it, consume from it and cancel.
    AutoDeleteQueue,
    /// Declare an exchange and delete it.
    Exchange,
    /// Declare an exchange, a queue and a binding that exist.
    Redeclare,
}

impl Cycle {
    pub const ALL: [Cycle; 7] = [
        Cycle::ConnectPublishClose,
        Cycle::ConnectConfirmClose,
        Cycle::DeclareBindDelete,
        Cycle::DurableQueue,
        Cycle::AutoDeleteQueue,
        Cycle::Exchange,
        Cycle::Redeclare,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Cycle::ConnectPublishClose => "connect_publish_close",
            Cycle::ConnectConfirmClose => "connect_confirm_close",
            Cycle::DeclareBindDelete => "declare_bind_delete",
            Cycle::DurableQueue => "durable_queue",
            Cycle::AutoDeleteQueue => "auto_delete_queue",
            Cycle::Exchange => "exchange",
            Cycle::Redeclare => "redeclare",
        }
    }

    /// Whether each cycle opens a connection and publishes one message.
    fn publishes(self) -> bool {
        matches!(self, Cycle::ConnectPublishClose | Cycle::ConnectConfirmClose)
    }
}

/// Measures idle connections, and then each cycle after its own warm-up. Returns one report.
pub async fn measure(system: System, servers: &Servers, amount: Amount) -> Result<Value> {
    let Amount { warm_up, time, .. } = amount;
    let idle = servers.idle_connection_kib().await.context("measuring idle connections")?;
    let mut report = json!({ "trial": REPORT_NAME, "system": system, "idle_connection_kib": idle });
    for cycle in Cycle::ALL {
        servers.rate(cycle, CONCURRENT_CLIENTS, warm_up).await?;
        let alone = servers.rate(cycle, 1, time).await?;
        let together = servers.rate(cycle, CONCURRENT_CLIENTS, time).await?;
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
    async fn rate(&self, cycle: Cycle, clients: usize, time: Duration) -> Result<f64> {
        let queue = format!("churn-{:08x}", rand::random::<u32>());
        amqp::declare(&self.endpoints[0], &queue, amqp::QUORUM).await?;
        let started = Instant::now();
        let running = (0..clients).map(|client| self.repeat(cycle, client, &queue, time));
        let cycles: u64 = try_join_all(running).await.context(cycle.name())?.into_iter().sum();
        let rate = cycles as f64 / started.elapsed().as_secs_f64();
        let expected = if cycle.publishes() { cycles } else { 0 };
        let mut connection = Connection::open(&self.endpoints[0]).await?;
        eventually("all messages to be stored", STORED_WITHIN, async || {
            let stored = u64::from(connection.queue_status(&queue).await?.messages);
            ensure!(stored == expected, "{}: {stored} of {expected} are stored", cycle.name());
            Ok(())
        })
        .await?;
        connection.delete_queue(&queue).await?;
        delete_exchange(&mut connection, &queue).await?;
        connection.close().await?;
        Ok(rate)
    }

    /// The resident memory of all servers together.
    fn resident_kib(&self) -> Result<u64> {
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
    async fn repeat(
        &self,
        cycle: Cycle,
        client: usize,
        queue: &str,
        time: Duration,
    ) -> Result<u64> {
        let mut connections = Vec::new();
        if !cycle.publishes() {
            connections = try_join_all(self.endpoints.iter().map(Connection::open)).await?;
        }
        let (started, route, mut cycles) = (Instant::now(), Route::to_queue(queue), 0);
        while started.elapsed() < time {
            let server = (client + cycles as usize) % self.endpoints.len();
            let new_name = || format!("{queue}-{client}-{cycles}");
            match cycle {
                Cycle::ConnectPublishClose => {
                    publish(&self.endpoints[server], &route, false).await?
                }
                Cycle::ConnectConfirmClose => {
                    publish(&self.endpoints[server], &route, true).await?
                }
                Cycle::DeclareBindDelete => declare_bind_delete(&mut connections[server]).await?,
                Cycle::DurableQueue => durable_queue(&mut connections[server], &new_name()).await?,
                Cycle::AutoDeleteQueue => auto_delete_queue(&mut connections[server]).await?,
                Cycle::Exchange => exchange(&mut connections[server], &new_name()).await?,
                Cycle::Redeclare => redeclare(&mut connections[server], queue).await?,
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

async fn durable_queue(connection: &mut Connection, queue: &str) -> Result<()> {
    connection.declare_queue(queue, amqp::arguments(amqp::QUORUM)).await?;
    connection.bind(EXCHANGE, queue, "churn").await?;
    connection.delete_queue(queue).await
}

async fn auto_delete_queue(connection: &mut Connection) -> Result<()> {
    let declare = Method::QueueDeclare {
        queue: String::new(),
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: true,
        nowait: false,
        arguments: Table::default(),
    };
    let Event::Method(Method::QueueDeclareOk { queue, .. }) = connection.call(&declare).await?
    else {
        bail!("expected queue.declare-ok");
    };
    connection.bind(EXCHANGE, &queue, "churn").await?;
    let consume = Method::BasicConsume {
        queue: queue.clone(),
        consumer_tag: queue.clone(),
        no_local: false,
        no_ack: true,
        exclusive: false,
        nowait: false,
        arguments: Table::default(),
    };
    connection.call(&consume).await?;
    connection.call(&Method::BasicCancel { consumer_tag: queue, nowait: false }).await.map(drop)
}

async fn exchange(connection: &mut Connection, name: &str) -> Result<()> {
    connection.declare_exchange(name, "topic").await?;
    delete_exchange(connection, name).await
}

/// The exchange has the name of the queue.
async fn redeclare(connection: &mut Connection, queue: &str) -> Result<()> {
    connection.declare_exchange(queue, "topic").await?;
    connection.declare_queue(queue, amqp::arguments(amqp::QUORUM)).await?;
    connection.bind(queue, queue, "churn").await
}

async fn delete_exchange(connection: &mut Connection, name: &str) -> Result<()> {
    let delete =
        Method::ExchangeDelete { exchange: name.to_owned(), if_unused: false, nowait: false };
    connection.call(&delete).await.map(drop)
}

/// A figure from the newest report of `system`.
#[must_use]
pub fn figure(reports: &[Value], system: System, field: &str) -> Option<f64> {
    let is_wanted =
        |report: &&Value| report["trial"] == REPORT_NAME && report["system"] == json!(system);
    reports.iter().rev().find(is_wanted)?[field].as_f64()
}
