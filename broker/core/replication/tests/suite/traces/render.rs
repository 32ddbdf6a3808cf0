//! The lines of a trace.

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::Epoch;
use bellwether_replication::Effect;

use crate::cluster::{Cluster, Step};
use crate::fixture::brokers;

/// The recorded steps without repetitions, and then the state and the logs.
pub fn output(cluster: &Cluster) -> Vec<String> {
    let mut lines = Vec::new();
    for (broker, step) in cluster.steps.iter().flatten() {
        let line = describe(step).map(|text| format!("{broker} {text}"));
        let new = line.filter(|line| !lines.contains(line));
        lines.extend(new);
    }
    lines.push(format!("= ZooKeeper: {}", state(&cluster.state)));
    for (broker, node) in &cluster.nodes {
        let mut records = Vec::from_iter(node.log.iter().copied().map(record));
        records.insert(node.replica.log().high_watermark.0 as usize, "|".to_owned());
        lines.push(format!("= log of {broker}: {}", records.join(" ")));
    }
    lines
}

fn record((epoch, message): (Epoch, Option<u64>)) -> String {
    message.map_or(format!("E{}", epoch.0), |message| format!("m{message}"))
}

fn state(state: &QueueState) -> String {
    let leader = state.leader.map_or("none".to_owned(), |leader| leader.broker.to_string());
    format!("epoch {}, leader {leader}, ISR {:?}", state.epoch, brokers(&state.isr))
}

fn describe(step: &Step) -> Option<String> {
    match step {
        Step::Effect(effect) => describe_effect(effect),
        Step::Position(it) => {
            Some(format!("replies: my log ends at {}, in epoch {}", it.log_end, it.last_epoch))
        }
        Step::Record(offset, it) => Some(format!("writes {} at {offset}", record(*it))),
        Step::Append(offset, message) => Some(format!("appends a client's m{message} at {offset}")),
        Step::Answer { message, is_confirm: true } => {
            Some(format!("-> client: m{message} is confirmed"))
        }
        Step::Answer { message, is_confirm: false } => {
            Some(format!("-> client: the outcome of m{message} is unknown"))
        }
        Step::Written(Some(version)) => {
            Some(format!("<- ZooKeeper: written as version {}", version.0))
        }
        Step::Written(None) => Some("<- ZooKeeper: refused, the version is outdated".to_owned()),
    }
}

fn describe_effect(effect: &Effect) -> Option<String> {
    Some(match effect {
        Effect::Cas { version, state: next } => {
            format!("-> ZooKeeper: if at version {}, set {}", version.0, state(next))
        }
        Effect::Subscribe { leader, subscription: it } => {
            format!("-> {}: subscribe to epoch {} from {}", leader.broker, it.epoch, it.log_end)
        }
        Effect::Unsubscribe { leader, epoch } => {
            format!("-> {}: unsubscribe from epoch {epoch}", leader.broker)
        }
        Effect::ReportDurable { leader, epoch, end } => {
            format!("-> {}: durable up to {end} in epoch {epoch}", leader.broker)
        }
        Effect::SendEpochEnd { to, last_epoch: Some(last), end, .. } => {
            format!("-> {}: in my log, epoch {last} ends at {end}", to.broker)
        }
        Effect::SendEpochEnd { to, last_epoch: None, .. } => {
            format!("-> {}: our logs share no epoch", to.broker)
        }
        Effect::RequestPositions { brokers } => {
            let names = Vec::from_iter(brokers.iter().map(ToString::to_string));
            format!("-> {}: where does your log end?", names.join(", "))
        }
        Effect::Stream { to, from } => format!("streams to {} from {from}", to.broker),
        Effect::Truncate { to } => format!("truncates its log at {to}"),
        Effect::HighWatermark { end } => format!("commits up to {end}"),
        Effect::Lead { epoch } => format!("leads epoch {epoch}"),
        Effect::Serve { .. } => "serves clients".to_owned(),
        Effect::StopLeading { epoch } => format!("stops leading epoch {epoch}"),
        Effect::ReadState
        | Effect::StopStream { .. }
        | Effect::AppendEpochStart { .. }
        | Effect::LeaseChanged
        | Effect::IsrChanged { .. } => return None,
        other => format!("{other:?}"),
    })
}
