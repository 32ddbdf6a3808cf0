//! Snapshot transfer between full brokers. The leader's shard is asked for one part at a time, as
//! by a production connection.

use std::collections::BTreeMap;

use bellwether_log::{Batch, EpochHistory};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, OffsetRange};
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::ports::{SnapshotBatches, SnapshotHead};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::process::FullBroker;
use crate::disk::{Checkpoint, Image};
use crate::ports::Output;

/// Ranges per request.
const RANGES_PER_READ: usize = 4;

type Reply<T> = oneshot::Receiver<Result<T, ErrorBody>>;

/// A snapshot that is being read from the shard.
pub(super) struct OutgoingSnapshot {
    to: BrokerIncarnation,
    epoch: Epoch,
    fetch: u64,
    waits_for: WaitsFor,
}

enum WaitsFor {
    Head(Reply<SnapshotHead>),
    More(Box<Sending>),
}

struct Sending {
    head: SnapshotHead,
    /// Not sent yet, ascending.
    left: Vec<OffsetRange>,
    asked: usize,
    live: Vec<Batch>,
    reply: Reply<(SnapshotBatches, u64)>,
}

/// The result of polling an outgoing snapshot.
enum SnapshotProgress {
    NotYet(OutgoingSnapshot),
    Done(Option<Box<Image>>),
}

impl FullBroker {
    pub(super) fn snapshot_asked(&mut self, to: BrokerIncarnation, epoch: Epoch, fetch: u64) {
        let (reply, head) = oneshot::channel();
        self.mailbox.push_back(ShardInput::SnapshotRequested { queue: self.queue, epoch, reply });
        self.outgoing.push(OutgoingSnapshot { to, epoch, fetch, waits_for: WaitsFor::Head(head) });
    }

    /// Advances all outgoing snapshots.
    pub(super) fn give_snapshots(&mut self) {
        for outgoing in std::mem::take(&mut self.outgoing) {
            let (to, epoch, fetch) = (outgoing.to, outgoing.epoch, outgoing.fetch);
            match self.advance_snapshot(outgoing) {
                SnapshotProgress::NotYet(outgoing) => self.outgoing.push(outgoing),
                SnapshotProgress::Done(image) => {
                    self.asked.emit(Output::GiveSnapshot { to, epoch, fetch, image });
                }
            }
        }
    }

    fn advance_snapshot(&mut self, mut outgoing: OutgoingSnapshot) -> SnapshotProgress {
        match outgoing.waits_for {
            WaitsFor::Head(mut reply) => match reply.try_recv() {
                Ok(Ok(head)) => {
                    let left = head.live.iter().collect();
                    self.ask_for_more(
                        outgoing.to,
                        outgoing.epoch,
                        outgoing.fetch,
                        head,
                        left,
                        Vec::new(),
                    )
                }
                Ok(Err(_)) | Err(TryRecvError::Closed) => SnapshotProgress::Done(None),
                Err(TryRecvError::Empty) => {
                    outgoing.waits_for = WaitsFor::Head(reply);
                    SnapshotProgress::NotYet(outgoing)
                }
            },
            WaitsFor::More(mut sending) => {
                let batches = match sending.reply.try_recv() {
                    Ok(Ok((SnapshotBatches::Ready(batches), _))) => batches,
                    Ok(Ok((SnapshotBatches::OnDisk(request), _))) => match request.run() {
                        Ok(batches) => batches,
                        Err(_) => return SnapshotProgress::Done(None),
                    },
                    Ok(Err(_)) | Err(TryRecvError::Closed) => return SnapshotProgress::Done(None),
                    Err(TryRecvError::Empty) => {
                        outgoing.waits_for = WaitsFor::More(sending);
                        return SnapshotProgress::NotYet(outgoing);
                    }
                };
                let Sending { head, mut left, asked, mut live, .. } = *sending;
                match batches.last().map(Batch::end) {
                    Some(end) => {
                        left.retain(|range| range.end > end);
                        if let Some(first) = left.first_mut() {
                            first.first = first.first.max(end);
                        }
                    }
                    None => drop(left.drain(..asked)),
                }
                live.extend(batches);
                self.ask_for_more(outgoing.to, outgoing.epoch, outgoing.fetch, head, left, live)
            }
        }
    }

    fn ask_for_more(
        &mut self,
        to: BrokerIncarnation,
        epoch: Epoch,
        fetch: u64,
        head: SnapshotHead,
        left: Vec<OffsetRange>,
        live: Vec<Batch>,
    ) -> SnapshotProgress {
        let ranges: Vec<OffsetRange> = left.iter().take(RANGES_PER_READ).copied().collect();
        if ranges.is_empty() {
            return SnapshotProgress::Done(Some(Box::new(image_of(head, live))));
        }
        let asked = ranges.len();
        let (reply, more) = oneshot::channel();
        self.mailbox.push_back(ShardInput::SnapshotMore { queue: self.queue, ranges, reply });
        let sending = Sending { head, left, asked, live, reply: more };
        SnapshotProgress::NotYet(OutgoingSnapshot {
            to,
            epoch,
            fetch,
            waits_for: WaitsFor::More(Box::new(sending)),
        })
    }
}

fn image_of(head: SnapshotHead, live: Vec<Batch>) -> Image {
    let SnapshotHead { at, high_watermark, state, epochs, .. } = head;
    Image {
        start: at,
        end: at,
        batches: BTreeMap::new(),
        live: live.into_iter().map(|batch| (batch.base(), batch)).collect(),
        epochs: EpochHistory::new(epochs).expect("a prefix of an epoch history is valid"),
        checkpoint: Some(Checkpoint { at, high_watermark, state: state.to_vec() }),
    }
}
