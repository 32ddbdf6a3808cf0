//! The dead-letter router: routes dead letters by the catalog's bindings and queues transfers for
//! the forwarder.

use std::sync::Arc;

use bellwether_protocol::headers::Headers;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::Message;
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::publish::{LeaderLookup, Leadership, PeerPort, ShardPort};
use bellwether_shard::shard::dead_letter_port::{
    DeadLetterPort, DeadLetterRoute, DeadMessages, MessageSize, SourceQueue, SourceStatus,
    TransferRequest,
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::departure::Departure;
use super::forwarder::Forwarder;
use super::rooms::Rooms;
use super::x_death::{headers, is_cycle};
use crate::metadata::Catalog;
use crate::relay::Relay;

/// Maximum requests waiting for the forwarder. Backlogs may fill only half of the mailbox.
const MAILBOX_TRANSFERS_MAX: usize = 256;

/// The production implementation of `DeadLetterPort`.
pub struct DeadLetterRouter {
    catalog: Catalog,
    mailbox: mpsc::Sender<TransferRequest>,
    rooms: Rooms,
}

impl DeadLetterRouter {
    /// Creates the router and spawns its forwarder.
    pub fn start(
        catalog: Catalog,
        shards: Arc<dyn ShardPort>,
        peers: Arc<dyn PeerPort>,
        relay: Relay,
        tracker: &TaskTracker,
        stop: CancellationToken,
    ) -> Arc<DeadLetterRouter> {
        let (mailbox, letters) = mpsc::channel(MAILBOX_TRANSFERS_MAX);
        let rooms = Rooms::new(catalog.clone(), relay, shards.clone());
        let forwarder = Forwarder::new(catalog.clone(), shards, peers);
        tracker.spawn(forwarder.run(letters, stop));
        Arc::new(DeadLetterRouter { catalog, mailbox, rooms })
    }
}

impl DeadLetterPort for DeadLetterRouter {
    fn routing_version(&self) -> u64 {
        // Nothing is dropped while the catalog is out of touch with the coordinator, which does not
        // change the catalog's routing version.
        let routes = self.catalog.routing_version() + self.catalog.subscriptions_version();
        routes * 2 + u64::from(self.catalog.is_up_to_date())
    }

    fn routes(&self, sender: &SourceQueue, dead: &DeadMessages) -> Vec<(u32, DeadLetterRoute)> {
        route(&self.catalog, sender, dead)
    }

    fn submit(&self, letters: TransferRequest) -> bool {
        let fits = letters.backlog.is_none() || self.mailbox.capacity() > MAILBOX_TRANSFERS_MAX / 2;
        fits && self.mailbox.try_send(letters).is_ok()
    }

    fn limited_among(&self, targets: &[QueueId]) -> Vec<QueueId> {
        targets.iter().copied().filter(|target| self.rooms.is_limited(*target)).collect()
    }

    fn full_among(
        &self,
        targets: &[QueueId],
        next: MessageSize,
        now_ms: u64,
    ) -> Option<Vec<QueueId>> {
        self.rooms.full_among(targets, next, now_ms)
    }

    fn take_room(&self, targets: &[QueueId], messages: &[Message], now_ms: u64) -> usize {
        self.rooms.take(targets, messages, now_ms)
    }

    fn is_deleting_host(&self, host: &VirtualHost) -> bool {
        self.catalog.is_deleting_virtual_host(host)
    }

    fn source_status(&self, source: QueueId) -> SourceStatus {
        // Read first, because a full read that ends in between may add the queue.
        let is_up_to_date = self.catalog.is_up_to_date();
        if self.catalog.leader(source) != Leadership::Deleted {
            SourceStatus::Exists
        } else if self.catalog.knows_deleted(source) {
            SourceStatus::Deleted
        } else if is_up_to_date {
            SourceStatus::Missing
        } else {
            SourceStatus::Unknown
        }
    }
}

/// Routes dead letters, as consecutive runs of `(count, route)`.
pub(super) fn route(
    catalog: &Catalog,
    sender: &SourceQueue,
    dead: &DeadMessages,
) -> Vec<(u32, DeadLetterRoute)> {
    if let Some(address) = &dead.step {
        return super::steps::route(catalog, &sender.virtual_host, address, &dead.messages);
    }
    let departure = Departure::new(sender, dead);
    let letters = dead.messages.iter().map(|message| departure.for_routing(headers(&message)));
    let letters: Vec<_> = letters.collect();
    let goes_round = |headers: &Headers, name: &str| {
        !sender.is_delay_queue
            && is_cycle(headers, dead.from_dead_lettering, sender.name.as_str(), dead.reason, name)
    };
    let ways = catalog.route_dead_letters(sender, &letters, goes_round);
    let mut runs: Vec<(u32, DeadLetterRoute)> = Vec::new();
    for way in ways {
        match runs.last_mut() {
            Some((count, same)) if *same == way => *count += 1,
            _ => runs.push((1, way)),
        }
    }
    runs
}
