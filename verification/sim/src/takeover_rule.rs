//! The checker's rule for G13: a new leader neither purges, deletes nor counts while a consumer of
//! its predecessor is on its way back.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::ids::Epoch;

/// How long a leader must wait for a native consumer: 2 s, less a margin for clock drift.
const WAIT_US: u64 = 1_800_000;

/// What a leader did with its consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerFact {
    Attached,
    /// This consumer detached, or lost its connection.
    Left(u64),
    /// The leader completed this operation, whose result depends on its consumers.
    Answered(&'static str),
}

impl std::fmt::Display for ConsumerFact {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ConsumerFact::Attached => f.write_str("a consumer attaches"),
            ConsumerFact::Left(consumer) => write!(f, "consumer {consumer} leaves"),
            ConsumerFact::Answered(what) => write!(f, "the checker's probe is answered: {what}"),
        }
    }
}

/// The consumers of each epoch that was served.
#[derive(Default)]
pub struct TakeoverRule {
    terms: BTreeMap<Epoch, Term>,
}

#[derive(Default)]
struct Term {
    since_us: u64,
    has_attached: bool,
    /// The consumers that received a message and have not left.
    served: BTreeSet<u64>,
}

impl TakeoverRule {
    pub fn serves(&mut self, epoch: Epoch, now_us: u64) {
        self.terms.entry(epoch).or_default().since_us = now_us;
    }

    pub fn delivers(&mut self, epoch: Epoch, consumer: u64) {
        self.terms.entry(epoch).or_default().served.insert(consumer);
    }

    /// Records a fact, and describes the violation if it is one.
    pub fn check(&mut self, epoch: Epoch, fact: ConsumerFact, now_us: u64) -> Option<String> {
        let term = self.terms.get_mut(&epoch)?;
        match fact {
            ConsumerFact::Attached => term.has_attached = true,
            ConsumerFact::Left(consumer) => _ = term.served.remove(&consumer),
            ConsumerFact::Answered(what) => {
                let is_early = !term.has_attached && now_us < term.since_us + WAIT_US;
                let (before, previous) = self.terms.range(..epoch).next_back()?;
                let consumer = previous.served.first().filter(|_| is_early)?;
                return Some(format!(
                    "the leader of epoch {epoch} answered {what} before consumer {consumer} of \
                     epoch {before} could return"
                ));
            }
        }
        None
    }
}
