//! The takeover: the phase in which a new leader waits until its predecessor's consumers have
//! returned or are gone (guarantee G13). Until then it cannot tell held messages from ready ones,
//! nor a queue in use from an unused one.
//!
//! The log says which consumers there were. For relayed ones, the leader asks every live broker.
//! Native clients cannot be asked, so it counts them as they return.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bellwether_log::Attached;
use bellwether_protocol::ids::{BrokerIncarnation, Epoch};

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerKey;
use crate::shard::log_bursts::log_in_burst;

/// How long native consumers have to return. A consumer that died with the leader pauses the queue's
/// other consumers for this long.
pub const NATIVE_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a broker that keeps its session and accepts connections has to answer.
pub const RELAY_WAIT_MAX: Duration = Duration::from_secs(10);

/// How a takeover has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TakeoverEnd {
    AllReturned,
    /// Consumers that were given up may still return.
    GaveUp,
}

/// The consumers that a leader has, including those that wait to attach.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Presence {
    pub natives: usize,
    /// The native ones that wait to attach, and return from the previous leader.
    pub returning: usize,
    pub has_relayed: bool,
    /// A successor must wait as if one more native consumer were on its way.
    pub expects_more: bool,
}

/// What a new leader still waits for.
#[derive(Debug)]
pub(super) struct Takeover {
    /// When consumers could first attach.
    since: Instant,
    /// The number of native consumers that have not returned. `None`: unknown.
    natives: Option<u32>,
    unlogged_wait: Duration,
    /// The native consumers that were counted as returned.
    returned: BTreeSet<ConsumerKey>,
    /// How many more were counted because a stream's followers serve them.
    returned_to_followers: u32,
    /// The brokers that have not answered.
    relays: Vec<BrokerIncarnation>,
    /// A broker was given up, and may return with consumers.
    lost_relay: bool,
}

impl ReplicatedLog {
    /// Starts the takeover, unless no earlier leader can have had consumers.
    pub fn begin_takeover(&mut self, ctx: &ShardContext, unlogged_wait: Duration) {
        let logged = self.machine().logged_consumers();
        let epoch = self.term().epoch();
        // Attaches that arrive before `deliver_from` are held, so the short wait runs meanwhile.
        let since =
            if logged.is_some() { self.term().deliver_from().max(ctx.now) } else { ctx.now };
        let Some(me) = ctx.incarnation else { return };
        if epoch <= Epoch(1) || logged == Some(Attached::default()) {
            return;
        }
        let mut relays = Vec::new();
        if logged.is_none_or(|logged| logged.relayed) {
            relays.extend(ctx.brokers.brokers.iter().map(|one| one.incarnation));
        }
        for broker in &relays {
            ctx.environment.relays.await_consumers(*broker, self.id(), me, epoch);
        }
        let natives = logged.map(|logged| logged.native);
        let returned = BTreeSet::new();
        if let Some(term) = &mut self.term {
            term.takeover = Some(Takeover {
                since,
                natives,
                unlogged_wait,
                returned,
                returned_to_followers: 0,
                relays,
                lost_relay: false,
            });
        }
    }

    /// Whether the previous leader's consumers may still return.
    pub fn is_taking_over(&self) -> bool {
        self.takeover().is_some()
    }

    /// Whether relayed consumers may still return.
    pub fn awaits_relays(&self) -> bool {
        self.takeover().is_some_and(|awaited| !awaited.relays.is_empty())
    }

    /// Counts a native consumer that has returned.
    pub fn count_return(&mut self, key: ConsumerKey) {
        if let Some(awaited) = self.takeover_mut()
            && let Some(missing @ 1..) = &mut awaited.natives
        {
            *missing -= 1;
            awaited.returned.insert(key);
        }
    }

    /// Awaits a counted consumer again, or its next attach would count in the place of another.
    pub fn uncount_return(&mut self, key: ConsumerKey) {
        if let Some(awaited) = self.takeover_mut()
            && awaited.returned.remove(&key)
        {
            awaited.natives = awaited.natives.map(|missing| missing + 1);
        }
    }

    /// Sets the number of native readers that have returned to the stream's followers.
    pub fn count_returns_to_followers(&mut self, returned: u32) {
        if let Some(awaited) = self.takeover_mut()
            && let Some(missing) = &mut awaited.natives
        {
            let not_here = *missing + awaited.returned_to_followers;
            awaited.returned_to_followers = returned.min(not_here);
            *missing = not_here - awaited.returned_to_followers;
        }
    }

    pub fn on_relay_answer(&mut self, epoch: Epoch, broker: BrokerIncarnation, answered: bool) {
        if self.term.as_ref().is_some_and(|term| term.epoch() == epoch)
            && let Some(awaited) = self.takeover_mut()
        {
            awaited.relays.retain(|other| !answered || *other != broker);
            awaited.give_up_relays(|other| other == broker);
        }
    }

    /// Ends the takeover once every consumer has returned or is gone.
    pub fn advance_takeover(&mut self, ctx: &mut ShardContext) -> Option<TakeoverEnd> {
        let now = ctx.now;
        let term = self.term.as_mut()?;
        let deliver_from = term.deliver_from();
        let awaited = term.takeover.as_mut()?;
        let is_late = now >= awaited.since + RELAY_WAIT_MAX;
        awaited.give_up_relays(|broker| {
            is_late
                || self.replica.is_unreachable(broker.broker, now)
                || ctx.brokers.brokers.iter().all(|live| live.incarnation != broker)
        });
        if now < deliver_from || !awaited.is_over(now) {
            return None;
        }
        if awaited.lost_relay || awaited.natives > Some(0) {
            log_in_burst!(
                ctx.log_bursts.missed_takeover,
                now,
                queue = %self.definition.name,
                native = awaited.natives,
                lost_broker = awaited.lost_relay,
                "the takeover ends without some of the previous leader's consumers"
            );
        }
        let gave_up = awaited.lost_relay || awaited.natives != Some(0);
        term.takeover = None;
        Some(if gave_up { TakeoverEnd::GaveUp } else { TakeoverEnd::AllReturned })
    }

    /// Appends a `Consumers` record if the consumers differ from those in the log.
    pub fn log_consumers(&mut self, ctx: &mut ShardContext, presence: Presence) {
        let attached = self.loggable_consumers(presence);
        if let Some(record) = attached.and_then(|attached| self.machine.log_consumers(attached)) {
            self.append(ctx, &record);
        }
    }

    /// The consumers that are present, or may still return from the previous leader. `None` while
    /// the latter are unknown, or while nothing may be logged.
    pub fn loggable_consumers(&self, presence: Presence) -> Option<Attached> {
        if !self.is_serving() || !self.may_append() || !self.logs_consumers() {
            return None;
        }
        let Presence { natives, returning, has_relayed, expects_more } = presence;
        // A held consumer that is returning is still among the awaited ones.
        let away = (self.awaited_natives()? as usize).saturating_sub(returning);
        Some(Attached {
            native: u32::try_from(natives + away.max(expects_more.into())).unwrap_or(u32::MAX),
            relayed: has_relayed || self.awaits_relays(),
        })
    }

    /// Whether a consumer must wait until the log names its kind. It need not if no record can be
    /// committed; a work queue's seal still keeps messages from it.
    pub fn must_log_consumer_first(&self, now: Instant, is_relayed: bool) -> bool {
        !self.machine.has_logged_kind(is_relayed)
            && !self.replica.lacks_min_isr(now)
            && self.awaited_natives().is_some()
    }

    fn awaited_natives(&self) -> Option<u32> {
        self.takeover().map_or(Some(0), |awaited| awaited.natives)
    }

    fn takeover(&self) -> Option<&Takeover> {
        self.term.as_ref()?.takeover.as_ref()
    }

    fn takeover_mut(&mut self) -> Option<&mut Takeover> {
        self.term.as_mut()?.takeover.as_mut()
    }
}

impl Takeover {
    fn give_up_relays(&mut self, is_gone: impl Fn(BrokerIncarnation) -> bool) {
        let before = self.relays.len();
        self.relays.retain(|broker| !is_gone(*broker));
        self.lost_relay |= self.relays.len() < before;
    }

    fn is_over(&self, now: Instant) -> bool {
        let natives_done = match self.natives {
            Some(0) => true,
            Some(_) => now >= self.since + NATIVE_WAIT_MAX,
            None => now >= self.since + self.unlogged_wait,
        };
        natives_done && self.relays.is_empty()
    }
}
