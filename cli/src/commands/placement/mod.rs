//! `bellwether queue move` without a destination queue: sets a queue's leader, brokers, number of
//! replicas or pin.

mod wait;

use bellwether_client::admin::{Placement, PlacementChange};
use bellwether_client::{BrokerId, Client, QueueName};
use bellwether_management::operations::text::brokers;
use clap::Args;
use serde_json::json;

use super::cluster::broker_number;
use super::rack_warnings;
use super::table::{counted, print_json, print_line};
use crate::outcome::Failure;

/// The flags of `queue move` that move the queue itself.
#[derive(Args, Debug, Default, PartialEq, Eq)]
pub struct PlacementArgs {
    /// Make this broker the queue's leader; it must be one of the queue's brokers
    #[arg(long, value_name = "ID", value_parser = broker_number)]
    leader: Option<u32>,
    /// Put the queue's replicas on exactly these brokers, such as 1,2,3
    #[arg(long, value_name = "IDS", value_delimiter = ',', value_parser = broker_number)]
    brokers: Option<Vec<u32>>,
    /// Change the queue's number of replicas, 1 to 7
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: Option<u8>,
    /// Keep the balancer from changing the queue's brokers and leader
    #[arg(long)]
    pin: bool,
    /// Let the balancer move the queue again
    #[arg(long, conflicts_with = "pin")]
    unpin: bool,
    /// Show the new placement, or with TO the messages to move, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Return without waiting for the replicas and the leader to move
    #[arg(long)]
    no_wait: bool,
}

impl PlacementArgs {
    /// Whether a flag is set that a move of messages does not take.
    pub fn concerns_brokers(&self) -> bool {
        *self != PlacementArgs { dry_run: self.dry_run, ..PlacementArgs::default() }
    }

    pub fn change(&self) -> PlacementChange {
        let mut change = PlacementChange::default();
        change.leader = self.leader.map(BrokerId);
        change.brokers =
            self.brokers.as_ref().map(|ids| ids.iter().copied().map(BrokerId).collect());
        change.replicas = self.replicas;
        change.pin = (self.pin || self.unpin).then_some(self.pin);
        change.dry_run = self.dry_run;
        change
    }
}

/// Records the change, and waits until it has taken effect.
pub async fn run(
    client: &Client,
    queue: &QueueName,
    args: &PlacementArgs,
    json: bool,
) -> Result<(), Failure> {
    let change = args.change();
    let mut placement = client.place_queue(queue, change.clone()).await?;
    if change.brokers.is_some() || change.replicas.is_some() {
        rack_warnings::before_move(client, queue, &placement).await?;
    }
    let verb = if args.dry_run {
        "would have"
    } else if args.no_wait {
        "will have"
    } else {
        placement = wait::until_placed(client, queue, &change).await?;
        "has"
    };
    if !json {
        return print_line(&format!("queue {queue} {verb} {}", describe(&placement)));
    }
    print_json(&json!({
        "queue": queue.as_str(),
        "brokers": placement.brokers.iter().map(|broker| broker.0).collect::<Vec<_>>(),
        "preferred_leader": placement.brokers.first().map(|broker| broker.0),
        "replicas": placement.replicas,
        "min_isr": placement.min_isr,
        "pinned": placement.pinned,
        "dry_run": args.dry_run,
    }))
}

fn describe(placement: &Placement) -> String {
    let mut sorted = placement.brokers.clone();
    sorted.sort_unstable();
    let replicas = counted(placement.replicas.into(), "replica", "replicas");
    let mut text = format!("{replicas}, on {}", brokers(&sorted));
    if let missing @ 1.. = usize::from(placement.replicas).saturating_sub(sorted.len()) {
        text += &format!(" plus {missing} that the controller chooses");
    }
    if let Some(leader) = placement.brokers.first() {
        text += &format!("; preferred leader {leader}");
    }
    let pin = if placement.pinned { "pinned" } else { "not pinned, so the balancer may move it" };
    format!("{text}; min-isr {}; {pin}", placement.min_isr)
}
