//! Declarations: requests that write to the coordinator, such as declaring or deleting a queue,
//! exchange, binding, policy or user, and the checks that they must pass. Operators' writes (drains
//! and unclean elections) and the upkeep of tombstones are here too.

mod arguments;
mod auto_delete;
mod bind_batch;
mod bind_locks;
mod binding_ends;
mod binding_pages;
pub(super) mod bindings;
mod blank_names;
mod cas_batch;
mod create;
mod deferred_create;
mod deferred_delete;
mod delay_queues;
mod delete;
mod drain;
mod dry_run;
mod empty_hosts;
mod ephemeral;
mod ephemeral_space;
pub(super) mod exchanges;
mod old_passwords;
pub(super) mod parameters;
mod pause;
mod placement;
pub(super) mod policies;
mod policy_batch;
mod queue_limits;
mod queue_state;
pub(super) mod queues;
mod quotas;
mod reassign;
mod recover;
pub(super) mod redeclare;
mod salvage;
mod scram_keys;
mod set_aside;
mod settings;
mod sparkplug;
mod streams;
mod tenant_limits;
mod tombstone_ack;
pub(super) mod tombstones;
mod unclean_election;
pub(super) mod update;
mod upgrade;
mod users;
pub(super) mod virtual_host_deletion;
mod virtual_hosts;
pub(super) mod writes;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use arc_swap::ArcSwap;
use bellwether_config::BrokerConfig;
use bellwether_coordinator::coordinator::{Document, Path};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_shard::publish::{PeerPort, ShardPort};
use bellwether_telemetry::metrics::Counter;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::writes::Writer;
use crate::cache::own_deletes::OwnDeletes;
use crate::cache::{Catalog, CatalogConfig};
use crate::session::IncarnationSession;

/// Handle for changing the cluster's metadata. It checks a change against its [`Catalog`], writes
/// it to the coordinator and loads the result into that catalog. Clones share their state.
#[derive(Clone)]
pub struct Declarations {
    catalog: Catalog,
    writer: Writer,
    state: Arc<WriteState>,
}

/// What this broker's writes share besides the cache.
#[derive(Default)]
struct WriteState {
    declarations_in_flight: quotas::DeclarationsInFlight,
    refused_by_quota: Counter,
    placements_in_flight: placement::PlacementsInFlight,
    bind_locks: bind_locks::BindLocks,
    bind_batches: bind_batch::BindBatches,
    deferred_creates: deferred_create::DeferredCreates,
    deferred_deletes: deferred_delete::DeferredDeletes,
    ephemeral_deletes: ephemeral::EphemeralDeletes,
    /// The path bytes of the ephemeral queues that this broker is creating.
    ephemeral_bytes_in_flight: Arc<AtomicUsize>,
    cas_batcher: Arc<cas_batch::CasBatcher>,
    tombstones: tombstone_ack::TombstoneAcks,
    /// The brokers that the controller last found short of disk space.
    short_of_space: ArcSwap<Vec<BrokerId>>,
}

impl Declarations {
    /// Creates the handle, its catalog and a future that the caller must run. Until `shutdown`, the
    /// future keeps the cache current, acknowledges tombstones and stores SCRAM keys.
    pub fn new(
        config: CatalogConfig,
        settings: watch::Receiver<Arc<BrokerConfig>>,
        incarnations: watch::Receiver<Option<IncarnationSession>>,
        shards: Arc<dyn ShardPort>,
        peers: Arc<dyn PeerPort>,
        shutdown: CancellationToken,
    ) -> (Declarations, impl Future<Output = ()> + Send + use<>) {
        let state = Arc::new(WriteState::default());
        let deletes = Arc::clone(&state) as Arc<dyn OwnDeletes>;
        let (verified, passwords) = mpsc::channel(scram_keys::WAITING_MAX);
        let (catalog, watcher) =
            Catalog::new(config, settings, incarnations, shards, peers, deletes, verified);
        let writer = Writer::new(catalog.clone());
        let declarations = Declarations { catalog, writer, state };
        let keys = scram_keys::run(declarations.clone(), passwords);
        let expiries = old_passwords::run(declarations.clone());
        let Declarations { catalog, state, .. } = declarations.clone();
        let run = async move {
            tokio::select! {
                () = watcher => {}
                () = expiries => {}
                () = tombstone_ack::run(&catalog, &state.tombstones) => {}
                () = keys => {}
                () = shutdown.cancelled() => {}
            }
        };
        (declarations, run)
    }

    /// The cache that these declarations write through.
    #[must_use]
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }
}

impl OwnDeletes for WriteState {
    fn is_deleting_ephemeral(&self, id: QueueId) -> bool {
        self.ephemeral_deletes.contains(id)
    }

    fn is_deferred(&self, id: QueueId) -> bool {
        self.deferred_deletes.contains(id)
    }

    fn hide_deferred(&self, paths: &[Path], documents: &mut [Option<Document>]) {
        self.deferred_deletes.hide(paths, documents);
    }

    fn shards_notified(&self, deleted: &HashSet<QueueId>) {
        self.tombstones.told(deleted);
    }
}
