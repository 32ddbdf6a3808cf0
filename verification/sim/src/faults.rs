//! Fault injection, and recovery from each fault.

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};

use crate::counts::{Fault, Mishap};
use crate::disk::{Disk, FreeSpace};
use crate::events::SimEvent;
use crate::guards::Guard;
use crate::ports::{Input, Side};
use crate::running::Running;
use crate::world::World;

impl World {
    /// Injects one random fault and schedules the next.
    pub(crate) fn fault(&mut self) {
        if self.quiet || crate::outage::is_used(self.seed) {
            return;
        }
        let pause = self.random.between(20_000, 900_000);
        self.schedule.after(pause, SimEvent::Fault);
        let node = self.random.between(0, self.nodes.len() as u64 - 1) as usize;
        if self.maybe_hit_rack(node) || self.maybe_degrade(node) || self.maybe_fill_for_good(node) {
            return;
        }
        if self.shape.spares > 0 && self.random.chance(10) {
            return self.move_replicas();
        }
        self.check_forgetful_disk();
        if self.nodes[node].backup.is_none() || self.random.chance(30) {
            self.save_backup(node);
        }
        match self.random.between(0, 124) {
            0..7 => self.kill_for_a_while(node),
            7..12 => self.isolate_leader(),
            12..15 => self.partition_leader(),
            15..18 => self.slow_down(node),
            18..24 => {
                if let Some(leader) =
                    self.serving().map(|(incarnation, _)| incarnation).and_then(|l| self.node_of(l))
                {
                    self.kill_for_a_while(leader);
                }
            }
            24..28 => (0..self.nodes.len()).for_each(|node| self.kill_for_a_while(node)),
            28..38 => self.pause(node),
            38..52 => self.cut_or_freeze(node),
            52..66 => {
                self.counts.fault(Fault::Disconnected);
                self.log_step(|| format!("fault: b{} is disconnected from the ensemble", node + 1));
                self.disconnect(node);
                let delay = self.random.between(1_000, 4_000_000);
                self.schedule.after(delay, SimEvent::Reconnect { node });
            }
            66..69 => self.ensemble_leaves(),
            69..75 => self.expire(node),
            75..82 if self.favours_unclean_elections() => self.leave_one_behind(),
            75..82 => self.wrong_evidence(node),
            82..86 => self.wipe(node),
            86..88 => {
                self.fail_store(node);
            }
            88..93 => self.hand_over(node),
            93..95 => self.corrupt_log(node),
            95 => self.leader_goes_on_alone(),
            98 => self.leave_one_behind(),
            96..98 => self.move_replicas(),
            99 => self.feed(node, Input::Clean),
            100..103 => self.stall(node),
            103..107 => self.stall_leader(),
            107..112 => self.one_way(node),
            112..117 => self.fill(node),
            _ => self.forget(node),
        }
    }

    pub(crate) fn kill_for_a_while(&mut self, node: usize) {
        if self.nodes[node].process.is_some() {
            self.kill(node);
            let delay = if self.random.chance(70) {
                self.random.between(5_000, 400_000)
            } else {
                self.random.between(400_000, 5_000_000)
            };
            self.schedule.after(delay, SimEvent::Restart { node });
        }
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.counts.fault(Fault::Killed);
        self.log_step(|| format!("fault: b{} is killed", node + 1));
        self.gather_counts(node);
        let now = self.schedule.now_us();
        let it = &mut self.nodes[node];
        if let Some(Running::FullBroker(process)) = it.process.take() {
            it.store = Some(process.crash(&mut self.random));
        }
        it.generation += 1;
        it.connected = false;
        it.link += 1;
        it.paused = false;
        it.backlog.clear();
        let loss = it.disk.crash(&mut self.random);
        self.counts.mishaps(Mishap::WritesLost, loss.writes);
        if loss.torn {
            self.counts.mishap(Mishap::WritesTorn);
            self.counts.guarded(Guard::TornTailCut);
        }
        let it = &mut self.nodes[node];
        if let Some(incarnation) = it.incarnation {
            self.ensemble.disconnected(incarnation, now);
        }
        self.cut_all(node);
        self.drop_clients_of(node);
        if self.nodes[node].store_failed {
            // The broker never restarts with a failed store.
            self.new_disk(node);
        }
    }

    pub(crate) fn pause(&mut self, node: usize) {
        let it = &self.nodes[node];
        if it.process.is_none() || it.paused {
            return;
        }
        self.freeze(node);
        let delay = self.random.between(10_000, 4_000_000);
        self.schedule.after(delay, SimEvent::Resume { node });
    }

    /// Pauses a running process until [`World::resume`].
    pub(crate) fn freeze(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        it.paused = true;
        if let Some(incarnation) = it.incarnation {
            self.ensemble.disconnected(incarnation, self.schedule.now_us());
        }
        self.counts.fault(Fault::Stopped);
        self.log_step(|| format!("fault: b{} is paused", node + 1));
    }

    pub(crate) fn resume(&mut self, node: usize) {
        if !std::mem::replace(&mut self.nodes[node].paused, false) {
            return;
        }
        self.log_step(|| format!("b{} resumes", node + 1));
        // The process handles its backlog before it learns what happened during the pause.
        let backlog = std::mem::take(&mut self.nodes[node].backlog);
        for input in backlog {
            self.feed(node, input);
        }
        self.feed(node, Input::Tick);
        self.disconnect(node);
        let delay = self.random.delay(20_000);
        self.schedule.after(delay, SimEvent::Reconnect { node });
    }

    pub(crate) fn cut_or_freeze(&mut self, node: usize) {
        let now = self.schedule.now_us();
        let Some(peer) = self.another(node) else { return };
        let until = now + self.random.between(10_000, 2_500_000);
        let (both, freezes) = (self.random.chance(70), self.random.chance(60));
        self.counts.fault(if freezes { Fault::Frozen } else { Fault::Cut });
        let what = if freezes { "freeze" } else { "break" };
        self.log_step(|| format!("fault: b{} and b{}: connections {what}", node + 1, peer + 1));
        let mut cut = Vec::new();
        for (number, connection) in &mut self.connections {
            let (dialer, acceptor) = (connection.dialer.0, connection.acceptor.0);
            if (dialer, acceptor) == (node, peer) || both && (acceptor, dialer) == (node, peer) {
                if freezes {
                    connection.freeze(until);
                }
                // A connection that stays frozen long enough times out.
                if !freezes || until - now > 1_500_000 {
                    cut.push(*number);
                }
            }
        }
        cut.into_iter().for_each(|number| self.cut(number));
        self.blocked.insert((node, peer), until);
        if both {
            self.blocked.insert((peer, node), until);
        }
    }

    /// A one-way partition: `node` receives from a peer but cannot send to it. Neither can dial the
    /// other meanwhile.
    fn one_way(&mut self, node: usize) {
        let Some(peer) = self.another(node) else { return };
        let until = self.schedule.now_us() + self.random.between(50_000, 2_500_000);
        self.counts.fault(Fault::OneWay);
        self.log_step(|| format!("fault: one-way partition from b{} to b{}", node + 1, peer + 1));
        let mut silent = Vec::new();
        for (number, connection) in &mut self.connections {
            let side = match (connection.dialer.0, connection.acceptor.0) {
                ends if ends == (node, peer) => Side::Dialed,
                ends if ends == (peer, node) => Side::Accepted,
                _ => continue,
            };
            connection.frozen_until_us[side as usize] = until;
            silent.push(*number);
        }
        // A connection that stays silent long enough times out.
        for connection in silent {
            let at = self.schedule.now_us() + 1_500_000;
            if at < until {
                self.schedule.at(at, SimEvent::ConnectionTimeout { connection });
            }
        }
        self.blocked.insert((node, peer), until);
        self.blocked.insert((peer, node), until);
    }

    fn another(&mut self, node: usize) -> Option<usize> {
        let others: Vec<usize> = (0..self.nodes.len()).filter(|other| *other != node).collect();
        self.random.pick(&others).copied()
    }

    /// Fills a broker's disk for a random time.
    fn fill(&mut self, node: usize) {
        let full = self.random.chance(50);
        self.counts.fault(if full { Fault::Full } else { Fault::NearlyFull });
        let what = if full { "full" } else { "nearly full" };
        self.log_step(|| format!("fault: the disk of b{} is {what}", node + 1));
        let it = &mut self.nodes[node];
        let free_space = if full { FreeSpace::None } else { FreeSpace::Little };
        it.disk.set_free_space(free_space);
        it.process.iter().for_each(|process| process.set_free_space(free_space));
        it.filling += 1;
        let filling = it.filling;
        let delay = self.random.between(20_000, 3_000_000);
        self.schedule.after(delay, SimEvent::SpaceFreed { node, filling });
    }

    pub(crate) fn end_disk_full(&mut self, node: usize, filling: u64) {
        if self.nodes[node].filling == filling && self.nodes[node].disk.is_low() {
            self.nodes[node].disk.set_free_space(FreeSpace::Enough);
            self.nodes[node]
                .process
                .iter()
                .for_each(|process| process.set_free_space(FreeSpace::Enough));
            self.log_step(|| format!("the disk of b{} has free space again", node + 1));
            self.feed(node, Input::Tick);
        }
    }

    /// Isolates the leader without its knowledge. The others may report it dead.
    fn isolate_leader(&mut self) {
        let Some((incarnation, _)) = self.serving() else { return };
        let Some(leader) = self.node_of(incarnation) else { return };
        self.counts.fault(Fault::Isolated);
        self.log_step(|| format!("fault: the leader b{} is isolated", leader + 1));
        let until = self.schedule.now_us() + self.random.between(50_000, 3_000_000);
        for connection in self.connections.values_mut() {
            if connection.dialer.0 == leader || connection.acceptor.0 == leader {
                connection.freeze(until);
            }
        }
        self.disconnect(leader);
        self.drop_some_clients_of(leader);
        self.schedule.at(until, SimEvent::Reconnect { node: leader });
        if self.random.chance(60) {
            for node in (0..self.nodes.len()).filter(|node| *node != leader) {
                self.blocked.insert((node, leader), until);
                self.later(node, 3_000, Input::Dead(incarnation));
            }
        }
    }

    /// The leader reaches the ensemble, but no other broker.
    fn partition_leader(&mut self) {
        let Some((incarnation, _)) = self.serving() else { return };
        let Some(leader) = self.node_of(incarnation) else { return };
        self.counts.fault(Fault::Isolated);
        let until = self.schedule.now_us() + self.random.between(2_000_000, 4_000_000);
        for other in (0..self.nodes.len()).filter(|other| *other != leader) {
            self.partition(leader, other, until);
        }
    }

    /// Slows down a broker's disk or its connections.
    fn slow_down(&mut self, node: usize) {
        let until = self.schedule.now_us() + self.random.between(100_000, 2_000_000);
        let disk = self.random.chance(50);
        self.counts.fault(if disk { Fault::SlowDisk } else { Fault::SlowLink });
        let what = if disk { "disk is" } else { "connections are" };
        self.log_step(|| format!("fault: b{}'s {what} slow", node + 1));
        if disk {
            self.nodes[node].disk_slow_until_us = until;
        } else {
            for connection in self.connections.values_mut() {
                if connection.dialer.0 == node {
                    connection.data_slow_until_us = until;
                }
            }
        }
    }

    fn ensemble_leaves(&mut self) {
        if self.ensemble_down {
            return;
        }
        self.counts.fault(Fault::Away);
        self.log_step(|| "fault: the ensemble is down".to_owned());
        self.ensemble_down = true;
        (0..self.nodes.len()).for_each(|node| self.disconnect(node));
        let delay = self.random.between(50_000, 5_000_000);
        self.schedule.after(delay, SimEvent::ReconnectAll);
    }

    pub(crate) fn ensemble_returns(&mut self) {
        if !std::mem::replace(&mut self.ensemble_down, false) {
            return;
        }
        self.log_step(|| "the ensemble is back".to_owned());
        let now = self.schedule.now_us();
        self.ensemble.outage_ended(now);
        let incarnations: Vec<(usize, BrokerIncarnation)> = self
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(n, node)| Some((n, node.incarnation?)))
            .collect();
        for (node, incarnation) in incarnations {
            // Session timeouts restart, because they do not run during an outage.
            self.ensemble.connected(incarnation);
            self.ensemble.disconnected(incarnation, now);
            let delay = self.random.delay(30_000);
            self.schedule.after(delay, SimEvent::Reconnect { node });
        }
    }

    fn expire(&mut self, node: usize) {
        let Some(incarnation) = self.nodes[node].incarnation.filter(|_| !self.ensemble_down) else {
            return;
        };
        self.counts.fault(Fault::Expired);
        self.log_step(|| format!("fault: the session of b{} expires", node + 1));
        self.ensemble.end_session(incarnation);
        self.ensemble_changed();
        self.disconnect(node);
        let delay = self.random.between(1_000, 3_000_000);
        self.schedule.after(delay, SimEvent::Reconnect { node });
    }

    fn wrong_evidence(&mut self, node: usize) {
        let peer = self.random.between(0, self.nodes.len() as u64 - 1) as usize;
        if let Some(incarnation) = self.nodes[peer].incarnation.filter(|_| peer != node) {
            self.counts.fault(Fault::WrongEvidence);
            self.log_step(|| format!("fault: b{} wrongly considers b{} dead", node + 1, peer + 1));
            self.feed(node, Input::Dead(incarnation));
        }
    }

    /// Whether G1 still applies without the disk of `node`: another ISR member keeps its disk, even
    /// if a CAS in flight is applied.
    fn may_lose_disk(&self, node: usize) -> bool {
        let kept = |state: &QueueState| {
            (0..self.nodes.len()).any(|other| {
                let it = &self.nodes[other];
                let member = crate::nodes::member_of(other, &it.disk);
                let intact = !it.store_failed && !it.disk.is_corrupt();
                other != node && intact && state.isr.contains(&member)
            })
        };
        let present = self.ensemble.version();
        let in_flight = self.in_flight.iter().filter(|cas| cas.version == present);
        self.forgetful.is_none()
            && kept(self.ensemble.state())
            && in_flight.into_iter().all(|cas| kept(&cas.state))
    }

    fn wipe(&mut self, node: usize) {
        if !self.may_lose_disk(node) {
            return;
        }
        self.kill_for_a_while(node);
        if self.nodes[node].process.is_none() {
            self.new_disk(node);
        }
    }

    pub(crate) fn new_disk(&mut self, node: usize) {
        self.counts.fault(Fault::DiskLost);
        self.log_step(|| format!("fault: the disk of b{} is lost", node + 1));
        let store = self.new_store();
        self.nodes[node].disk = Disk::new(store);
        self.nodes[node].store = None;
        self.nodes[node].backup = None;
        self.nodes[node].filling += 1;
        self.nodes[node].store_failed = false;
    }

    /// Fails a sync, and schedules an operator's replacement of the disk. Returns `false` if this
    /// fault is not allowed now.
    pub(crate) fn fail_store(&mut self, node: usize) -> bool {
        let it = &self.nodes[node];
        if it.process.is_none() || it.paused || it.store_failed || !self.may_lose_disk(node) {
            return false;
        }
        self.counts.fault(Fault::SyncFailed);
        self.log_step(|| format!("fault: a sync of b{} fails", node + 1));
        self.nodes[node].store_failed = true;
        self.feed(node, Input::StoreFailed);
        let generation = self.nodes[node].generation;
        let delay = self.random.between(10_000, 4_000_000);
        self.schedule.after(delay, SimEvent::Replace { node, generation });
        true
    }

    /// Reassigns or reorders the replicas. This is more frequent with spare brokers.
    pub(crate) fn move_replicas(&mut self) {
        if self.ensemble_down {
            return;
        }
        let mut all: Vec<u32> = (1..=self.nodes.len() as u32).collect();
        let mut replicas = Vec::new();
        while replicas.len() < self.shape.brokers {
            let at = self.random.between(0, all.len() as u64 - 1) as usize;
            replicas.push(BrokerId(all.swap_remove(at)));
        }
        if !self.keeps_rack_floor(&replicas) {
            return;
        }
        self.counts.fault(Fault::CopiesMoved);
        self.log_step(|| format!("the replicas are reassigned to {replicas:?}"));
        self.ensemble.move_to(replicas);
        self.ensemble_changed();
    }

    /// Corrupts the synced log. A running process detects it at once, otherwise the next start
    /// does.
    fn corrupt_log(&mut self, node: usize) {
        let it = &self.nodes[node];
        let installing = it.process.as_ref().is_some_and(Running::is_installing);
        let has_log = it.process.as_ref().map_or(it.disk.has_log(), Running::hosts);
        if it.paused || it.store_failed || installing || !has_log || it.disk.is_corrupt() {
            return;
        }
        if self.may_lose_disk(node) {
            self.log_step(|| format!("fault: the log of b{} is corrupted", node + 1));
            if self.nodes[node].process.is_none() {
                self.counts.fault(Fault::BitsTurnedUnseen);
                return self.nodes[node].disk.corrupt_undetected();
            }
            self.counts.fault(Fault::BitsTurned);
            self.counts.mishap(Mishap::DamageByRead);
            self.nodes[node].disk.corrupt_log();
            self.report_corruption(node);
        }
    }

    pub(crate) fn report_corruption(&mut self, node: usize) {
        if self.nodes[node].disk.is_known_corrupt() && self.nodes[node].process.is_some() {
            let store = self.new_store();
            self.feed(node, Input::LogLost(store));
        }
    }

    pub(crate) fn replace_disk(&mut self, node: usize, generation: u64) {
        if self.nodes[node].generation == generation {
            self.kill_for_a_while(node);
        }
    }

    pub(crate) fn hand_over(&mut self, node: usize) {
        if self.nodes[node].process.is_none() {
            return;
        }
        self.log_step(|| format!("b{} drains", node + 1));
        self.feed(node, Input::HandOver);
        // The process exits after the handover, or when its time limit passes.
        let generation = self.nodes[node].generation;
        let delay = self.random.between(1_000, 800_000);
        self.schedule
            .after(delay / 2, SimEvent::Input { node, generation, input: Input::ShutDown });
        self.schedule.after(delay, SimEvent::Terminate { node, generation });
    }

    pub(crate) fn terminate(&mut self, node: usize, generation: u64) {
        if self.nodes[node].generation == generation {
            self.kill_for_a_while(node);
        }
    }

    /// Ends all faults and restores brokers, links, disks and the ensemble.
    pub fn heal(&mut self) {
        self.log_step(|| "faults are over".to_owned());
        self.quiet = true;
        self.blocked.clear();
        for connection in self.connections.values_mut() {
            connection.freeze(0);
            connection.data_slow_until_us = 0;
        }
        self.ensemble_returns();
        for node in 0..self.nodes.len() {
            self.nodes[node].disk_slow_until_us = 0;
            self.end_disk_full(node, self.nodes[node].filling);
            self.stall_ends(node);
            self.resume(node);
            let delay = self.random.between(1_000, 500_000);
            self.schedule.after(delay, SimEvent::Restart { node });
            self.schedule.after(delay, SimEvent::Reconnect { node });
        }
    }
}
