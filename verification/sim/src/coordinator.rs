//! The simulated ensemble: one queue's state under compare-and-set, the paths of live brokers, and
//! expiring sessions. The model is as adversarial as the coordinator's contract allows.
//!
//! One history in three uses the embedded coordinator, whose responses must match the model's.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::embedded::SessionHandle;
use bellwether_coordinator::records::{QueueState, UnknownFields};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Member};

use crate::embedded::Embedded;
use crate::random::Random;

/// The ensemble's state.
#[derive(Debug)]
pub struct Ensemble {
    /// All past states, indexed by version.
    states: Vec<QueueState>,
    live: BTreeSet<BrokerIncarnation>,
    /// The open sessions, each with the time of its disconnect if it is disconnected.
    sessions: BTreeMap<BrokerIncarnation, Option<u64>>,
    /// The embedded coordinator, if this history uses it. The other fields mirror it and must agree
    /// with it.
    embedded: Option<Embedded>,
}

/// A compare-and-set.
#[derive(Clone, Debug)]
pub struct Cas {
    pub by: BrokerIncarnation,
    pub version: Version,
    pub state: QueueState,
    /// The connection that it was sent on.
    pub line: Option<SessionHandle>,
}

impl Ensemble {
    #[must_use]
    pub fn new(isr: Vec<Member>, min_isr: u8, embedded: bool) -> Ensemble {
        let state = QueueState {
            epoch: Epoch(0),
            leader: None,
            replicas: isr.iter().map(|member| member.broker).collect(),
            isr,
            min_isr,
            given_up: Vec::new(),
            history: Default::default(),
            unknown: UnknownFields::new(),
        };
        let embedded = embedded.then(|| Embedded::new(&state));
        let (live, sessions) = (BTreeSet::new(), BTreeMap::new());
        Ensemble { states: vec![state], live, sessions, embedded }
    }

    /// The kind of coordinator, for the trace.
    #[must_use]
    pub fn description(&self) -> &'static str {
        if self.is_embedded() { "the embedded coordinator" } else { "a modelled ensemble" }
    }

    #[must_use]
    pub fn is_embedded(&self) -> bool {
        self.embedded.is_some()
    }

    /// Advances the time.
    pub fn advance_time(&mut self, now_us: u64) {
        if let Some(embedded) = &mut self.embedded {
            embedded.advance_time(now_us);
        }
    }

    /// Restarts the session timers after an outage.
    pub fn outage_ended(&mut self, now_us: u64) {
        if let Some(embedded) = &mut self.embedded {
            embedded.outage_ended(now_us);
        }
    }

    /// Injects random faults: lagging servers, and watch notifications that are delayed or resumed.
    pub fn inject_faults(&mut self, random: &mut Random, quiet: bool) {
        let Some(embedded) = &mut self.embedded else { return };
        if quiet {
            return embedded.resume_notifications();
        }
        match random.between(0, 99) {
            0..5 => embedded.lags(),
            5..7 => embedded.delay_notifications(),
            7..20 => embedded.resume_notifications(),
            _ => {}
        }
    }

    /// The incarnations that were notified of a change. `None` means all of them.
    pub fn take_notified(&mut self) -> Option<Vec<BrokerIncarnation>> {
        self.embedded.as_mut().map(Embedded::take_notified)
    }

    /// Reads the state after a sync. Also returns the leader if its live path is absent.
    pub fn read(
        &mut self,
        reader: BrokerIncarnation,
    ) -> Option<(QueueState, Version, Option<BrokerIncarnation>)> {
        let Some(embedded) = &mut self.embedded else {
            let (state, version) = (self.state().clone(), self.version());
            let gone = state.leader.filter(|leader| !self.is_live(*leader));
            return Some((state, version, gone));
        };
        let (state, version) = embedded.read(reader, true)?;
        let gone = match state.leader {
            Some(leader) if !embedded.sees(reader, leader)? => Some(leader),
            Some(_) | None => None,
        };
        Some((state, version, gone))
    }

    /// Reads the state from a server that may be `back` versions behind.
    pub fn read_late(
        &mut self,
        reader: BrokerIncarnation,
        back: u64,
    ) -> Option<(QueueState, Version)> {
        match &mut self.embedded {
            Some(embedded) => embedded.read(reader, false),
            None => Some(self.older(back)),
        }
    }

    /// The current connection of an incarnation's session.
    #[must_use]
    pub fn connection_of(&self, incarnation: BrokerIncarnation) -> Option<SessionHandle> {
        self.embedded.as_ref()?.connection_of(incarnation)
    }

    #[must_use]
    pub fn state(&self) -> &QueueState {
        self.states.last().expect("the initial state exists")
    }

    #[must_use]
    pub fn version(&self) -> Version {
        Version(self.states.len() as i32 - 1)
    }

    /// An older state with its version, as a server that lags behind would show it.
    #[must_use]
    fn older(&self, back: u64) -> (QueueState, Version) {
        let index = self.states.len().saturating_sub(1 + back as usize);
        (self.states[index].clone(), Version(index as i32))
    }

    #[must_use]
    pub fn is_live(&self, incarnation: BrokerIncarnation) -> bool {
        self.live.contains(&incarnation)
    }

    /// Opens a session and creates its live path.
    pub fn register(&mut self, incarnation: BrokerIncarnation) {
        self.live.insert(incarnation);
        self.sessions.insert(incarnation, None);
        if let Some(embedded) = &mut self.embedded {
            embedded.register(incarnation);
        }
    }

    #[must_use]
    pub fn has_session(&self, incarnation: BrokerIncarnation) -> bool {
        self.sessions.contains_key(&incarnation)
    }

    pub fn disconnected(&mut self, incarnation: BrokerIncarnation, now_us: u64) {
        if let Some(since) = self.sessions.get_mut(&incarnation) {
            since.get_or_insert(now_us);
        }
        if let Some(embedded) = &mut self.embedded {
            embedded.disconnected(incarnation);
        }
    }

    pub fn connected(&mut self, incarnation: BrokerIncarnation) {
        if let Some(since) = self.sessions.get_mut(&incarnation) {
            *since = None;
        }
        if let Some(embedded) = &mut self.embedded {
            embedded.connected(incarnation);
        }
    }

    /// Sessions that have been disconnected for longer than the timeout.
    #[must_use]
    pub fn overdue(&self, now_us: u64, timeout_us: u64) -> Vec<BrokerIncarnation> {
        if let Some(embedded) = &self.embedded {
            return embedded.overdue();
        }
        let overdue = |since: &u64| now_us.saturating_sub(*since) > timeout_us;
        let all = self.sessions.iter();
        all.filter(|(_, since)| since.as_ref().is_some_and(overdue))
            .map(|(incarnation, _)| *incarnation)
            .collect()
    }

    /// Ends a session and removes its live path.
    pub fn end_session(&mut self, incarnation: BrokerIncarnation) {
        self.sessions.remove(&incarnation);
        self.live.remove(&incarnation);
        if let Some(embedded) = &mut self.embedded {
            embedded.end_session(incarnation);
        }
    }

    /// Reassigns the replicas with a CAS, as the controller does.
    pub fn move_to(&mut self, replicas: Vec<BrokerId>) {
        let (before, state) = (self.version(), QueueState { replicas, ..self.state().clone() });
        self.states.push(state.clone());
        if let Some(embedded) = &mut self.embedded {
            embedded.set(None, before, &state);
            self.assert_matches_embedded();
        }
    }

    /// Applies a CAS if its session is open and its expected version matches.
    ///
    /// # Panics
    /// If the embedded coordinator disagrees with the model.
    pub fn apply(&mut self, cas: &Cas) -> Option<Version> {
        let mut applies = self.has_session(cas.by) && cas.version == self.version();
        if let Some(embedded) = &mut self.embedded {
            // A request sent before the session moved to another connection is not applied.
            applies &= cas.line.is_some() && cas.line == embedded.connection_of(cas.by);
            let won = cas.line.and_then(|line| embedded.set(Some(line), cas.version, &cas.state));
            assert_eq!(
                won.is_some(),
                applies,
                "the embedded coordinator disagrees with the model: {cas:?}"
            );
        }
        if !applies {
            return None;
        }
        self.states.push(cas.state.clone());
        self.assert_matches_embedded();
        Some(self.version())
    }

    fn assert_matches_embedded(&mut self) {
        let Some(truth) = self.embedded.as_mut().map(Embedded::truth) else { return };
        assert_eq!((self.state(), self.version()), (&truth.0, truth.1), "the stored states differ");
    }
}
