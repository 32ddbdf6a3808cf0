//! `bellwether serve`: configures and starts one broker, then handles reloads and graceful
//! shutdown.

pub mod addresses;
pub mod coordination;
pub mod disk_defaults;
mod gateway;
pub mod identity;
pub mod layers;
mod log_filter;
mod log_queue;
mod log_targets;
pub mod logs;
mod notify;
mod open_ports;
pub mod ready;
pub mod reconfigure;
mod reload;
pub mod settings;
pub mod standalone;
mod stream_addresses;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::future::Future;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bellwether_broker::{Coordination, Hooks};
use bellwether_cluster::config::reload::LiveConfig;
use bellwether_cluster::config::{Addresses, BrokerConfig, Listeners};
use bellwether_protocol::ids::BrokerId;
use bellwether_telemetry::health::Health;
use clap::{ArgMatches, Args};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::commands::backup::at_start;
use crate::commands::table::print_warning;
use crate::outcome::Failure;
use crate::signals::{SignalRequest, Signals, parent_exit_token};
use identity::IdentitySections;
use layers::FileLayer;
use logs::LogFilterHandle;
use notify::Notify;
use ready::Ready;
use reconfigure::Reconfigurer;
use reload::Reloads;
use settings::Settings;

/// Extra shutdown time after the drain timeout, for closing files and the coordinator session.
const CLOSING_TIME: Duration = Duration::from_secs(2);

/// Flags of `serve`.
#[derive(Args, Debug)]
pub struct ServeArgs {
    /// Config file (TOML). Environment variables override it, and flags override both
    #[arg(long, value_name = "FILE", env = "BELLWETHER_CONFIG")]
    pub config: Option<PathBuf>,
    /// Print the settings from flags, environment and config file with the source of each, check
    /// them as a start would, then exit. Cluster-wide settings are not included
    #[arg(long)]
    pub print_config: bool,
    /// Print the settings reference (docs/reference/configuration.md), then exit
    #[arg(long, hide = true)]
    pub print_config_docs: bool,
    /// Print the metrics reference (docs/reference/metrics.md), then exit
    #[arg(long, hide = true)]
    pub print_metrics: bool,
    #[command(flatten)]
    pub settings: Settings,
    /// Use the embedded coordinator of `dev` or `demo` at this address instead of ZooKeeper
    #[arg(long, value_name = "HOST:PORT", hide = true, conflicts_with = "zookeeper")]
    pub embedded_coordinator: Option<String>,
    /// Give the login guest/guest full access from loopback, as `dev` does
    #[arg(long, hide = true)]
    pub amqp_guest: bool,
    /// Report each client on standard output, for the summary of `dev`
    #[arg(long, hide = true)]
    pub report_clients: bool,
    /// Exit immediately when standard input closes
    #[arg(long, hide = true)]
    pub exit_with_stdin: bool,
}

/// Runs a broker until it is stopped.
pub async fn run(
    mut args: ServeArgs,
    matches: &ArgMatches,
    file: &FileLayer,
    arguments: Vec<OsString>,
    warnings: &[String],
) -> Result<(), Failure> {
    let variables = || std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    layers::check_environment(variables()).map_err(Failure::usage)?;
    let mut warnings = [warnings.to_vec(), layers::environment_warnings(variables())].concat();
    coordination::check_development_flags(&args)?;
    warnings.extend(standalone::resolve(&mut args)?);
    if args.print_config {
        std::io::stdout().write_all(layers::print(matches, file).as_bytes())?;
        warnings.iter().for_each(|warning| print_warning(warning));
        file.identity.open()?;
        return check(&args);
    }
    if args.print_config_docs {
        std::io::stdout().write_all(settings::docs::page().as_bytes())?;
        return Ok(());
    }
    if args.print_metrics {
        std::io::stdout().write_all(bellwether_telemetry::metrics::reference().as_bytes())?;
        return Ok(());
    }
    let log = logs::start(args.settings.log_format, args.settings.log.as_deref())?;
    warnings.iter().for_each(|warning| warn!("{warning}"));

    let mut signals = Signals::catch_for_broker()?;
    let gone = if args.exit_with_stdin { parent_exit_token() } else { CancellationToken::new() };
    let inputs = ReloadInputs { arguments, values: layers::values(matches), log };
    let starting = start(&args, &file.identity, inputs);
    tokio::select! {
        started = starting => supervise(started?, &mut signals, &gone).await,
        () = signals.stop() => Ok(()),
        () = gone.cancelled() => Err(parent_exited_error()),
    }
}

/// Runs the checks of [`start`] without binding a port or opening the data directory. A file that
/// several brokers share may lack the id and the ensemble, so those only get a warning.
fn check(args: &ServeArgs) -> Result<(), Failure> {
    let settings = &args.settings;
    let log = log_filter::parse(settings.log.as_deref());
    let log = log.map_err(|why| Failure::usage(format!("--log {why}")))?;
    log.warnings.iter().for_each(|warning| print_warning(warning));
    check_values(settings)?;
    if settings.data.exists() && !settings.data.is_dir() {
        return Err(Failure::usage(format!(
            "--data {} is not a directory",
            settings.data.display()
        )));
    }
    drop(prepare_import(settings)?);
    match &settings.zookeeper {
        Some(ensemble) => {
            drop(coordination::connector(args)?);
            if let Some(warning) = coordination::warn_if_ambiguous(ensemble) {
                print_warning(&warning);
            }
        }
        None if settings.is_standalone() => drop(standalone::first_user(settings)?),
        None => print_warning("zookeeper is not set; a broker needs it to start"),
    }
    if settings.id.is_none() {
        print_warning("id is not set; a broker needs it to start");
        // A peer certificate is checked against the id, and the addresses against the certificates.
        if settings.tls.peer_tls_cert.is_some() {
            return Ok(());
        }
    }
    let tls = settings.tls.open(BrokerId(settings.id.unwrap_or_default()))?;
    settings.tls.cluster(&tls)?;
    let listeners = addresses::check(settings, &tls).map_err(Failure::usage)?;
    for port in open_ports::find(settings, &listeners) {
        print_warning(&open_ports::warning(&port));
    }
    listeners.check_distinct().map_err(Failure::usage)
}

fn check_values(settings: &Settings) -> Result<(), Failure> {
    // A running broker must accept the cluster-wide value, so this is no part of its own check.
    if settings.min_racks == 2 && settings.rack.is_none() {
        return Err(Failure::usage("min-racks = 2 needs a rack: name this broker's with --rack"));
    }
    let unbound = Addresses { client: String::new(), peer: String::new() };
    let id = BrokerId(settings.id.unwrap_or_default());
    settings.broker(id, unbound).check().map_err(Failure::usage)
}

/// A started broker and the handles that control it.
struct Started<Run> {
    broker: Run,
    health: Arc<Health>,
    shutdown: CancellationToken,
    ready: Ready,
    reconfigurer: Arc<Reconfigurer>,
    reloads: Reloads,
    notify: Notify,
}

/// The inputs needed to reload the configuration later.
struct ReloadInputs {
    arguments: Vec<OsString>,
    values: BTreeMap<String, String>,
    log: LogFilterHandle,
}

async fn start(
    args: &ServeArgs,
    identity: &IdentitySections,
    reload_inputs: ReloadInputs,
) -> Result<
    Started<impl Future<Output = Result<(), bellwether_broker::BrokerError>> + use<>>,
    Failure,
> {
    let settings = &args.settings;
    let Some(id) = settings.id else {
        return Err(Failure::usage(
            "no broker id: set --id N, BELLWETHER_ID or `id = N` in the config file; the id must \
             be unique in the cluster. To run one broker by itself, pass --standalone",
        ));
    };
    let coordination = match settings.is_standalone() {
        true => Coordination::Standalone(standalone::first_user(settings)?),
        false => Coordination::Cluster(coordination::connector(args)?),
    };
    let initialize = prepare_import(settings)?;
    // Validate as much as possible before binding any port.
    check_values(settings)?;
    let providers = identity.open()?;
    let tls = settings.tls.open(BrokerId(id))?;
    let cluster = settings.tls.cluster(&tls)?;
    let checked = addresses::check(settings, &tls).map_err(Failure::usage)?;
    let open_ports = open_ports::find(settings, &checked);
    for port in &open_ports {
        warn!("{}", open_ports::warning(port));
    }
    if let Some(notice) = settings.login_notice() {
        tracing::info!("{notice}");
    }
    let (listeners, addresses) =
        addresses::bind(settings, tls).await.map_err(|error| match error {
            addresses::AddressError::CannotBind { .. } => Failure::not_done(error),
            wrong => Failure::usage(wrong),
        })?;
    let stream_addresses = stream_addresses::advertised(settings, &listeners, &addresses.client);
    let mut config: BrokerConfig = settings.broker(BrokerId(id), addresses);
    config.open_ports = open_ports;
    config.stream_addresses = stream_addresses;
    config.ensemble.clone_from(&settings.zookeeper);
    config.cluster = cluster;
    config.providers = providers;
    config.amqp.guest = args.amqp_guest;
    config.reports_clients = args.report_clients;
    let ready = Ready::new(&config, &listeners);
    let health = Arc::new(Health::default());
    let shutdown = CancellationToken::new();
    let ReloadInputs { arguments, values, log } = reload_inputs;
    let (reconfigurer, config) = Reconfigurer::new(arguments, values, log, config);
    let reconfigurer = Arc::new(reconfigurer.with_identity(identity.clone()));
    let reloads = reloads_on_sighup(&reconfigurer, &listeners);
    let (liveness, beats) = watch::channel(0);
    let live = LiveConfig { config, settings: reconfigurer.clone(), liveness };
    let http = gateway::http_service(&settings.http, &listeners);
    let secret = coordination::metadata_secret(args);
    let broker = bellwether_broker::run(
        live,
        coordination,
        secret,
        listeners,
        Hooks { start_http: http, initialize },
        health.clone(),
        shutdown.clone(),
    );
    let notify = Notify::new(beats);
    Ok(Started { broker, health, shutdown, ready, reconfigurer, reloads, notify })
}

fn prepare_import(settings: &Settings) -> Result<Option<bellwether_broker::Initialize>, Failure> {
    let startup = &settings.startup;
    let Some(path) = &startup.definitions else { return Ok(None) };
    at_start::prepare(path, startup.definitions_strict, startup.definitions_keep_user.clone())
        .map(Some)
}

/// The configuration and the certificates, which SIGHUP reloads in this order.
fn reloads_on_sighup(reconfigurer: &Arc<Reconfigurer>, listeners: &Listeners) -> Reloads {
    let mut reloads = Reloads::default();
    reloads.add("the configuration", {
        let reconfigurer = reconfigurer.clone();
        move || reconfigurer.reload()
    });
    reloads.add("the certificates", {
        let tls = listeners.tls.clone();
        move || {
            tls.reload();
            Ok("any certificate errors are logged separately".to_owned())
        }
    });
    reloads
}

/// Drives the broker until it exits: announces readiness, reloads on SIGHUP, and shuts down on
/// SIGTERM or SIGINT.
async fn supervise<Run>(
    started: Started<Run>,
    signals: &mut Signals,
    gone: &CancellationToken,
) -> Result<(), Failure>
where
    Run: Future<Output = Result<(), bellwether_broker::BrokerError>>,
{
    let Started { broker, health, shutdown, ready, reconfigurer, reloads, mut notify } = started;
    let mut broker = std::pin::pin!(broker);
    let mut announced = false;
    let mut give_up_at = None;
    let mut drain_timeout = Duration::ZERO;
    loop {
        tokio::select! {
            ended = &mut broker => return match ended {
                Err(why) if why.asks_for_restart() && give_up_at.is_none() => Err(restart(&why)),
                ended => ended.map_err(Failure::not_done),
            },
            () = health.until_ready(), if !announced => {
                announced = true;
                announce(&ready);
                notify.ready();
            }
            told = signals.next_request() => {
                if told == SignalRequest::Reload {
                    notify.reloading();
                    reloads.run();
                    if announced && give_up_at.is_none() {
                        notify.ready();
                    }
                    continue;
                }
                if give_up_at.is_some() {
                    return Err(Failure::not_done("stopped immediately by a second signal, before \
                        the queues were handed over"));
                }
                drain_timeout = reconfigurer.config().timing.drain_timeout;
                info!(?drain_timeout, "shutting down: handing over queue leadership");
                give_up_at = Some(Instant::now() + drain_timeout + CLOSING_TIME);
                notify.stopping();
                shutdown.cancel();
            }
            () = notify.ping_watchdog() => {}
            () = gone.cancelled() => return Err(parent_exited_error()),
            () = sleep_until(give_up_at.unwrap_or_else(Instant::now)), if give_up_at.is_some() => {
                return Err(Failure::NotDone(format!("not all queues were handed over within {drain_timeout:?}")));
            }
        }
    }
}

/// Replaces this process with the same command. Returns only if that fails.
fn restart(why: &bellwether_broker::BrokerError) -> Failure {
    warn!("{why}");
    // The `exec` below ends the log's thread.
    logs::flush();
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    // A package upgrade may have replaced the file that is running.
    let running = std::env::current_exe().ok().filter(|path| path.exists());
    let program = running.unwrap_or_else(|| PathBuf::from(&name));
    let error = std::process::Command::new(program).arg0(name).args(arguments).exec();
    Failure::NotDone(format!("{why}. That failed ({error}), so start the broker again"))
}

fn announce(ready: &Ready) {
    // Log the event, and print the ready line that scripts and parent processes wait for.
    info!(
        broker.id = ready.id,
        clients = ready.clients,
        brokers = ready.brokers,
        admin = ready.admin,
        amqp = ready.amqp,
        amqps = ready.amqps,
        http = ready.http,
        https = ready.https,
        "ready"
    );
    // Test containers and scripts that were written for RabbitMQ wait for these words.
    info!("Server startup complete");
    // The reader of standard output may have stalled, and signals must still be handled.
    let line = ready.to_string();
    tokio::task::spawn_blocking(move || {
        let mut out = std::io::stdout().lock();
        if let Err(error) = writeln!(out, "{line}").and_then(|()| out.flush()) {
            warn!(%error, "cannot write the ready line to standard output");
        }
    });
}

fn parent_exited_error() -> Failure {
    Failure::not_done("the parent process has exited")
}
