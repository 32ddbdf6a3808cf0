//! Freshness: when a broker may route by its cached bindings (guarantee G29).
//!
//! Declarations wait for brokers. Messages do not wait for the coordinator.
//!
//! 1. A declaration waits for each peer, but only for a bounded time. It then *skips* that peer.
//! 2. A broker holds publishes only after a *gap*: a time in which its process did not run, or
//!    heard neither the coordinator nor a peer. Only then can it have been skipped as silent.
//! 3. A broker is *left behind* if its session has ended while its peers go on with the
//!    coordinator. It sends its clients away, and then no declaration waits for it.
//! 4. If it learns that during a hold, it *resyncs* instead, while the coordinator answers.
//!    It holds publishes until it has read the tree and caught up, so no declaration waits for it.
//! 5. In every other case, a broker routes by its cache.
//!
//! [`Freshness`] takes events and the time, and does no I/O. Its caller ticks it every [`TICK`].

mod peers;
mod standing;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use bellwether_protocol::client::{BrokerRole, PeerReport};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};
use peers::Peers;
pub use peers::{DECLARATION_WAIT_MAX, Declaration, SILENT_PEER_WAIT};
pub use standing::RESYNC_MAX;
use standing::Standing;

/// The time between two calls of [`Freshness::tick`].
pub const TICK: Duration = Duration::from_millis(250);

/// The shortest gap. With one tick added, it is still below [`SILENT_PEER_WAIT`].
pub const GAP: Duration = Duration::from_millis(1_500);

/// The longest that a gap holds publishes, unless the broker must resync.
pub const HOLD_MAX: Duration = Duration::from_secs(3);

/// The longest hold within a gap in which no publish arrives. Removals wait for its end.
const ISOLATED_HOLD_MAX: Duration = Duration::from_secs(30);

/// After its peers have been silent for this long, a broker tries to hear the coordinator instead.
const SYNC_AFTER: Duration = Duration::from_millis(500);

/// One broker's view of how current its cache is, and its peers' caches.
#[derive(Debug)]
pub struct Freshness {
    ticked_at: Instant,
    /// The latest observation.
    seen: Observation,
    /// The last tick that followed contact with the coordinator or a peer.
    heard_at: Instant,
    /// The coordinator has answered since the last tick.
    has_heard_coordinator: bool,
    /// The present silence has become a gap.
    is_isolated: bool,
    hold: Option<Hold>,
    /// Since when the cache has followed the coordinator without a break.
    current_since: Option<Instant>,
    /// The last incarnation under which it has.
    identity: Option<BrokerIncarnation>,
    standing: Standing,
    peers: Peers,
}

/// What a broker sees at a tick.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The other brokers that the cache lists as registered.
    pub peers: Vec<BrokerIncarnation>,
    /// Data has arrived from a peer since the last tick.
    pub has_heard_peer: bool,
    /// The coordinator has answered any request since the last tick, also of a registration.
    pub has_coordinator_answered: bool,
    /// A publish has been held since the last tick.
    pub has_held_publish: bool,
    /// The cache has been loaded at least once.
    pub has_started: bool,
    /// `None` from the news that a session has expired until the next registration.
    pub incarnation: Option<BrokerIncarnation>,
    pub session: SessionState,
    pub session_timeout: Duration,
}

/// How far a broker is in contact with the coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SessionState {
    #[default]
    Disconnected,
    /// It is connected, and has yet to read the tree.
    Reading,
    /// It is registered, and its cache follows the tree.
    Current,
}

/// A request that the caller must send. One that fails needs no event: a later tick repeats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Catch up with the coordinator, and then call [`Freshness::on_caught_up`].
    CatchUp,
    /// Ask a peer for its report, and pass that to [`Freshness::on_report`].
    AskPeer(BrokerIncarnation),
    /// Have a peer catch up, and then call [`Freshness::on_peer_caught_up`].
    CatchUpPeer(BrokerIncarnation),
}

#[derive(Debug)]
struct Hold {
    /// An answer to an earlier request may be from before the gap.
    began: Instant,
    ends_at: Instant,
    /// The peers that have yet to show that they have not skipped this broker.
    awaited: Vec<BrokerIncarnation>,
}

impl Freshness {
    #[must_use]
    pub fn new(now: Instant) -> Freshness {
        Freshness {
            ticked_at: now,
            seen: Observation::default(),
            heard_at: now,
            has_heard_coordinator: false,
            is_isolated: false,
            hold: None,
            current_since: None,
            identity: None,
            standing: Standing::Serving,
            peers: Peers::default(),
        }
    }

    /// Publishes may be routed before this time, and not at all if it is `None`. It is always near,
    /// so the publish path notices a gap before the next tick does.
    #[must_use]
    pub fn routes_until(&self) -> Option<Instant> {
        if self.hold.is_some() || self.standing != Standing::Serving {
            return None;
        }
        let from = if self.is_isolated { self.ticked_at } else { self.heard_at };
        Some(from + GAP)
    }

    #[must_use]
    pub fn role(&self) -> BrokerRole {
        match self.standing {
            Standing::LeftBehind { .. } => BrokerRole::LeftBehind,
            Standing::Resyncing { .. } if self.current_since.is_none() => BrokerRole::Starting,
            Standing::Serving if !self.seen.has_started => BrokerRole::Starting,
            Standing::Serving | Standing::Resyncing { .. } => BrokerRole::Serving,
        }
    }

    /// Whether this broker keeps its clients while it replaces a session that ended during a gap.
    #[must_use]
    pub fn is_resyncing(&self) -> bool {
        matches!(self.standing, Standing::Resyncing { .. })
    }

    /// The incarnation about which this broker asks its peers. They have skipped no new one, but
    /// that shows nothing before it has read the tree.
    #[must_use]
    pub fn identity(&self) -> Option<BrokerIncarnation> {
        self.identity
    }

    /// The peers that have lately said that they are left behind.
    #[must_use]
    pub fn peers_left_behind(&self) -> Vec<BrokerId> {
        self.peers.left_behind()
    }

    /// The peers that have lately said that they keep their clients, although they may be
    /// unregistered.
    #[must_use]
    pub fn peers_with_clients(&self) -> Vec<BrokerId> {
        self.peers.with_clients()
    }

    pub fn tick(&mut self, now: Instant, seen: Observation) -> Vec<Effect> {
        let has_stalled = now >= self.ticked_at + GAP;
        self.ticked_at = now;
        self.seen = seen;
        self.peers.forget_departed(now, &self.seen.peers);
        self.detect_gap(now, has_stalled);
        self.limit_hold(now);
        // The news may come from the coordinator first. The broker can then dial no peer.
        let has_lost_session = self.identity.is_some_and(|own| self.seen.incarnation != Some(own));
        if has_lost_session && self.hold.is_some() && self.standing == Standing::Serving {
            self.standing = Standing::resyncing(now);
        }
        self.standing.tick(now, &self.seen, has_stalled);
        self.follow_session(now, has_stalled);
        self.requests(now)
    }

    /// The cache has all that the coordinator had committed at `asked_at`.
    pub fn on_caught_up(&mut self, asked_at: Instant) {
        self.has_heard_coordinator = true;
        self.hold.take_if(|hold| asked_at >= hold.began);
        // Declarations have skipped a resyncing broker for as long as it said that it was starting.
        if self.is_resyncing() && self.current_since.is_some_and(|since| asked_at >= since) {
            self.standing = Standing::Serving;
        }
    }

    /// `peer` has answered the request that was sent at `asked_at`.
    pub fn on_report(
        &mut self,
        now: Instant,
        peer: BrokerIncarnation,
        asked_at: Instant,
        report: PeerReport,
    ) {
        // A peer that did not serve then may have begun to serve while its answer was on the way.
        let heard_at = if report.role == BrokerRole::Serving { now } else { asked_at };
        self.peers.on_heard(heard_at, peer, report.role);
        if let Some(hold) = &mut self.hold
            && asked_at >= hold.began
            && !report.may_have_skipped
        {
            hold.awaited.retain(|awaited| *awaited != peer);
        }
        self.hold.take_if(|hold| hold.awaited.is_empty());

        if report.role == BrokerRole::Serving {
            let is_disconnected = self.seen.session == SessionState::Disconnected;
            let is_expelled = report.is_unregistered && is_disconnected;
            self.standing.on_report(now, is_expelled, self.hold.is_some());
        }
    }

    /// Answers the request of `peer`, which says that it has `role`.
    pub fn report_to(
        &mut self,
        now: Instant,
        peer: BrokerIncarnation,
        role: BrokerRole,
        is_registered: bool,
    ) -> PeerReport {
        self.peers.on_heard(now, peer, role);
        // When the coordinator returns, the first broker to register must not expel the others.
        let is_settled = self.current_since.is_some_and(|at| now >= at + self.seen.session_timeout);
        PeerReport {
            role: self.role(),
            may_have_skipped: !is_registered || self.peers.was_skipped(peer),
            is_unregistered: !is_registered && is_settled,
        }
    }

    /// The peers for which a new declaration waits.
    #[must_use]
    pub fn peers_to_await(&self, registered: Vec<BrokerIncarnation>) -> Vec<BrokerIncarnation> {
        self.peers.with_unregistered(registered)
    }

    /// Whether `declaration` goes on waiting for `peer`, which has not confirmed it.
    pub fn waits_for(
        &mut self,
        now: Instant,
        peer: BrokerIncarnation,
        declaration: Declaration,
    ) -> bool {
        self.peers.waits_for(now, peer, declaration)
    }

    /// A declaration is answered without `peer`, which seems to be dead.
    pub fn on_peer_dead(&mut self, now: Instant, peer: BrokerIncarnation) {
        self.peers.skip(now, peer);
    }

    /// `peer` has all that the coordinator had committed at `asked_at`.
    pub fn on_peer_caught_up(&mut self, peer: BrokerIncarnation, asked_at: Instant) {
        self.peers.on_caught_up(peer, asked_at);
    }

    fn detect_gap(&mut self, now: Instant, has_stalled: bool) {
        let has_heard_coordinator = std::mem::take(&mut self.has_heard_coordinator);
        // Nobody can skip a broker that is alone.
        let has_heard =
            has_heard_coordinator || self.seen.has_heard_peer || self.seen.peers.is_empty();
        let is_overdue = !self.is_isolated && now >= self.heard_at + GAP;
        if has_stalled || has_heard && (self.is_isolated || is_overdue) {
            self.begin_hold(now, HOLD_MAX - TICK);
        } else if is_overdue {
            // The clients may be cut off too. Their publishes then arrive when the gap ends.
            self.begin_hold(now, ISOLATED_HOLD_MAX);
            self.is_isolated = true;
        }
        if has_heard || has_stalled {
            self.heard_at = now;
        }
        self.is_isolated &= !has_heard;
    }

    fn begin_hold(&mut self, now: Instant, limit: Duration) {
        self.hold =
            Some(Hold { began: now, ends_at: now + limit, awaited: self.seen.peers.clone() });
    }

    fn limit_hold(&mut self, now: Instant) {
        let Some(hold) = &mut self.hold else { return };
        if self.seen.has_held_publish {
            // The publish may have come a tick ago, and the hold ends at a tick.
            hold.ends_at = hold.ends_at.min(now + HOLD_MAX - 2 * TICK);
        }
        if hold.awaited.is_empty() || now >= hold.ends_at {
            self.hold = None;
        }
    }

    fn follow_session(&mut self, now: Instant, has_stalled: bool) {
        let is_current = self.seen.session == SessionState::Current;
        if !is_current || has_stalled {
            self.current_since = None;
        }
        if is_current || self.identity.is_none() {
            self.identity = self.seen.incarnation;
        }
        if is_current {
            self.current_since.get_or_insert(now);
        }
    }

    fn requests(&mut self, now: Instant) -> Vec<Effect> {
        let mut effects = Vec::new();
        let is_disconnected = self.seen.session == SessionState::Disconnected;
        let is_holding = self.hold.is_some() || self.is_resyncing();
        if !is_disconnected && (is_holding || now >= self.heard_at + SYNC_AFTER) {
            effects.push(Effect::CatchUp);
        }
        let asks_all = is_disconnected || self.hold.is_some() || self.standing != Standing::Serving;
        let mut asked = self.peers.awaited();
        if asks_all {
            asked.extend(&self.seen.peers);
        }
        effects.extend(asked.into_iter().map(Effect::AskPeer));
        let skipped = self.seen.peers.iter().filter(|peer| self.peers.was_skipped(**peer));
        effects.extend(skipped.copied().map(Effect::CatchUpPeer));
        effects
    }
}
