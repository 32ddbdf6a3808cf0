//! `recover` for a queue that has no whole replica: previews and performs a salvage, which keeps
//! every message that any replica can still read.

use std::io::IsTerminal as _;
use std::time::Duration;

use bellwether_client::admin::SalvageReport;
use bellwether_client::{BrokerId, Client, QueueName};
use bellwether_management::operations::recovery::salvage_brokers;
use bellwether_protocol::ids::OffsetRange;
use serde_json::{Value, json};

use super::{RecoverArgs, confirm};
use crate::commands::explain::diagnosis::brokers;
use crate::commands::explain::facts::Facts;
use crate::commands::explain::{print_replicas, replica_json};
use crate::commands::table::{counted, grouped, print_json, print_line};
use crate::outcome::Failure;

/// A salvage reads the whole queue. A broker that dies meanwhile closes the connection.
const SALVAGE_TIMEOUT: Duration = Duration::from_hours(24);

/// The broker on which to salvage the queue, unless `chosen` names an intact replica to elect.
pub fn broker_for(facts: &Facts, chosen: Option<BrokerId>) -> Option<BrokerId> {
    let able = salvage_brokers(facts);
    match chosen {
        Some(chosen) => able.contains(&chosen).then_some(chosen),
        None => able.first().copied(),
    }
}

pub async fn run(
    client: &Client,
    facts: &Facts,
    broker: BrokerId,
    args: &RecoverArgs,
) -> Result<(), Failure> {
    let queue = &facts.condition.queue.name;
    let json = args.client.json;
    let address = facts
        .address(broker)
        .ok_or_else(|| Failure::NotDone(format!("broker {broker} is no longer live")))?;
    let preview = client.salvage(&address, queue, None, SALVAGE_TIMEOUT).await?;
    if !args.force && json {
        return print_json(&json!({
            "queue": queue.as_str(), "version": facts.condition.version, "obstacle": null,
            "prospects": [], "salvage": as_json(&preview),
            "copies": facts.hosts.iter().map(|host| replica_json(facts, host)).collect::<Vec<_>>(),
        }));
    }
    if !json {
        show(facts, &preview, args.force)?;
    }
    if !args.force {
        return Ok(());
    }
    let terminal = std::io::stdin();
    let terminal = terminal.is_terminal().then(|| terminal.lock());
    let question = format!("Salvage queue {queue} on broker {broker}?");
    confirm(warning(facts, &preview), &question, args.yes, terminal, &mut std::io::stderr())?;
    let done = client.salvage(&address, queue, Some(preview), SALVAGE_TIMEOUT).await?;
    if json {
        return print_json(&json!({
            "queue": queue.as_str(), "leader": broker.0, "epoch": done.epoch.next().0,
            "lost": done.lost, "more": done.unreadable > 0 || done.may_lack_tail,
            "salvage": as_json(&done),
        }));
    }
    for (broker, name) in &done.kept_files {
        print_line(&format!(
            "Broker {broker} keeps a damaged file as {name} in its data directory."
        ))?;
    }
    print_line(&summary(queue, broker, &done))
}

fn show(facts: &Facts, preview: &SalvageReport, is_forced: bool) -> Result<(), Failure> {
    print_line(&format!(
        "No replica of queue {} is whole. Salvage preview, from {}:",
        facts.condition.queue.name,
        brokers(&preview.sources)
    ))?;
    for line in findings(preview) {
        print_line(&format!("  - {line}"))?;
    }
    if !is_forced {
        print_line("\nNothing was changed. Pass --force to salvage the queue.")?;
    }
    print_line("")?;
    print_replicas(facts)
}

fn findings(report: &SalvageReport) -> Vec<String> {
    let messages = |count| counted(count, "message", "messages");
    let mut lines = vec![format!("Intact: {}.", messages(report.messages))];
    let at = offsets(&report.lost_offsets, report.lost);
    lines.push(format!("Lost: {}{at}.", messages(report.lost)));
    if report.unreadable > 0 {
        lines.push(format!(
            "Possibly lost: up to {} more, because nothing is left of the log{}.",
            grouped(report.unreadable),
            offsets(&report.unreadable_offsets, report.unreadable)
        ));
    }
    if report.may_lack_tail {
        lines.push("Possibly lost: the newest messages, because the log's end is unknown.".into());
    }
    if report.may_repeat > 0 {
        lines.push(format!(
            "May be delivered again: {}, which consumers or other queues may already have.",
            messages(report.may_repeat)
        ));
    }
    if let Some(renumbered) = report.renumbered {
        lines.push(format!(
            "Renumbered: {}, whose old offsets cannot be determined, from offset {} on.",
            messages(renumbered.count()),
            renumbered.first
        ));
    }
    lines
}

/// The listed `ranges`, which hold some or all of `total` offsets.
fn offsets(ranges: &[OffsetRange], total: u64) -> String {
    if ranges.is_empty() {
        return String::new();
    }
    let text = |range: &OffsetRange| match range.count() {
        1 => range.first.to_string(),
        _ => format!("{}-{}", range.first, range.end.0 - 1),
    };
    let listed: u64 = ranges.iter().map(|range| range.count()).sum();
    format!(
        " at {} {}{}",
        if total == 1 { "offset" } else { "offsets" },
        ranges.iter().map(text).collect::<Vec<_>>().join(", "),
        if listed < total { " and others" } else { "" }
    )
}

/// Names the in-sync replicas that the salvage cannot read.
fn warning(facts: &Facts, preview: &SalvageReport) -> Option<String> {
    let members = facts.condition.isr.iter().map(|member| member.broker);
    let away: Vec<BrokerId> = members.filter(|id| !preview.sources.contains(id)).collect();
    (!away.is_empty()).then(|| {
        format!(
            "This abandons the in-sync replicas on {}, which may be whole: starting one could \
             avoid the loss. Otherwise make sure that these brokers are stopped, because an \
             isolated leader keeps confirming messages, and those are lost too.",
            brokers(&away)
        )
    })
}

fn summary(queue: &QueueName, broker: BrokerId, done: &SalvageReport) -> String {
    let more = if done.unreadable > 0 || done.may_lack_tail { ", possibly more" } else { "" };
    format!(
        "broker {broker} has salvaged queue {queue} with {}: {} known to be lost{more}. The queue \
         is marked as tainted.",
        counted(done.messages, "message", "messages"),
        counted(done.lost, "is", "are"),
    )
}

fn as_json(report: &SalvageReport) -> Value {
    let range = |range: &OffsetRange| json!({ "first": range.first.0, "end": range.end.0 });
    let file = |(broker, name): &(BrokerId, String)| json!({ "broker": broker.0, "file": name });
    json!({
        "sources": report.sources.iter().map(|broker| broker.0).collect::<Vec<_>>(),
        "messages": report.messages,
        "lost": report.lost,
        "lost_offsets": report.lost_offsets.iter().map(range).collect::<Vec<_>>(),
        "unreadable": report.unreadable,
        "unreadable_offsets": report.unreadable_offsets.iter().map(range).collect::<Vec<_>>(),
        "may_lack_tail": report.may_lack_tail,
        "may_repeat": report.may_repeat,
        "renumbered": report.renumbered.as_ref().map(range),
        "kept_files": report.kept_files.iter().map(file).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use bellwether_client::admin::Offset;

    use super::*;

    #[test]
    fn preview_lists_what_is_lost_and_what_may_repeat() {
        let range = |first, end| OffsetRange::new(Offset(first), Offset(end));
        let mut report = SalvageReport::default();
        report.messages = 1_000;
        assert_eq!(findings(&report), ["Intact: 1,000 messages.", "Lost: 0 messages."]);
        (report.lost, report.lost_offsets) = (9, vec![range(3, 4), range(7, 10)]);
        (report.unreadable, report.unreadable_offsets) = (1, vec![range(20, 21)]);
        report.may_repeat = 5;
        let lines = findings(&report);
        assert_eq!(lines[1], "Lost: 9 messages at offsets 3, 7-9 and others.");
        assert!(
            lines[2].ends_with("up to 1 more, because nothing is left of the log at offset 20.")
        );
        assert!(lines[3].starts_with("May be delivered again: 5 messages"));
    }
}
