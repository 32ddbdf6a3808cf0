//! What needs attention: the issues that `bellwether cluster status` lists.

use axum::Json;
use bellwether_client::admin::AffectedQueues;
use bellwether_client::{QueueName, VirtualHost};
use bellwether_protocol::topic_log::is_topic_log;
use serde_json::{Value, json};

use crate::Caller;
use crate::api::{Answer, Route};
use crate::operations::health_report::HealthReport;
use crate::operations::issue::{Finding, Issue, QueueTrouble, Severity};
use crate::operations::{open_ports, replica_moves};

/// Maximum number of queues named per issue. The rest are only counted.
const NAMED_MAX: u32 = 5;

/// Maximum number of names per issue that are searched for topic logs.
const SEARCHED_MAX: u32 = 1_000;

pub(super) fn routes() -> Vec<Route> {
    let example = json!([{
        "severity": "critical",
        "text": "Queues without a leader: 1",
        "count": 1,
        "queues": [{ "vhost": "/", "name": "orders" }],
    }]);
    let summary = "List the cluster's health issues, most severe first";
    vec![Route::get("/api/bellwether/issues", list, summary).returns(example)]
}

async fn list(caller: Caller) -> Answer {
    let client = caller.any_client().await?;
    let HealthReport { view, moves, .. } = HealthReport::gather(&client, SEARCHED_MAX).await?;
    let conditions = &view.conditions;
    // Containers open the metrics port for their probes, which deserves no permanent warning here.
    let ports = conditions.registered.open_ports.iter();
    let ports = open_ports::lines(ports.filter(|port| port.setting != open_ports::METRICS_SETTING));
    let retyped: Vec<String> = conditions.retyped_exchange_lines().collect();
    let mut issues = view.issues();
    // The command line prints these notes below the issues.
    let notes =
        moves.iter().map(replica_moves::describe).chain(ports).chain(retyped).chain(view.notes());
    issues.extend(Finding::Note.issues(notes));
    issues.extend(Issue::of_queues(QueueTrouble::Paused, &conditions.registered.paused));
    let issues = issues.into_iter().flat_map(split_off_topic_logs);
    Ok(Json(issues.map(|issue| as_json(&issue)).collect()))
}

/// Counts topic logs in an issue of their own, because the API's totals do not count them as queues.
fn split_off_topic_logs(issue: Issue) -> Vec<Issue> {
    let Issue::Queues(trouble, all) = issue else { return vec![issue] };
    let (logs, queues): (Vec<_>, Vec<_>) =
        all.first.into_iter().partition(|(_, name)| is_topic_log(name.as_str()));
    let logs = AffectedQueues { count: logs.len() as u64, first: logs };
    let queues = AffectedQueues { count: all.count.saturating_sub(logs.count), first: queues };
    let of_queues = Issue::of_queues(trouble.clone(), &queues);
    let of_logs = (logs.count > 0).then_some(Issue::TopicLogs(trouble, logs));
    of_queues.into_iter().chain(of_logs).collect()
}

fn as_json(issue: &Issue) -> Value {
    let queue = |host: &VirtualHost, name: &QueueName| json!({ "vhost": host.as_str(), "name": name.as_str() });
    let (count, mut queues): (u64, Vec<Value>) = match issue {
        Issue::Queues(_, all) | Issue::TopicLogs(_, all) => {
            (all.count, all.first.iter().map(|(host, name)| queue(host, name)).collect())
        }
        Issue::Replicas { count, first, .. } => {
            (*count, first.iter().map(|(host, name, _)| queue(host, name)).collect())
        }
        Issue::CoordinatorUnreachable
        | Issue::NotLive { .. }
        | Issue::NotQueried(_)
        | Issue::Broker(..)
        | Issue::RackFloor { .. }
        | Issue::Finding(..) => (0, Vec::new()),
    };
    queues.dedup();
    queues.truncate(NAMED_MAX as usize);
    let severity = match issue.severity() {
        Severity::Critical => "critical",
        Severity::Warning => "warning",
    };
    json!({ "severity": severity, "text": issue.to_string(), "count": count, "queues": queues })
}
