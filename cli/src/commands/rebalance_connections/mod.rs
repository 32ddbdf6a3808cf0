//! `bellwether cluster rebalance --connections`: gradually closes the surplus connections of
//! crowded brokers. The command drives every step, so nothing is closed after it has ended.

mod plan;
mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use bellwether_client::stats::{Page, PortLoad};
use bellwether_client::{BrokerId, Client};
use plan::Plan;

use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;

/// The pause between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Rebalances the connections, or with `dry_run` shows how many would be closed.
pub async fn run(client: &Client, json: bool, dry_run: bool) -> Result<(), Failure> {
    let (loads, drained) = survey(client).await?;
    let used = loads.items.iter().filter(|load| load.connections > 0);
    let ports: BTreeSet<&str> = used.map(|load| load.port.as_str()).collect();
    let mut plans: Vec<Plan> =
        ports.into_iter().map(|port| Plan::new(port, &loads.items, &drained)).collect();
    if dry_run {
        for plan in &mut plans {
            while let Some(request) = plan.dry_run_request() {
                plan.record(request.broker, &client.shed_connections(&request).await?);
            }
        }
        return report::print(&plans, &loads.unanswered, json, dry_run);
    }
    let mut signals = Signals::catch()?;
    let mut unanswered = loads.unanswered;
    let ended = tokio::select! {
        ended = close_surplus(client, &mut plans, &mut unanswered) => ended,
        () = signals.next() => Err(Failure::Interrupted),
    };
    if ended.is_ok() || plans.iter().any(|plan| plan.closed() > 0) {
        report::print(&plans, &unanswered, json, dry_run)?;
    }
    ended?;
    report::check_balanced(&plans)
}

/// The current counts, and the brokers that are being drained.
async fn survey(client: &Client) -> Result<(Page<PortLoad>, BTreeSet<BrokerId>), Failure> {
    let status = client.cluster_status().await?;
    let drained = status.brokers.iter().filter(|one| one.drain.is_some());
    Ok((client.port_loads().await?, drained.map(|one| one.address.broker).collect()))
}

async fn close_surplus(
    client: &Client,
    plans: &mut [Plan],
    unanswered: &mut Vec<BrokerId>,
) -> Result<(), Failure> {
    let bar = progress::bar(&progress::multi_bar(), "closed", None);
    let mut lines = progress::Lines::start();
    while !plans.iter().all(Plan::is_finished) {
        for plan in plans.iter_mut() {
            for request in plan.requests() {
                plan.record(request.broker, &client.shed_connections(&request).await?);
            }
        }
        let closed = plans.iter().map(Plan::closed).sum();
        bar.set_position(closed);
        lines.print_if_due(&bar, || format!("{closed} closed so far"));
        tokio::time::sleep(ROUND_INTERVAL).await;
        let (loads, drained) = survey(client).await?;
        for plan in plans.iter_mut() {
            plan.observe(&loads.items, &drained);
        }
        *unanswered = loads.unanswered;
    }
    bar.finish_and_clear();
    Ok(())
}
