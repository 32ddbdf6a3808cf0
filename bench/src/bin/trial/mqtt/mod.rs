//! MQTT on Bellwether, RabbitMQ and Mosquitto: many sessions, their failover, fan-out and fan-in.

mod client;
mod device;
mod fan_in;
mod fan_out;
pub mod fleet;
mod paced;
mod rate;
mod servers;
mod sessions;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, ValueEnum};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use serde_json::{Value, json};

use servers::{Servers, System};
use sessions::Sessions;

#[derive(Args, Debug)]
pub struct Options {
    #[arg(long, value_delimiter = ',', default_value = "bellwether,rabbitmq,mosquitto")]
    systems: Vec<System>,
    #[arg(long, value_delimiter = ',', default_value = "connect,failover,fan-out,fan-in,paced")]
    rows: Vec<Row>,
    /// Clients for connect and failover, as far as the open-file limit allows
    #[arg(long, default_value_t = 45_000)]
    clients: usize,
    /// Time allowed for those clients to subscribe, and again to resume
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(10..=300))]
    limit_seconds: u64,
    /// In failover, let the clients resume on a fourth Bellwether broker, so that a lower open-file
    /// limit suffices
    #[arg(long)]
    spare: bool,
    /// Subscribers for fan-out, and publishers for fan-in
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    fan: u32,
    /// Give the subscribers of fan-out persistent sessions
    #[arg(long)]
    persistent: bool,
    /// Unacknowledged messages of each publisher in fan-in
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=100))]
    window: u16,
    /// Duration of each of the three samples of fan-out and fan-in. Those of paced last three times
    /// as long
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Row {
    /// Clients with persistent sessions connect, and subscribe to a topic each
    Connect,
    /// The broker with a third of them is killed, while they receive QoS 1 messages
    Failover,
    /// QoS 1 from one publisher to many subscribers
    FanOut,
    /// QoS 1 from many publishers into a queue with three replicas
    FanIn,
    /// No load, QoS 0 that nobody subscribes to, and one subscription at a time
    Paced,
}

#[derive(Default)]
struct Report {
    results: Vec<Value>,
    has_failed: bool,
}

/// Returns `false` if a row failed, or if Bellwether lost a client, a session or a message.
pub async fn run(options: &Options, dir: Option<&Path>) -> Result<bool> {
    // The servers and the clients' processes inherit the limit.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let mut report = Report::default();
    for &system in &options.systems {
        let wants = |row| {
            // Mosquitto has neither a cluster nor queues.
            let applies = system != System::Mosquitto || !matches!(row, Row::Failover | Row::FanIn);
            applies && options.rows.contains(&row)
        };
        if wants(Row::Connect) || wants(Row::Failover) {
            let servers = Servers::start(system, dir.map(|dir| dir.join("sessions"))).await?;
            report.measure_sessions(servers, options, wants(Row::Failover)).await?;
        }
        if wants(Row::Paced) {
            let servers = Servers::start(system, dir.map(|dir| dir.join("paced"))).await?;
            let costs = paced::run(&servers, 3 * Duration::from_secs(options.seconds)).await;
            report.add(&servers, Row::Paced, costs);
        }
        if wants(Row::FanIn) || wants(Row::FanOut) {
            let servers = Servers::start(system, dir.map(|dir| dir.join("rates"))).await?;
            let (fan, sample) = (options.fan as usize, Duration::from_secs(options.seconds));
            if wants(Row::FanIn) {
                let rate = fan_in::run(&servers, fan, options.window, sample).await;
                report.add(&servers, Row::FanIn, rate);
            }
            if wants(Row::FanOut) {
                let rate = fan_out::run(&servers, fan, options.persistent, sample).await;
                report.add(&servers, Row::FanOut, rate);
            }
        }
    }
    println!("{}", json!({ "trial": "mqtt", "spare": options.spare, "results": report.results }));
    Ok(!report.has_failed)
}

impl Report {
    async fn measure_sessions(
        &mut self,
        mut servers: Servers,
        options: &Options,
        fails_over: bool,
    ) -> Result<()> {
        if options.spare {
            servers.add_spare().await?;
        }
        let limit = Duration::from_secs(options.limit_seconds);
        let (sessions, wave) = Sessions::connect(&mut servers, options.clients, limit).await?;
        let mut is_complete = wave.subscribed == wave.clients;
        self.add(&servers, Row::Connect, Ok(wave));
        if fails_over {
            let failover = sessions.fail_over(&mut servers).await;
            is_complete &= failover.as_ref().is_ok_and(fleet::Failover::is_complete);
            self.add(&servers, Row::Failover, failover);
        }
        self.has_failed |= servers.system == System::Bellwether && !is_complete;
        Ok(())
    }

    fn add(&mut self, servers: &Servers, row: Row, result: Result<impl Serialize + ToString>) {
        self.has_failed |= result.is_err();
        let (text, mut figures) = match result {
            Ok(figures) => (figures.to_string(), json!(figures)),
            Err(error) => (format!("failed: {error:#}"), json!({ "error": format!("{error:#}") })),
        };
        println!("{:<18} {text}", servers.version);
        figures["system"] = json!(servers.version);
        figures["row"] = json!(row);
        self.results.push(figures);
    }
}
