//! `bellwether exchange`: declares, deletes, lists, describes and binds exchanges.

use bellwether_client::admin::ExchangeDetails;
use bellwether_client::{
    Binding, Client, Destination, ExchangeKind, ExchangeName, ExchangeOptions, RoutingKey,
};
use bellwether_definitions::Exchange;
use bellwether_protocol::deduplication::DEDUPLICATING_TYPE;
use bellwether_protocol::delayed_exchange::{DELAYED_TYPE, DELAYED_TYPE_ARGUMENT};
use bellwether_protocol::hash_exchange::{HashExchange, HashInput};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Map, Value, json};

use super::ClientArgs;
use super::binding_args::{MatchArgs, arguments_json};
use super::deduplication::DeduplicationArgs;
use super::scheduled::{self, Change, Holder, SelectionArgs};
use super::stats::exchanges::ExchangeRates;
use super::stream::partitioned;
use super::table::{Table, grouped, print_json, print_line, print_table, table};
use super::unbind;
use crate::escape::escaped;
use crate::outcome::Failure;

/// Flags of `exchange`.
#[derive(Args, Debug)]
pub struct ExchangeArgs {
    #[command(subcommand)]
    command: ExchangeCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum ExchangeCommand {
    /// Declare an exchange; also succeeds if it already exists with the same options
    Declare(DeclareArgs),
    /// Delete an exchange and all bindings from and to it
    Delete {
        /// Exchange name
        name: ExchangeName,
        /// Delete only if nothing is bound to it and no other exchange uses it as its alternate
        #[arg(long)]
        if_unused: bool,
    },
    /// List the exchanges that the user has any permission on, with their message rates
    List,
    /// Show an exchange's options and its bindings in both directions
    Describe {
        /// Exchange name
        name: ExchangeName,
    },
    /// Bind an exchange to a source exchange, which then routes matching messages to it
    Bind(BindArgs),
    /// Remove an exchange-to-exchange binding
    Unbind(BindArgs),
    /// Count the messages that wait in a delayed exchange, and list them by due time
    Scheduled {
        /// Exchange name
        name: ExchangeName,
        #[command(flatten)]
        list: scheduled::ListArgs,
    },
    /// Remove messages that wait in a delayed exchange
    Cancel {
        /// Exchange name
        name: ExchangeName,
        #[command(flatten)]
        selection: SelectionArgs,
    },
    /// Route messages that wait in a delayed exchange now
    Release {
        /// Exchange name
        name: ExchangeName,
        #[command(flatten)]
        selection: SelectionArgs,
    },
}

#[derive(Args, Debug)]
struct DeclareArgs {
    /// Exchange name
    #[arg(value_parser = super::new_name::parse::<ExchangeName>)]
    name: ExchangeName,
    /// Exchange type, which determines how messages are routed
    #[arg(long, visible_alias = "type", value_name = "KIND", default_value = "direct", value_enum)]
    kind: Kind,
    /// With x-delayed-message, the type to route by when a message is due
    #[arg(long, value_name = "KIND", value_enum, hide_possible_values = true)]
    delayed_type: Option<Kind>,
    /// Refuse direct publishes; accept messages only from other exchanges
    #[arg(long)]
    internal: bool,
    /// Delete the exchange when the last binding from it is removed
    #[arg(long)]
    auto_delete: bool,
    /// Alternate exchange, which receives the messages that match no binding
    #[arg(long, value_name = "NAME")]
    alternate: Option<ExchangeName>,
    /// With x-consistent-hash, hash this header instead of the routing key
    #[arg(long, value_name = "NAME", conflicts_with = "hash_property")]
    hash_header: Option<String>,
    /// With x-consistent-hash, hash this property instead of the routing key
    #[arg(long, value_name = "NAME", value_parser = ["message_id", "correlation_id", "timestamp"])]
    hash_property: Option<String>,
    #[command(flatten)]
    deduplication: DeduplicationArgs,
}

#[derive(Args, Debug)]
struct BindArgs {
    /// Exchange that receives the messages
    destination: ExchangeName,
    /// Exchange that the messages come from
    source: ExchangeName,
    /// Routing key, a pattern for a topic exchange, or a weight for a consistent-hash exchange;
    /// ignored by the other types
    #[arg(long, visible_alias = "routing-key", value_name = "KEY", default_value = "")]
    key: RoutingKey,
    #[command(flatten)]
    headers: MatchArgs,
}

/// The exchange type.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    /// Route by exact match on the routing key
    Direct,
    /// Route to every bound queue and exchange
    Fanout,
    /// Route by routing key pattern: `*` matches one word, `#` zero or more words
    Topic,
    /// Route by message headers
    Headers,
    /// Route each routing key to one destination; binding keys are weights
    #[value(name = "x-consistent-hash")]
    ConsistentHash,
    /// Route each routing key to one destination, in equal shares
    #[value(name = "x-modulus-hash")]
    ModulusHash,
    /// Route each message to one destination at random
    #[value(name = "x-random")]
    Random,
    /// Hold each message for the milliseconds in its x-delay header, then route by --delayed-type
    #[value(name = "x-delayed-message")]
    Delayed,
    /// Route like fanout, and drop duplicates within --cache-ttl or --cache-size
    #[value(name = "x-message-deduplication")]
    Deduplicating,
}

impl Kind {
    /// The type's name in AMQP.
    fn name(self) -> &'static str {
        match self {
            Kind::Direct => ExchangeKind::Direct.name(),
            Kind::Fanout => ExchangeKind::Fanout.name(),
            Kind::Topic => ExchangeKind::Topic.name(),
            Kind::Headers => ExchangeKind::Headers.name(),
            Kind::ConsistentHash => HashExchange::Consistent(HashInput::RoutingKey).name(),
            Kind::ModulusHash => HashExchange::Modulus.name(),
            Kind::Random => HashExchange::Random.name(),
            Kind::Delayed => DELAYED_TYPE,
            Kind::Deduplicating => DEDUPLICATING_TYPE,
        }
    }
}

/// An exchange of the cluster, with the options in effect.
struct Listed {
    exchange: Exchange,
    bindings: u64,
    policy: Option<String>,
}

/// Runs an `exchange` subcommand.
pub async fn run(args: ExchangeArgs) -> Result<(), Failure> {
    let client = args.client.client().await?;
    let json = args.client.json;
    match args.command {
        ExchangeCommand::Declare(declare) => {
            super::vhost::note_if_new(&client).await?;
            self::declare(&client, declare, json).await
        }
        ExchangeCommand::Delete { name, if_unused } => {
            let partitions = partitioned::partitions(&client, name.as_str()).await?;
            client.delete_exchange_with(&name, if_unused).await?;
            if let Some(partitions) = partitions {
                super::table::print_warning(&format!(
                    "{name} was a partitioned stream, whose partitions remain as streams: {}",
                    super::table::listed(partitions)
                ));
            }
            match json {
                true => print_json(&json!({ "exchange": name.as_str(), "deleted": true })),
                false => print_line(&format!("exchange {name} is deleted")),
            }
        }
        ExchangeCommand::List => {
            super::vhost::check_exists(&client).await?;
            list(&client, json).await
        }
        ExchangeCommand::Describe { name } => describe(&client, &name, json).await,
        ExchangeCommand::Bind(bind) => {
            let binding = bind.binding()?;
            client.bind_with(binding.clone()).await?;
            print_bound(&binding, json)
        }
        ExchangeCommand::Unbind(bind) => unbind::run(&client, bind.binding()?, json).await,
        ExchangeCommand::Scheduled { name, list } => {
            scheduled::list(&client, &Holder::Exchange(name), &list, json).await
        }
        ExchangeCommand::Cancel { name, selection } => {
            let holder = Holder::Exchange(name);
            scheduled::change(&client, &holder, Change::Cancel, selection, json).await
        }
        ExchangeCommand::Release { name, selection } => {
            let holder = Holder::Exchange(name);
            scheduled::change(&client, &holder, Change::Release, selection, json).await
        }
    }
}

impl BindArgs {
    fn binding(self) -> Result<Binding, Failure> {
        Ok(Binding {
            exchange: self.source,
            destination: Destination::Exchange(self.destination),
            routing_key: self.key,
            arguments: self.headers.arguments()?,
        })
    }
}

impl DeclareArgs {
    /// Refuses flags that the exchange type does not have.
    fn check(&self) -> Result<(), Failure> {
        let hashes = self.hash_header.is_some() || self.hash_property.is_some();
        let problem = match (self.kind, self.delayed_type) {
            (kind, _) if self.deduplication.are_given() && !matches!(kind, Kind::Deduplicating) => {
                "--deduplicate-by, --cache-ttl and --cache-size need --kind x-message-deduplication"
            }
            (Kind::Delayed, None | Some(Kind::Delayed | Kind::Deduplicating)) => {
                "--kind x-delayed-message needs --delayed-type with another type, such as direct"
            }
            (Kind::Delayed, Some(Kind::ConsistentHash)) | (Kind::ConsistentHash, None) => {
                return Ok(());
            }
            (Kind::Delayed, Some(_)) | (_, None) if !hashes => return Ok(()),
            (Kind::Delayed, Some(_)) | (_, None) => {
                "--hash-header and --hash-property need --kind x-consistent-hash"
            }
            (_, Some(_)) => "--delayed-type needs --kind x-delayed-message",
        };
        Err(Failure::usage(problem))
    }
}

async fn declare(client: &Client, args: DeclareArgs, json: bool) -> Result<(), Failure> {
    args.check()?;
    let DeclareArgs { name, kind, internal, auto_delete, alternate, .. } = args;
    let exchange = match ExchangeKind::named(kind.name()) {
        Some(kind) => {
            let options = ExchangeOptions { kind, internal, auto_delete, alternate };
            client.declare_exchange(&name, options.clone()).await?;
            Exchange::existing(name, options, None)
        }
        None => {
            let arguments = [
                ("alternate-exchange", alternate.map(|name| name.to_string())),
                ("hash-header", args.hash_header),
                ("hash-property", args.hash_property),
                (DELAYED_TYPE_ARGUMENT, args.delayed_type.map(|kind| kind.name().to_owned())),
            ];
            let set = |(key, value): (&str, Option<String>)| Some((key.to_owned(), value?.into()));
            let mut arguments: Map<String, Value> = arguments.into_iter().filter_map(set).collect();
            arguments.extend(args.deduplication.entries("x-"));
            let body = json!({
                "type": kind.name(), "internal": internal, "auto_delete": auto_delete,
                "arguments": arguments,
            });
            let exchange = Exchange::parse(name.as_str(), &body).map_err(Failure::usage)?;
            exchange.declare(client).await?;
            exchange
        }
    };
    let (name, options) = (&exchange.name, options_text(&exchange));
    match json {
        true => print_json(&options_json(&exchange)),
        false => print_line(&format!("exchange {name} ({options}) is declared")),
    }
}

/// A user without a tag sees a hash or delayed exchange as the native kind that stores it.
async fn load(client: &Client, only: Option<&ExchangeName>) -> Result<Vec<Listed>, Failure> {
    let exchanges = client.exchange_details(only).await?.into_iter();
    let listed = exchanges.map(|ExchangeDetails { summary: one, amqp, .. }| Listed {
        exchange: Exchange::existing(one.name.clone(), one.in_force(), amqp.as_ref()),
        bindings: one.bindings,
        policy: one.policy.map(|name| name.to_string()),
    });
    Ok(listed.collect())
}

fn options_json(exchange: &Exchange) -> Value {
    let options = &exchange.options;
    let mut value = json!({
        "exchange": exchange.name.as_str(),
        "kind": exchange.type_name(),
        "internal": options.internal,
        "auto_delete": options.auto_delete,
        "alternate": options.alternate.as_ref().map(ExchangeName::as_str),
    });
    if let Some((key, hashed)) = hashed_by(exchange) {
        value[key.replace('-', "_")] = hashed.into();
    }
    if let Some(routes_by) = exchange.delayed_type() {
        value["delayed_type"] = routes_by.into();
    }
    value
}

/// The argument that replaces the routing key as the input of a consistent hash, and its value.
fn hashed_by(exchange: &Exchange) -> Option<(&'static str, &str)> {
    let HashExchange::Consistent(_) = exchange.hash()? else { return None };
    let set = |key| Some((key, exchange.arguments.get(key)?.as_str()?));
    set("hash-header").or(set("hash-property"))
}

fn options_text(exchange: &Exchange) -> String {
    let (options, mut text) = (&exchange.options, exchange.type_name().to_owned());
    if let Some(routes_by) = exchange.delayed_type() {
        text.push_str(&format!(", delayed-type {routes_by}"));
    }
    if let Some((key, hashed)) = hashed_by(exchange) {
        text.push_str(&format!(", {key} {hashed}"));
    }
    if options.internal {
        text.push_str(", internal");
    }
    if options.auto_delete {
        text.push_str(", auto-delete");
    }
    if let Some(alternate) = &options.alternate {
        text.push_str(&format!(", alternate {alternate}"));
    }
    text
}

fn display_name(name: &ExchangeName) -> &str {
    if name.is_default() { "(default)" } else { name.as_str() }
}

async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let exchanges = load(client, None).await?;
    let rates = ExchangeRates::load(client).await?;
    if json {
        let row = |one: &Listed| {
            let mut row = options_json(&one.exchange);
            row["bindings"] = one.bindings.into();
            row["policy"] = one.policy.as_deref().into();
            rates.add_to_json(&one.exchange.name, &mut row);
            row
        };
        return print_json(&exchanges.iter().map(row).collect());
    }
    let mut rows =
        table(&["exchange", "kind", "bindings", "in/s", "out/s", "dropped/s", "options"]);
    for Listed { exchange, bindings, .. } in &exchanges {
        let (name, options) = (display_name(&exchange.name), options_text(exchange));
        let special = options.split_once(", ").map_or("", |(_, special)| special);
        let [published, routed, dropped, _] = rates.cells(&exchange.name);
        let kind = exchange.type_name();
        rows.add_row([name, kind, &grouped(*bindings), &published, &routed, &dropped, special]);
    }
    print_table(&rows)
}

async fn describe(client: &Client, name: &ExchangeName, json: bool) -> Result<(), Failure> {
    let Some(found) = load(client, Some(name)).await?.pop() else {
        return Err(Failure::NotDone(format!(
            "there is no exchange {name}; see `bellwether exchange list`"
        )));
    };
    let from = client.bindings_between(Some(name.clone()), None).await?;
    let to = client.bindings_to(Some(Destination::Exchange(name.clone()))).await?;
    let rates = ExchangeRates::load(client).await?;
    if json {
        let mut value = options_json(&found.exchange);
        rates.add_to_json(name, &mut value);
        value["bindings"] = from.iter().map(binding_json).collect();
        value["bound_to"] = to.iter().map(binding_json).collect();
        return print_json(&value);
    }
    let mut rows = Table::plain();
    rows.add_row(["exchange", display_name(name)]);
    rows.add_row(["options", &options_text(&found.exchange)]);
    if let Some(policy) = &found.policy {
        rows.add_row(["policy", policy.as_str()]);
    }
    for (label, text) in rates.lines(name) {
        rows.add_row([label, text.as_str()]);
    }
    for one in &from {
        rows.add_row(["routes to", &format!("{}{}", one.destination, binding_criteria(one))]);
    }
    for one in &to {
        rows.add_row(["bound to", &format!("exchange {}{}", one.exchange, binding_criteria(one))]);
    }
    print_table(&rows)
}

/// Formats a binding's routing key and arguments, as a suffix for a sentence.
pub fn binding_criteria(binding: &Binding) -> String {
    let mut text = String::new();
    if !binding.routing_key.as_str().is_empty() {
        text.push_str(&format!(" by {}", binding.routing_key));
    }
    if !binding.arguments.is_empty() {
        text.push_str(&format!(" with arguments {}", binding.arguments));
    }
    escaped(&text)
}

/// A binding as JSON. The target's key is `queue` for a queue and `destination` for an exchange.
pub fn binding_json(binding: &Binding) -> Value {
    let end = match &binding.destination {
        Destination::Queue(_) => "queue",
        Destination::Exchange(_) => "destination",
    };
    let mut value = json!({
        "exchange": binding.exchange.as_str(),
        end: binding.destination.name(),
        "routing_key": binding.routing_key.as_str(),
    });
    if !binding.arguments.is_empty() {
        value["arguments"] = arguments_json(&binding.arguments);
    }
    value
}

/// Prints the result of a bind.
pub fn print_bound(binding: &Binding, json: bool) -> Result<(), Failure> {
    if json {
        let mut value = binding_json(binding);
        value["bound"] = true.into();
        return print_json(&value);
    }
    let Binding { exchange, destination, .. } = binding;
    print_line(&format!(
        "{destination} is bound to exchange {exchange}{}",
        binding_criteria(binding)
    ))
}
