//! Input for `queue explain` and `recover`: a queue's state in the coordinator, plus each broker's
//! report on its replica.

use std::time::Duration;

use bellwether_client::admin::{
    BrokerAddress, Member, Offset, QueueCondition, ReplicaDetail, ReplicaRole,
};
use bellwether_client::recovery::BrokerRecovery;
use bellwether_client::{BrokerId, Client, ErrorCode, QueryError, QueueClass, QueueName};
use bellwether_protocol::client::ReplicaEvidence;
use futures::stream::{FuturesUnordered, StreamExt as _};

use super::conditions::Conditions;

/// Per-broker timeout, so that one frozen broker cannot block the whole report.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout when the broker may have to read its log to count messages.
const COUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// A broker's response to a replica status query.
#[derive(Clone, Debug, PartialEq)]
pub enum ReplicaReport {
    Replica(ReplicaDetail),
    /// The broker has no replica of the queue.
    NoReplica,
    /// The broker is registered as live but did not respond.
    NoResponse(String),
    /// The broker is not live.
    Down,
}

/// A broker that holds, or should hold, a replica.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaHost {
    pub broker: BrokerId,
    pub report: ReplicaReport,
    /// The replica's own input to the recovery rule. `None` if the replica was not open when asked.
    pub evidence: Option<ReplicaEvidence>,
}

impl ReplicaHost {
    pub fn replica(&self) -> Option<&ReplicaDetail> {
        match &self.report {
            ReplicaReport::Replica(copy) => Some(copy),
            ReplicaReport::NoReplica | ReplicaReport::NoResponse(_) | ReplicaReport::Down => None,
        }
    }
}

/// Everything gathered about one queue.
#[derive(Clone, Debug, PartialEq)]
pub struct Facts {
    pub condition: QueueCondition,
    /// The brokers that are assigned a replica, are in the ISR, or hold a replica, sorted by id.
    pub hosts: Vec<ReplicaHost>,
    /// The leader's disk usage, if it reported any.
    pub disk: Disk,
    /// The brokers' racks and degradations, and the racks that this queue depends on.
    pub brokers: Conditions,
}

/// Disk usage level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Disk {
    #[default]
    Normal,
    /// Low on space: publishes to queues of class bulk are refused.
    Low,
    /// Nearly full: publishes are refused, to queues of class vital last.
    Full,
}

impl Facts {
    pub fn host(&self, broker: BrokerId) -> Option<&ReplicaHost> {
        self.hosts.iter().find(|holder| holder.broker == broker)
    }

    pub fn is_live(&self, broker: BrokerId) -> bool {
        self.condition.live.iter().any(|live| live.life.broker == broker)
    }

    /// The leader, if its incarnation is still live.
    pub fn leader(&self) -> Option<BrokerId> {
        let leader = self.condition.leader?;
        self.condition.live.iter().any(|live| live.life == leader).then_some(leader.broker)
    }

    pub fn is_slow(&self, broker: BrokerId) -> bool {
        self.brokers.registered.of(broker).is_some_and(|one| one.slow.is_some())
    }

    pub fn in_sync(&self, member: Member) -> bool {
        self.condition.isr.contains(&member)
    }

    /// The status of ISR member `member`, if its broker still has that replica and reports it as
    /// usable.
    pub fn usable(&self, member: Member) -> Option<&ReplicaDetail> {
        let copy = self.host(member.broker)?.replica()?;
        let fit = !matches!(copy.role, ReplicaRole::Stopped | ReplicaRole::Fetches);
        (fit && copy.member == member).then_some(copy)
    }

    /// Whether the leader's disk is too full for this queue's class. Always `false` for class
    /// vital, whose lower threshold only shows when a publish is refused.
    pub fn refuses_publishes(&self) -> bool {
        match self.condition.queue.class {
            QueueClass::Bulk => self.disk != Disk::Normal,
            QueueClass::Standard => self.disk == Disk::Full,
            QueueClass::Vital => false,
        }
    }

    pub fn address(&self, broker: BrokerId) -> Option<BrokerAddress> {
        let live = self.condition.live.iter().find(|live| live.life.broker == broker)?;
        Some(BrokerAddress { broker, address: live.address.clone() })
    }
}

/// Queries `broker` again, for a separate count of the messages below offset `below`.
pub async fn recount_below(client: &Client, facts: &mut Facts, broker: BrokerId, below: Offset) {
    let Some(address) = facts.address(broker) else { return };
    let queue = facts.condition.queue.name.clone();
    let (below, timeout) = (Some(below), COUNT_TIMEOUT);
    let answer = client.replica_status(&address, queue.as_str(), true, below, timeout).await;
    let answer = report_of(answer.map(|status| status.copy));
    if let Some(holder) = facts.hosts.iter_mut().find(|holder| holder.broker == broker) {
        holder.report = answer;
    }
}

/// Reads the queue's coordinator state, then queries every live broker for its replica. With
/// `count`, brokers also count the messages in their replicas.
pub async fn gather(client: &Client, queue: &str, count: bool) -> Result<Facts, QueryError> {
    let condition = client.queue_condition(queue).await?;
    let brokers = Conditions::query(client, Some(queue), 0).await?;
    let mut asked: FuturesUnordered<_> = condition
        .live
        .iter()
        .map(|live| BrokerAddress { broker: live.life.broker, address: live.address.clone() })
        .map(|address| ask_host(client, address, &condition.queue.name, count))
        .collect();
    let mut hosts: Vec<ReplicaHost> = Vec::new();
    while let Some(holder) = asked.next().await {
        hosts.push(holder?);
    }
    drop(asked);
    let counted = condition.isr.iter().map(|member| member.broker);
    let expected: Vec<BrokerId> = condition
        .queue
        .replicas
        .iter()
        .copied()
        .chain(counted)
        .chain(condition.queue.leader)
        .collect();
    hosts.retain(|holder| expected.contains(&holder.broker) || holder.replica().is_some());
    for broker in expected {
        if hosts.iter().all(|holder| holder.broker != broker) {
            hosts.push(ReplicaHost { broker, report: ReplicaReport::Down, evidence: None });
        }
    }
    hosts.sort_by_key(|holder| holder.broker);
    let mut facts = Facts { condition, hosts, disk: Disk::default(), brokers };
    if let Some(address) = facts.leader().and_then(|leader| facts.address(leader)) {
        facts.disk = disk_of(client, &address).await;
    }
    Ok(facts)
}

async fn ask_host(
    client: &Client,
    address: BrokerAddress,
    queue: &QueueName,
    count: bool,
) -> Result<ReplicaHost, QueryError> {
    let broker = address.broker;
    let timeout = if count { COUNT_TIMEOUT } else { STATUS_TIMEOUT };
    let answer = client.replica_status(&address, queue.as_str(), count, None, timeout).await;
    // Fail instead of continuing: without this broker's report, a healthy queue could appear
    // degraded.
    if let Err(QueryError::Refused { code: ErrorCode::TlsExpected, .. }) = answer {
        return Err(requires_tls(broker));
    }
    let mut host =
        ReplicaHost { broker, report: report_of(answer.map(|status| status.copy)), evidence: None };
    if host.replica().is_some() {
        match BrokerRecovery::new(client, &address, STATUS_TIMEOUT).evidence(queue).await {
            Ok(evidence) => host.evidence = evidence,
            Err(error) => host.report = report_of(Err(error)),
        }
    }
    Ok(host)
}

fn requires_tls(broker: BrokerId) -> QueryError {
    let message = format!(
        "cannot query the replica on broker {broker}, which requires TLS: pass --tls, or --tls-ca \
         FILE with the CA of its certificate"
    );
    QueryError::Refused { code: ErrorCode::TlsExpected, message }
}

/// Best effort: a refused or unanswered query counts as normal usage, so that the queue is still
/// explained.
async fn disk_of(client: &Client, address: &BrokerAddress) -> Disk {
    match client.health_report(address, 0, STATUS_TIMEOUT).await {
        Ok(report) if report.disk_full => Disk::Full,
        Ok(report) if report.disk_low => Disk::Low,
        Ok(_) | Err(_) => Disk::Normal,
    }
}

fn report_of(answer: Result<Option<ReplicaDetail>, QueryError>) -> ReplicaReport {
    match answer {
        Ok(Some(copy)) => ReplicaReport::Replica(copy),
        Ok(None) => ReplicaReport::NoReplica,
        // The query is read-only, so an unknown outcome only means that there was no response.
        Err(QueryError::Unknown { message }) => ReplicaReport::NoResponse(message),
        Err(error) => ReplicaReport::NoResponse(error.to_string()),
    }
}
