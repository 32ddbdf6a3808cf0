//! Randomized test of the publisher, with leader failovers, lost answers and a client that follows
//! the protocol.

use std::collections::{BTreeMap, VecDeque};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// A model of a queue's log. A failover keeps committed messages and may drop uncommitted ones.
#[derive(Default)]
struct Queue {
    broker: u32,
    epoch: u64,
    serves: bool,
    log: Vec<u64>,
    committed: usize,
    /// Appended publishes that await an answer: the log end at which each commits, and its token.
    waiting: VecDeque<(usize, u64)>,
}

impl Queue {
    fn take(&mut self, dispatch: &Dispatch) -> Option<Result<(), ErrorBody>> {
        let LeaderTerm { incarnation, epoch } = dispatch.to;
        if incarnation.broker.0 != self.broker || epoch.0 != self.epoch || !self.serves {
            return Some(refused(ErrorCode::NotLeader));
        }
        let last = self.log.iter().copied().max().unwrap_or(0);
        let end = dispatch.first.0 + u64::from(dispatch.messages.count());
        if end - 1 > last {
            if dispatch.chained && dispatch.previous.0 > last {
                return Some(refused(ErrorCode::OutOfSequence));
            }
            self.log.extend(dispatch.first.0.max(last + 1)..end);
        }
        self.waiting.push_back((self.log.len(), dispatch.token));
        None
    }

    fn commit(&mut self, up_to: usize) -> Vec<(u64, Result<(), ErrorBody>)> {
        self.committed = self.committed.max(up_to);
        let mut outcomes = Vec::new();
        while self.waiting.front().is_some_and(|(end, _)| *end <= self.committed) {
            outcomes.extend(self.waiting.pop_front().map(|(_, token)| (token, Ok(()))));
        }
        outcomes
    }

    /// Moves leadership to another broker. Only `keeps` uncommitted messages survive.
    fn fail_over(&mut self, keeps: usize) -> Vec<(u64, Result<(), ErrorBody>)> {
        self.log.truncate(self.committed + keeps);
        self.broker = self.broker % 3 + 1;
        self.epoch += 1;
        self.serves = false;
        self.waiting.drain(..).map(|(_, token)| (token, unconfirmed())).collect()
    }
}

pub fn run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    // The client resends everything after each failure and ignores its credit, so grant plenty.
    let mut world = World::with_credit(Some("shop"), 1_000_000);
    let mut queues: BTreeMap<QueueId, Queue> = [ORDERS, AUDIT]
        .map(|id| (id, Queue { broker: 1, epoch: 1, serves: true, ..Queue::default() }))
        .into();
    let mut outcomes: VecDeque<(u64, Result<(), ErrorBody>)> = VecDeque::new();
    let mut next = 1;
    let mut open: BTreeMap<u64, Vec<QueueId>> = BTreeMap::new();
    let mut confirmed: BTreeMap<u64, Vec<QueueId>> = BTreeMap::new();
    // Sent by the client, and not read by the broker yet.
    let mut on_the_wire: VecDeque<(u64, Vec<QueueId>)> = VecDeque::new();
    // After a failure, the client sends nothing until this step, and then resends everything.
    let mut rewind_at = None;
    for step in 0..800 {
        let calm = step > 300;
        let read = if calm {
            on_the_wire.len()
        } else {
            random.random_range(0..=on_the_wire.len().min(8))
        };
        // Group consecutive messages with the same targets into frames of random length.
        let mut arrived = on_the_wire.drain(..read).peekable();
        while let Some((first, targets)) = arrived.next() {
            let (max, mut count) = (random.random_range(1..5), 1);
            let goes_on =
                |next: &(u64, Vec<QueueId>), count| *next == (first + count, targets.clone());
            while count < max && arrived.next_if(|next| goes_on(next, count)).is_some() {
                count += 1;
            }
            world.publish(first, count as usize, &targets);
        }
        drop(arrived);
        match random.random_range(0..10) {
            0..=3 if next <= 120 => {
                let others = [vec![ORDERS], vec![AUDIT], vec![ORDERS, AUDIT]];
                let targets = match open.last_key_value() {
                    Some((_, last)) if random.random_bool(0.7) => last.clone(),
                    _ => others[random.random_range(0..3)].clone(),
                };
                if rewind_at.is_none() {
                    on_the_wire.push_back((next, targets.clone()));
                }
                open.insert(next, targets);
                next += 1;
            }
            4 if !calm => {
                let id = [ORDERS, AUDIT][random.random_range(0..2)];
                let queue = queues.get_mut(&id).unwrap();
                let keeps = random.random_range(0..=queue.log.len() - queue.committed);
                let lost = queue.fail_over(keeps);
                // Drop some answers, as a broken connection would.
                outcomes.extend(lost.into_iter().filter(|_| random.random_bool(0.7)));
                world.leader_changes(id, led_by(queue.broker, queue.epoch));
            }
            5 => queues
                .values_mut()
                .for_each(|queue| queue.serves |= calm || random.random_bool(0.5)),
            6 => world.passes(Duration::from_millis(random.random_range(1..50))),
            _ => {}
        }
        let before = world.sent.len();
        world.dispatch();
        for dispatch in &world.sent[before..] {
            // Occasionally a disk is full, which is a final refusal.
            let full = !calm && random.random_bool(0.05);
            let answer = match full {
                true => Some(refused(ErrorCode::DiskFull)),
                false => queues.get_mut(&dispatch.queue).unwrap().take(dispatch),
            };
            outcomes.extend(answer.map(|answer| (dispatch.token, answer)));
        }
        for queue in queues.values_mut().filter(|queue| queue.serves) {
            let up_to = random.random_range(queue.committed..=queue.log.len());
            outcomes.extend(queue.commit(if calm { queue.log.len() } else { up_to }));
        }
        let arrive = if calm { outcomes.len() } else { random.random_range(0..=outcomes.len()) };
        world.publisher.handle_outcomes(world.now, outcomes.drain(..arrive));
        let mut failed = false;
        for frame in world.frames() {
            match frame {
                BrokerFrame::Confirmed { ranges, .. } => {
                    for number in ranges.into_iter().flat_map(|range| range.first.0..=range.last.0)
                    {
                        confirmed.extend(open.remove(&number).map(|targets| (number, targets)));
                    }
                }
                BrokerFrame::PublishFailed { .. } => failed = true,
                _ => {}
            }
        }
        // The client rewinds to its lowest unconfirmed sequence number and resends from there.
        if failed && rewind_at.is_none() {
            rewind_at = Some(step + random.random_range(0..4));
        }
        if rewind_at.take_if(|at| *at <= step).is_some() {
            on_the_wire.extend(open.iter().map(|(number, targets)| (*number, targets.clone())));
        }
    }
    for (number, targets) in &confirmed {
        for id in targets {
            let queue = &queues[id];
            assert!(
                queue.log[..queue.committed].contains(number),
                "seed {seed}: message {number} was confirmed but is not committed"
            );
        }
    }
    for queue in queues.values() {
        assert!(
            queue.log.is_sorted_by(|one, two| one < two),
            "seed {seed}: out of order: {:?}",
            queue.log
        );
    }
    assert!(open.is_empty(), "seed {seed}: still unconfirmed after the faults stopped: {open:?}");
}
