//! Forward compatibility for unknown fields *inside* a document's entries, such as a member, an
//! election or a binding.
//!
//! The fields are written back with their entry as long as that entry is unchanged. Replacing an
//! entry drops them, because they described the old one.

use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Member};

use super::history::Cleared;
use super::{Committed, Election, Resignation, UncleanElection, UnknownFields};

/// Unknown fields, keyed by entry. Usually empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownEntryFields<E>(Vec<(E, UnknownFields)>);

impl<E> Default for UnknownEntryFields<E> {
    fn default() -> UnknownEntryFields<E> {
        UnknownEntryFields(Vec::new())
    }
}

impl<E: PartialEq> UnknownEntryFields<E> {
    pub(crate) fn insert(&mut self, entry: E, fields: UnknownFields) {
        if !fields.is_empty() {
            self.0.push((entry, fields));
        }
    }

    pub(crate) fn get(&self, entry: &E) -> UnknownFields {
        let found = self.0.iter().find(|(kept, _)| kept == entry);
        found.map(|(_, fields)| fields.clone()).unwrap_or_default()
    }
}

/// Unknown fields inside the entries of a queue state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnknownStateFields {
    pub(super) isr: UnknownEntryFields<Member>,
    pub(super) given_up: UnknownEntryFields<Member>,
    pub(super) elections: UnknownEntryFields<Election>,
    pub(super) resigned: UnknownEntryFields<Resignation>,
    pub(super) committed: UnknownEntryFields<Committed>,
    /// Keyed by the forced leader's epoch and incarnation, so that clearing the record keeps its
    /// fields.
    pub(super) tainted: UnknownEntryFields<(Epoch, BrokerIncarnation)>,
    pub(super) cleared: UnknownEntryFields<Cleared>,
}

impl UnknownStateFields {
    pub(super) fn taint(&self, taint: &UncleanElection) -> UnknownFields {
        self.tainted.get(&(taint.epoch, taint.by))
    }
}
