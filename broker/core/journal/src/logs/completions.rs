//! Write completions: applies the journal thread's results to the logs, and turns them into events
//! for the shard.

use std::collections::BTreeSet;
use std::sync::Arc;

use bellwether_protocol::ids::QueueId;

use super::{InFlightEntry, InFlightKind, Logs};
use crate::JournalEvent;
use crate::segment::Segment;
use crate::shared::Completion;

impl Logs {
    /// Applies the journal thread's completions and returns the resulting events. Call it whenever
    /// this shard is notified.
    pub fn poll_events(&mut self) -> Vec<JournalEvent> {
        let mut progress = Vec::new();
        let mut advanced = BTreeSet::new();
        for outcome in self.shared.take_completions(self.shard) {
            match outcome {
                Completion::Durable { segment, positions } => {
                    for position in positions {
                        self.complete_entry(&segment, position, &mut advanced, &mut progress);
                    }
                }
                Completion::Compact { segment, cause } => {
                    progress.extend(self.compaction_request(segment, cause))
                }
                Completion::Moved { segment, targets, copies } => {
                    self.finish_compaction(segment, &targets, &copies);
                }
                Completion::Disk(level) => progress.push(JournalEvent::Disk(level)),
                Completion::Corrupt { queue, what } => {
                    if self.contains(queue) {
                        progress.push(JournalEvent::Corrupt { queue, what });
                    }
                }
                Completion::SegmentCorrupt { segment, corrupt_ranges } => {
                    progress.extend(
                        self.corruption_report(segment, corrupt_ranges)
                            .map(JournalEvent::SegmentCorrupt),
                    );
                }
                Completion::MetadataCorrupt { queue, what } => {
                    if self.contains(queue) {
                        progress.push(JournalEvent::MetadataCorrupt { queue, what });
                    }
                }
                Completion::Failed(error) => {
                    progress.push(JournalEvent::Failed(error));
                }
            }
        }
        let logs = &self.logs;
        let durable = advanced.into_iter().filter_map(|queue| {
            logs.get(&queue).map(|log| JournalEvent::Durable { queue, end: log.durable })
        });
        // Report durability before the events that follow from it, such as an installed snapshot or
        // a failure.
        progress.splice(0..0, durable);
        self.trim_cache();
        progress
    }

    /// Completes the oldest in-flight entry, which is now durable at `position`.
    fn complete_entry(
        &mut self,
        segment: &Arc<Segment>,
        position: u32,
        advanced: &mut BTreeSet<QueueId>,
        progress: &mut Vec<JournalEvent>,
    ) {
        let sent = self.in_flight.pop_front();
        let InFlightEntry { queue, generation, kind, cost } =
            sent.expect("the journal thread completes each entry once and in order");
        self.in_flight_bytes -= cost;
        match kind {
            InFlightKind::Batch { base } => {
                if let Some(log) = self.logs.get_mut(&queue)
                    && log.mark_durable(generation, base, segment, position, false)
                {
                    advanced.insert(queue);
                }
            }
            InFlightKind::Staged { base } => {
                if let Some(staging) = self.staging.get_mut(&queue) {
                    staging.log.mark_durable(generation, base, segment, position, true);
                }
            }
            InFlightKind::Layout => {
                advanced.insert(queue);
            }
            InFlightKind::Install { staged } => {
                if let Some(end) = self.install(queue, staged) {
                    progress.push(JournalEvent::Installed { queue, end });
                }
            }
            InFlightKind::Checkpoint | InFlightKind::Drop => {}
        }
    }

    pub(super) fn trim_cache(&mut self) {
        let Logs { cache, logs, .. } = self;
        cache.trim(|queue, base| logs.get(&queue).is_none_or(|log| log.is_durable(base)));
    }
}
