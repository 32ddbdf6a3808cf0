//! `bellwether queue`: declares, deletes, purges, lists, describes and binds queues, and dispatches
//! the other queue subcommands.

use std::time::Duration;

use bellwether_broker::names::shell_quote::quote_for_shell;
use bellwether_client::{
    Binding, Client, Described, ExchangeName, Lifetime, Overflow, QueueClass, QueueCounts,
    QueueLimits, QueueName, QueueOptions, QueueSummary, RoutingKey, TaintNote,
};
use clap::{Args, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::ClientArgs;
use super::binding_args::MatchArgs;
use super::browse::{self, BrowseArgs};
use super::exchange;
use super::explain;
use super::explain::cleared_json;
use super::explain::diagnosis::time;
use super::limits::{LimitArgs, retries_json, retries_text};
use super::moving::{self, MoveArgs, RedriveArgs};
use super::stats::queues;
use super::table::{Table, grouped, listed, print_json, print_line, print_table, print_warning};
use super::{outage, unbind};
use crate::outcome::Failure;
use crate::values::DurationArg;

/// Flags of `queue`.
#[derive(Args, Debug)]
pub struct QueueArgs {
    #[command(subcommand)]
    command: QueueCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum QueueCommand {
    /// Declare a queue; also succeeds if it already exists with the same options
    Declare(DeclareArgs),
    /// Delete a queue, its messages and its bindings
    Delete {
        /// Queue name
        name: QueueName,
        /// Delete only if the queue has no consumers
        #[arg(long)]
        if_unused: bool,
        /// Delete only if the queue has no messages
        #[arg(long)]
        if_empty: bool,
    },
    /// Remove all ready messages from a queue; unacknowledged messages stay
    Purge {
        /// Queue name
        name: QueueName,
    },
    /// Show a queue's messages without consuming them
    Browse(BrowseArgs),
    /// Move messages from one queue to another
    Move(MoveArgs),
    /// Move dead letters back to their original queues
    Redrive(RedriveArgs),
    /// List the queues that the user has any permission on, with their message counts and rates
    List(queues::ListArgs),
    /// Show a queue's replicas, options, message counts and bindings
    Describe {
        /// Queue name
        name: QueueName,
    },
    /// Diagnose a queue: its leader or why it has none, unhealthy replicas, and what to do
    Explain {
        /// Queue name
        name: QueueName,
    },
    /// Bind a queue to an exchange
    Bind(BindArgs),
    /// Remove a binding
    Unbind(BindArgs),
}

#[derive(Args, Debug)]
struct DeclareArgs {
    /// Queue name
    name: QueueName,
    /// Replication factor, 1 to 7; each replica is on a different broker
    #[arg(long, value_name = "N", default_value_t = QueueOptions::default().replicas, value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: u8,
    /// Minimum number of in-sync replicas required to confirm a publish [default: a majority of the
    /// replicas]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    min_isr: Option<u8>,
    /// Fail if there are fewer live brokers than replicas
    #[arg(long)]
    strict: bool,
    /// Importance when disk space runs low: publishes to less important queues are refused first
    #[arg(long, value_enum, default_value_t = Class::Standard)]
    class: Class,
    /// Deliver to one consumer at a time; when it leaves, another takes over its unacknowledged
    /// messages in order
    #[arg(long)]
    single_active_consumer: bool,
    #[command(flatten)]
    limits: LimitArgs,
    /// Delete the queue and its messages when its last consumer leaves
    #[arg(long)]
    auto_delete: bool,
}

/// See [`QueueClass`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Class {
    /// Refuse publishes when free space is below disk-free-warn
    Bulk,
    /// Refuse publishes when free space is below disk-free-min
    #[default]
    Standard,
    /// Refuse publishes when free space is below half of disk-free-min
    Vital,
}

impl From<QueueClass> for Class {
    fn from(class: QueueClass) -> Class {
        match class {
            QueueClass::Bulk => Class::Bulk,
            QueueClass::Standard => Class::Standard,
            QueueClass::Vital => Class::Vital,
        }
    }
}

impl From<Class> for QueueClass {
    fn from(class: Class) -> QueueClass {
        match class {
            Class::Bulk => QueueClass::Bulk,
            Class::Standard => QueueClass::Standard,
            Class::Vital => QueueClass::Vital,
        }
    }
}

#[derive(Args, Debug)]
struct BindArgs {
    /// Queue name
    queue: QueueName,
    /// Exchange name
    exchange: ExchangeName,
    /// Routing key, or a pattern for a topic exchange; ignored by fanout and headers exchanges
    #[arg(long, visible_alias = "routing-key", value_name = "KEY", default_value = "")]
    key: RoutingKey,
    #[command(flatten)]
    headers: MatchArgs,
}

impl BindArgs {
    fn binding(self) -> Result<Binding, Failure> {
        let arguments = self.headers.arguments()?;
        Ok(Binding { arguments, ..Binding::of_queue(self.exchange, self.queue, self.key) })
    }
}

/// Runs a `queue` subcommand.
pub async fn run(args: QueueArgs) -> Result<(), Failure> {
    let client = args.client.client().await?;
    let json = args.client.json;
    match args.command {
        QueueCommand::Declare(declare) => self::declare(&client, declare, json).await,
        QueueCommand::Delete { name, if_unused, if_empty } => {
            client.delete_with(&name, if_unused, if_empty).await?;
            print_result(
                json,
                &json!({ "queue": name.as_str(), "deleted": true }),
                &format!("queue {name} is deleted"),
            )
        }
        QueueCommand::Purge { name } => {
            let purged = outage::purge(&client, &name).await?;
            let text = match purged {
                1 => format!("1 message was removed from queue {name}"),
                many => format!("{} messages were removed from queue {name}", grouped(many)),
            };
            print_result(json, &json!({ "queue": name.as_str(), "purged": purged }), &text)
        }
        QueueCommand::Browse(args) => browse::run(&client, &args, json).await,
        QueueCommand::Move(args) => moving::run_move(&client, &args, json).await,
        QueueCommand::Redrive(args) => moving::run_redrive(&client, &args, json).await,
        QueueCommand::List(list) => queues::list(&client, &list, &args.client).await,
        QueueCommand::Describe { name } => {
            let condition = client.queue_condition(&name).await?;
            let counted = counts_of(&client, &name).await;
            let bindings = client.bindings(Some(name.as_str())).await?;
            let (queue, counts) = match &counted {
                Ok(described) => (&described.queue, Some(&described.counts)),
                Err(_) => (&condition.queue, None),
            };
            describe(queue, counts, &bindings, condition.taint, json)?;
            counted.map(|_| ())
        }
        QueueCommand::Explain { name } => explain::run(&client, name.as_str(), json).await,
        QueueCommand::Bind(bind) => {
            let binding = bind.binding()?;
            client.bind_with(binding.clone()).await?;
            exchange::print_bound(&binding, json)
        }
        QueueCommand::Unbind(bind) => unbind::run(&client, bind.binding()?, json).await,
    }
}

fn print_result(as_json: bool, value: &Value, text: &str) -> Result<(), Failure> {
    if as_json { print_json(value) } else { print_line(text) }
}

async fn declare(client: &Client, args: DeclareArgs, json: bool) -> Result<(), Failure> {
    let options = QueueOptions {
        replicas: args.replicas,
        min_isr: args.min_isr,
        strict: args.strict,
        class: args.class.into(),
        single_active_consumer: args.single_active_consumer,
        limits: args.limits.limits(),
        lifetime: Lifetime { expires_ms: args.limits.expires_ms(), auto_delete: args.auto_delete },
        dead_letters: args.limits.dead_letters(),
    };
    let declared = client.declare_with(&args.name, options).await?;
    if let Some(warning) = &declared.warning {
        print_warning(warning);
    }
    if json {
        let mut value = summary_json(&declared.queue);
        value["created"] = json!(declared.created);
        value["warning"] = json!(declared.warning);
        return print_json(&value);
    }
    let replicas = listed(&declared.queue.replicas);
    let how = if declared.created { "is declared" } else { "already exists" };
    print_line(&format!(
        "queue {} {how}: replicas on brokers {replicas}, min-isr {}",
        args.name, declared.queue.min_isr
    ))
}

/// The name, placement and options of a queue as JSON.
pub fn summary_json(queue: &QueueSummary) -> Value {
    let numbers = |brokers: &[bellwether_client::BrokerId]| {
        brokers.iter().map(|broker| broker.0).collect::<Vec<_>>()
    };
    json!({
        "queue": queue.name.as_str(),
        "id": queue.id.to_string(),
        "replicas": numbers(&queue.replicas),
        "in_sync": numbers(&queue.in_sync),
        "min_isr": queue.min_isr,
        "class": queue.class.to_string(),
        "single_active_consumer": queue.single_active_consumer,
        "message_ttl_ms": queue.limits.message_ttl_ms,
        "delivery_limit": queue.limits.delivery_limit,
        "max_length": queue.limits.max_length,
        "max_bytes": queue.limits.max_bytes,
        "overflow": queue.limits.overflow.name(),
        "max_priority": queue.limits.max_priority,
        "retries": queue.limits.retries.map(retries_json),
        "dead_letter_exchange": queue.dead_letters.exchange.as_ref().map(|name| name.as_str()),
        "dead_letter_routing_key": queue.dead_letters.routing_key.as_ref().map(|key| key.as_str()),
        "expires_ms": queue.lifetime.expires_ms,
        "auto_delete": queue.lifetime.auto_delete,
        "policy": queue.policy.as_ref().map(|name| name.as_str()),
        "leader": queue.leader.map(|leader| leader.0),
        "epoch": queue.epoch.0,
    })
}

fn consumer_mode(single_active_consumer: bool) -> &'static str {
    if single_active_consumer { "single active consumer" } else { "all consumers" }
}

/// Total size of the queued messages, if known. A leader that does not track sizes reports 0, which
/// is only correct for an empty queue.
fn bytes(counts: &QueueCounts) -> Option<u64> {
    (counts.bytes > 0 || counts.ready + counts.delivered == 0).then_some(counts.bytes)
}

/// Timeout for fetching the counts. A leader does not respond until it is ready to serve.
const COUNTS_TIMEOUT: Duration = Duration::from_secs(5);

/// Fetches a queue's counts. Only its leader knows them, whereas any broker has the metadata.
async fn counts_of(client: &Client, name: &QueueName) -> Result<Described, Failure> {
    let why = match tokio::time::timeout(COUNTS_TIMEOUT, client.describe(name)).await {
        Ok(Ok(described)) => return Ok(described),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => {
            format!("no response within {}", humantime::format_duration(COUNTS_TIMEOUT))
        }
    };
    Err(Failure::NotDone(format!(
        "message counts are only available from a serving leader: {why}. Run `bellwether queue \
         explain {}` for a diagnosis",
        quote_for_shell(name.as_str())
    )))
}

fn counted_rows(counts: &QueueCounts) -> [(&'static str, String); 14] {
    let ready = match counts.delayed {
        0 => grouped(counts.ready),
        later => {
            format!("{}, of which {} delayed for retry", grouped(counts.ready), grouped(later))
        }
    };
    [
        ("ready", ready),
        ("delivered", grouped(counts.delivered)),
        ("settled", grouped(counts.settled)),
        ("purged", grouped(counts.purged)),
        ("expired", grouped(counts.expired)),
        ("undeliverable", grouped(counts.undeliverable)),
        ("dropped", grouped(counts.dropped)),
        ("dead-lettered", grouped(counts.dead_lettered)),
        ("dead letters pending", grouped(counts.dead_letters_waiting)),
        ("enqueued", grouped(counts.enqueued)),
        ("consumers", grouped(u64::from(counts.consumers))),
        (
            "bytes",
            bytes(counts).map_or_else(|| "not tracked (requires max_bytes)".to_owned(), grouped),
        ),
        ("high watermark", counts.high_watermark.to_string()),
        ("log end", counts.log_end.to_string()),
    ]
}

/// Table rows for the length limits and the overflow behaviour.
fn length_limit_rows(limits: QueueLimits) -> Vec<(&'static str, String)> {
    let QueueLimits { max_length, max_bytes, overflow, .. } = limits;
    let mut rows = Vec::new();
    rows.extend(max_length.map(|most| ("max length", grouped(most))));
    rows.extend(max_bytes.map(|most| ("max bytes", grouped(most))));
    if !rows.is_empty() {
        let text = match overflow {
            Overflow::DropHead => "the oldest are removed (drop-head)",
            Overflow::RejectPublish => "new ones are refused (reject-publish)",
        };
        rows.push(("overflow", text.to_owned()));
    }
    rows
}

fn describe(
    queue: &QueueSummary,
    counts: Option<&QueueCounts>,
    bindings: &[Binding],
    taint: Option<TaintNote>,
    json: bool,
) -> Result<(), Failure> {
    if json {
        let mut value = summary_json(queue);
        value["counts"] = counts.map(|counts| json!({
            "enqueued": counts.enqueued, "ready": counts.ready, "delivered": counts.delivered,
            "settled": counts.settled, "purged": counts.purged, "expired": counts.expired, "undeliverable": counts.undeliverable, "dropped": counts.dropped,
            "dead_lettered": counts.dead_lettered, "dead_letters_waiting": counts.dead_letters_waiting, "consumers": counts.consumers,
            "delayed": counts.delayed, "bytes": bytes(counts), "high_watermark": counts.high_watermark.0, "log_end": counts.log_end.0,
        })).into();
        let bound = bindings.iter().map(|binding| {
            let mut bound = exchange::binding_json(binding);
            if let Some(fields) = bound.as_object_mut() {
                fields.remove("queue");
            }
            bound
        });
        value["bindings"] = bound.collect();
        value["tainted"] = taint.as_ref().map(|taint| json!({
            "epoch": taint.epoch.0, "at_ms": taint.at_ms, "lost": taint.lost, "more": taint.more, "cleared": cleared_json(taint),
        })).into();
        return print_json(&value);
    }
    let mut rows = Table::plain();
    for (what, value) in [
        ("queue", queue.name.to_string()),
        ("id", queue.id.to_string()),
        ("leader", listed(queue.leader)),
        ("epoch", queue.epoch.to_string()),
        ("in sync", listed(&queue.in_sync)),
        ("replicas", listed(&queue.replicas)),
        ("min-isr", queue.min_isr.to_string()),
        ("class", queue.class.to_string()),
        ("delivers to", consumer_mode(queue.single_active_consumer).to_owned()),
    ] {
        rows.add_row([what, &value]);
    }
    if let Some(policy) = &queue.policy {
        rows.add_row(["policy", &format!("{policy} (included in the values below)")]);
    }
    let given_up = if queue.dead_letters.exchange.is_some() { "dead-lettered" } else { "removed" };
    let returns = match queue.limits.delivery_limit {
        None | Some(0) => "unlimited".to_owned(),
        Some(1) => format!("1 requeue, then {given_up}"),
        Some(limit) => format!("{} requeues, then {given_up}", grouped(limit.into())),
    };
    rows.add_row(["delivery limit", &returns]);
    if let Some(ttl) = queue.limits.message_ttl_ms {
        rows.add_row(["message TTL", &DurationArg::from_millis(ttl).to_string()]);
    }
    if let Some(exchange) = &queue.dead_letters.exchange {
        let by = match &queue.dead_letters.routing_key {
            Some(key) => format!("with routing key {key}"),
            None => "with the original routing key".to_owned(),
        };
        let exchange =
            if exchange.is_default() { "the default exchange" } else { exchange.as_str() };
        rows.add_row(["dead-letter exchange", &format!("{exchange}, {by}")]);
    }
    if let Some(most) = queue.limits.max_priority {
        rows.add_row(["delivery order", &format!("by priority, up to {most}")]);
    }
    if let Some(delays) = queue.limits.retries {
        rows.add_row(["retry delay", &retries_text(delays)]);
    }
    if let Some(expires) = queue.lifetime.expires_ms {
        rows.add_row(["expires if unused for", &DurationArg::from_millis(expires).to_string()]);
    }
    if queue.lifetime.auto_delete {
        rows.add_row(["auto-delete", "when its last consumer leaves"]);
    }
    for (what, text) in length_limit_rows(queue.limits) {
        rows.add_row([what, &text]);
    }
    for (what, value) in counts.map(counted_rows).into_iter().flatten() {
        rows.add_row([what, &value]);
    }
    if let Some(taint) = taint {
        let (at, lost) = (time(taint.at_ms), grouped(taint.lost));
        let more = if taint.more { ", possibly more" } else { "" };
        let text = format!("unclean leader election at {at}: {lost} confirmed messages lost{more}");
        match &taint.cleared {
            None => rows.add_row(["TAINTED", &text]),
            Some(cleared) => rows.add_row([
                "was tainted",
                &format!("{text}; cleared by {} at {}", cleared.by, time(cleared.at_ms)),
            ]),
        };
    }
    for binding in bindings {
        rows.add_row([
            "bound to",
            &format!("{}{}", binding.exchange, exchange::binding_criteria(binding)),
        ]);
    }
    print_table(&rows)
}
