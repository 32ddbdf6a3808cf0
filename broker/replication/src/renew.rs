//! A copy whose log is damaged: it leaves what it is and takes part again as a new member, of a store id of its own,
//! with a snapshot to begin with (promise G1: what the damaged copy once reported durable is counted on by the member
//! that it was, and must not be expected of what it has now). Not before another copy is known to be there.

use std::time::Instant;

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerLife, Member, Offset, StoreId};

use crate::progress::Progress;
use crate::{Effect, Guard, LogFacts, Replica, Role};

/// Whether the log here may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    Sound,
    /// Damaged, and used as far as it can be read: no other copy is known to be there.
    Kept,
    /// Damaged and given up; as soon as no state names this broker as leader the copy becomes that of this store.
    Damaged(StoreId),
    /// A new member, which has nothing until a snapshot is installed.
    Fetched,
}

impl Replica {
    /// Who takes part here: another than at first once a damaged log was given up.
    #[must_use]
    pub fn member(&self) -> Member {
        self.identity.member
    }

    /// Whether the log here is damaged, and not yet replaced: nothing of it may be read, written or taken for an answer.
    #[must_use]
    pub fn awaits_snapshot(&self) -> bool {
        match self.trust {
            Trust::Sound | Trust::Kept => false,
            Trust::Damaged(_) | Trust::Fetched => true,
        }
    }

    /// Whether no other copy is known to be there to go on from. To give its log up would be to lose the queue for a part of it (promises
    /// G1, G10). A leader knows of in-sync members that have said what they hold; everybody else of the leader, from the moment on at which
    /// it has answered: it may be gone for good, and nobody know that yet.
    #[must_use]
    pub fn is_last(&self, now: Instant) -> bool {
        if self.awaits_snapshot() {
            return false;
        }
        match &self.role {
            Role::Stopped { .. } => false,
            Role::Leading(_) => !self.has_heir(now),
            Role::Following(following) => {
                !following.has_agreed() || self.has_departed(following.leader)
            }
            Role::Idle | Role::Standing(_) | Role::Parting(_) => true,
        }
    }

    /// One that lags may be frozen, or its disk dead. But not if it has all that can be streamed to it: that one would never catch up (promise G10).
    fn has_heir(&self, now: Instant) -> bool {
        let Role::Leading(leading) = &self.role else { return false };
        let is_heir = |other: &Progress| {
            other.subscribed
                && other.durable.is_some()
                && (!other.is_gone(now, &self.timing, self.log.end)
                    || !other.dead && other.durable == other.held_up_at)
                && leading.stays_in_sync(other.member)
        };
        self.connected && leading.others.iter().any(is_heir)
    }

    pub(crate) fn stream_is_held_up(&mut self, to: BrokerLife, at: Offset) {
        let Role::Leading(leading) = &mut self.role else { return };
        if let Some(other) = leading.others.iter_mut().find(|other| other.life == Some(to)) {
            other.held_up_at = Some(at);
        }
    }

    /// The log is damaged, and can be used as far as it can be read. Who follows asks the leader once more, and from then on does not say
    /// what it holds: leader and follower that find damage at the same time could else give their logs up for each other's. Either the leader
    /// hears the question first, and has no heir, or it does not lead any more, and says so.
    pub(crate) fn keep_log(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.trust == Trust::Sound {
            self.trust = Trust::Kept;
            self.ask_again(now, effects);
        }
    }

    pub(crate) fn lose_log(
        &mut self,
        now: Instant,
        store: StoreId,
        why: String,
        effects: &mut Vec<Effect>,
    ) {
        self.trust = Trust::Damaged(store);
        self.stop_and_resign(now, why, effects);
        self.renew(now, effects);
    }

    /// What it asked for before it gave its log up was granted since, or a leader that had not heard of that handed over to it: to the
    /// member that it was. It must not lead, and as long as it is named nobody else may.
    pub(crate) fn is_named_for_lost_log(&self, state: &QueueState) -> bool {
        self.trust == Trust::Fetched || self.renewed && !state.isr.contains(&self.identity.member)
    }

    /// Not before the state names somebody else: as long as it names this broker nobody may stand, and one that took part
    /// anew could be asked to lead with nothing.
    pub(crate) fn renew(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Trust::Damaged(store) = self.trust else { return };
        if self.is_named_and_resigns() {
            return self.guards.held(Guard::DamagedWaitsToBeUnnamed);
        }
        self.guards.held(Guard::DamagedBeginsAnew);
        self.trust = Trust::Fetched;
        self.renewed = true;
        self.resigns = None;
        self.identity.member.store = store;
        // As after a restart: what the old member promised is kept by waiting.
        self.identity.started = now;
        self.log = LogFacts::default();
        self.heard_committed = self.log.high_watermark;
        self.verified = false;
        self.early.clear();
        self.reread_after = None;
        self.role = Role::Idle;
        effects.push(Effect::Renewed);
        if self.life.is_some() {
            self.doubt(now, effects);
        }
    }
}
