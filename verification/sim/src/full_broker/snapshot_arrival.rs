//! The receiving side of a snapshot transfer, and the check that an installed snapshot has the leader's
//! messages, wherever the replica took them from (G1, G16).
//!
//! With [large logs](crate::large_logs), one part arrives per tick, so faults strike in between.

use std::collections::{BTreeMap, VecDeque};

use bellwether_journal::{LogCondition, ReadResult};
use bellwether_log::Batch;
use bellwether_protocol::ids::Offset;
use bellwether_shard::shard::input::{PeerEvent, ShardInput};
use bellwether_shard::shard::ports::SnapshotPart;

use super::process::FullBroker;
use crate::client_protocol::{MessageId, messages_of};
use crate::disk::{Checkpoint, Image};
use crate::ports::{Fact, Output};
use crate::random::Random;

const BATCHES_PER_PART: usize = 4;
/// The percentage of parts before which a slow transfer fails.
const FAILURE_PERCENT: u64 = 4;
/// One leader in this many refuses to skip.
const REFUSING_LEADER_EVERY: u64 = 4;

/// The snapshots that a process has received.
#[derive(Default)]
pub(super) struct Arrivals {
    /// The ticket and the remaining batches of the slow transfer.
    slow: Option<(u64, VecDeque<Batch>)>,
    /// The leader's messages, by the offset of their snapshot.
    expected: BTreeMap<Offset, BTreeMap<Offset, MessageId>>,
}

impl FullBroker {
    /// Passes the result of a fetch to the shard.
    pub(super) fn snapshot(&mut self, fetch: u64, image: Option<Box<Image>>) {
        let Some(image) = image else { return self.pass_part(fetch, failure()) };
        let Image { end: at, live, epochs, checkpoint, .. } = *image;
        let Some(Checkpoint { high_watermark, state, .. }) = checkpoint else { return };
        let (epochs, state) = (epochs.starts().to_vec(), state.into());
        self.pass_part(fetch, SnapshotPart::Head { at, high_watermark, epochs, state });
        let mut batches: VecDeque<Batch> = live.into_values().collect();
        if fetch == self.asked.lock().fetch.0 {
            self.arrivals.expected.insert(at, batches.iter().flat_map(messages_of).collect());
            if self.workload.has_large_logs {
                self.arrivals.slow = Some((fetch, batches));
                return;
            }
        }
        while self.pass_next(fetch, &mut batches) {}
    }

    /// Passes on the next part of a slow transfer.
    pub(super) fn continue_arrival(&mut self) {
        let Some((fetch, mut batches)) = self.arrivals.slow.take() else { return };
        let (latest, needed_from) = self.asked.lock().fetch.clone();
        if fetch == latest && !fetch.is_multiple_of(REFUSING_LEADER_EVERY) {
            batches.retain(|batch| batch.end() > needed_from.get());
        }
        if Random::new(fetch << 32 | batches.len() as u64).chance(FAILURE_PERCENT) {
            self.pass_part(fetch, failure());
        } else if self.pass_next(fetch, &mut batches) {
            self.arrivals.slow = Some((fetch, batches));
        }
    }

    /// Reports a retained message that the journal lacks, or that differs from the leader's. Call it
    /// after an install and after a restart.
    pub(super) fn check_retained_messages(&self) {
        if let Some(what) = self.wrong_retained_message() {
            self.asked.emit(Output::Fact(Fact::Lost { what }));
        }
    }

    fn wrong_retained_message(&self) -> Option<String> {
        let (logs, machine) = (self.shard.logs(), self.machine()?);
        logs.condition(self.queue).filter(|condition| **condition == LogCondition::Ok)?;
        let expected = self.arrivals.expected.get(&machine.applied());
        let mut left = machine.retained_set();
        loop {
            let run = left.iter().next()?;
            let batches = match logs.read_live(self.queue, &[run], 1024 * 1024) {
                ReadResult::Ready(batches) => batches,
                ReadResult::OnDisk(request) => request.run().expect("the log is readable"),
                ReadResult::Gone => Vec::new(),
            };
            for (offset, id) in batches.iter().flat_map(messages_of).filter(|(at, _)| left.has(*at))
            {
                if expected.is_some_and(|leaders| leaders.get(&offset) != Some(&id)) {
                    return Some(format!("{id:?} at {offset} is not the leader's message"));
                }
            }
            left = left.without(&batches.iter().map(Batch::offsets).collect());
            if left.has(run.first) {
                return Some(format!("the retained message at {} is missing", run.first));
            }
        }
    }

    /// Passes on some batches, or the end. Returns whether the transfer goes on.
    fn pass_next(&mut self, fetch: u64, batches: &mut VecDeque<Batch>) -> bool {
        let some = batches.drain(..batches.len().min(BATCHES_PER_PART));
        let bytes = some.map(|batch| batch.bytes().clone()).collect::<Vec<_>>().concat();
        let goes_on = !bytes.is_empty();
        self.pass_part(
            fetch,
            if goes_on { SnapshotPart::Live(bytes.into()) } else { SnapshotPart::End },
        );
        goes_on
    }

    fn pass_part(&mut self, fetch: u64, part: SnapshotPart) {
        let event = PeerEvent::Snapshot { queue: self.queue, fetch, part };
        self.mailbox.push_back(ShardInput::Peer(event));
    }
}

fn failure() -> SnapshotPart {
    SnapshotPart::Failed("the connection broke".to_owned())
}
