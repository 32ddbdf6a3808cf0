//! A cluster of broker processes on a real ZooKeeper ensemble, in its own directory. Dropping it
//! stops the processes, and prints the tails of the logs if the test has panicked.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_client::TlsOptions;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::amqp::{self, Connection, Endpoint};
use crate::broker::{Broker, BrokerOptions};
use crate::checker::Violation;
use crate::crashes;
use crate::disk::Disk;
use crate::driver::{Driver, QueueView, Reach};
use crate::eventually::eventually;
use crate::network::{Network, Station};
use crate::sites::Sites;
use crate::users;
use crate::zookeeper::Ensemble;

/// The time within which a queue must have a leader and be fully replicated.
pub const HEALED_WITHIN: Duration = Duration::from_mins(1);

/// How a cluster is set up.
#[derive(Clone, Debug)]
pub struct Setup {
    pub brokers: u32,
    /// The number of ZooKeeper servers.
    pub servers: usize,
    /// Whether to use a chroot on [`Ensemble::shared`], which rules out [`Cluster::ensemble`].
    pub shared_zookeeper: bool,
    pub options: BrokerOptions,
    /// The directory for all files. With `None`, a temporary one is removed with the cluster.
    pub folder: Option<PathBuf>,
    /// A separate directory for broker data. Each `broker-N` in it may be its own file system.
    pub disks: Option<PathBuf>,
    /// The TLS options of the cluster's test clients, if the brokers use TLS.
    pub tls: Option<TlsOptions>,
    /// For ZooKeeper over TLS: the file with the certificate and key, and the CA file.
    pub zookeeper_tls: Option<(PathBuf, PathBuf)>,
    /// Whether brokers reach each other and the ensemble through proxies: see [`Cluster::network`].
    pub network: bool,
    /// Distant sites, which need three ZooKeeper servers of the cluster's own. They imply
    /// `network`.
    pub sites: Option<Sites>,
}

impl Default for Setup {
    fn default() -> Setup {
        Setup {
            brokers: 3,
            servers: 3,
            shared_zookeeper: false,
            options: BrokerOptions::default(),
            folder: None,
            disks: None,
            tls: None,
            zookeeper_tls: None,
            network: false,
            sites: None,
        }
    }
}

impl Setup {
    /// Three brokers on the shared ensemble of `servers` servers.
    #[must_use]
    pub fn shared(servers: usize) -> Setup {
        Setup { servers, shared_zookeeper: true, ..Setup::default() }
    }

    /// Spreads the cluster over `sites`, with the brokers of their layout.
    #[must_use]
    pub fn in_sites(self, sites: Sites) -> Setup {
        Setup { brokers: sites.brokers(), sites: Some(sites), ..self }
    }

    /// Gives every broker an AMQP port, and the cluster the user [`amqp::USER`].
    #[must_use]
    pub fn with_amqp(mut self) -> Setup {
        self.options.amqp = true;
        self
    }

    /// Like [`Setup::with_amqp`], and adds ports for the stream protocol.
    #[must_use]
    pub fn with_stream_protocol(mut self) -> Setup {
        self.options.stream = true;
        self.with_amqp()
    }

    /// Like [`Setup::with_amqp`], and adds MQTT, STOMP and WebSocket ports.
    #[must_use]
    pub fn with_mqtt_and_stomp(mut self) -> Setup {
        self.options.mqtt_and_stomp = true;
        self.with_amqp()
    }
}

/// The cluster.
pub struct Cluster {
    // Field order is drop order: brokers, ensemble, directory.
    brokers: Vec<Broker>,
    own_ensemble: Option<Ensemble>,
    zookeeper: String,
    options: BrokerOptions,
    folder: PathBuf,
    disks: Option<PathBuf>,
    tls: Option<TlsOptions>,
    network: Option<Network>,
    sites: Option<Sites>,
    /// Ids are never reused, because a retired broker would first have to be readmitted.
    last_id: u32,
    amqp_endpoints: watch::Sender<Vec<Endpoint>>,
    mqtt_endpoints: watch::Sender<Vec<Endpoint>>,
    stream_endpoints: watch::Sender<Vec<Endpoint>>,
    _temporary: Option<TempDir>,
}

impl Cluster {
    /// Starts a cluster as `setup` describes, and waits until all brokers are ready.
    pub async fn start_with(setup: Setup) -> Result<Cluster> {
        let (temporary, dir) = match setup.folder {
            Some(dir) => {
                std::fs::create_dir_all(&dir)?;
                (None, dir)
            }
            None => {
                let temporary = tempfile::Builder::new().prefix("bellwether-test-").tempdir()?;
                let dir = temporary.path().to_owned();
                (Some(temporary), dir)
            }
        };
        let mut own_ensemble = None;
        let has_network = setup.network || setup.sites.is_some();
        let mut network = has_network.then(|| Network::new(&dir));
        let (ensemble, chroot) = if setup.shared_zookeeper {
            static CLUSTERS: AtomicU32 = AtomicU32::new(0);
            ensure!(setup.zookeeper_tls.is_none(), "a shared ensemble has no TLS");
            let number = CLUSTERS.fetch_add(1, Ordering::Relaxed);
            (Ensemble::shared(setup.servers).await?, format!("/bellwether-{number}"))
        } else {
            let started = match network.as_mut().filter(|_| setup.sites.is_some()) {
                Some(network) => Ensemble::start_linked(network, &dir).await?,
                None => Ensemble::start_with(setup.servers, setup.zookeeper_tls).await?,
            };
            (&*own_ensemble.insert(started), "/bellwether".to_owned())
        };
        if let Some(network) = &mut network {
            for server in 0..setup.servers {
                network.join(Station::Server(server), port_of(&ensemble.address(server))?)?;
            }
        }
        let mut cluster = Cluster {
            network,
            sites: setup.sites,
            last_id: setup.brokers,
            brokers: Vec::new(),
            zookeeper: ensemble.connect_string() + &chroot,
            own_ensemble,
            options: BrokerOptions { detours: has_network, ..setup.options },
            folder: dir,
            disks: setup.disks,
            tls: setup.tls,
            amqp_endpoints: watch::Sender::default(),
            mqtt_endpoints: watch::Sender::default(),
            stream_endpoints: watch::Sender::default(),
            _temporary: temporary,
        };
        for id in 1..=setup.brokers {
            cluster.new_broker(id)?;
        }
        cluster.start_brokers().await?;
        if cluster.options.amqp {
            cluster.add_amqp_user(amqp::USER, amqp::PASSWORD, ".*").await?;
        }
        Ok(cluster)
    }

    /// Adds a user with all permissions on the names that match `pattern`, and waits until every
    /// broker accepts the login on its AMQP port.
    pub async fn add_amqp_user(&self, name: &str, password: &str, pattern: &str) -> Result<()> {
        let zookeeper = self.zookeeper();
        users::user(&["add", name, "--zookeeper", &zookeeper], Some(password)).await?;
        let rights = ["--configure", pattern, "--write", pattern, "--read", pattern];
        let permit = [&["permit", name, "--zookeeper", &zookeeper][..], &rights[..]].concat();
        users::user(&permit, None).await?;
        for broker in &self.brokers {
            let endpoint = Endpoint::new(&broker.amqp_endpoint().address, name, password);
            eventually("an AMQP login", HEALED_WITHIN, async || {
                Connection::open(&endpoint).await?.close().await
            })
            .await?;
        }
        Ok(())
    }

    fn new_broker(&mut self, id: u32) -> Result<()> {
        let zookeeper = self.zookeeper();
        let mut broker = Broker::new(id, &self.folder, &zookeeper, self.options.clone())?;
        if let Some(disks) = &self.disks {
            let data = disks.join(format!("broker-{id}")).join("data");
            std::fs::create_dir_all(&data)?;
            let mut names = std::fs::read_dir(&data)?;
            ensure!(names.next().is_none(), "{} is not empty", data.display());
            broker.use_data(&data);
        }
        if let Some(network) = &mut self.network {
            network.join(Station::Broker(id), broker.peer_port())?;
            if let Some(sites) = self.sites {
                broker.options().arguments.extend(sites.arguments(id));
                let are_apart = |from, to| sites.site_of(from) != sites.site_of(to);
                network.change_between(are_apart, |lane| lane.distance = sites.round_trip / 2);
            }
        }
        self.brokers.push(broker);
        self.update_endpoints();
        Ok(())
    }

    fn update_endpoints(&self) {
        self.amqp_endpoints.send_replace(self.brokers.iter().map(Broker::amqp_endpoint).collect());
        self.mqtt_endpoints.send_replace(self.brokers.iter().map(Broker::mqtt_endpoint).collect());
        self.stream_endpoints
            .send_replace(self.brokers.iter().map(Broker::stream_endpoint).collect());
    }

    /// Starts every broker that is not running, and waits until all are ready.
    pub async fn start_brokers(&mut self) -> Result<()> {
        for broker in self.brokers.iter_mut().filter(|broker| !broker.is_running()) {
            broker.start()?;
        }
        for broker in &mut self.brokers {
            broker.ready().await?;
        }
        Ok(())
    }

    /// Adds a broker and returns its id.
    pub async fn add_broker(&mut self) -> Result<u32> {
        self.last_id += 1;
        let id = self.last_id;
        self.new_broker(id)?;
        self.start_brokers().await?;
        Ok(id)
    }

    /// Removes a retired, stopped broker and its data.
    pub fn forget_broker(&mut self, id: u32) -> Result<()> {
        let broker = self.broker(id);
        ensure!(!broker.is_running(), "broker {id} is running");
        std::fs::remove_dir_all(broker.data())?;
        self.brokers.retain(|broker| broker.id() != id);
        self.update_endpoints();
        if let Some(network) = &mut self.network {
            network.leave(Station::Broker(id));
        }
        Ok(())
    }

    /// The links between brokers, and to the ensemble.
    pub fn network(&self) -> Result<&Network> {
        self.network.as_ref().context("this cluster was started without Setup::network")
    }

    /// The cluster's sites.
    pub fn sites(&self) -> Result<Sites> {
        self.sites.context("this cluster was started without Setup::sites")
    }

    /// Where clients reach the brokers, running or not.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.brokers.iter().map(Broker::address).collect()
    }

    /// The brokers' AMQP endpoints in order of their ids, updated when brokers join or leave.
    #[must_use]
    pub fn amqp_endpoints(&self) -> watch::Receiver<Vec<Endpoint>> {
        self.amqp_endpoints.subscribe()
    }

    /// Like [`Cluster::amqp_endpoints`], for MQTT.
    #[must_use]
    pub fn mqtt_endpoints(&self) -> watch::Receiver<Vec<Endpoint>> {
        self.mqtt_endpoints.subscribe()
    }

    /// Like [`Cluster::amqp_endpoints`], for the stream protocol.
    #[must_use]
    pub fn stream_endpoints(&self) -> watch::Receiver<Vec<Endpoint>> {
        self.stream_endpoints.subscribe()
    }

    /// Connects a new client.
    pub async fn driver(&self) -> Result<Driver> {
        Driver::connect(&self.reach(), "test").await
    }

    /// The connection settings for clients.
    #[must_use]
    pub fn reach(&self) -> Reach {
        Reach { tls: self.tls.clone(), ..Reach::plain(self.addresses()) }
    }

    /// The brokers, in order of their ids.
    pub fn brokers(&mut self) -> &mut [Broker] {
        &mut self.brokers
    }

    /// Like `brokers`, for reading only.
    #[must_use]
    pub fn all_brokers(&self) -> &[Broker] {
        &self.brokers
    }

    /// A broker's file system, if nothing else of this cluster is stored on it.
    pub fn own_disk(&self, id: u32) -> Result<Option<Disk>> {
        let Some(disks) = &self.disks else { return Ok(None) };
        let device = |dir: &Path| std::fs::metadata(dir).map(|found| found.dev());
        let disk = disks.join(format!("broker-{id}"));
        let mine = device(&disk)?;
        let mut is_shared = device(&self.folder)? == mine;
        for other in self.brokers.iter().filter(|other| other.id() != id) {
            is_shared |= device(other.data())? == mine;
        }
        Ok((!is_shared).then(|| Disk::at(&disk)))
    }

    /// The broker with this id.
    ///
    /// # Panics
    /// If there is no such broker.
    pub fn broker(&mut self, id: u32) -> &mut Broker {
        self.brokers.iter_mut().find(|broker| broker.id() == id).expect("no broker has this id")
    }

    /// The cluster's own ensemble.
    ///
    /// # Panics
    /// If the ensemble is shared, because a fault there would reach other tests.
    pub fn ensemble(&mut self) -> &mut Ensemble {
        self.own_ensemble.as_mut().expect("the ensemble is shared: unset Setup::shared_zookeeper")
    }

    /// What the brokers are started with as `--zookeeper`.
    #[must_use]
    pub fn zookeeper(&self) -> String {
        self.zookeeper.clone()
    }

    /// The cluster's directory.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Kills all brokers as simultaneously as possible.
    pub fn kill_all(&mut self) -> Result<()> {
        // Pause them first, so that none keeps running while the others are killed.
        for broker in self.brokers.iter_mut().filter(|broker| broker.is_running()) {
            broker.pause()?;
        }
        for broker in self.brokers.iter_mut().filter(|broker| broker.is_running()) {
            broker.kill()?;
        }
        Ok(())
    }

    /// The panics and unexpected exits of all current and former brokers.
    pub fn crashes(&mut self) -> Result<Vec<Violation>> {
        self.brokers.iter_mut().try_for_each(Broker::note_if_ended)?;
        crashes::logged(&self.folder)
    }

    /// Waits until the queue has a leader, and returns its id.
    pub async fn leader_of(&self, queue: &str) -> Result<u32> {
        let driver = self.driver().await?;
        eventually(&format!("a leader of {queue}"), HEALED_WITHIN, async || {
            driver.describe(queue).await?.leader.context("the queue has no leader")
        })
        .await
    }

    /// Kills the leader with SIGKILL and returns its id.
    pub async fn kill_leader_of(&mut self, queue: &str) -> Result<u32> {
        let leader = self.leader_of(queue).await?;
        self.broker(leader).kill()?;
        Ok(leader)
    }

    /// Freezes a broker, and waits until `witness` no longer lists it as registered.
    pub async fn freeze_until_expired(&mut self, frozen: u32, witness: u32) -> Result<()> {
        let client = bellwether_client::Client::connect([self.broker(witness).address()]).await?;
        let registered = client.cluster_status().await?.brokers.len();
        self.broker(frozen).pause()?;
        eventually("the session to expire", HEALED_WITHIN, async || {
            ensure!(client.cluster_status().await?.brokers.len() < registered, "it is registered");
            Ok(())
        })
        .await
    }

    /// Waits until these queues have a leader and every replica in sync.
    pub async fn whole(&self, queues: &[&str]) -> Result<()> {
        let driver = self.driver().await?;
        for queue in queues {
            eventually(&format!("{queue} to be fully replicated"), HEALED_WITHIN, async || {
                let seen = driver.describe(queue).await?;
                ensure!(seen.leader.is_some() && seen.is_whole(), "{seen:?}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until `is_so` holds for the queue. `fact` names the condition in the error.
    pub async fn until(
        &self,
        queue: &str,
        fact: &str,
        is_so: impl Fn(&QueueView) -> bool,
    ) -> Result<QueueView> {
        let driver = self.driver().await?;
        eventually(&format!("{queue}: {fact}"), HEALED_WITHIN, async || {
            let seen = driver.describe(queue).await?;
            ensure!(is_so(&seen), "{seen:?}");
            Ok(seen)
        })
        .await
    }
}

fn port_of(address: &str) -> Result<u16> {
    let (_, port) = address.rsplit_once(':').context("an address has a port")?;
    Ok(port.parse()?)
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for broker in &self.brokers {
            eprintln!("==== the end of the log of broker {} ====\n{}", broker.id(), broker.tail());
        }
        if let Some(ensemble) = self.own_ensemble.as_ref().filter(|_| self.sites.is_some()) {
            eprintln!("==== the ends of ZooKeeper's logs ====\n{}", ensemble.tails());
        }
    }
}
