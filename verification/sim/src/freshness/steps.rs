//! One step of a freshness history: the coordinator, the network, and each broker's I/O layer.

use std::time::{Duration, Instant};

use bellwether_protocol::client::BrokerRole;
use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_routing::freshness::{Declaration, Effect, Observation, SessionState, TICK};

use super::faults::Kind;
use super::{BROKERS, Envelope, Message, SESSION_TIMEOUT, STEP, World};

/// A request is given up after this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

impl World {
    pub(super) fn step(&mut self) {
        self.expire_sessions();
        for at in 0..BROKERS {
            if !self.fault.is_running(self.now, at) {
                continue;
            }
            // A publish may come first after a stall, before any timer or message.
            self.publish(at);
            self.receive(at);
            self.tick(at);
            self.follow_coordinator(at);
            self.declare(at);
        }
    }

    fn has_contact(&self, at: usize) -> bool {
        self.fault.is_running(self.now, at) && self.fault.reaches_coordinator(self.now, at)
    }

    pub(super) fn is_current(&self, at: usize) -> bool {
        self.brokers[at].current_at.is_some_and(|current_at| self.now >= current_at)
    }

    /// A coordinator that is down expires nothing, and restarts all timeouts when it returns.
    fn expire_sessions(&mut self) {
        let is_down = (0..BROKERS).all(|at| !self.fault.reaches_coordinator(self.now, at));
        for at in 0..BROKERS {
            let is_renewed = is_down || self.has_contact(at);
            let expires_at = &mut self.brokers[at].expires_at;
            if is_renewed && expires_at.is_some() {
                *expires_at = Some(self.now + SESSION_TIMEOUT);
            }
            expires_at.take_if(|at| self.now >= *at);
        }
    }

    fn follow_coordinator(&mut self, at: usize) {
        if !self.has_contact(at) {
            self.brokers[at].current_at = None;
            return;
        }
        // After a stall, the tree may be large or distant.
        let longest_ms = if self.fault.kind == Kind::Stall { 6_000 } else { 1_000 };
        let reread = Duration::from_millis(self.random.between(20, longest_ms));
        let broker = &mut self.brokers[at];
        if broker.expires_at.is_none() {
            broker.current_at = None;
            // Opening a session takes about as many round trips as reading a small tree.
            if self.now < *broker.registers_at.get_or_insert(self.now + reread) {
                return;
            }
            broker.registers_at = None;
            broker.life.incarnation.0 += 1;
            broker.expires_at = Some(self.now + SESSION_TIMEOUT);
        }
        broker.current_at.get_or_insert(self.now + reread);
        // Watch events come late.
        if self.is_current(at) && self.random.one_in(10) {
            self.read_tree(at);
        }
    }

    fn read_tree(&mut self, at: usize) {
        let registered = self.brokers.iter().filter(|broker| broker.expires_at.is_some());
        self.brokers[at].listed = registered.map(|broker| broker.life).collect();
        self.brokers[at].cached = self.committed;
    }

    fn peers(&self, at: usize) -> Vec<BrokerIncarnation> {
        let broker = &self.brokers[at];
        broker.listed.iter().copied().filter(|peer| peer.broker != broker.life.broker).collect()
    }

    fn tick(&mut self, at: usize) {
        let is_heard = |peer: usize| peer != at && self.is_linked(peer, at);
        let hears_peer =
            (0..BROKERS).any(|peer| is_heard(peer) && self.fault.is_running(self.now, peer));
        self.brokers[at].has_heard_peer |= hears_peer;
        if self.now < self.brokers[at].next_tick {
            return;
        }
        let is_listed = self.brokers[at].listed.contains(&self.brokers[at].life);
        let session = match self.brokers[at].current_at {
            None => SessionState::Disconnected,
            Some(_) if self.is_current(at) && is_listed => SessionState::Current,
            Some(_) => SessionState::Reading,
        };
        let (peers, has_contact) = (self.peers(at), self.has_contact(at));
        let broker = &mut self.brokers[at];
        let seen = Observation {
            peers,
            has_heard_peer: std::mem::take(&mut broker.has_heard_peer),
            has_coordinator_answered: has_contact,
            has_held_publish: std::mem::take(&mut broker.has_held_publish),
            has_started: true,
            incarnation: broker.registers_at.is_none().then_some(broker.life),
            session,
            session_timeout: SESSION_TIMEOUT,
        };
        broker.next_tick = self.now + TICK;
        for effect in broker.freshness.tick(self.now, seen) {
            let (to, message) = match effect {
                Effect::CatchUp => (at, Message::Synced),
                Effect::AskPeer(peer) => {
                    let freshness = &self.brokers[at].freshness;
                    let identity =
                        freshness.identity().expect("a broker always has an incarnation");
                    (index(peer), Message::Ask(identity, freshness.role()))
                }
                Effect::CatchUpPeer(peer) => {
                    (index(peer), Message::Load { version: self.committed, is_all: true })
                }
            };
            self.send(at, to, self.now, message);
        }
    }

    fn declare(&mut self, at: usize) {
        let is_serving = self.brokers[at].freshness.role() == BrokerRole::Serving;
        let may_declare = is_serving && self.is_current(at) && self.brokers[at].declaring.is_none();
        if may_declare && self.random.one_in(100) {
            self.committed += 1;
            self.read_tree(at);
            let (version, registered) = (self.committed, self.peers(at));
            let declaration = Declaration { began: self.now, is_repeat: false };
            let peers = self.brokers[at].freshness.peers_to_await(registered);
            for peer in &peers {
                self.send(at, index(*peer), self.now, Message::Load { version, is_all: false });
            }
            self.brokers[at].declaring = Some((version, declaration, peers));
        }
        let broker = &mut self.brokers[at];
        let Some((version, declaration, awaited)) = &mut broker.declaring else { return };
        let before = awaited.len();
        awaited.retain(|peer| broker.freshness.waits_for(self.now, *peer, *declaration));
        self.outcome.skips += (before - awaited.len()) as u64;
        let (version, began, is_answered) = (*version, declaration.began, awaited.is_empty());
        if is_answered {
            broker.declaring = None;
            self.answered = self.answered.max(version);
            self.outcome.declarations += 1;
        } else {
            let awaited = awaited.clone();
            self.check_declaration_wait(at, began, &awaited);
        }
    }

    fn send(&mut self, from: usize, to: usize, asked_at: Instant, message: Message) {
        let delay = match message {
            Message::Synced | Message::Load { .. } => self.fault.coordinator_delay(self.now),
            Message::Ask(..) | Message::Report(_) | Message::Loaded { .. } => STEP,
        };
        self.in_flight.push(Envelope { due: self.now + delay, from, to, asked_at, message });
    }

    fn is_linked(&self, from: usize, to: usize) -> bool {
        from == to || [from, to].iter().all(|at| self.fault.reaches_peers(self.now, *at))
    }

    /// A message waits while its link is down, and a request for metadata until that can be read.
    fn receive(&mut self, at: usize) {
        let may_read = self.is_current(at) && self.has_contact(at);
        let may_read = may_read && self.brokers[at].expires_at.is_some();
        for envelope in std::mem::take(&mut self.in_flight) {
            let needs_read = matches!(envelope.message, Message::Synced | Message::Load { .. });
            let is_due = envelope.to == at && self.now >= envelope.due;
            if is_due && self.is_linked(envelope.from, at) && (may_read || !needs_read) {
                self.handle(&envelope);
            } else if self.now < envelope.asked_at + REQUEST_TIMEOUT {
                self.in_flight.push(envelope);
            }
        }
    }

    fn handle(&mut self, envelope: &Envelope) {
        let Envelope { from, to: at, asked_at, message, .. } = *envelope;
        let peer = self.brokers[from].life;
        match message {
            Message::Synced => {
                self.read_tree(at);
                self.brokers[at].freshness.on_caught_up(asked_at);
            }
            Message::Ask(peer, role) => {
                let broker = &mut self.brokers[at];
                let is_registered = broker.listed.contains(&peer);
                let report = broker.freshness.report_to(self.now, peer, role, is_registered);
                self.send(at, from, asked_at, Message::Report(report));
            }
            Message::Report(report) => {
                self.brokers[at].freshness.on_report(self.now, peer, asked_at, report);
            }
            Message::Load { version, is_all } => {
                self.read_tree(at);
                self.send(at, from, asked_at, Message::Loaded { version, is_all });
            }
            Message::Loaded { is_all: true, .. } => {
                self.brokers[at].freshness.on_peer_caught_up(peer, asked_at);
            }
            Message::Loaded { version, is_all: false } => {
                if let Some((declared, _, awaited)) = &mut self.brokers[at].declaring
                    && *declared == version
                {
                    awaited.retain(|awaited| awaited.broker != peer.broker);
                }
            }
        }
    }
}

fn index(life: BrokerIncarnation) -> usize {
    life.broker.0 as usize
}
