//! What a connection tells the deduplicating queues that it publishes to: its user, whether it has
//! received a message's id, and which of their messages it has just removed. A publish is then
//! judged after the connection's earlier settles and before its later ones, without waiting for
//! either (G26).

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_cluster::metadata::KeyCheck;
use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::ids::{OffsetRange, QueueId};
use bellwether_queue::merged;
use bellwether_shard::names::QueueKind;
use bytes::Bytes;

use super::outbound::{Deduplicating, Route};
use super::topology::Client;

/// The most ranges in [`Sender::settled`], which every attempt carries.
const RANGES_MAX: usize = 256;

/// The messages that a transaction removes once its publishes are stored.
#[derive(Default)]
pub struct Settling(BTreeMap<QueueId, Vec<OffsetRange>>);

impl Settling {
    pub fn add(&mut self, queue: QueueId, offsets: Vec<OffsetRange>) {
        let known = self.0.entry(queue).or_default();
        known.extend(offsets);
        *known = bounded(std::mem::take(known));
    }
}

impl Client {
    /// The value of [`Route::deduplicating`] for these queues.
    pub fn deduplicating(&self, queues: &[QueueId]) -> Vec<Deduplicating> {
        let target = |(queue, check): (QueueId, KeyCheck)| {
            // Without a user, the messages of different users can share a batch.
            let user = self.admission.user().filter(|_| check != KeyCheck::Header);
            let sender = Sender { user: user.map(|user| user.name.clone()), ..Sender::default() };
            Deduplicating { queue, check, sender: Arc::new(sender) }
        };
        // The connection records no ids then, so its messages must get no keys by id later.
        let needs_sender = |(_, check): &(QueueId, KeyCheck)| *check != KeyCheck::Exchange;
        let checks = self.service.catalog.deduplicating(queues);
        checks.into_iter().filter(needs_sender).map(target).collect()
    }

    /// Whether a queue of `route` checks message ids, and the connection may have received that of
    /// a message with these headers.
    pub fn is_retry(&self, route: &Route, headers: Option<&[u8]>) -> bool {
        let Some(headers) = headers else { return false };
        let since = || self.service.catalog.checks_message_ids_since(&self.host);
        route.deduplicating.iter().any(|target| target.check != KeyCheck::Header)
            && self.inbox_budget.may_have_received(&Bytes::copy_from_slice(headers), since)
    }

    /// Records the id of a message that the connection gets from the topic log.
    pub fn note_topic_delivery(&self, headers: Option<&Bytes>) {
        let Some(headers) = headers else { return };
        let catalog = &self.service.catalog;
        let checks_ids =
            catalog.checks_message_ids_since(&self.host).is_some() || !catalog.is_up_to_date();
        self.inbox_budget.note_delivery(headers, checks_ids, &self.service.metrics);
    }

    /// `route` with what the connection's deliveries mean for a message with these headers, if they
    /// matter to its queues.
    pub fn with_deliveries(
        &self,
        route: &Route,
        headers: Option<&[u8]>,
        settling: &Settling,
    ) -> Option<Arc<Route>> {
        let mut changed = self.is_retry(route, headers).then(|| route.retrying());
        for (at, target) in route.deduplicating.iter().enumerate() {
            let settled = self.settled(target, settling);
            if !settled.is_empty() {
                let sender =
                    &mut changed.get_or_insert_with(|| route.clone()).deduplicating[at].sender;
                Arc::make_mut(sender).settled = settled;
            }
        }
        changed.map(Arc::new)
    }

    fn settled(&self, target: &Deduplicating, settling: &Settling) -> Vec<OffsetRange> {
        if QueueKind::of(target.queue).is_stream() || target.check == KeyCheck::Deferred {
            return Vec::new();
        }
        let mut settled = self.inbox_budget.leaving(target.queue);
        settled.extend(settling.0.get(&target.queue).into_iter().flatten());
        bounded(settled)
    }
}

impl Route {
    /// The same route for a retry, which queues that check message ids must store.
    #[must_use]
    pub fn retrying(&self) -> Route {
        let mut route = self.clone();
        for target in route.deduplicating.iter_mut().filter(|it| it.check != KeyCheck::Header) {
            target.sender = Arc::new(Sender::clone(&target.sender).retrying());
        }
        route
    }
}

/// Sorts `ranges`, and joins those beyond the limit. An offset too many can let a duplicate
/// through, but drops nothing.
fn bounded(ranges: Vec<OffsetRange>) -> Vec<OffsetRange> {
    let mut ranges = merged(ranges);
    if ranges.len() > RANGES_MAX {
        let end = ranges[ranges.len() - 1].end;
        ranges.truncate(RANGES_MAX);
        ranges[RANGES_MAX - 1].end = end;
    }
    ranges.shrink_to_fit();
    ranges
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Offset;

    use super::*;

    #[test]
    fn bounded_ranges_keep_every_offset() {
        let even = (0..1_000).rev().map(|at| Offset(2 * at));
        let settled = bounded(even.clone().map(|at| OffsetRange::new(at, at.plus(1))).collect());
        let sender = Sender { settled, ..Sender::default() };
        assert_eq!(sender.settled.len(), RANGES_MAX);
        assert_eq!(even.filter(|at| sender.has_settled(*at)).count(), 1_000);
        assert!(!sender.has_settled(Offset(1)) && !sender.has_settled(Offset(1_999)));
    }
}
