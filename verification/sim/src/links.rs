//! Simulated transport: frames between brokers, and reads and CASes to the ensemble.

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};
use bellwether_protocol::peer::PeerFrame;
use bellwether_replication::CasOutcome;

use crate::coordinator::Cas;
use crate::counts::Mishap;
use crate::events::SimEvent;
use crate::network::{Connection, other};
use crate::ports::{Input, Side};
use crate::running::Running;
use crate::world::{SESSION_TIMEOUT_US, World};

impl World {
    /// Runs one round in which every broker tries to dial every other.
    pub(crate) fn redial(&mut self) {
        let now = self.schedule.now_us();
        self.connections.retain(|_, connection| !connection.cut || connection.open != [false; 2]);
        for dialer in 0..self.nodes.len() {
            for acceptor in (0..self.nodes.len()).filter(|acceptor| *acceptor != dialer) {
                let blocked =
                    self.blocked.get(&(dialer, acceptor)).is_some_and(|until| *until > now);
                if !blocked {
                    self.dial(dialer, acceptor);
                }
                self.report_unreachable(dialer, acceptor);
            }
        }
    }

    fn dial(&mut self, dialer: usize, acceptor: usize) {
        let from = &self.nodes[dialer];
        let incarnations =
            |node: &crate::nodes::Node| node.process.as_ref().and_then(Running::incarnation);
        let (Some(me), false) = (incarnations(from), from.paused) else { return };
        let to = &self.nodes[acceptor];
        let known = from.known.get(&acceptor).copied();
        let exists = self.connections.values().any(|c| {
            !c.cut
                && c.dialer == (dialer, me)
                && Some(c.acceptor.1) == incarnations(to)
                && c.acceptor.0 == acceptor
        });
        if exists || !self.random.chance(50) {
            return;
        }
        if to.process.is_none() {
            // A refused connection after a reset shows that the process is dead.
            if let Some(incarnation) = known {
                self.nodes[dialer].known.remove(&acceptor);
                self.feed(dialer, Input::Dead(incarnation));
            }
            return;
        }
        let (Some(incarnation), false) = (incarnations(to), to.paused) else { return };
        if let Some(old) = known.filter(|known| *known != incarnation) {
            self.nodes[dialer].known.remove(&acceptor);
            self.feed(dialer, Input::Dead(old));
        }
        self.add_connection(dialer, acceptor);
    }

    pub(crate) fn add_connection(&mut self, dialer: usize, acceptor: usize) {
        let (Some(from), Some(to)) =
            (self.nodes[dialer].incarnation, self.nodes[acceptor].incarnation)
        else {
            return;
        };
        let number = self.next_connection;
        self.next_connection += 1;
        self.connections.insert(number, Connection::new((dialer, from), (acceptor, to)));
        let (first, second) = (self.random.delay(300), self.random.delay(300));
        self.schedule.after(first, SimEvent::Up { connection: number, side: Side::Accepted });
        self.schedule
            .after(first + second, SimEvent::Up { connection: number, side: Side::Dialed });
    }

    pub(crate) fn connection_up(&mut self, number: u64, side: Side) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        let ((node, incarnation), (peer_node, peer)) =
            (connection.end(side), connection.end(other(side)));
        let process = self.nodes[node].process.as_ref();
        if connection.cut
            || process.is_none_or(|process| process.incarnation() != Some(incarnation))
        {
            return self.cut(number);
        }
        // A broker has one connection per peer and side, so the previous one is reported down
        // first.
        let replaced = |(older, before): (&u64, &Connection)| {
            let same =
                before.end(side) == (node, incarnation) && before.end(other(side)).0 == peer_node;
            (*older != number && same && before.is_open(side)).then_some(*older)
        };
        let replaced: Vec<u64> = self.connections.iter().filter_map(replaced).collect();
        for older in replaced {
            self.cut(older);
            self.connection_down(older, side);
        }
        if let Some(connection) = self.connections.get_mut(&number) {
            connection.open[side as usize] = true;
        }
        if side == Side::Dialed {
            self.nodes[node].known.insert(peer_node, peer);
        }
        self.watch_new_connection(node, peer, side);
        self.feed(node, Input::Up { peer, side, connection: number });
    }

    /// A connection breaks; each end notices a little later.
    pub(crate) fn cut(&mut self, number: u64) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        if !std::mem::replace(&mut connection.cut, true) {
            for side in [Side::Dialed, Side::Accepted] {
                let delay = self.random.delay(500);
                self.schedule.after(delay, SimEvent::Down { connection: number, side });
            }
        }
    }

    pub(crate) fn connection_down(&mut self, number: u64, side: Side) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        if std::mem::replace(&mut connection.open[side as usize], false) {
            let ((node, incarnation), (_, peer)) =
                (connection.end(side), connection.end(other(side)));
            if self.nodes[node].incarnation == Some(incarnation) {
                self.feed(node, Input::Down { peer, side, connection: number });
            }
        }
    }

    /// All connections of a node break at once.
    pub(crate) fn cut_all(&mut self, node: usize) {
        let ends = |c: &Connection| c.dialer.0 == node || c.acceptor.0 == node;
        let theirs = self.connections.iter().filter(|(_, connection)| ends(connection));
        let theirs: Vec<u64> = theirs.map(|(number, _)| *number).collect();
        theirs.into_iter().for_each(|number| self.cut(number));
    }

    pub(crate) fn send_frame(
        &mut self,
        node: usize,
        peer: BrokerIncarnation,
        side: Side,
        frame: PeerFrame,
    ) {
        if matches!(frame, PeerFrame::Append(_)) {
            self.send_large_frame(node, peer, side);
        }
        let now = self.schedule.now_us();
        let to = peer.broker.0 as usize - 1;
        let delay =
            self.random.delay(200) + self.degraded_frame_us(node, to) + self.distance_us(node, to);
        let open = self.connections.iter_mut().find(|(_, c)| {
            !c.cut && c.is_open(side) && c.end(side).0 == node && c.end(other(side)).1 == peer
        });
        let Some((connection, link)) = open else {
            return self.counts.mishap(Mishap::FramesLost);
        };
        let frozen = link.frozen_until_us;
        if frozen[side as usize] > now && frozen[other(side) as usize] <= now {
            self.counts.mishap(Mishap::FramesHeld);
        }
        let (sent, _) = self.frames.entry((node, link.end(other(side)).0)).or_default();
        *sent += 1;
        let at = link.arrival(side, &frame, now + delay);
        let (connection, number) = (*connection, *sent);
        self.schedule.at(at, SimEvent::Frame { connection, to: other(side), number, frame });
    }

    pub(crate) fn send_to_broker(&mut self, node: usize, broker: BrokerId, frame: PeerFrame) {
        let Some(peer) = self.nodes.get(broker.0 as usize - 1).and_then(|node| node.incarnation)
        else {
            return;
        };
        let has = |side: Side| {
            self.connections.values().any(|c| {
                !c.cut && c.is_open(side) && c.end(side).0 == node && c.end(other(side)).1 == peer
            })
        };
        let side = if has(Side::Dialed) { Side::Dialed } else { Side::Accepted };
        self.send_frame(node, peer, side, frame);
    }

    pub(crate) fn frame_arrives(
        &mut self,
        connection: u64,
        to: Side,
        number: u64,
        frame: PeerFrame,
    ) {
        let Some(link) = self.connections.get(&connection) else {
            return self.counts.mishap(Mishap::FramesLost);
        };
        let ((node, incarnation), (from, peer)) = (link.end(to), link.end(other(to)));
        if !link.is_open(to) || self.nodes[node].incarnation != Some(incarnation) {
            return self.counts.mishap(Mishap::FramesLost);
        }
        let (_, last) = self.frames.entry((from, node)).or_default();
        if number < *last {
            self.counts.mishap(Mishap::FramesOvertaken);
        }
        *last = number.max(*last);
        if to == Side::Dialed {
            self.watch_data(node, peer);
        }
        if !self.handle_probe(node, peer, &frame) {
            self.feed(node, Input::Frame { peer, side: to, connection, frame });
        }
    }

    pub(crate) fn is_linked(&self, node: usize, generation: u64, link: u64) -> bool {
        let node = &self.nodes[node];
        node.generation == generation && node.link == link && node.connected
    }

    pub(crate) fn send_read(&mut self, node: usize) {
        let (generation, link) = (self.nodes[node].generation, self.nodes[node].link);
        if self.nodes[node].connected {
            let delay = self.random.delay(1_000);
            self.schedule.after(delay, SimEvent::ReadState { node, generation, link });
        }
    }

    /// Reads the state, and then the live path of its leader.
    pub(crate) fn read_arrives(&mut self, node: usize, generation: u64, link: u64) {
        if !self.is_linked(node, generation, link) {
            return;
        }
        let Some(reader) = self.nodes[node].incarnation else { return };
        let Some((state, version, gone)) = self.ensemble.read(reader) else { return };
        let mut inputs = vec![Input::State { state, version, synced: true }];
        inputs.extend(gone.map(Input::Gone));
        let delay = self.random.delay(1_000);
        self.schedule.after(delay, SimEvent::StateRead { node, generation, link, inputs });
    }

    /// Fires the watches: each broker rereads the state after a delay, and some see a stale one
    /// first.
    pub(crate) fn ensemble_changed(&mut self) {
        self.check_rack_floor();
        let notified = self.ensemble.take_notified();
        self.notify_watchers(notified.as_deref());
    }

    /// Delivers the watch notifications that the embedded coordinator had delayed.
    pub(crate) fn deliver_delayed_notifications(&mut self) {
        if let Some(notified) = self.ensemble.take_notified() {
            self.notify_watchers(Some(&notified));
        }
    }

    fn notify_watchers(&mut self, notified: Option<&[BrokerIncarnation]>) {
        for node in 0..self.nodes.len() {
            let Some(incarnation) =
                self.nodes[node].incarnation.filter(|_| self.nodes[node].connected)
            else {
                continue;
            };
            if notified.is_some_and(|notified| !notified.contains(&incarnation)) {
                continue;
            }
            self.send_read(node);
            if self.random.chance(10) {
                let back = self.random.between(0, 2);
                let Some((state, version)) = self.ensemble.read_late(incarnation, back) else {
                    continue;
                };
                let is_old = version < self.ensemble.version();
                self.counts.mishaps(Mishap::StaleReads, u64::from(is_old));
                self.later(node, 500, Input::State { state, version, synced: false });
            }
        }
    }

    pub(crate) fn send_cas(&mut self, node: usize, version: Version, state: QueueState) {
        let it = &mut self.nodes[node];
        let Some(by) = it.process.as_ref().and_then(Running::incarnation) else { return };
        if !it.connected {
            let outcome = CasOutcome::NotSent;
            return self.later(node, 500, Input::Cas { version, state, outcome });
        }
        let (generation, link) = (it.generation, it.link);
        let cas = Cas { by, version, state, line: self.ensemble.connection_of(by) };
        it.open_cas.push(cas.clone());
        let present = self.ensemble.version();
        self.in_flight.retain(|other| other.version == present);
        self.in_flight.push(cas.clone());
        let delay = self.random.delay(2_000);
        self.schedule.after(delay, SimEvent::Cas { node, generation, link, cas, late: false });
    }

    pub(crate) fn cas_arrives(
        &mut self,
        node: usize,
        generation: u64,
        link: u64,
        cas: Cas,
        late: bool,
    ) {
        let linked = self.is_linked(node, generation, link);
        if late {
            self.counts.mishap(Mishap::RequestsLate);
        }
        if !linked && !late && self.random.chance(60) {
            // The connection is lost, but the request is still in flight. It may be applied at any
            // time while its session is open, or never.
            if self.random.chance(70) {
                let delay = self.random.between(0, SESSION_TIMEOUT_US);
                self.schedule
                    .after(delay, SimEvent::Cas { node, generation, link, cas, late: true });
            } else {
                self.counts.mishap(Mishap::RequestsLost);
            }
            return;
        }
        let before = self.ensemble.state().clone();
        let won = self.ensemble.apply(&cas);
        if let Some(version) = won {
            self.checker.stream.elected(cas.state.epoch, self.schedule.now_us());
            self.count(&before, &cas.state);
            self.record_unclean_election(node, &before, &cas);
            self.check_final_offset();
            self.log_step(|| format!("ensemble: version {} is written, by b{}", version.0, cas.by));
            self.ensemble_changed();
        }
        let delay = self.random.delay(1_000);
        let won = won.map(|version| version.0);
        self.schedule.after(delay, SimEvent::CasAnswer { node, generation, link, cas, won });
    }

    pub(crate) fn cas_answered(
        &mut self,
        node: usize,
        generation: u64,
        link: u64,
        cas: Cas,
        won: Option<i32>,
    ) {
        if !self.is_linked(node, generation, link) {
            self.counts.mishap(Mishap::AnswersLost);
            return; // The disconnect has already reported this CAS as undecided.
        }
        let open = &mut self.nodes[node].open_cas;
        open.retain(|open| open.version != cas.version || open.state != cas.state);
        let outcome = won
            .map_or(CasOutcome::Refused, |version| CasOutcome::Done { version: Version(version) });
        self.feed(node, Input::Cas { version: cas.version, state: cas.state, outcome });
    }

    /// Drops a broker's connection to the ensemble. CASes in flight become undecided.
    pub(crate) fn disconnect(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        if !it.connected {
            return;
        }
        it.connected = false;
        it.link += 1;
        let undecided = std::mem::take(&mut it.open_cas);
        if let Some(incarnation) = it.incarnation {
            self.ensemble.disconnected(incarnation, self.schedule.now_us());
        }
        self.feed(node, Input::Connected(false));
        for Cas { version, state, .. } in undecided {
            self.feed(node, Input::Cas { version, state, outcome: CasOutcome::Undecided });
        }
    }

    /// Reconnects a broker to the ensemble. It resumes its session, or learns that it has expired.
    pub(crate) fn reconnect(&mut self, node: usize) {
        let it = &self.nodes[node];
        if it.process.is_none() || it.paused || it.connected {
            return;
        }
        if self.ensemble_down {
            let delay = self.random.delay(200_000);
            return self.schedule.after(delay, SimEvent::Reconnect { node });
        }
        let Some(incarnation) = it.process.as_ref().and_then(Running::incarnation) else { return };
        self.ensemble.advance_time(self.schedule.now_us());
        if self.ensemble.has_session(incarnation) {
            self.ensemble.connected(incarnation);
            self.nodes[node].connected = true;
            self.nodes[node].link += 1;
            self.feed(node, Input::Connected(true));
            self.send_read(node);
        } else {
            self.log_step(|| format!("b{} learns that its session has expired", node + 1));
            self.feed(node, Input::Incarnation(None));
            self.cut_all(node);
            let generation = self.nodes[node].generation;
            let delay = self.random.delay(30_000);
            self.schedule.after(delay, SimEvent::Register { node, generation });
        }
    }

    pub(crate) fn expire_overdue(&mut self) {
        if self.ensemble_down {
            return;
        }
        self.ensemble.advance_time(self.schedule.now_us());
        let overdue = self.ensemble.overdue(self.schedule.now_us(), SESSION_TIMEOUT_US);
        for incarnation in overdue {
            self.log_step(|| format!("ensemble: the session of b{incarnation} has expired"));
            self.ensemble.end_session(incarnation);
            self.ensemble_changed();
        }
    }
}
