//! The unacknowledged deliveries of one channel, by delivery tag. They are kept as runs, so their
//! number is bounded by the messages that the queues have in flight.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use bellwether_amqp::{Exception, ReplyCode};

/// Identifies a consumer within its channel.
pub(super) type Slot = u64;

/// Consecutive delivery tags for consecutive messages of one subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub first_tag: u64,
    pub slot: Slot,
    pub ids: Range<u64>,
    pub delivered_at: Instant,
}

impl Run {
    pub fn count(&self) -> u64 {
        self.ids.end - self.ids.start
    }

    fn last_tag(&self) -> u64 {
        self.first_tag + self.count() - 1
    }

    /// Removes and returns the first `count` deliveries.
    fn split_to(&mut self, count: u64) -> Run {
        let front = Run { ids: self.ids.start..self.ids.start + count, ..*self };
        self.first_tag += count;
        self.ids.start += count;
        front
    }
}

/// Runs by their last tag, so that an ack in order shortens a run in place.
#[derive(Debug, Default)]
pub(super) struct Unacked(BTreeMap<u64, Run>);

impl Unacked {
    pub fn insert(&mut self, run: Run) {
        if run.count() > 0 {
            self.0.insert(run.last_tag(), run);
        }
    }

    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        self.0.values()
    }

    /// Removes the deliveries from `tag` on, and returns them.
    pub fn split_off(&mut self, tag: u64) -> impl Iterator<Item = Run> + use<> {
        let mut later = self.0.split_off(&tag);
        if let Some(run) = later.values_mut().next().filter(|run| run.first_tag < tag) {
            self.insert(run.split_to(tag - run.first_tag));
        }
        later.into_values()
    }

    /// Removes the deliveries that an ack, nack or reject names, and passes them to `each` in
    /// order.
    pub fn remove(
        &mut self,
        tag: u64,
        multiple: bool,
        mut each: impl FnMut(Run),
    ) -> Result<(), Exception> {
        if multiple && tag == 0 {
            std::mem::take(&mut self.0).into_values().for_each(each);
            return Ok(());
        }
        let found = self.0.range_mut(tag..).next().filter(|(_, run)| run.first_tag <= tag);
        let Some((&last_tag, run)) = found else {
            let text = format!("unknown delivery tag {tag}");
            return Err(Exception::new(ReplyCode::PreconditionFailed, text));
        };
        let mut front = run.split_to(tag + 1 - run.first_tag);
        if tag == last_tag {
            self.0.remove(&last_tag);
        }
        if multiple {
            while let Some(earlier) = self.0.first_entry().filter(|entry| *entry.key() < tag) {
                each(earlier.remove());
            }
        } else {
            self.insert(front.split_to(front.count() - 1));
        }
        each(front);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remove(unacked: &mut Unacked, tag: u64, multiple: bool) -> Option<Vec<(Slot, u64)>> {
        let mut ids = Vec::new();
        let each = |run: Run| ids.extend(run.ids.map(|id| (run.slot, id)));
        unacked.remove(tag, multiple, each).ok().map(|()| ids)
    }

    fn two_runs() -> Unacked {
        let (mut unacked, delivered_at) = (Unacked::default(), Instant::now());
        unacked.insert(Run { first_tag: 1, slot: 7, ids: 10..14, delivered_at });
        unacked.insert(Run { first_tag: 5, slot: 8, ids: 0..3, delivered_at });
        unacked
    }

    #[test]
    fn split_off_divides_a_run_at_the_tag() {
        let mut unacked = two_runs();
        let later: Vec<_> = unacked.split_off(3).map(|run| (run.slot, run.ids)).collect();
        assert_eq!(later, [(7, 12..14), (8, 0..3)]);
        assert_eq!(remove(&mut unacked, 0, true).unwrap(), [(7, 10), (7, 11)]);
    }

    #[test]
    fn each_tag_is_settled_once_in_any_order() {
        let mut unacked = two_runs();
        assert_eq!(remove(&mut unacked, 3, false).unwrap(), [(7, 12)]);
        assert_eq!(remove(&mut unacked, 3, false), None);
        assert_eq!(remove(&mut unacked, 3, true), None);
        assert_eq!(remove(&mut unacked, 8, true), None);
        assert_eq!(remove(&mut unacked, 5, true).unwrap(), [(7, 10), (7, 11), (7, 13), (8, 0)]);
        assert_eq!(remove(&mut unacked, 0, false), None);
        assert_eq!(remove(&mut unacked, 0, true).unwrap(), [(8, 1), (8, 2)]);
        assert_eq!(remove(&mut unacked, 0, true).unwrap(), []);
    }
}
