//! The unanswered publishes of a connection whose protocol settles them in any order. A queue that
//! does not answer then holds up only the links that publish to it.

use std::sync::Arc;

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use rustc_hash::FxHashMap;

use crate::inbox::Answer;
use crate::outbound::Route;

/// The multiple of `producer-credit-bytes` at which such a connection stops publishing. Each link
/// has a smaller limit, so several can be blocked while the others go on.
const BUDGETS: u64 = 4;

/// What the protocol needs to settle a publish.
#[derive(Clone, Copy)]
pub struct Ticket {
    pub link: u64,
    /// `None` if the client wants no outcome.
    pub delivery: Option<u32>,
}

/// A publish. Without a refusal, all the queues of its route have committed it (G1).
pub struct Answered {
    pub ticket: Ticket,
    pub route: Arc<Route>,
    pub bytes: u64,
    pub refusal: Option<Arc<ErrorBody>>,
}

#[derive(Default)]
pub(super) struct Unordered {
    waiting: FxHashMap<u64, Answered>,
    answered: Vec<Answered>,
    last_number: u64,
    bytes: u64,
}

impl Unordered {
    /// Adds a publish and returns its number. One without queues is answered at once.
    pub fn push(&mut self, ticket: Ticket, route: &Arc<Route>, bytes: u64) -> u64 {
        let publish = Answered { ticket, route: Arc::clone(route), bytes, refusal: None };
        self.last_number += 1;
        if route.queues.is_empty() {
            self.answered.push(publish);
        } else {
            self.bytes += bytes;
            self.waiting.insert(self.last_number, publish);
        }
        self.last_number
    }

    pub fn answer(&mut self, answers: Vec<Answer>) {
        for (number, refusal) in answers {
            let publish = self.waiting.remove(&number).expect("a publish is answered once");
            self.bytes -= publish.bytes;
            self.answered.push(Answered { refusal, ..publish });
        }
    }

    pub fn take_answered(&mut self) -> Vec<Answered> {
        std::mem::take(&mut self.answered)
    }

    /// The queues of the unanswered publishes, with repeats.
    pub fn awaited(&self) -> impl Iterator<Item = QueueId> {
        self.waiting.values().flat_map(|publish| publish.route.queues.iter().copied())
    }

    /// Whether every publish is answered.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The bytes that count against `producer-credit-bytes`.
    pub fn budget_bytes(&self) -> u64 {
        self.bytes.div_ceil(BUDGETS)
    }

    pub fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
    }
}
