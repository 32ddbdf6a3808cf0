//! The protocol of broker/core/replication as a state machine: [`Protocol::enabled`] lists
//! the possible steps, and [`Protocol::apply`] executes one. Its sections are
//! confirming, following, ISR changes, elections, leading, delivering, deleting and faults.
//!
//! The only nondeterminism is *when* a step happens, if ever. A frozen broker or an unavailable
//! coordinator takes no steps for a while. A lost message is a step that never happens, and there
//! is no order between links. The crate documentation lists what the abstraction may hide.

use crate::log::{Log, Record, RecordKind};
use crate::rules::{Bounds, Rules};
use crate::world::{
    BROKERS, Cas, Id, Incarnation, Isr, LeaseGrants, Report, Role, State, Trust, World,
};

/// A step of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A leader appends the next message.
    Publish {
        leader: Id,
    },
    /// A leader refuses its last message as not done.
    Refuse {
        leader: Id,
    },
    /// A broker syncs its log. A follower also reports the new durable end.
    Sync {
        broker: Id,
    },
    /// A sync fails and is retried.
    SyncAgain {
        broker: Id,
    },
    /// A leader counts the reports and confirms.
    Confirm {
        leader: Id,
    },
    /// A follower asks where the logs diverge, and truncates its own.
    Agree {
        follower: Id,
    },
    /// A follower appends what its leader has.
    Fetch {
        follower: Id,
    },
    /// A leader proposes an ISR change.
    Change {
        leader: Id,
        isr: Isr,
    },
    /// A member stops answering the old epoch and proposes itself as leader.
    Campaign {
        candidate: Id,
    },
    /// The coordinator applies a request.
    Decide {
        asked_by: Id,
    },
    /// A broker learns the coordinator's state, from a synced read or the response to its request.
    Read {
        broker: Id,
    },
    /// The coordinator sends a broker a state that will arrive late.
    SendDelayed {
        to: Id,
    },
    /// The delayed state arrives.
    ReceiveDelayed {
        broker: Id,
    },
    /// A follower grants its leader a lease: for a while, it will not deliver as a successor.
    Grant {
        from: Id,
    },
    /// A lease grant expires.
    GrantExpires {
        from: Id,
        to: Id,
    },
    /// A leader appends the settle of a message that it has delivered.
    Settle {
        leader: Id,
        message: u8,
    },
    /// A leader names a fully caught-up follower as its successor.
    HandOver {
        leader: Id,
        to: Id,
    },
    /// A leader stops and proposes a state without a leader.
    Resign {
        leader: Id,
    },
    /// A leader stops and proposes to replace the queue with a tombstone.
    Delete {
        asked_by: Id,
    },
    /// A broker that has read the tombstone drops its replica.
    Drop {
        broker: Id,
    },
    /// A broker's store is removed from the tombstone.
    AckTombstone {
        broker: Id,
    },
    /// A broker reads from a lagging server and does not find the queue.
    NotFound {
        broker: Id,
    },
    /// A process dies. A power loss also destroys its unsynced data.
    Crash {
        broker: Id,
        power: bool,
    },
    Restart {
        broker: Id,
    },
    /// The disk of a broker that is down is replaced by an empty one.
    Wipe {
        broker: Id,
    },
    /// The session of a running broker expires.
    Expire {
        broker: Id,
    },
    /// The broker notices the expiry and starts a new incarnation.
    NewIncarnation {
        broker: Id,
    },
    /// All brokers lose power.
    Blackout,
    /// A broker restarts with this log and high watermark in place of those that it had synced.
    Damage {
        broker: Id,
        log: Log,
        high_watermark: u8,
    },
    /// A follower learns its leader's high watermark without new records.
    Learn {
        follower: Id,
    },
    /// A follower's subscription shows a provisional leader that its log is whole.
    Vouch {
        follower: Id,
    },
    /// An unverified leader resigns.
    StepDown {
        leader: Id,
    },
    /// An unverified member stops waiting for the others, and campaigns as a sole survivor.
    CampaignAlone {
        candidate: Id,
    },
    /// A leader proposes to mark the queue as tainted.
    Taint {
        leader: Id,
    },
}

/// The rules and the bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct Protocol {
    pub rules: Rules,
    pub bounds: Bounds,
}

// ---- Who follows whom ---------------------------------------------------------------------------

impl Protocol {
    /// The leader that a broker follows, if it still leads in the epoch and incarnation that the
    /// follower has read.
    pub(crate) fn leader_of(&self, world: &World, follower: Id) -> Option<Id> {
        let broker = &world.brokers[follower];
        let follows = match broker.role {
            Role::Follows { .. } => true,
            // The rule: a candidate answers nobody in the old epoch.
            Role::Candidate { .. } => self.rules.answer_old_epoch_after_standing,
            _ => false,
        };
        let incarnation = broker.seen.leader.filter(|_| follows)?;
        let leader = Id::from(incarnation.broker);
        let other = &world.brokers[leader];
        let leads = matches!(other.role, Role::Leads { .. })
            && other.incarnation == incarnation.number
            && other.seen.epoch == broker.seen.epoch;
        leads.then_some(leader)
    }

    /// Like `leader_of`, but only after log reconciliation.
    pub(crate) fn agreed_leader_of(&self, world: &World, follower: Id) -> Option<Id> {
        match world.brokers[follower].role {
            Role::Follows { agreed: true } | Role::Candidate { agreed: true, .. } => {
                self.leader_of(world, follower)
            }
            _ => None,
        }
    }

    /// A follower reports its durable end and learns the leader's high watermark.
    fn report(&self, world: &mut World, follower: Id, durable: u8) {
        let Some(leader) = self.agreed_leader_of(world, follower) else { return };
        let store = world.brokers[follower].store;
        let report = &mut world.brokers[leader].reports[follower];
        let kept = report.filter(|_| self.rules.keep_old_report).map_or(0, |old| old.durable);
        *report = Some(Report { store, durable: durable.max(kept) });
        self.learn_high_watermark(world, follower, leader);
    }

    fn learn_high_watermark(&self, world: &mut World, follower: Id, leader: Id) {
        let committed = world.brokers[leader].high_watermark;
        let broker = &mut world.brokers[follower];
        broker.high_watermark = broker.high_watermark.max(committed.min(broker.log.len()));
        self.verify_follower(world, follower, leader);
    }
}

// ---- Confirming ---------------------------------------------------------------------------------

impl Protocol {
    /// The offset up to which a leader may confirm: what every member of the maximal ISR has
    /// reported durable in this epoch. Both the current and any proposed ISR need `min_isr`
    /// members.
    pub(crate) fn may_confirm(&self, world: &World, leader: Id) -> Option<u8> {
        let broker = &world.brokers[leader];
        if !matches!(broker.role, Role::Leads { .. }) || broker.leaves() {
            return None;
        }
        let committed = broker.seen.isr;
        let pending = broker.pending.map(|cas| cas.proposal.isr);
        if committed.len().min(pending.map_or(u8::MAX, Isr::len)) < self.bounds.min_isr {
            return None;
        }
        let counted = pending.filter(|_| !self.rules.expand_before_counted);
        let members = committed.members().chain(counted.into_iter().flat_map(Isr::members));
        // The lowest and second-lowest durable ends.
        let (mut end, mut next) = (u8::MAX, u8::MAX);
        for (member, store) in members.filter(|(member, _)| *member != leader) {
            let report = broker.reports[member].filter(|report| report.store == store);
            let durable = report.map_or(0, |report| report.durable);
            next = next.min(durable.max(end));
            end = end.min(durable);
        }
        let end = if self.rules.confirm_without_one_isr_member { next } else { end };
        let end = end.min(broker.durable());
        (end > broker.high_watermark).then_some(end)
    }

    fn confirm(&self, world: &mut World, leader: Id) {
        let Some(end) = self.may_confirm(world, leader) else { return };
        let broker = &mut world.brokers[leader];
        broker.high_watermark = end;
        let (mut log, past) = (broker.log.prefix(end), &mut world.past);
        if self.bounds.verification {
            // After damage, a leader may replace a committed epoch start that nothing follows.
            log = log.without_final_starts();
            past.committed = past.confirmed();
        }
        if log.starts_with(past.committed) {
            past.committed = log;
        } else if !past.committed.starts_with(log) {
            past.broken.reordered = true;
        }
        for record in log.records() {
            let RecordKind::Message(number) = record.what else { continue };
            // A later leader may confirm the message. G2 restricts only the leader that appended
            // it.
            let own = record.epoch == broker.seen.epoch;
            past.broken.confirmed_after_deposition |= own && past.late & (1 << number) != 0;
            past.broken.confirmed_after_delete |= past.orphaned & (1 << number) != 0;
            past.broken.confirmed_refused |= past.refused & (1 << number) != 0;
        }
    }

    fn publish(&self, world: &mut World, leader: Id) {
        world.spent.messages += 1;
        let (number, broker) = (world.spent.messages, &mut world.brokers[leader]);
        broker.log.push(Record { epoch: broker.seen.epoch, what: RecordKind::Message(number) });
        if world.state.epoch > broker.seen.epoch {
            world.past.late |= 1 << number;
        }
        if world.state.deleted.is_some() {
            world.past.orphaned |= 1 << number;
        }
    }

    fn refuse(&self, world: &mut World, leader: Id) {
        if let Some(RecordKind::Message(number)) = self.refusable(world, leader) {
            world.past.refused |= 1 << number;
        }
    }

    /// The rule: an appended message is never refused.
    fn refusable(&self, world: &World, leader: Id) -> Option<RecordKind> {
        let broker = &world.brokers[leader];
        let last = broker.log.get(broker.log.len().checked_sub(1)?)?;
        let uncommitted = broker.log.len() > broker.high_watermark && broker.serves().is_some();
        (self.rules.refuse_after_append && uncommitted && last.epoch == broker.seen.epoch)
            .then_some(last.what)
    }
}

// ---- Following ----------------------------------------------------------------------------------

impl Protocol {
    pub(crate) fn may_agree(&self, world: &World, follower: Id) -> bool {
        if !matches!(world.brokers[follower].role, Role::Follows { agreed: false }) {
            return false;
        }
        let Some(leader) = self.leader_of(world, follower) else { return false };
        if !self.may_answer_subscription(world, follower, leader) {
            return false;
        }
        let leader = &world.brokers[leader];
        let Role::Leads { start } = leader.role else { return false };
        // The start of an epoch is synced before any follower is answered.
        leader.durable() > start || self.rules.answer_before_start_synced
    }

    /// Log reconciliation. The follower sends its last epoch, and the leader returns its largest
    /// epoch not above that one, with its end. The follower truncates and asks again.
    fn agree(&self, world: &mut World, follower: Id) {
        let Some(leader) = self.leader_of(world, follower) else { return };
        let theirs = world.brokers[leader].log;
        let confirmed = world.past.confirmed();
        let held = confirmed.prefix(world.brokers[follower].log.shared_with(confirmed));
        self.rebuild_if_superseded(world, follower, leader);
        let broker = &mut world.brokers[follower];
        let before = broker.log;
        if self.rules.truncate_to_high_watermark {
            broker.log = broker.log.prefix(broker.high_watermark);
        }
        loop {
            let mine = broker.log;
            let answer = theirs.end_of(mine.last_epoch());
            let keep = match answer {
                None => 0,
                Some((epoch, end)) => match mine.end_of(epoch) {
                    Some((shared, my_end)) if shared == epoch => my_end.min(end),
                    Some((_, my_end)) => my_end,
                    None => 0,
                },
            };
            if keep < broker.high_watermark && !self.rules.truncate_to_high_watermark {
                // This cannot happen under the correct rules. The replica halts with its log
                // unchanged.
                world.past.broken.truncated_committed = true;
                broker.role = Role::Halted;
                return;
            }
            broker.log = mine.prefix(keep);
            if keep == mine.len() {
                break;
            }
        }
        broker.role = Role::Follows { agreed: true };
        let durable = broker.durable();
        // A leader that has the dropped records streams them again.
        let is_lost = !theirs.starts_with(held.without_final_starts());
        world.past.broken.lost_silently |=
            self.bounds.verification && is_lost && !world.state.tainted;
        self.remember_truncation(world, follower, before);
        self.report(world, follower, durable);
    }

    pub(crate) fn may_fetch(&self, world: &World, follower: Id) -> bool {
        let leader = self.agreed_leader_of(world, follower);
        leader.is_some_and(|leader| {
            world.brokers[follower].log.len() < world.brokers[leader].log.len()
        })
    }

    /// Appends the leader's entire log, because a leader streams before its own sync.
    fn fetch(&self, world: &mut World, follower: Id) {
        let Some(leader) = self.agreed_leader_of(world, follower) else { return };
        let theirs = world.brokers[leader].log;
        let broker = &mut world.brokers[follower];
        for at in broker.log.len()..theirs.len() {
            if let Some(record) = theirs.get(at) {
                broker.log.push(record);
            }
        }
        self.learn_high_watermark(world, follower, leader);
        if self.rules.ack_before_sync {
            let end = world.brokers[follower].log.len();
            self.report(world, follower, end);
        }
        if self.bounds.coarse {
            self.sync(world, follower);
        }
    }

    /// Only leaders and reconciled followers sync. For other brokers a sync matters only at a
    /// crash, and a sync just before a crash equals a crash without loss.
    pub(crate) fn may_sync(&self, world: &World, broker: Id) -> bool {
        let syncs = &world.brokers[broker];
        let leads = matches!(syncs.role, Role::Leads { .. });
        let drops = syncs.seen.deleted.is_some() && syncs.is_up();
        syncs.disk != syncs.log
            && (leads || drops || self.agreed_leader_of(world, broker).is_some())
    }

    fn sync(&self, world: &mut World, broker: Id) {
        world.brokers[broker].disk = world.brokers[broker].log;
        let end = world.brokers[broker].log.len();
        self.report(world, broker, end);
    }
}

// ---- The in-sync set ----------------------------------------------------------------------------

impl Protocol {
    /// Requests with an old version are left out. They are always refused, and until then they only
    /// keep the sender from confirming, following or asking again, as slowness would.
    pub(crate) fn may_ask(&self, world: &World, broker: Id) -> bool {
        let asks = &world.brokers[broker];
        asks.is_up()
            && asks.seen.version == world.state.version
            && asks.metadata_synced
            && !asks.expired
            && asks.pending.is_none()
            && world.in_flight[broker].is_none()
            && asks.seen.deleted.is_none()
    }

    /// The ISRs that a leader may propose. It may suspect any member, because failure detection can
    /// be wrong.
    pub(crate) fn changes(&self, world: &World, leader: Id, mut ask: impl FnMut(Isr)) {
        let broker = &world.brokers[leader];
        let Role::Leads { start } = broker.role else { return };
        if !self.may_ask(world, leader) || broker.durable() <= start {
            return;
        }
        if self.is_provisional(world, leader) && !self.rules.change_isr_without_voucher {
            return;
        }
        let isr = broker.seen.isr;
        let may_shrink = isr.len() > self.bounds.min_isr;
        for (gone, _) in isr.members().filter(|(member, _)| *member != leader) {
            if may_shrink || self.rules.shrink_below_min_isr {
                ask(isr.without(gone));
            }
        }
        for (other, report) in broker.reports.iter().enumerate() {
            let Some(report) = report.filter(|report| !isr.has(other, report.store)) else {
                continue;
            };
            // To join, a replica must be durable in this epoch up to the high watermark and past
            // the epoch start.
            let past_start = report.durable > start || self.rules.expand_before_epoch_start;
            if report.durable < broker.high_watermark || !past_start {
                continue;
            }
            if isr.0[other].is_none() {
                ask(isr.with(other, report.store));
            }
            // If the ISR cannot shrink, the replica replaces a member in a single change.
            for (gone, _) in isr.members().filter(|(member, _)| *member != leader) {
                let in_place = gone == other || isr.0[other].is_none();
                if !may_shrink && in_place && !self.rules.never_swap {
                    ask(isr.without(gone).with(other, report.store));
                }
            }
        }
    }

    fn ask(&self, world: &mut World, broker: Id, proposal: State) {
        self.waive_for_only_member(world, broker, proposal);
        let cas = Cas { version: world.brokers[broker].seen.version, proposal };
        world.brokers[broker].pending = Some(cas);
        world.in_flight[broker] = Some(cas);
    }
}

// ---- Elections ----------------------------------------------------------------------------------

impl Protocol {
    /// An ISR member may campaign at any time. The model requires no evidence that the leader is
    /// gone, which covers wrong evidence. It also omits the preference for the longest log, which
    /// saves elections but is not needed for safety.
    pub(crate) fn may_campaign(&self, world: &World, candidate: Id) -> bool {
        let broker = &world.brokers[candidate];
        let in_sync = broker.seen.isr.has(candidate, broker.store) || self.rules.stand_outside_isr;
        let leads = broker.seen.leader
            == Some(Incarnation { broker: candidate as u8, number: broker.incarnation });
        self.may_ask(world, candidate)
            && in_sync
            && !leads
            && self.passes_comparison(world, candidate)
            && matches!(broker.role, Role::Idle | Role::Follows { .. })
    }

    pub(crate) fn campaign(&self, world: &mut World, candidate: Id, stopped_waiting: bool) {
        let granted = world.grants;
        let broker = &mut world.brokers[candidate];
        let seen = broker.seen;
        // The candidate stops answering the old epoch before it proposes itself.
        let agreed = matches!(broker.role, Role::Follows { agreed: true });
        broker.role = Role::Candidate { before: broker.stopped, agreed };
        if !self.rules.answer_old_epoch_after_standing {
            broker.stopped = broker.stopped.max(seen.epoch);
        }
        // A leader that resigned has stopped delivering. Any other may deliver until the current
        // grants expire.
        if seen.leader.is_some() && !self.rules.deliver_at_once {
            broker.waits = broker.waits.and(granted);
        }
        let dead = seen
            .leader
            .map(|incarnation| Id::from(incarnation.broker))
            .filter(|leader| *leader != candidate);
        let isr = match dead {
            // Keep a dead member if removing it would leave fewer than min_isr.
            Some(dead) if seen.isr.0[dead].is_some() && seen.isr.len() > self.bounds.min_isr => {
                seen.isr.without(dead)
            }
            _ => seen.isr,
        };
        let isr =
            if self.rules.stand_outside_isr { isr.with(candidate, broker.store) } else { isr };
        let leader = Some(Incarnation { broker: candidate as u8, number: broker.incarnation });
        let proposal = State { epoch: seen.epoch + 1, leader, isr, ..seen };
        let proposal = self.amend_election(world, candidate, proposal, stopped_waiting);
        self.ask(world, candidate, proposal);
    }

    fn decide(&self, world: &mut World, asked_by: Id) {
        let Some(cas) = world.in_flight[asked_by].take() else { return };
        if self.rules.write_without_version {
            world.state = State { version: world.state.version + 1, ..cas.proposal };
            return;
        }
        world.state = State { version: cas.version + 1, ..cas.proposal };
        // Other requests with the old version will be refused, at a time that nobody can observe.
        world.in_flight = [None; BROKERS];
    }
}

// ---- Applying metadata, leading -----------------------------------------------------------------

impl Protocol {
    pub(crate) fn may_read(&self, world: &World, broker: Id) -> bool {
        let reads = &world.brokers[broker];
        let undecided = reads.pending.is_some() && self.rules.take_old_read_for_refusal;
        let outdated = world.state.version > reads.seen.version
            || !reads.metadata_synced
            || reads.abandoned.is_some();
        reads.is_up() && !reads.expired && (outdated || undecided)
    }

    fn read(&self, world: &mut World, id: Id, state: State, synced: bool) {
        let broker = &mut world.brokers[id];
        if state.version < broker.seen.version || state.epoch < broker.log.last_epoch() {
            // Never go back to an older state. A stale read is not evidence of a fault.
            return;
        }
        if let Some((epoch, before)) = broker.abandoned.filter(|_| synced) {
            // The request's session has ended, so the request can no longer be applied.
            broker.abandoned = None;
            if state.epoch == epoch && broker.stopped == epoch {
                broker.stopped = before;
            }
        }
        let old = std::mem::replace(&mut broker.seen, state);
        if broker.stopped < state.epoch {
            // The broker never returns to a lower epoch.
            (broker.stopped, broker.abandoned) = (0, None);
        }
        broker.metadata_synced |= synced || self.rules.believe_stale_read;
        if !broker.metadata_synced {
            return;
        }
        let decided = broker.pending.is_none_or(|cas| state.version > cas.version);
        match broker.role {
            Role::Leads { .. }
                if state.epoch == old.epoch
                    && state.leader == old.leader
                    && state.deleted.is_none() =>
            {
                if decided || self.rules.take_old_read_for_refusal {
                    broker.pending = None;
                }
                return;
            }
            Role::Candidate { before, .. } => {
                if !decided && !self.rules.take_old_read_for_refusal {
                    // The request may still be applied, so a read of the old version decides
                    // nothing.
                    return;
                }
                if state.epoch == old.epoch {
                    // The candidate lost, and may answer the old epoch again.
                    broker.stopped = before;
                    broker.role = Role::Idle;
                }
            }
            Role::Follows { .. } if state.epoch == old.epoch && state.leader == old.leader => {
                return;
            }
            Role::Down | Role::Halted | Role::Idle | Role::Leads { .. } | Role::Follows { .. } => {}
        }
        self.take_role(world, id, old.epoch);
    }

    /// Takes the role that the state assigns.
    fn take_role(&self, world: &mut World, id: Id, left: u8) {
        let broker = &mut world.brokers[id];
        let state = broker.seen;
        if matches!(broker.role, Role::Leads { .. }) && left == state.epoch {
            broker.stopped = left;
        }
        (broker.role, broker.pending, broker.reports) = (Role::Idle, None, [None; BROKERS]);
        let me = Incarnation { broker: id as u8, number: broker.incarnation };
        match state.leader.filter(|_| state.deleted.is_none()) {
            // A broker leads an epoch at most once, and never one that it has stopped answering.
            Some(leader) if leader == me => {
                let led = broker.log.last_epoch() == state.epoch;
                let may = broker.may_answer(state.epoch) && state.isr.has(id, broker.store);
                if may && (!led || self.rules.adopt_old_ephemeral) {
                    self.lead(world, id);
                }
            }
            Some(leader) if Id::from(leader.broker) != id && broker.may_answer(state.epoch) => {
                broker.role = Role::Follows { agreed: false };
            }
            Some(_) | None => {}
        }
    }

    fn lead(&self, world: &mut World, id: Id) {
        let broker = &mut world.brokers[id];
        let epoch = broker.seen.epoch;
        let known = broker.log.records().position(|record| record.epoch == epoch);
        // Only a mutant finds the epoch in its log, because an epoch is never resumed.
        let start = known.map_or(broker.log.len(), |at| at as u8);
        if known.is_none() {
            broker.log.push(Record { epoch, what: RecordKind::EpochStart });
        }
        broker.role = Role::Leads { start };
        broker.reports = [None; BROKERS];
        let leads = id as u8 + 1;
        let led_by = &mut world.past.leaders[usize::from(epoch)];
        world.past.broken.two_leaders |= *led_by != 0 && *led_by != leads;
        *led_by = leads;
    }
}

// ---- Delivering, settling, handing over ---------------------------------------------------------

impl Protocol {
    /// Whether a leader may deliver: it serves, earlier leases have expired, and every other member
    /// of the maximal ISR has granted it a lease.
    #[must_use]
    pub fn may_deliver(&self, world: &World, leader: Id) -> bool {
        let broker = &world.brokers[leader];
        let leaves = broker.leaves() && !self.rules.deliver_while_leaving;
        if broker.serves().is_none() || leaves || broker.waits != LeaseGrants::default() {
            return false;
        }
        let pending = broker.pending.iter().flat_map(|cas| cas.proposal.isr.members());
        let mut others =
            broker.seen.isr.members().chain(pending).filter(|(member, _)| *member != leader);
        self.rules.deliver_without_lease
            || others.all(|(member, store)| {
                let subscribed = broker.reports[member].is_some_and(|report| report.store == store);
                subscribed && world.grants.has(LeaseGrants::one(member, leader))
            })
    }

    /// The prefix of its log from which a leader delivers.
    #[must_use]
    pub fn delivers_from(&self, world: &World, leader: Id) -> Log {
        let broker = &world.brokers[leader];
        if self.rules.deliver_before_commit {
            broker.log
        } else {
            broker.log.prefix(broker.high_watermark)
        }
    }

    /// Only a follower grants a lease. A candidate has stopped following.
    fn may_grant(&self, world: &World, follower: Id) -> Option<LeaseGrants> {
        let leader = self.agreed_leader_of(world, follower)?;
        let grant = LeaseGrants::one(follower, leader);
        let waited_for = world.brokers.iter().any(|broker| broker.waits.0 & grant.0 != 0);
        (!world.grants.has(grant) || waited_for).then_some(grant)
    }

    /// Grants or renews a lease. Brokers that were already waiting need not wait for the renewal.
    fn grant(&self, world: &mut World, follower: Id) {
        let Some(grant) = self.may_grant(world, follower) else { return };
        self.expire_grant(world, grant);
        world.grants = world.grants.and(grant);
    }

    fn expire_grant(&self, world: &mut World, grant: LeaseGrants) {
        world.grants = world.grants.but(grant);
        for broker in &mut world.brokers {
            broker.waits = broker.waits.but(grant);
        }
    }

    fn settle(&self, world: &mut World, leader: Id, message: u8) {
        world.spent.settles += 1;
        let broker = &mut world.brokers[leader];
        broker.log.push(Record { epoch: broker.seen.epoch, what: RecordKind::Settle(message) });
    }

    /// After an orderly exit, the successor delivers at once. So the departing leader must have
    /// waited for earlier leases to expire.
    fn may_leave(&self, world: &World, leader: Id) -> bool {
        let broker = &world.brokers[leader];
        let waited = broker.waits == LeaseGrants::default() || self.rules.pass_on_at_once;
        waited && broker.serves().is_some() && self.may_ask(world, leader)
    }

    fn may_hand_over(&self, world: &World, leader: Id, to: Id) -> bool {
        let broker = &world.brokers[leader];
        let end = broker.log.len();
        let has_all = broker.reports[to]
            .is_some_and(|report| report.durable == end && broker.seen.isr.has(to, report.store));
        let follows = self.agreed_leader_of(world, to) == Some(leader);
        self.may_leave(world, leader) && broker.high_watermark == end && has_all && follows
    }

    fn hand_over(&self, world: &mut World, leader: Id, to: Id) {
        // The successor holds the whole log. The broker draws that conclusion later, once named.
        world.brokers[to].trust = Trust::Verified;
        let number = world.brokers[to].incarnation;
        let seen = world.brokers[leader].seen;
        let named = Some(Incarnation { broker: to as u8, number });
        self.ask(world, leader, State { epoch: seen.epoch + 1, leader: named, ..seen });
    }

    /// The leader stops leading before it announces the resignation.
    fn resign(&self, world: &mut World, leader: Id) {
        let seen = world.brokers[leader].seen;
        self.ask(world, leader, State { leader: None, ..seen });
        let broker = &mut world.brokers[leader];
        (broker.role, broker.pending, broker.reports) = (Role::Idle, None, [None; BROKERS]);
        broker.stopped = broker.stopped.max(seen.epoch);
    }
}

// ---- Deleting -----------------------------------------------------------------------------------

impl Protocol {
    fn may_delete(&self, world: &World, asked_by: Id) -> bool {
        let serves = world.brokers[asked_by].serves().is_some();
        self.may_ask(world, asked_by) && (serves || self.rules.delete_without_stopping)
    }

    fn delete(&self, world: &mut World, asked_by: Id) {
        let seen = world.brokers[asked_by].seen;
        self.ask(world, asked_by, State { deleted: Some(0b111), ..seen });
        if self.rules.delete_without_stopping {
            world.brokers[asked_by].pending = None;
        }
    }

    fn may_drop(&self, world: &World, broker: Id) -> bool {
        let drops = &world.brokers[broker];
        // Only a tombstone justifies dropping a replica, never "not found".
        drops.is_up()
            && drops.metadata_synced
            && drops.seen.deleted.is_some()
            && !drops.log.is_empty()
    }

    fn drop_replica(&self, world: &mut World, broker: Id) {
        let drops = &mut world.brokers[broker];
        (drops.log, drops.high_watermark, drops.role) = (Log::default(), 0, Role::Idle);
    }

    fn may_ack_tombstone(&self, world: &World, id: Id) -> bool {
        let broker = &world.brokers[id];
        let listed = world.state.deleted.is_some_and(|listed| listed & (1 << id) != 0);
        let dropped = broker.is_up()
            && broker.seen.deleted.is_some()
            && broker.log.is_empty()
            && broker.disk.is_empty();
        let absent = broker.role == Role::Down && self.rules.strike_off_the_absent;
        listed && (dropped || absent)
    }
}

// ---- Faults -------------------------------------------------------------------------------------

impl Protocol {
    pub(crate) fn crash(&self, world: &mut World, id: Id, power: bool) {
        let broker = &mut world.brokers[id];
        if self.verifies_logs() {
            broker.trust = Trust::Unverified;
        }
        if power {
            // The high watermark is persisted in order with the log's records, so never ahead of a
            // truncation.
            if !self.rules.keep_high_watermark_apart {
                broker.high_watermark = broker.high_watermark.min(broker.durable());
            }
            broker.log = broker.disk;
        } else {
            // The page cache survives, and the next start verifies and syncs it.
            broker.disk = broker.log;
        }
        broker.high_watermark = broker.high_watermark.min(broker.log.len());
        (broker.role, broker.pending, broker.abandoned) = (Role::Down, None, None);
        (broker.metadata_synced, broker.expired, broker.stopped) = (false, false, 0);
        broker.reports = [None; BROKERS];
        broker.waits = LeaseGrants::default();
        if !self.rules.adopt_old_ephemeral {
            broker.seen = State::default();
        }
        for other in (0..BROKERS).filter(|other| *other != id) {
            self.expire_grant(world, LeaseGrants::one(other, id));
            let broker = &mut world.brokers[other];
            let followed =
                broker.seen.leader.is_some_and(|incarnation| Id::from(incarnation.broker) == id);
            if followed && broker.role == (Role::Follows { agreed: true }) {
                broker.role = Role::Follows { agreed: false };
            }
        }
    }

    /// Restarts a broker after its previous session, and any request in it, has ended. The broker
    /// does nothing until it has made a synced read.
    pub(crate) fn restart(&self, world: &mut World, id: Id) {
        let granted = world.grants;
        let broker = &mut world.brokers[id];
        broker.role = Role::Idle;
        // The broker has forgotten its lease grants, so it waits for all current ones.
        broker.waits = granted;
        if self.rules.adopt_old_ephemeral {
            return;
        }
        broker.incarnation += 1;
        world.in_flight[id] = None;
        self.read_first(world, id);
    }

    /// A broker that has not read yet behaves like one that is down, so restart and read are one
    /// step.
    fn read_first(&self, world: &mut World, id: Id) {
        if !self.rules.believe_stale_read {
            self.read(world, id, world.state, true);
        }
    }

    fn wipe(&self, world: &mut World, id: Id) {
        world.spent.wipes += 1;
        let broker = &mut world.brokers[id];
        (broker.disk, broker.log, broker.high_watermark) = (Log::default(), Log::default(), 0);
        broker.faulty = self.bounds.verification;
        broker.before_truncation = Log::default();
        if !self.rules.skip_store_id {
            broker.store += 1;
        }
    }

    fn expire(&self, world: &mut World, id: Id) {
        world.spent.expiries += 1;
        world.brokers[id].expired = true;
        world.in_flight[id] = None;
    }

    /// Gives up all leadership and rejoins as a new incarnation.
    fn new_incarnation(&self, world: &mut World, id: Id) {
        let broker = &mut world.brokers[id];
        match broker.role {
            Role::Leads { .. } => broker.stopped = broker.stopped.max(broker.seen.epoch),
            // The old epoch stays unanswered until the state is reread in a new session.
            Role::Candidate { before, .. } => broker.abandoned = Some((broker.seen.epoch, before)),
            _ => {}
        }
        (broker.role, broker.pending) = (Role::Idle, None);
        (broker.metadata_synced, broker.expired) = (false, false);
        broker.reports = [None; BROKERS];
        broker.incarnation += 1;
        self.read_first(world, id);
    }
}

// ---- Enabling and applying steps ----------------------------------------------------------------

impl Protocol {
    /// The steps that are enabled in `world`, within the bounds.
    pub fn enabled(&self, world: &World, steps: &mut Vec<Step>) {
        for id in 0..BROKERS {
            self.enabled_for_clients(world, id, steps);
            self.enabled_for_replication(world, id, steps);
            self.enabled_for_coordination(world, id, steps);
            if self.bounds.deliveries {
                self.enabled_for_deliveries(world, id, steps);
            }
            if self.bounds.deletes {
                self.enabled_for_deletes(world, id, steps);
            }
            if self.bounds.verification {
                self.enabled_for_verification(world, id, steps);
                self.enabled_damage(world, id, steps);
            }
            self.enabled_faults(world, id, steps);
        }
        if world.spent.blackouts < self.bounds.blackouts {
            steps.push(Step::Blackout);
        }
    }

    fn enabled_for_clients(&self, world: &World, id: Id, steps: &mut Vec<Step>) {
        let broker = &world.brokers[id];
        if broker.serves().is_some()
            && !broker.leaves()
            && world.spent.messages < self.bounds.messages
        {
            steps.push(Step::Publish { leader: id });
        }
        if let Some(RecordKind::Message(number)) = self.refusable(world, id)
            && world.past.refused & (1 << number) == 0
        {
            steps.push(Step::Refuse { leader: id });
        }
    }

    fn enabled_for_replication(&self, world: &World, id: Id, steps: &mut Vec<Step>) {
        if self.may_sync(world, id) {
            steps.push(Step::Sync { broker: id });
            if self.rules.retry_failed_sync {
                steps.push(Step::SyncAgain { broker: id });
            }
        }
        if self.may_confirm(world, id).is_some() {
            steps.push(Step::Confirm { leader: id });
        }
        if self.may_agree(world, id) {
            steps.push(Step::Agree { follower: id });
        }
        if self.may_fetch(world, id) {
            steps.push(Step::Fetch { follower: id });
        }
    }

    fn enabled_for_coordination(&self, world: &World, id: Id, steps: &mut Vec<Step>) {
        if world.spent.isr_changes < self.bounds.isr_changes {
            self.changes(world, id, |isr| steps.push(Step::Change { leader: id, isr }));
        }
        if world.brokers[id].seen.epoch < self.bounds.epochs && self.may_campaign(world, id) {
            steps.push(Step::Campaign { candidate: id });
        }
        if world.in_flight[id].is_some() {
            steps.push(Step::Decide { asked_by: id });
        }
        if self.may_read(world, id) {
            steps.push(Step::Read { broker: id });
        }
        if world.late.is_none() && world.spent.late_answers < self.bounds.late_answers {
            steps.push(Step::SendDelayed { to: id });
        }
        if world.late.is_some_and(|(to, _)| Id::from(to) == id) && world.brokers[id].is_up() {
            steps.push(Step::ReceiveDelayed { broker: id });
        }
    }

    fn enabled_for_deliveries(&self, world: &World, id: Id, steps: &mut Vec<Step>) {
        if self.may_grant(world, id).is_some() {
            steps.push(Step::Grant { from: id });
        }
        for to in (0..BROKERS).filter(|to| *to != id) {
            if world.grants.has(LeaseGrants::one(id, to)) {
                steps.push(Step::GrantExpires { from: id, to });
            }
            if world.spent.moves < self.bounds.moves
                && world.brokers[id].seen.epoch < self.bounds.epochs
                && self.may_hand_over(world, id, to)
            {
                steps.push(Step::HandOver { leader: id, to });
            }
        }
        if world.spent.moves < self.bounds.moves && self.may_leave(world, id) {
            steps.push(Step::Resign { leader: id });
        }
        let early = self.rules.settle_before_lease && world.brokers[id].serves().is_some();
        if world.spent.settles < self.bounds.settles && (early || self.may_deliver(world, id)) {
            let (log, ready) = (world.brokers[id].log, self.delivers_from(world, id));
            for message in 1..=self.bounds.messages {
                if ready.holds(RecordKind::Message(message))
                    && !log.holds(RecordKind::Settle(message))
                {
                    steps.push(Step::Settle { leader: id, message });
                }
            }
        }
    }

    fn enabled_for_deletes(&self, world: &World, id: Id, steps: &mut Vec<Step>) {
        if world.spent.deletes == 0 && self.may_delete(world, id) {
            steps.push(Step::Delete { asked_by: id });
        }
        if self.may_drop(world, id) {
            steps.push(Step::Drop { broker: id });
        }
        if self.may_ack_tombstone(world, id) {
            steps.push(Step::AckTombstone { broker: id });
        }
    }

    fn enabled_faults(&self, world: &World, id: Id, steps: &mut Vec<Step>) {
        let (broker, spent) = (&world.brokers[id], &world.spent);
        if broker.role == Role::Down {
            steps.push(Step::Restart { broker: id });
            if spent.wipes < self.bounds.wipes && self.may_fail_disk(world, id) {
                steps.push(Step::Wipe { broker: id });
            }
            return;
        }
        if broker.expired {
            steps.push(Step::NewIncarnation { broker: id });
        } else if spent.expiries < self.bounds.expiries {
            steps.push(Step::Expire { broker: id });
        }
        if spent.crashes < self.bounds.crashes {
            steps.push(Step::Crash { broker: id, power: false });
            if broker.disk != broker.log {
                steps.push(Step::Crash { broker: id, power: true });
            }
        }
        if self.rules.delete_on_not_found
            && spent.late_answers < self.bounds.late_answers
            && !broker.log.is_empty()
        {
            steps.push(Step::NotFound { broker: id });
        }
    }

    /// The state after `step`.
    #[must_use]
    pub fn apply(&self, world: &World, step: Step) -> World {
        let mut next = *world;
        let w = &mut next;
        match step {
            Step::Publish { leader } => self.publish(w, leader),
            Step::Refuse { leader } => self.refuse(w, leader),
            Step::Sync { broker } => self.sync(w, broker),
            Step::SyncAgain { broker } => {
                let end = w.brokers[broker].log.len();
                self.report(w, broker, end);
            }
            Step::Confirm { leader } => self.confirm(w, leader),
            Step::Agree { follower } => self.agree(w, follower),
            Step::Fetch { follower } => self.fetch(w, follower),
            Step::Change { leader, isr } => {
                w.spent.isr_changes += 1;
                let seen = w.brokers[leader].seen;
                self.ask(w, leader, State { isr, ..seen });
            }
            Step::Campaign { candidate } => self.campaign(w, candidate, false),
            Step::Decide { asked_by } => self.decide(w, asked_by),
            Step::Read { broker } => self.read(w, broker, world.state, true),
            Step::SendDelayed { to } => {
                w.spent.late_answers += 1;
                w.late = Some((to as u8, w.state));
            }
            Step::ReceiveDelayed { broker } => {
                if let Some((_, state)) = w.late.take() {
                    self.read(w, broker, state, false);
                }
            }
            Step::Grant { from } => self.grant(w, from),
            Step::GrantExpires { from, to } => self.expire_grant(w, LeaseGrants::one(from, to)),
            Step::Settle { leader, message } => self.settle(w, leader, message),
            Step::HandOver { leader, to } => {
                w.spent.moves += 1;
                self.hand_over(w, leader, to);
            }
            Step::Resign { leader } => {
                w.spent.moves += 1;
                self.resign(w, leader);
            }
            Step::Delete { asked_by } => {
                w.spent.deletes += 1;
                self.delete(w, asked_by);
            }
            Step::Drop { broker } => self.drop_replica(w, broker),
            Step::AckTombstone { broker } => {
                w.state.deleted = w.state.deleted.map(|listed| listed & !(1 << broker));
            }
            Step::NotFound { broker } => {
                w.spent.late_answers += 1;
                self.drop_replica(w, broker);
                self.sync(w, broker);
            }
            Step::Crash { broker, power } => {
                w.spent.crashes += 1;
                self.crash(w, broker, power);
            }
            Step::Restart { broker } => self.restart(w, broker),
            Step::Wipe { broker } => self.wipe(w, broker),
            Step::Expire { broker } => self.expire(w, broker),
            Step::NewIncarnation { broker } => self.new_incarnation(w, broker),
            Step::Blackout => self.blackout(w),
            Step::Damage { broker, log, high_watermark } => {
                self.damage(w, broker, log, high_watermark)
            }
            Step::Learn { follower } => {
                if let Some(leader) = self.agreed_leader_of(w, follower) {
                    self.learn_high_watermark(w, follower, leader);
                }
            }
            Step::Vouch { follower } => self.vouch(w, follower),
            Step::StepDown { leader } => self.resign(w, leader),
            Step::CampaignAlone { candidate } => self.campaign_alone(w, candidate),
            Step::Taint { leader } => {
                let seen = w.brokers[leader].seen;
                self.ask(w, leader, State { tainted: true, ..seen });
            }
        }
        if self.bounds.coarse {
            (0..BROKERS).for_each(|leader| self.confirm(w, leader));
        }
        self.verify_leaders(w);
        next
    }
}
