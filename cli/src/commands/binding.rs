//! `bellwether binding`: lists the bindings of a virtual host.

use bellwether_client::admin::TopologyQuery;
use bellwether_client::stats::NameFilter;
use bellwether_client::{Binding, Client, Destination, ExchangeName, QueueName};
use clap::{Args, Subcommand};

use super::ClientArgs;
use super::exchange::binding_json;
use super::stream::partitioned;
use super::table::{print_json, print_table, table};
use crate::outcome::Failure;

/// Flags of `binding`.
#[derive(Args, Debug)]
pub struct BindingArgs {
    #[command(subcommand)]
    command: BindingCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum BindingCommand {
    /// List bindings, without the implicit ones of the default exchange
    #[command(after_help = "To change bindings, use bind and unbind of `bellwether queue` and \
        `bellwether exchange`.")]
    List(ListArgs),
}

#[derive(Args, Clone, Debug)]
struct ListArgs {
    /// Show only bindings from this exchange
    #[arg(long, value_name = "NAME")]
    exchange: Option<ExchangeName>,
    /// Show only bindings to this queue
    #[arg(long, value_name = "NAME")]
    queue: Option<QueueName>,
    /// Show only bindings whose exchange, destination or key contains this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
}

/// Runs a `binding` subcommand.
pub async fn run(args: BindingArgs) -> Result<(), Failure> {
    let BindingCommand::List(list) = args.command;
    let client = args.client.client_in_existing_vhost().await?;
    let queues = match &list.queue {
        Some(name) => partitioned::expand(&client, name).await?.into_iter().map(Some).collect(),
        None => vec![None],
    };
    let mut bindings = Vec::new();
    for queue in queues {
        bindings.extend(select(&client, ListArgs { queue, ..list.clone() }).await?);
    }
    if args.client.json {
        return print_json(&bindings.iter().map(binding_json).collect());
    }
    let mut rows = table(&["exchange", "destination", "type", "key", "arguments"]);
    for Binding { exchange, destination, routing_key, arguments } in &bindings {
        let kind = match destination {
            Destination::Queue(_) => "queue",
            Destination::Exchange(_) => "exchange",
        };
        let arguments = if arguments.is_empty() { String::new() } else { arguments.to_string() };
        let (exchange, key) = (exchange.as_str(), routing_key.as_str());
        rows.add_row([exchange, destination.name(), kind, key, &arguments]);
    }
    print_table(&rows)
}

async fn select(client: &Client, args: ListArgs) -> Result<Vec<Binding>, Failure> {
    // A misspelled name must not look like an exchange or a queue without bindings.
    if let Some(name) = &args.exchange
        && client.exchange_details(Some(name)).await?.is_empty()
    {
        return Err(Failure::NotDone(format!(
            "there is no exchange {name}; see `bellwether exchange list`"
        )));
    }
    if let Some(name) = &args.queue {
        client.queue_condition(name).await?;
    }
    let mut query = TopologyQuery::default();
    query.exchange = args.exchange;
    query.destination = args.queue.map(Destination::Queue);
    query.name = NameFilter::containing(args.filter.unwrap_or_default());
    Ok(client.binding_page(&query).await?.unwrap_or_default().items)
}
