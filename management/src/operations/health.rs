//! Cluster health: collects a report from every live broker and lists the issues by severity, and
//! causes before their effects.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_client::admin::{AffectedQueues, BrokerAddress, ClusterStatus, HealthReport};
use bellwether_client::stats::{BrokerCondition, BrokerConditions};
use bellwether_client::{BrokerId, Client, ErrorCode, QueryError};
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::blocked_transfers::BlockedTransfers;
use super::conditions::{Conditions, Degradation};
use super::index_overruns::IndexOverruns;
use super::issue::{BrokerTrouble, Finding, Issue, QueueTrouble, ReplicaTrouble};
use super::leftovers::ClusterLeftovers;

/// Per-broker timeout, so that one frozen broker cannot block the whole report.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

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
        all.sort_by_key(Issue::severity);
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
        let reported = |trouble: BrokerTrouble, has_it: fn(&HealthReport) -> bool| {
            let affected = reports.iter().filter(move |one| has_it(one));
            affected.map(move |one| Issue::Broker(one.broker, trouble.clone()))
        };
        let degraded = self.degradations(reports);
        let degraded = |is_of_kind: fn(&Degradation) -> bool| {
            let affected = degraded.iter().filter(move |(_, one)| is_of_kind(one));
            affected.map(|(id, one)| Issue::Broker(*id, BrokerTrouble::Degraded(one.clone())))
        };
        let BrokerConditions { left_behind, too_old, .. } = &self.conditions.registered;
        let mut all = Vec::new();
        all.extend((!self.status.coordinator_connected).then_some(Issue::CoordinatorUnreachable));
        all.extend(self.absent_brokers());
        all.extend(left_behind.iter().map(|id| Issue::Broker(*id, BrokerTrouble::LeftBehind)));
        for (id, version) in too_old.iter().cloned() {
            all.push(Issue::Broker(id, BrokerTrouble::TooOld { version }));
        }
        all.extend(reported(BrokerTrouble::FailedDisk, |one| one.store_failed));
        all.extend(degraded(|one| *one == DiskStalled));
        all.extend(degraded(|one| matches!(one, DiskFull { .. })));
        all.extend(reported(BrokerTrouble::NoDescriptor, |one| one.journal_starved));
        all.extend(reported(BrokerTrouble::MemoryLimit, |one| one.memory_above_limit));
        all.extend(degraded(|one| matches!(one, Slow { .. })));
        all.extend(degraded(|one| matches!(one, ClockSkewed { .. } | ClockDisputed)));
        all.extend(report_errors(&self.answers));
        all.extend(reported(BrokerTrouble::Corruption, |one| one.damage > 0));
        all.extend(reported(BrokerTrouble::LowDisk, |one| one.disk_low && !one.disk_full));
        all.extend(reports.iter().filter_map(|one| certificate_issue(one)));
        all
    }

    /// What is wrong with queues, links and tenants.
    fn queue_issues(&self, reports: &[&HealthReport]) -> Vec<Issue> {
        let has_answered = |broker| reports.iter().any(|one| one.broker == broker);
        let registered = &self.conditions.registered;
        let mut all = Vec::from_iter(stopped(reports, &self.leftovers));
        all.extend(self.leftovers.orphan_issue());
        all.extend(Issue::of_queues(QueueTrouble::WithoutLeader, &self.without_leader));
        all.extend(self.rack_floor());
        all.extend(Issue::of_queues(QueueTrouble::BelowMinIsr, &self.below_min_isr));
        all.extend(Issue::of_queues(QueueTrouble::Tainted, &self.tainted));
        all.extend(Issue::of_queues(QueueTrouble::UnderReplicated, &self.under_replicated));
        all.extend(Issue::of_queues(QueueTrouble::LoweredMinIsr, &registered.lowered_min_isr));
        all.extend(self.leftovers.warnings(has_answered));
        all.extend(Finding::BlockedMove.issues(self.stuck.clone()));
        all.extend(self.overruns.issues(has_answered));
        all.extend_from_slice(&self.tenant_issues);
        all.extend(Finding::BlockedTransfer.issues(self.transfers.lines(has_answered)));
        for (rack, affected) in &registered.critical_racks {
            let trouble = QueueTrouble::DependOn(self.conditions.describe_rack(rack));
            all.extend(Issue::of_queues(trouble, affected));
        }
        all.extend(Finding::Site.issues(self.conditions.site_warnings()));
        all.extend(Finding::Import.issues(self.conditions.import_problem_lines()));
        all
    }

    fn absent_brokers(&self) -> Option<Issue> {
        let absent = &self.status.absent;
        let is_missed = absent.iter().any(|one| one.copies > 0 || one.drain.is_none());
        let brokers = Vec::from_iter(absent.iter().map(|one| one.broker));
        (!brokers.is_empty()).then_some(Issue::NotLive { brokers, is_missed })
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

    fn rack_floor(&self) -> Option<Issue> {
        let paused = self.conditions.registered.racks.below_min_racks.count;
        (paused > 0)
            .then(|| Issue::RackFloor { paused, advice: self.conditions.rack_floor_advice() })
    }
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
    let trouble = ReplicaTrouble::Stopped;
    (count > 0).then(|| Issue::Replicas { trouble, count, first: first.collect() })
}

fn certificate_issue(one: &HealthReport) -> Option<Issue> {
    let (is_refused, ends_unix_s) = (one.certificate_refused, one.certificate_ends);
    let trouble = BrokerTrouble::Certificate { is_refused, ends_unix_s };
    (is_refused || ends_unix_s.is_some()).then_some(Issue::Broker(one.broker, trouble))
}

fn report_errors(answers: &[BrokerReport]) -> Vec<Issue> {
    let (mut secure, mut issues) = (Vec::new(), Vec::new());
    for (broker, answer) in answers {
        match answer {
            Ok(_) => {}
            Err(ReportError::RequiresTls) => secure.push(*broker),
            Err(ReportError::Refused(why)) => {
                issues.push(Issue::Broker(*broker, BrokerTrouble::RefusedQuery(why.clone())));
            }
            Err(ReportError::NoResponse(why)) => {
                issues.push(Issue::Broker(*broker, BrokerTrouble::NoResponse(why.clone())));
            }
        }
    }
    if !secure.is_empty() {
        issues.push(Issue::NotQueried(secure));
    }
    issues
}
