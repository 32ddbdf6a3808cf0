//! Routing history that outlives the send window: how many queues each message reached, and the
//! last binding stamp for each address.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::Seq;

use super::window::Address;

/// The maximum number of message runs whose queue count is kept. One address with stable bindings
/// needs only one.
const QUEUES_RUNS_MAX: usize = 4096;

/// The maximum number of addresses whose last stamp is kept. Beyond it all are forgotten. A message
/// without an expected stamp may end with an unknown outcome if a disconnect loses its route report.
const LAST_STAMPS_MAX: usize = 1024;

/// How long a producer counts as having too many addresses after it exceeded [`LAST_STAMPS_MAX`].
const CROWDED_TIME: Duration = Duration::from_mins(1);

/// How long new messages state no expected route after one was wrong. A wrong expectation costs a
/// rewind, so this bounds the cost of bindings that change constantly.
const EXPECTATION_PAUSE: Duration = Duration::from_secs(2);

/// An address whose stamp changes twice within this time gets no expected route for as long. Its
/// stamp probably depends on the message: headers can decide which exchanges a message visits.
const VARIATION_WINDOW: Duration = Duration::from_mins(1);

/// The hash of an address. A collision only causes a wrong expectation, which the broker refuses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct AddressId(u64);

/// The stamps reported for one address. Times are those at which the batches were opened.
#[derive(Debug)]
struct AddressStamps {
    last: u64,
    /// No expectation has proved wrong since `last` was reported.
    is_current: bool,
    changed_at: Option<Instant>,
    varies_until: Option<Instant>,
}

/// Recent routing results reported by brokers.
#[derive(Debug, Default)]
pub(super) struct RouteHistory {
    /// The most recent runs, as first sequence number, last sequence number and queue count.
    runs: VecDeque<(u64, u64, u32)>,
    /// The most recent addresses, each with its last binding stamp.
    last: HashMap<AddressId, AddressStamps>,
    crowded_until: Option<Instant>,
    /// Batches opened before this time state no expected route.
    expects_from: Option<Instant>,
}

impl RouteHistory {
    /// Records that messages `first..=last` were routed to `queues` queues.
    pub(super) fn record_queue_count(&mut self, first: u64, last: u64, queues: u32) {
        match self.runs.back_mut() {
            Some((_, end, same)) if *same == queues && *end + 1 == first => *end = last,
            // A resent message is reported again.
            Some((from, end, same)) if *same == queues && *from <= first && last <= *end => {}
            _ => self.runs.push_back((first, last, queues)),
        }
        if self.runs.len() > QUEUES_RUNS_MAX {
            self.runs.pop_front();
        }
    }

    /// The queue count for the last send of a message, if still recorded.
    pub(super) fn queues_of(&self, seq: Seq) -> Option<u32> {
        let mut latest = self.runs.iter().rev();
        let run = latest.find(|(first, last, _)| (*first..=*last).contains(&seq.0));
        run.map(|(_, _, queues)| *queues)
    }

    /// Identifies an address.
    pub(super) fn id_of(&self, address: &Address) -> AddressId {
        AddressId(self.last.hasher().hash_one(address))
    }

    /// Whether the producer uses more addresses than the history holds.
    pub(super) fn is_crowded(&self, now: Instant) -> bool {
        self.crowded_until.is_some_and(|until| now < until)
    }

    /// Records the binding stamp of a batch for `address` that was opened at `opened`.
    pub(super) fn record_stamp(&mut self, address: AddressId, stamp: u64, opened: Instant) {
        if self.last.len() >= LAST_STAMPS_MAX && !self.last.contains_key(&address) {
            self.last.clear();
            self.crowded_until = Some(opened + CROWDED_TIME);
        }
        let known = self.last.entry(address).or_insert(AddressStamps {
            last: stamp,
            is_current: true,
            changed_at: None,
            varies_until: None,
        });
        if known.last != stamp {
            if known.changed_at.is_some_and(|before| opened < before + VARIATION_WINDOW) {
                known.varies_until = known.varies_until.max(Some(opened + VARIATION_WINDOW));
            }
            known.changed_at = known.changed_at.max(Some(opened));
        }
        (known.last, known.is_current) = (stamp, true);
    }

    /// Distrusts the stamps after one proved outdated, and expects none for [`EXPECTATION_PAUSE`].
    pub(super) fn suspend_expectations(&mut self, now: Instant) {
        for known in self.last.values_mut() {
            known.is_current = false;
        }
        self.expects_from = Some(now + EXPECTATION_PAUSE);
    }

    /// The stamp to expect for a batch opened at `opened`: the last one recorded for `address`.
    pub(super) fn expected_stamp(&self, address: AddressId, opened: Instant) -> Option<u64> {
        if self.expects_from.is_some_and(|from| opened < from) {
            return None;
        }
        let known = self.last.get(&address)?;
        let varies = known.varies_until.is_some_and(|until| opened < until);
        (known.is_current && !varies).then_some(known.last)
    }

    /// The stamp to expect for messages with these addresses, if it is the same for all.
    pub(super) fn common_stamp(
        &self,
        mut addresses: impl Iterator<Item = AddressId>,
        opened: Instant,
    ) -> Option<u64> {
        let first = addresses.next()?;
        let stamp = self.expected_stamp(first, opened)?;
        let agrees = |other| other == first || self.expected_stamp(other, opened) == Some(stamp);
        addresses.all(agrees).then_some(stamp)
    }

    #[cfg(test)]
    pub(super) fn runs(&self) -> usize {
        self.runs.len()
    }
}
