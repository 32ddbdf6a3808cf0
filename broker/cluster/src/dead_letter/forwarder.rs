//! The dead-letter forwarder: a task that publishes transferred messages to the leaders of their
//! target queues, and reports the results to their source queues.

use std::future::pending;
use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_routing::Targets;
use bellwether_shard::publish::{Dispatch, PeerPort, RunLimit, ShardPort};
use bellwether_shard::shard::dead_letter_port::TransferRequest;
use bellwether_shard::shard::input::{PublishOrigin, ShardInput};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use super::moved::MoveTarget;
use super::transfers::{TargetLookup, Transfers};
use crate::metadata::Catalog;

/// Publish outcomes reported by the target queues' leaders.
#[derive(Default)]
struct OutcomeInbox {
    outcomes: Mutex<Vec<(u64, Result<(), ErrorBody>)>>,
    arrived: Notify,
}

impl PublishOrigin for OutcomeInbox {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.outcomes.lock().extend(outcomes);
        self.arrived.notify_one();
    }
}

impl OutcomeInbox {
    fn drain(&self) -> Vec<(u64, Result<(), ErrorBody>)> {
        std::mem::take(&mut *self.outcomes.lock())
    }
}

impl TargetLookup for Catalog {
    fn has_all_queues(&self) -> bool {
        self.is_complete()
    }

    fn saw_deletion(&self, queue: QueueId) -> bool {
        self.knows_deleted(queue)
    }

    fn move_target(&self, queue: QueueId) -> Option<MoveTarget> {
        let definition = self.effective_queue(queue)?;
        let has_dead_letter_exchange = definition.dead_letters.exchange.is_some();
        Some(MoveTarget { name: definition.name.clone(), has_dead_letter_exchange })
    }

    fn run_limit(&self, targets: &Targets) -> Option<RunLimit> {
        Catalog::run_limit(self, targets)
    }
}

/// The I/O loop around the transfer state machine.
pub(super) struct Forwarder {
    catalog: Catalog,
    shards: Arc<dyn ShardPort>,
    inbox: Arc<OutcomeInbox>,
    peers: Arc<dyn PeerPort>,
    transfers: Transfers,
}

impl Forwarder {
    pub fn new(
        catalog: Catalog,
        shards: Arc<dyn ShardPort>,
        peers: Arc<dyn PeerPort>,
    ) -> Forwarder {
        Forwarder { catalog, shards, inbox: Arc::default(), peers, transfers: Transfers::default() }
    }

    pub async fn run(
        mut self,
        mut letters: mpsc::Receiver<TransferRequest>,
        stop: CancellationToken,
    ) {
        let mut changes = self.catalog.changes();
        loop {
            tokio::select! {
                posted = letters.recv(), if self.transfers.has_capacity() => match posted {
                    Some(posted) => self.start_transfer(posted).await,
                    None => return,
                },
                () = self.inbox.arrived.notified() => {}
                changed = changes.changed() => match changed {
                    Ok(()) => self.transfers.recheck_leaders(&self.catalog),
                    Err(_) => return,
                },
                () = sleep_until(self.transfers.wake_at(Instant::now())) => {}
                () = stop.cancelled() => return,
            }
            self.advance().await;
        }
    }

    async fn start_transfer(&mut self, letters: TransferRequest) {
        let name = letters.source.name.clone();
        match self.transfers.start(Instant::now(), &self.catalog, letters) {
            Ok(dispatches) => self.send(dispatches).await,
            // Not expected: the shard has already decoded these messages.
            Err(why) => tracing::error!(queue = %name, why, "failed to send dead letters"),
        }
    }

    async fn send(&mut self, dispatches: Vec<Dispatch>) {
        let mut local: Vec<_> = (0..self.shards.shards()).map(|_| Vec::new()).collect();
        for dispatch in dispatches {
            let to = dispatch.to.incarnation;
            let publish = dispatch.into_publish(Arc::clone(&self.inbox) as Arc<dyn PublishOrigin>);
            if to.broker == self.catalog.me() {
                local[self.shards.shard_of(publish.queue)].push(publish);
            } else if let Err(publish) = self.peers.forward(to, publish) {
                let why = format!("its leader, broker {}, cannot be reached", to.broker);
                let error = ErrorBody::not_done(ErrorCode::NotLeader, why);
                self.transfers.handle_outcome(Instant::now(), publish.token, Err(error));
            }
        }
        for (shard, publishes) in local.into_iter().enumerate() {
            if !publishes.is_empty() {
                self.shards.send(shard, ShardInput::Publish(publishes)).await;
            }
        }
    }

    async fn advance(&mut self) {
        let now = Instant::now();
        for (token, result) in self.inbox.drain() {
            self.transfers.handle_outcome(now, token, result);
        }
        let due = self.transfers.take_due();
        if !due.is_empty() {
            self.send(due).await;
        }
        for (queue, carried) in self.transfers.take_finished(now) {
            let shard = self.shards.shard_of(queue);
            self.shards.send(shard, ShardInput::TransferFinished { queue, carried }).await;
        }
    }
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at.into()).await,
        None => pending().await,
    }
}
