//! The deliveries in flight: those that the leader has decided, and that its hub has not applied.

use std::collections::{BTreeMap, VecDeque};

use bellwether_topics::{Recipient, Room};

pub(super) struct InFlight<R = Recipient> {
    /// In the order of their offsets.
    deliveries: VecDeque<Delivery<R>>,
    /// The room that they will take.
    taken: BTreeMap<R, Room>,
}

struct Delivery<R> {
    offset: u64,
    recipient: R,
    bytes: u64,
}

impl<R> Default for InFlight<R> {
    fn default() -> InFlight<R> {
        InFlight { deliveries: VecDeque::new(), taken: BTreeMap::new() }
    }
}

impl<R: Clone + Ord> InFlight<R> {
    pub fn deliveries(&self) -> usize {
        self.deliveries.len()
    }

    /// Counts a message for each recipient that has room left. Returns whether all of them have.
    pub fn add(&mut self, offset: u64, bytes: u64, rooms: Vec<(R, Room)>) -> bool {
        let mut fits_all = true;
        for (recipient, room) in rooms {
            let taken = self.taken.get(&recipient).copied().unwrap_or_default();
            if taken.messages >= room.messages || taken.bytes >= room.bytes {
                fits_all = false;
                continue;
            }
            let taken = Room { messages: taken.messages + 1, bytes: taken.bytes + bytes };
            self.taken.insert(recipient.clone(), taken);
            self.deliveries.push_back(Delivery { offset, recipient, bytes });
        }
        fits_all
    }

    pub fn release_below(&mut self, offset: u64) {
        while self.deliveries.front().is_some_and(|it| it.offset < offset)
            && let Some(delivery) = self.deliveries.pop_front()
        {
            self.release(&delivery);
        }
        if self.deliveries.is_empty() {
            self.deliveries.shrink_to_fit();
        }
    }

    pub fn release_from(&mut self, offset: u64) {
        while self.deliveries.back().is_some_and(|it| it.offset >= offset)
            && let Some(delivery) = self.deliveries.pop_back()
        {
            self.release(&delivery);
        }
    }

    fn release(&mut self, delivery: &Delivery<R>) {
        let taken = self.taken.get_mut(&delivery.recipient).expect("every delivery is counted");
        taken.messages -= 1;
        taken.bytes -= delivery.bytes;
        if taken.messages == 0 {
            self.taken.remove(&delivery.recipient);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 100;

    fn room(messages: u64) -> Room {
        Room { messages, bytes: u64::MAX }
    }

    #[test]
    fn messages_in_flight_fill_only_their_own_recipients() {
        let mut in_flight = InFlight::default();
        let both = || vec![("small", room(2)), ("large", room(4))];
        assert_eq!([0, 1, 2].map(|at| in_flight.add(at, BYTES, both())), [true, true, false]);
        let large = || vec![("large", room(4))];
        assert_eq!([3, 4].map(|at| in_flight.add(at, BYTES, large())), [true, false]);
        assert!(in_flight.add(5, BYTES, Vec::new()));
    }

    #[test]
    fn last_message_may_exceed_the_bytes() {
        let mut in_flight = InFlight::default();
        let rooms = || vec![("pump", Room { messages: u64::MAX, bytes: BYTES + 1 })];
        assert_eq!([0, 1, 2].map(|at| in_flight.add(at, BYTES, rooms())), [true, true, false]);
    }

    #[test]
    fn applied_and_truncated_messages_no_longer_count() {
        let mut in_flight = InFlight::default();
        for offset in 0..3 {
            assert!(in_flight.add(offset, BYTES, vec![("pump", room(3))]));
        }
        in_flight.release_below(1);
        in_flight.release_from(2);
        let rooms = || vec![("pump", room(2))];
        assert_eq!([2, 3].map(|at| in_flight.add(at, BYTES, rooms())), [true, false]);
    }
}
