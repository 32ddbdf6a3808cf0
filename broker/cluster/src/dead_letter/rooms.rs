//! Room in targets with a length limit: how many kept messages each can take without refusing one
//! or dropping another.
//!
//! A target does not reserve room, so the brokers take turns by the cluster time. In its turn, a
//! broker asks the target's leader once, and its source queues share the answer. The end of each
//! turn is left for their transfers to arrive.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::stats::{ReportRequest, StatsRequest, StatsResponse};
use bellwether_protocol::client::{Request, Response};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::Message;
use bellwether_shard::names::QueueKind;
use bellwether_shard::publish::{LeaderLookup, Leadership, ShardPort};
use bellwether_shard::shard::dead_letter_port::MessageSize;
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::statistics::StatisticsQuery;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::debug;

use crate::metadata::Catalog;
use crate::relay::Relay;

const TURN_MS: u64 = 1_000;
/// The first part of a turn, in which room is handed out.
const OPEN_MS: u64 = 600;
/// A target that takes longer to answer has no room in that turn.
const ANSWER_WAIT: Duration = Duration::from_millis(450);
/// An allowance for the headers that dead-lettering adds to a message.
const ADDED_BYTES: u64 = 4 * 1024;

/// The default is no room, which also stands for a target that does not answer.
#[derive(Clone, Copy, Debug, Default)]
struct Room {
    messages: u64,
    bytes: u64,
    counts_only_bodies: bool,
    /// No message is ready, so the next displaces none, and meets the limits like any dead letter.
    is_empty: bool,
}

impl Room {
    /// What is left after `message`, if it fits.
    fn after(self, message: MessageSize) -> Option<Room> {
        let size = match self.counts_only_bodies {
            true => message.body,
            false => message.with_headers + ADDED_BYTES,
        };
        if self.is_empty {
            let (messages, bytes) =
                (self.messages.saturating_sub(1), self.bytes.saturating_sub(size));
            return Some(Room { messages, bytes, is_empty: false, ..self });
        }
        let messages = self.messages.checked_sub(1)?;
        Some(Room { messages, bytes: self.bytes.checked_sub(size)?, ..self })
    }
}

/// The targets that were asked in one turn.
#[derive(Default)]
struct Ledger {
    turn: u64,
    /// `None` while the answer is awaited.
    rooms: HashMap<QueueId, Option<Room>>,
}

#[derive(Clone)]
pub(super) struct Rooms {
    catalog: Catalog,
    relay: Relay,
    shards: Arc<dyn ShardPort>,
    runtime: Handle,
    ledger: Arc<Mutex<Ledger>>,
}

impl Rooms {
    pub fn new(catalog: Catalog, relay: Relay, shards: Arc<dyn ShardPort>) -> Rooms {
        Rooms { catalog, relay, shards, runtime: Handle::current(), ledger: Arc::default() }
    }

    /// A stream's byte limit is its retention, which never leaves room.
    pub fn is_limited(&self, target: QueueId) -> bool {
        let limits = self.catalog.effective_queue(target).map(|definition| definition.limits);
        let has_limit = limits.is_some_and(|it| it.max_length.or(it.max_bytes).is_some());
        has_limit && !QueueKind::of(target).is_stream()
    }

    /// The `targets` without room for the `next` message, once all have answered in this turn. Asks
    /// those that were not asked.
    pub fn full_among(
        &self,
        targets: &[QueueId],
        next: MessageSize,
        now_ms: u64,
    ) -> Option<Vec<QueueId>> {
        let mut ledger = self.open_ledger(now_ms)?;
        let turn = ledger.turn;
        for &target in targets {
            ledger.rooms.entry(target).or_insert_with(|| {
                self.runtime.spawn(self.clone().record_room(target, turn));
                None
            });
        }
        let mut full = Vec::new();
        for target in targets {
            if ledger.rooms[target]?.after(next).is_none() {
                full.push(*target);
            }
        }
        Some(full)
    }

    /// Takes room for as many of the first `messages` as fit all `targets`, and returns that number.
    pub fn take(&self, targets: &[QueueId], messages: &[Message], now_ms: u64) -> usize {
        let Some(mut ledger) = self.open_ledger(now_ms) else { return 0 };
        for (taken, size) in messages.iter().map(MessageSize::of).enumerate() {
            let after = |id: &QueueId| {
                let room = ledger.rooms.get(id).copied().flatten()?;
                Some((*id, Some(room.after(size)?)))
            };
            let Some(left) = targets.iter().map(after).collect::<Option<Vec<_>>>() else {
                return taken;
            };
            ledger.rooms.extend(left);
        }
        messages.len()
    }

    /// The ledger of the current turn, if this broker may hand out room now.
    fn open_ledger(&self, now_ms: u64) -> Option<MutexGuard<'_, Ledger>> {
        if !self.is_own_turn(now_ms) {
            return None;
        }
        let turn = now_ms / TURN_MS;
        let mut ledger = self.ledger.lock();
        if ledger.turn != turn {
            *ledger = Ledger { turn, rooms: HashMap::new() };
        }
        Some(ledger)
    }

    fn is_own_turn(&self, now_ms: u64) -> bool {
        let members = self.catalog.members().into_iter();
        let mut live: Vec<_> = members.filter_map(|(id, record)| record.map(|_| id)).collect();
        live.sort_unstable();
        let place = (now_ms / TURN_MS).checked_rem(live.len() as u64);
        now_ms % TURN_MS < OPEN_MS && place.is_some_and(|at| live[at as usize] == self.catalog.me())
    }

    async fn record_room(self, target: QueueId, turn: u64) {
        let Some(definition) = self.catalog.effective_queue(target) else { return };
        let answer = timeout(ANSWER_WAIT, self.measure(&definition)).await;
        let room = answer.ok().flatten().unwrap_or_else(|| {
            debug!(queue = %definition.name, "a target did not report its room for kept messages");
            Room::default()
        });
        let mut ledger = self.ledger.lock();
        if ledger.turn == turn {
            ledger.rooms.insert(target, Some(room));
        }
    }

    async fn measure(&self, target: &QueueDefinition) -> Option<Room> {
        // The leader answers once it has committed all that it has accepted.
        let counts = self.relay.counts(&target.virtual_host, target.queue, false).await.ok()?;
        let messages = target.limits.max_length.unwrap_or(u64::MAX).saturating_sub(counts.ready);
        let bytes = match target.limits.max_bytes {
            Some(max) => max.saturating_sub(self.bytes_in(target.queue).await?),
            None => u64::MAX,
        };
        let is_empty = counts.ready == 0;
        Some(Room { messages, bytes, counts_only_bodies: target.amqp.is_some(), is_empty })
    }

    async fn bytes_in(&self, target: QueueId) -> Option<u64> {
        let Leadership::Led(term) = self.catalog.leader(target) else { return None };
        if term.incarnation.broker == self.catalog.me() {
            let (reply, answer) = oneshot::channel();
            let query = ShardInput::Statistics(StatisticsQuery::Queue(target, reply));
            self.shards.send(self.shards.shard_of(target), query).await;
            return Some(answer.await.ok()??.0.activity.bytes);
        }
        let request = Request::Stats(StatsRequest::Report(ReportRequest::Queue(target)));
        match self.relay.ask(term.incarnation, request).await.ok()? {
            Response::Stats(StatsResponse::QueueReport(report)) => Some(report?.activity.bytes),
            _ => None,
        }
    }
}
