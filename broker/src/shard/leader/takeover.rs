//! The takeover: the phase in which a new leader waits until its predecessor's consumers have
//! returned or are gone (guarantee G13). Until then it cannot tell held messages from ready ones,
//! nor a queue in use from an unused one.
//!
//! The log says which consumers there were. For relayed ones, the leader asks every live broker.
//! Native clients cannot be asked, so it counts them as they return.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bellwether_coordinator::records::FEATURE_LEVEL_REQUEUE_CAUSES;
use bellwether_log::Attached;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerLife, Epoch};

use super::Leader;
use super::relayed::Relayed;
use crate::shard::context::ShardContext;
use crate::shard::input::{AttachConsumer, ConsumerKey};
use crate::shard::log_bursts::log_in_burst;
use crate::shard::queue::LocalQueue;

/// How long native consumers have to return. A consumer that died with the leader pauses the queue's
/// other consumers for this long.
pub const NATIVE_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a broker that keeps its session and accepts connections has to answer.
pub const RELAY_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long consumers have to return if the log does not name them, as after an older release led
/// the queue. That release waited as long.
pub const UNLOGGED_WAIT: Duration = Duration::from_millis(100);

/// What a new leader still waits for.
#[derive(Debug)]
pub(crate) struct Takeover {
    /// When consumers could first attach.
    since: Instant,
    /// The number of native consumers that have not returned. `None`: unknown.
    natives: Option<u32>,
    /// The native consumers that were counted as returned.
    returned: BTreeSet<ConsumerKey>,
    /// The brokers that have not answered.
    relays: Vec<BrokerLife>,
    /// A broker was given up, and may return with consumers.
    lost_relay: bool,
}

impl Takeover {
    /// The consumers that may still return, if that is known.
    pub fn awaited(&self) -> Option<Attached> {
        Some(Attached { native: self.natives?, relayed: !self.relays.is_empty() })
    }

    /// Whether a new consumer must wait, because it may conflict with an exclusive one or with one
    /// that it would exclude. Only relayed consumers are exclusive.
    pub fn holds(&self, attach: &AttachConsumer, relayed: Option<&Relayed>) -> bool {
        let may_conflict = match relayed {
            Some(relayed) if relayed.is_passive() => false,
            Some(relayed) if relayed.is_exclusive() => true,
            Some(_) | None => !self.relays.is_empty(),
        };
        may_conflict && !is_returning(attach)
    }

    /// Counts a native consumer that has attached.
    pub fn count_native(&mut self, attach: &AttachConsumer) {
        if let Some(missing @ 1..) = self.natives.as_mut().filter(|_| counts_as_return(attach)) {
            *missing -= 1;
            self.returned.insert(attach.consumer);
        }
    }

    /// Awaits a counted consumer again, or its next attach would count in the place of another.
    pub fn on_detach(&mut self, key: ConsumerKey) {
        if self.returned.remove(&key) {
            self.natives = self.natives.map(|missing| missing + 1);
        }
    }

    fn give_up_relays(&mut self, is_gone: impl Fn(BrokerLife) -> bool) {
        let before = self.relays.len();
        self.relays.retain(|broker| !is_gone(*broker));
        self.lost_relay |= self.relays.len() < before;
    }

    fn is_over(&self, now: Instant) -> bool {
        let natives_done = match self.natives {
            Some(0) => true,
            Some(_) => now >= self.since + NATIVE_WAIT_MAX,
            None => now >= self.since + UNLOGGED_WAIT,
        };
        natives_done && self.relays.is_empty()
    }
}

/// An older client does not say whether it is returning, so it counts as if it were.
pub(super) fn counts_as_return(attach: &AttachConsumer) -> bool {
    is_returning(attach) || attach.history.is_none()
}

fn is_returning(attach: &AttachConsumer) -> bool {
    attach.claim.is_some() || attach.history.is_some_and(|history| history.age_ms.is_some())
}

impl Leader {
    /// Whether the leader serves, and its takeover is over.
    pub fn knows_consumers(&self) -> bool {
        self.serving && self.takeover.is_none()
    }

    /// Whether it may hand out or remove ready messages.
    pub fn may_dispatch(&self, now: Instant) -> bool {
        self.knows_consumers() && now >= self.deliver_from
    }
}

impl LocalQueue {
    /// Starts the takeover, unless no earlier leader can have had consumers.
    pub(crate) fn begin_takeover(&mut self, ctx: &mut ShardContext) {
        let logged = self.machine.logged_consumers();
        let (Some(leader), Some(me)) = (&mut self.leader, ctx.incarnation) else { return };
        if leader.epoch <= Epoch(1) || logged == Some(Attached::default()) {
            return;
        }
        let mut relays = Vec::new();
        if logged.is_none_or(|logged| logged.relayed) {
            let live = ctx.brokers.brokers.iter();
            let capable = live.filter(|one| one.feature_level >= FEATURE_LEVEL_REQUEUE_CAUSES);
            relays.extend(capable.map(|one| one.incarnation));
        }
        for broker in &relays {
            ctx.environment.relays.await_consumers(*broker, self.id, me, leader.epoch);
        }
        // Attaches that arrive before `deliver_from` are held, so the short wait runs meanwhile.
        let since = if logged.is_some() { leader.deliver_from.max(ctx.now) } else { ctx.now };
        let natives = logged.map(|logged| logged.native);
        leader.takeover =
            Some(Takeover { since, natives, returned: BTreeSet::new(), relays, lost_relay: false });
    }

    pub(crate) fn is_taking_over(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.takeover.is_some())
    }

    /// The retryable error for a request that depends on consumers, if the takeover is not over.
    pub(crate) fn check_takeover_is_over(&self) -> Result<(), ErrorBody> {
        if !self.is_taking_over() {
            return Ok(());
        }
        let text = format!(
            "the new leader of queue {} is waiting for its consumers to return; try again shortly",
            self.definition.name
        );
        Err(ErrorBody::not_done(ErrorCode::NotLeader, text))
    }

    pub(crate) fn on_relay_answer(&mut self, epoch: Epoch, broker: BrokerLife, answered: bool) {
        let leader = self.leader.as_mut().filter(|leader| leader.epoch == epoch);
        if let Some(takeover) = leader.and_then(|leader| leader.takeover.as_mut()) {
            takeover.relays.retain(|other| !answered || *other != broker);
            takeover.give_up_relays(|other| other == broker);
        }
    }

    /// Ends the takeover once every consumer has returned or is gone, and resumes what waited.
    pub(crate) fn advance_takeover(&mut self, ctx: &mut ShardContext) {
        let now = ctx.now;
        let Some(leader) = self.leader.as_deref_mut() else { return };
        let Some(takeover) = &mut leader.takeover else { return };
        let is_late = now >= takeover.since + RELAY_WAIT_MAX;
        takeover.give_up_relays(|broker| {
            is_late
                || self.replica.is_unreachable(broker.broker, now)
                || ctx.brokers.brokers.iter().all(|live| live.incarnation != broker)
        });
        if now < leader.deliver_from || !takeover.is_over(now) {
            return;
        }
        if takeover.lost_relay || takeover.natives > Some(0) {
            log_in_burst!(ctx.log_bursts.missed_takeover, now, queue = %self.definition.name, native = takeover.natives, lost_broker = takeover.lost_relay, "the takeover ends without some of the previous leader's consumers");
        }
        // An auto-delete cannot be undone, so it waits longer for consumers that were given up.
        leader.usage.restart(now);
        if takeover.lost_relay || takeover.natives != Some(0) {
            leader.usage.consumers_redirected(now);
        }
        leader.takeover = None;
        self.machine.restore_active();
        self.process_held_attaches(ctx);
        self.process_held_requests(ctx);
    }
}
