//! Dropped copies. Under an operator's `reject-publish`, the topic log's leader can refuse some
//! messages of a stored batch for a full MQTT session. Only their senders are told (guarantee G20).

use bellwether_cluster::metadata::DroppedPositions;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use rustc_hash::FxHashSet;

use super::batch::Sealed;
use super::{Finished, Outbound, Receipt};

/// A message whose sender would learn of a refusal.
#[derive(Clone, Copy)]
pub(super) struct Refusable {
    /// Its index in the batch.
    pub position: u64,
    pub tag: Option<u64>,
}

/// The refusable messages of a sealed batch.
pub(super) struct Refusables {
    messages: Vec<Refusable>,
    pub dropped: DroppedPositions,
}

/// The messages of a batch that are refused because of a full session.
pub(super) struct Dropped {
    messages: Vec<Refusable>,
    refusal: ErrorBody,
}

impl Refusables {
    pub fn of(messages: Vec<Refusable>) -> Option<Refusables> {
        (!messages.is_empty()).then(|| Refusables { messages, dropped: Default::default() })
    }

    /// Those that were dropped, or all of them if the broker could not tell.
    fn refused(&self) -> Vec<Refusable> {
        let is_refused = |message: &&Refusable| {
            self.dropped.get().is_none_or(|it| it.binary_search(&message.position).is_ok())
        };
        self.messages.iter().filter(is_refused).copied().collect()
    }
}

impl Outbound {
    /// Notes the topic log's answer that it has stored `batch`, but that a session may not have.
    pub(super) fn note_dropped(&mut self, batch: &Sealed, error: ErrorBody) {
        let messages = batch.refusables.as_ref().map(Refusables::refused).unwrap_or_default();
        if !messages.is_empty()
            && let Some(pending) = self.pending.get_mut(&batch.first.0)
        {
            let refusal = ErrorBody::not_done(ErrorCode::LimitReached, error.message);
            pending.dropped = Some(Dropped { messages, refusal });
        }
    }
}

impl Dropped {
    /// Refuses these messages of `finished`. Returns their part, unless that is the whole batch.
    pub fn split_off(self, finished: &mut Finished) -> Option<Finished> {
        let count = self.messages.len() as u64;
        if finished.refusal.is_some() || count == finished.receipt.messages {
            finished.refusal.get_or_insert(self.refusal);
            return None;
        }
        let refused_tags = FxHashSet::from_iter(self.messages.iter().filter_map(|it| it.tag));
        let others = &mut finished.receipt;
        let mut refused = Receipt { channel: others.channel, messages: count, tags: Vec::new() };
        others.messages -= count;
        for tag in std::mem::take(&mut others.tags).into_iter().flatten() {
            if refused_tags.contains(&tag) {
                refused.add_tag(tag);
            } else {
                others.add_tag(tag);
            }
        }
        Some(Finished {
            receipt: refused,
            created_at: finished.created_at,
            refusal: Some(self.refusal),
            may_repeat: finished.may_repeat,
            traced: Vec::new(),
        })
    }
}
