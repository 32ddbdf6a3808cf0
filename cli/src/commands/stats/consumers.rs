//! `bellwether consumer`: lists the consumers of both protocols.

use bellwether_client::QueueName;
use bellwether_client::admin::UserName;
use bellwether_client::stats::{ClientQuery, ClientSort, ConsumerStats};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::connections::protocol_name;
use super::figures::{or_none, or_unknown};
use super::grid::{Column, WIDE};
use super::{ListingArgs, Order, warn_if_unanswered};
use crate::commands::ClientArgs;
use crate::commands::stream::partitioned;
use crate::commands::table::grouped;
use crate::outcome::Failure;

pub const ORDERS: [Order<ClientSort>; 5] = [
    Order::ascending("queue", "QUEUE", ClientSort::Queue),
    Order::ascending("address", "ADDRESS", ClientSort::Name),
    Order::ascending("user", "USER", ClientSort::User),
    Order::descending("unacked", "UNACKED", ClientSort::Unacked),
    Order::ascending("broker", "BROKER", ClientSort::Broker),
];

type ConsumerColumn = Column<ConsumerStats>;

pub const COLUMNS: [ConsumerColumn; 12] = [
    ConsumerColumn::text("QUEUE", 0, |one| one.queue.to_string()),
    ConsumerColumn::text("ADDRESS", 1, |one| one.peer.clone()),
    ConsumerColumn::text("USER", 4, |one| or_none(one.user.as_ref())).unless_all("-"),
    ConsumerColumn::text("TAG", 6, |one| one.tag.clone()),
    ConsumerColumn::figure("UNACKED", 2, |one| or_unknown(one.unacked.map(grouped))),
    ConsumerColumn::figure("PREFETCH", 3, |one| match one.prefetch {
        _ if !one.ack_required => "auto-ack".to_owned(),
        0 => "no limit".to_owned(),
        prefetch => grouped(prefetch.into()),
    }),
    ConsumerColumn::text("PROTOCOL", 5, |one| {
        protocol_name(one.protocol(), one.protocol_version.as_deref()).to_owned()
    }),
    ConsumerColumn::figure("BROKER", 7, |one| one.broker.to_string()),
    ConsumerColumn::text("STATE", 2, |one| {
        if one.active { "active" } else { "standby" }.to_owned()
    })
    .unless_all("active"),
    ConsumerColumn::text("VHOST", 2, |one| one.virtual_host.to_string()).unless_all("/"),
    ConsumerColumn::figure("CHANNEL", WIDE, |one| or_none(one.channel)),
    ConsumerColumn::figure("PRIORITY", WIDE, |one| one.priority.to_string()),
];

/// Flags of `consumer`.
#[derive(Args, Debug)]
pub struct ConsumerArgs {
    #[command(subcommand)]
    command: ConsumerCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum ConsumerCommand {
    /// List consumers with their queue, client address, prefetch and unacknowledged messages
    #[command(after_help = "--filter searches the queue, the tag, the address and the user.\n\
        Users without the monitoring or administrator tag see only their own consumers.")]
    List {
        /// Show only the consumers of this queue
        #[arg(long, value_name = "NAME")]
        queue: Option<QueueName>,
        /// Column to sort by; figures start with the highest
        #[arg(long, value_name = "COLUMN", default_value = "queue", value_parser = Order::parser(&ORDERS))]
        sort: Order<ClientSort>,
        #[command(flatten)]
        listing: ListingArgs,
        /// List the consumers of all virtual hosts
        #[arg(long)]
        all_vhosts: bool,
    },
}

/// Runs a `consumer` subcommand.
pub async fn run(args: ConsumerArgs) -> Result<(), Failure> {
    let ConsumerCommand::List { queue, sort, listing, all_vhosts } = args.command;
    let client = args.client.client_in_existing_vhost().await?;
    let mut query = ClientQuery::default();
    (query.virtual_host, query.queue) = ((!all_vhosts).then_some(args.client.vhost), queue);
    (query.name, query.limit) = (listing.name_filter(), listing.limit);
    (query.sort, query.descending) = (sort.key, sort.descending != listing.reverse);
    let mut page = client.consumers(&query).await?;
    if let Some(queue) = query.queue.take().filter(|_| page.total == 0 && !all_vhosts) {
        match partitioned::partitions(&client, queue.as_str()).await? {
            Some(partitions) => {
                for partition in partitions {
                    query.queue = Some(partition);
                    let part = client.consumers(&query).await?;
                    (page.total, page.filtered) =
                        (page.total + part.total, page.filtered + part.filtered);
                    page.items.extend(part.items);
                }
                page.items.truncate(listing.limit.map_or(usize::MAX, |limit| limit as usize));
            }
            // A misspelled queue must not look like a queue without consumers.
            None => drop(client.queue_detail(&queue).await?),
        }
    }
    listing.print(&page, &COLUMNS, args.client.json.then_some(to_json))?;
    warn_if_unanswered(&page.unanswered, "consumers may be missing");
    Ok(())
}

fn to_json(one: &ConsumerStats) -> Value {
    json!({
        "queue": one.queue.as_str(),
        "vhost": one.virtual_host.as_str(),
        "tag": one.tag,
        "connection": one.connection,
        "address": one.peer,
        "channel": one.channel,
        "user": one.user.as_ref().map(UserName::as_str),
        "protocol": protocol_name(one.protocol(), one.protocol_version.as_deref()),
        "broker": one.broker.0,
        "prefetch": one.prefetch,
        "unacked": one.unacked,
        "ack_required": one.ack_required,
        "exclusive": one.exclusive,
        "active": one.active,
        "priority": one.priority,
    })
}
