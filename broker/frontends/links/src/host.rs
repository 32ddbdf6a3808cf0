//! What the engine may use of this broker on behalf of one link.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bellwether_cluster::metadata::{Catalog, Declarations, ParameterChange};
use bellwether_coordinator::records::ShovelProgress;
use bellwether_protocol::client::Component;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::names::VirtualHost;
use bellwether_shovel::{
    Bookmark, Host, LocalExchange, Progress, QueueEnd, Socket, StoreError, Uri,
};
use bellwether_telemetry::metrics::Metrics;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::memory::{Account, Budget};
use bellwether_frontends_amqp as amqp;
use bellwether_frontends_amqp::listener::InternalPort;

/// What all links of a broker share.
pub struct Context {
    pub(super) declarations: Declarations,
    pub(super) metrics: Arc<Metrics>,
    port: InternalPort,
    pub(super) memory: Arc<Budget>,
}

impl Context {
    pub fn new(declarations: Declarations, metrics: Arc<Metrics>, port: InternalPort) -> Context {
        let memory = Budget::new(Arc::clone(&metrics));
        Context { declarations, metrics, port, memory }
    }
}

/// This cluster's name in the identities of its links.
pub(super) fn cluster_name(catalog: &Catalog) -> String {
    format!("bellwether-{}", catalog.cluster())
}

pub(super) struct LinkHost {
    pub context: Arc<Context>,
    pub virtual_host: VirtualHost,
    pub owner: Option<String>,
    pub is_confined: bool,
    pub memory: Mutex<Account>,
    /// The name and revision of the link's parameter.
    pub name: String,
    pub revision: u64,
    /// A random id, which tells this runner from the link's others.
    pub runner: AtomicU64,
}

impl LinkHost {
    /// The stored user whose permissions apply at a local end. `None` has full access, in the one
    /// virtual host that the connection opens.
    fn user_for<'a>(&'a self, uri: &'a Uri) -> Result<Option<&'a str>, String> {
        if !self.is_confined {
            return Ok(self.owner.as_deref());
        }
        let is_own_host = uri.virtual_host().is_none_or(|name| name == self.virtual_host.as_str());
        if uri.local_user().is_none() && !is_own_host {
            return Err(format!(
                "an imported link has no rights in the virtual host of {uri}; name a user in that \
                 URI, or define the link again as a user with permissions there"
            ));
        }
        Ok(uri.local_user())
    }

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

impl Host for LinkHost {
    fn connect<'a>(&'a self, uri: &'a Uri) -> BoxFuture<'a, Result<Box<dyn Socket>, String>> {
        Box::pin(async move {
            let socket = self.context.port.connect(self.user_for(uri)?, self.is_confined)?;
            Ok(Box::new(socket) as Box<dyn Socket>)
        })
    }

    fn cluster_name(&self) -> String {
        cluster_name(self.context.declarations.catalog())
    }

    fn may_dial(&self, host: &str, port: u16) -> Result<(), String> {
        self.context.declarations.catalog().broker_config().link_hosts.check(host, port)
    }

    fn exchange(&self, name: &str) -> Option<LocalExchange> {
        amqp::local_exchange(self.context.declarations.catalog(), &self.virtual_host, name)
    }

    fn queue(&self, name: &str) -> Option<QueueEnd> {
        amqp::local_queue(self.context.declarations.catalog(), &self.virtual_host, name)
    }

    fn claim_progress(&self) -> BoxFuture<'_, Result<Progress, StoreError>> {
        Box::pin(async move {
            // Each claim has a new id, so that an earlier claim in a lagging cache cannot pass for it.
            let runner = self.runner.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
            self.change_progress(ParameterChange::Claim { revision: self.revision, runner })
                .await?;
            let record = self.context.declarations.catalog().parameters(&self.virtual_host);
            let mut all = record.parameters.iter().filter_map(|it| it.progress);
            let own = all.find(|it| it.runner == Some(runner)).ok_or(StoreError::Superseded)?;
            Ok(Progress { remaining: own.remaining, bookmark: bookmark_of(own) })
        })
    }

    fn bookmark(&self) -> Option<Bookmark> {
        let record = self.context.declarations.catalog().parameters(&self.virtual_host);
        let own = record.parameters.iter().find(|stored| stored.revision == self.revision)?;
        bookmark_of(own.progress?)
    }

    fn store_progress(&self, progress: Progress) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            let Progress { remaining, bookmark } = progress;
            let (stream_offset, stream_checksum) =
                bookmark.map(|it| (it.next, it.checksum)).unzip();
            let runner = Some(self.runner.load(Ordering::Relaxed));
            let progress = ShovelProgress { runner, remaining, stream_offset, stream_checksum };
            self.change_progress(ParameterChange::Advance(progress)).await
        })
    }

    fn share_bytes(&self) -> usize {
        self.context.memory.share_bytes() as usize
    }

    fn reserve(&self, bytes: usize) -> bool {
        self.memory.lock().reserve(bytes as u64)
    }

    fn set_used_bytes(&self, bytes: usize) {
        self.memory.lock().used.set(bytes as u64);
    }
}

fn bookmark_of(progress: ShovelProgress) -> Option<Bookmark> {
    Some(Bookmark {
        next: progress.stream_offset?,
        checksum: progress.stream_checksum.unwrap_or(0),
    })
}
