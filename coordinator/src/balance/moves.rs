//! The planner's output: the queue states to write, and the moves that they start.

use std::time::Duration;

use bellwether_protocol::client::MoveKind;
use bellwether_protocol::ids::{BrokerId, QueueId};

use crate::coordinator::Version;
use crate::records::QueueState;

/// The result of one round.
#[derive(Debug, Default)]
pub struct Plan {
    /// At most one for each queue, the most urgent first.
    pub changes: Vec<Change>,
    /// The moves whose new replica has joined the ISR since the last round, with their durations.
    pub finished: Vec<(Move, Duration)>,
    pub obstacles: Vec<Obstacle>,
    /// The brokers that new queues should avoid.
    pub short_of_space: Vec<BrokerId>,
    /// An estimate of the replica moves that later rounds will start.
    pub unplanned: u64,
}

/// A queue state to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub queue: QueueId,
    /// The version that the plan is based on.
    pub version: Version,
    pub state: QueueState,
    /// Empty if the change only restores the requested `min_isr`.
    pub moves: Vec<Move>,
}

/// A move of one replica or leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub queue: QueueId,
    pub kind: MoveKind,
    /// `None` if a missing replica is added.
    pub from: Option<BrokerId>,
    pub to: BrokerId,
    pub reason: Reason,
}

/// Why something moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A replica is missing, or its broker is leaving.
    Repair,
    /// A move's destination is gone or full, so the replica stays at the source.
    Cancelled,
    /// The preferred leader's broker must not lead.
    Drain,
    /// A rack has at least two more of the queue's replicas than another.
    Racks,
    /// The queue returns to the brokers that it is pinned to.
    Pin,
    /// An operator or an earlier controller started the move.
    Requested,
    Space,
    Load,
    Counts,
}

impl Reason {
    /// The words that operators see.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Reason::Repair => "repair",
            Reason::Cancelled => "cancelled move",
            Reason::Drain => "drain",
            Reason::Racks => "racks",
            Reason::Pin => "pin",
            Reason::Requested => "requested",
            Reason::Space => "disk space",
            Reason::Load => "load",
            Reason::Counts => "counts",
        }
    }

    pub(super) fn urgency(self) -> Urgency {
        match self {
            Reason::Repair | Reason::Cancelled | Reason::Drain => Urgency::Repair,
            Reason::Space => Urgency::Space,
            Reason::Racks | Reason::Pin | Reason::Requested | Reason::Load | Reason::Counts => {
                Urgency::Balance
            }
        }
    }
}

/// A move never waits for a less urgent one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    Balance,
    Space,
    Repair,
}

/// What a lack of disk space prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No broker has space for a replica of `queues` queues, of which `first` is one.
    NoSpaceForRepair { first: QueueId, queues: u64 },
    /// The broker's disk is filling, and none of its replicas can move.
    NoRelief(BrokerId),
}
