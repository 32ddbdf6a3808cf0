//! Write chunks: frames encoded by the writer, each delivery with its lease, and the deliveries
//! that are deferred until their lease is valid again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::client::Deliver;
use bellwether_protocol::ids::RequestId;
use bellwether_shard::shard::input::Lease;
use bytes::Bytes;

use super::consumer::ClientConsumer;

/// Encoded bytes to write.
pub(super) struct Chunk {
    pub bytes: Bytes,
    pub delivery: Option<PendingDelivery>,
    /// Whether some of the bytes have been written.
    pub partly_written: bool,
}

/// A delivery that is not fully written. Its bytes may be written only while its lease is valid.
pub(super) struct PendingDelivery {
    pub outlet: Arc<ClientConsumer>,
    pub lease: Lease,
    /// The size as counted by the outbox.
    pub bytes: usize,
    pub runs: usize,
    pub messages: u64,
    pub redelivered: u64,
    /// For an ordering marker, the request that its unwritten frame answers.
    pub answers: Option<RequestId>,
    /// On a connection within this broker, the delivery itself. The chunk holds only its marker.
    pub local: Option<Deliver>,
}

impl Drop for PendingDelivery {
    /// A response that is dropped with the deliveries before it becomes a failure, so that every
    /// request is answered.
    fn drop(&mut self) {
        if let Some(id) = self.answers {
            self.outlet.fail_request(id);
        }
    }
}

impl Chunk {
    pub fn new(bytes: Bytes, delivery: Option<PendingDelivery>) -> Chunk {
        Chunk { bytes, delivery, partly_written: false }
    }
}

/// Tells the consumers which deliveries begin within the first `bytes` of `chunks`.
pub(super) fn record_write(chunks: &VecDeque<Chunk>, mut bytes: usize) {
    for chunk in chunks {
        if bytes == 0 {
            return;
        }
        bytes = bytes.saturating_sub(chunk.bytes.len());
        if let Some(pending) = chunk.delivery.as_ref().filter(|_| !chunk.partly_written) {
            pending.outlet.begin_writing(pending.runs);
        }
    }
}

impl PendingDelivery {
    /// An empty delivery under the same lease, for a frame that must not overtake this one.
    pub fn ordering_marker(&self, answers: Option<RequestId>) -> PendingDelivery {
        let (outlet, lease) = (Arc::clone(&self.outlet), self.lease.clone());
        PendingDelivery {
            outlet,
            lease,
            bytes: 0,
            runs: 0,
            messages: 0,
            redelivered: 0,
            answers,
            local: None,
        }
    }

    pub fn will_never_be_written(&self) -> bool {
        self.outlet.is_closed() || self.lease.has_ended()
    }
}

/// Deliveries whose lease is temporarily invalid.
///
/// *Invariant:* chunks of the same lease stay in order, and `leases` lists exactly the leases in
/// `chunks`.
#[derive(Default)]
pub(super) struct DeferredChunks {
    chunks: VecDeque<Chunk>,
    leases: Vec<Lease>,
}

impl DeferredChunks {
    pub fn chunks(&self) -> impl DoubleEndedIterator<Item = &Chunk> {
        self.chunks.iter()
    }

    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Whether a chunk of this lease is deferred. Later chunks of the lease must then be deferred
    /// too, to preserve delivery order (guarantee G5).
    pub fn contains_lease(&self, lease: &Lease) -> bool {
        self.leases.iter().any(|known| known.is_same(lease))
    }

    pub fn add(&mut self, chunk: Chunk) {
        if let Some(pending) = &chunk.delivery
            && !self.contains_lease(&pending.lease)
        {
            self.leases.push(pending.lease.clone());
        }
        self.chunks.push_back(chunk);
    }

    /// Removes and returns, in order, the chunks whose lease is valid again. Drops chunks that can
    /// never be written.
    pub fn take_writable(&mut self, now: Instant) -> Vec<Chunk> {
        // Check each lease once, so that either all of its chunks are taken or none.
        let covered: Vec<Lease> =
            self.leases.iter().filter(|lease| lease.is_valid(now)).cloned().collect();
        let mut taken = Vec::new();
        self.leases.clear();
        for chunk in std::mem::take(&mut self.chunks) {
            let Some(pending) = &chunk.delivery else { continue };
            if pending.will_never_be_written() {
                continue;
            }
            if covered.iter().any(|lease| lease.is_same(&pending.lease)) {
                taken.push(chunk);
            } else {
                self.add(chunk);
            }
        }
        taken
    }
}
