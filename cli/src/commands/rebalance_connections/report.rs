//! The result of rebalancing connections, as a table or as JSON.

use bellwether_client::BrokerId;
use serde_json::json;

use super::plan::{Broker, Plan};
use crate::commands::table::{counted, print_json, print_line, print_table, print_warning, table};
use crate::outcome::Failure;

pub fn print(
    plans: &[Plan],
    unanswered: &[BrokerId],
    json: bool,
    dry_run: bool,
) -> Result<(), Failure> {
    let closed: u64 = plans.iter().map(Plan::closed).sum();
    let missing: u64 = plans.iter().map(Plan::missing).sum();
    if json {
        return print_json(&json!({
            "dry_run": dry_run,
            "closed": closed,
            "not_reconnected": missing,
            "ports": rows(plans).map(as_json).collect::<Vec<_>>(),
            "unanswered": unanswered.iter().map(|id| id.0).collect::<Vec<_>>(),
        }));
    }
    for id in unanswered {
        print_warning(&format!("broker {id} is left out: it does not answer"));
    }
    if missing > 0 {
        let clients = counted(missing, "client has", "clients have");
        print_warning(&format!("{clients} not reconnected"));
    }
    if plans.is_empty() {
        return print_line("There are no AMQP, MQTT or STOMP connections");
    }
    let verb = if dry_run { "would close" } else { "closed" };
    let mut lines = table(&["port", "broker", "before", "now", "share", verb, "spared"]);
    for (port, id, one) in rows(plans) {
        let numbers = [id.0.into(), one.before, one.connections, one.share, one.closed, one.spared];
        lines.add_row([port.to_owned()].into_iter().chain(numbers.map(|n| n.to_string())));
    }
    print_table(&lines)?;
    let more = if dry_run && closed > 0 { ", and more if clients return to them" } else { "" };
    let connections = counted(closed, "connection", "connections");
    print_line(&format!("\n{verb} {connections} of crowded brokers{more}"))
}

/// Fails, with the reasons, if a broker is still crowded.
pub fn check_balanced(plans: &[Plan]) -> Result<(), Failure> {
    let describe = |(port, id, broker): Row<'_>| {
        let Broker { connections, share, spared, .. } = broker;
        let cause = if *spared >= broker.surplus() {
            "the rest are spared, for example because of exclusive queues or wills"
        } else {
            "too few clients moved; check that they reconnect and know the other brokers"
        };
        format!("\n  - broker {id} has {connections} on {port}, for a share of {share}: {cause}")
    };
    let crowded: String = rows(plans).filter(|(.., one)| one.is_crowded()).map(describe).collect();
    if crowded.is_empty() {
        return Ok(());
    }
    Err(Failure::NotDone(format!("connections are still uneven:{crowded}")))
}

type Row<'a> = (&'a str, BrokerId, &'a Broker);

fn rows(plans: &[Plan]) -> impl Iterator<Item = Row<'_>> {
    plans.iter().flat_map(|plan| plan.brokers().iter().map(|(id, one)| (plan.port(), *id, one)))
}

fn as_json((port, id, broker): Row<'_>) -> serde_json::Value {
    json!({
        "port": port,
        "broker": id.0,
        "before": broker.before,
        "connections": broker.connections,
        "share": broker.share,
        "closed": broker.closed,
        "spared": broker.spared,
        "crowded": broker.is_crowded(),
    })
}
