//! `bellwether connection`: lists and closes the client connections of all brokers.

use bellwether_client::admin::UserName;
use bellwether_client::stats::{
    ClientProtocol, ClientQuery, ClientSort, ConnectionStats, NameFilter,
};
use bellwether_client::{Client, Outcome};
use bellwether_shard::names::shell_quote::quote_for_shell;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::figures::{age, ms_since, or_none, or_unknown, rate};
use super::grid::{Column, WIDE};
use super::{ListingArgs, Order, session_links, warn_if_unanswered};
use crate::commands::ClientArgs;
use crate::commands::explain::diagnosis::brokers;
use crate::commands::table::{grouped, print_json, print_line};
use crate::outcome::Failure;
use crate::suggestions;

/// The longest reason that a broker passes on to the client.
const REASON_BYTES_MAX: usize = 200;

pub const ORDERS: [Order<ClientSort>; 9] = [
    Order::ascending("address", "ADDRESS", ClientSort::Name),
    Order::ascending("user", "USER", ClientSort::User),
    Order::ascending("vhost", "VHOST", ClientSort::VirtualHost),
    Order::ascending("broker", "BROKER", ClientSort::Broker),
    Order::descending("channels", "CHANNELS", ClientSort::Channels),
    Order::descending("consumers", "CONS", ClientSort::Consumers),
    Order::ascending("opened", "OPENED", ClientSort::ConnectedAt),
    Order::descending("in", "IN/S", ClientSort::PublishRate),
    Order::descending("out", "OUT/S", ClientSort::DeliverRate),
];

type ConnectionColumn = Column<ConnectionStats>;

pub const COLUMNS: [ConnectionColumn; 13] = [
    ConnectionColumn::text("ADDRESS", 0, |one| one.peer.clone()),
    ConnectionColumn::text("CLIENT", 3, |one| or_none(one.client_name.as_ref())).unless_all("-"),
    ConnectionColumn::text("USER", 2, |one| or_none(one.user.as_ref())).unless_all("-"),
    ConnectionColumn::text("VHOST", 2, |one| one.virtual_host.to_string()).unless_all("/"),
    ConnectionColumn::text("PROTOCOL", 4, |one| {
        let websocket = if one.websocket { "/ws" } else { "" };
        format!(
            "{}{websocket}{}",
            protocol_name(one.protocol(), one.protocol_version.as_deref()),
            if one.tls { "/tls" } else { "" }
        )
    }),
    ConnectionColumn::figure("BROKER", 5, |one| one.broker.to_string()),
    ConnectionColumn::figure("CHANNELS", 7, |one| {
        or_none((one.protocol() == ClientProtocol::Amqp).then(|| grouped(one.channels.into())))
    }),
    ConnectionColumn::figure("CONS", 6, |one| grouped(one.consumers.into())),
    ConnectionColumn::figure("IN/S", 4, |one| or_unknown(one.published.map(|all| rate(all.rate)))),
    ConnectionColumn::figure("OUT/S", 4, |one| or_unknown(one.delivered.map(|all| rate(all.rate)))),
    ConnectionColumn::figure("OPENED", 5, |one| {
        format!("{} ago", age(ms_since(one.connected_at_ms)))
    }),
    ConnectionColumn::text("STATE", 1, |one| state(one).to_owned()).unless_all("running"),
    ConnectionColumn::text("NAME", WIDE, |one| one.name.clone()),
];

/// Flags of `connection`.
#[derive(Args, Debug)]
pub struct ConnectionArgs {
    #[command(subcommand)]
    command: ConnectionCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum ConnectionCommand {
    /// List the client connections of all brokers, in all virtual hosts unless --vhost is given
    #[command(after_help = "--filter searches the address, the user and the client's name.\n\
        Users without the monitoring or administrator tag see only their own connections.")]
    List {
        /// Column to sort by; figures start with the highest
        #[arg(long, value_name = "COLUMN", default_value = "address", value_parser = Order::parser(&ORDERS))]
        sort: Order<ClientSort>,
        #[command(flatten)]
        listing: ListingArgs,
    },
    /// List the links of an AMQP 1.0 connection, with their credit
    Links {
        /// The client's address or the connection's name, as `connection list` shows them
        connection: String,
    },
    /// Close a client connection; most clients reconnect by themselves
    Close {
        /// The client's address or the connection's name, as `connection list` shows them
        connection: String,
        /// Text that the client receives, at most 200 bytes
        #[arg(long, value_name = "TEXT", default_value = "closed by an operator", value_parser = reason)]
        reason: String,
    },
}

/// Runs a `connection` subcommand.
pub async fn run(args: ConnectionArgs) -> Result<(), Failure> {
    let client = args.client.client().await?;
    let json = args.client.json;
    match args.command {
        ConnectionCommand::List { sort, listing } => {
            let mut query = ClientQuery::default();
            query.virtual_host = suggestions::adds_vhost().then_some(args.client.vhost);
            (query.name, query.limit) = (listing.name_filter(), listing.limit);
            (query.sort, query.descending) = (sort.key, sort.descending != listing.reverse);
            let page = client.connections(&query).await?;
            listing.print(&page, &COLUMNS, json.then_some(to_json))?;
            warn_if_unanswered(&page.unanswered, "connections may be missing");
            Ok(())
        }
        ConnectionCommand::Links { connection } => {
            session_links::list(&client, resolve(&client, &connection).await?, json).await
        }
        ConnectionCommand::Close { connection, reason } => {
            let name = close(&client, &connection, &reason).await?;
            match json {
                true => print_json(&json!({ "connection": name, "closed": true })),
                false => print_line(&format!("connection {name} is closed")),
            }
        }
    }
}

/// The protocol as these commands name it.
pub fn protocol_name(protocol: ClientProtocol, version: Option<&str>) -> &'static str {
    match protocol {
        ClientProtocol::Native => "native",
        ClientProtocol::Amqp if version.is_some() => "amqp1.0",
        ClientProtocol::Amqp => "amqp",
        ClientProtocol::Mqtt => "mqtt",
        ClientProtocol::Stomp => "stomp",
        other => other.name(),
    }
}

fn reason(text: &str) -> Result<String, String> {
    match text.len() {
        ..=REASON_BYTES_MAX => Ok(text.to_owned()),
        bytes => Err(format!("it has {bytes} bytes, and at most {REASON_BYTES_MAX} are allowed")),
    }
}

/// Closes the connection with this name or client address, and returns its name.
async fn close(client: &Client, given: &str, reason: &str) -> Result<String, Failure> {
    let name = resolve(client, given).await?;
    match client.close_connection(&name, reason).await {
        Ok(true) => Ok(name),
        Ok(false) => Err(Failure::NotDone(format!("connection {name} has already ended"))),
        Err(error) if error.outcome() == Outcome::Unknown => {
            Err(Failure::Unknown(error.to_string()))
        }
        Err(error) => Err(Failure::not_done(error)),
    }
}

async fn resolve(client: &Client, given: &str) -> Result<String, Failure> {
    let mut query = ClientQuery::default();
    query.name = NameFilter::containing(given);
    let page = client.connections(&query).await?;
    let found = page.items.into_iter().filter(|one| one.name == given || one.peer == given);
    let mut names: Vec<String> = found.map(|one| one.name).collect();
    let why = match (&names[..], &page.unanswered[..]) {
        ([_], _) => return Ok(names.remove(0)),
        ([], []) => format!("there is no connection {given:?}; see `bellwether connection list`"),
        ([], silent) => {
            format!("connection {given:?} was not found, but {} did not answer", brokers(silent))
        }
        (several, _) => {
            let quoted: Vec<String> = several.iter().map(|name| quote_for_shell(name)).collect();
            format!("several connections come from {given}; name one of {}", quoted.join(", "))
        }
    };
    Err(Failure::NotDone(why))
}

fn state(connection: &ConnectionStats) -> &'static str {
    if connection.blocked { "blocked" } else { "running" }
}

fn to_json(one: &ConnectionStats) -> Value {
    json!({
        "connection": one.name,
        "address": one.peer,
        "client_name": one.client_name,
        "user": one.user.as_ref().map(UserName::as_str),
        "vhost": one.virtual_host.as_str(),
        "protocol": protocol_name(one.protocol(), one.protocol_version.as_deref()),
        "protocol_version": one.protocol_version,
        "websocket": one.websocket,
        "tls": one.tls,
        "broker": one.broker.0,
        "channels": one.channels,
        "consumers": one.consumers,
        "connected_at_ms": one.connected_at_ms,
        "heartbeat_ms": one.heartbeat_ms,
        "received_bytes": one.received_bytes,
        "sent_bytes": one.sent_bytes,
        "publish_rate": one.published.map(|all| all.rate.per_second()),
        "deliver_rate": one.delivered.map(|all| all.rate.per_second()),
        "state": state(one),
    })
}
