//! Guarantee G23: a replica destroys no message that an unclean election has lost, unless it has set
//! the message aside or its own log has settled it.

use std::collections::BTreeSet;

use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::client_protocol::{MessageId, messages_of};

/// Durable records that a truncation, a snapshot or a removal has taken from a replica.
#[derive(Clone, Debug)]
pub struct Destruction {
    pub batches: Vec<Batch>,
    /// The messages in the set-aside files that would survive a power cut.
    pub saved: BTreeSet<(Offset, MessageId)>,
}

impl Destruction {
    /// The first unsettled message of a batch that `is_lost` which is in no file.
    pub fn first_unsaved(&self, is_lost: impl Fn(&Batch) -> bool) -> Option<(Offset, MessageId)> {
        let lost = self.batches.iter().filter(|batch| is_lost(batch));
        let mut unsaved: Vec<_> = lost.flat_map(messages_of).collect();
        unsaved.retain(|message| !self.saved.contains(message));
        for batch in &self.batches {
            let record = batch.record().expect("this build wrote it");
            unsaved.retain(|(offset, _)| !removes(&record, *offset));
        }
        unsaved.first().copied()
    }
}

/// The simulated queue has no dead-letter exchange.
fn removes(record: &Record, offset: Offset) -> bool {
    let is_in =
        |ranges: &[OffsetRange]| ranges.iter().any(|it| (it.first..it.end).contains(&offset));
    match record {
        Record::Settle { ranges, .. } | Record::Remove { ranges, .. } => is_in(ranges),
        Record::Purge { below, held } => offset < *below && !is_in(held),
        Record::Trim { below } => offset < *below,
        _ => false,
    }
}
