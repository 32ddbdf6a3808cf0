//! `bellwether cluster status`: the cluster's health issues, replica moves and brokers.

use bellwether_client::admin::{AffectedQueues, BalanceReport, ClusterStatus, Drain, MoveProgress};
use bellwether_client::{BrokerId, Client};
use bellwether_management::operations::{balance, open_ports, replica_moves};
use serde_json::json;

use super::table::{counted, grouped, print_json, print_line, print_table, table};
use super::{balance_tables, health};
use crate::outcome::Failure;

/// Prints the status. With `check`, fails if there is any issue.
pub async fn run(client: &Client, json: bool, check: bool) -> Result<(), Failure> {
    // JSON output can list more queue names than is readable in a terminal.
    let named = if json { health::NAMED_JSON_MAX } else { health::NAMED_MAX };
    let health::HealthReport { view, moves, balance: report } =
        health::HealthReport::gather(client, named).await?;
    let status = &view.status;
    if json {
        print_json(&as_json(status, &view, moves, report.as_ref().ok()))?;
    } else {
        print(status, &view, moves)?;
        match &report {
            Ok(report) => print_balance(report)?,
            Err(why) => print_line(&format!("\nThe brokers' loads are unknown: {why}."))?,
        }
    }
    match view.issues().iter().filter(|issue| issue.fails_check()).count() {
        needs @ 1.. if check => Err(Failure::NotDone(format!(
            "{} attention: see above",
            counted(needs as u64, "issue needs", "issues need")
        ))),
        _ => Ok(()),
    }
}

/// The released value of `drain` in `--json`.
fn drain_name(drain: Option<Drain>) -> Option<&'static str> {
    drain.map(|drain| match drain {
        Drain::Leaderships => "leaderships",
        Drain::Copies => "copies",
    })
}

fn as_json(
    status: &ClusterStatus,
    view: &health::HealthView,
    moves: Option<MoveProgress>,
    report: Option<&BalanceReport>,
) -> serde_json::Value {
    let brokers = status.brokers.iter().map(|broker| {
        let usage = report.and_then(|report| balance::usage_of(report, broker.address.broker));
        let shown = json!({
            "id": broker.address.broker.0,
            "address": broker.address.address,
            "incarnation": broker.incarnation,
            "version": broker.version,
            "leads": broker.leads,
            "copies": broker.copies,
            "drain": drain_name(broker.drain),
            "usage": usage.map(balance::usage_json),
        });
        view.conditions.annotate(broker.address.broker, shown)
    });
    let absent = status.absent.iter().map(|broker| {
        json!({
            "id": broker.broker.0,
            "copies": broker.copies,
            "drain": drain_name(broker.drain),
        })
    });
    let racks = view.conditions.registered.critical_racks.iter();
    let racks = racks.map(|(rack, queues)| json!({ "rack": rack, "queues": queues.count }));
    let ports = view.conditions.registered.open_ports.iter().map(
        |port| json!({ "broker": port.broker.0, "setting": port.setting, "address": port.address }),
    );
    let retyped = view.conditions.registered.retyped_exchanges.iter();
    let retyped =
        retyped.map(|(host, name)| json!({ "vhost": host.as_str(), "name": name.as_str() }));
    let registered = &view.conditions.registered;
    let exposed = &registered.racks.exposed_to_rack_loss;
    let survives_rack_loss = (view.conditions.rack_survival_line())
        .map(|_| exposed.count == 0 && view.conditions.racks().len() > 1);
    let servers = registered.racks.coordinator_servers.iter();
    let servers = servers.map(|(address, serves)| json!({ "address": address, "serving": serves }));
    let links = registered.racks.links.iter().map(|link| {
        json!({
            "from": link.from,
            "to": link.to,
            "reachable": link.is_reachable,
            "round_trip_us": link.round_trip_us,
        })
    });
    json!({
        "cluster": status.cluster.to_string(),
        "attention": health::lines(view),
        "notes": view.notes(),
        "brokers": brokers.collect::<Vec<_>>(),
        "absent": absent.collect::<Vec<_>>(),
        "critical_racks": racks.collect::<Vec<_>>(),
        "queues_with_lowered_min_isr": view.conditions.registered.lowered_min_isr.count,
        "queues_paused": view.conditions.registered.paused.count,
        "paused": queue_names(&registered.paused),
        "min_racks": registered.racks.min_racks.max(1),
        "queues_below_min_racks": registered.racks.below_min_racks.count,
        "survives_rack_loss": survives_rack_loss,
        "queues_exposed_to_rack_loss": exposed.count,
        "exposed_to_rack_loss": queue_names(exposed),
        "rack_links": links.collect::<Vec<_>>(),
        "zookeeper_servers": servers.collect::<Vec<_>>(),
        "zookeeper_members": registered.racks.coordinator_members,
        "open_ports": ports.collect::<Vec<_>>(),
        "retyped_exchanges": retyped.collect::<Vec<_>>(),
        "blocked_transfers": view.transfers.as_json(),
        "set_aside_files": view.leftovers.file_count(),
        "set_aside_offline": view.leftovers.offline().len(),
        "controller": status.controller.map(|broker| broker.0),
        "coordinator_connected": status.coordinator_connected,
        "session_timeout_ms": status.session_timeout_ms,
        "queues": status.queues,
        "queues_without_leader": view.without_leader.count,
        "queues_under_replicated": view.under_replicated.count,
        "replica_moves": moves.map(|moves| json!({
            "done": moves.done,
            "running": moves.running,
            "waiting": moves.waiting,
            "seconds_left": moves.time_left().map(|left| left.as_secs()),
        })),
        "balance": report.map(|report| json!({
            "running": report.running.iter().map(balance::move_json).collect::<Vec<_>>(),
            "obstacles": report.obstacles,
            "repairs_only": report.repairs_only,
        })),
        "tombstones": status.tombstones.iter().map(|(broker, count)| json!({ "broker": broker.0, "count": count })).collect::<Vec<_>>(),
    })
}

fn queue_names(queues: &AffectedQueues) -> Vec<serde_json::Value> {
    let named = queues.first.iter();
    named.map(|(host, name)| json!({ "vhost": host.as_str(), "name": name.as_str() })).collect()
}

/// Lists the offline brokers that have not acknowledged queue tombstones. Live brokers are omitted
/// because they acknowledge within moments.
fn tombstones(status: &ClusterStatus) -> Option<String> {
    let is_live = |broker: BrokerId| status.brokers.iter().any(|one| one.address.broker == broker);
    let away = status.tombstones.iter().filter(|(broker, _)| !is_live(*broker));
    let each: Vec<String> =
        away.map(|(broker, count)| format!("broker {broker} ({})", grouped(*count))).collect();
    (!each.is_empty()).then(|| {
        format!(
            "Deleted queues may remain on the disks of offline brokers: {}. Each broker removes \
             them when it returns; use `cluster retire` for one that never will.",
            each.join(", ")
        )
    })
}

/// One line for each live broker that is drained.
fn drained(status: &ClusterStatus) -> Vec<String> {
    let each = status.brokers.iter().filter_map(|broker| {
        let does = match broker.drain? {
            Drain::Leaderships => "is drained of leaderships",
            Drain::Copies => "is drained of replicas, or retired",
        };
        let broker = broker.address.broker;
        Some(format!("Broker {broker} {does}, until `bellwether cluster drain {broker} --undo`."))
    });
    each.collect()
}

fn print(
    status: &ClusterStatus,
    view: &health::HealthView,
    moves: Option<MoveProgress>,
) -> Result<(), Failure> {
    let troubles = health::lines(view);
    match troubles[..] {
        [] if view.conditions.zookeeper_warning().is_some() => {
            print_line("The cluster is healthy, but its ZooKeeper ensemble is degraded.\n")?;
        }
        [] => print_line("The cluster is healthy.\n")?,
        _ => print_line("Issues, most severe first:")?,
    }
    for line in &troubles {
        print_line(&format!("  - {line}"))?;
    }
    if !troubles.is_empty() {
        print_line("")?;
    }
    if let Some(line) = view.conditions.paused_line() {
        print_line(&format!("{line}\n"))?;
    }
    for note in view.notes() {
        print_line(&format!("{note}\n"))?;
    }
    let mut warnings = open_ports::lines(&view.conditions.registered.open_ports);
    warnings.extend(view.conditions.retyped_exchange_lines());
    if !warnings.is_empty() {
        print_line(&format!("Security warnings:\n  - {}\n", warnings.join("\n  - ")))?;
    }
    let connected = if status.coordinator_connected { "connected" } else { "NOT CONNECTED" };
    let controller = status
        .controller
        .map_or_else(|| "none".to_owned(), |controller| format!("broker {controller}"));
    print_line(&format!("Cluster {}", status.cluster))?;
    print_line(&format!(
        "Coordinator: {connected}, session timeout {} ms; controller: {controller}",
        status.session_timeout_ms
    ))?;
    print_line(&format!(
        "Queues: {}, without a leader {}, under-replicated {}",
        grouped(status.queues),
        grouped(view.without_leader.count),
        grouped(view.under_replicated.count),
    ))?;
    let moves = moves.as_ref().map(replica_moves::describe);
    let conditions = &view.conditions;
    let sites = [
        conditions.zookeeper_line(),
        conditions.rack_survival_line(),
        conditions.round_trips_line(),
    ];
    for line in
        sites.into_iter().flatten().chain(moves).chain(drained(status)).chain(tombstones(status))
    {
        print_line(&line)?;
    }
    print_line("")?;
    print_brokers(status, &view.conditions)
}

fn print_brokers(status: &ClusterStatus, conditions: &health::Conditions) -> Result<(), Failure> {
    let mut headers =
        vec!["broker", "address", "leads", "replicas", "drained of", "version", "run id"];
    headers.extend(health::condition_headers(conditions));
    let mut rows = table(&headers);
    // List offline brokers first, since they matter most during an incident.
    for broker in &status.absent {
        let cells = [
            broker.broker.to_string(),
            "NOT LIVE".to_owned(),
            "-".to_owned(),
            grouped(broker.copies),
            drained_of(broker.drain).to_owned(),
            "-".to_owned(),
            "-".to_owned(),
        ];
        rows.add_row(cells.into_iter().chain(health::condition_cells(conditions, broker.broker)));
    }
    for broker in &status.brokers {
        let cells = [
            broker.address.broker.to_string(),
            broker.address.address.clone(),
            grouped(broker.leads),
            grouped(broker.copies),
            drained_of(broker.drain).to_owned(),
            broker.version.clone(),
            broker.incarnation.clone(),
        ];
        let id = broker.address.broker;
        rows.add_row(cells.into_iter().chain(health::condition_cells(conditions, id)));
    }
    print_table(&rows)
}

fn drained_of(drain: Option<Drain>) -> &'static str {
    match drain {
        None => "-",
        Some(Drain::Leaderships) => "leaderships",
        Some(Drain::Copies) => "replicas",
    }
}

fn print_balance(report: &BalanceReport) -> Result<(), Failure> {
    if !report.brokers.is_empty() {
        print_line("")?;
        print_table(&balance_tables::usage(&report.brokers))?;
    }
    if !report.running.is_empty() {
        print_line("\nMoves under way:")?;
        print_table(&balance_tables::running(&report.running))?;
    }
    if report.repairs_only {
        print_line(&format!("\n{}", balance_tables::REPAIRS_ONLY))?;
    }
    Ok(())
}
