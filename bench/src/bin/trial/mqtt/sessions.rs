//! Many persistent sessions connect and fail over. Child processes hold the clients, because one
//! process may not have enough file descriptors.

use std::fmt;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::fleet::{Failover, KILL_AFTER, Plan, Subscribed};
use super::servers::{Servers, clients_per_server};

const CLIENTS_PER_PROCESS: usize = 3_000;
/// The idle time before memory is read, and after surplus clients have left.
const SETTLE: Duration = Duration::from_secs(3);

pub struct Sessions {
    fleets: Vec<Fleet>,
}

/// The result of connecting.
#[derive(Debug, Serialize)]
pub struct Wave {
    pub clients: usize,
    pub subscribed: usize,
    failed_attempts: usize,
    seconds: f64,
    /// The growth of all brokers together, so it includes the replicas of a session.
    kib_per_client: f64,
    zookeeper_writes: Option<u64>,
}

struct Fleet {
    process: Child,
    reports: Lines<BufReader<ChildStdout>>,
    subscribed: usize,
}

impl Sessions {
    pub async fn connect(
        servers: &mut Servers,
        wanted: usize,
        limit: Duration,
    ) -> Result<(Sessions, Wave)> {
        let clients = wanted.min(clients_per_server() * servers.endpoints.len());
        if clients < wanted {
            println!("The open-file limit allows only {clients} clients on {}.", servers.version);
        }
        let (memory, writes) = (servers.memory_kib()?, servers.zookeeper_writes().await?);
        let (begun, mut fleets, mut failed_attempts) = (Instant::now(), Vec::new(), 0);
        for first in (0..clients).step_by(CLIENTS_PER_PROCESS) {
            let numbers = first..clients.min(first + CLIENTS_PER_PROCESS);
            let (endpoints, spare) = (servers.endpoints.clone(), servers.spare.clone());
            let plan = Plan { endpoints, spare, numbers, limit };
            fleets.push(Fleet::start(&plan).await?);
        }
        for fleet in &mut fleets {
            let report: Subscribed = fleet.report().await?;
            fleet.subscribed = report.clients;
            failed_attempts += report.failed_attempts;
        }
        let seconds = begun.elapsed().as_secs_f64();
        let subscribed: usize = fleets.iter().map(|fleet| fleet.subscribed).sum();
        tokio::time::sleep(SETTLE).await;
        let kib_per_client = (servers.memory_kib()? as f64 - memory as f64) / subscribed as f64;
        let zookeeper_writes =
            servers.zookeeper_writes().await?.zip(writes).map(|(now, before)| now - before);
        let wave = Wave {
            clients,
            subscribed,
            failed_attempts,
            seconds,
            kib_per_client,
            zookeeper_writes,
        };
        Ok((Sessions { fleets }, wave))
    }

    pub async fn fail_over(mut self, servers: &mut Servers) -> Result<Failover> {
        let capacity = clients_per_server() * (servers.endpoints.len() - 1);
        if servers.spare.is_none() && self.clients() > capacity {
            println!("The open-file limit allows only {capacity} clients on the survivors.");
            while self.clients() > capacity {
                self.fleets.pop();
            }
            tokio::time::sleep(SETTLE).await;
        }
        let victim = servers.victim().await?;
        for fleet in &mut self.fleets {
            fleet.send(&victim).await?;
        }
        tokio::time::sleep(KILL_AFTER).await;
        servers.kill(victim)?;
        let mut total = Failover::default();
        for fleet in &mut self.fleets {
            total.include(&fleet.report().await?);
        }
        Ok(total)
    }

    fn clients(&self) -> usize {
        self.fleets.iter().map(|fleet| fleet.subscribed).sum()
    }
}

impl Fleet {
    async fn start(plan: &Plan) -> Result<Fleet> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("mqtt-fleet").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn()?;
        let reports = BufReader::new(process.stdout.take().context("no pipe")?).lines();
        let mut fleet = Fleet { process, reports, subscribed: 0 };
        fleet.send(plan).await?;
        Ok(fleet)
    }

    async fn send(&mut self, order: &impl Serialize) -> Result<()> {
        let line = serde_json::to_string(order)? + "\n";
        Ok(self.process.stdin.as_mut().context("no pipe")?.write_all(line.as_bytes()).await?)
    }

    async fn report<T: DeserializeOwned>(&mut self) -> Result<T> {
        let line = self.reports.next_line().await?.context("a client process has ended")?;
        Ok(serde_json::from_str(&line)?)
    }
}

impl fmt::Display for Wave {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Wave { clients, subscribed, failed_attempts, seconds, kib_per_client, .. } = self;
        write!(
            f,
            "{subscribed} of {clients} clients subscribed in {seconds:.1} s, with \
             {failed_attempts} failed attempts; {kib_per_client:.1} KiB each"
        )?;
        self.zookeeper_writes.map_or(Ok(()), |writes| write!(f, "; {writes} ZooKeeper writes"))
    }
}
