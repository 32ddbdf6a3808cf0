//! Tracks the unsettled offsets that the application holds, by attachment generation. The consumer
//! keeps deliveries from an earlier leader if the new leader accepts its claim. No I/O.

use bellwether_protocol::ids::{Offset, OffsetRange};

use super::delivery_order::DeliveryOrder;
use super::ranges::Ranges;
use super::settles::single_offset;

/// Identifies the attachment that a delivery arrived on. It also advances when the broker revokes
/// messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Generation(u64);

/// The unsettled offsets held by the application.
#[derive(Debug, Default)]
pub(crate) struct UnsettledOffsets {
    generation: Generation,
    /// Delivered in the current generation.
    current: Ranges,
    /// Kept from earlier generations, in ascending order. No entry is empty, so the message count
    /// bounds the length.
    earlier: Vec<(Generation, Ranges)>,
    order: DeliveryOrder,
}

impl UnsettledOffsets {
    /// The current generation.
    pub(crate) fn generation(&self) -> Generation {
        self.generation
    }

    /// The number of held offsets across all generations.
    pub(crate) fn count(&self) -> u64 {
        let earlier: u64 = self.earlier.iter().map(|(_, ranges)| ranges.count()).sum();
        self.current.count() + earlier
    }

    /// Records a range handed to the application in the current generation.
    #[cfg(test)]
    fn insert(&mut self, range: OffsetRange) {
        self.insert_for(self.generation, range);
    }

    /// Records a range delivered in the given generation.
    pub(crate) fn insert_for(&mut self, generation: Generation, range: OffsetRange) {
        if self.order.needs_pruning(self.count()) {
            self.order.prune(self.all().collect());
        }
        self.order.push(range);
        if generation == self.generation {
            return self.current.insert(range);
        }
        match self.earlier.iter_mut().find(|(of, _)| *of == generation) {
            Some((_, ranges)) => ranges.insert(range),
            None => {
                self.earlier.push((generation, [range].into_iter().collect()));
                self.earlier.sort_unstable_by_key(|(of, _)| *of);
            }
        }
    }

    /// Removes revoked offsets and starts a new generation, so that settling a revoked delivery
    /// cannot settle its redelivery on the same attachment.
    pub(crate) fn on_revoked(&mut self, gone: &[OffsetRange]) {
        let earlier = self.earlier.iter_mut().map(|(_, ranges)| ranges);
        for ranges in earlier.chain([&mut self.current]) {
            ranges.take_out(gone.iter().copied());
        }
        self.earlier.retain(|(_, ranges)| ranges.len() > 0);
        self.next_generation();
    }

    /// Removes an offset of the given generation. Returns whether it was held.
    pub(crate) fn remove(&mut self, generation: Generation, offset: Offset) -> bool {
        if generation == self.generation {
            return self.current.remove(offset);
        }
        let Some(at) = self.earlier.iter().position(|(of, _)| *of == generation) else {
            return false;
        };
        let removed = self.earlier[at].1.remove(offset);
        self.earlier.retain(|(_, ranges)| ranges.len() > 0);
        removed
    }

    /// Whether `offset` is held from the given generation.
    pub(crate) fn has(&self, generation: Generation, offset: Offset) -> bool {
        let earlier =
            || self.earlier.iter().find(|(of, _)| *of == generation).map(|(_, kept)| kept);
        let came_with = if generation == self.generation { Some(&self.current) } else { earlier() };
        came_with.is_some_and(|ranges| ranges.intersect(single_offset(offset)).next().is_some())
    }

    /// Removes and returns `offset` and all that were delivered before it, in any generation.
    /// Returns nothing if `offset` is no longer held.
    pub(crate) fn take_up_to(
        &mut self,
        generation: Generation,
        offset: Offset,
    ) -> Vec<OffsetRange> {
        if !self.has(generation, offset) {
            return Vec::new();
        }
        let mut taken: Ranges = self.all().collect();
        taken.take_out(self.order.after(offset).iter());
        let earlier = self.earlier.iter_mut().map(|(_, ranges)| ranges);
        for ranges in earlier.chain([&mut self.current]) {
            ranges.take_out(taken.iter());
        }
        self.earlier.retain(|(_, ranges)| ranges.len() > 0);
        taken.into_vec()
    }

    /// Starts a new generation and keeps the current offsets for the next claim.
    pub(crate) fn next_generation(&mut self) {
        let present = std::mem::take(&mut self.current);
        if present.len() > 0 {
            self.earlier.push((self.generation, present));
        }
        self.generation.0 += 1;
    }

    /// The offsets held from earlier generations.
    pub(crate) fn earlier(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.earlier.iter().flat_map(|(_, ranges)| ranges.iter())
    }

    /// The held offsets of all generations.
    pub(crate) fn all(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.earlier().chain(self.current.iter())
    }

    /// Keeps only the earlier offsets that the leader confirmed as `held`.
    pub(crate) fn retain_earlier(&mut self, held: &Ranges) {
        for (_, ranges) in &mut self.earlier {
            let mut kept = Ranges::default();
            for range in ranges.iter().flat_map(|range| held.intersect(range)) {
                kept.insert(range);
            }
            *ranges = kept;
        }
        self.earlier.retain(|(_, ranges)| ranges.len() > 0);
    }

    /// Forgets all held offsets.
    pub(crate) fn clear(&mut self) {
        self.current.clear();
        self.earlier.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, end: u64) -> OffsetRange {
        OffsetRange::new(Offset(first), Offset(end))
    }

    /// Offsets 10 and 50 came from a failed leader. The next leader lets this consumer keep 10, and
    /// another consumer has 50. A cumulative ack up to 50 must not settle 10 and report 50 as
    /// settled.
    #[test]
    fn a_cumulative_settle_up_to_a_lost_delivery_takes_nothing() {
        let mut unsettled = UnsettledOffsets::default();
        let before = unsettled.generation();
        unsettled.insert(range(10, 11));
        unsettled.insert(range(50, 51));
        unsettled.next_generation();
        unsettled.retain_earlier(&[range(10, 11)].into_iter().collect());
        assert_eq!(unsettled.take_up_to(before, Offset(50)), []);
        assert_eq!(unsettled.take_up_to(before, Offset(10)), [range(10, 11)]);
    }

    /// Offset 10 times out and is redelivered. Settling the first delivery must not settle the
    /// second, which is still being processed.
    #[test]
    fn a_revoked_and_redelivered_message_is_a_separate_delivery() {
        let mut unsettled = UnsettledOffsets::default();
        let first = unsettled.generation();
        unsettled.insert(range(10, 13));
        unsettled.on_revoked(&[range(10, 11)]);
        unsettled.insert_for(unsettled.generation(), range(10, 11));
        assert!(!unsettled.remove(first, Offset(10)));
        assert!(unsettled.remove(first, Offset(11)), "offset 11 was not revoked");
        assert!(unsettled.remove(unsettled.generation(), Offset(10)));
        // Offset 13 arrived before the revocation, and the application receives it only now.
        unsettled.insert_for(first, range(13, 14));
        assert!(unsettled.remove(first, Offset(13)));
        assert_eq!(unsettled.count(), 1);
    }

    #[test]
    fn a_cumulative_settle_follows_the_order_of_delivery() {
        // The second count makes the order prune itself.
        for settled_between in [0, 1_000] {
            let mut unsettled = UnsettledOffsets::default();
            let generation = unsettled.generation();
            for offset in [3, 20, 10] {
                unsettled.insert(range(offset, offset + 1));
            }
            assert!(unsettled.remove(generation, Offset(3)), "it is requeued");
            for offset in (0..settled_between).map(|number| 100 + 2 * number) {
                unsettled.insert(range(offset, offset + 1));
                assert!(unsettled.remove(generation, Offset(offset)));
            }
            unsettled.insert(range(3, 5));
            let taken = unsettled.take_up_to(generation, Offset(10));
            assert_eq!(taken, [range(10, 11), range(20, 21)]);
            assert_eq!(unsettled.take_up_to(generation, Offset(3)), [range(3, 4)]);
        }
    }

    #[test]
    fn a_cumulative_settle_spans_generations() {
        let mut unsettled = UnsettledOffsets::default();
        unsettled.insert(range(10, 12));
        unsettled.next_generation();
        unsettled.retain_earlier(&[range(10, 12)].into_iter().collect());
        unsettled.insert(range(12, 20));
        assert_eq!(unsettled.take_up_to(unsettled.generation(), Offset(14)), [range(10, 15)]);
        assert_eq!(unsettled.count(), 5);
    }
}
