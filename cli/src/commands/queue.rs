//! `bellwether queue`: declares and binds queues, and dispatches the other queue subcommands.

use bellwether_client::{
    Binding, Client, ExchangeName, GroupBy, Lifetime, QueueClass, QueueName, QueueOptions,
    QueueSummary, RoutingKey,
};
use bellwether_options::value_text;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use super::ClientArgs;
use super::binding_args::MatchArgs;
use super::browse::{self, BrowseArgs};
use super::deduplication::DeduplicationArgs;
use super::exchange;
use super::explain;
use super::groups::{self, GroupsArgs};
use super::limits::{FurtherArgs, LimitArgs};
use super::moving::{self, MoveArgs, RedriveArgs};
use super::queue_actions::{self, Action, QueueNames};
use super::queue_update::{self, UpdateArgs};
use super::scheduled::{self, Change, Holder, SelectionArgs};
use super::search::{self, SearchArgs, export, failures, remove};
use super::stats::queues;
use super::stream::partitioned::{self, NAME_A_PARTITION};
use super::table::{listed, print_json, print_line, print_warning};
use super::{describe, unbind, vhost};
use crate::outcome::Failure;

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
    /// Change a queue's limits, TTLs, dead letters, retry delays or other options in place
    Update(UpdateArgs),
    /// Delete a queue, its messages and its bindings
    Delete {
        #[command(flatten)]
        queues: QueueNames,
        /// Delete only if the queue has no consumers
        #[arg(long)]
        if_unused: bool,
        /// Delete only if the queue has no messages, not even unacked ones
        #[arg(long)]
        if_empty: bool,
    },
    /// Remove all ready and scheduled messages from a queue; unacknowledged messages stay
    Purge(QueueNames),
    /// Show a queue's messages without consuming them
    Browse(BrowseArgs),
    /// Find messages by id, header, routing key or body text, without consuming them
    Search(SearchArgs),
    /// Count a queue's messages by their failure reasons, without consuming them
    Failures(failures::FailuresArgs),
    /// Save matching messages to a file that `publish --from-export` can send again
    Export(export::ExportArgs),
    /// Preview or remove matching messages; unacknowledged messages stay
    Remove(remove::RemoveArgs),
    /// Stop a queue's deliveries until it is resumed; publishes go on
    Pause(QueueNames),
    /// Let a paused queue deliver again
    Resume(QueueNames),
    /// Count a queue's scheduled messages, and list them by due time
    Scheduled {
        /// Queue name
        name: QueueName,
        #[command(flatten)]
        list: scheduled::ListArgs,
    },
    /// Remove scheduled messages before they are due
    Cancel {
        /// Queue name
        name: QueueName,
        #[command(flatten)]
        selection: SelectionArgs,
    },
    /// Make scheduled messages, and those that wait for a retry, due now
    Release {
        /// Queue name
        name: QueueName,
        #[command(flatten)]
        selection: SelectionArgs,
    },
    /// Count a queue's message groups, and list the longest and those blocked by a retry
    Groups(GroupsArgs),
    /// Move messages from one queue to another, or move a queue between brokers, resize or pin it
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
    #[arg(value_parser = super::new_name::parse::<QueueName>)]
    name: QueueName,
    /// Replication factor, 1 to 7; each replica is on a different broker. A cluster with a higher
    /// default-replicas uses that in place of 3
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
    /// Group messages by routing-key, group-id or header:NAME, and deliver each group's messages
    /// one at a time, in order
    #[arg(long, value_name = "SOURCE")]
    group_by: Option<GroupBy>,
    #[command(flatten)]
    deduplication: DeduplicationArgs,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    further: FurtherArgs,
    /// Delete the queue and its messages when its last consumer leaves
    #[arg(long)]
    auto_delete: bool,
}

/// See [`QueueClass`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Class {
    /// Refuse publishes when free space is below disk-free-warn
    Bulk,
    /// Refuse publishes when free space is below disk-free-min
    #[default]
    Standard,
    /// Refuse publishes when free space is below half of disk-free-min
    Vital,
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
    /// Routing key, a pattern for a topic exchange, or a weight for a consistent-hash exchange;
    /// ignored by the other types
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
    if let QueueCommand::Move(flags) = &args.command {
        flags.check()?;
    }
    if let QueueCommand::Remove(flags) = &args.command {
        flags.check()?;
    }
    let client = args.client.client().await?;
    let json = args.client.json;
    match args.command {
        QueueCommand::Declare(declare) => self::declare(&client, declare, json).await,
        QueueCommand::Update(args) => Box::pin(queue_update::run(&client, &args, json)).await,
        QueueCommand::Delete { queues, if_unused, if_empty } => {
            queue_actions::run(&client, Action::Delete { if_unused, if_empty }, queues, json).await
        }
        QueueCommand::Purge(queues) => {
            queue_actions::run(&client, Action::Purge, queues, json).await
        }
        QueueCommand::Browse(mut args) => {
            let name = args.name.clone();
            for_each_partition(&client, &name, json, async |one| {
                args.name = one;
                browse::run(&client, &args, json).await
            })
            .await
        }
        QueueCommand::Search(args) => Box::pin(search::run(&client, &args, json)).await,
        QueueCommand::Failures(args) => Box::pin(failures::run(&client, &args, json)).await,
        QueueCommand::Export(args) => Box::pin(export::run(&client, &args, json)).await,
        QueueCommand::Remove(args) => Box::pin(remove::run(&client, &args, json)).await,
        QueueCommand::Pause(queues) => {
            queue_actions::run(&client, Action::Pause, queues, json).await
        }
        QueueCommand::Resume(queues) => {
            queue_actions::run(&client, Action::Resume, queues, json).await
        }
        QueueCommand::Scheduled { name, list } => {
            scheduled::list(&client, &Holder::Queue(name), &list, json).await
        }
        QueueCommand::Cancel { name, selection } => {
            scheduled::change(&client, &Holder::Queue(name), Change::Cancel, selection, json).await
        }
        QueueCommand::Release { name, selection } => {
            scheduled::change(&client, &Holder::Queue(name), Change::Release, selection, json).await
        }
        QueueCommand::Groups(args) => groups::run(&client, &args, json).await,
        QueueCommand::Move(args) => moving::run_move(&client, &args, json).await,
        QueueCommand::Redrive(args) => moving::run_redrive(&client, &args, json).await,
        QueueCommand::List(list) => queues::list(&client, &list, &args.client).await,
        QueueCommand::Describe { name } => {
            let describe = async |one: QueueName| describe::run(&client, &one, json).await;
            Box::pin(for_each_partition(&client, &name, json, describe)).await
        }
        QueueCommand::Explain { name } => {
            let explain = async |one: QueueName| explain::run(&client, one.as_str(), json).await;
            Box::pin(for_each_partition(&client, &name, json, explain)).await
        }
        QueueCommand::Bind(bind) => {
            partitioned::refuse(&client, bind.queue.as_str(), NAME_A_PARTITION).await?;
            let binding = bind.binding()?;
            client.bind_with(binding.clone()).await?;
            exchange::print_bound(&binding, json)
        }
        QueueCommand::Unbind(bind) => {
            partitioned::refuse(&client, bind.queue.as_str(), NAME_A_PARTITION).await?;
            unbind::run(&client, bind.binding()?, json).await
        }
    }
}

/// Runs `command` on a queue, or on each partition of a partitioned stream.
pub async fn for_each_partition(
    client: &Client,
    name: &QueueName,
    json: bool,
    mut command: impl AsyncFnMut(QueueName) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let Some(partitions) = partitioned::partitions(client, name.as_str()).await? else {
        return command(name.clone()).await;
    };
    for (index, partition) in partitions.into_iter().enumerate() {
        if !json {
            let gap = if index > 0 { "\n" } else { "" };
            print_line(&format!("{gap}partition {partition}:"))?;
        }
        command(partition).await?;
    }
    Ok(())
}

async fn declare(client: &Client, args: DeclareArgs, json: bool) -> Result<(), Failure> {
    let mut options = QueueOptions {
        replicas: args.replicas,
        min_isr: args.min_isr,
        strict: args.strict,
        class: args.class.into(),
        single_active_consumer: args.single_active_consumer,
        limits: args.limits.limits(),
        lifetime: Lifetime { expires_ms: args.limits.expires_ms(), auto_delete: args.auto_delete },
        dead_letters: args.limits.dead_letters(),
        group_by: args.group_by.clone(),
        deduplication: args.deduplication.for_queues()?,
        further: Vec::new(),
    };
    for (key, value) in args.further.set_values() {
        options = options.with_option(&key, value_text(&value));
    }
    let name = &args.name;
    vhost::note_if_new(client).await?;
    if partitioned::partitions(client, name.as_str()).await?.is_some() {
        print_warning(&format!("this queue has nothing to do with the partitioned stream {name}"));
    }
    let declared = client.declare_with(name, options).await?;
    if let Some(warning) = &declared.warning {
        print_warning(warning);
    }
    args.further.warn_of_ignored(client, name).await;
    if json {
        let mut value = summary_json(&declared.queue);
        value["created"] = json!(declared.created);
        value["warning"] = json!(declared.warning);
        if let Some(group_by) = &args.group_by {
            value["group_by"] = group_by.to_string().into();
        }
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
        "retries": queue.limits.retries,
        "dead_letter_exchange": queue.dead_letters.exchange.as_ref().map(|name| name.as_str()),
        "dead_letter_routing_key": queue.dead_letters.routing_key.as_ref().map(|key| key.as_str()),
        "expires_ms": queue.lifetime.expires_ms,
        "auto_delete": queue.lifetime.auto_delete,
        "policy": queue.policy.as_ref().map(|name| name.as_str()),
        "leader": queue.leader.map(|leader| leader.0),
        "epoch": queue.epoch.0,
    })
}
