//! A hub's reading of the log: it loads the newest snapshot, and then applies the records in turns.
//! Connections are woken at the end of a turn, so each writes many messages at once.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::stream::{StreamFilter, StreamPosition};
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use bellwether_topics::{Command, ConnectionId, Count, Effect, ITEM_BYTES, Limits};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::hub::Hub;
use super::load::{self, Until};
use super::mailboxes::Table;
use super::read_ahead::{ReadAhead, Waiting};
use super::source::Source;
use super::{lagging, limits, steward};

/// A turn ends after this time, or after this many bytes of records.
const TURN_MAX: Duration = Duration::from_millis(10);
const TURN_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// A hub is behind once it has had no break for this long.
const BUSY_MAX: Duration = Duration::from_millis(50);

/// While more messages wait in inboxes, the log is the cheaper place for the next ones.
const WAITING_MAX: u64 = 128 * 1024;

/// The waiting messages' items may also take only one part in this many of the inboxes' memory.
const WAITING_MEMORY_DIVISOR: u64 = 4;

/// The reader pauses again only if the connections took this many messages during its pause, so
/// slow ones hold up nobody.
const PAUSE: Duration = Duration::from_millis(5);
const TAKEN_PER_PAUSE_MIN: u64 = 256;

/// How often the memory is counted again while inboxes drain and no record arrives.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The most memory of the inboxes while the hubs of all virtual hosts together fill their pool.
const INBOX_BYTES_LOW_MEMORY: u64 = 8 * 1024 * 1024;

/// One record can cause any number of deliveries, so memory is also checked after this many.
const EVENTS_PER_CHECK: u64 = 64 * 1024;

/// The cache of waiting and retained messages has one part in this many of the inboxes' memory.
const CACHE_DIVISOR: u64 = 4;
const CACHE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// `end` is an end of the log from before the hub's `Join`.
pub(super) async fn run(hub: &Hub, end: u64) -> Result<Infallible, ErrorBody> {
    let machine = load::newest_state(hub, end, Until::Join).await?;
    let start = StreamPosition::Offset(machine.offset());
    // The load reports no announcement.
    for (_, broker) in machine.other_nodes() {
        hub.skipping.note_announcement(broker, Instant::now());
    }
    *hub.machine_mut() = machine;
    let mut source = Source::open(hub, start, StreamFilter::default()).await?;
    hub.set_subscription(Some(source.subscription()));
    let mut reader = Reader {
        hub,
        charge: MemoryCharge::new(&hub.service.metrics, Pool::Topics, 0),
        has_joined: false,
        is_delivering: false,
        counts: false,
        events: 0,
        wakes: Vec::new(),
        copies_max: u64::MAX,
        keeping: Vec::new(),
        failure: None,
        waiting: None,
        read_ahead: ReadAhead::default(),
    };
    let mut pacer = hub.activity.pacer(RECOUNT_INTERVAL);
    loop {
        let busy_since = Instant::now();
        while reader.turn(&mut source).await? {
            if let Some(waiting) = reader.waiting.take() {
                set_behind(hub, true);
                source =
                    Box::pin(reader.read_ahead.end_shortage(hub, source, waiting, end)).await?;
            }
            set_behind(hub, busy_since.elapsed() > BUSY_MAX);
            pause(hub).await;
        }
        set_behind(hub, false);
        source.wait(pacer.rest(reader.is_delivering)).await?;
    }
}

/// Lets the connections send what they have, for as long as they are quick about it.
async fn pause(hub: &Hub) {
    tokio::task::yield_now().await;
    let mut waiting = hub.mailboxes.waiting();
    while waiting > waiting_max(hub) {
        sleep(PAUSE).await;
        let before = waiting;
        waiting = hub.mailboxes.waiting();
        let taken = before.saturating_sub(waiting);
        if taken < TAKEN_PER_PAUSE_MIN {
            return;
        }
    }
}

/// The number of messages in all inboxes above which the reader pauses.
fn waiting_max(hub: &Hub) -> u64 {
    let items_that_fit = hub.default_memory_limit() / ITEM_BYTES;
    WAITING_MAX.min(items_that_fit / WAITING_MEMORY_DIVISOR)
}

fn cache_capacity(hub: &Hub) -> u64 {
    if hub.service.metrics.memory.is_full(Pool::Topics) {
        return 0;
    }
    CACHE_BYTES_MAX.min(hub.default_memory_limit() / CACHE_DIVISOR)
}

fn set_behind(hub: &Hub, is_behind: bool) {
    hub.behind.send_if_modified(|value| {
        let has_changed = *value != is_behind;
        *value = is_behind;
        has_changed
    });
}

pub(super) fn failure(reason: impl ToString) -> ErrorBody {
    ErrorBody::unknown(ErrorCode::Stale, reason.to_string())
}

struct Reader<'a> {
    hub: &'a Hub,
    charge: MemoryCharge,
    has_joined: bool,
    /// Whether the inboxes held memory after the last turn.
    is_delivering: bool,
    /// Whether this broker counts the events that all brokers see.
    counts: bool,
    events: u64,
    wakes: Vec<Arc<Notify>>,
    /// The memory above which an inbox keeps places in this turn.
    copies_max: u64,
    /// The connections that have kept places in this turn.
    keeping: Vec<ConnectionId>,
    failure: Option<&'static str>,
    waiting: Option<Waiting>,
    read_ahead: ReadAhead,
}

impl Reader<'_> {
    /// Returns whether more records may be waiting.
    async fn turn(&mut self, source: &mut Source) -> Result<bool, ErrorBody> {
        let hub = self.hub;
        let _applying = hub.applying.lock().await;
        self.counts = steward::leads(hub);
        let has_more = self.apply(source)?;
        for wake in self.wakes.drain(..) {
            wake.notify_one();
        }
        match self.failure {
            Some(reason) => Err(failure(reason)),
            None => Ok(has_more),
        }
    }

    fn apply(&mut self, source: &mut Source) -> Result<bool, ErrorBody> {
        let hub = self.hub;
        let began = Instant::now();
        let mut bytes = 0;
        let uncapped = limits::without_cap(hub);
        let mut machine = hub.machine_mut();
        machine.set_cache_capacity(cache_capacity(hub));
        let table = hub.mailboxes.table();
        let in_inboxes = machine.unstored_bytes() + ITEM_BYTES * hub.mailboxes.waiting();
        self.copies_max = lagging::copies_max(hub, in_inboxes, table.len(), uncapped.is_some());
        let has_more = loop {
            let Some(record) = source.next() else { break false };
            if let Some(shortage) = machine.shortage(&record).map_err(failure)? {
                self.waiting = Some(Waiting { record, shortage });
                break true;
            }
            self.read_ahead.pass(hub, &record)?;
            let limits = limits::in_memory(uncapped.unwrap_or(machine.limits()));
            bytes += record.content.bytes();
            hub.set_time(record.time_ms);
            let mut handle = |effect: Effect| self.handle(effect, &table, &limits);
            machine.apply(record, &mut handle).map_err(failure)?;
            let is_turn_over = bytes >= TURN_BYTES_MAX || began.elapsed() >= TURN_MAX;
            if is_turn_over || hub.full_sessions.is_leader_waiting() {
                break true;
            }
        };
        hub.full_sessions.advance(machine.offset());
        for id in self.keeping.drain(..) {
            lagging::submit(hub, id, &table[&id]);
        }
        hub.snapshots.lock().add_bytes(bytes, machine.unpacked_bytes());
        let used = || machine.unstored_bytes() + ITEM_BYTES * hub.mailboxes.waiting();
        self.limit_memory(&table, used);
        self.charge.set(machine.totals().memory() + machine.cached_bytes() + used());
        self.is_delivering = used() > 0;
        // Before the join, the state is one of the past.
        if self.has_joined {
            hub.account.record(machine.load(hub.offer.quota()), self.is_delivering);
        }
        if bytes > 0 {
            hub.activity.wake();
        }
        Ok(has_more)
    }

    fn handle(&mut self, effect: Effect, table: &Table, limits: &Limits) {
        let hub = self.hub;
        let metrics = &hub.service.metrics;
        match effect {
            Effect::Connection(connection, event) => {
                let Some(mailbox) = table.get(&connection) else { return };
                let must_wake = hub.mailboxes.update(mailbox, |inbox| {
                    let had_steps = !inbox.steps.is_empty();
                    inbox.limit_copies(self.copies_max);
                    let must_wake = inbox.handle(event, limits);
                    if !had_steps && !inbox.steps.is_empty() {
                        self.keeping.push(connection);
                    }
                    must_wake
                });
                if must_wake {
                    self.wakes.push(Arc::clone(&mailbox.wake));
                }
                self.events += 1;
                if self.events.is_multiple_of(EVENTS_PER_CHECK) {
                    self.limit_memory(table, || ITEM_BYTES * hub.mailboxes.waiting());
                }
            }
            Effect::Answer(number, answer) => {
                self.has_joined = true;
                hub.offer.note_answer(number);
                if !hub.commands.answer(number, answer) {
                    self.failure = Some("the log has lost commands of this broker");
                }
            }
            Effect::Probed => hub.commands.tell(&Command::Tick),
            Effect::Pinged(node, number) => hub.commands.tell(&Command::Pong(node, number)),
            Effect::Skips(broker) => hub.skipping.note_announcement(broker, Instant::now()),
            Effect::Evicted => self.failure = Some("the other brokers took this one for dead"),
            Effect::Snapshot(at) => hub.snapshots.lock().complete(at, Instant::now()),
            Effect::Count(_) if !self.counts || !self.has_joined => {}
            Effect::Count(Count::Dropped) => metrics.topic_dropped_session_full.increment(),
            Effect::Count(Count::Expired) => metrics.topic_dropped_expired.increment(),
            Effect::Count(Count::SessionEvicted) => metrics.mqtt_sessions_evicted.increment(),
            Effect::Count(Count::Will) => metrics.mqtt_wills_published.increment(),
            Effect::Count(Count::Takeover) => metrics.mqtt_session_takeovers.increment(),
        }
    }

    fn limit_memory(&self, table: &Table, used: impl Fn() -> u64) {
        let is_pool_full = self.hub.service.metrics.memory.is_full(Pool::Topics);
        let budget = if is_pool_full {
            INBOX_BYTES_LOW_MEMORY.min(self.hub.account.ledger.inbox_limit())
        } else {
            self.hub.default_memory_limit()
        };
        if used() > budget {
            self.hub.mailboxes.shed(table, budget, used);
        }
    }
}
