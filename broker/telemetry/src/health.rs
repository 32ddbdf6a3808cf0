//! Broker health and readiness: the conditions that keep clients away or need an operator.

use std::fmt;

use bellwether_coordinator::records::PREVIOUS_RELEASE;
use tokio::sync::watch;

/// A fault, or a transient state in which the broker is not fully ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthIssue {
    /// Not registered yet: recovering the journal, waiting for the coordinator, or waiting for the
    /// previous incarnation's registration to expire.
    Starting,
    /// The definitions file has not been imported yet.
    Importing,
    /// Handing over leaderships and shutting down.
    Stopping,
    /// The coordinator session has expired and has no successor yet. A session that is only
    /// disconnected is not an issue, because the data plane keeps serving.
    NoSession,
    /// The coordinator has lost the cluster's state. An operator must rebuild it or accept the
    /// loss; restarting the broker does not help.
    CoordinatorStateLost,
    /// The broker has run on another copy of the coordinator. An operator must let it rejoin.
    Stray,
    /// A live broker is older than the previous release, or runs that release before its upgrade
    /// is finalized. This broker does not register.
    PeerTooOld,
    /// The broker cannot reach the coordinator, and its peers have gone on without it.
    LeftBehind,
    /// The broker holds publishes while it replaces a session that ended during a stall.
    Resyncing,
    /// The replicas assigned to this broker have not all been in sync since it started. Clients may
    /// connect, but a rolling restart must wait for this to clear.
    CatchingUp,
    /// Journal writes and syncs are not returning. The broker resigns its leaderships until they
    /// do.
    DiskStalls,
    /// The disk is too full to replicate, and another broker has space.
    DiskFull,
    /// A shard has stopped responding, so its queues serve no client.
    ShardHung,
    /// A write or sync failed. The store is unusable until a restart has verified it.
    StoreFailed(String),
}

impl HealthIssue {
    /// Whether the issue needs a restart or an operator, as opposed to clearing by itself.
    fn is_permanent(&self) -> bool {
        match self {
            HealthIssue::Starting
            | HealthIssue::Importing
            | HealthIssue::Stopping
            | HealthIssue::NoSession
            | HealthIssue::CoordinatorStateLost
            | HealthIssue::Stray
            | HealthIssue::PeerTooOld
            | HealthIssue::LeftBehind
            | HealthIssue::Resyncing
            | HealthIssue::CatchingUp
            | HealthIssue::DiskFull
            | HealthIssue::DiskStalls => false,
            HealthIssue::ShardHung | HealthIssue::StoreFailed(_) => true,
        }
    }
}

impl HealthIssue {
    fn blocks_readiness(&self) -> bool {
        *self != HealthIssue::CatchingUp
    }
}

impl fmt::Display for HealthIssue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HealthIssue::Starting => {
                f.write_str("starting: not registered with the coordinator yet")
            }
HealthIssue::Importing => f.write_str("starting: the definitions are not imported yet"),
            HealthIssue::Stopping => f.write_str("stopping: handing over its queues"),
            HealthIssue::NoSession => f.write_str("no coordinator session"),
            HealthIssue::CoordinatorStateLost => f.write_str(
                "the coordinator has lost the cluster's state: run `bellwether cluster rebuild`, or \
                 give up all data with `bellwether cluster accept-empty`",
            ),
            HealthIssue::Stray => f.write_str(
                "stray: this broker has run on another copy of the coordinator; run `bellwether \
                 cluster rejoin`",
            ),
            HealthIssue::PeerTooOld => write!(f,
                "waiting: a rolling upgrade works only from a finalized {PREVIOUS_RELEASE}; upgrade \
                 every broker to {PREVIOUS_RELEASE} and run `bellwether cluster finalize-upgrade`, or \
                 stop all older brokers"
            ),
            HealthIssue::LeftBehind => f.write_str(
                "left behind: this broker cannot reach the coordinator, and its peers have gone on \
                 without it; check its network path to ZooKeeper",
            ),
            HealthIssue::Resyncing => f.write_str(
                "resyncing: this broker holds publishes until it has read the metadata again",
            ),
            HealthIssue::CatchingUp => f.write_str(
                "catching up: the replicas on this broker have not been in sync since it started",
            ),
            HealthIssue::DiskStalls => {
                f.write_str("the disk is stalled: writes and syncs do not return; check the disk")
            }
            HealthIssue::DiskFull => f.write_str(
                "the disk is full: replicas on this broker wait for space; consume, purge or delete \
                 queues, or grow the file system",
            ),
            HealthIssue::ShardHung => f.write_str("a shard is not responding: restart the broker"),
            HealthIssue::StoreFailed(why) => {
                write!(f, "the store has failed and must be replaced: {why}")
            }
        }
    }
}

/// The broker's current health issues. Initially [`HealthIssue::Starting`] and [`HealthIssue::CatchingUp`].
#[derive(Debug)]
pub struct Health {
    issues: watch::Sender<Vec<HealthIssue>>,
    /// Why new clients should prefer another broker, although this one may be ready.
    avoidance: watch::Sender<Option<String>>,
}

impl Default for Health {
    fn default() -> Health {
        Health {
            issues: watch::Sender::new(vec![HealthIssue::Starting, HealthIssue::CatchingUp]),
            avoidance: watch::Sender::new(None),
        }
    }
}

impl Health {
    /// Adds an issue, unless it is already present.
    pub fn raise(&self, issue: HealthIssue) {
        self.issues.send_if_modified(|issues| {
            let new = !issues.contains(&issue);
            if new {
                issues.push(issue);
            }
            new
        });
    }

    /// Removes an issue.
    pub fn clear(&self, issue: &HealthIssue) {
        self.issues.send_modify(|issues| issues.retain(|known| known != issue));
    }

    /// All current issues.
    #[must_use]
    pub fn issues(&self) -> Vec<HealthIssue> {
        self.issues.borrow().clone()
    }

    /// The issues that should keep clients away. Empty when the broker is ready.
    #[must_use]
    pub fn readiness_issues(&self) -> Vec<HealthIssue> {
        self.issues().into_iter().filter(HealthIssue::blocks_readiness).collect()
    }

    /// The issues that will not clear by themselves. Empty when the broker is healthy.
    #[must_use]
    pub fn permanent_issues(&self) -> Vec<HealthIssue> {
        self.issues().into_iter().filter(HealthIssue::is_permanent).collect()
    }

    /// Sets why new clients should prefer another broker, or that they need not.
    pub fn set_avoidance(&self, reason: Option<String>) {
        self.avoidance.send_replace(reason);
    }

    /// Why new clients should prefer another broker.
    #[must_use]
    pub fn avoidance(&self) -> Option<String> {
        self.avoidance.borrow().clone()
    }

    /// Waits until the broker is ready for clients. A full disk does not count, or a service manager
    /// would kill the broker before it can free space.
    pub async fn until_ready(&self) {
        let mut issues = self.issues.subscribe();
        let blocks =
            |issue: &HealthIssue| issue.blocks_readiness() && *issue != HealthIssue::DiskFull;
        // The sender lives as long as `self`, so the wait ends only when the condition holds.
        let _ready = issues.wait_for(|issues| !issues.iter().any(blocks)).await;
    }
}
