//! What the engine may use of this broker on behalf of one link.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bellwether_amqp::Table;
use bellwether_cluster::metadata::{Declarations, ParameterChange};
use bellwether_coordinator::records::ShovelProgress;
use bellwether_protocol::client::Component;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::telemetry::metrics::Metrics;
use bellwether_shovel::{
    Bookmark, Host, LocalExchange, Progress, Socket, StoreError, WINDOW_BYTES_MAX,
};

use crate::amqp;
use crate::amqp::listener::InternalPort;

/// The share of the memory limit that a broker's links divide for their unconfirmed messages.
const MEMORY_PERCENT: u64 = 10;

/// What all links of a broker share.
pub struct Context {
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
    /// The name and revision of the link's parameter.
    pub name: String,
    pub revision: u64,
    /// A random id, which tells this runner from the link's others.
    pub runner: AtomicU64,
}

impl LinkHost {
    async fn change_progress(&self, change: ParameterChange) -> Result<(), StoreError> {
        let declarations = &self.context.declarations;
        let key = (Component::Shovel, self.name.as_str());
        let dry_run = false;
        // The link moves nothing while it waits for the answer.
        if !declarations.catalog().is_connected() {
            return Err(StoreError::Unavailable("the coordinator is unreachable".to_owned()));
        }
        match declarations.change_parameter(&self.virtual_host, key, change, dry_run).await {
            Ok(_) => Ok(()),
            Err(error) if error.code == ErrorCode::Stale => Err(StoreError::Superseded),
            Err(error) => Err(StoreError::Unavailable(error.message)),
        }
    }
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

    async fn claim_progress(&self) -> Result<Progress, StoreError> {
        // Each claim has a new id, so that an earlier claim in a lagging cache cannot pass for it.
        let runner = self.runner.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        self.change_progress(ParameterChange::Claim { revision: self.revision, runner }).await?;
        let record = self.context.declarations.catalog().parameters(&self.virtual_host);
        let mut all = record.parameters.iter().filter_map(|it| it.progress);
        let own = all.find(|it| it.runner == Some(runner)).ok_or(StoreError::Superseded)?;
        Ok(Progress { remaining: own.remaining, bookmark: bookmark_of(own) })
    }

    fn bookmark(&self) -> Option<Bookmark> {
        let record = self.context.declarations.catalog().parameters(&self.virtual_host);
        let own = record.parameters.iter().find(|stored| stored.revision == self.revision)?;
        bookmark_of(own.progress?)
    }

    async fn store_progress(&self, progress: Progress) -> Result<(), StoreError> {
        let Progress { remaining, bookmark } = progress;
        let (stream_offset, stream_checksum) = bookmark.map(|it| (it.next, it.checksum)).unzip();
        let runner = Some(self.runner.load(Ordering::Relaxed));
        let progress = ShovelProgress { runner, remaining, stream_offset, stream_checksum };
        self.change_progress(ParameterChange::Advance(progress)).await
    }

    fn window_bytes(&self) -> usize {
        let limit = self.context.metrics.memory.total_limit().unwrap_or(u64::MAX);
        let for_all_links = limit / 100 * MEMORY_PERCENT;
        let links = self.context.links.load(Ordering::Relaxed).max(1);
        let share = for_all_links / links;
        usize::try_from(share).unwrap_or(usize::MAX).min(WINDOW_BYTES_MAX)
    }
}

fn bookmark_of(progress: ShovelProgress) -> Option<Bookmark> {
    Some(Bookmark {
        next: progress.stream_offset?,
        checksum: progress.stream_checksum.unwrap_or(0),
    })
}
