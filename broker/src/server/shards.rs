//! The third step of the start: the journal thread, the shards, and the tasks that watch them.

use std::sync::Arc;

use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::dead_letter::DeadLetterRouter;
use bellwether_frontends_links::DefinedLinks;
use bellwether_journal::{Journal, JournalMetrics, JournalThread, RecoveredLog};
use bellwether_protocol::ids::{Member, StoreId};
use bellwether_shard::shard::ports::SystemClockAndIds;
use bellwether_shard::shard::{Environment, IoHandles, ShardMailboxes, Shards};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::background_tasks::{become_ready, broadcast_session_state, update_avoidance};
use super::cluster::Cluster;
use super::journal_wakeups::JournalWakeups;
use super::process::Process;
use super::relay::ShardRelay;
use super::reload::{self, ReloadTargets};
use super::{BrokerError, announce, degraded, disk_stall, liveness, unusable_replicas};

pub(super) fn start(
    process: &Process,
    cluster: &Cluster,
    mailboxes: ShardMailboxes,
    journal: Journal,
    recovered: Vec<RecoveredLog>,
) -> Result<JournalThread, BrokerError> {
    let Process { live, metrics, tracker, stop, .. } = process;
    let shards = &cluster.shards;
    let environment = Arc::new(environment(process, cluster, journal.data_dir().id()));
    let keeper = Arc::new(cluster.declarations.clone());
    let pacer = cluster.peers.pacer();
    let io = Arc::new(IoHandles::new(keeper, Handle::current(), metrics.clone(), pacer));
    watch_condition(process, cluster, journal.metrics(), io.clone());

    let wakes: Vec<Arc<Notify>> = (0..shards.count()).map(|_| Arc::new(Notify::new())).collect();
    let (logs, thread) = start_journal(journal, shards, &wakes)?;
    mailboxes.start(logs, recovered, &wakes, shards, &environment, &io, tracker, stop);
    watch_health(process, cluster);

    let peers = cluster.peers.clone();
    let targets = ReloadTargets { journal: thread.tuner(), shards: shards.clone(), peers };
    tracker.spawn(reload::apply_reloads(live.config.clone(), targets, stop.clone()));
    Ok(thread)
}

fn environment(process: &Process, cluster: &Cluster, store: StoreId) -> Environment {
    let dead_letters = DeadLetterRouter::start(
        cluster.catalog(),
        Arc::new(cluster.shards.clone()),
        cluster.peers.clone(),
        cluster.relay.clone(),
        &process.tracker,
        process.stop.clone(),
    );
    let relays = Arc::new(ShardRelay {
        relay: cluster.relay.clone(),
        shards: Arc::new(cluster.shards.clone()),
        runtime: Handle::current(),
        stop: process.stop.clone(),
    });
    Environment {
        member: Member { broker: process.config.id, store },
        timing: timing(&process.config),
        started: process.started,
        clock_and_ids: Arc::new(SystemClockAndIds),
        cluster_time: cluster.time.clone(),
        retry_floors: cluster.retry_floors.clone(),
        routing_gate: cluster.catalog().routing_gate().clone(),
        peers: cluster.peers.clone(),
        dead_letters,
        relays,
        links: Some(Arc::new(DefinedLinks(cluster.catalog()))),
        sessions: Some(Arc::new(cluster.catalog())),
        leases: cluster.leases.clone(),
        metrics: process.metrics.clone(),
        traces: cluster.traces.clone(),
        health: process.health.clone(),
    }
}

fn timing(config: &BrokerConfig) -> bellwether_replication::Timing {
    bellwether_replication::Timing {
        lag_limit: config.timing.lag_limit,
        lease_grant: config.timing.lease,
        rebalance_delay: config.timing.leader_settle,
        replace_after: config.timing.replace_after,
        ..bellwether_replication::Timing::default()
    }
}

/// Starts the tasks that find out what is wrong with this broker, and the one that announces it.
fn watch_condition(
    process: &Process,
    cluster: &Cluster,
    journal: Arc<JournalMetrics>,
    io: Arc<IoHandles>,
) {
    let Process { config, metrics, tracker, stop, .. } = process;
    let condition = process.condition.clone();
    let changes = condition.subscribe();
    tracker.spawn(announce::announce(changes, cluster.incarnations.clone(), stop.clone()));

    let monitor = degraded::Monitor {
        config: process.live.config.clone(),
        journal: journal.clone(),
        io,
        probes: cluster.probes.clone(),
        cluster_time: cluster.time.clone(),
        metrics: metrics.clone(),
        condition: condition.clone(),
    };
    process.spawn_until_stop(monitor.run());

    let shards = cluster.shards.clone();
    let reporting = unusable_replicas::report(shards.clone(), cluster.catalog(), condition.clone());
    process.spawn_until_stop(reporting);

    let watched = disk_stall::StallContext {
        journal,
        shards,
        metrics: metrics.clone(),
        health: process.health.clone(),
        disk_status: condition,
    };
    tracker.spawn(disk_stall::watch(watched, config.timing.session_timeout, stop.clone()));
}

fn start_journal(
    journal: Journal,
    shards: &Shards,
    wakes: &[Arc<Notify>],
) -> Result<(Vec<bellwether_journal::Logs>, JournalThread), BrokerError> {
    let wakeups = JournalWakeups::start(wakes)
        .map_err(|error| BrokerError::Io { what: "the journal's pipe cannot be opened", error })?;
    let owners = shards.clone();
    journal
        .start(
            shards.count(),
            move |queue| owners.index_of(queue),
            move |shard| wakeups.wake(shard),
        )
        .map_err(|error| BrokerError::Io { what: "the journal thread cannot be started", error })
}

/// Starts the tasks behind the health probes, one of which also tells the shards of the session.
fn watch_health(process: &Process, cluster: &Cluster) {
    let Process { config, live, metrics, health, tracker, stop, .. } = process;
    let shards = &cluster.shards;
    tracker.spawn(become_ready(
        cluster.catalog(),
        shards.clone(),
        health.clone(),
        config.timing.lag_limit,
        stop.clone(),
    ));
    tracker.spawn(broadcast_session_state(
        cluster.incarnations.clone(),
        shards.clone(),
        metrics.clone(),
        health.clone(),
        stop.clone(),
    ));
    let beats = live.liveness.clone();
    tracker.spawn(liveness::monitor(shards.clone(), beats, health.clone(), stop.clone()));
    process.spawn_until_stop(update_avoidance(cluster.catalog(), health.clone()));
}
