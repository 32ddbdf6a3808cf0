//! `bellwether cluster`: its subcommands, draining and retiring brokers, and cluster-wide settings.

use std::time::{Duration, Instant};

use bellwether_client::admin::{ClusterStatus, Drain, DrainError};
use bellwether_client::{BrokerId, Client};
use bellwether_cluster::config::reload::MIN_RACKS;
use bellwether_management::operations::stop_impact;
use clap::{Args, Subcommand};
use serde_json::json;

use super::accept_empty::{self, AcceptEmptyArgs};
use super::explain::diagnosis::brokers;
use super::rebuild::rejoin::{self, RejoinArgs};
use super::rebuild::{self, RebuildArgs};
use super::route_changes::check_route_change;
use super::set_aside::retirement;
use super::table::{
    counted, print_json, print_line, print_notice, print_table, print_warning, table,
};
use super::{ClientArgs, blocked_moves, cluster_status, finalize_upgrade, rack_warnings};
use crate::outcome::Failure;
use crate::progress;
use crate::serve::reconfigure::{check_changeable, cluster_value_warnings};
use crate::signals::Signals;

/// How often drain progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Warn when a drain makes no progress for this long without a known cause.
const STALL_WARNING_AFTER: Duration = Duration::from_secs(30);

/// Flags of `cluster`.
#[derive(Args, Debug)]
pub struct ClusterArgs {
    #[command(subcommand)]
    command: ClusterCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum ClusterCommand {
    /// Show health issues, most severe first, then queue totals and each broker's leaderships and
    /// replicas
    Status {
        /// Exit with code 1 if there is any health issue; for scripts
        #[arg(long)]
        check: bool,
    },
    /// Move leaderships off a broker before maintenance; with --replicas, its replicas too
    Drain {
        /// Broker id, as shown by `cluster status`
        #[arg(value_name = "ID", value_parser = broker_number)]
        broker: u32,
        /// Also move the broker's replicas to other brokers
        #[arg(long)]
        replicas: bool,
        /// Cancel the drain, so that the broker takes leaderships and replicas again
        #[arg(long, conflicts_with = "replicas")]
        undo: bool,
        #[command(flatten)]
        how: DrainOptions,
    },
    /// Permanently remove a broker, live or not, by moving everything off it
    ///
    /// Refused while the broker holds set-aside messages; see `bellwether set-aside list`.
    Retire {
        /// Broker id, as shown by `cluster status`
        #[arg(value_name = "ID", value_parser = broker_number)]
        broker: u32,
        /// Give up the broker's set-aside messages, although it may have their only copy
        #[arg(long)]
        discard_set_aside: bool,
        #[command(flatten)]
        how: DrainOptions,
    },
    /// Wait until replicas and leaderships are balanced; with --dry-run, show the planned moves
    Rebalance {
        /// Instead, gradually close the surplus AMQP, MQTT and STOMP connections of crowded
        /// brokers, so that their clients reconnect to others
        #[arg(long, conflicts_with = "no_wait")]
        connections: bool,
        #[command(flatten)]
        how: DrainOptions,
    },
    /// Restore an empty or outdated ZooKeeper from the brokers, or move the cluster to another
    ///
    /// Start all brokers first; they wait for this command. It restores the queues with their
    /// messages, and the exchanges, bindings, policies, users and settings. It can be interrupted
    /// and repeated.
    Rebuild(Box<RebuildArgs>),
    /// Let a stray broker join again, after it ran on another copy of ZooKeeper
    ///
    /// The broker gives up what it did there, and fetches the affected logs again. The other
    /// brokers keep serving.
    Rejoin(Box<RejoinArgs>),
    /// Continue with a ZooKeeper that has lost the cluster's state, giving up all queues, exchanges
    /// and users
    ///
    /// Brokers with data wait when they find ZooKeeper empty. Use this only if `cluster rebuild`
    /// cannot restore its state.
    AcceptEmpty(Box<AcceptEmptyArgs>),
    /// Delete the logs of queues that no longer exist, as a reverted disk brings them back
    ///
    /// Do not use this if ZooKeeper has lost queues that you need: run `cluster rebuild` instead.
    DropOrphanedLogs {
        /// Delete the logs; without this flag, only list them
        #[arg(long)]
        yes: bool,
    },
    /// Enable the newest storage formats after an upgrade; downgrading is then no longer possible
    ///
    /// Refused while a live broker runs an older version. An older broker that is down must be
    /// upgraded before it can rejoin.
    FinalizeUpgrade,
    /// Show the number of queues, exchanges and bindings, and the limit on each
    Limits,
    /// Show or change cluster-wide settings at runtime
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
}

#[derive(Subcommand, Debug)]
enum ConfigCommand {
    /// Set a cluster-wide value; a broker's own config file, environment and flags override it
    Set {
        /// Setting name, as in the config file
        key: String,
        /// Value, as in the config file
        value: String,
        /// Lift min-racks although another rack is registered but unreachable, or change a setting
        /// that respells routing keys although topic permissions may depend on it
        #[arg(long)]
        force: bool,
    },
    /// Remove a cluster-wide value
    Unset {
        /// Setting name, as in the config file
        key: String,
        /// Lift min-racks although another rack is registered but unreachable
        #[arg(long)]
        force: bool,
    },
    /// List the cluster-wide values
    List,
}

pub(super) fn broker_number(text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| {
        "a broker id is a number, such as 2; `bellwether cluster status` lists them".to_owned()
    })
}

#[derive(Args, Clone, Copy, Debug)]
struct DrainOptions {
    /// Show what would be moved and which moves are blocked, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Return without waiting for the moves to finish
    #[arg(long)]
    no_wait: bool,
}

/// Runs a `cluster` subcommand.
pub async fn run(args: ClusterArgs) -> Result<(), Failure> {
    // Connects only when awaited: `rebuild`, `rejoin` and `accept-empty` talk to ZooKeeper.
    let connect = args.client.client();
    let json = args.client.json;
    match args.command {
        ClusterCommand::Rebuild(flags) => rebuild::run(&flags, &args.client).await,
        ClusterCommand::Rejoin(flags) => rejoin::run(&flags, &args.client).await,
        ClusterCommand::AcceptEmpty(accept) => accept_empty::run(&accept, &args.client).await,
        ClusterCommand::Status { check } => cluster_status::run(&connect.await?, json, check).await,
        ClusterCommand::DropOrphanedLogs { yes } => {
            super::orphaned_logs::run(&connect.await?, &args.client, yes).await
        }
        ClusterCommand::FinalizeUpgrade => finalize_upgrade::run(&connect.await?, json).await,
        ClusterCommand::Limits => super::quotas::show(&connect.await?, json).await,
        ClusterCommand::Config { command } => configure(&connect.await?, json, command).await,
        ClusterCommand::Drain { broker, undo: true, how, .. } => {
            undo(&connect.await?, json, broker, how.dry_run).await
        }
        ClusterCommand::Drain { broker, replicas, how, .. } => {
            let wanted = if replicas { DrainGoal::Replicas } else { DrainGoal::Leaderships };
            drain_broker(&connect.await?, json, broker, wanted, how).await
        }
        ClusterCommand::Rebalance { connections: true, how } => {
            super::rebalance_connections::run(&connect.await?, json, how.dry_run).await
        }
        ClusterCommand::Rebalance {
            how: DrainOptions { dry_run: false, no_wait: false }, ..
        } => super::rebalance::wait_until_balanced(&connect.await?, json).await,
        ClusterCommand::Rebalance { .. } => super::rebalance::show(&connect.await?, json).await,
        ClusterCommand::Retire { broker, discard_set_aside, how } => {
            let goal = DrainGoal::Retired { discard_set_aside };
            drain_broker(&connect.await?, json, broker, goal, how).await
        }
    }
}

async fn configure(client: &Client, json: bool, command: ConfigCommand) -> Result<(), Failure> {
    match command {
        ConfigCommand::Set { key, value, force } => {
            // A broker's audit log records the values that it refuses.
            if value.contains([':', '@']) || key.ends_with("auth") || key.ends_with("key") {
                check_changeable(&key).map_err(Failure::usage)?;
            }
            let warnings = cluster_value_warnings(&key, &value);
            if key == MIN_RACKS && value.parse() == Ok(1) && !force {
                super::rack_warnings::check_lift(client).await?;
            }
            let mut settings = client.settings().await?.into_iter();
            let old = settings.find_map(|(one, old)| (one == key).then_some(old));
            let changes_routes =
                check_route_change(client, (&key, &value), old.as_deref(), force).await?;
            client.change_setting(&key, Some(&value)).await?;
            if let Some(old) = old.filter(|old| *old != value) {
                super::table::print_notice(&format!("note: this replaces {key} = {old}"));
            }
            warnings.iter().for_each(|warning| print_warning(warning));
            let effect = if key == MIN_RACKS || changes_routes {
                "it applies to every broker"
            } else {
                "it applies to every broker that does not override it in its config file, \
                 environment or flags"
            };
            print_setting_change(json, &key, Some(&value), effect)
        }
        ConfigCommand::Unset { key, force } => {
            if key == MIN_RACKS && !force {
                super::rack_warnings::check_lift(client).await?;
            }
            let was = client.settings().await?.into_iter().any(|(one, _)| one == key);
            client.change_setting(&key, None).await?;
            if !was && !json {
                return print_line(&format!("{key} has no cluster-wide value: nothing changed"));
            }
            print_setting_change(json, &key, None, "every broker uses its own configuration")
        }
        ConfigCommand::List => {
            let settings = client.settings().await?;
            if json {
                let object: serde_json::Map<_, _> =
                    settings.into_iter().map(|(key, value)| (key, value.into())).collect();
                return print_json(&object.into());
            }
            if settings.is_empty() {
                return print_line("No cluster-wide settings.");
            }
            let mut rows = table(&["setting", "value"]);
            for (key, value) in settings {
                rows.add_row([key, value]);
            }
            print_table(&rows)
        }
    }
}

fn print_setting_change(
    json: bool,
    key: &str,
    value: Option<&str>,
    text: &str,
) -> Result<(), Failure> {
    if json {
        return print_json(&json!({ "setting": key, "value": value }));
    }
    match value {
        Some(value) => print_line(&format!("{key} = {value} for the whole cluster: {text}")),
        None => print_line(&format!("{key} no longer has a cluster-wide value: {text}")),
    }
}

/// The number of leaderships and replicas still to be moved off a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Remaining {
    leads: u64,
    replicas: u64,
}

impl Remaining {
    fn of(status: &ClusterStatus, broker: u32, drain: Drain) -> Option<Remaining> {
        let live = status.brokers.iter().find(|one| one.address.broker.0 == broker);
        let absent = status.absent.iter().find(|one| one.broker.0 == broker);
        let waited = status.tombstones.iter().any(|(one, _)| one.0 == broker);
        let (leads, copies) = match (live, absent) {
            (Some(broker), _) => (broker.leads, broker.copies),
            (None, Some(broker)) => (0, broker.copies),
            // The broker holds only deleted queues.
            (None, None) if waited => (0, 0),
            (None, None) => return None,
        };
        Some(Remaining { leads, replicas: if drain == Drain::Copies { copies } else { 0 } })
    }

    fn all(self) -> u64 {
        self.leads + self.replicas
    }

    fn description(self) -> String {
        let leads = counted(self.leads, "leadership", "leaderships");
        let copies = counted(self.replicas, "replica", "replicas");
        match self {
            Remaining { leads: 0, replicas: 0 } => "nothing".to_owned(),
            Remaining { replicas: 0, .. } => leads,
            Remaining { leads: 0, .. } => copies,
            Remaining { .. } => format!("{leads} and {copies}"),
        }
    }
}

/// What the operator wants moved off a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DrainGoal {
    Leaderships,
    Replicas,
    Retired { discard_set_aside: bool },
}

async fn drain_broker(
    client: &Client,
    json: bool,
    broker: u32,
    wanted: DrainGoal,
    how: DrainOptions,
) -> Result<(), Failure> {
    let drain = match wanted {
        DrainGoal::Leaderships => Drain::Leaderships,
        DrainGoal::Replicas | DrainGoal::Retired { .. } => Drain::Copies,
    };
    if wanted == (DrainGoal::Retired { discard_set_aside: false }) {
        refuse(retirement::obstacle(client, BrokerId(broker)).await?)?;
    }
    let status = client.cluster_status().await?;
    let Some(before) = Remaining::of(&status, broker, drain) else {
        if matches!(wanted, DrainGoal::Retired { .. }) && !how.dry_run {
            return retire_empty_broker(client, json, broker, wanted).await;
        }
        return Err(Failure::NotDone(no_broker(&status, broker)));
    };
    let suppose = (BrokerId(broker), drain);
    let stuck = blocked_moves::lines(
        &blocked_moves::of_drain(client, suppose).await?,
        &status,
        how.dry_run.then_some(BrokerId(broker)),
    );
    let has_other_target =
        status.brokers.iter().any(|one| one.address.broker.0 != broker && one.drain.is_none());
    if before.replicas > 0 && !has_other_target {
        return Err(Failure::NotDone(format!(
            "no other live, undrained broker can take the replicas of broker {broker}: start one \
             first"
        )));
    }
    if before.replicas > 0 {
        rack_warnings::before_drain(client, &status, BrokerId(broker)).await?;
    }
    // Replicas that move away need the broker only until they have moved.
    let returns_early = how.dry_run || how.no_wait;
    if wanted == DrainGoal::Leaderships || returns_early || !stuck.is_empty() {
        warn_of_stop(client, BrokerId(broker)).await;
    }
    if how.dry_run {
        let mut text = format!("would move {} away from broker {broker}", before.description());
        if wanted == (DrainGoal::Retired { discard_set_aside: true })
            && retirement::obstacle(client, BrokerId(broker)).await?.is_some()
        {
            text.push_str(", and then discard its set-aside messages");
        }
        return print_result_with_blocked(json, broker, &text, &stuck);
    }
    let is_only_broker = status.brokers.len() == 1 && status.absent.is_empty();
    if before.leads > 0 && !how.no_wait && is_only_broker {
        return Err(Failure::NotDone(format!(
            "broker {broker} is the only broker, so no other can lead its queues: stop it with SIGTERM"
        )));
    }
    match wanted {
        DrainGoal::Retired { .. } => client.retire(BrokerId(broker)).await?,
        DrainGoal::Leaderships | DrainGoal::Replicas => {
            client.drain(BrokerId(broker), Some(drain)).await?
        }
    }
    if how.no_wait {
        // A blocked retirement may be undone, but a discard cannot be.
        if stuck.is_empty() {
            discard_if_asked(client, broker, wanted).await?;
        }
        let text = format!(
            "moving {} away from broker {broker}; `bellwether cluster status` shows the progress",
            before.description()
        );
        return print_result_with_blocked(json, broker, &text, &stuck);
    }
    wait_until_moved(client, broker, drain, before).await?;
    let next = match set_aside_after_drain(client, broker, wanted).await? {
        Some(obstacle) => format!("keep its disk, because {obstacle}"),
        None => advice_after_drain(&status, broker, wanted),
    };
    let done = match (before.all(), drain) {
        (0, Drain::Leaderships) => format!("broker {broker} leads no queues"),
        (0, Drain::Copies) => format!("broker {broker} holds no replicas"),
        (_, _) => format!("{} moved away from broker {broker}", before.description()),
    };
    print_result(json, broker, &format!("{done}: {next}"))
}

/// Names the queues that need `broker` to run. The drain does not depend on the answer.
async fn warn_of_stop(client: &Client, broker: BrokerId) {
    match stop_impact::queues_needing(client, broker).await {
        Ok(queues) => {
            if let Some(warning) = stop_impact::warning(broker, &queues) {
                print_warning(&warning);
            }
        }
        Err(error) => print_warning(&format!(
            "it is unknown whether stopping broker {broker} would take queues below min-isr: {error}"
        )),
    }
}

async fn discard_if_asked(client: &Client, broker: u32, wanted: DrainGoal) -> Result<(), Failure> {
    if wanted == (DrainGoal::Retired { discard_set_aside: true }) {
        retirement::give_up(client, BrokerId(broker)).await?;
    }
    Ok(())
}

/// Why an emptied broker cannot be stopped permanently. For a retirement, that is a failure.
async fn set_aside_after_drain(
    client: &Client,
    broker: u32,
    wanted: DrainGoal,
) -> Result<Option<String>, Failure> {
    if wanted == DrainGoal::Leaderships {
        return Ok(None);
    }
    let mut obstacle = retirement::final_obstacle(client, BrokerId(broker)).await?;
    if obstacle.is_some() && wanted == (DrainGoal::Retired { discard_set_aside: true }) {
        retirement::give_up(client, BrokerId(broker)).await?;
        obstacle = retirement::final_obstacle(client, BrokerId(broker)).await?;
    }
    if wanted == DrainGoal::Replicas {
        return Ok(obstacle);
    }
    refuse(obstacle.map(|why| format!("the replicas have moved, but {why}"))).map(|()| None)
}

fn refuse(obstacle: Option<String>) -> Result<(), Failure> {
    obstacle.map_or(Ok(()), |why| Err(Failure::NotDone(why)))
}

/// Retires a broker that holds no replica. Only its stored record distinguishes it from one that
/// never existed.
async fn retire_empty_broker(
    client: &Client,
    json: bool,
    broker: u32,
    wanted: DrainGoal,
) -> Result<(), Failure> {
    match client.retire(BrokerId(broker)).await {
        Ok(()) => {
            discard_if_asked(client, broker, wanted).await?;
            let text = format!("broker {broker} is retired: nothing is left to move");
            print_result(json, broker, &text)
        }
        Err(DrainError::NoSuchBroker { message }) => Err(Failure::NotDone(message)),
        Err(error) => Err(error.into()),
    }
}

/// What the operator can do with `broker` once its drain is complete.
fn advice_after_drain(status: &ClusterStatus, broker: u32, wanted: DrainGoal) -> String {
    let is_live = status.brokers.iter().any(|one| one.address.broker.0 == broker);
    match wanted {
        DrainGoal::Leaderships => {
            format!("after maintenance, run `bellwether cluster drain {broker} --undo`")
        }
        DrainGoal::Replicas => {
            format!(
                "it can be stopped permanently; run `bellwether cluster retire {broker}` if it \
                 will not return with this disk"
            )
        }
        DrainGoal::Retired { .. } if is_live => "it can be stopped permanently".to_owned(),
        DrainGoal::Retired { .. } => "it can stay offline permanently".to_owned(),
    }
}

/// Waits until a retired broker holds no replica. Fails if it holds set-aside messages.
pub(super) async fn wait_until_empty(client: &Client, broker: u32) -> Result<(), Failure> {
    if let Some(before) = Remaining::of(&client.cluster_status().await?, broker, Drain::Copies) {
        wait_until_moved(client, broker, Drain::Copies, before).await?;
    }
    refuse(retirement::final_obstacle(client, BrokerId(broker)).await?)
}

async fn wait_until_moved(
    client: &Client,
    broker: u32,
    drain: Drain,
    before: Remaining,
) -> Result<(), Failure> {
    let bar = progress::bar(&progress::multi_bar(), "moved", Some(before.all()));
    let mut signals = Signals::catch()?;
    let mut moved = (before.all(), Instant::now());
    let mut told = blocked_moves::BlockedReporter::new(Some((BrokerId(broker), drain)));
    let mut lines = progress::Lines::start();
    loop {
        let status = client.cluster_status().await?;
        let left =
            Remaining::of(&status, broker, drain).unwrap_or(Remaining { leads: 0, replicas: 0 });
        bar.set_position(before.all().saturating_sub(left.all()));
        if left.all() == 0 {
            bar.finish_and_clear();
            return Ok(());
        }
        lines.print_if_due(&bar, || {
            format!("{} still to move away from broker {broker}", left.description())
        });
        let is_known = told.report(client, &status, &left.description(), &bar).await?;
        if left.all() < moved.0 || is_known {
            moved = (left.all(), Instant::now());
        } else if moved.1.elapsed() > STALL_WARNING_AFTER {
            bar.suspend(|| {
                print_notice(&format!(
                    "No progress for {} s, with {} left to move. Check `bellwether cluster \
                     status`, or cancel the drain with `bellwether cluster drain {broker} --undo`.",
                    STALL_WARNING_AFTER.as_secs(),
                    left.description()
                ))
            });
            moved.1 = Instant::now();
        }
        tokio::select! {
            () = signals.next() => {
                bar.finish_and_clear();
                return Err(Failure::NotDone(format!("stopped waiting: the drain of broker {broker} \
                    continues in the background; cancel it with `bellwether cluster drain {broker} \
                    --undo`")));
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Cancels the broker's drain, if it has one.
async fn undo(client: &Client, json: bool, broker: u32, dry_run: bool) -> Result<(), Failure> {
    let status = client.cluster_status().await?;
    let live = status.brokers.iter().find(|one| one.address.broker.0 == broker);
    let absent = status.absent.iter().find(|one| one.broker.0 == broker);
    let drain = match (live, absent) {
        (Some(live), _) => live.drain,
        (None, Some(absent)) => absent.drain,
        // The broker may be retired and offline. Its drain record can be cleared before it
        // restarts.
        (None, None) if dry_run => {
            let text = format!(
                "broker {broker} is not live and holds no replicas: would cancel its drain, if \
                 one is recorded"
            );
            return print_result(json, broker, &text);
        }
        (None, None) => {
            client.drain(BrokerId(broker), None).await?;
            let text = format!(
                "broker {broker} is no longer drained or retired: it will take leaderships and \
                 replicas once it starts"
            );
            return print_result(json, broker, &text);
        }
    };
    if !dry_run {
        // Cancel even if the status shows no drain, because the responding broker's metadata may be
        // stale.
        client.drain(BrokerId(broker), None).await?;
    }
    let text = match (drain, dry_run) {
        (None, _) => format!("broker {broker} was not drained: there is nothing to undo"),
        (Some(_), true) => format!("would cancel the drain of broker {broker}"),
        (Some(_), false) => format!("broker {broker} takes leaderships and replicas again"),
    };
    print_result(json, broker, &text)
}

fn no_broker(status: &ClusterStatus, broker: u32) -> String {
    let mut live: Vec<BrokerId> = status.brokers.iter().map(|one| one.address.broker).collect();
    live.sort_unstable();
    format!(
        "there is no broker {broker}: it is not live and no queue has a replica on it; live: {}",
        brokers(&live)
    )
}

/// Prints a result, followed by any blocked moves.
fn print_result_with_blocked(
    json: bool,
    broker: u32,
    text: &str,
    stuck: &[String],
) -> Result<(), Failure> {
    if json {
        return print_json(&json!({ "broker": broker, "message": text, "stuck": stuck }));
    }
    print_line(text)?;
    if !stuck.is_empty() {
        print_line("Some moves are currently blocked:")?;
    }
    stuck.iter().try_for_each(|line| print_line(&format!("  - {line}")))
}

fn print_result(json: bool, broker: u32, text: &str) -> Result<(), Failure> {
    if json { print_json(&json!({ "broker": broker, "message": text })) } else { print_line(text) }
}
