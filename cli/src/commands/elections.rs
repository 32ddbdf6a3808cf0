//! `bellwether elections`: lists recent leader elections.

use bellwether_client::admin::{BrokerIncarnation, ElectionReport};
use bellwether_client::{Client, QueueName};
use clap::Args;
use serde_json::json;

use super::ClientArgs;
use super::explain::diagnosis::time;
use super::stream::partitioned;
use super::table::{grouped, print_json, print_table, table};
use crate::outcome::Failure;

/// Flags of `elections`.
#[derive(Args, Debug)]
pub struct ElectionsArgs {
    /// Show only this queue's elections
    queue: Option<QueueName>,
    /// Maximum number of elections to show
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs `elections`.
pub async fn run(args: ElectionsArgs) -> Result<(), Failure> {
    let client = args.client.client_in_existing_vhost().await?;
    let elections = match &args.queue {
        Some(name) => of_queue(&client, name, args.limit).await?,
        None => client.elections(None, args.limit).await?,
    };
    if args.client.json {
        return print_json(&elections.iter().map(as_json).collect());
    }
    let mut rows = table(&["when", "queue", "epoch", "from", "to", "trigger", "took"]);
    for election in &elections {
        let from = election
            .from
            .map_or_else(|| "-".to_owned(), |incarnation| incarnation.broker.to_string());
        rows.add_row([
            time(election.at_ms),
            election.queue.to_string(),
            election.epoch.to_string(),
            from,
            election.to.broker.to_string(),
            trigger(election),
            format!("{} ms", grouped(election.took_ms)),
        ]);
    }
    print_table(&rows)
}

/// The elections of a queue, or of all partitions of a partitioned stream.
async fn of_queue(
    client: &Client,
    name: &QueueName,
    limit: u32,
) -> Result<Vec<ElectionReport>, Failure> {
    let Some(partitions) = partitioned::partitions(client, name.as_str()).await? else {
        return Ok(client.elections(Some(name.as_str()), limit).await?);
    };
    let mut all = Vec::new();
    for partition in &partitions {
        all.extend(client.elections(Some(partition.as_str()), limit).await?);
    }
    all.sort_by_key(|election| std::cmp::Reverse(election.at_ms));
    all.truncate(limit as usize);
    Ok(all)
}

fn trigger(election: &ElectionReport) -> String {
    match &election.why {
        Some(why) => format!("{}: {why}", election.trigger),
        None => election.trigger.clone(),
    }
}

fn as_json(election: &ElectionReport) -> serde_json::Value {
    let incarnation = |incarnation: BrokerIncarnation| json!({ "broker": incarnation.broker.0, "incarnation": incarnation.incarnation.to_string() });
    json!({
        "queue": election.queue.as_str(),
        "virtual_host": election.virtual_host.as_str(),
        "epoch": election.epoch.0,
        "at_ms": election.at_ms,
        "from": election.from.map(incarnation),
        "to": incarnation(election.to),
        "trigger": election.trigger,
        "why": election.why,
        "took_ms": election.took_ms,
    })
}
