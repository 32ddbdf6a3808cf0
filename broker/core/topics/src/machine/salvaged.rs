//! Commands that follow lost records in a salvaged log. Their senders knew a state that this
//! machine cannot reproduce.
//!
//! A salvage can also give all later records new offsets. A machine that has loaded a later snapshot
//! then *rereads* records that its state includes, and takes only its messages' new places from them.

use std::collections::BTreeSet;

use super::Machine;
use crate::store::fingerprint;
use crate::{Command, LogError, MessageId, NodeId, Place, Record, Step};

/// Marks the broker id of a node whose `Join` is lost. No live broker has it, so the node is evicted.
const UNKNOWN_BROKER: u32 = 1 << 31;

pub(super) struct Rereading {
    /// The messages that were not found yet, by fingerprint.
    wanted: BTreeSet<(u64, MessageId)>,
    /// The time of the last record.
    time_ms: u64,
}

impl Machine {
    /// Handles the placeholder of a record that the salvage in `epoch` has lost.
    pub(super) fn note_loss(&mut self, epoch: u64) {
        self.salvaged_in = self.salvaged_in.max(epoch);
        if self.last_sure_id.is_some() {
            return;
        }
        self.last_sure_id = Some(self.state.last_id);
        if self.uses_disk() {
            let placed = self.state.store.summaries().filter(|(_, it)| it.place.is_some());
            let wanted = placed.map(|(id, summary)| (summary.fingerprint, id)).collect();
            self.rereading = Some(Rereading { wanted, time_ms: u64::MAX });
        }
    }

    /// Returns whether the state includes the record. One from the state's last millisecond may be
    /// new, so it is applied as well.
    pub(super) fn reread(&mut self, record: &Record) -> Result<bool, LogError> {
        if record.time_ms > self.state.now_ms {
            self.rereading = None;
        }
        let Some(Rereading { wanted, time_ms }) = &mut self.rereading else { return Ok(false) };
        let contents = record.clone().contents()?;
        let store = &mut self.state.store;
        if record.time_ms > std::mem::replace(time_ms, record.time_ms) {
            store.sections.begin_batch(record.offset);
        }
        for (content, index) in contents.iter().zip(0..) {
            let Some(hash) = content.as_ref().map(fingerprint) else { continue };
            while let Some(&(found, id)) = wanted.range((hash, MessageId(0))..).next()
                && found == hash
            {
                wanted.remove(&(hash, id));
                store.relocate(id, Some(Place::new(record.offset, index)), hash);
            }
        }
        let is_included = record.time_ms < self.state.now_ms;
        if is_included {
            store.sections.add_written(record.content.bytes());
            self.state.offset += 1;
        }
        Ok(is_included)
    }

    /// Returns whether to execute the command. One that names a delivery or a will by its number
    /// could now remove another one, so those messages are sent again instead (guarantee G20).
    pub(super) fn admit_after_loss(&mut self, node: NodeId, command: &Command) -> bool {
        let is_join = matches!(command, Command::Join { .. });
        if !is_join && !self.hear_from(node) {
            self.join(node, UNKNOWN_BROKER | node.0 as u32);
        }
        if let Command::Move(id, _) = command {
            return self.last_sure_id.is_none_or(|last| id.0 <= last);
        }
        !matches!(
            command,
            Command::Session(
                _,
                Step::Acknowledge(_)
                    | Step::Received(_)
                    | Step::Renumber(..)
                    | Step::ClearIds(_)
                    | Step::Keep(_)
            ) | Command::WillForwarded(_)
                | Command::WillReached(..)
        )
    }
}
