//! Command-line options.

use std::path::PathBuf;

use anyhow::Result;
use bellwether_client::Client;
use bellwether_client::settings::Settings;
use bellwether_integration_tests::driver::{Login, Reach};
use bellwether_integration_tests::faults::FaultKind;
use bellwether_integration_tests::sites::Layout;
use clap::builder::ArgPredicate;
use clap::{Args, Parser, ValueEnum};

use crate::command;

/// Runs a cluster under load, injects faults, heals them, drains the queues and checks the
/// guarantees.
///
/// chaos.sh uses the light build of `cargo demo`, or the optimized build with --release.
///
/// Exit codes: 0 no violation; 2 violation found, evidence kept; 1 the run failed, tested nothing
/// or had a wrong flag; 130 interrupted before a verdict.
#[derive(Debug, Parser)]
#[command(name = "chaos")]
pub struct Options {
    /// Random seed. The same seed gives the same faults in the same order [default: random,
    /// printed]
    #[arg(long)]
    pub seed: Option<u64>,
    /// How long faults are injected
    #[arg(long, default_value_t = 2.0)]
    pub minutes: f64,
    /// Number of brokers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    #[arg(default_value_if("sites", "two", "4"))]
    pub brokers: u32,
    /// Spread the brokers over distant sites, with min-racks 2. Adds the faults site-loss and
    /// site-cut, and draws fewer others by default
    #[arg(long, value_enum, conflicts_with_all = ["brokers", "attach"])]
    pub sites: Option<Layout>,
    /// Round trip between two sites
    #[arg(long, value_name = "MS", default_value_t = 20, requires = "sites")]
    pub round_trip_ms: u16,
    /// Comma-separated faults: kill, pause, term, zk-kill, zk-all, restart-all, rolling-restart,
    /// power-loss, wipe, drain, membership, scale, disk-slow, disk-full, fsync-error, corrupt,
    /// corrupt-live, truncate, remove, revert, truncate-all-down, remove-all-down, revert-all-down,
    /// partition, slow-link, clock-jump, wrong-clock, degraded-disk, degraded-cpu,
    /// degraded-links, stutter, black-hole, hung-reads, disk-backlog, zk-wipe, zk-rollback,
    /// zk-return, unclean-stream, starve, zk-staggered, zk-cut, zk-slow, combo; or all, or none
    /// [default: all; with --attach none, and only drain is possible]
    #[arg(long, value_parser = Kinds::parse)]
    pub faults: Option<Kinds>,
    /// Custom fault: a command for sh, called with the argument `begin` and later `heal`. Its
    /// environment describes the cluster (CHAOS_BROKERS and more: see integration-tests/README.md).
    /// May be repeated
    #[arg(long, value_name = "COMMAND")]
    pub fault_command: Vec<String>,
    /// How long one call of a fault command may take
    #[arg(long, value_name = "SECONDS", default_value_t = command::TIMEOUT_SECONDS)]
    pub fault_command_timeout: u64,
    /// Busy processes that compete for the CPUs from the first fault until the queues are drained
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with = "attach")]
    pub busy: u8,
    /// Runs a load that unoptimized brokers can carry: native clients at --rate 10, without the
    /// background workloads. chaos.sh passes this for its light build. --attach ignores it
    #[arg(long, overrides_with = "small")]
    pub small: bool,
    /// Messages per second for most producers
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=5_000))]
    #[arg(default_value_if("attach", ArgPredicate::IsPresent, "200"))]
    #[arg(default_value_if("small", "true", "10"))]
    pub rate: u32,
    /// Message size in bytes
    #[arg(long, default_value_t = 512)]
    pub size: usize,
    /// Directory for data, logs and history, removed after a clean run [default: chaos-SEED]
    #[arg(long)]
    pub folder: Option<PathBuf>,
    /// Separate directory for broker data, with one broker-N in it per broker. If that is its own
    /// file system, disk-full really fills it. Give each 800 MiB or more
    #[arg(long, value_name = "FOLDER", conflicts_with = "attach")]
    pub disks: Option<PathBuf>,
    /// Turn the brokers' syncs into no-ops after startup. With the power-loss fault, the run must
    /// then report violations, which shows that the test can detect loss
    #[arg(long)]
    pub without_syncs: bool,
    /// Runs native clients only. --attach implies this
    #[arg(long)]
    pub without_amqp: bool,
    /// Runs no AMQP 1.0 clients
    #[arg(long)]
    pub without_amqp10: bool,
    /// Runs no MQTT clients
    #[arg(long)]
    pub without_mqtt: bool,
    /// Runs MQTT clients only. The table of gaps then stays at zero
    #[arg(long, conflicts_with_all = ["without_amqp", "without_mqtt", "attach"])]
    pub only_mqtt: bool,
    /// Adds MQTT subscribers that lag by about 80 MiB, and 4 MiB a second of messages for them
    #[arg(long, conflicts_with_all = ["without_mqtt", "only", "attach"])]
    pub lagging_subscribers: bool,
    /// Runs no deduplicating queues
    #[arg(long)]
    pub without_resends: bool,
    /// Runs no partitioned stream and no stream protocol
    #[arg(long, conflicts_with = "only")]
    pub without_partitions: bool,
    /// Runs no pipeline of steps
    #[arg(long, conflicts_with = "only")]
    pub without_pipeline: bool,
    /// Runs one workload only
    #[arg(long, value_enum, conflicts_with_all = ["without_amqp", "without_resends", "only_mqtt", "attach"])]
    pub only: Option<Only>,
    /// Write an HTML report to this file
    #[arg(long, value_name = "FILE.html")]
    pub report: Option<PathBuf>,
    /// Keep the directory even after a clean run
    #[arg(long)]
    pub keep: bool,
    #[command(flatten)]
    pub attach: AttachArgs,
}

/// The workloads that can run alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Only {
    /// AMQP publishers that resend to deduplicating queues
    Resends,
    /// Groups whose members join and die on a partitioned stream
    Partitions,
    /// Three stages that pass messages on in steps, and whose workers are killed
    Pipeline,
}

impl Options {
    pub fn has_amqp(&self) -> bool {
        self.only_mqtt || self.only.is_some() || !(self.without_amqp || self.small)
    }

    pub fn has_partitions(&self) -> bool {
        self.has_amqp() && !self.without_partitions && !self.only_mqtt
    }

    pub fn has_mqtt(&self) -> bool {
        self.has_amqp() && !self.without_mqtt && self.only.is_none()
    }

    /// The kinds to draw from.
    pub fn kinds(&self) -> Kinds {
        let default_kinds = || match self.sites {
            _ if !self.attach.attach.is_empty() => Vec::new(),
            Some(_) => FaultKind::IN_SITES.to_vec(),
            None => FaultKind::ALL.to_vec(),
        };
        self.faults.clone().unwrap_or_else(|| Kinds(default_kinds()))
    }
}

/// Options for connecting to an existing cluster.
#[derive(Args, Debug)]
#[command(next_help_heading = "Against your own cluster")]
pub struct AttachArgs {
    /// Load this cluster instead of starting one. The run creates its own queues, and deletes them
    /// if it finds no violation. It takes the CLI's URL and variables too
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    pub attach: Vec<String>,
    /// Replicas per queue [default: 3, or the number of live brokers if lower]
    #[arg(long, value_name = "N", requires = "attach")]
    pub replicas: Option<u8>,
    /// Run fault commands although queues are already under-replicated
    #[arg(long, requires = "attach")]
    pub allow_degraded: bool,
    /// Succeed although no fault had an effect
    #[arg(long, requires = "attach")]
    pub allow_untested: bool,
    /// Use TLS. Each --tls-* option implies this
    #[arg(long, requires = "attach")]
    tls: bool,
    /// CA certificates to trust instead of the system's
    #[arg(long, value_name = "FILE", requires = "attach")]
    tls_ca: Option<PathBuf>,
    /// Revocation list for broker certificates
    #[arg(long, value_name = "FILE", requires = "attach")]
    tls_crl: Option<PathBuf>,
    /// Client certificate for brokers that request one
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Name to expect in the brokers' certificates, if it differs from the host
    #[arg(long, value_name = "NAME", requires = "attach")]
    tls_server_name: Option<String>,
    /// User to log in as. The password is taken from --password-file or BELLWETHER_PASSWORD
    #[arg(long, value_name = "NAME", requires = "attach")]
    user: Option<String>,
    /// File with the password in its first line
    #[arg(long, value_name = "FILE", requires = "attach")]
    password_file: Option<PathBuf>,
    /// Log in as the user that the certificate (--tls-cert) names
    #[arg(long, requires = "tls_cert", conflicts_with = "user")]
    external: bool,
    /// Virtual host to use
    #[arg(long, value_name = "NAME", requires = "attach")]
    vhost: Option<String>,
}

impl AttachArgs {
    /// The cluster's addresses and connection settings. As in the CLI, a flag overrides the URL,
    /// which overrides the environment.
    pub fn reach(&self) -> Result<Reach> {
        let mut settings = Settings::of_variables(|name| match name {
            "BELLWETHER_CONNECT" => Some(self.attach.join(",")),
            _ => std::env::var(name).ok(),
        })?;
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let switch = |is_on: bool| is_on.then(|| "true".to_owned());
        for (name, value) in [
            ("tls", switch(self.tls)),
            ("tls-ca", path(&self.tls_ca)),
            ("tls-crl", path(&self.tls_crl)),
            ("tls-cert", path(&self.tls_cert)),
            ("tls-key", path(&self.tls_key)),
            ("tls-server-name", self.tls_server_name.clone()),
            ("user", self.user.clone()),
            ("password-file", path(&self.password_file)),
            ("external", switch(self.external)),
            ("vhost", self.vhost.clone()),
        ] {
            value.into_iter().for_each(|value| settings.set(name, value));
        }
        let mut reach = Reach::plain(settings.brokers().map(str::to_owned).collect());
        if !settings.is_plain() {
            reach.login = Login::Prepared(Box::new(settings.apply(Client::builder())?));
        }
        Ok(reach)
    }
}

/// Kinds of faults to draw from.
#[derive(Clone, Debug)]
pub struct Kinds(pub Vec<FaultKind>);

impl Kinds {
    fn parse(names: &str) -> Result<Kinds, String> {
        if names == "all" {
            return Ok(Kinds(FaultKind::ALL.to_vec()));
        }
        if names == "none" {
            return Ok(Kinds(Vec::new()));
        }
        names.split(',').map(str::parse).collect::<Result<_, _>>().map(Kinds)
    }

    /// Whether a run can draw any of `wanted`. `combo` draws from all lasting kinds if none is
    /// named.
    pub fn draw(&self, wanted: &[FaultKind]) -> bool {
        let only_two =
            self.0.iter().all(|kind| !kind.lasts()) && self.0.contains(&FaultKind::Combo);
        wanted.iter().any(|kind| self.0.contains(kind) || (only_two && kind.lasts()))
    }

    /// The comma-separated names.
    pub fn names(&self) -> String {
        if self.0.is_empty() {
            return "none".to_owned();
        }
        self.0.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_load_lowers_only_the_default_rate_of_an_own_cluster() {
        let parse = |line: &str| Options::parse_from(line.split(' '));
        assert_eq!(parse("chaos --small").rate, 10);
        assert_eq!(parse("chaos --rate 70 --small").rate, 70);
        assert_eq!(parse("chaos --attach host:1 --small").rate, parse("chaos").rate);
        assert!(!parse("chaos --small").has_mqtt());
        assert!(parse("chaos --only-mqtt --small").has_mqtt());
    }

    #[test]
    fn help_names_every_fault_and_fault_lists_parse() {
        use clap::CommandFactory;
        let mut command = Options::command();
        command.clone().debug_assert();
        let help = command.render_long_help().to_string();
        for kind in FaultKind::ALL {
            assert!(help.contains(kind.name()), "{kind}");
        }
        assert!(Kinds::parse("all").unwrap().draw(&[FaultKind::Corrupt]));
        assert!(Kinds::parse("combo").unwrap().draw(&[FaultKind::Corrupt]));
        assert!(!Kinds::parse("combo,kill").unwrap().draw(&[FaultKind::Corrupt]));
        assert!(!Kinds::parse("none").unwrap().draw(&FaultKind::ALL));
        assert!(Kinds::parse("fire").unwrap_err().contains("combo"));
    }
}
