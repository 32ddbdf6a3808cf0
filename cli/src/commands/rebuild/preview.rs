//! The preview of a rebuild, as text and as JSON.

use bellwether_client::BrokerId;
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_coordinator::rebuild::install::Rebuild;
use bellwether_coordinator::rebuild::plan::{Plan, QueuePlan};
use serde_json::{Value, json};

use crate::commands::explain::diagnosis::brokers;
use crate::commands::table::listed;

pub fn lines(Rebuild { cluster, plan, .. }: &Rebuild) -> Vec<String> {
    let [queues, exchanges, users] = counts(plan);
    let mut lines = vec![
        format!("Cluster:     {cluster}, generation {}", plan.generation.number),
        format!("Present:     {}", brokers(&present(plan))),
        format!("Newest copy: broker {}", plan.source),
        format!("Contents:    queues {queues}, exchanges {exchanges}, users {users}"),
    ];
    if !plan.missing.is_empty() {
        lines.push(format!("Missing:     {}", brokers(&plan.missing)));
        lines.push(
            "At risk:     whatever only a missing broker has. If it outlived the others, confirmed \
             messages are lost, and deleted queues and withdrawn access come back. When it \
             returns, it sets its logs aside."
                .to_owned(),
        );
    }
    for QueuePlan { virtual_host, name, risk, .. } in &plan.queues {
        let line =
            |risk| format!("At risk:     queue {name} in virtual host {virtual_host}: {risk}");
        lines.extend(risk.map(line));
    }
    if !plan.rivals.is_empty() {
        lines.push(format!(
            "At risk:     the metadata changes of {}, made on another copy of the tree. Nothing \
             shows which copy was the real one, so deleted queues and withdrawn access may come back.",
            brokers(&plan.rivals)
        ));
    }
    if !plan.suspects.is_empty() {
        lines.push(format!(
            "Note:        {} may have used the outdated tree. Of the changes made there, only new \
             queues are kept.",
            brokers(&plan.suspects)
        ));
    }
    let links = plan.links_without_password.iter().map(|host| format!("the links of {host}"));
    let lost = Vec::from_iter(plan.without_password.iter().map(ToString::to_string).chain(links));
    if !lost.is_empty() {
        let why = match plan.has_wrong_key {
            true => {
                "To keep the passwords, restart the brokers with the former metadata-secret or, \
                     in its place, the former ZooKeeper login"
            }
            false => "The brokers had no metadata-secret, so set new passwords afterwards",
        };
        lines.push(format!("No password: {}. {why}.", listed(&lost)));
    }
    lines
}

pub fn json(Rebuild { cluster, plan, .. }: &Rebuild, is_rebuilt: bool) -> Value {
    let ids = |brokers: &[BrokerId]| Vec::from_iter(brokers.iter().map(|broker| broker.0));
    let queue = |queue: &QueuePlan| {
        json!({
            "vhost": queue.virtual_host.as_str(),
            "name": queue.name.as_str(),
            "candidates": ids(&queue.candidates),
            "last_epoch": queue.position.0,
            "log_end": queue.position.1,
            "risk": queue.risk.map(|risk| risk.to_string()),
        })
    };
    let [_, exchanges, users] = counts(plan);
    json!({
        "cluster": cluster.to_string(),
        "generation": plan.generation.number,
        "rebuilt": is_rebuilt,
        "needs_force": plan.needs_force(),
        "newest_copy": plan.source.0,
        "present": ids(&present(plan)),
        "missing": ids(&plan.missing),
        "used_outdated_tree": ids(&plan.suspects),
        "rival_history": ids(&plan.rivals),
        "queues": Vec::from_iter(plan.queues.iter().map(queue)),
        "exchanges": exchanges,
        "users": users,
        "without_password": Vec::from_iter(plan.without_password.iter().map(|it| it.as_str())),
        "links_without_password": Vec::from_iter(plan.links_without_password.iter().map(|it| it.as_str())),
    })
}

fn present(plan: &Plan) -> Vec<BrokerId> {
    plan.present.iter().map(|member| member.broker).collect()
}

/// The numbers of queues, exchanges and users.
fn counts(plan: &Plan) -> [usize; 3] {
    let [mut queues, mut exchanges, mut users] = [0; 3];
    for kind in plan.documents.keys().filter_map(paths::parse) {
        queues += usize::from(matches!(kind, PathKind::Queue(_)));
        exchanges += usize::from(matches!(kind, PathKind::Exchange(..)));
        users += usize::from(matches!(kind, PathKind::User(_)));
    }
    [queues, exchanges, users]
}
