//! The broker under test and its memory use. It is either already running, or started here with its
//! own ZooKeeper and cgroup.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_integration_tests::broker::BrokerOptions;
use bellwether_integration_tests::certificates::Certificates;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::control_group::MemoryGroup;
use bellwether_integration_tests::wire::Wire;
use bellwether_tls::tokio_rustls::TlsConnector;
use tokio::task::JoinHandle;

use super::gateways::Gateways;

/// The interval between memory samples.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The percentage of available memory that a broker uses by default. Without a cgroup, this share
/// is passed as `--memory-limit`.
const SHARE_PERCENT: u64 = 40;

/// The broker under test.
pub struct Target {
    address: String,
    gateways: Option<Gateways>,
    pid: u32,
    own: Option<Cluster>,
    group: Option<MemoryGroup>,
    /// Set if the client port also accepts TLS.
    certificates: Option<Certificates>,
}

impl Target {
    /// Targets a broker that is already running.
    pub fn running(address: &str, pid: u32) -> Target {
        Target {
            address: address.to_owned(),
            gateways: None,
            pid,
            own: None,
            group: None,
            certificates: None,
        }
    }

    /// Starts a broker with `memory` bytes that accepts at least `connections` connections.
    pub async fn start(memory: Option<u64>, connections: usize, tls: bool) -> Result<Target> {
        let mut options = BrokerOptions {
            amqp: !tls,
            http: !tls,
            mqtt_and_stomp: !tls,
            stream: !tls,
            ..BrokerOptions::default()
        };
        // Leave headroom for the well-behaved client and for attackers.
        let connections = (connections + 1000).max(10_000);
        options.arguments = vec!["--connections-max".to_owned(), connections.to_string()];
        let certificates = if tls { Some(Certificates::for_brokers(1)?) } else { None };
        if let Some(certificates) = &certificates {
            let file = |name| certificates.path(name).display().to_string();
            let (certificate, key) = (file("broker-1.crt"), file("broker-1.key"));
            let flags = ["--tls-cert", &certificate, "--tls-key", &key, "--tls", "accept"];
            options.arguments.extend(flags.map(str::to_owned));
        }
        let group = memory.and_then(|bytes| match MemoryGroup::new("bellwether-siege", bytes) {
            Ok(group) => Some(group),
            Err(error) => {
                let limit = bytes / 100 * SHARE_PERCENT;
                println!("No cgroup ({error:#}): only --memory-limit {limit} bounds the broker.");
                options.arguments.extend(["--memory-limit".to_owned(), limit.to_string()]);
                None
            }
        });
        options.control_group = group.as_ref().map(|group| group.folder().to_owned());
        let setup = Setup { brokers: 1, servers: 1, options, ..Setup::default() };
        let mut cluster = Cluster::start_with(setup).await?;
        let broker = cluster.broker(1);
        let (address, pid) = (broker.address(), broker.process_id()?);
        let gateways = (!tls).then(|| Gateways {
            amqp: broker.amqp_endpoint(),
            http: broker.http_address(),
            mqtt: broker.mqtt_endpoint(),
            stomp: broker.stomp_endpoint(),
            stream: broker.stream_endpoint(),
            websocket: broker.websocket_address(),
        });
        Ok(Target { address, gateways, pid, own: Some(cluster), group, certificates })
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn gateways(&self) -> Option<&Gateways> {
        self.gateways.as_ref()
    }

    pub fn speaks_tls(&self) -> bool {
        self.certificates.is_some()
    }

    /// A connector that completes the handshake, over TLS if the broker was started with it.
    pub fn connector(&self) -> Result<Connector> {
        let tls = self.certificates.as_ref().map(Certificates::connector).transpose()?;
        Ok(Connector { address: self.address.clone(), tls })
    }

    /// The broker's anonymous resident memory, which excludes file pages that the kernel can drop.
    pub fn memory(&self) -> Result<u64> {
        anonymous_rss(self.pid)
    }

    /// The combined limit of the broker's memory pools, or `None` for an external broker.
    pub async fn memory_limit(&mut self) -> Result<Option<u64>> {
        let limit = self.metric("bellwether_memory_limit_bytes").await?;
        Ok(limit.map(|bytes| bytes as u64))
    }

    /// The value of a metric, or `None` for an external broker.
    pub async fn metric(&mut self, name: &str) -> Result<Option<f64>> {
        match &mut self.own {
            Some(cluster) => Ok(Some(cluster.broker(1).metric(name).await?)),
            None => Ok(None),
        }
    }

    /// The cgroup's peak usage including the page cache, and its number of OOM kills.
    pub fn group(&self) -> Result<Option<(u64, u64)>> {
        let Some(group) = &self.group else { return Ok(None) };
        Ok(Some((group.peak_usage()?, group.killed()?)))
    }

    /// Samples the broker's memory until the result is dropped.
    pub fn watch(&self) -> Watch {
        let peak = Arc::new(AtomicU64::new(0));
        let (pid, seen) = (self.pid, Arc::clone(&peak));
        let looking = tokio::spawn(async move {
            // Stop if the broker has exited. Its clients report that.
            while let Ok(bytes) = anonymous_rss(pid) {
                seen.fetch_max(bytes, Ordering::Relaxed);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        Watch { peak, looking }
    }

    /// Stops the broker if this process started it.
    pub async fn end(self) -> Result<()> {
        drop(self.own);
        if let Some(group) = self.group {
            group.remove().await?;
        }
        Ok(())
    }
}

/// See [`Target::connector`].
#[derive(Clone)]
pub struct Connector {
    address: String,
    tls: Option<TlsConnector>,
}

impl Connector {
    pub async fn connect(&self) -> Result<Wire> {
        match &self.tls {
            Some(tls) => Wire::connect_securely(&self.address, tls).await,
            None => Wire::connect(&self.address).await,
        }
    }
}

/// See [`Target::watch`].
pub struct Watch {
    peak: Arc<AtomicU64>,
    looking: JoinHandle<()>,
}

impl Watch {
    /// The highest sample.
    pub fn peak(&self) -> u64 {
        self.peak.load(Ordering::Relaxed)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.looking.abort();
    }
}

fn anonymous_rss(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .with_context(|| format!("process {pid}"))?;
    let line =
        status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no RssAnon")?;
    let kib: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
    Ok(kib * 1024)
}
