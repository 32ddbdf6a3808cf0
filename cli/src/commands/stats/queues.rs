//! `queue list`: queues with their message counts, rates and health.

use bellwether_client::stats::{QueueActivity, QueueQuery, QueueSort, QueueState, QueueStats};
use bellwether_client::{BrokerId, Client, ErrorCode, QueryError};
use bellwether_definitions::Queue;
use clap::Args;
use serde_json::{Value, json};

use super::figures::{NONE, age, ms_since, or_none, or_unknown, rate, size};
use super::grid::{Column, WIDE};
use super::{ListingArgs, Order, warn_if_unanswered};
use crate::commands::ClientArgs;
use crate::commands::queue::summary_json;
use crate::commands::table::{grouped, listed};
use crate::outcome::Failure;

pub const ORDERS: [Order<QueueSort>; 12] = [
    Order::ascending("name", "QUEUE", QueueSort::Name),
    Order::descending("ready", "READY", QueueSort::Ready),
    Order::descending("unacked", "UNACKED", QueueSort::Unacked),
    Order::descending("consumers", "CONS", QueueSort::Consumers),
    Order::descending("bytes", "BYTES", QueueSort::Bytes),
    Order::descending("oldest", "OLDEST", QueueSort::Age),
    Order::descending("in", "IN/S", QueueSort::PublishRate),
    Order::descending("out", "OUT/S", QueueSort::DeliverRate),
    Order::descending("ack", "ACK/S", QueueSort::AckRate),
    Order::ascending("leader", "LEADER", QueueSort::Leader),
    Order::descending("state", "STATE", QueueSort::State),
    Order::ascending("policy", "POLICY", QueueSort::Policy),
];

type QueueColumn = Column<QueueStats>;

pub const COLUMNS: [QueueColumn; 18] = [
    QueueColumn::text("QUEUE", 0, |queue| queue.summary.name.to_string()),
    QueueColumn::figure("READY", 1, |queue| figure(queue, |now| grouped(now.due()))),
    QueueColumn::figure("UNACKED", 3, |queue| figure(queue, |now| grouped(now.unacked))),
    QueueColumn::figure("CONS", 3, |queue| figure(queue, |now| grouped(now.consumers.into()))),
    QueueColumn::figure("BYTES", 6, |queue| figure(queue, |now| size(now.bytes))),
    QueueColumn::figure("OLDEST", 5, |queue| figure(queue, oldest)),
    QueueColumn::figure("IN/S", 4, |queue| figure(queue, |now| rate(now.rates.publish))),
    QueueColumn::figure("OUT/S", 4, |queue| figure(queue, |now| rate(now.rates.deliver))),
    QueueColumn::figure("ACK/S", 7, |queue| figure(queue, |now| rate(now.rates.ack))),
    QueueColumn::figure("LEADER", 8, |queue| or_none(queue.summary.leader)),
    QueueColumn::text("STATE", 2, state).unless_all("running"),
    QueueColumn::text("VHOST", 2, |queue| queue.virtual_host.to_string()).unless_all("/"),
    QueueColumn::text("IN SYNC", WIDE, |queue| listed(&queue.summary.in_sync)),
    QueueColumn::text("REPLICAS", WIDE, |queue| listed(&queue.summary.replicas)),
    QueueColumn::figure("MIN-ISR", WIDE, |queue| queue.summary.min_isr.to_string()),
    QueueColumn::figure("EPOCH", WIDE, |queue| queue.summary.epoch.to_string()),
    QueueColumn::text("POLICY", 9, |queue| or_none(queue.summary.policy.as_ref())).unless_all(NONE),
    QueueColumn::text("TYPE", 7, kind).unless_all("classic"),
];

/// Flags of `queue list`.
#[derive(Args, Debug)]
#[command(
    after_help = "CONS is the number of consumers, and OLDEST the age of the oldest message.\n\
    IN/S, OUT/S and ACK/S are messages published, delivered and acknowledged per second.\n\
    A figure is ? (null in JSON) if the queue's leader did not report it.\n\
    --wide adds the in-sync replicas, replicas, min-isr and epoch."
)]
pub struct ListArgs {
    /// Column to sort by; figures start with the highest
    #[arg(long, value_name = "COLUMN", default_value = "name", value_parser = Order::parser(&ORDERS))]
    sort: Order<QueueSort>,
    #[command(flatten)]
    listing: ListingArgs,
    /// Show only queues that lack a leader or an in-sync replica, or whose leader does not answer
    #[arg(long)]
    unhealthy: bool,
    /// Show only queues that this broker leads
    #[arg(long, value_name = "BROKER")]
    leader: Option<u32>,
    /// List the queues of all virtual hosts
    #[arg(long)]
    all_vhosts: bool,
}

/// A misspelled id must not look like a broker that leads nothing. Not every user may list brokers.
async fn check_broker_exists(client: &Client, id: BrokerId) -> Result<(), Failure> {
    let status = match client.cluster_status().await {
        Err(QueryError::Refused { code: ErrorCode::AccessRefused, .. }) => return Ok(()),
        status => status?,
    };
    let live = status.brokers.iter().map(|one| one.address.broker);
    match live.chain(status.absent.iter().map(|one| one.broker)).any(|known| known == id) {
        true => Ok(()),
        false => Err(Failure::NotDone(format!(
            "there is no broker {id}; see `bellwether cluster status`"
        ))),
    }
}

/// Runs `queue list`.
pub async fn list(client: &Client, args: &ListArgs, flags: &ClientArgs) -> Result<(), Failure> {
    crate::commands::vhost::check_exists(client).await?;
    let mut query = QueueQuery::default();
    query.virtual_host = (!args.all_vhosts).then(|| flags.vhost.clone());
    (query.name, query.limit) = (args.listing.name_filter(), args.listing.limit);
    (query.leader, query.unhealthy) = (args.leader.map(BrokerId), args.unhealthy);
    (query.sort, query.descending) = (args.sort.key, args.sort.descending != args.listing.reverse);
    let page = client.queue_stats(&query).await?;
    if let Some(leader) = query.leader.filter(|_| page.filtered == 0) {
        check_broker_exists(client, leader).await?;
    }
    // A leader is the only source of a queue's figures, so other silent brokers do not matter.
    let lacks_figures = page.items.iter().any(|queue| queue.activity.is_none());
    let is_partial = page.filtered > page.items.len() as u64;
    args.listing.print(&page, &COLUMNS, flags.json.then_some(to_json))?;
    if lacks_figures || is_partial {
        warn_if_unanswered(&page.unanswered, "the figures of the queues led there are unknown");
    }
    Ok(())
}

fn figure(queue: &QueueStats, cell: fn(&QueueActivity) -> String) -> String {
    or_unknown(queue.activity.as_ref().map(cell))
}

fn oldest(now: &QueueActivity) -> String {
    match now.messages() {
        0 => NONE.to_owned(),
        _ => or_unknown(now.oldest_at_ms.map(ms_since).map(age)),
    }
}

fn kind(queue: &QueueStats) -> String {
    let name = queue.summary.name.clone();
    Queue::existing(name, queue.declared.clone(), queue.amqp.as_ref()).kind().to_owned()
}

fn state(queue: &QueueStats) -> String {
    let tainted = if queue.summary.tainted { " (tainted)" } else { "" };
    match queue.state {
        QueueState::Running if queue.paused => format!("paused{tainted}"),
        state if queue.paused => format!("{} (paused){tainted}", state.name()),
        state => format!("{}{tainted}", state.name()),
    }
}

fn to_json(queue: &QueueStats) -> Value {
    let mut value = summary_json(&queue.summary);
    let now = queue.activity.as_ref();
    for (key, field) in [
        ("tainted", json!(queue.summary.tainted)),
        ("paused", json!(queue.paused)),
        ("vhost", json!(queue.virtual_host.as_str())),
        ("type", json!(kind(queue))),
        ("state", json!(queue.state.name())),
        ("ready", json!(now.map(|now| now.ready))),
        ("delayed", json!(now.map(|now| now.delayed))),
        ("unacked", json!(now.map(|now| now.unacked))),
        ("consumers", json!(now.map(|now| now.consumers))),
        ("bytes", json!(now.map(|now| now.bytes))),
        ("oldest_age_ms", json!(now.and_then(|now| now.oldest_at_ms).map(ms_since))),
        ("publish_rate", json!(now.map(|now| now.rates.publish.per_second()))),
        ("deliver_rate", json!(now.map(|now| now.rates.deliver.per_second()))),
        ("ack_rate", json!(now.map(|now| now.rates.ack.per_second()))),
    ] {
        value[key] = field;
    }
    value
}

#[cfg(test)]
pub mod tests {
    use bellwether_client::QueueName;
    use bellwether_client::admin::{Epoch, QueueId};
    use bellwether_client::{QueueSummary, VirtualHost};

    use super::super::grid::Grid;
    use super::*;

    /// A healthy queue on three brokers, without statistics.
    pub fn queue(name: &str) -> QueueStats {
        let brokers = [1, 2, 3].map(BrokerId).to_vec();
        let summary = QueueSummary {
            name: QueueName::new(name).unwrap(),
            id: QueueId(uuid::Uuid::nil()),
            replicas: brokers.clone(),
            in_sync: brokers,
            min_isr: 2,
            leader: Some(BrokerId(1)),
            epoch: Epoch(1),
            class: Default::default(),
            single_active_consumer: false,
            limits: Default::default(),
            dead_letters: Default::default(),
            tainted: false,
            lifetime: Default::default(),
            policy: None,
            consumer_timeout_ms: None,
        };
        QueueStats::new(VirtualHost::default(), summary)
    }

    #[test]
    fn unknown_statistics_are_never_shown_as_zero() {
        let (unknown, mut empty) = (queue("a"), queue("b"));
        empty.activity = Some(QueueActivity::default());
        for key in ["ready", "unacked", "consumers", "bytes", "publish_rate", "ack_rate"] {
            assert_eq!(to_json(&unknown).get(key), Some(&Value::Null), "{key}");
            assert_eq!(to_json(&empty)[key].as_f64(), Some(0.0), "{key}");
        }
        let grid = Grid::new(&COLUMNS, &[unknown, empty]);
        assert_eq!(grid.rows[0][1..9], ["?"; 8]);
        assert_eq!(grid.rows[1][1..9], ["0", "0", "0", "0B", "-", "0", "0", "0"]);
    }
}
