//! RabbitMQ: three nodes clustered from a static list, with quorum or classic queues.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_integration_tests::amqp::{Connection, Endpoint};
use bellwether_integration_tests::certificates::Certificates;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::network::{Network, Station};
use bellwether_integration_tests::ports::Port;
use bellwether_integration_tests::preload::{detour, under};
use bellwether_integration_tests::process::Process;
use tempfile::TempDir;

use crate::amqp;
use crate::churn::Servers;
use crate::system::{self, Launch, Queue, System};
use crate::workload::{Exchange, Workload};

/// Nodes take ten seconds to start and form a cluster, and longer on a busy machine.
const READY_WITHIN: Duration = Duration::from_mins(3);

/// The running nodes.
pub struct RabbitMq {
    pub servers: Servers,
    pub version: String,
    queue_type: &'static str,
    // Dropped last, in this order.
    running: Vec<Process>,
    nodes: Vec<Node>,
    installation: Installation,
    _network: Option<Network>,
    _dir: TempDir,
}

struct Node {
    name: String,
    client: Port,
    peers: Port,
    /// The port of MQTT or the stream protocol.
    plugin: Port,
}

/// The locations of the package's programs and of this cluster's files.
struct Installation {
    /// The server's scripts.
    programs: PathBuf,
    /// The `PATH`, in which an Erlang bundled with the server comes first.
    path: OsString,
    dir: PathBuf,
    /// The port of this cluster's own Erlang port mapper (epmd).
    epmd_port: Port,
}

impl system::Cluster for RabbitMq {
    type Producer = amqp::Producer;
    type Consumer = amqp::Consumer;

    async fn start(launch: Launch<'_>) -> Result<RabbitMq> {
        RabbitMq::start_with(launch, "").await
    }

    fn version(&self) -> String {
        format!("RabbitMQ {}, {} queues, default settings", self.version, self.queue_type)
    }

    fn processes(&self) -> &[u32] {
        &self.servers.processes
    }

    fn amqp_endpoints(&self) -> &[Endpoint] {
        &self.servers.endpoints
    }

    async fn declare(&self, queue: &Queue) -> Result<()> {
        amqp::declare(self.leader_of(queue), &queue.name, queue.queue_type(self.queue_type)).await
    }

    async fn delete(&self, queue: &Queue) -> Result<()> {
        amqp::delete(self.leader_of(queue), &queue.name).await
    }

    async fn bind(&self, queue: &Queue, exchange: Exchange, keys: &[String]) -> Result<()> {
        // The producer's node, because other nodes may apply a binding after it is confirmed.
        amqp::bind(&self.servers.endpoints[0], &queue.name, exchange, keys).await
    }

    async fn producer(
        &self,
        number: usize,
        queues: &[Queue],
        workload: &Workload,
    ) -> Result<amqp::Producer> {
        let endpoint = &self.servers.endpoints[system::home(number, queues)];
        amqp::Producer::open(endpoint, queues, workload).await
    }

    async fn consumer(&self, queue: &Queue, prefetch: Option<u32>) -> Result<amqp::Consumer> {
        amqp::Consumer::open(self.leader_of(queue), queue, prefetch).await
    }
}

impl RabbitMq {
    /// Starts the nodes with these plug-ins, separated by commas.
    pub async fn start_with(launch: Launch<'_>, plugins: &str) -> Result<RabbitMq> {
        RabbitMq::start_nodes(launch, plugins, "").await
    }

    /// Starts the nodes with MQTT ports. `prefetch` limits a subscriber's unacknowledged messages.
    pub async fn start_with_mqtt(launch: Launch<'_>, prefetch: u16) -> Result<RabbitMq> {
        let settings = format!(
            "mqtt.listeners.tcp.1 = $(PLUGIN_ADDRESS)\nmqtt.prefetch = {prefetch}\n\
             mqtt.tcp_listen_options.backlog = 4096\nmqtt.tcp_listen_options.nodelay = true\n"
        );
        RabbitMq::start_nodes(launch, "rabbitmq_mqtt", &settings).await
    }

    /// Starts the nodes with ports for the stream protocol, which use TLS if `tls` is set.
    pub async fn start_with_streams(
        launch: Launch<'_>,
        tls: Option<&Certificates>,
    ) -> Result<RabbitMq> {
        let settings = match tls {
            None => "stream.listeners.tcp.1 = $(PLUGIN_ADDRESS)\n".to_owned(),
            Some(certificates) => format!(
                "stream.listeners.tcp = none\nstream.listeners.ssl.1 = $(PLUGIN_ADDRESS)\n\
                 ssl_options.certfile = {}\nssl_options.keyfile = {}\n\
                 ssl_options.verify = verify_none\nssl_options.fail_if_no_peer_cert = false\n",
                certificates.path("broker-1.crt").display(),
                certificates.path("broker-1.key").display(),
            ),
        };
        RabbitMq::start_nodes(launch, "rabbitmq_stream", &settings).await
    }

    pub fn plugin_endpoints(&self) -> Vec<Endpoint> {
        let of = |node: &Node| Endpoint { address: node.plugin.address(), ..node.endpoint() };
        self.nodes.iter().map(of).collect()
    }

    /// Sends SIGKILL to the node at `index`.
    pub fn kill(&mut self, index: usize) -> Result<()> {
        // The port mapper comes first.
        self.running[1 + index].kill()
    }

    async fn start_nodes(
        Launch { system, programs, round_trip, .. }: Launch<'_>,
        plugins: &str,
        settings: &str,
    ) -> Result<RabbitMq> {
        let dir = tempfile::Builder::new().prefix("bellwether-bench-rabbitmq-").tempdir()?;
        let installation = Installation::of(&programs.join("rabbitmq"), dir.path())?;
        let node = |number| {
            let name = format!("bench{number}@localhost");
            anyhow::Ok(Node {
                name,
                client: Port::take()?,
                peers: Port::take()?,
                plugin: Port::take()?,
            })
        };
        let nodes = (1..=3).map(node).collect::<Result<Vec<_>>>()?;
        let mut running = vec![installation.start_epmd()?];
        installation.configure(&nodes, plugins, settings)?;
        let network = round_trip.map(|time| link(&nodes, dir.path(), time)).transpose()?;
        for (id, node) in (1..).zip(&nodes) {
            let detours =
                network.as_ref().map(|_| Network::detours(dir.path(), Station::Broker(id)));
            running.push(installation.start(node, detours.as_deref())?);
        }
        let processes = running.iter().map(Process::id).collect();
        installation.wait_for(&nodes).await.with_context(|| running[1].tail())?;
        for (node, process) in nodes.iter().zip(&running[1..]) {
            node.wait_for_listener().await.with_context(|| process.tail())?;
        }
        let version =
            installation.run_tool(&nodes[0], "rabbitmq-diagnostics", &["server_version"]).await?;
        let servers = Servers { endpoints: nodes.iter().map(Node::endpoint).collect(), processes };
        let queue_type = if system == System::RabbitMqClassic { "classic" } else { amqp::QUORUM };
        Ok(RabbitMq {
            servers,
            version,
            queue_type,
            running,
            nodes,
            installation,
            _network: network,
            _dir: dir,
        })
    }

    pub async fn add_shovel(&self, name: &str, definition: String) -> Result<()> {
        let arguments = ["set_parameter", "shovel", name, &definition];
        self.installation.run_tool(&self.nodes[0], "rabbitmqctl", &arguments).await.map(drop)
    }

    /// The node that declares a queue, and therefore leads it.
    fn leader_of(&self, queue: &Queue) -> &Endpoint {
        &self.servers.endpoints[queue.number % 3]
    }
}

/// Links the nodes through proxies that add `round_trip`.
fn link(nodes: &[Node], dir: &Path, round_trip: Duration) -> Result<Network> {
    let mut network = Network::new(dir);
    for (id, node) in (1..).zip(nodes) {
        network.join(Station::Broker(id), node.peers.number())?;
    }
    network.change_all(|lane| lane.distance = round_trip / 2);
    Ok(network)
}

impl Installation {
    fn of(package: &Path, dir: &Path) -> Result<Installation> {
        let programs = package.join("programs").canonicalize();
        let programs = programs.context("RabbitMQ is not installed: run bench/compare.sh")?;
        let path = std::env::var_os("PATH").unwrap_or_default();
        let path = [package.join("bin")].into_iter().chain(std::env::split_paths(&path));
        let path = std::env::join_paths(path)?;
        Ok(Installation { programs, path, dir: dir.to_owned(), epmd_port: Port::take()? })
    }

    fn start_epmd(&self) -> Result<Process> {
        let port = self.epmd_port.number().to_string();
        let mut command = Command::new("epmd");
        command.env("PATH", &self.path).args(["-port", &port, "-address", "127.0.0.1"]);
        Process::start("Erlang's port mapper", &command, &self.dir.join("epmd.log"))
    }

    /// Writes the files that all nodes share: the node list, the plugin list and the Erlang
    /// cookie.
    fn configure(&self, nodes: &[Node], plugins: &str, settings: &str) -> Result<()> {
        use std::os::unix::fs::PermissionsExt;
        let mut config = "cluster_formation.peer_discovery_backend = classic_config\n\
                          log.console = true\nlog.console.level = warning\nlog.file = false\n"
            .to_owned();
        for (number, node) in nodes.iter().enumerate() {
            let number = number + 1;
            config += &format!("cluster_formation.classic_config.nodes.{number} = {}\n", node.name);
        }
        std::fs::write(self.dir.join("rabbitmq.conf"), config + settings)?;
        std::fs::write(self.dir.join("plugins"), format!("[{plugins}].\n"))?;
        let secret = self.dir.join(".erlang.cookie");
        std::fs::write(&secret, format!("{:016x}", rand::random::<u64>()))?;
        Ok(std::fs::set_permissions(secret, std::fs::Permissions::from_mode(0o400))?)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command
            .env("PATH", &self.path)
            .env("HOME", &self.dir)
            .env("ERL_EPMD_PORT", self.epmd_port.number().to_string())
            // Ignore the settings of any RabbitMQ installed on this machine.
            .env("RABBITMQ_CONF_ENV_FILE", "/dev/null");
        command
    }

    fn start(&self, node: &Node, detours: Option<&Path>) -> Result<Process> {
        let data = self.dir.join(&node.name);
        std::fs::create_dir(&data)?;
        let mut command = self.command("rabbitmq-server");
        command
            // Makes the script exec the node. A child process would outlive the script.
            .env("RABBITMQ_ALLOW_INPUT", "1")
            .args(["-noinput", "-start_epmd", "false"])
            .env("RABBITMQ_NODENAME", &node.name)
            .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_NODE_PORT", node.client.number().to_string())
            .env("RABBITMQ_DIST_PORT", node.peers.number().to_string())
            .env("PLUGIN_ADDRESS", node.plugin.address())
            .env("RABBITMQ_MNESIA_BASE", &data)
            .env("RABBITMQ_LOG_BASE", &data)
            .env("RABBITMQ_GENERATED_CONFIG_DIR", data.join("config"))
            .env("RABBITMQ_CONFIG_FILE", self.dir.join("rabbitmq.conf"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", self.dir.join("plugins"));
        if let Some(detours) = detours {
            command.envs(under(vec![detour(detours)?]));
        }
        let log = self.dir.join(format!("{}.log", node.name));
        Process::start(&node.name, &command, &log)
    }

    /// Waits until the first node reports that all nodes have joined.
    async fn wait_for(&self, nodes: &[Node]) -> Result<()> {
        eventually("three RabbitMQ nodes", READY_WITHIN, async || {
            self.run_tool(&nodes[0], "rabbitmqctl", &["await_online_nodes", "3"]).await
        })
        .await?;
        Ok(())
    }

    /// Runs one of the package's CLI tools against a node and returns its output.
    async fn run_tool(&self, node: &Node, tool: &str, arguments: &[&str]) -> Result<String> {
        let mut command = self.command(tool);
        command.args(["--node", &node.name, "--quiet"]).args(arguments);
        let output = tokio::process::Command::from(command).kill_on_drop(true).output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

impl Node {
    /// A node reports itself online before it accepts clients, especially on a busy machine.
    async fn wait_for_listener(&self) -> Result<()> {
        let what = format!("{} to listen", self.name);
        eventually(&what, READY_WITHIN, async || {
            Connection::open(&self.endpoint()).await?.close().await
        })
        .await
    }

    fn endpoint(&self) -> Endpoint {
        Endpoint::new(&self.client.address(), "guest", "guest")
    }
}
