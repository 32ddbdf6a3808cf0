//! What the engine may use of this broker on behalf of one link.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bellwether_amqp::Table;
use bellwether_link::{Host, LocalExchange, Socket, WINDOW_BYTES_MAX};
use bellwether_protocol::names::VirtualHost;

use crate::amqp;
use crate::amqp::listener::InternalPort;
use crate::metadata::Declarations;
use crate::telemetry::metrics::Metrics;

/// The share of the memory limit that a broker's links divide for their unconfirmed messages.
const MEMORY_PERCENT: u64 = 10;

/// What all links of a broker share.
pub(crate) struct Context {
    pub(super) declarations: Declarations,
    pub(super) metrics: Arc<Metrics>,
    port: InternalPort,
    /// The number of links on this broker.
    pub(super) links: AtomicU64,
}

impl Context {
    pub fn new(declarations: Declarations, metrics: Arc<Metrics>, port: InternalPort) -> Context {
        Context { declarations, metrics, port, links: AtomicU64::new(0) }
    }
}

pub(super) struct LinkHost {
    pub context: Arc<Context>,
    pub virtual_host: VirtualHost,
    pub owner: Option<String>,
}

#[async_trait]
impl Host for LinkHost {
    async fn connect(&self) -> Result<Box<dyn Socket>, String> {
        Ok(Box::new(self.context.port.connect(self.owner.as_deref())?))
    }

    fn cluster_name(&self) -> String {
        format!("bellwether-{}", self.context.declarations.catalog().cluster())
    }

    fn may_dial(&self, host: &str, port: u16) -> Result<(), String> {
        self.context.declarations.catalog().broker_config().link_hosts.check(host, port)
    }

    fn exchange(&self, name: &str) -> Option<LocalExchange> {
        amqp::local_exchange(self.context.declarations.catalog(), &self.virtual_host, name)
    }

    fn queue_arguments(&self, name: &str) -> Option<Table> {
        amqp::queue_arguments(self.context.declarations.catalog(), &self.virtual_host, name)
    }

    fn window_bytes(&self) -> usize {
        let limit = self.context.metrics.memory.total_limit().unwrap_or(u64::MAX);
        let share =
            limit / 100 * MEMORY_PERCENT / self.context.links.load(Ordering::Relaxed).max(1);
        usize::try_from(share).unwrap_or(usize::MAX).min(WINDOW_BYTES_MAX)
    }
}
