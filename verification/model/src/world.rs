//! The model's state: the coordinator's document, the brokers and their disks, requests in flight,
//! and history variables.

use crate::log::{Log, Rank, Record, RecordKind};

/// The number of brokers, each with one replica of the queue.
pub const BROKERS: usize = 3;

/// Which broker: an index below [`BROKERS`].
pub type Id = usize;

/// One incarnation of a broker, which corresponds to one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation {
    pub broker: u8,
    pub number: u8,
}

/// The in-sync set: for each broker the store that is in it, if one is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Isr(pub [Option<u8>; BROKERS]);

impl Isr {
    #[must_use]
    pub fn len(self) -> u8 {
        self.0.iter().map(|store| u8::from(store.is_some())).sum()
    }

    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[must_use]
    pub fn has(self, broker: Id, store: u8) -> bool {
        self.0[broker] == Some(store)
    }

    #[must_use]
    pub fn with(mut self, broker: Id, store: u8) -> Isr {
        self.0[broker] = Some(store);
        self
    }

    #[must_use]
    pub fn without(mut self, broker: Id) -> Isr {
        self.0[broker] = None;
        self
    }

    pub fn members(self) -> impl Iterator<Item = (Id, u8)> {
        self.0
            .into_iter()
            .enumerate()
            .filter_map(|(broker, store)| store.map(|store| (broker, store)))
    }
}

/// The queue's document in the coordinator, changed by compare-and-set on its version only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct State {
    pub version: u8,
    pub epoch: u8,
    pub leader: Option<Incarnation>,
    pub isr: Isr,
    /// Set once a tombstone has replaced the queue: one bit for each broker that it still lists.
    pub deleted: Option<u8>,
    /// The last two elections of sole survivors, newest first.
    pub survivors: [Option<Survivor>; 2],
    /// A replica has returned with records that a sole survivor lacked.
    pub tainted: bool,
}

/// The election of a sole survivor: the epoch that it won, and the rank of its log then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Survivor {
    pub epoch: u8,
    pub rank: Rank,
}

/// What a broker knows about the completeness of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Trust {
    Verified,
    /// The broker has restarted, and its disk may have lost synced data.
    Unverified,
    /// The broker leads unverified, and an ISR member has vouched for it in this epoch.
    Vouched,
}

/// A compare-and-set: `proposal` if the version still is `version`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cas {
    pub version: u8,
    pub proposal: State,
}

/// What a broker is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    Down,
    Idle,
    /// Follows the leader and epoch in `seen`. `agreed` means that the log is reconciled, so the
    /// broker appends and reports.
    Follows {
        agreed: bool,
    },
    /// Has stopped answering the epoch in `seen`. `before` is the previous value of `stopped`.
    Candidate {
        before: u8,
        agreed: bool,
    },
    /// Leads the epoch in `seen`, which begins at offset `start`.
    Leads {
        start: u8,
    },
    /// Keeps its replica unchanged and takes no further part.
    Halted,
}

/// A follower's report to its leader in the current epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Report {
    pub store: u8,
    pub durable: u8,
}

/// One broker with its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Broker {
    /// The id of the current disk.
    pub store: u8,
    /// The synced log. `log` also has the appends and truncations since the last sync.
    pub disk: Log,
    pub log: Log,
    pub high_watermark: u8,
    pub incarnation: u8,
    pub role: Role,
    /// The last state that the broker has read.
    pub seen: State,
    /// This incarnation has made a synced read.
    pub metadata_synced: bool,
    /// The session has expired, and the broker does not know yet.
    pub expired: bool,
    /// The highest epoch that the broker has stopped answering, or 0.
    pub stopped: u8,
    /// A campaign from an earlier incarnation: the epoch that it stopped answering, and the
    /// previous value of `stopped`.
    pub abandoned: Option<(u8, u8)>,
    /// A proposed change whose result the broker does not know yet.
    pub pending: Option<Cas>,
    /// The followers' reports, if this broker leads.
    pub reports: [Option<Report>; BROKERS],
    /// The lease grants that must expire before this broker delivers.
    pub waits: LeaseGrants,
    pub trust: Trust,
    /// History variable: this is the one broker whose disk fails in a search with damage.
    pub faulty: bool,
    /// History variable: the log before its last truncation, to which damage can revert it.
    pub before_truncation: Log,
}

/// Lease grants, one bit per ordered pair of brokers. The grantor does not deliver as a successor
/// until its grant expires. The grantee counts a shorter time, so one expiry moment serves for
/// both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LeaseGrants(pub u16);

impl LeaseGrants {
    #[must_use]
    pub fn one(from: Id, to: Id) -> LeaseGrants {
        LeaseGrants(1 << (from * BROKERS + to))
    }

    #[must_use]
    pub fn has(self, other: LeaseGrants) -> bool {
        self.0 & other.0 == other.0
    }

    #[must_use]
    pub fn and(self, other: LeaseGrants) -> LeaseGrants {
        LeaseGrants(self.0 | other.0)
    }

    #[must_use]
    pub fn but(self, other: LeaseGrants) -> LeaseGrants {
        LeaseGrants(self.0 & !other.0)
    }
}

/// How often each bounded event has occurred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Spent {
    pub messages: u8,
    pub isr_changes: u8,
    pub crashes: u8,
    pub wipes: u8,
    pub expiries: u8,
    pub late_answers: u8,
    pub settles: u8,
    pub moves: u8,
    pub deletes: u8,
    pub damages: u8,
    pub blackouts: u8,
    pub survivors: u8,
}

/// History variables: invisible to the brokers, and used only to check the guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Past {
    /// Everything that was ever committed, in its order.
    pub committed: Log,
    /// Messages that a leader appended after its deposition, one bit each.
    pub late: u8,
    /// Messages that were appended after the queue was deleted.
    pub orphaned: u8,
    /// Messages that were refused as not done.
    pub refused: u8,
    /// The leader of each epoch, as the broker's index plus one.
    pub leaders: [u8; 8],
    /// The queue has relied on one replica alone, so damage to that replica may lose data.
    pub waived: bool,
    pub broken: Broken,
}

impl Past {
    /// The committed log up to its last message or settle.
    #[must_use]
    pub fn confirmed(&self) -> Log {
        self.committed.without_final_starts()
    }
}

/// Violations that occur during a step and are not visible in the resulting state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Broken {
    pub two_leaders: bool,
    pub confirmed_after_deposition: bool,
    pub reordered: bool,
    pub truncated_committed: bool,
    pub confirmed_after_delete: bool,
    pub confirmed_refused: bool,
    pub lost_silently: bool,
}

/// The complete state of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct World {
    pub state: State,
    /// Requests on their way to the coordinator, at most one for each broker's session.
    pub in_flight: [Option<Cas>; BROKERS],
    /// A delayed state on its way from the coordinator to a broker.
    pub late: Option<(u8, State)>,
    pub brokers: [Broker; BROKERS],
    pub grants: LeaseGrants,
    pub spent: Spent,
    pub past: Past,
}

impl World {
    /// The initial state: three in-sync replicas, led by the first broker, which has committed its
    /// epoch start.
    #[must_use]
    pub fn begin() -> World {
        let mut log = Log::default();
        log.push(Record { epoch: 1, what: RecordKind::EpochStart });
        let leader = Some(Incarnation { broker: 0, number: 1 });
        let state = State {
            version: 1,
            epoch: 1,
            leader,
            isr: Isr([Some(0); BROKERS]),
            ..State::default()
        };
        let follower = Broker {
            store: 0,
            disk: log,
            log,
            high_watermark: 1,
            incarnation: 1,
            role: Role::Follows { agreed: true },
            seen: state,
            metadata_synced: true,
            expired: false,
            stopped: 0,
            abandoned: None,
            pending: None,
            reports: [None; BROKERS],
            waits: LeaseGrants::default(),
            trust: Trust::Verified,
            faulty: false,
            before_truncation: Log::default(),
        };
        let report = Some(Report { store: 0, durable: 1 });
        let first =
            Broker { role: Role::Leads { start: 0 }, reports: [None, report, report], ..follower };
        let mut leaders = [0; 8];
        leaders[1] = 1;
        World {
            state,
            in_flight: [None; BROKERS],
            late: None,
            brokers: [first, follower, follower],
            grants: LeaseGrants::default(),
            spent: Spent::default(),
            past: Past { committed: log, leaders, ..Past::default() },
        }
    }
}

impl Broker {
    /// The length of the synced prefix of the log.
    #[must_use]
    pub fn durable(&self) -> u8 {
        self.disk.shared_with(self.log)
    }

    #[must_use]
    pub fn is_up(&self) -> bool {
        !matches!(self.role, Role::Down | Role::Halted)
    }

    #[must_use]
    pub fn may_answer(&self, epoch: u8) -> bool {
        epoch > self.stopped
    }

    /// The start offset of the epoch that this broker leads, once it serves.
    #[must_use]
    pub fn serves(&self) -> Option<u8> {
        match self.role {
            Role::Leads { start } if self.high_watermark > start => Some(start),
            _ => None,
        }
    }

    /// Whether the broker has proposed a change that ends its leadership. It accepts, confirms and
    /// delivers nothing until that is decided.
    #[must_use]
    pub fn leaves(&self) -> bool {
        let leaves =
            |cas: &Cas| cas.proposal.epoch > self.seen.epoch || cas.proposal.deleted.is_some();
        self.pending.as_ref().is_some_and(leaves)
    }
}
