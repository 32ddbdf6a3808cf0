//! Bellwether over AMQP: the same cluster as for the native client, and the same client as for
//! RabbitMQ. As there, a client of one queue connects to that queue's leader.

use anyhow::Result;
use bellwether_bench::amqp;
use bellwether_bench::churn::Servers;
use bellwether_bench::system::{self, Launch, Queue};
use bellwether_bench::workload::{Exchange, Workload};
use bellwether_client::admin::{Component, Parameter};
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::broker::Broker;
use bellwether_integration_tests::cluster::Cluster;

pub struct BellwetherAmqp {
    cluster: Cluster,
    pub servers: Servers,
    /// The brokers and the ZooKeeper servers.
    processes: Vec<u32>,
}

impl BellwetherAmqp {
    pub async fn add_shovel(&self, name: &str, definition: String) -> Result<()> {
        let parameter = Parameter::new(Component::Shovel, name.parse()?, definition);
        self.cluster.driver().await?.client().put_parameter(parameter).await?;
        Ok(())
    }

    async fn leader_of(&self, queue: &Queue) -> Result<&Endpoint> {
        let leader = self.cluster.leader_of(&queue.name).await?;
        Ok(&self.servers.endpoints[leader as usize - 1])
    }
}

impl system::Cluster for BellwetherAmqp {
    type Producer = amqp::Producer;
    type Consumer = amqp::Consumer;

    async fn start(launch: Launch<'_>) -> Result<BellwetherAmqp> {
        let mut cluster = Cluster::start_with(launch.setup().with_amqp()).await?;
        let servers = Servers::of(&mut cluster)?;
        let ensemble = cluster.ensemble().whereabouts()?;
        let ensemble = ensemble.iter().map(|server| server.process_id);
        let processes = ensemble.chain(servers.processes.iter().copied()).collect();
        Ok(BellwetherAmqp { cluster, servers, processes })
    }

    fn version(&self) -> String {
        format!("Bellwether {}, AMQP 0-9-1", env!("CARGO_PKG_VERSION"))
    }

    fn processes(&self) -> &[u32] {
        &self.processes
    }

    fn brokers(&self) -> &[Broker] {
        self.cluster.all_brokers()
    }

    fn amqp_endpoints(&self) -> &[Endpoint] {
        &self.servers.endpoints
    }

    async fn declare(&self, queue: &Queue) -> Result<()> {
        let endpoint = &self.servers.endpoints[queue.number % 3];
        amqp::declare(endpoint, &queue.name, queue.queue_type(amqp::QUORUM)).await
    }

    async fn delete(&self, queue: &Queue) -> Result<()> {
        amqp::delete(&self.servers.endpoints[queue.number % 3], &queue.name).await
    }

    async fn bind(&self, queue: &Queue, exchange: Exchange, keys: &[String]) -> Result<()> {
        amqp::bind(&self.servers.endpoints[0], &queue.name, exchange, keys).await
    }

    async fn producer(
        &self,
        number: usize,
        queues: &[Queue],
        workload: &Workload,
    ) -> Result<amqp::Producer> {
        let endpoint = match queues {
            [queue] => self.leader_of(queue).await?,
            _ => &self.servers.endpoints[system::home(number, queues)],
        };
        amqp::Producer::open(endpoint, queues, workload).await
    }

    async fn consumer(&self, queue: &Queue, prefetch: Option<u32>) -> Result<amqp::Consumer> {
        amqp::Consumer::open(self.leader_of(queue).await?, queue, prefetch).await
    }
}
