//! `bellwether dev`: runs a local development cluster until interrupted, restarting any broker that
//! exits.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use bellwether_cluster::config::PortProtocol;
use bellwether_shard::names::shell_quote::quote_for_shell;
use clap::Args;
use serde_json::json;

use super::chaos::ChaosArgs;
use super::ports::{Claims, OptionalPorts, Ports};
use super::{LocalArgs, LocalCluster, test_run, with_cluster};
use crate::outcome::Failure;

/// The default first port. It matches the default of `--connect`, so client commands need no flags.
pub const BASE_PORT: u16 = 7400;

/// Flags of `dev`.
#[derive(Args, Debug)]
pub struct DevArgs {
    /// Number of brokers, 1 to 9
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub brokers: u16,
    /// First port of a range with one AMQP port per broker; 0 picks free ports [default: 5672 if
    /// available]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(0..=65_500))]
    pub amqp_base_port: Option<u16>,
    /// First port of a range with one port per broker for the web UI and the HTTP API; 0 picks free
    /// ports [default: 15672 if available]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(0..=65_500))]
    pub http_base_port: Option<u16>,
    /// First port of a range with one MQTT port per broker; 0 picks free ports [default:
    /// disabled]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(0..=65_500))]
    pub mqtt_base_port: Option<u16>,
    /// First port of a range with one STOMP port per broker; 0 picks free ports [default:
    /// disabled]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(0..=65_500))]
    pub stomp_base_port: Option<u16>,
    /// First port of a range with one WebSocket port per broker; 0 picks free ports [default:
    /// disabled]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(0..=65_500))]
    pub websocket_base_port: Option<u16>,
    /// First port of a range with one stream protocol port per broker; 0 picks free ports
    /// [default: disabled]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(0..=65_500))]
    pub stream_base_port: Option<u16>,
    /// Print the brokers as one line of JSON, and again after each restart; also each fault
    /// and the summary
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub local: LocalArgs,
    #[command(flatten)]
    pub chaos: ChaosArgs,
    /// Run this with the cluster's addresses in AMQP_URL, AMQP_URLS and BELLWETHER_CONNECT, then
    /// stop the cluster and exit with its status
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// Runs the cluster until a signal arrives, or its command or its faults end.
pub async fn run(args: DevArgs) -> Result<ExitCode, Failure> {
    let mut local = args.local.clone();
    let last_port = BASE_PORT + 3 * args.brokers - 1;
    let mut claims = Claims::default();
    if local.base_port.is_none() {
        match claims.first_port_in_use(BASE_PORT, last_port) {
            None => local.base_port = Some(BASE_PORT),
            Some(taken) if args.command.is_empty() => {
                eprintln!("{}", port_fallback_notice(taken, last_port));
            }
            Some(taken) => eprintln!(
                "Port {taken} is in use, so this cluster uses free ports. The command finds them \
                 in BELLWETHER_CONNECT."
            ),
        }
    }
    let ports = OptionalPorts {
        amqp: Ports::choose("AMQP", 5672, args.amqp_base_port, args.brokers, &mut claims),
        http: Ports::choose("HTTP", 15672, args.http_base_port, args.brokers, &mut claims),
        mqtt: Ports::if_given(args.mqtt_base_port),
        stomp: Ports::if_given(args.stomp_base_port),
        websocket: Ports::if_given(args.websocket_base_port),
        stream: Ports::if_given(args.stream_base_port),
    };
    match args.brokers {
        1 => eprintln!("Starting 1 broker{} …", local.beside()),
        many => eprintln!("Starting {many} brokers{} …", local.beside()),
    }
    let kept = local.data.clone();
    let ended = with_cluster(args.brokers, &local, ports, async |cluster, signals| {
        if args.json {
            print_json(cluster)?;
        } else if args.command.is_empty() {
            print_banner(cluster, kept.as_deref())?;
        }
        if args.chaos.chaos || !args.command.is_empty() {
            return test_run::run(&args, cluster, signals).await;
        }
        signals.interruptible(supervise(cluster, args.json, std::future::pending())).await
    });
    match ended.await {
        // A signal is the normal way to exit.
        Err(Failure::Interrupted) if args.command.is_empty() => {
            eprintln!("Stopped.");
            Ok(ExitCode::SUCCESS)
        }
        ended => ended.map(ExitCode::from),
    }
}

/// Warns that client commands with default flags would reach another cluster, or none.
fn port_fallback_notice(taken: u16, last: u16) -> String {
    format!(
        "Port {taken} is in use, possibly by another `bellwether dev`, so this cluster uses free \
         ports instead of {BASE_PORT} to {last}. Set BELLWETHER_CONNECT as shown below, or \
         commands will connect to {BASE_PORT} and the following ports. Use --base-port PORT to \
         choose the ports."
    )
}

/// Restarts brokers that exit, as a service manager would, so that users can kill one and watch it
/// recover. Returns the output of `until`.
pub(super) async fn supervise<T>(
    cluster: &mut LocalCluster,
    json: bool,
    until: impl Future<Output = T>,
) -> Result<T, Failure> {
    let mut until = std::pin::pin!(until);
    loop {
        let (id, how) = tokio::select! {
            biased;
            exited = cluster.wait_for_any_exit() => exited,
            output = &mut until => return Ok(output),
        };
        eprintln!("Broker {id} exited ({how}); restarting it …");
        cluster.restart(id).await?;
        let pid =
            cluster.running().find(|(running, ..)| *running == id).map_or(0, |(_, pid, ..)| pid);
        eprintln!("Broker {id} restarted as process {pid}.");
        if json {
            print_json(cluster)?;
        }
    }
}

pub(super) fn print_json(cluster: &LocalCluster) -> Result<(), Failure> {
    let brokers = cluster.brokers().map(|(spec, pid)| {
        json!({
            "id": spec.id,
            "pid": pid,
            "address": spec.listen,
            "amqp_url": spec.amqp_url(),
            "http_url": spec.http_url(),
            "mqtt_url": spec.url(PortProtocol::Mqtt),
            "stomp_url": spec.url(PortProtocol::Stomp),
            "websocket_url": spec.url(PortProtocol::WebSocket),
            "stream_url": spec.url(PortProtocol::Stream),
            "metrics_url": format!("http://{}/metrics", spec.admin_listen),
            "log": spec.log.to_string_lossy(),
        })
    });
    let mut line = json!({ "brokers": brokers.collect::<Vec<_>>() });
    if let Some(ensemble) = cluster.coordinator.connect_string() {
        let servers = cluster.coordinator.servers().into_iter();
        let servers = servers.map(|(address, pid)| json!({ "address": address, "pid": pid }));
        line["zookeeper"] = json!({ "ensemble": ensemble, "servers": servers.collect::<Vec<_>>() });
    }
    print_json_line(&line)
}

pub(super) fn print_json_line(value: &serde_json::Value) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{value}")?;
    Ok(out.flush()?)
}

fn print_banner(cluster: &LocalCluster, kept: Option<&Path>) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "A cluster is running:\n")?;
    for (id, pid, clients, admin) in cluster.running() {
        writeln!(out, "  broker {id}   {clients}   process {pid}   http://{admin}/metrics")?;
    }
    if let Some(ensemble) = cluster.coordinator.connect_string() {
        writeln!(out, "\nIts metadata is in ZooKeeper, at {ensemble}")?;
        for (address, pid) in cluster.coordinator.servers() {
            writeln!(out, "  server   {address}   process {pid}")?;
        }
    }
    writeln!(out, "\nAMQP 0-9-1 clients can connect to any broker:\n")?;
    for address in cluster.amqp_addresses() {
        writeln!(out, "  amqp://guest:guest@{address}")?;
    }
    for (protocol, name) in [
        (PortProtocol::Mqtt, "MQTT"),
        (PortProtocol::Stomp, "STOMP"),
        (PortProtocol::WebSocket, "WebSocket"),
        (PortProtocol::Stream, "Stream protocol"),
    ] {
        let urls: Vec<_> = cluster.brokers().filter_map(|(spec, _)| spec.url(protocol)).collect();
        if !urls.is_empty() {
            writeln!(out, "\n{name} clients log in as guest/guest:\n\n  {}", urls.join("\n  "))?;
        }
    }
    writeln!(out, "\nThe web UI and the HTTP API are on every broker (log in as guest/guest):\n")?;
    for address in cluster.brokers().filter_map(|(spec, _)| spec.http_listen.as_ref()) {
        writeln!(out, "  http://{address}")?;
    }
    let dir = cluster.folder().display();
    match kept {
        Some(_) => writeln!(out, "\nData and logs are kept in {dir}.")?,
        None => writeln!(
            out,
            "\n\
             Data and logs are in {dir} and are removed on exit; use --data DIR to keep them."
        )?,
    }
    let bellwether = binary();
    let export = match cluster.addresses() {
        addresses
            if addresses
                .first()
                .is_some_and(|first| *first == format!("127.0.0.1:{BASE_PORT}")) =>
        {
            String::new()
        }
        addresses => format!(
            "  export BELLWETHER_CONNECT={}   # required: this cluster is not on the default \
             ports\n",
            addresses.join(",")
        ),
    };
    writeln!(
        out,
        "
Try this in another terminal:

{export}  {bellwether} exchange declare shop --kind fanout
  {bellwether} queue declare orders
  {bellwether} queue bind orders shop
  {bellwether} publish --exchange shop 'three apples' 'two pears'
  {bellwether} consume orders --count 2
  {bellwether} publish --queue orders --count 100000 --size 1024
  {bellwether} queue describe orders
  {bellwether} cluster status

Kill a broker with `kill -9 PROCESS`: its queues fail over, and it is restarted. \
Ctrl-C stops the cluster."
    )?;
    out.flush()?;
    Ok(())
}

/// The path of this binary for example commands, relative to the current directory if possible.
fn binary() -> String {
    let (Ok(binary), Ok(here)) = (std::env::current_exe(), std::env::current_dir()) else {
        return "bellwether".to_owned();
    };
    quote_for_shell(&binary.strip_prefix(&here).unwrap_or(&binary).display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claimed_port_is_in_use_although_nobody_listens() {
        let (mut first, mut second) = (Claims::default(), Claims::default());
        let port = (20_000..21_000).find(|port| first.first_port_in_use(*port, *port).is_none());
        assert_eq!(second.first_port_in_use(port.unwrap(), port.unwrap()), port);
    }

    #[test]
    fn a_port_in_use_is_reported_with_advice() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(Claims::default().first_port_in_use(port, port), Some(port));
        let text = port_fallback_notice(7401, 7408);
        for part in [
            "Port 7401 is in use",
            "another `bellwether dev`",
            "7400 to 7408",
            "BELLWETHER_CONNECT",
            "--base-port",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }
}
