//! Subscribing and unsubscribing, and the choice among the members of a shared subscription.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Machine;
use crate::filter_tree::Target;
use crate::limits::SUBSCRIPTIONS_MAX;
use crate::session::SessionId;
use crate::subscription::Options;
use crate::{Filter, RetainHandling, Subscription};

/// Members take turns while their backlogs differ by less than this.
const BACKLOG_STEP: usize = 64;

/// The most connected members whose backlogs one choice compares.
const CANDIDATES_MAX: usize = 16;

/// How long an absent member keeps the messages that were sent to it, so that it can resume them.
/// It keeps the others for at most this long after a first member has connected.
pub(super) const REASSIGN_DELAY_MS: u64 = 10_000;

/// A shared subscription.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Group {
    /// The next choice starts at this session id.
    turn: u64,
    #[serde(skip)]
    pub(super) members: BTreeSet<SessionId>,
}

impl Machine {
    /// Returns which of the subscriptions were within the limits.
    pub(super) fn subscribe_with_scans(
        &mut self,
        id: SessionId,
        wanted: Vec<(Subscription, RetainHandling)>,
    ) -> Vec<bool> {
        let mut accepted = Vec::with_capacity(wanted.len());
        for (subscription, handling) in wanted {
            let is_new = self.state.sessions[&id].position(&subscription.filter).is_err();
            let fits = !is_new || self.admit_subscription(id, &subscription);
            let is_accepted = subscription.is_valid() && fits;
            accepted.push(is_accepted);
            if !is_accepted {
                continue;
            }
            self.schedule_reassignment(id, &subscription.filter);
            self.add_subscription(id, subscription.clone());
            if handling.sends_retained(is_new) {
                self.start_scans(id, &subscription);
            }
        }
        self.advance_scans(id, 0);
        accepted
    }

    pub(super) fn admit_subscription(
        &mut self,
        id: SessionId,
        subscription: &Subscription,
    ) -> bool {
        self.state.sessions[&id].subscriptions.len() < SUBSCRIPTIONS_MAX
            && self.admit_record(subscription.bytes(), None)
    }

    /// Adds a subscription, or replaces the one with its filter.
    pub(super) fn add_subscription(&mut self, id: SessionId, subscription: Subscription) {
        let filter = &subscription.filter;
        let session = &self.state.sessions[&id];
        if filter.shared().is_some() {
            self.state.groups.entry(filter.clone()).or_default().members.insert(id);
            let group = Target::Group(Arc::new(filter.clone()));
            self.index.filters.insert(filter, group, Options::default());
        } else if session.is_persistent || session.connection_at(self.node).is_some() {
            self.index.filters.insert(filter, Target::Session(id), subscription.options());
        } else {
            self.index.remote_filters.insert(filter, Target::Session(id), Options::default());
        }
        let session = self.state.session(id);
        match session.position(filter) {
            Ok(at) => session.subscriptions[at] = subscription,
            Err(at) => {
                self.index.subscriptions += 1;
                self.index.subscriptions_added += 1;
                self.index.bytes += subscription.bytes();
                session.subscriptions.insert(at, subscription);
            }
        }
    }

    /// Returns whether the subscription existed. Its messages in the backlog are still delivered.
    pub(super) fn unsubscribe(&mut self, id: SessionId, filter: &Filter) -> bool {
        let session = self.state.session(id);
        let Ok(at) = session.position(filter) else { return false };
        let removed = session.subscriptions.remove(at);
        session.backlog.extension.orphans_below = session.backlog.next_seq;
        self.cancel_scan(id, filter);
        self.index.subscriptions -= 1;
        self.index.bytes -= removed.bytes();
        let Some(group) = self.state.groups.get_mut(filter) else {
            self.index.filters.remove(filter, &Target::Session(id));
            self.index.remote_filters.remove(filter, &Target::Session(id));
            return true;
        };
        group.members.remove(&id);
        if group.members.is_empty() {
            self.state.groups.remove(filter);
            self.index.filters.remove(filter, &Target::Group(Arc::new(filter.clone())));
        }
        true
    }

    /// The member that gets a group's next message: a connected one with a short backlog if there
    /// is one, and otherwise a disconnected one whose session goes on.
    pub(super) fn choose_member(&mut self, filter: &Filter) -> Option<(SessionId, Options)> {
        let group = self.state.groups.get_mut(filter)?;
        let sessions = &self.state.sessions;
        let members = &group.members;
        let turn = SessionId(group.turn);
        let in_turn = || members.range(turn..).chain(members.range(..turn)).copied();
        let connected = in_turn().filter(|id| sessions[id].connection.is_some());
        let backlog_steps = |id: &SessionId| sessions[id].backlog.entries.len() / BACKLOG_STEP;
        let least_loaded = connected.take(CANDIDATES_MAX).min_by_key(backlog_steps);
        let id = match least_loaded {
            Some(id) => id,
            None => in_turn().find(|id| sessions[id].expiry_s > 0)?,
        };
        group.turn = id.0 + 1;
        let session = &sessions[&id];
        let at = session.position(filter).ok()?;
        Some((id, session.subscriptions[at].options()))
    }

    /// If `id` is a group's only connected member, schedules a check of the others' backlogs. They
    /// got the messages while nobody was connected, and may never return.
    pub(super) fn schedule_reassignment(&mut self, id: SessionId, filter: &Filter) {
        let Some(group) = self.state.groups.get(filter) else { return };
        let sessions = &self.state.sessions;
        let now_ms = self.state.now_ms;
        let others = group.members.iter().copied().filter(|other| *other != id);
        if others.clone().any(|other| sessions[&other].connection.is_some()) {
            return;
        }
        let waiting: Vec<_> =
            others.filter(|it| !sessions[it].backlog.entries.is_empty()).collect();
        let at_ms = Some(now_ms + REASSIGN_DELAY_MS);
        for other in waiting {
            self.update(other, |session| session.backlog.expect_expiry(at_ms, now_ms));
        }
    }

    /// Those of `filters` that are shared subscriptions with a connected member.
    pub(super) fn attended_groups<'a>(
        &self,
        filters: impl Iterator<Item = &'a Filter>,
    ) -> BTreeSet<Filter> {
        let is_connected = |member: &SessionId| self.state.sessions[member].connection.is_some();
        let groups: BTreeMap<_, _> =
            filters.filter_map(|it| self.state.groups.get_key_value(it)).collect();
        let attended = groups.into_iter().filter(|(_, it)| it.members.iter().any(is_connected));
        attended.map(|(filter, _)| filter.clone()).collect()
    }
}
