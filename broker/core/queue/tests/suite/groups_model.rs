//! Random histories of groups and due times, checked against a plain list of the messages.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::MessageAttributes;
use bellwether_protocol::ids::Offset;
use bellwether_queue::{LeaderOptions, LengthLimit};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use crate::fixture::{Fixture, in_group};

#[derive(Clone, Debug)]
enum Step {
    /// Each message's group, delay and TTL. 0 means none.
    Publish(Vec<(u8, u64, u64)>),
    Deliver,
    Ack(usize),
    Requeue(usize),
    CommitOne,
    Commit,
    Wait(u64),
    Purge,
    FailOver,
    IndexOne,
}

fn step() -> impl Strategy<Value = Step> {
    let time = || prop_oneof![3 => Just(0), 1 => 1..60_u64];
    let message = (0..6_u8, time(), time());
    prop_oneof![
        4 => proptest::collection::vec(message, 1..12).prop_map(Step::Publish),
        6 => Just(Step::Deliver),
        6 => any::<usize>().prop_map(Step::Ack),
        2 => any::<usize>().prop_map(Step::Requeue),
        4 => Just(Step::CommitOne),
        3 => Just(Step::Commit),
        3 => (0..20_u64).prop_map(Step::Wait),
        1 => prop_oneof![Just(Step::Purge), Just(Step::FailOver)],
        2 => Just(Step::IndexOne),
    ]
}

struct History {
    queue: Fixture,
    is_grouped: bool,
    /// The messages whose removal is not committed, with their groups and due times.
    messages: BTreeMap<u64, (u8, u64)>,
    held: BTreeSet<u64>,
}

impl History {
    fn take(&mut self, step: Step) {
        let now_ms = self.queue.time_ms;
        match step {
            Step::Publish(messages) => self.publish(&messages),
            Step::Deliver => self.deliver(),
            Step::Ack(at) | Step::Requeue(at) => {
                let Some(&offset) = self.held.iter().nth(at % self.held.len().max(1)) else {
                    return;
                };
                self.held.remove(&offset);
                match step {
                    Step::Ack(_) => self.queue.acks("c", &[(offset, offset + 1)]).unwrap(),
                    _ => self.queue.returns("c", &[(offset, offset + 1)]),
                }
            }
            Step::CommitOne if self.queue.counts().log_end == self.queue.queue.applied() => {}
            Step::CommitOne => _ = self.queue.commits_one(),
            Step::Commit => _ = self.queue.commits(),
            Step::Wait(ms) => _ = self.queue.releases_at(now_ms + ms).drops(),
            Step::Purge => _ = self.queue.purges(),
            Step::FailOver => {
                let checkpoint = self.queue.queue.checkpoint();
                self.queue.fails_over(&checkpoint).joins("c", 4);
                self.held.clear();
            }
            Step::IndexOne => _ = self.queue.indexes_one(),
        }
        for run in self.queue.gone.drain(..) {
            self.messages.retain(|offset, _| !(run.first..run.end).contains(&Offset(*offset)));
        }
    }

    fn publish(&mut self, messages: &[(u8, u64, u64)]) {
        let (now_ms, base) = (self.queue.time_ms, self.queue.counts().log_end.0);
        let mut marks = Vec::new();
        for (offset, &(group, delay, ttl)) in (base..).zip(messages) {
            let group = if self.is_grouped { b"-abcde"[usize::from(group)] } else { b'-' };
            self.messages.insert(offset, (group, now_ms + delay));
            marks.push(MessageAttributes {
                due_ms: (delay > 0).then_some(now_ms + delay),
                expires_ms: (ttl > 0).then_some(now_ms + delay + ttl),
                bytes: 1,
                group: in_group(group).group.filter(|_| self.is_grouped),
                ..MessageAttributes::default()
            });
        }
        self.queue.publishes_each(marks);
    }

    fn deliver(&mut self) {
        for offset in self.queue.delivered_offsets() {
            let (group, due_ms) = self.messages[&offset];
            assert!(due_ms <= self.queue.time_ms, "{offset} was delivered early");
            let older = self.messages.range(..offset).find(|(_, other)| other.0 == group);
            assert!(group == b'-' || older.is_none(), "{offset} overtook {older:?}");
            assert!(self.held.insert(offset), "{offset} is held twice");
        }
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(40), ..Config::default() })]

    #[test]
    fn no_message_is_early_out_of_order_or_stranded(
        is_grouped: bool,
        limit in proptest::option::of(5..30_u64),
        steps in proptest::collection::vec(step(), 1..150),
    ) {
        let length_limit = LengthLimit { messages: None, bytes: limit, reject_publish: false };
        let options = LeaderOptions { is_grouped, length_limit, ..LeaderOptions::DEFAULT };
        let queue = Fixture::with_options(options).consumer("c", 4).holding_commits_back();
        let mut history = History { queue, is_grouped, messages: BTreeMap::new(), held: BTreeSet::new() };
        steps.into_iter().for_each(|step| history.take(step));

        history.queue.commits().indexes();
        for _ in 0..history.messages.len() + 2 {
            let drain = [Step::Wait(100), Step::Commit, Step::Deliver, Step::Ack(0), Step::Commit];
            drain.into_iter().for_each(|step| history.take(step));
        }
        prop_assert_eq!(history.messages, BTreeMap::new());
        prop_assert_eq!(history.queue.queue.describe_groups(1).groups, 0);
        prop_assert_eq!(history.queue.queue.list_scheduled(None, 1), []);
    }
}
