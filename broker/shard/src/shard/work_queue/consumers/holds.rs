//! Holds: tells operators which consumer holds a message, and for how long.

use std::time::Instant;

use bellwether_protocol::client::HeldRun;
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::Consumers;
use crate::shard::log::ReplicatedLog;

impl Consumers {
    /// The held messages in `within`, in offset order.
    pub fn held_runs(
        &self,
        log: &ReplicatedLog,
        now: Instant,
        within: OffsetRange,
    ) -> Vec<HeldRun> {
        let now_ms = log.led_for_ms(now);
        let mut found = Vec::new();
        for (key, consumer) in &self.attached {
            let relay = consumer.sink.relayed_by();
            for (range, since_ms) in consumer.hold_times.runs(log.machine(), within) {
                found.push(HeldRun {
                    range,
                    held_ms: now_ms.saturating_sub(since_ms),
                    consumer: relay.map_or(key.0, |(_, handle)| handle.0.into()),
                    relayed_by: relay.map(|(broker, _)| broker),
                });
            }
        }
        found.sort_unstable_by_key(|run| run.range.first);
        found
    }

    /// The message that has been held longest, and for how many milliseconds.
    pub fn longest_hold(&self, log: &ReplicatedLog, now: Instant) -> Option<(Offset, u64)> {
        let each = self.attached.values().filter_map(|one| one.hold_times.longest(log.machine()));
        let (offset, since_ms) = each.min_by_key(|(_, since_ms)| *since_ms)?;
        Some((offset, log.led_for_ms(now).saturating_sub(since_ms)))
    }
}
