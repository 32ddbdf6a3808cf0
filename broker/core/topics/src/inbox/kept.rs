//! Kept places: how a clean session lags without copies of its messages.
//!
//! A clean session's deliveries normally exist only in its inbox, and cost the log nothing. Once the
//! inbox is full, it appends the place of each further message with [`Step::Keep`]. The state adds
//! those to the session's backlog, which protects them from trims and follows their moves. The inbox
//! only counts them, and reads them back when their turn comes.
//!
//! The log still has a message when its step is applied. It is trimmed only to a snapshot that was
//! read back 30 s earlier, and a node that lags by that much closes its connections.

use std::collections::VecDeque;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Body, Item};
use crate::session::Terms;
use crate::store::Origin;
use crate::{MessageId, Step};

/// A clean session that keeps places is disconnected after this long without an acknowledgement.
pub const STALLED_MS_MAX: u64 = 10 * 60 * 1000;

/// The most places in one step.
const PLACES_PER_STEP: usize = 512;

/// A delivery whose message stays in the log. This is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub(crate) id: MessageId,
    pub(crate) origin: Origin,
    pub(crate) terms: Terms,
}

/// What an inbox knows about its kept places.
#[derive(Default)]
pub(crate) struct Places {
    /// Whether new messages are kept as places although the inbox has space.
    pub is_lagging: bool,
    /// The sequence numbers that the state has given to the next places.
    granted: VecDeque<Range<u64>>,
    pub has_kept: bool,
    /// The time of the first check since the last acknowledgement.
    stalled_since_ms: Option<u64>,
}

impl Places {
    /// Adds an item's place to the steps. Returns false if the state cannot keep it: it is a will,
    /// or the log's rules lack the step.
    pub fn keep(&mut self, item: &Item, steps: &mut Vec<Step>) -> bool {
        let Body::Loaded(message) = &item.body else { return false };
        let Some(origin) = message.origin else { return false };
        let kept = Kept { id: item.id, origin, terms: item.terms.clone() };
        match steps.last_mut() {
            Some(Step::Keep(open)) if open.len() < PLACES_PER_STEP => open.push(kept),
            _ => steps.push(Step::Keep(vec![kept])),
        }
        self.is_lagging = true;
        self.has_kept = true;
        true
    }

    pub fn grant(&mut self, numbers: Range<u64>) {
        match self.granted.back_mut() {
            Some(last) if last.end == numbers.start => last.end = numbers.end,
            Some(_) | None => self.granted.push_back(numbers),
        }
    }

    pub fn has_granted(&self) -> bool {
        !self.granted.is_empty()
    }

    /// The sequence numbers of up to `count_max` of the next places.
    pub fn take_granted(&mut self, count_max: u64) -> Option<Range<u64>> {
        let first = self.granted.front_mut()?;
        let taken = first.start..first.end.min(first.start + count_max);
        first.start = taken.end;
        if first.is_empty() {
            self.granted.pop_front();
        }
        Some(taken)
    }

    pub fn note_progress(&mut self) {
        self.stalled_since_ms = None;
    }

    pub fn is_stalled(&mut self, now_ms: u64) -> bool {
        let since_ms = *self.stalled_since_ms.get_or_insert(now_ms);
        self.has_kept && now_ms >= since_ms + STALLED_MS_MAX
    }
}
