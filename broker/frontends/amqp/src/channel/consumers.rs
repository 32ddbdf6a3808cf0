//! The consumers of one channel: their prefetch limits, and the messages that they hold.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_cluster::metadata::Catalog;
use bellwether_cluster::relay::Subscription;
use bellwether_cluster::stats::IndexedConsumer;
use bellwether_protocol::client::{RequeueCause, Settlement};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::QueueName;
use futures::future::join_all;

use super::shared_prefetch::SharedPrefetch;
use super::unacked::{Run, Slot, Unacked};
use bellwether_frontends_common::senders::Settling;

/// A settlement, and its cause if it is a requeue.
pub(super) type Outcome = (Settlement, RequeueCause);

pub(super) const ACK: Outcome = (Settlement::Ack, RequeueCause::Failed);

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
pub(crate) struct Consumer {
    pub(super) subscription: Subscription,
    pub(super) queue: QueueId,
    pub(super) queue_name: QueueName,
    pub(super) role: Role,
    pub(super) no_ack: bool,
    /// Its own limit. 0: none.
    pub(super) prefetch: u16,
    /// The prefetch that its leader applies.
    pub(super) credit: u32,
    /// The limit that the admission layer puts on `credit`.
    pub(super) prefetch_max: u32,
    /// Its `x-consumer-timeout`, which replaces the queue's.
    pub(super) own_timeout_ms: Option<u64>,
    /// The timeout in effect.
    pub(super) timeout: Option<Duration>,
    pub(super) priority: i16,
    pub(super) exclusive: bool,
    /// Deliveries that the client has not settled.
    pub(super) held: u64,
    /// For direct reply-to, the address of its in-memory queue.
    pub(super) reply_address: Option<String>,
    /// Its entry in the registry, while it is active.
    pub(super) indexed: Option<Arc<IndexedConsumer>>,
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
    pub shared: SharedPrefetch,
    /// No delivery times out before this.
    pub timeout_check_at: Option<Instant>,
    /// Settles that have not been passed to their subscriptions yet.
    settles: Vec<(Slot, Outcome, Range<u64>)>,
    has_requeued: bool,
    /// Whether a consumer's queue deduplicates by key, and the routing version that this holds for.
    deduplicates: Option<(bool, u64)>,
}

impl Consumers {
    pub fn add(&mut self, consumer: Consumer) -> Slot {
        self.last_slot += 1;
        self.deduplicates = None;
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

    /// Whether a new consumer, or with `pulls` a new pull consumer, is the channel's first.
    pub fn is_first(&self, pulls: bool) -> bool {
        let is_alike = |one: &Consumer| match one.role {
            Role::Active(_) => !pulls,
            Role::Puller => pulls,
            // These pile up if the client never settles what they hold.
            Role::Cancelled => one.held > 0,
        };
        self.find(is_alike).is_none()
    }

    /// Records deliveries, and returns the first one's tag.
    pub fn delivered(&mut self, slot: Slot, ids: Range<u64>, no_ack: bool, now: Instant) -> u64 {
        let run = Run { first_tag: self.last_tag + 1, slot, ids, delivered_at: now };
        let first_tag = run.first_tag;
        self.last_tag += run.count();
        self.shared.served(slot);
        if let Some(consumer) = self.by_slot.get_mut(&slot) {
            consumer.held += run.count();
            self.shared.held += if consumer.role == Role::Puller { 0 } else { run.count() };
            if let Some(timeout) = consumer.timeout.filter(|_| !no_ack) {
                let at = self.timeout_check_at.get_or_insert(now + timeout);
                *at = (*at).min(now + timeout);
            }
        }
        match no_ack {
            true => self.settle(run, ACK),
            false => self.unacked.insert(run),
        }
        first_tag
    }

    /// Settles deliveries that are no longer in `unacked`.
    pub fn settle(&mut self, run: Run, outcome: Outcome) {
        let Some(consumer) = self.by_slot.get_mut(&run.slot) else { return };
        consumer.held -= run.count();
        if consumer.role != Role::Puller {
            self.shared.held -= run.count();
            self.shared.full_since.take_if(|_| consumer.reply_address.is_none());
        }
        self.has_requeued |= outcome.0 == Settlement::Return;
        match self.settles.last_mut() {
            Some((slot, same, ids))
                if (*slot, *same, ids.end) == (run.slot, outcome, run.ids.start) =>
            {
                ids.end = run.ids.end;
            }
            _ => self.settles.push((run.slot, outcome, run.ids)),
        }
    }

    /// Passes the collected settles on, and drops cancelled consumers that hold nothing.
    pub fn send_settles(&mut self) {
        self.settles.sort_by_key(|(slot, ..)| *slot);
        for same in self.settles.chunk_by(|one, next| (one.0, one.1) == (next.0, next.1)) {
            let ids: Vec<Range<u64>> = same.iter().map(|(.., ids)| ids.clone()).collect();
            if let Some(consumer) = self.by_slot.get(&same[0].0) {
                consumer.subscription.settle_as(same[0].1, &ids);
            }
        }
        self.settles.clear();
        self.by_slot.retain(|_, one| {
            one.role != Role::Cancelled || one.held > 0 || one.subscription.has_pending_settles()
        });
    }

    /// Like [`Consumers::send_settles`], but only if one of the queues deduplicates by key.
    pub fn send_deduplicated_settles(&mut self, catalog: &Catalog) {
        if self.settles.is_empty() {
            return;
        }
        let version = catalog.routing_version();
        self.deduplicates.take_if(|(_, known)| *known != version);
        let (deduplicates, _) = *self.deduplicates.get_or_insert_with(|| {
            let queues: Vec<_> = self.by_slot.values().map(|one| one.queue).collect();
            (!catalog.deduplicating(&queues).is_empty(), version)
        });
        if deduplicates {
            self.send_settles();
        }
    }

    /// The messages that leave their queues through `settles`.
    pub fn removed_by(&self, settles: &[(Run, Outcome)]) -> Settling {
        let mut settling = Settling::default();
        for (run, outcome) in settles {
            if let Some(consumer) = self.by_slot.get(&run.slot) {
                let offsets = consumer.subscription.removed_by(*outcome, run.ids.clone());
                settling.add(consumer.queue, offsets);
            }
        }
        settling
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
