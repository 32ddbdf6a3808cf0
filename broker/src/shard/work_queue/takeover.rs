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
use bellwether_protocol::client::ConsumerHistory;
use bellwether_protocol::ids::{BrokerLife, Epoch};

use super::auto_delete::UsageTracker;
use crate::shard::context::ShardContext;
use crate::shard::input::{AttachConsumer, ConsumerKey};
use crate::shard::log::ReplicatedLog;
use crate::shard::log_bursts::log_in_burst;
use crate::shard::relayed::Relayed;

/// How long native consumers have to return. A consumer that died with the leader pauses the queue's
/// other consumers for this long.
pub const NATIVE_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a broker that keeps its session and accepts connections has to answer.
pub const RELAY_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long consumers have to return if the log does not name them, as after an older release led
/// the queue. That release waited as long.
pub const UNLOGGED_WAIT: Duration = Duration::from_millis(100);

/// The takeover of one leader term. It keeps [`ReplicatedLog::is_taking_over`] up to date.
#[derive(Debug, Default)]
pub(super) struct Takeover(Option<Awaited>);

/// What a new leader still waits for.
#[derive(Debug)]
struct Awaited {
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
    /// Starts the takeover, unless no earlier leader can have had consumers.
    pub fn begin(&mut self, log: &mut ReplicatedLog, ctx: &ShardContext) {
        let (logged, epoch) = (log.machine().logged_consumers(), log.term().epoch());
        let Some(me) = ctx.incarnation else { return };
        if epoch <= Epoch(1) || logged == Some(Attached::default()) {
            return;
        }
        let mut relays = Vec::new();
        if logged.is_none_or(|logged| logged.relayed) {
            let live = ctx.brokers.brokers.iter();
            let capable = live.filter(|one| one.feature_level >= FEATURE_LEVEL_REQUEUE_CAUSES);
            relays.extend(capable.map(|one| one.incarnation));
        }
        for broker in &relays {
            ctx.environment.relays.await_consumers(*broker, log.id(), me, epoch);
        }
        // Attaches that arrive before `deliver_from` are held, so the short wait runs meanwhile.
        let since = if logged.is_some() { log.term().deliver_from().max(ctx.now) } else { ctx.now };
        let natives = logged.map(|logged| logged.native);
        let returned = BTreeSet::new();
        self.0 = Some(Awaited { since, natives, returned, relays, lost_relay: false });
        log.set_taking_over(true);
    }

    /// The consumers that may still return, if that is known.
    pub fn awaited(&self) -> Option<Attached> {
        let Some(awaited) = &self.0 else { return Some(Attached::default()) };
        Some(Attached { native: awaited.natives?, relayed: !awaited.relays.is_empty() })
    }

    /// Whether a new consumer must wait, because it may conflict with an exclusive one or with one
    /// that it would exclude. Only relayed consumers are exclusive.
    pub fn holds(&self, attach: &AttachConsumer, relayed: Option<&Relayed>) -> bool {
        let Some(awaited) = &self.0 else { return false };
        let may_conflict = match relayed {
            Some(relayed) if relayed.is_passive() => false,
            Some(relayed) if relayed.is_exclusive() => true,
            Some(_) | None => !awaited.relays.is_empty(),
        };
        may_conflict && !is_returning(attach)
    }

    /// Counts a consumer that has attached, and restores its place.
    pub fn count_return(
        &mut self,
        log: &mut ReplicatedLog,
        attach: &AttachConsumer,
        is_native: bool,
    ) {
        let Some(awaited) = &mut self.0 else { return };
        if is_native
            && counts_as_return(attach)
            && let Some(missing @ 1..) = &mut awaited.natives
        {
            *missing -= 1;
            awaited.returned.insert(attach.consumer);
        }
        if let Some(ConsumerHistory { age_ms: Some(age_ms), was_served }) = attach.history {
            log.machine_mut().restore_place(attach.consumer.0, age_ms, was_served);
        }
    }

    /// Awaits a counted consumer again, or its next attach would count in the place of another.
    pub fn on_detach(&mut self, key: ConsumerKey) {
        if let Some(awaited) = &mut self.0
            && awaited.returned.remove(&key)
        {
            awaited.natives = awaited.natives.map(|missing| missing + 1);
        }
    }

    pub fn on_relay_answer(&mut self, broker: BrokerLife, answered: bool) {
        if let Some(awaited) = &mut self.0 {
            awaited.relays.retain(|other| !answered || *other != broker);
            awaited.give_up_relays(|other| other == broker);
        }
    }

    /// Ends the takeover once every consumer has returned or is gone. Returns whether it ended now.
    pub fn advance(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        usage: &mut UsageTracker,
    ) -> bool {
        let now = ctx.now;
        let Some(awaited) = &mut self.0 else { return false };
        let is_late = now >= awaited.since + RELAY_WAIT_MAX;
        awaited.give_up_relays(|broker| {
            is_late
                || log.replica().is_unreachable(broker.broker, now)
                || ctx.brokers.brokers.iter().all(|live| live.incarnation != broker)
        });
        if now < log.term().deliver_from() || !awaited.is_over(now) {
            return false;
        }
        if awaited.lost_relay || awaited.natives > Some(0) {
            log_in_burst!(ctx.log_bursts.missed_takeover, now, queue = %log.name(), native = awaited.natives, lost_broker = awaited.lost_relay, "the takeover ends without some of the previous leader's consumers");
        }
        // An auto-delete cannot be undone, so it waits longer for consumers that were given up.
        usage.restart(now);
        if awaited.lost_relay || awaited.natives != Some(0) {
            usage.consumers_redirected(now);
        }
        self.0 = None;
        log.set_taking_over(false);
        log.machine_mut().restore_active();
        true
    }
}

impl Awaited {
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
