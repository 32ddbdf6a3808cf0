//! The ensemble: one queue's state under compare-and-set, the paths of live brokers, and sessions that end. A model of it, which is as hostile
//! as it may be; in some histories the embedded coordinator that ships answers in its place.
//!
//! One history in three uses the embedded coordinator, whose responses must match the model's.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::embedded::SessionHandle;
use bellwether_coordinator::records::{QueueState, UnknownFields};
use bellwether_protocol::ids::{BrokerId, BrokerLife, Epoch, Member};

use crate::embedded::Embedded;
use crate::random::Random;

/// What the ensemble holds.
#[derive(Debug)]
pub struct Ensemble {
    /// Every state there was; the index is the version.
    states: Vec<QueueState>,
    live: BTreeSet<BrokerLife>,
    /// Of sessions that are not over: since when each is disconnected, if it is.
    sessions: BTreeMap<BrokerLife, Option<u64>>,
    /// The embedded coordinator, if it is what answers; the rest follows what happens in it, and has to come to the same.
    embedded: Option<Embedded>,
}

/// A compare-and-set.
#[derive(Clone, Debug)]
pub struct Cas {
    pub by: BrokerLife,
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

    /// For the reader of a story.
    #[must_use]
    pub fn what_it_is(&self) -> &'static str {
        if self.is_embedded() { "the embedded coordinator" } else { "a modelled ensemble" }
    }

    #[must_use]
    pub fn is_embedded(&self) -> bool {
        self.embedded.is_some()
    }

    /// Time passes.
    pub fn passes(&mut self, now_us: u64) {
        if let Some(embedded) = &mut self.embedded {
            embedded.passes(now_us);
        }
    }

    /// It was away, and counted nobody's silence.
    pub fn came_back(&mut self, now_us: u64) {
        if let Some(embedded) = &mut self.embedded {
            embedded.came_back(now_us);
        }
    }

    /// Servers fall behind, watches are told late, or no longer.
    pub fn falters(&mut self, random: &mut Random, quiet: bool) {
        let Some(embedded) = &mut self.embedded else { return };
        if quiet {
            return embedded.tells_changes();
        }
        match random.between(0, 99) {
            0..5 => embedded.lags(),
            5..7 => embedded.delays_changes(),
            7..20 => embedded.tells_changes(),
            _ => {}
        }
    }

    /// Who is told that something has changed. `None`: everybody.
    pub fn take_told(&mut self) -> Option<Vec<BrokerLife>> {
        self.embedded.as_mut().map(Embedded::take_told)
    }

    /// The state, as a session reads it after a sync, and the life that it names if that one's path was absent then.
    pub fn read(
        &mut self,
        reader: BrokerLife,
    ) -> Option<(QueueState, Version, Option<BrokerLife>)> {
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

    /// The same from a server that may be so many versions behind.
    pub fn read_late(&mut self, reader: BrokerLife, back: u64) -> Option<(QueueState, Version)> {
        match &mut self.embedded {
            Some(embedded) => embedded.read(reader, false),
            None => Some(self.older(back)),
        }
    }

    /// The connection on which a life would send something now.
    #[must_use]
    pub fn line_of(&self, incarnation: BrokerLife) -> Option<SessionHandle> {
        self.embedded.as_ref()?.line_of(incarnation)
    }

    #[must_use]
    pub fn state(&self) -> &QueueState {
        self.states.last().expect("there is one from the beginning")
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
    pub fn is_live(&self, incarnation: BrokerLife) -> bool {
        self.live.contains(&incarnation)
    }

    /// A session begins and puts its path there.
    pub fn register(&mut self, incarnation: BrokerLife) {
        self.live.insert(incarnation);
        self.sessions.insert(incarnation, None);
        if let Some(embedded) = &mut self.embedded {
            embedded.register(incarnation);
        }
    }

    #[must_use]
    pub fn has_session(&self, incarnation: BrokerLife) -> bool {
        self.sessions.contains_key(&incarnation)
    }

    pub fn disconnected(&mut self, incarnation: BrokerLife, now_us: u64) {
        if let Some(since) = self.sessions.get_mut(&incarnation) {
            since.get_or_insert(now_us);
        }
        if let Some(embedded) = &mut self.embedded {
            embedded.disconnected(incarnation);
        }
    }

    pub fn connected(&mut self, incarnation: BrokerLife) {
        if let Some(since) = self.sessions.get_mut(&incarnation) {
            *since = None;
        }
        if let Some(embedded) = &mut self.embedded {
            embedded.connected(incarnation);
        }
    }

    /// Sessions that were disconnected for longer than the time-out.
    #[must_use]
    pub fn overdue(&self, now_us: u64, timeout_us: u64) -> Vec<BrokerLife> {
        if let Some(embedded) = &self.embedded {
            return embedded.overdue();
        }
        let overdue = |since: &u64| now_us.saturating_sub(*since) > timeout_us;
        let all = self.sessions.iter();
        all.filter(|(_, since)| since.as_ref().is_some_and(overdue))
            .map(|(incarnation, _)| *incarnation)
            .collect()
    }

    /// The session is over, and its path with it.
    pub fn end_session(&mut self, incarnation: BrokerLife) {
        self.sessions.remove(&incarnation);
        self.live.remove(&incarnation);
        if let Some(embedded) = &mut self.embedded {
            embedded.end_session(incarnation);
        }
    }

    /// Other brokers are to hold the copies: what a controller does, by a CAS of its own.
    pub fn move_to(&mut self, replicas: Vec<BrokerId>) {
        let (before, state) = (self.version(), QueueState { replicas, ..self.state().clone() });
        self.states.push(state.clone());
        if let Some(embedded) = &mut self.embedded {
            embedded.set(None, before, &state);
            self.expect_the_same();
        }
    }

    /// Applies a CAS, if its session still lives and the version is the one named.
    ///
    /// # Panics
    /// When the embedded coordinator answers otherwise than this rule.
    pub fn apply(&mut self, cas: &Cas) -> Option<Version> {
        let mut applies = self.has_session(cas.by) && cas.version == self.version();
        if let Some(embedded) = &mut self.embedded {
            // What was sent before the session moved to another connection is not carried out.
            applies &= cas.line.is_some() && cas.line == embedded.line_of(cas.by);
            let won = cas.line.and_then(|line| embedded.set(Some(line), cas.version, &cas.state));
            assert_eq!(
                won.is_some(),
                applies,
                "the embedded coordinator and the rule part: {cas:?}"
            );
        }
        if !applies {
            return None;
        }
        self.states.push(cas.state.clone());
        self.expect_the_same();
        Some(self.version())
    }

    fn expect_the_same(&mut self) {
        let Some(truth) = self.embedded.as_mut().map(Embedded::truth) else { return };
        assert_eq!((self.state(), self.version()), (&truth.0, truth.1), "what it holds");
    }
}
