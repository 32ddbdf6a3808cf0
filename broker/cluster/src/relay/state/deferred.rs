//! Acks and rejects that wait for their connection's earlier publishes; see `ack_order.rs`.

use std::ops::Range;

use bellwether_protocol::client::{RequeueCause, Settlement};
use bytes::Bytes;

use super::SubscriptionState;
use super::settles::Kind;

/// What becomes of an ack whose publish was lost. The consumer is not at fault.
const VOIDED: Kind = (Settlement::Return, RequeueCause::Released);

impl SubscriptionState {
    /// Acks or rejects messages once `stage` is released.
    pub fn settle_after(
        &mut self,
        stage: Option<u64>,
        kind: Kind,
        ids: &[Range<u64>],
        annotations: Option<&Bytes>,
    ) {
        for ids in ids {
            let first_valid = self.void_below.max(ids.start).min(ids.end);
            if first_valid > ids.start {
                self.settle_losses += 1;
                self.settle_as(VOIDED, std::slice::from_ref(&(ids.start..first_valid)));
            }
            let valid = first_valid..ids.end;
            match stage {
                _ if valid.is_empty() => {}
                None => self.settle_with(kind, &[valid], annotations),
                Some(stage) => {
                    let expected = self.ids.count().checked_sub(valid.end - valid.start);
                    self.ids.remove(valid, |offsets| {
                        self.settles.defer(stage, kind, offsets, annotations)
                    });
                    self.settle_losses += u64::from(expected != Some(self.ids.count()));
                }
            }
        }
    }

    /// Sends the settles that have waited for `stage`.
    pub fn release_acks(&mut self, stage: u64) {
        self.settles.release(stage);
    }

    /// A publish of `stage` was lost. Any message that was unsettled then may have been its cause.
    pub fn void_acks(&mut self, stage: u64) {
        self.void_below = self.ids.next();
        for offsets in self.settles.take_deferred_from(stage) {
            self.settle_losses += 1;
            if let Some(terms) = &mut self.read {
                terms.on_requeued(offsets.first);
            }
            self.settles.add(VOIDED, offsets, None);
        }
    }
}
