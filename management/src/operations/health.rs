//! Cluster health: collects a report from every live broker and lists the issues by severity, and
//! causes before their effects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_client::admin::{AffectedQueues, BrokerAddress, ClusterStatus, HealthReport};
use bellwether_client::stats::BrokerCondition;
use bellwether_client::{BrokerId, Client, ErrorCode, QueryError, QueueName, VirtualHost};
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::blocked_transfers::BlockedTransfers;
use super::conditions::{Conditions, Degradation};
use super::index_overruns::IndexOverruns;
use super::leftovers::ClusterLeftovers;
use super::text::{brokers, grouped};

/// Per-broker timeout, so that one frozen broker cannot block the whole report.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

const COORDINATOR: &str = "The coordinator cannot be reached: elections and declarations are \
    blocked, and the status below may be stale.";
const LEFT_BEHIND: &str = "is left behind: it runs, but cannot reach the coordinator, and sends \
    its clients away. Check its network path to ZooKeeper";
const FAILED_DISK: &str = "has a failed disk: repair or replace it, and restart the broker";
const CORRUPTION: &str = "has detected corrupt or missing data since it started: see its log for the \
    location, and check the disk. A damaged replica is fetched again from a whole one; for a queue \
    that has none, `bellwether recover` salvages the intact messages";
const BELOW_MIN_ISR: &str = "below min-isr (cannot confirm publishes)";
const LOWERED_MIN_ISR: &str = "with a lowered min-isr (until enough replicas are in sync)";
const NO_DESCRIPTOR: &str = "has no file descriptor left for its journal and refuses publishes: \
    raise the open file limit (LimitNOFILE), or lower connections-max";
const LOW_DISK: &str =
    "is low on disk space: it throttles producers and refuses publishes to queues of class bulk";
const MEMORY: &str = "has reached its memory-limit: producers are blocked until consumers catch \
    up; its log names the largest pool";

/// Something that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issue {
    pub severity: Severity,
    /// What is wrong. It counts the queues or replicas in `subject` but does not name them.
    pub text: String,
    pub subject: Subject,
}

/// How urgent an issue is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// A broker is down, some requests fail, or data was lost.
    Critical,
    /// The cluster works, with less redundancy or headroom.
    Warning,
}

/// What an issue affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The cluster, or the brokers that the text names.
    Cluster,
    Queues(AffectedQueues),
    Replicas {
        count: u64,
        first: BTreeSet<(VirtualHost, QueueName, BrokerId)>,
    },
}

/// One broker's health report, or the reason it is unavailable.
pub type BrokerReport = (BrokerId, Result<HealthReport, ReportError>);

/// Why a live broker returned no health report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReportError {
    /// The broker requires TLS, and this command connected without it.
    RequiresTls,
    /// The broker refused the request.
    Refused(String),
    /// The broker did not respond.
    NoResponse(String),
}

impl From<QueryError> for ReportError {
    fn from(error: QueryError) -> ReportError {
        match error {
            QueryError::Refused { code: ErrorCode::TlsExpected, .. } => ReportError::RequiresTls,
            QueryError::Refused { message, .. } => ReportError::Refused(message),
            QueryError::Unavailable { last, .. } => ReportError::NoResponse(last),
            other => ReportError::NoResponse(other.to_string()),
        }
    }
}

/// Queries every live broker concurrently. The result is sorted by broker id.
pub async fn query_brokers(
    client: &Client,
    status: &ClusterStatus,
    limit: u32,
) -> Vec<BrokerReport> {
    let mut answers: Vec<BrokerReport> = pending_queries(client, status, limit).collect().await;
    answers.sort_by_key(|(broker, _)| *broker);
    answers
}

fn pending_queries<'a>(
    client: &'a Client,
    status: &ClusterStatus,
    limit: u32,
) -> FuturesUnordered<impl Future<Output = BrokerReport> + use<'a>> {
    let addresses = status.brokers.iter().map(|broker| broker.address.clone());
    addresses
        .map(|address: BrokerAddress| async move {
            let answer = client.health_report(&address, limit, QUERY_TIMEOUT).await;
            (address.broker, answer.map_err(ReportError::from))
        })
        .collect()
}

/// The merged health reports of all brokers.
///
/// The summary and the counts both come from this one view. Brokers' metadata can differ briefly,
/// so separate sources could report a healthy cluster next to a non-zero count.
pub struct HealthView {
    pub status: ClusterStatus,
    answers: Vec<BrokerReport>,
    /// Each category holds the report of the broker with the highest count.
    pub without_leader: AffectedQueues,
    pub tainted: AffectedQueues,
    pub below_min_isr: AffectedQueues,
    pub under_replicated: AffectedQueues,
    /// Blocked replica and leadership moves, one line each.
    stuck: Vec<String>,
    pub conditions: Conditions,
    pub transfers: BlockedTransfers,
    pub(super) overruns: IndexOverruns,
    pub leftovers: ClusterLeftovers,
    /// The issues of links, MQTT sessions and limits.
    pub(super) tenant_issues: Vec<Issue>,
    /// How many of the issues only say that a tenant is near a limit. They fail no check.
    pub near_limits: usize,
    /// The note on messages that consumers have held for long.
    pub(super) long_holds: Option<String>,
}

impl HealthView {
    /// Merges the reports, keeping the worst value in each category.
    pub fn new(status: &ClusterStatus, answers: &[BrokerReport], stuck: Vec<String>) -> HealthView {
        let worst = |counted: u64, category: fn(&HealthReport) -> &AffectedQueues| {
            let reports = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
            let highest = reports.map(category).rev().max_by_key(|queues| queues.count);
            let mut worst = highest.cloned().unwrap_or_default();
            worst.count = worst.count.max(counted);
            worst
        };
        HealthView {
            status: status.clone(),
            answers: answers.to_vec(),
            without_leader: worst(status.queues_without_leader, |report| &report.without_leader),
            tainted: worst(0, |report| &report.tainted),
            below_min_isr: worst(0, |report| &report.below_min_isr),
            under_replicated: worst(status.queues_under_replicated, |report| {
                &report.under_replicated
            }),
            stuck,
            conditions: Conditions::default(),
            transfers: BlockedTransfers::default(),
            overruns: IndexOverruns::default(),
            leftovers: ClusterLeftovers::default(),
            tenant_issues: Vec::new(),
            near_limits: 0,
            long_holds: None,
        }
    }

    /// Adds what the brokers have registered, which covers those that did not answer.
    #[must_use]
    pub fn with_conditions(self, conditions: Conditions) -> HealthView {
        HealthView { conditions, ..self }
    }

    /// The issues, most severe first, and within each severity causes before their effects. Empty
    /// when the cluster is healthy.
    pub fn issues(&self) -> Vec<Issue> {
        let reports: Vec<&HealthReport> =
            self.answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()).collect();
        let mut all = self.broker_issues(&reports);
        all.extend(self.queue_issues(&reports));
        all.sort_by_key(|issue| issue.severity != Severity::Critical);
        all
    }

    /// What an operator should know, although it fails no check.
    pub fn notes(&self) -> Vec<String> {
        // Without a session, a critical issue says more.
        let zookeeper =
            self.conditions.zookeeper_warning().filter(|_| self.status.coordinator_connected);
        let upgrade = self.conditions.finalize_line().map(str::to_owned);
        let notes = [zookeeper, upgrade, self.leftovers.note(), self.long_holds.clone()];
        notes.into_iter().flatten().collect()
    }

    /// What is wrong with the coordinator and the brokers.
    fn broker_issues(&self, reports: &[&HealthReport]) -> Vec<Issue> {
        use Degradation::{ClockDisputed, ClockSkewed, DiskFull, DiskStalled, Slow};
        use Severity::{Critical, Warning};
        let on_brokers = |severity, has_issue: fn(&HealthReport) -> bool, what: &'static str| {
            let affected = reports.iter().filter(move |one| has_issue(one));
            affected.map(move |one| issue(severity, format!("Broker {} {what}.", one.broker)))
        };
        let degraded = self.degradations(reports);
        let degraded = |severity, is_of_kind: fn(&Degradation) -> bool| {
            let affected = degraded.iter().filter(move |(_, one)| is_of_kind(one));
            affected.map(move |(broker, one)| issue(severity, one.describe(*broker)))
        };
        let mut all = Vec::new();
        all.extend(
            (!self.status.coordinator_connected).then(|| issue(Critical, COORDINATOR.into())),
        );
        all.extend(self.absent_brokers());
        let left_behind = self.conditions.registered.left_behind.iter();
        all.extend(left_behind.map(|id| issue(Critical, format!("Broker {id} {LEFT_BEHIND}."))));
        all.extend(self.conditions.too_old_lines().map(|text| issue(Critical, text)));
        all.extend(on_brokers(Critical, |one| one.store_failed, FAILED_DISK));
        all.extend(degraded(Critical, |one| *one == DiskStalled));
        all.extend(degraded(Critical, |one| matches!(one, DiskFull { .. })));
        all.extend(on_brokers(Critical, |one| one.journal_starved, NO_DESCRIPTOR));
        all.extend(on_brokers(Critical, |one| one.memory_above_limit, MEMORY));
        all.extend(degraded(Warning, |one| matches!(one, Slow { .. })));
        all.extend(degraded(Warning, |one| matches!(one, ClockSkewed { .. } | ClockDisputed)));
        all.extend(report_errors(&self.answers));
        all.extend(on_brokers(Warning, |one| one.damage > 0, CORRUPTION));
        all.extend(on_brokers(Warning, |one| one.disk_low && !one.disk_full, LOW_DISK));
        let certificates = reports.iter().filter_map(|one| certificate_issue(one));
        all.extend(certificates.map(|text| issue(Warning, text)));
        all
    }

    /// What is wrong with queues, links and tenants.
    fn queue_issues(&self, reports: &[&HealthReport]) -> Vec<Issue> {
        use Severity::{Critical, Warning};
        let warning = |text| issue(Warning, text);
        let has_answered = |broker| reports.iter().any(|one| one.broker == broker);
        let mut all = Vec::from_iter(stopped(reports, &self.leftovers));
        all.extend(self.leftovers.orphan_issue());
        all.extend(queues(Critical, "without a leader", &self.without_leader));
        all.extend(self.rack_floor());
        all.extend(queues(Critical, BELOW_MIN_ISR, &self.below_min_isr));
        all.extend(queues(Critical, "tainted (by an unclean leader election)", &self.tainted));
        all.extend(queues(Warning, "under-replicated", &self.under_replicated));
        all.extend(queues(Warning, LOWERED_MIN_ISR, &self.conditions.registered.lowered_min_isr));
        all.extend(self.leftovers.warnings(has_answered));
        all.extend(self.stuck.iter().cloned().map(warning));
        all.extend(self.overruns.issues(has_answered));
        all.extend_from_slice(&self.tenant_issues);
        all.extend(self.transfers.lines(has_answered).into_iter().map(warning));
        all.extend(self.critical_racks());
        all.extend(self.conditions.site_warnings().into_iter().map(warning));
        all.extend(self.conditions.import_problem_lines().map(warning));
        all
    }

    /// Only a warning if they were drained of all replicas.
    fn absent_brokers(&self) -> Option<Issue> {
        let absent = &self.status.absent;
        let is_missed = absent.iter().any(|one| one.copies > 0 || one.drain.is_none());
        let severity = if is_missed { Severity::Critical } else { Severity::Warning };
        let ids: Vec<BrokerId> = absent.iter().map(|one| one.broker).collect();
        (!ids.is_empty()).then(|| issue(severity, format!("Not live: {}.", brokers(&ids))))
    }

    /// A broker's own report counts as well as its registration, which it cannot update without
    /// the coordinator.
    fn degradations(&self, reports: &[&HealthReport]) -> Vec<(BrokerId, Degradation)> {
        let mut merged: BTreeMap<BrokerId, BrokerCondition> =
            self.conditions.registered.brokers.iter().cloned().collect();
        for report in reports {
            let condition = merged.entry(report.broker).or_default();
            condition.disk_full |= report.disk_full;
            condition.disk_stalled |= report.disk_stalled;
        }
        let each = merged.into_iter().flat_map(|(broker, condition)| {
            let free = self.conditions.disk_free.get(&broker).copied();
            Degradation::all(&condition, free).into_iter().map(move |one| (broker, one))
        });
        each.collect()
    }

    /// Its queues are named as being below min-isr.
    fn rack_floor(&self) -> Option<Issue> {
        let paused = self.conditions.registered.racks.below_min_racks.count;
        let text = format!(
            "min-racks is 2, and pauses the confirms and deliveries of the queues whose live \
             in-sync replicas are in one rack: {}. {}",
            grouped(paused),
            self.conditions.rack_floor_advice()
        );
        (paused > 0).then(|| issue(Severity::Critical, text))
    }

    fn critical_racks(&self) -> impl Iterator<Item = Issue> {
        self.conditions.registered.critical_racks.iter().filter_map(|(rack, affected)| {
            let rack = self.conditions.describe_rack(rack);
            queues(Severity::Warning, &format!("that would stop if {rack} were lost"), affected)
        })
    }
}

fn issue(severity: Severity, text: String) -> Issue {
    Issue { severity, text, subject: Subject::Cluster }
}

fn queues(severity: Severity, what: &str, troubled: &AffectedQueues) -> Option<Issue> {
    (troubled.count > 0).then(|| Issue {
        severity,
        text: format!("Queues {what}: {}", grouped(troubled.count)),
        subject: Subject::Queues(troubled.clone()),
    })
}

/// Orphaned logs have an issue of their own.
fn stopped(reports: &[&HealthReport], leftovers: &ClusterLeftovers) -> Option<Issue> {
    let orphans = leftovers.orphans();
    let others = |one: &&HealthReport| {
        let own = orphans.iter().filter(|(.., broker)| *broker == one.broker);
        one.stopped_count.saturating_sub(own.count() as u64)
    };
    let count: u64 = reports.iter().map(others).sum();
    let first = reports.iter().flat_map(|one| {
        one.stopped.iter().map(|copy| (copy.virtual_host.clone(), copy.queue.clone(), one.broker))
    });
    let first = first.filter(|replica| !orphans.contains(replica));
    (count > 0).then(|| Issue {
        severity: Severity::Critical,
        text: format!("Replicas stopped after an error: {}", grouped(count)),
        subject: Subject::Replicas { count, first: first.collect() },
    })
}

/// Reports a rejected or expiring certificate. Open connections keep working, so the problem would
/// otherwise stay hidden until clients reconnect.
fn certificate_issue(one: &HealthReport) -> Option<String> {
    let refused = one.certificate_refused.then_some(
        "rejected its new certificate files and still uses the old ones: see its log for the \
         reason",
    );
    let ends = one.certificate_ends.map(|ends| {
        let at = std::time::UNIX_EPOCH + Duration::from_secs(ends);
        format!(
            "uses a certificate that expires at {}: new connections fail after that, so replace \
             it",
            humantime::format_rfc3339_seconds(at)
        )
    });
    let problems: Vec<String> = refused.map(str::to_owned).into_iter().chain(ends).collect();
    (!problems.is_empty()).then(|| format!("Broker {} {}.", one.broker, problems.join("; and it ")))
}

fn report_errors(answers: &[BrokerReport]) -> Vec<Issue> {
    let (mut secure, mut issues) = (Vec::new(), Vec::new());
    for (broker, answer) in answers {
        match answer {
            Ok(_) => {}
            Err(ReportError::RequiresTls) => secure.push(*broker),
            Err(ReportError::Refused(why)) => {
                let text = format!("Broker {broker} is live but refused the health query: {why}.");
                issues.push(issue(Severity::Warning, text));
            }
            Err(ReportError::NoResponse(why)) => {
                let text = format!("Broker {broker} is live but did not respond ({why}).");
                issues.push(issue(Severity::Critical, text));
            }
        }
    }
    if !secure.is_empty() {
        let verb = if secure.len() == 1 { "requires" } else { "require" };
        let text = format!(
            "Live, but not queried: {} {verb} TLS. Pass --tls, or --tls-ca FILE with the CA of \
             their certificates.",
            brokers(&secure)
        );
        issues.push(issue(Severity::Warning, text));
    }
    issues
}
