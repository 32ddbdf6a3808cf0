//! Random histories against a model of the leader. Failovers drop the frames in transit in both
//! directions, and some claims fail.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const MESSAGES: u64 = 60;

struct History {
    random: StdRng,
    fixture: Fixture,
    epoch: u64,
    ready: BTreeSet<u64>,
    held: BTreeSet<u64>,
    to_leader: VecDeque<Output>,
    from_leader: VecDeque<Event>,
    /// The application's unsettled ids, with their offsets. Includes those whose claim was lost.
    open: BTreeMap<u64, u64>,
    /// The offsets that must not be taken again, with the id that they were taken under.
    taken: BTreeMap<u64, u64>,
    /// The offsets that the application has acked under a valid id.
    acked: BTreeSet<u64>,
}

#[test]
fn nothing_is_lost_or_taken_twice_unless_it_was_requeued_or_its_claim_failed() {
    for seed in 0..300 {
        let mut history = History::new(seed);
        for _ in 0..300 {
            history.step();
        }
        history.drain();
        assert!(history.ready.is_empty() && history.held.is_empty(), "seed {seed}");
        assert!(!history.fixture.state.has_pending_settles(), "seed {seed}");
        assert_eq!(history.fixture.fail_over(), [], "seed {seed}");
    }
}

impl History {
    fn new(seed: u64) -> History {
        History {
            random: StdRng::seed_from_u64(seed),
            fixture: Fixture::new(PUSH),
            epoch: 1,
            ready: (0..MESSAGES).collect(),
            held: BTreeSet::new(),
            to_leader: VecDeque::new(),
            from_leader: VecDeque::new(),
            open: BTreeMap::new(),
            taken: BTreeMap::new(),
            acked: BTreeSet::new(),
        }
    }

    fn step(&mut self) {
        match self.random.random_range(0..20) {
            0..3 => self.dispatch(),
            3..7 => self.receive(),
            7..10 => self.take(),
            10..14 => self.settle_some(),
            14..16 => self.to_leader.extend(self.fixture.output()),
            16..19 => self.apply(),
            _ => self.fail_over(),
        }
    }

    /// Acks everything, with no more faults.
    fn drain(&mut self) {
        for _ in 0..4 * MESSAGES {
            self.dispatch();
            self.receive();
            self.take();
            self.settle(Settlement::Ack, 0..u64::MAX);
            self.to_leader.extend(self.fixture.output());
            self.apply();
            self.receive();
        }
    }

    fn dispatch(&mut self) {
        let Some(&first) = self.ready.first() else { return };
        let (mut end, limit) = (first, first + self.random.random_range(1..6));
        while end < limit && self.ready.remove(&end) {
            self.held.insert(end);
            end += 1;
        }
        self.from_leader.push_back(Event::Delivered(Epoch(self.epoch), vec![run(first..end)]));
    }

    fn receive(&mut self) {
        if let Some(event) = self.from_leader.pop_front() {
            self.fixture.event(event);
        }
    }

    fn take(&mut self) {
        let taken = self.fixture.state.take(self.random.random_range(1..5));
        for (id, offset) in taken.iter().flat_map(contents) {
            assert!(self.held.contains(&offset), "offset {offset} is not held (G6)");
            assert_eq!(self.taken.insert(offset, id), None, "offset {offset} was taken twice");
            assert_eq!(self.open.insert(id, offset), None, "id {id} was reused");
        }
    }

    fn settle_some(&mut self) {
        let index = self.random.random_range(0..=self.open.len());
        let Some(&first) = self.open.keys().nth(index) else { return };
        let settlement = match self.random.random_bool(0.3) {
            true => Settlement::Return,
            false => Settlement::Ack,
        };
        let count = self.random.random_range(1..5);
        self.settle(settlement, first..first + count);
    }

    fn settle(&mut self, settlement: Settlement, ids: Range<u64>) {
        let open: Vec<_> =
            self.open.range(ids.clone()).map(|(id, offset)| (*id, *offset)).collect();
        for (id, offset) in open {
            self.open.remove(&id);
            if self.taken.get(&offset) != Some(&id) {
                continue;
            }
            if settlement == Settlement::Return {
                self.taken.remove(&offset);
            } else {
                self.acked.insert(offset);
            }
        }
        self.fixture.settle(settlement, ids);
    }

    fn apply(&mut self) {
        let Some(Output::Settle { number, epoch, settlement, ranges }) = self.to_leader.pop_front()
        else {
            return;
        };
        assert_eq!(epoch, Epoch(self.epoch));
        for offset in ranges.iter().flat_map(|range| range.first.0..range.end.0) {
            assert!(self.held.remove(&offset), "offset {offset} was settled but is not held");
            if settlement == Settlement::Return {
                assert!(!self.taken.contains_key(&offset), "offset {offset} is still in use");
                self.ready.insert(offset);
            } else {
                assert!(self.acked.contains(&offset), "the application did not ack {offset}");
            }
        }
        self.from_leader.push_back(Event::Settled(number));
    }

    fn fail_over(&mut self) {
        self.to_leader.clear();
        self.from_leader.clear();
        self.ready.append(&mut self.held);
        self.epoch += 1;
        let claim = self.fixture.fail_over();
        self.settle_some();
        let mut held = Vec::new();
        for offset in claim.iter().flat_map(|range| range.first.0..range.end.0) {
            if self.random.random_bool(0.1) {
                self.taken.remove(&offset);
                self.acked.remove(&offset);
            } else if self.ready.remove(&offset) {
                self.held.insert(offset);
                held.push((offset, offset + 1));
            }
        }
        self.fixture.accept(self.epoch, merged(ranges(&held)));
    }
}
