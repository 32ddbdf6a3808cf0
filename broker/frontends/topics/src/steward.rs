//! The steward: the upkeep that one hub does for all, on the broker that leads the stream. It
//! advances the time, evicts dead nodes, forwards wills, writes snapshots, and compacts and trims
//! the log.
//!
//! Two stewards at once do no harm, except that a queue may get a will twice.
//!
//! A duty runs after a record, at its deadline, and again after a failure. Whatever else it depends
//! on must be in the `monitor`, or an idle hub would not notice a change.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bellwether_protocol::client::BacklogRequest;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerId, Offset};
use bellwether_protocol::names::CursorName;
use bellwether_protocol::topic_log::{SNAPSHOT_CURSOR, queue_name};
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_shard::shard::input::ShardInput;
use bellwether_topics::{Command, Part};
use futures::future::try_join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::debug;

use super::hub::Hub;
use super::wills::Forwarder;
use super::{compaction, delayed_wills, lagging, limits, no_space, offline, quota, unavailable};
use bellwether_frontends_common::Service;

/// How often an active hub checks each duty. Wills and expiries can be this much late.
const INTERVAL: Duration = Duration::from_millis(200);

/// How often it checks the quota, which should stay ahead of a growing state.
const QUOTA_INTERVAL: Duration = Duration::from_millis(20);

/// How often it looks for dead brokers, whose clients get their share of messages until then.
const EVICTION_INTERVAL: Duration = Duration::from_millis(20);

/// A round of timekeeping that takes longer than this shows that the log was unavailable.
const SLOW_ROUND: Duration = INTERVAL.saturating_mul(10);

/// The size of a snapshot's parts. Publishes pass between them.
pub(super) const PART_BYTES: usize = 512 * 1024;

/// A snapshot is due after this many bytes of records, or after twice the unpacked state if that
/// is more.
const SNAPSHOT_AFTER_BYTES: u64 = 16 * 1024 * 1024;

/// The largest state that gets a snapshot on full disks, where commands have little space.
const SNAPSHOT_BYTES_MAX_WHEN_FULL: u64 = 8 * 1024 * 1024;

/// How long the records before a snapshot stay. A hub that lags by more must reload.
const TRIM_DELAY: Duration = Duration::from_secs(30);

/// The most snapshots that wait for their trim.
const UNTRIMMED_MAX: usize = 256;

/// How long a shard may take to store the cursor.
const TRIM_TIMEOUT: Duration = Duration::from_secs(10);

/// What every hub notes about snapshots, so that any can become the steward.
#[derive(Default)]
pub(super) struct Snapshots {
    bytes_since: u64,
    /// The size of the state at the last one.
    state_bytes: Option<u64>,
    /// Oldest first.
    untrimmed: VecDeque<Untrimmed>,
}

/// A complete snapshot to which the log may not have been trimmed yet.
struct Untrimmed {
    offset: u64,
    /// When the records below `offset` may be removed.
    due: Instant,
}

impl Snapshots {
    pub fn add_bytes(&mut self, bytes: u64, state_bytes: u64) {
        self.bytes_since += bytes;
        self.state_bytes.get_or_insert(state_bytes);
    }

    pub fn complete(&mut self, offset: u64, now: Instant) {
        self.bytes_since = 0;
        self.state_bytes = None;
        // The oldest snapshot is not needed once the log may be trimmed to the second one.
        while self.untrimmed.get(1).is_some_and(|second| second.due <= now) {
            self.untrimmed.pop_front();
        }
        self.untrimmed.truncate(UNTRIMMED_MAX - 1);
        self.untrimmed.push_back(Untrimmed { offset, due: now + TRIM_DELAY });
    }

    /// If the state has shrunk since the last snapshot, the difference counts like appended records,
    /// so that draining a backlog frees its disk space.
    fn is_due(&self, state_bytes: u64) -> bool {
        let drained = self.state_bytes.unwrap_or(0).saturating_sub(state_bytes);
        self.bytes_since + drained >= SNAPSHOT_AFTER_BYTES.max(2 * state_bytes)
    }

    /// When [`Snapshots::trim_offset`] rises next.
    fn next_trim(&self, now: Instant) -> Option<Instant> {
        self.untrimmed.iter().map(|snapshot| snapshot.due).find(|due| *due > now)
    }

    pub fn trim_offset(&self, now: Instant) -> u64 {
        let due = self.untrimmed.iter().filter(|snapshot| snapshot.due <= now);
        due.map(|snapshot| snapshot.offset).max().unwrap_or(0)
    }
}

/// Each duty has its own loop, so that a blocked queue or a lost coordinator stops no other.
pub(super) async fn run(hub: &Arc<Hub>) -> Result<Infallible, ErrorBody> {
    let expiring =
        repeat(hub, offline::EXPIRY_INTERVAL, offline::next_expiry, || offline::expire(hub));
    tokio::select! {
        never = keep_time(hub) => Ok(never),
        never = keep_trimming(hub) => Ok(never),
        never = keep_checking_wills(hub) => Ok(never),
        never = forward_wills(hub) => Ok(never),
        never = repeat(hub, INTERVAL, no_deadline, || write_snapshot(hub)) => Ok(never),
        never = repeat(hub, INTERVAL, next_trim, || compaction::run(hub)) => Ok(never),
        never = repeat(hub, INTERVAL, no_deadline, || limits::apply(hub)) => Ok(never),
        never = repeat(hub, INTERVAL, no_deadline, || lagging::apply_allowance(hub)) => Ok(never),
        never = repeat(hub, QUOTA_INTERVAL, no_deadline, || quota::apply(hub)) => Ok(never),
        never = repeat(hub, INTERVAL, no_deadline, || restore_feed(hub)) => Ok(never),
        never = repeat(hub, EVICTION_INTERVAL, no_deadline, || evict_dead(hub)) => Ok(never),
        never = expiring => Ok(never),
    }
}

/// An outdated hub does no upkeep. It could trim the log to a snapshot that is lost (G20).
pub(super) fn leads(hub: &Hub) -> bool {
    let catalog = &hub.service.catalog;
    if let Leadership::Led(term) = catalog.leader(hub.queue)
        && term.incarnation.broker == catalog.me()
        && !hub.is_outdated()
    {
        if !hub.awaits_attach_in(term.epoch) {
            return true;
        }
        // Nothing announces the attach, so the duties poll for it.
        hub.activity.wake();
    }
    hub.has_missed_duties.store(true, Ordering::Relaxed);
    false
}

/// Whether [`leads`] has been false since the last call.
pub(super) fn take_missed_duties(hub: &Hub) -> bool {
    hub.has_missed_duties.swap(false, Ordering::Relaxed)
}

/// Deleting the exchange takes the binding with it, but the subscriptions remain.
pub(super) fn lacks_feed(hub: &Hub) -> bool {
    let is_needed = hub.machine().totals().subscriptions > 0;
    is_needed
        && !hub.feed.is_in_place(&hub.service, &hub.host)
        && !hub.service.catalog.is_being_deleted(&hub.host)
}

/// A broker that wakes from a stall counts before it has registered again, because it cannot answer
/// a probe until then.
pub(super) fn live_brokers(service: &Service) -> Vec<BrokerId> {
    let mut live = service.relay.peers_with_clients();
    live.extend(service.catalog.live_brokers().iter().map(|it| it.incarnation.broker));
    live.sort_unstable();
    live.dedup();
    live
}

/// The registered brokers whose process has ended.
pub(super) fn dead_brokers(service: &Service) -> Vec<BrokerId> {
    let session_timeout = service.catalog.session_timeout();
    let registered = service.catalog.live_brokers().into_iter().map(|it| it.incarnation);
    let dead = registered.filter(|life| service.peers.has_died(*life, session_timeout));
    dead.map(|life| life.broker).collect()
}

async fn evict_dead(hub: &Hub) -> Result<(), ErrorBody> {
    let dead = dead_brokers(&hub.service);
    let commands = hub.machine().commands_to_evict(&dead);
    try_join_all(commands.iter().map(|command| hub.commands.ask(command))).await.map(drop)
}

/// `next_deadline` is read before the duty, so that no deadline passes unnoticed during it.
async fn repeat<F>(
    hub: &Hub,
    interval: Duration,
    next_deadline: fn(&Hub) -> Option<Instant>,
    duty: impl Fn() -> F,
) -> Infallible
where
    F: Future<Output = Result<(), ErrorBody>>,
{
    let mut pacer = hub.activity.pacer(interval);
    loop {
        let mut deadline = None;
        if leads(hub) {
            deadline = next_deadline(hub);
            if !report(hub, duty().await) {
                deadline = Some(Instant::now());
            }
        }
        pacer.rest_until(deadline.map(Into::into)).await;
    }
}

fn no_deadline(_: &Hub) -> Option<Instant> {
    None
}

/// When more of the log may be trimmed. A backup's pin is polled until it lapses.
fn next_trim(hub: &Hub) -> Option<Instant> {
    let now = Instant::now();
    let is_pinned = hub.machine().pinned_from(hub.now_ms()).is_some();
    if is_pinned { Some(now) } else { hub.snapshots.lock().next_trim(now) }
}

/// Logs a failure. Returns whether the duty has succeeded.
fn report(hub: &Hub, result: Result<(), ErrorBody>) -> bool {
    if let Err(error) = &result {
        debug!(virtual_host = %hub.host, reason = %error.message, "a topic log's upkeep failed");
    }
    result.is_ok()
}

async fn keep_time(hub: &Hub) -> Infallible {
    let mut pacer = hub.activity.pacer(INTERVAL);
    let mut available_ms = hub.now_ms();
    loop {
        let began = Instant::now();
        let is_steward = leads(hub);
        let mut deadline = None;
        if is_steward {
            let live = live_brokers(&hub.service);
            let commands = hub.machine().due_commands(hub.now_ms(), available_ms, &live);
            for command in commands {
                report(hub, hub.commands.ask(&command).await);
            }
            deadline = hub.machine().next_due_ms(&live).and_then(|at_ms| hub.instant_of(at_ms));
        }
        pacer.rest_until(deadline.map(Into::into)).await;
        // While a commit was slow, the other nodes could not answer a probe either. A long rest
        // delays no eviction, because the steward does not rest during a probe.
        if !is_steward || began.elapsed() > SLOW_ROUND {
            available_ms = hub.now_ms();
        }
    }
}

async fn keep_checking_wills(hub: &Hub) -> Infallible {
    let mut pacer = hub.activity.pacer(INTERVAL);
    let mut checked = None;
    loop {
        let mut has_failed = false;
        if leads(hub) {
            has_failed = !report(hub, delayed_wills::recheck(hub, &mut checked).await);
        } else {
            checked = None;
        }
        pacer.rest(has_failed).await;
    }
}

async fn forward_wills(hub: &Hub) -> Infallible {
    let mut pacer = hub.activity.pacer(INTERVAL);
    let mut wills = Forwarder::default();
    loop {
        if leads(hub) {
            report(hub, wills.route(hub));
            let is_finished = timeout(INTERVAL, wills.forward(hub)).await.is_ok();
            if is_finished {
                let has_wills = hub.machine().wills().next().is_some();
                pacer.rest(has_wills).await;
            }
        } else {
            wills.resign(hub);
            pacer.rest(wills.awaits_answers()).await;
        }
    }
}

async fn write_snapshot(hub: &Arc<Hub>) -> Result<(), ErrorBody> {
    let bytes = hub.machine().totals().memory();
    let fits =
        || bytes <= SNAPSHOT_BYTES_MAX_WHEN_FULL || !hub.service.lacks_space(&hub.host, hub.queue);
    let unpacked_bytes = hub.machine().unpacked_bytes();
    let is_due = hub.snapshots.lock().is_due(unpacked_bytes);
    if !is_due {
        return Ok(());
    }
    if !fits() {
        return Err(no_space());
    }
    let (at, state) = hub.read_paused(|it| (it.trim_offset(), it.snapshot())).await?;
    for part in Part::split(state, PART_BYTES) {
        if !fits() {
            return Err(no_space());
        }
        hub.commands.ask(&Command::Snapshot { at, part }).await?;
    }
    Ok(())
}

/// Trims only to a snapshot that this hub has read back whole from the committed log, and keeps
/// the messages that the state or a backup needs (G20).
async fn keep_trimming(hub: &Hub) -> Infallible {
    let mut trimmed = 0;
    let mut pacer = hub.activity.pacer(INTERVAL);
    loop {
        let mut deadline = next_trim(hub);
        let replaced_below = hub.snapshots.lock().trim_offset(Instant::now());
        let below = {
            let machine = hub.machine();
            let pinned_from = machine.pinned_from(hub.now_ms()).unwrap_or(u64::MAX);
            replaced_below.min(machine.needed_from()).min(pinned_from)
        };
        if below > trimmed && leads(hub) {
            if report(hub, set_cursor(hub, below).await) {
                trimmed = below;
            } else {
                deadline = Some(Instant::now());
            }
        }
        pacer.rest_until(deadline.map(Into::into)).await;
    }
}

async fn set_cursor(hub: &Hub, offset: u64) -> Result<(), ErrorBody> {
    let cursor = CursorName::new(SNAPSHOT_CURSOR).expect("the name is valid");
    let request =
        BacklogRequest::SetCursor { queue: queue_name(), cursor, offset: Some(Offset(offset)) };
    let shards = &hub.service.shards;
    let (reply, answer) = oneshot::channel();
    let input = ShardInput::Backlog { queue: hub.queue, request: Box::new(request), reply };
    shards.send(shards.shard_of(hub.queue), input).await;
    match timeout(TRIM_TIMEOUT, answer).await {
        Ok(Ok(result)) => result.map(drop),
        Ok(Err(_)) | Err(_) => Err(unavailable()),
    }
}

async fn restore_feed(hub: &Hub) -> Result<(), ErrorBody> {
    if !lacks_feed(hub) {
        return Ok(());
    }
    hub.feed.ensure(&hub.service, &hub.host).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_is_due_once_the_backlog_in_the_last_one_is_drained() {
        const RECORD_BYTES: u64 = 100;
        const SNAPSHOT_OFFSET: u64 = 1;
        let backlog = 3 * SNAPSHOT_AFTER_BYTES;
        let mut snapshots = Snapshots::default();
        snapshots.add_bytes(RECORD_BYTES, backlog);
        assert!(!snapshots.is_due(backlog / 2));
        assert!(snapshots.is_due(backlog / 3));
        snapshots.complete(SNAPSHOT_OFFSET, Instant::now());
        snapshots.add_bytes(RECORD_BYTES, backlog / 4);
        assert!(!snapshots.is_due(0));
    }
}
