//! Health issues: what needs an operator, as data. Severity and wording both follow from it, so no
//! caller has to read a text.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use bellwether_client::admin::AffectedQueues;
use bellwether_client::{BrokerId, QueueName, VirtualHost};

use super::conditions::Degradation;
use super::text::{brokers, grouped};

/// Something that needs an operator. Its text counts queues and replicas, but does not name them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Issue {
    CoordinatorUnreachable,
    NotLive {
        brokers: Vec<BrokerId>,
        /// Whether any of them still has replicas, or was not drained.
        is_missed: bool,
    },
    /// These brokers require TLS, and were asked without it.
    NotQueried(Vec<BrokerId>),
    Broker(BrokerId, BrokerTrouble),
    Queues(QueueTrouble, AffectedQueues),
    /// Like `Queues`, where topic logs are counted apart.
    TopicLogs(QueueTrouble, AffectedQueues),
    Replicas {
        trouble: ReplicaTrouble,
        count: u64,
        first: BTreeSet<(VirtualHost, QueueName, BrokerId)>,
    },
    /// The rack floor has paused this many queues. They are named as being below min-isr.
    RackFloor {
        paused: u64,
        advice: String,
    },
    /// A sentence of a feature, which that feature's own commands print too.
    Finding(Finding, String),
}

/// How urgent an issue is. The more urgent sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// A broker is down, some requests fail, or data was lost.
    Critical,
    /// The cluster works, with less redundancy or headroom.
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrokerTrouble {
    LeftBehind,
    TooOld {
        version: String,
    },
    FailedDisk,
    Degraded(Degradation),
    NoDescriptor,
    MemoryLimit,
    Corruption,
    LowDisk,
    /// Open connections keep working, so this would otherwise stay hidden until clients reconnect.
    Certificate {
        is_refused: bool,
        ends_unix_s: Option<u64>,
    },
    RefusedQuery(String),
    NoResponse(String),
    Unreported {
        what: &'static str,
        why: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueTrouble {
    WithoutLeader,
    BelowMinIsr,
    Tainted,
    UnderReplicated,
    LoweredMinIsr,
    /// They depend on the rack that this describes.
    DependOn(String),
    Paused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaTrouble {
    Stopped,
    Orphaned,
    CannotSetAside,
    OutOfIndexMemory,
}

/// The kind of an [`Issue::Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    BlockedMove,
    BlockedTransfer,
    Site,
    Import,
    Link,
    Sessions,
    LimitReached,
    LimitUnknown,
    /// A tenant uses 80% or more of a limit, which concerns only that tenant.
    LimitNear,
    /// Something to know, which the command line prints below the issues.
    Note,
}

impl Issue {
    /// The issue of these queues, if there are any.
    #[must_use]
    pub fn of_queues(trouble: QueueTrouble, affected: &AffectedQueues) -> Option<Issue> {
        (affected.count > 0).then(|| Issue::Queues(trouble, affected.clone()))
    }

    #[must_use]
    pub fn severity(&self) -> Severity {
        use {BrokerTrouble as B, Degradation as D, QueueTrouble as Q, ReplicaTrouble as R};
        let is_critical = match self {
            Issue::CoordinatorUnreachable | Issue::RackFloor { .. } => true,
            Issue::NotLive { is_missed, .. } => *is_missed,
            Issue::NotQueried(_) => false,
            Issue::Broker(_, trouble) => match trouble {
                B::LeftBehind | B::TooOld { .. } | B::NoResponse(_) => true,
                B::FailedDisk | B::NoDescriptor | B::MemoryLimit => true,
                B::Degraded(D::DiskStalled | D::DiskFull { .. }) => true,
                B::Degraded(D::Slow { .. } | D::ClockSkewed { .. } | D::ClockDisputed) => false,
                B::Corruption | B::LowDisk | B::Certificate { .. } => false,
                B::RefusedQuery(_) | B::Unreported { .. } => false,
            },
            Issue::Queues(trouble, _) | Issue::TopicLogs(trouble, _) => match trouble {
                Q::WithoutLeader | Q::BelowMinIsr | Q::Tainted => true,
                Q::UnderReplicated | Q::LoweredMinIsr | Q::DependOn(_) | Q::Paused => false,
            },
            Issue::Replicas { trouble, .. } => match trouble {
                R::Stopped | R::Orphaned | R::OutOfIndexMemory => true,
                R::CannotSetAside => false,
            },
            Issue::Finding(kind, _) => *kind == Finding::LimitReached,
        };
        if is_critical { Severity::Critical } else { Severity::Warning }
    }

    /// Whether `cluster status --check` fails for this issue.
    #[must_use]
    pub fn fails_check(&self) -> bool {
        !matches!(self, Issue::Finding(Finding::LimitNear | Finding::Note, _))
    }
}

impl Finding {
    pub fn issues(self, texts: impl IntoIterator<Item = String>) -> impl Iterator<Item = Issue> {
        texts.into_iter().map(move |text| Issue::Finding(self, text))
    }
}

impl fmt::Display for Issue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Issue::CoordinatorUnreachable => f.write_str(
                "The coordinator cannot be reached: elections and declarations are blocked, and the \
                 status below may be stale.",
            ),
            Issue::NotLive { brokers: ids, .. } => write!(f, "Not live: {}.", brokers(ids)),
            Issue::NotQueried(ids) => write!(
                f,
                "Live, but not queried: {} {} TLS. Pass --tls, or --tls-ca FILE with the CA of their \
                 certificates.",
                brokers(ids),
                if ids.len() == 1 { "requires" } else { "require" }
            ),
            Issue::Broker(broker, trouble) => write!(f, "Broker {broker} {trouble}"),
            Issue::Queues(trouble, all) => write!(f, "Queues {trouble}: {}", grouped(all.count)),
            Issue::TopicLogs(trouble, all) => {
                write!(f, "MQTT and STOMP topic logs {trouble}: {}", grouped(all.count))
            }
            Issue::Replicas { trouble, count, .. } => {
                write!(f, "Replicas {trouble}: {}", grouped(*count))
            }
            Issue::RackFloor { paused, advice } => write!(
                f,
                "min-racks is 2, and pauses the confirms and deliveries of the queues whose live \
                 in-sync replicas are in one rack: {}. {advice}",
                grouped(*paused)
            ),
            Issue::Finding(_, text) => f.write_str(text),
        }
    }
}

/// The words that follow "Broker 3".
impl fmt::Display for BrokerTrouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BrokerTrouble::LeftBehind => f.write_str(
                "is left behind: it runs, but cannot reach the coordinator, and sends its clients \
                 away. Check its network path to ZooKeeper.",
            ),
            BrokerTrouble::TooOld { version } => write!(
                f,
                "runs version {version}, which is too old for the other brokers. Stop it and upgrade \
                 it. Until then, no upgraded broker can start or rejoin."
            ),
            BrokerTrouble::FailedDisk => {
                f.write_str("has a failed disk: repair or replace it, and restart the broker.")
            }
            BrokerTrouble::Degraded(degradation) => f.write_str(&degradation.with_effect()),
            BrokerTrouble::NoDescriptor => f.write_str(
                "has no file descriptor left for its journal and refuses publishes: raise the open \
                 file limit (LimitNOFILE), or lower connections-max.",
            ),
            BrokerTrouble::MemoryLimit => f.write_str(
                "has reached its memory-limit: producers are blocked until consumers catch up; its \
                 log names the largest pool.",
            ),
            BrokerTrouble::Corruption => f.write_str(
                "has detected corrupt or missing data since it started: see its log for the \
                 location, and check the disk. A damaged replica is fetched again from a whole one; \
                 for a queue that has none, `bellwether recover` salvages the intact messages.",
            ),
            BrokerTrouble::LowDisk => f.write_str(
                "is low on disk space: it throttles producers and refuses publishes to queues of \
                 class bulk.",
            ),
            BrokerTrouble::Certificate { is_refused, ends_unix_s } => {
                write!(f, "{}.", certificate_problems(*is_refused, *ends_unix_s).join("; and it "))
            }
            BrokerTrouble::RefusedQuery(why) => {
                write!(f, "is live but refused the health query: {why}.")
            }
            BrokerTrouble::NoResponse(why) => write!(f, "is live but did not respond ({why})."),
            BrokerTrouble::Unreported { what, why } => {
                write!(f, "did not report its {what}: {why}.")
            }
        }
    }
}

impl fmt::Display for QueueTrouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            QueueTrouble::WithoutLeader => "without a leader",
            QueueTrouble::BelowMinIsr => "below min-isr (cannot confirm publishes)",
            QueueTrouble::Tainted => "tainted (by an unclean leader election)",
            QueueTrouble::UnderReplicated => "under-replicated",
            QueueTrouble::LoweredMinIsr => {
                "with a lowered min-isr (until enough replicas are in sync)"
            }
            QueueTrouble::DependOn(rack) => {
                return write!(f, "that would stop if {rack} were lost");
            }
            QueueTrouble::Paused => "whose deliveries are paused",
        })
    }
}

impl fmt::Display for ReplicaTrouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ReplicaTrouble::Stopped => "stopped after an error",
            ReplicaTrouble::Orphaned => {
                "stopped because their queues no longer exist (if those were deleted, run \
                 `bellwether cluster drop-orphaned-logs`)"
            }
            ReplicaTrouble::CannotSetAside => {
                "that cannot set aside messages which their leader lacks (free disk space, or give \
                 the messages up with `bellwether set-aside discard QUEUE`)"
            }
            ReplicaTrouble::OutOfIndexMemory => {
                "out of index memory (as leaders they refuse publishes; shorten the backlog or \
                 raise memory-limit)"
            }
        })
    }
}

fn certificate_problems(is_refused: bool, ends_unix_s: Option<u64>) -> Vec<String> {
    let refused = "rejected its new certificate files and still uses the old ones: see its log for \
                   the reason";
    let ends = ends_unix_s.map(|ends| {
        let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(ends));
        format!(
            "uses a certificate that expires at {at}: new connections fail after that, so replace it"
        )
    });
    is_refused.then(|| refused.to_owned()).into_iter().chain(ends).collect()
}
