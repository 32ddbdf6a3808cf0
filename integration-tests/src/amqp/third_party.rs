//! Third-party clients under failover: runs `python/test_failover.py` against one broker while the
//! queue's leader, which is always another broker, is killed or frozen.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_client::BrokerId;
use bellwether_client::admin::Drain;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::cluster::Cluster;

/// Debian's interpreter, which sees the libraries that `install.sh` installs.
pub const PYTHON: &str = "/usr/bin/python3";
/// Longer than any wait in the script.
const REPORT_TIMEOUT: Duration = Duration::from_secs(90);

/// A Python client library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Library {
    Pika,
    /// The library under Celery and kombu
    PyAmqp,
}

impl Library {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Library::Pika => "pika",
            Library::PyAmqp => "py-amqp",
        }
    }
}

/// What happens to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LeaderFault {
    /// SIGKILL
    Kill,
    /// SIGSTOP
    Freeze,
}

/// The script's counts, and its longest gaps since the previous report.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Report {
    pub confirmed: u64,
    pub received: u64,
    pub confirm_gap_ms: f64,
    pub delivery_gap_ms: f64,
}

/// A publisher and a consumer without reconnect logic. The script exits on any exception and on any
/// lost, duplicated or reordered message, which fails the next call.
#[derive(Debug)]
pub struct Clients {
    broker: u32,
    queue: String,
    child: Child,
    commands: ChildStdin,
    reports: Lines<BufReader<ChildStdout>>,
}

impl Clients {
    /// Connects both clients to `broker`, declares `queue` and waits until messages flow.
    pub async fn start(
        cluster: &mut Cluster,
        library: Library,
        broker: u32,
        queue: &str,
    ) -> Result<Clients> {
        let endpoint = cluster.broker(broker).amqp_endpoint();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("python/test_failover.py");
        let mut command = Command::new(PYTHON);
        command.arg("-B").arg(script).arg(library.name());
        command.args([&endpoint.address, &endpoint.user, &endpoint.password, queue]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().context("starting Python; install.sh installs it")?;
        let commands = child.stdin.take().context("stdin is a pipe")?;
        let reports = BufReader::new(child.stdout.take().context("stdout is a pipe")?).lines();
        let mut clients = Clients { broker, queue: queue.to_owned(), child, commands, reports };
        clients.request("progress").await?;
        Ok(clients)
    }

    /// Fails the leader once, and restores it when messages flow again. The report's gaps cover the
    /// failover.
    pub async fn fail_over(&mut self, cluster: &mut Cluster, fault: LeaderFault) -> Result<Report> {
        cluster.whole(&[&self.queue]).await?;
        let leader = self.remote_leader(cluster).await?;
        self.request("progress").await?;
        match fault {
            LeaderFault::Kill => cluster.broker(leader).kill()?,
            LeaderFault::Freeze => cluster.broker(leader).pause()?,
        }
        let report = self.request("progress").await?;
        match fault {
            LeaderFault::Kill => cluster.start_brokers().await?,
            LeaderFault::Freeze => cluster.broker(leader).resume()?,
        }
        Ok(report)
    }

    /// Stops the publisher, and checks that every confirmed message arrived and was acked.
    pub async fn finish(mut self) -> Result<Report> {
        let report = self.request("finish").await?;
        let status = self.child.wait().await?;
        ensure!(status.success(), "the clients ended with {status}");
        Ok(report)
    }

    /// The queue's leader. If the clients' own broker leads, it is drained of leaderships first.
    async fn remote_leader(&self, cluster: &Cluster) -> Result<u32> {
        let leader = cluster.leader_of(&self.queue).await?;
        if leader != self.broker {
            return Ok(leader);
        }
        let driver = cluster.driver().await?;
        driver.client().drain(BrokerId(self.broker), Some(Drain::Leaderships)).await?;
        let moved = cluster.until(&self.queue, "led by another broker", |queue| {
            queue.is_whole() && queue.leader.is_some_and(|leader| leader != self.broker)
        });
        let leader = moved.await?.leader.context("the queue has a leader")?;
        driver.client().drain(BrokerId(self.broker), None).await?;
        Ok(leader)
    }

    async fn request(&mut self, command: &str) -> Result<Report> {
        const FAILED: &str = "the clients failed; their error is on stderr";
        self.commands.write_all(format!("{command}\n").as_bytes()).await.context(FAILED)?;
        let line = tokio::time::timeout(REPORT_TIMEOUT, self.reports.next_line()).await;
        let line = line.with_context(|| format!("no report within {REPORT_TIMEOUT:?}"))??;
        Ok(serde_json::from_str(&line.context(FAILED)?)?)
    }
}
