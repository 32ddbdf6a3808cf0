//! The servers of one system: three Bellwether brokers, three RabbitMQ nodes or one Mosquitto.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use bellwether_bench::rabbitmq::RabbitMq;
use bellwether_bench::system::{self, Launch};
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::binary;
use bellwether_integration_tests::broker::{Broker, READY_WITHIN};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::ports::Port;
use bellwether_integration_tests::process::Process;
use bellwether_protocol::topic_log;
use clap::ValueEnum;
use rustix::process::{Resource, getrlimit};
use tempfile::TempDir;

use super::client::{self, RECEIVE_MAXIMUM};
use crate::degraded::DEFAULT_SESSION_TIMEOUT;
use crate::memory::anonymous_kib;
use crate::transactions;

/// A Bellwether broker keeps up to this many descriptors for its files and peers.
const RESERVED_FILES: usize = 4_096;
/// Room for the benchmark's publishers and queries.
const OTHER_CONNECTIONS: usize = 200;
const OPEN_FILES_MAX: u64 = 500_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum System {
    Bellwether,
    Rabbitmq,
    Mosquitto,
}

/// Dropping the value stops the servers.
pub struct Servers {
    pub system: System,
    pub version: String,
    pub endpoints: Vec<Endpoint>,
    pub amqp: Option<Endpoint>,
    /// A further broker, which takes all the clients of the killed one.
    pub spare: Option<Endpoint>,
    /// Process ids.
    pub brokers: Vec<u32>,
    running: Running,
}

enum Running {
    Bellwether(Box<Cluster>),
    RabbitMq(Box<RabbitMq>),
    Mosquitto { _process: Process, _port: Port, _dir: TempDir },
}

/// The clients that the open-file limit allows on one server.
pub fn clients_per_server() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).min(OPEN_FILES_MAX);
    (limit as usize).saturating_sub(RESERVED_FILES + OTHER_CONNECTIONS)
}

impl Servers {
    /// Returns once each server has accepted a client. `directory` keeps Bellwether's files.
    pub async fn start(system: System, directory: Option<PathBuf>) -> Result<Servers> {
        let programs = binary::target_folder().join("peers");
        let servers = match system {
            System::Bellwether => start_bellwether(directory).await?,
            System::Rabbitmq => start_rabbitmq(&programs).await?,
            System::Mosquitto => start_mosquitto(&programs)?,
        };
        for endpoint in &servers.endpoints {
            eventually("an MQTT login", READY_WITHIN, async || {
                client::connect(endpoint, "probe", 0, false).await?.disconnect().await
            })
            .await?;
        }
        Ok(servers)
    }

    /// Adds a broker without clients, if the system is Bellwether.
    pub async fn add_spare(&mut self) -> Result<()> {
        if let Running::Bellwether(cluster) = &mut self.running {
            let id = cluster.add_broker().await?;
            self.spare = Some(cluster.broker(id).mqtt_endpoint());
        }
        Ok(())
    }

    /// Spreads clients evenly.
    pub fn endpoint(&self, client: usize) -> &Endpoint {
        &self.endpoints[client % self.endpoints.len()]
    }

    /// The anonymous resident memory of all brokers together.
    pub fn memory_kib(&self) -> Result<u64> {
        self.brokers.iter().copied().map(anonymous_kib).sum()
    }

    pub async fn zookeeper_writes(&mut self) -> Result<Option<u64>> {
        let Running::Bellwether(cluster) = &mut self.running else { return Ok(None) };
        Ok(Some(transactions::count(cluster.ensemble()).await?))
    }

    /// The index of the server to kill. On Bellwether it leads the topic log, the worst case.
    pub async fn victim(&self) -> Result<usize> {
        let Running::Bellwether(cluster) = &self.running else { return Ok(2) };
        Ok(cluster.leader_of(topic_log::QUEUE).await? as usize - 1)
    }

    pub fn kill(&mut self, index: usize) -> Result<()> {
        match &mut self.running {
            Running::Bellwether(cluster) => cluster.brokers()[index].kill(),
            Running::RabbitMq(cluster) => cluster.kill(index),
            Running::Mosquitto { .. } => bail!("Mosquitto has no cluster"),
        }
    }
}

async fn start_bellwether(directory: Option<PathBuf>) -> Result<Servers> {
    let mut setup = Setup { folder: directory, ..Setup::default() }.with_mqtt_and_stomp();
    let connections = clients_per_server() + OTHER_CONNECTIONS;
    setup.options.arguments = vec!["--connections-max".to_owned(), connections.to_string()];
    setup.options.session_timeout = DEFAULT_SESSION_TIMEOUT;
    let mut cluster = Cluster::start_with(setup).await?;
    Ok(Servers {
        system: System::Bellwether,
        version: format!("Bellwether {}", env!("CARGO_PKG_VERSION")),
        endpoints: cluster.brokers().iter().map(Broker::mqtt_endpoint).collect(),
        amqp: Some(cluster.broker(1).amqp_endpoint()),
        brokers: cluster.brokers().iter().map(Broker::process_id).collect::<Result<_>>()?,
        spare: None,
        running: Running::Bellwether(Box::new(cluster)),
    })
}

async fn start_rabbitmq(programs: &Path) -> Result<Servers> {
    system::install("rabbitmq", programs)?;
    let launch = Launch::new(system::System::RabbitMq, programs);
    let cluster = RabbitMq::start_with_mqtt(launch, RECEIVE_MAXIMUM).await?;
    Ok(Servers {
        system: System::Rabbitmq,
        version: format!("RabbitMQ {}", cluster.version),
        endpoints: cluster.plugin_endpoints(),
        amqp: Some(cluster.servers.endpoints[0].clone()),
        brokers: cluster.servers.processes.clone(),
        spare: None,
        running: Running::RabbitMq(Box::new(cluster)),
    })
}

/// Mosquitto keeps everything in memory and checks no password.
fn start_mosquitto(programs: &Path) -> Result<Servers> {
    system::install("mosquitto", programs)?;
    let program = programs.join("mosquitto/usr/sbin/mosquitto");
    let help = String::from_utf8(Command::new(&program).arg("-h").output()?.stdout)?;
    let version = help.split_whitespace().nth(2).context("Mosquitto reports no version")?;
    let (dir, port) = (tempfile::tempdir()?, Port::take()?);
    let config = dir.path().join("mosquitto.conf");
    // Without `user`, a Mosquitto started by root changes its user and would outlive this process.
    let settings = format!(
        "listener {} 127.0.0.1\nallow_anonymous true\nuser root\nconnection_messages false\n\
         max_inflight_messages {RECEIVE_MAXIMUM}\n",
        port.number()
    );
    std::fs::write(&config, settings)?;
    let log = dir.path().join("mosquitto.log");
    let process = Process::start("Mosquitto", Command::new(program).arg("-c").arg(config), &log)?;
    Ok(Servers {
        system: System::Mosquitto,
        version: format!("Mosquitto {version}"),
        endpoints: vec![Endpoint::new(&port.address(), "", "")],
        amqp: None,
        brokers: vec![process.id()],
        spare: None,
        running: Running::Mosquitto { _process: process, _port: port, _dir: dir },
    })
}
