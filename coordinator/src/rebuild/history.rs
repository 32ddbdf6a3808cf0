//! The identity of a tree's history, which tells a fork from a rollback.
//!
//! Each broker's part of a history is its stamp and its last sessions, which have random ids. A
//! broker keeps all parts, as it last read them, in its copy. A tree that lacks the broker's own
//! writes was *rolled back* if it has nothing else that is new to the broker. Otherwise the two
//! histories have *forked*: brokers have run on two copies of the tree.
//!
//! A broker is *stray* if its side of a fork began with new sessions on a copy that the other side
//! had already left behind, and has no more brokers than that side. At most one side is stray,
//! unless both have forgotten the fork's first sessions. Clocks matter only if both sides began with
//! new sessions.

use std::collections::BTreeMap;

use bellwether_protocol::ids::BrokerId;
use serde::{Deserialize, Serialize};

use super::copy::Counter;
use super::generation::{Generation, put};
use super::{RebuildError, from_json, to_json};
use crate::coordinator::Coordinator;
use crate::paths;

/// Sessions remembered for each broker. Every broker saves all of them with each read of the tree.
pub(super) const SESSIONS_MAX: usize = 16;
const WHAT: &str = "list of a broker's sessions";

/// What each broker has contributed to a tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    pub generation: Generation,
    pub(super) parts: BTreeMap<u32, Part>,
}

/// One broker's writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    pub stamp: Counter,
    /// Oldest first.
    pub sessions: Vec<Session>,
}

/// An entry of `/revisions/<generation>.<id>.sessions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Session {
    pub id: u64,
    /// Counts the broker's sessions in this generation.
    pub number: u64,
    /// The broker's stamp before the session's first write.
    pub stamp: Counter,
    /// Unix time in milliseconds, by the broker's clock.
    pub at_ms: u64,
}

/// What one side of a fork has and the other lacks.
struct Side {
    brokers: usize,
    /// Bounds on when it began. `None` is within a session that both sides know.
    earliest_ms: Option<u64>,
    latest_ms: Option<u64>,
}

impl History {
    /// Adds a session of `broker`, whose stamp is `stamp`, to the tree.
    ///
    /// # Errors
    /// The coordinator did not answer, or another process has the broker's id.
    pub async fn add_session(
        session: &dyn Coordinator,
        generation: Generation,
        (broker, stamp): (BrokerId, Counter),
        now_ms: u64,
    ) -> Result<(), RebuildError> {
        let path = paths::sessions(generation.number, broker);
        let stored = session.read(&path).await?;
        let sessions = stored.as_ref().map(|it| from_json(WHAT, &it.bytes)).transpose()?;
        let mut part = Part { stamp, sessions: sessions.unwrap_or_default() };
        part.add_session(now_ms);
        let version = stored.map(|document| document.version);
        session.write(vec![put(path, to_json(&part.sessions), version)]).await?;
        Ok(())
    }

    /// Reads the tree's history.
    ///
    /// # Errors
    /// The coordinator did not answer, or a document cannot be parsed.
    pub async fn read(
        session: &dyn Coordinator,
        generation: Generation,
    ) -> Result<History, RebuildError> {
        let (number, names) = (generation.number, session.children(&paths::revisions()).await?);
        let prefix = format!("{number}.");
        let broker = |name: &String| name.strip_prefix(&prefix)?.parse().ok().map(BrokerId);
        let brokers = Vec::from_iter(names.iter().filter_map(broker));
        let both = |id: &BrokerId| [paths::stamp(number, *id), paths::sessions(number, *id)];
        let documents = session.read_many(&Vec::from_iter(brokers.iter().flat_map(both))).await?;
        let mut parts = BTreeMap::new();
        for (broker, pair) in brokers.iter().zip(documents.chunks(2)) {
            let [Some(stamp), sessions] = pair else { continue };
            let sessions = sessions.as_ref().map(|it| from_json(WHAT, &it.bytes)).transpose()?;
            let (stamp, sessions) = (Counter(stamp.version.0), sessions.unwrap_or_default());
            parts.insert(broker.0, Part { stamp, sessions });
        }
        Ok(History { generation, parts })
    }

    /// Sets the stamp that `owner` had before it read this history. The reads are not atomic, so
    /// the other parts are known to include only what happened before that write.
    #[must_use]
    pub fn as_seen_by(mut self, owner: BrokerId, stamp: Counter) -> History {
        self.parts.entry(owner.0).or_default().stamp = stamp;
        self
    }

    /// Whether `other` lacks a write or a session of `broker` that this history has.
    #[must_use]
    pub fn is_ahead_of(&self, other: &History, broker: BrokerId) -> bool {
        self.generation == other.generation && self.part(broker.0).is_ahead_of(other.part(broker.0))
    }

    /// Whether `owner`, which saw this history, has strayed from `other`. That must be a tree's
    /// history, or that of a broker which is ahead of this one.
    #[must_use]
    pub fn has_strayed_from(&self, other: &History, owner: BrokerId) -> bool {
        let (ours, theirs) = (self.side(other), other.side(self));
        self.is_ahead_of(other, owner)
            && ours.brokers <= theirs.brokers
            && ours.latest_ms > theirs.earliest_ms
    }

    fn side(&self, other: &History) -> Side {
        let (earliest_ms, latest_ms) = (Some(u64::MAX), Some(u64::MAX));
        let mut side = Side { brokers: 0, earliest_ms, latest_ms };
        for (broker, part) in &self.parts {
            if part.is_ahead_of(other.part(*broker)) {
                let (earliest_ms, latest_ms) = part.diverged_at(other.part(*broker));
                side.brokers += 1;
                side.earliest_ms = side.earliest_ms.min(earliest_ms);
                side.latest_ms = side.latest_ms.min(latest_ms);
            }
        }
        side
    }

    fn part(&self, broker: u32) -> &Part {
        static UNKNOWN: Part = Part { stamp: Counter(0), sessions: Vec::new() };
        self.parts.get(&broker).unwrap_or(&UNKNOWN)
    }
}

impl Part {
    pub fn add_session(&mut self, at_ms: u64) {
        let number = self.next_number();
        self.sessions.push(Session { id: rand::random(), number, stamp: self.stamp, at_ms });
        self.sessions.drain(..self.sessions.len().saturating_sub(SESSIONS_MAX));
    }

    fn next_number(&self) -> u64 {
        self.sessions.last().map_or(0, |last| last.number + 1)
    }

    fn is_ahead_of(&self, other: &Part) -> bool {
        self.stamp.compare(other.stamp).is_gt()
            || self.sessions.last().is_some_and(|last| !other.may_include(last))
    }

    /// A session older than all that are remembered proves nothing.
    fn may_include(&self, session: &Session) -> bool {
        self.sessions.iter().any(|known| known.id == session.id)
            || self.sessions.first().is_some_and(|oldest| session.number < oldest.number)
    }

    /// Bounds on the time of the first write that `other` lacks, as in [`Side`].
    fn diverged_at(&self, other: &Part) -> (Option<u64>, Option<u64>) {
        match self.sessions.iter().find(|session| !other.may_include(session)) {
            Some(first) if first.number > other.next_number() => (None, Some(first.at_ms)),
            Some(first) if first.stamp.compare(other.stamp).is_le() => {
                (Some(first.at_ms), Some(first.at_ms))
            }
            Some(_) | None => (None, None),
        }
    }
}
