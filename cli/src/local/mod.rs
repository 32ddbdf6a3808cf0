//! Local cluster for `dev` and `demo`. Each broker is a child process of this binary with its own
//! directory and loopback ports. The coordinator is the embedded one in this process, or ZooKeeper.

mod chaos;
pub mod child;
pub mod chroot;
mod clients;
mod command;
mod coordinator;
mod counters;
mod data_dir;
pub mod demo;
pub mod dev;
mod ensemble;
mod observed;
mod ports;
mod test_run;
mod tracker;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use crate::outcome::Failure;
use crate::signals::Signals;
use child::{BrokerProcess, BrokerSpec};
use clients::Clients;
use coordinator::{Choice, CoordinatorAddress, LocalCoordinator};
use data_dir::DataDir;
use ports::{OptionalPorts, Ports};

/// Bounds the failover time of a hung broker. A killed broker is detected sooner.
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);

/// Flags shared by `dev` and `demo`.
#[derive(Args, Clone, Debug)]
pub struct LocalArgs {
    /// First port of a range with one client port per broker, then the peer ports, then the metrics
    /// ports; 0 picks free ports [default: 7400 for `dev` if available, free ports for `demo`]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(0..=65_500))]
    pub base_port: Option<u16>,
    /// Keep data in this directory, instead of a temporary one that is removed on exit
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Use ZooKeeper instead of the built-in coordinator: start three servers, or use a new chroot
    /// in the running ensemble h1:2181,h2:2181
    #[arg(long, value_name = "ENSEMBLE")]
    pub zookeeper: Option<Option<String>>,
}

impl LocalArgs {
    fn coordinator(&self) -> Choice<'_> {
        match &self.zookeeper {
            None => Choice::Embedded,
            Some(None) => Choice::NewEnsemble,
            Some(Some(ensemble)) => Choice::GivenEnsemble(ensemble),
        }
    }

    /// The end of a sentence that announces the start of brokers.
    fn beside(&self) -> &'static str {
        match self.coordinator() {
            Choice::Embedded => "",
            Choice::NewEnsemble => " beside three ZooKeeper servers",
            Choice::GivenEnsemble(_) => " beside your ZooKeeper ensemble",
        }
    }
}

/// The brokers of a local cluster, running or not, and their coordinator.
#[derive(Debug)]
pub struct LocalCluster {
    brokers: Vec<LocalBroker>,
    folder: PathBuf,
    clients: Clients,
    coordinator: LocalCoordinator,
}

#[derive(Debug)]
struct LocalBroker {
    spec: BrokerSpec,
    process: Option<BrokerProcess>,
    /// How the optional ports in `spec` were chosen, until the first start.
    chosen: Option<OptionalPorts>,
}

/// Starts `count` brokers and runs `work`. Then stops them and removes temporary data, even if
/// `work` fails. It must end at a signal.
pub async fn with_cluster<T>(
    count: u16,
    args: &LocalArgs,
    ports: OptionalPorts,
    work: impl AsyncFnOnce(&mut LocalCluster, &mut Signals) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut signals = Signals::catch()?;
    let dir = DataDir::open(args.data.as_deref())?;
    let preparing = LocalCluster::prepare(count, args, ports, dir.path());
    let mut cluster = signals.interruptible(preparing).await?;
    let worked = match signals.interruptible(cluster.start()).await {
        Ok(()) => work(&mut cluster, &mut signals).await,
        Err(failure) => Err(failure),
    };
    tokio::select! {
        () = cluster.stop(args.data.is_none()) => (),
        // Another signal skips the graceful stop. Dropping the cluster kills the brokers, which
        // loses no confirmed message.
        () = signals.next() => (),
    }
    drop(cluster);
    let closed = dir.close().await;
    worked.and_then(|result| closed.map(|()| result))
}

impl LocalCluster {
    /// Starts the coordinator and builds the broker specs, without starting any broker.
    async fn prepare(
        count: u16,
        args: &LocalArgs,
        ports: OptionalPorts,
        dir: &Path,
    ) -> Result<LocalCluster, Failure> {
        let coordinator = LocalCoordinator::start(args.coordinator(), dir).await?;
        let address = coordinator.address();
        let clients = Clients::default();
        let brokers = (0..count).map(|index| {
            let mut spec = spec(index, count, args.base_port, dir, &address)?;
            spec.amqp_listen = ports.amqp.address(index);
            spec.http_listen = ports.http.address(index);
            spec.protocols = ports.protocol_addresses(index);
            spec.clients = Some(clients.clone());
            Ok(LocalBroker { spec, process: None, chosen: Some(ports) })
        });
        let brokers = brokers.collect::<Result<_, Failure>>()?;
        Ok(LocalCluster { brokers, folder: dir.to_owned(), clients, coordinator })
    }

    /// Starts all brokers at once and waits until all are ready.
    async fn start(&mut self) -> Result<(), Failure> {
        let ready =
            futures::future::join_all(self.brokers.iter_mut().map(LocalBroker::start)).await;
        ready.into_iter().collect()
    }

    /// The cluster's data directory.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The client addresses of all brokers, running or not.
    pub fn addresses(&self) -> Vec<String> {
        self.brokers.iter().map(|broker| broker.spec.listen.clone()).collect()
    }

    /// The AMQP addresses of all brokers, running or not.
    pub fn amqp_addresses(&self) -> impl Iterator<Item = &str> {
        self.brokers.iter().filter_map(|broker| broker.spec.amqp_listen.as_deref())
    }

    /// Each broker's parameters, and its process id if it is running.
    pub fn brokers(&self) -> impl Iterator<Item = (&BrokerSpec, Option<u32>)> {
        self.brokers
            .iter()
            .map(|broker| (&broker.spec, broker.process.as_ref().and_then(BrokerProcess::pid)))
    }

    /// The id, process id, client address and admin address of each running broker.
    pub fn running(&self) -> impl Iterator<Item = (u32, u32, &str, &str)> {
        self.brokers.iter().filter_map(|LocalBroker { spec, process, .. }| {
            let pid = process.as_ref()?.pid()?;
            Some((spec.id, pid, spec.listen.as_str(), spec.admin_listen.as_str()))
        })
    }

    fn process(&mut self, id: u32) -> Result<&mut BrokerProcess, Failure> {
        let broker = self.brokers.iter_mut().find(|broker| broker.spec.id == id);
        let process = broker.and_then(|broker| broker.process.as_mut());
        process.ok_or_else(|| Failure::NotDone(format!("broker {id} is not running")))
    }

    /// Kills broker `id` with SIGKILL.
    pub async fn kill(&mut self, id: u32) -> Result<(), Failure> {
        let broker = self.brokers.iter_mut().find(|broker| broker.spec.id == id);
        let Some(mut process) = broker.and_then(|broker| broker.process.take()) else {
            return Err(Failure::NotDone(format!("broker {id} is not running")));
        };
        process
            .kill()
            .await
            .map_err(|error| Failure::NotDone(format!("cannot kill broker {id}: {error}")))
    }

    /// Waits until any broker exits, and returns its id and exit status.
    pub async fn wait_for_any_exit(&mut self) -> (u32, String) {
        let ends = self.brokers.iter_mut().filter_map(|LocalBroker { spec, process, .. }| {
            let process = process.as_mut()?;
            Some(Box::pin(async { (spec.id, process.wait_for_exit().await) }))
        });
        let ends: Vec<_> = ends.collect();
        if ends.is_empty() {
            return std::future::pending().await;
        }
        futures::future::select_all(ends).await.0
    }

    /// Restarts broker `id` with the same directory and ports.
    pub async fn restart(&mut self, id: u32) -> Result<(), Failure> {
        match self.brokers.iter_mut().find(|broker| broker.spec.id == id) {
            Some(broker) => broker.start().await,
            None => Err(Failure::NotDone(format!("there is no broker {id}"))),
        }
    }

    async fn stop(&mut self, is_temporary: bool) {
        let running = self.brokers.iter_mut().filter_map(|broker| broker.process.as_mut());
        futures::future::join_all(running.map(BrokerProcess::stop)).await;
        self.coordinator.stop(is_temporary).await;
    }
}

impl LocalBroker {
    async fn start(&mut self) -> Result<(), Failure> {
        let Some(OptionalPorts { mut amqp, mut http, .. }) = self.chosen.take() else {
            return self.start_process().await;
        };
        loop {
            let started = self.start_process().await;
            let Err(Failure::NotDone(why)) = &started else { return started };
            // Another program took a standard port after it was found free.
            if matches!(amqp, Ports::Standard(_)) && why.contains("listen on --amqp-listen") {
                (amqp, self.spec.amqp_listen) = (Ports::Any, Ports::Any.address(0));
            } else if matches!(http, Ports::Standard(_)) && why.contains("listen on --http-listen")
            {
                (http, self.spec.http_listen) = (Ports::Any, Ports::Any.address(0));
            } else {
                return started;
            }
        }
    }

    async fn start_process(&mut self) -> Result<(), Failure> {
        let process = self.process.insert(BrokerProcess::start(&self.spec)?);
        let ready = process.ready(&self.spec).await?;
        // Remember the bound ports so that a restart reuses them.
        self.spec.listen = ready.clients;
        if let Some(brokers) = ready.brokers {
            self.spec.peer_listen = brokers;
        }
        self.spec.amqp_listen = ready.amqp;
        self.spec.http_listen = ready.http;
        for (protocol, address) in &mut self.spec.protocols {
            let bound =
                ready.protocols.iter().find(|(scheme, _)| *scheme == protocol.scheme(false));
            if let Some((_, bound)) = bound {
                address.clone_from(bound);
            }
        }
        if let Some(admin) = ready.admin {
            self.spec.admin_listen = admin;
        }
        Ok(())
    }
}

/// Builds the spec of broker `index` out of `count`. Ports are counted from `base`, or picked by
/// the OS.
fn spec(
    index: u16,
    count: u16,
    base: Option<u16>,
    dir: &Path,
    coordinator: &CoordinatorAddress,
) -> Result<BrokerSpec, Failure> {
    let port = |block: u16| match base {
        Some(base) if base > 0 => base.checked_add(block * count + index).ok_or_else(|| {
            Failure::usage(format!(
                "--base-port {base} is too high for a range of {} ports",
                3 * count
            ))
        }),
        _ => Ok(0),
    };
    let id = u32::from(index) + 1;
    Ok(BrokerSpec {
        id,
        listen: format!("127.0.0.1:{}", port(0)?),
        peer_listen: format!("127.0.0.1:{}", port(1)?),
        admin_listen: format!("127.0.0.1:{}", port(2)?),
        amqp_listen: None,
        http_listen: None,
        protocols: Vec::new(),
        data: dir.join(format!("broker-{id}")),
        log: dir.join(format!("broker-{id}.log")),
        coordinator: coordinator.clone(),
        session_timeout: SESSION_TIMEOUT,
        clients: None,
    })
}
