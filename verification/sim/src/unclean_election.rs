//! Unclean leader elections ordered by an operator: the leader continues alone, or a replica that
//! lacks confirmed messages takes over. The invariant checker is told what was lost, and all other
//! guarantees must still hold.

use bellwether_coordinator::records::{QueueState, Trigger};
use bellwether_protocol::ids::{BrokerIncarnation, Epoch};
use bellwether_replication::ForceRequest;

use crate::clients::Kind;
use crate::coordinator::Cas;
use crate::counts::Fault;
use crate::disk::Image;
use crate::events::SimEvent;
use crate::nodes::member_of;
use crate::ports::Input;
use crate::running::Running;
use crate::world::{SESSION_TIMEOUT_US, World};

impl World {
    /// Unclean elections are rare, so every fifth history with follower reads has more of them.
    pub(crate) fn favours_unclean_elections(&self) -> bool {
        self.numbers.workload.has_follower_reads && self.seed.is_multiple_of(5)
    }

    /// Orders the leader to give up the rest of the ISR, which loses no data. The leader refuses
    /// while enough members are available.
    pub(crate) fn leader_goes_on_alone(&mut self) {
        let leader = self.ensemble.state().leader.and_then(|incarnation| self.node_of(incarnation));
        if let Some(node) = leader.filter(|_| !self.ensemble_down) {
            self.order(node);
        }
    }

    /// Kills one in-sync replica until it drops out of the ISR, and then schedules the death of the
    /// others.
    pub(crate) fn leave_one_behind(&mut self) {
        let behind = (0..self.nodes.len()).find(|node| self.is_in_sync(*node));
        let Some(node) = behind.filter(|_| !self.ensemble_down) else { return };
        self.log_step(|| format!("fault: b{} falls behind", node + 1));
        if self.nodes[node].process.is_some() {
            self.kill(node);
        }
        // Longer than the lag limit.
        let delay = self.random.between(1_100_000, 2_000_000);
        self.schedule.after(delay, SimEvent::LoseInSync { behind: node });
    }

    /// Kills every in-sync member, and lets an operator force a leader, possibly before they
    /// return.
    pub(crate) fn lose_isr(&mut self, behind: usize) {
        self.schedule.after(1, SimEvent::Restart { node: behind });
        if self.is_in_sync(behind) || self.ensemble_down || self.quiet {
            return;
        }
        self.counts.fault(Fault::InSyncLost);
        self.log_step(|| format!("fault: all in-sync members die; b{} is left", behind + 1));
        for node in (0..self.nodes.len()).filter(|node| *node != behind) {
            if self.nodes[node].process.is_some() && self.is_in_sync(node) {
                self.kill(node);
                let delay = self.random.between(SESSION_TIMEOUT_US, 3 * SESSION_TIMEOUT_US);
                self.schedule.after(delay, SimEvent::Restart { node });
            }
        }
        let delay = self.random.between(SESSION_TIMEOUT_US, 2 * SESSION_TIMEOUT_US);
        self.schedule.after(delay, SimEvent::Recover { node: behind });
    }

    fn is_in_sync(&self, node: usize) -> bool {
        let member = member_of(node, &self.nodes[node].disk);
        self.ensemble.state().isr.contains(&member)
    }

    pub(crate) fn recover(&mut self, node: usize) {
        if !self.ensemble_down && self.are_stopped_for_good(node) {
            self.order(node);
        }
    }

    /// Executes a delayed order, whose preconditions may no longer hold.
    pub(crate) fn ordered(&mut self, node: usize, generation: u64, order: ForceRequest) {
        let same = self.nodes[node].generation == generation;
        if same && !self.ensemble_down && self.are_stopped_for_good(node) {
            self.execute_order(node, order);
        }
    }

    /// The broker reads the state and the live brokers itself, and queries those brokers.
    fn execute_order(&mut self, node: usize, order: ForceRequest) {
        if self.sites.is_some() {
            // A forced election waives G27.
            return;
        }
        if self.forgetful.is_some() {
            // Giving up the intact members would be a second disk fault.
            return;
        }
        let (state, version) = (self.ensemble.state().clone(), self.ensemble.version());
        let others = (0..self.nodes.len()).filter(|other| *other != node && self.counts(*other));
        let must_reply = others.filter_map(|other| self.live_incarnation(other)).collect();
        let gone = state.leader.filter(|leader| !self.ensemble.is_live(*leader));
        let order = ForceRequest { must_reply, ..order };
        self.feed(node, Input::Force { state, version, gone, order });
    }

    /// Whether no member that the order would give up is still running in isolation.
    fn are_stopped_for_good(&self, node: usize) -> bool {
        // Members that are given up must be stopped, because an isolated one could keep confirming.
        // The order itself must detect a member that is live again, or is about to be.
        let cut_off = |other: usize| {
            let runs = self.nodes[other].process.is_some();
            other != node && self.counts(other) && runs && self.live_incarnation(other).is_none()
        };
        !(0..self.nodes.len()).any(cut_off)
    }

    fn counts(&self, node: usize) -> bool {
        self.ensemble.state().isr.iter().any(|member| member.broker.0 as usize == node + 1)
    }

    fn live_incarnation(&self, node: usize) -> Option<BrokerIncarnation> {
        let incarnation = self.nodes[node].process.as_ref().and_then(Running::incarnation);
        incarnation.filter(|incarnation| self.ensemble.is_live(*incarnation))
    }

    fn order(&mut self, node: usize) {
        let (state, version) = (self.ensemble.state().clone(), self.ensemble.version());
        let replica = self.nodes[node].process.as_ref().and_then(Running::replica);
        let Some(replica) = replica else { return };
        let (me, log) = (replica.member(), replica.log());
        let order = ForceRequest {
            version,
            last_epoch: log.epochs.last().unwrap_or(Epoch(0)),
            log_end: log.end,
            given_up: state.isr.iter().copied().filter(|member| *member != me).collect(),
            must_reply: Vec::new(),
            lost: 0,
            maybe_more_lost: true,
        };
        self.log_step(|| {
            format!("an operator orders b{} to lead, and gives up {:?}", node + 1, order.given_up)
        });
        if self.random.chance(50) {
            return self.execute_order(node, order);
        }
        let delay = self.random.between(1_000, 1_500_000);
        let generation = self.nodes[node].generation;
        self.schedule.after(delay, SimEvent::Ordered { node, generation, order });
    }

    pub(crate) fn log_of(&self, node: usize) -> Image {
        let it = &self.nodes[node];
        it.process.as_ref().map_or_else(|| it.disk.synced().clone(), Running::log)
    }

    /// If `cas` completed an unclean election, tells the checker that the new leader's log is
    /// authoritative.
    pub(crate) fn record_unclean_election(&mut self, node: usize, before: &QueueState, cas: &Cas) {
        if let Some(taint) = &cas.state.history.unclean_election {
            self.checker.stream.tainted = taint.epoch;
        }
        let history = &cas.state.history;
        let epoch = cas.state.epoch;
        let is_forced = epoch > before.epoch
            && history.elections.last().is_some_and(|it| it.trigger == Trigger::Forced);
        self.was_forced |= is_forced;
        // A sole survivor is in the ISR, so it must lose nothing, even if the queue gets tainted.
        let is_survivor = history.sole_survivors.iter().any(|one| one.epoch == epoch);
        let may_lose = self.check_recovery(node, before) || (is_forced && !is_survivor);
        if !may_lose {
            return;
        }
        let log = self.log_of(node);
        self.checker.forced(epoch, &log);
        // A reverted disk could bring back what the election has discarded.
        self.nodes.iter_mut().for_each(|node| node.backup = None);
        for client in &mut self.clients {
            if let Kind::Consumer(consumer) = &mut client.kind {
                consumer.forgets();
            }
        }
    }
}
