//! Removes messages that an operator has chosen. They count as settled (guarantee G9), and do not
//! become dead letters.

use bellwether_log::{Record, SettleKind};
use bellwether_protocol::client::REMOVED_MESSAGES_MAX;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::OffsetRange;

use super::CLAIM_RUNS_MAX;
use crate::Queue;
use crate::ranges::merged;

// `Queue::ready_in` must examine every chosen message.
const _: () = assert!(REMOVED_MESSAGES_MAX as usize <= CLAIM_RUNS_MAX);

impl Queue {
    /// The ready, delayed, blocked and scheduled messages in `ranges`.
    ///
    /// # Errors
    /// The ranges do not ascend, or name more than [`REMOVED_MESSAGES_MAX`] offsets.
    pub fn removable(&mut self, ranges: &[OffsetRange]) -> Result<Vec<OffsetRange>, ErrorBody> {
        let named = ranges.iter().fold(0_u64, |sum, range| sum.saturating_add(range.count()));
        if named > u64::from(REMOVED_MESSAGES_MAX) {
            let text =
                format!("a request removes at most {REMOVED_MESSAGES_MAX} messages; split it");
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        let mut runs = self.ready_in(ranges)?;
        if let Some(serving) = &self.serving {
            runs.extend(ranges.iter().flat_map(|range| serving.schedule.unreleased().runs(*range)));
        }
        Ok(merged(runs))
    }

    /// The record that removes what [`Queue::removable`] has just returned, unless that is nothing.
    /// Append it before any other call on the queue.
    #[must_use]
    pub fn remove_chosen(&mut self, ranges: Vec<OffsetRange>) -> Option<Record> {
        let serving = self.serving.as_mut().filter(|_| !ranges.is_empty())?;
        for range in &ranges {
            // The length limit already leaves out the scheduled ones.
            for run in serving.waiting.runs(*range) {
                serving.length.mark_not_ready(run, &self.state);
            }
            serving.waiting.remove(*range);
            serving.schedule.remove(*range);
        }
        serving.dispatcher.add_pending(&ranges);
        Some(Record::Settle { kind: SettleKind::Reject, ranges })
    }
}
