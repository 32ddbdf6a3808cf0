//! Stored offsets: cursors that clients set without waiting for an answer. The broker merges the
//! stores of all its clients, and has one request in flight for each stream.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{
    BacklogRequest, BacklogResponse, RelayRequest, Request, Response, StreamReport,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, QueueId};
use bellwether_protocol::names::{CursorName, QueueName, VirtualHost};
use bellwether_protocol::stream::CURSORS_MAX;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tracing::warn;

use super::{Relay, retry};

/// How long a silent broker may delay a query or a handover.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells a client that an offset of its own may not be stored. It must not block.
pub type OnStoreFailure = Arc<dyn Fn(ErrorBody) + Send + Sync>;

/// A client's request to set a cursor.
pub struct Store {
    pub offset: Offset,
    /// The earliest cluster time at which the client may have sent it, if the brokers agree on one.
    pub sent_ms: Option<u64>,
    pub on_failure: OnStoreFailure,
}

type Stores = BTreeMap<CursorName, Store>;

/// The streams that have a writer task.
#[derive(Default)]
pub(super) struct PendingOffsets(Mutex<HashMap<QueueId, Pending>>);

#[derive(Default)]
struct Pending {
    unsent: Stores,
    /// The number of stores so far, and of those that are answered.
    accepted: u64,
    answered: watch::Sender<u64>,
}

impl Relay {
    /// Sets a cursor in the background.
    ///
    /// # Errors
    /// More cursors are waiting than one request can store.
    pub fn store_offset(
        &self,
        host: &VirtualHost,
        (id, name): (QueueId, &QueueName),
        cursor: CursorName,
        store: Store,
    ) -> Result<(), ErrorBody> {
        let mut streams = self.pending_offsets();
        let pending = streams.entry(id).or_default();
        if pending.unsent.len() >= CURSORS_MAX && !pending.unsent.contains_key(&cursor) {
            let text = format!("{CURSORS_MAX} offsets are waiting to be stored in stream {name}");
            return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
        }
        pending.unsent.insert(cursor, store);
        pending.accepted += 1;
        if pending.accepted == 1 {
            tokio::spawn(self.clone().write_offsets(host.clone(), id, name.clone()));
        }
        Ok(())
    }

    /// Waits until all brokers' earlier stores to a stream are committed or have failed. Returns
    /// `false` if it has given up on another broker's.
    pub async fn flush_offsets(&self, stream: QueueId) -> bool {
        let request = RelayRequest::FlushOffsets { queue: stream };
        let others = self.inner.leaders.cluster.other_brokers();
        let asked = self.ask_each(&others, &request, FLUSH_TIMEOUT);
        let ((), flushed) = tokio::join!(self.flush_own_offsets(stream), asked);
        flushed == others
    }

    /// Like [`Relay::flush_offsets`], for the stores of this broker's clients.
    pub async fn flush_own_offsets(&self, stream: QueueId) {
        let watch = |pending: &Pending| (pending.accepted, pending.answered.subscribe());
        let awaited = self.pending_offsets().get(&stream).map(watch);
        if let Some((accepted, mut answered)) = awaited {
            // The sender is dropped only when nothing is pending.
            _ = answered.wait_for(|answered| *answered >= accepted).await;
        }
    }

    /// A stream's committed offsets, and those of `cursors` that it has.
    ///
    /// # Errors
    /// As for [`Relay::counts`].
    pub async fn describe_stream(
        &self,
        host: &VirtualHost,
        (id, name): (QueueId, &QueueName),
        cursors: Vec<CursorName>,
    ) -> Result<StreamReport, ErrorBody> {
        let request = BacklogRequest::DescribeCursors { queue: name.clone(), cursors };
        match self.call_leader(host, id, Box::new(Request::Backlog(request))).await? {
            Response::Backlog(BacklogResponse::Stream(report)) => Ok(report),
            other => Err(retry::unexpected_response(&other)),
        }
    }

    async fn write_offsets(self, host: VirtualHost, id: QueueId, name: QueueName) {
        while let Some((mut stores, accepted)) = self.take_stores(id) {
            let sent = self.send_stores(&host, (id, &name), &mut stores).await;
            // A deleted stream has no use for offsets.
            if let Some(error) = sent.err().filter(|error| error.code != ErrorCode::NoSuchQueue) {
                warn!(stream = %name, offsets = stores.len(), reason = %error.message, "offsets were not stored");
                for store in stores.values() {
                    (store.on_failure)(error.clone());
                }
            }
            if let Some(pending) = self.pending_offsets().get(&id) {
                pending.answered.send_replace(accepted);
            }
        }
    }

    /// The next request's stores. Without any, the stream is forgotten and its writer must end.
    fn take_stores(&self, id: QueueId) -> Option<(Stores, u64)> {
        let mut streams = self.pending_offsets();
        let pending = streams.get_mut(&id)?;
        if pending.unsent.is_empty() {
            streams.remove(&id);
            return None;
        }
        Some((std::mem::take(&mut pending.unsent), pending.accepted))
    }

    /// After an error, `stores` holds those that it concerns.
    async fn send_stores(
        &self,
        host: &VirtualHost,
        (id, name): (QueueId, &QueueName),
        stores: &mut Stores,
    ) -> Result<(), ErrorBody> {
        let offsets = stores.iter().map(|(cursor, store)| (cursor.clone(), store.offset)).collect();
        let sent_ms = stores.values().map(|store| store.sent_ms).collect();
        let request = BacklogRequest::StoreOffsets { queue: name.clone(), id, offsets, sent_ms };
        match self.call_leader(host, id, Box::new(Request::Backlog(request))).await? {
            Response::Backlog(BacklogResponse::Changed { messages: 0 }) => return Ok(()),
            Response::Backlog(BacklogResponse::Changed { .. }) => {}
            other => return Err(retry::unexpected_response(&other)),
        }
        let names = stores.keys().cloned().collect();
        for cursor in self.describe_stream(host, (id, name), names).await?.cursors {
            stores.remove(&cursor.name);
        }
        Err(no_room(name))
    }

    fn pending_offsets(&self) -> MutexGuard<'_, HashMap<QueueId, Pending>> {
        self.inner.offsets.0.lock()
    }
}

fn no_room(stream: &QueueName) -> ErrorBody {
    let text = format!("stream {stream} has no room for more offsets; delete unused cursors");
    ErrorBody::not_done(ErrorCode::LimitReached, text)
}
