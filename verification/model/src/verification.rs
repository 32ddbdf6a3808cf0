//! Log verification: the rules that keep one damaged disk from erasing the other replicas (G1).
//!
//! A restarted replica is unverified until it has caught up with a leader, or has committed an
//! epoch start of its own. If it wins an election before that, it is a *provisional* leader: it
//! answers nobody until an ISR member whose log does not outrank its own *vouches* for it. At most
//! one of the two is damaged, so the leader then holds every confirmed record.
//!
//! A *sole survivor* leads without a voucher, and the state records its rank. A replica that returns
//! with more makes it resign, or is answered only after the queue is marked as tainted.
//!
//! The broker also compares positions before it campaigns, and treats a follower that lost data as
//! failed. Safety depends on neither: here any member may campaign, and a leader may suspect any
//! follower. These rules apply only where the bounds say so. The other searches cover a cluster
//! whose feature level does not enable them yet.

use crate::log::{Log, Rank};
use crate::protocol::{Protocol, Step};
use crate::world::{Id, LeaseGrants, Role, State, Survivor, Trust, World};

// ---- Becoming verified --------------------------------------------------------------------------

impl Protocol {
    pub(crate) fn verifies_logs(&self) -> bool {
        self.bounds.verification && !self.rules.trust_restarted_log
    }

    pub(crate) fn rank(&self, world: &World, id: Id) -> Rank {
        let broker = &world.brokers[id];
        self.rank_of(broker.log, broker.high_watermark)
    }

    fn rank_of(&self, log: Log, high_watermark: u8) -> Rank {
        if self.rules.rank_every_epoch_start {
            log.rank(log.len())
        } else if self.rules.rank_no_epoch_start {
            log.rank(0)
        } else {
            log.rank(high_watermark)
        }
    }

    /// Verifies a reconciled follower that holds the epoch start and the leader's high watermark.
    pub(crate) fn verify_follower(&self, world: &mut World, follower: Id, leader: Id) {
        let Role::Leads { start } = world.brokers[leader].role else { return };
        let end = world.brokers[follower].log.len();
        let has_start = end > start || self.rules.verify_before_epoch_start;
        let has_committed =
            end >= world.brokers[leader].high_watermark || self.rules.verify_below_high_watermark;
        if has_start && has_committed {
            world.brokers[follower].trust = Trust::Verified;
        }
    }

    /// Verifies a leader that has committed its epoch start. A voucher counts for one epoch only.
    pub(crate) fn verify_leaders(&self, world: &mut World) {
        for broker in &mut world.brokers {
            if broker.serves().is_some() {
                broker.trust = Trust::Verified;
            } else if broker.trust == Trust::Vouched && !matches!(broker.role, Role::Leads { .. }) {
                broker.trust = Trust::Unverified;
            }
        }
    }
}

// ---- Elections ----------------------------------------------------------------------------------

impl Protocol {
    /// The order in which members campaign, highest first.
    pub(crate) fn position(&self, world: &World, id: Id) -> (Rank, u8, u8) {
        let log = world.brokers[id].log;
        let rank = if self.verifies_logs() { self.rank(world, id) } else { Rank::default() };
        (rank, log.last_epoch(), log.len())
    }

    /// The comparison before a campaign. Only the mutant without vouchers applies it, to show that
    /// it is not enough, even with current positions.
    pub(crate) fn passes_comparison(&self, world: &World, id: Id) -> bool {
        let broker = &world.brokers[id];
        let is_not_ahead = |(other, _): (Id, u8)| {
            other != id && self.position(world, other) <= self.position(world, id)
        };
        !self.rules.lead_without_voucher
            || broker.trust == Trust::Verified
            || broker.seen.isr.members().any(is_not_ahead)
    }

    /// Amends an election proposal. An unverified candidate keeps the whole ISR, and is a sole
    /// survivor if it has `stopped_waiting` or no other member has its disk.
    pub(crate) fn amend_election(
        &self,
        world: &World,
        id: Id,
        mut proposal: State,
        stopped_waiting: bool,
    ) -> State {
        let broker = &world.brokers[id];
        if broker.trust == Trust::Verified {
            return proposal;
        }
        if !self.rules.shrink_in_unverified_election {
            proposal.isr = broker.seen.isr;
        }
        let is_lost = |(other, store): (Id, u8)| world.brokers[other].store != store;
        let is_alone = broker.seen.isr.without(id).members().all(is_lost);
        if stopped_waiting || (is_alone && !self.rules.wait_for_lost_disks) {
            let survivor = Survivor { epoch: proposal.epoch, rank: broker.log.rank(0) };
            proposal.survivors = [Some(survivor), proposal.survivors[0]];
        }
        proposal
    }

    /// `replace-after` has passed, or the operator has spoken. That waives G1 if the survivor is the
    /// damaged replica.
    pub(crate) fn campaign_alone(&self, world: &mut World, id: Id) {
        world.spent.survivors += 1;
        world.past.waived |= world.brokers[id].faulty;
        self.campaign(world, id, true);
    }

    /// With `min_isr` 1, a leader whose log is known to be whole may leave itself as the only
    /// member. G1 then cannot survive damage to its disk.
    pub(crate) fn waive_for_only_member(&self, world: &mut World, id: Id, proposal: State) {
        let is_whole = world.brokers[id].trust != Trust::Unverified;
        world.past.waived |= self.bounds.verification && is_whole && proposal.isr.len() == 1;
    }
}

// ---- Provisional leaders ------------------------------------------------------------------------

impl Protocol {
    /// Whether the broker leads without a voucher, and is no sole survivor.
    pub(crate) fn is_provisional(&self, world: &World, id: Id) -> bool {
        let broker = &world.brokers[id];
        let is_survivor = broker.seen.survivors[0].is_some_and(|it| it.epoch == broker.seen.epoch);
        broker.trust == Trust::Unverified
            && matches!(broker.role, Role::Leads { .. })
            && !is_survivor
            && !self.rules.lead_without_voucher
    }

    /// The leader that `follower` has subscribed to, if that has not answered yet.
    fn subscribed_to(&self, world: &World, follower: Id) -> Option<Id> {
        let waits = world.brokers[follower].role == Role::Follows { agreed: false };
        self.leader_of(world, follower).filter(|_| waits)
    }

    /// Whether the follower's rank is above the one that an unverified leader inherited.
    fn outranks(&self, world: &World, follower: Id, leader: Id) -> bool {
        let broker = &world.brokers[leader];
        let Role::Leads { start } = broker.role else { return false };
        let inherited = self.rank_of(broker.log.prefix(start), broker.high_watermark);
        broker.trust != Trust::Verified && self.rank(world, follower) > inherited
    }

    /// The provisional leader that `follower` can vouch for.
    fn may_vouch(&self, world: &World, follower: Id) -> Option<Id> {
        let leader = self.subscribed_to(world, follower)?;
        let in_sync = world.brokers[leader].seen.isr.has(follower, world.brokers[follower].store);
        let vouches = self.is_provisional(world, leader)
            && (in_sync || self.rules.vouch_from_outside_isr)
            && !self.outranks(world, follower, leader);
        vouches.then_some(leader)
    }

    pub(crate) fn vouch(&self, world: &mut World, follower: Id) {
        if let Some(leader) = self.may_vouch(world, follower) {
            world.brokers[leader].trust = Trust::Vouched;
        }
    }

    /// Whether `follower` stays in the ISR and outranks its leader or a sole survivor, so that the
    /// leader resigns.
    fn displaces(&self, world: &World, follower: Id, leader: Id) -> bool {
        let (broker, store) = (&world.brokers[leader], world.brokers[follower].store);
        let stays = broker.seen.isr.has(follower, store)
            && broker.pending.is_none_or(|cas| cas.proposal.isr.has(follower, store));
        let can_take_over =
            broker.serves().is_none() && self.holds_lost_records(world, follower, leader);
        let has_more = self.outranks(world, follower, leader) || can_take_over;
        stays && has_more && !self.rules.lead_without_voucher
    }

    /// The successor of a leader that resigned delivers at once, so this waits for older leases.
    fn may_step_down(&self, world: &World, leader: Id) -> bool {
        let waited = world.brokers[leader].waits == LeaseGrants::default()
            || !self.bounds.deliveries
            || self.rules.pass_on_at_once;
        waited && self.may_ask(world, leader) && !self.rules.never_step_down
    }
}

// ---- Replicas that hold more than their leader --------------------------------------------------

impl Protocol {
    pub(crate) fn may_answer_subscription(&self, world: &World, follower: Id, leader: Id) -> bool {
        if !self.verifies_logs() {
            return true;
        }
        let awaits_taint =
            self.holds_lost_records(world, follower, leader) && !world.brokers[leader].seen.tainted;
        // A leader with a voucher need not resign, and does not for a member that cannot lead.
        let must_resign = self.displaces(world, follower, leader)
            && world.brokers[leader].trust != Trust::Vouched;
        !self.is_provisional(world, leader) && !must_resign && !awaits_taint
    }

    /// Whether the follower would truncate records that a sole survivor lacked.
    fn holds_lost_records(&self, world: &World, follower: Id, leader: Id) -> bool {
        let (log, leader) = (world.brokers[follower].log, &world.brokers[leader]);
        let rank = log.rank(0);
        let lacked = |survivor: &Survivor| rank > survivor.rank && rank.epoch < survivor.epoch;
        rank.end > log.shared_with(leader.log)
            && leader.seen.survivors.iter().flatten().any(lacked)
            && !self.rules.truncate_for_sole_survivor
    }

    /// Sets the log aside and starts over as a new member, if reconciliation would remove records
    /// that a sole survivor lacked, or committed records that are all epoch starts.
    pub(crate) fn rebuild_if_superseded(&self, world: &mut World, follower: Id, leader: Id) {
        if !self.verifies_logs() {
            return;
        }
        let broker = &world.brokers[follower];
        let shared = broker.log.shared_with(world.brokers[leader].log);
        let committed = broker.log.prefix(broker.high_watermark);
        let loses_only_starts = shared < committed.len() && committed.rank(0).end <= shared;
        if loses_only_starts || self.holds_lost_records(world, follower, leader) {
            let broker = &mut world.brokers[follower];
            (broker.disk, broker.log, broker.high_watermark) = (Log::default(), Log::default(), 0);
            broker.before_truncation = Log::default();
            broker.store += 1;
            // The new member has acknowledged nothing.
            broker.trust = Trust::Verified;
        }
    }
}

// ---- Enabling steps -----------------------------------------------------------------------------

impl Protocol {
    /// The leader's reaction to a subscription that it cannot answer yet.
    pub(crate) fn reaction_to(&self, world: &World, follower: Id) -> Option<Step> {
        let leader = self.subscribed_to(world, follower).filter(|_| self.verifies_logs())?;
        if self.may_vouch(world, follower).is_some() {
            return Some(Step::Vouch { follower });
        }
        if self.displaces(world, follower, leader) {
            return self.may_step_down(world, leader).then_some(Step::StepDown { leader });
        }
        let taints = self.holds_lost_records(world, follower, leader)
            && !self.is_provisional(world, leader)
            && !world.brokers[leader].seen.tainted
            && self.may_ask(world, leader);
        taints.then_some(Step::Taint { leader })
    }

    /// The resignation of a provisional leader that nobody has vouched for in time.
    pub(crate) fn voucher_timeout(&self, world: &World, leader: Id) -> Option<Step> {
        let resigns = self.is_provisional(world, leader) && self.may_step_down(world, leader);
        resigns.then_some(Step::StepDown { leader })
    }

    pub(crate) fn enabled_for_verification(&self, world: &World, id: Id, steps: &mut Vec<Step>) {
        steps.extend(self.reaction_to(world, id));
        steps.extend(self.voucher_timeout(world, id));
        let broker = &world.brokers[id];
        if let Some(leader) = self.agreed_leader_of(world, id)
            && broker.high_watermark < world.brokers[leader].high_watermark.min(broker.log.len())
        {
            steps.push(Step::Learn { follower: id });
        }
        if broker.trust == Trust::Unverified
            && world.spent.survivors < self.bounds.survivors
            && broker.seen.epoch < self.bounds.epochs
            && self.may_campaign(world, id)
        {
            steps.push(Step::CampaignAlone { candidate: id });
        }
    }
}
