//! Whether a broker may use a tree, judged by the position in its copy.
//!
//! A verdict of [`StateLoss::Outdated`] stops the whole cluster, so it needs proof: the tree lacks
//! a write that the coordinator acknowledged to this broker, or the broker was fenced. A broker
//! that has strayed from the tree proves nothing about it, and waits alone.

use bellwether_protocol::ids::Member;

use super::RebuildError;
use super::copy::{Counter, Position};
use super::generation::Head;
use super::history::History;
use crate::coordinator::Coordinator;
use crate::paths;
use crate::records::StoreRecord;
use crate::state_loss::StateLoss;

/// What a broker must do about a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Join,
    Wait(StateLoss),
    /// The tree was rebuilt without this data directory, whose logs may conflict with the queues'.
    LeftOut,
}

/// What a tree says about one broker.
#[derive(Clone, Debug)]
pub struct Evidence {
    pub head: Head,
    position: Option<Position>,
    stamp: Option<Counter>,
    /// The tree lacks a session or a write that is part of the broker's history.
    lacks_history: bool,
    has_strayed: bool,
    knows_store: bool,
    is_loss_accepted: bool,
}

impl Evidence {
    /// Reads the evidence. Call [`Coordinator::sync`] first, or a lagging server looks outdated.
    ///
    /// # Errors
    /// The coordinator did not answer, or a document cannot be parsed.
    pub async fn read(
        session: &dyn Coordinator,
        me: Member,
        position: Option<Position>,
        history: Option<History>,
    ) -> Result<Evidence, RebuildError> {
        let head = Head::read(session).await?;
        let joined = position.map_or(0, |position| position.generation);
        let all =
            [paths::stamp(joined, me.broker), paths::store(me.broker), paths::loss_accepted()];
        let mut documents = session.read_many(&all).await?.into_iter();
        let stamp = documents.next().flatten().map(|stamp| Counter(stamp.version.0));
        let store =
            documents.next().flatten().map(|it| StoreRecord::parse(&it.bytes)).transpose()?;
        let knows_store =
            store.is_some_and(|it| it.store == me.store || it.former.contains(&me.store));
        let is_loss_accepted = documents.next().flatten().is_some();
        let (mut lacks_history, mut has_strayed) = (false, false);
        let generation = head.generation.map(|(generation, _)| generation);
        if let Some(own) = history.filter(|own| Some(own.generation) == generation) {
            let found = History::read(session, own.generation).await?;
            lacks_history = own.is_ahead_of(&found, me.broker);
            has_strayed = own.has_strayed_from(&found, me.broker);
        }
        Ok(Evidence {
            head,
            position,
            stamp,
            lacks_history,
            has_strayed,
            knows_store,
            is_loss_accepted,
        })
    }

    /// Whether the tree has all writes of the broker, and is of a generation that it may join.
    #[must_use]
    pub fn has_own_writes(&self) -> bool {
        !self.lacks_history
            && self.position.zip(self.stamp).is_some_and(|(position, stamp)| {
                position.fenced_below == position.generation
                    && stamp.compare(position.stamp).is_ge()
            })
    }

    #[must_use]
    pub fn verdict(&self, has_logs: bool) -> Verdict {
        if self.head.mark.is_some() {
            return Verdict::Wait(StateLoss::Marked);
        }
        if self.head.cluster.is_none() {
            return Verdict::Wait(StateLoss::Empty);
        }
        let generation = self.head.generation.map(|(generation, _)| generation);
        let number = generation.map_or(0, |generation| generation.number);
        let is_left_out = number > 1 && has_logs && !self.knows_store;
        let as_newcomer = if is_left_out { Verdict::LeftOut } else { Verdict::Join };
        let Some(position) = self.position else { return as_newcomer };
        let outdated = Verdict::Wait(match position.followed_outdated {
            true => StateLoss::Diverged,
            false => StateLoss::Outdated,
        });
        if !self.head.has_copies() {
            return outdated;
        }
        if generation.is_none_or(|generation| generation.lineage != position.lineage) {
            return match self.is_loss_accepted {
                true => Verdict::Join,
                false => Verdict::Wait(StateLoss::Replaced),
            };
        }
        let is_stray = position.fenced_below == position.generation
            && (self.has_strayed || position.followed_outdated);
        match position.generation.cmp(&number) {
            std::cmp::Ordering::Equal if self.has_own_writes() => Verdict::Join,
            std::cmp::Ordering::Equal if is_stray => Verdict::Wait(StateLoss::Stray),
            std::cmp::Ordering::Less if position.fenced_below <= number || !self.knows_store => {
                as_newcomer
            }
            _ => outdated,
        }
    }
}
