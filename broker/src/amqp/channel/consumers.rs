//! The consumers of one channel: their prefetch limits, and the messages that they hold.

use std::collections::BTreeMap;
use std::ops::Range;

use bellwether_protocol::client::Settlement;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::QueueName;
use futures::future::join_all;

use super::unacked::{Run, Slot, Unacked};
use crate::relay::Subscription;

/// The prefetch that the leader applies to a `no_ack` consumer. The broker acks for it.
const NO_ACK_PREFETCH: u32 = 4_096;

/// What a consumer receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Pushed messages, under this consumer tag.
    Active(String),
    /// The messages of `basic.get`.
    Puller,
    /// Nothing more. The client may still settle what it holds.
    Cancelled,
}

/// A subscription, as the channel uses it.
#[derive(Clone)]
pub(in crate::amqp) struct Consumer {
    pub(super) subscription: Subscription,
    pub(super) queue: QueueId,
    pub(super) queue_name: QueueName,
    pub(super) role: Role,
    pub(super) no_ack: bool,
    /// Its own limit. 0: none.
    pub(super) prefetch: u16,
    pub(super) priority: i16,
    pub(super) exclusive: bool,
    /// Deliveries that the client has not settled.
    pub(super) held: u64,
    /// For direct reply-to, the address of its in-memory queue.
    pub(super) reply_address: Option<String>,
}

/// All consumers of a channel. Bounded by the connection's consumer limit.
#[derive(Default)]
pub(super) struct Consumers {
    pub by_slot: BTreeMap<Slot, Consumer>,
    last_slot: Slot,
    /// The consumer that was served last.
    pub cursor: Slot,
    pub unacked: Unacked,
    last_tag: u64,
    /// The limit for each consumer that starts from now on. 0: none.
    pub prefetch: u16,
    /// The limit that all consumers share. 0: none.
    shared_prefetch: u16,
    /// The pushed deliveries that count against the shared limit.
    shared_held: u64,
    /// Settles that have not been passed to their subscriptions yet.
    settles: Vec<(Slot, Settlement, Range<u64>)>,
    has_requeued: bool,
}

impl Consumers {
    pub fn add(&mut self, consumer: Consumer) -> Slot {
        self.last_slot += 1;
        self.by_slot.insert(self.last_slot, consumer);
        self.last_slot
    }

    pub fn find(&self, matches: impl Fn(&Consumer) -> bool) -> Option<(Slot, &Consumer)> {
        self.by_slot.iter().find(|(_, one)| matches(one)).map(|(slot, one)| (*slot, one))
    }

    pub fn with_tag(&self, tag: &str) -> Option<(Slot, &Consumer)> {
        self.find(|one| matches!(&one.role, Role::Active(its) if its == tag))
    }

    pub fn reply_address(&self) -> Option<&str> {
        self.by_slot.values().find_map(|one| one.reply_address.as_deref())
    }

    /// Sets the shared limit, or that of each later consumer. `live` includes the running ones.
    pub fn set_qos(&mut self, count: u16, shared: bool, live: bool) {
        *(if shared { &mut self.shared_prefetch } else { &mut self.prefetch }) = count;
        if live && !shared {
            self.by_slot.values_mut().for_each(|one| one.prefetch = count);
        }
        for one in self.by_slot.values().filter(|one| matches!(one.role, Role::Active(_))) {
            one.subscription.set_prefetch(self.leader_prefetch(one.prefetch, one.no_ack));
        }
    }

    /// The prefetch that a consumer's leader applies. The shared limit may span several leaders, so
    /// the channel enforces it again when it delivers.
    pub fn leader_prefetch(&self, own: u16, no_ack: bool) -> u32 {
        let lowest = [own, self.shared_prefetch].into_iter().filter(|limit| *limit > 0).min();
        if no_ack { NO_ACK_PREFETCH } else { lowest.map_or(u32::MAX, u32::from) }
    }

    /// How many more deliveries the shared limit allows.
    pub fn room(&self) -> u32 {
        match self.shared_prefetch {
            0 => u32::MAX,
            limit => u64::from(limit).saturating_sub(self.shared_held) as u32,
        }
    }

    /// Records deliveries, and returns the first one's tag.
    pub fn delivered(&mut self, slot: Slot, ids: Range<u64>, no_ack: bool) -> u64 {
        let run = Run { first_tag: self.last_tag + 1, slot, ids };
        let first_tag = run.first_tag;
        self.last_tag += run.count();
        if let Some(consumer) = self.by_slot.get_mut(&slot) {
            consumer.held += run.count();
            self.shared_held += if consumer.role == Role::Puller { 0 } else { run.count() };
        }
        match no_ack {
            true => self.settle(run, Settlement::Ack),
            false => self.unacked.insert(run),
        }
        first_tag
    }

    /// Settles deliveries that are no longer in `unacked`.
    pub fn settle(&mut self, run: Run, settlement: Settlement) {
        let Some(consumer) = self.by_slot.get_mut(&run.slot) else { return };
        consumer.held -= run.count();
        self.shared_held -= if consumer.role == Role::Puller { 0 } else { run.count() };
        self.has_requeued |= settlement == Settlement::Return;
        match self.settles.last_mut() {
            Some((slot, same, ids))
                if (*slot, *same, ids.end) == (run.slot, settlement, run.ids.start) =>
            {
                ids.end = run.ids.end;
            }
            _ => self.settles.push((run.slot, settlement, run.ids)),
        }
    }

    /// Passes the collected settles on, and drops cancelled consumers that hold nothing.
    pub fn send_settles(&mut self) {
        self.settles.sort_by_key(|(slot, ..)| *slot);
        for same in self.settles.chunk_by(|one, next| (one.0, one.1) == (next.0, next.1)) {
            let ids: Vec<Range<u64>> = same.iter().map(|(.., ids)| ids.clone()).collect();
            if let Some(consumer) = self.by_slot.get(&same[0].0) {
                consumer.subscription.settle(same[0].1, &ids);
            }
        }
        self.settles.clear();
        self.by_slot.retain(|_, one| {
            one.role != Role::Cancelled || one.held > 0 || one.subscription.has_pending_settles()
        });
    }

    /// Completes when all settles made so far are committed.
    pub fn settles_committed(&mut self) -> impl Future<Output = ()> + Send + use<> {
        self.has_requeued = true;
        self.requeues_committed()
    }

    /// Completes when the messages requeued so far are ready again.
    pub fn requeues_committed(&mut self) -> impl Future<Output = ()> + Send + use<> {
        self.send_settles();
        let waits = std::mem::take(&mut self.has_requeued);
        let all = self.by_slot.values().map(|one| &one.subscription);
        let pending: Vec<_> =
            all.filter(|one| waits && one.has_pending_settles()).cloned().collect();
        async move {
            join_all(pending.iter().map(Subscription::flush)).await;
        }
    }
}
