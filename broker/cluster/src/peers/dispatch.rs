//! Dispatch: passes a connection's frames to the shards in order, preceded by `Up` and followed by
//! `Down`. The reader puts them into the mailboxes itself. Only what has to wait, and everything
//! behind it, goes through a queue and a task, so that the reader goes on granting leases.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bellwether_protocol::peer::PeerFrame;
use bellwether_shard::shard::input::{PeerEvent, ShardInput, Side};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;

use super::Shared;
use super::connection::PeerConnection;
use super::demux::ForShard;

/// Reads that may be queued for the shards. When the queue is full the socket is not read, which
/// also delays lease grants.
const INBOX_READS_MAX: usize = 64;

/// How often a reader that waits for the shards excuses its peer.
const BACKPRESSURE_POLL: Duration = Duration::from_millis(100);

/// The inputs of one read, each with the index of its shard.
type Inputs = VecDeque<(usize, ShardInput)>;

/// A read that waits, with the room that its batches take.
type Queued = (Inputs, OwnedSemaphorePermit);

/// The reader's end. The shards get `Down` after it is dropped.
pub(super) struct Dispatcher {
    connection: Arc<PeerConnection>,
    shared: Arc<Shared>,
    inbox: mpsc::Sender<Queued>,
    /// A permit for each byte of batches that may be queued. A larger read takes them all.
    room: Arc<Semaphore>,
    room_bytes: u32,
    /// The reads that the task has not sent completely. `Up` counts as the first.
    unsent: Arc<AtomicUsize>,
}

impl Dispatcher {
    /// Also returns the task, which ends once the shards have been sent `Down`.
    pub fn start(
        connection: Arc<PeerConnection>,
        shared: Arc<Shared>,
    ) -> (Dispatcher, JoinHandle<()>) {
        let (inbox, arrived) = mpsc::channel(INBOX_READS_MAX);
        let unsent = Arc::new(AtomicUsize::new(1));
        let sending = send_queued(connection.clone(), shared.clone(), arrived, unsent.clone());
        let task = shared.tracker.spawn(sending);
        let room_bytes = u32::try_from(shared.config.journal_bytes_max / 2).unwrap_or(u32::MAX);
        let room = Arc::new(Semaphore::new(room_bytes as usize));
        (Dispatcher { connection, shared, inbox, room, room_bytes, unsent }, task)
    }

    /// Passes on the frames of one read. Returns `false` if the shards are gone.
    pub async fn pass_on(&self, read: Vec<ForShard>) -> bool {
        let bytes: usize = read.iter().flat_map(|one| &one.frames).map(batch_bytes).sum();
        let mut inputs = self.inputs_of(read);
        self.send_without_waiting(&mut inputs);
        if inputs.is_empty() {
            return true;
        }
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.room_bytes);
        let mut making_room = std::pin::pin!(async {
            let room = Arc::clone(&self.room).acquire_many_owned(bytes).await.ok()?;
            Some((self.inbox.reserve().await.ok()?, room))
        });
        // While this broker does not read, the silence on the socket is no stall of the peer.
        let must_wait =
            self.inbox.capacity() == 0 || self.room.available_permits() < bytes as usize;
        let made = loop {
            let made = tokio::time::timeout(BACKPRESSURE_POLL, &mut making_room).await;
            if must_wait {
                self.shared.probes.excuse(self.connection.peer);
            }
            if let Ok(made) = made {
                break made;
            }
        };
        let Some((slot, room)) = made else { return false };
        self.unsent.fetch_add(1, Ordering::Relaxed);
        slot.send((inputs, room));
        true
    }

    fn inputs_of(&self, read: Vec<ForShard>) -> Inputs {
        let PeerConnection { peer, side, id: connection, .. } = *self.connection;
        let mut inputs = Inputs::new();
        for (shard, ForShard { frames, publishes }) in read.into_iter().enumerate() {
            if !frames.is_empty() {
                let frames = PeerEvent::Frames { peer, side, connection, frames };
                inputs.push_back((shard, ShardInput::Peer(frames)));
            }
            if !publishes.is_empty() {
                inputs.push_back((shard, ShardInput::Publish(publishes)));
            }
        }
        inputs
    }

    /// Sends the leading inputs for which nothing has to be awaited.
    fn send_without_waiting(&self, inputs: &mut Inputs) {
        let is_behind_others = self.unsent.load(Ordering::Acquire) > 0;
        let waits_for_journal =
            self.connection.side == Side::Dialed && self.shared.has_journal_backlog();
        if is_behind_others || waits_for_journal {
            return;
        }
        while let Some((shard, input)) = inputs.pop_front() {
            if let Err(input) = self.shared.shards.try_send(shard, input) {
                return inputs.push_front((shard, *input));
            }
        }
    }
}

fn batch_bytes(frame: &PeerFrame) -> usize {
    let PeerFrame::Append(runs) = frame else { return 0 };
    runs.iter().map(|run| run.batches.len()).sum()
}

async fn send_queued(
    connection: Arc<PeerConnection>,
    shared: Arc<Shared>,
    mut arrived: mpsc::Receiver<Queued>,
    unsent: Arc<AtomicUsize>,
) {
    let shards = &shared.shards;
    shared.register_connection(&connection).await;
    let (peer, side, id) = (connection.peer, connection.side, connection.id);
    shared.metrics.peer_connections.add(1);
    for shard in 0..shards.shards() {
        let promises = (side == Side::Accepted).then(|| connection.lease_grants.clone());
        let up = PeerEvent::Up { peer, store: connection.store, side, promises };
        shards.send(shard, ShardInput::Peer(up)).await;
    }
    unsent.fetch_sub(1, Ordering::Release);
    while let Some((inputs, _room)) = arrived.recv().await {
        if side == Side::Dialed {
            shared.wait_for_journal(|| arrived.is_closed()).await;
        }
        for (shard, input) in inputs {
            shards.send(shard, input).await;
        }
        unsent.fetch_sub(1, Ordering::Release);
    }
    for shard in 0..shards.shards() {
        shards.send(shard, ShardInput::Peer(PeerEvent::Down { peer, side, connection: id })).await;
    }
    // Unregister only now. The next connection waits for the registered one, so no shard can see
    // this `Down` after that connection's `Up`.
    shared.unregister_connection(&connection);
    shared.metrics.peer_connections.subtract(1);
    connection.finished.cancel();
}
