//! Compares the queue state machine with the reference queue from its tests. Both must agree after
//! any sequence of steps.

#[path = "../../../../broker/core/queue/tests/suite/fixture/mod.rs"]
mod fixture;
#[path = "../../../../broker/core/queue/tests/suite/reference_model/mod.rs"]
mod reference_model;

use reference_model::{CONSUMERS_MAX, PRODUCERS, Step, World};

use crate::choices::Choices;

/// The limit on steps per scenario. Longer ones are slow and find nothing new.
const STEPS_MAX: usize = 200;

/// Fuzzes the queue state machine.
pub fn queue_machine(data: &[u8]) {
    let mut choices = Choices::of(data);
    let mut world = World::new();
    for _ in 0..STEPS_MAX {
        if choices.is_over() {
            return;
        }
        world.take(step(&mut choices));
        world.check();
    }
}

fn step(choices: &mut Choices<'_>) -> Step {
    let kind = choices.below(16);
    let consumer = choices.below(CONSUMERS_MAX);
    let mut some = |end: usize| choices.below(end);
    match kind {
        0 => Step::Dispatch,
        1 => Step::Publish {
            producer: some(PRODUCERS.len() + 1).checked_sub(1),
            back: some(4) as u64,
            gap: some(3) as u64,
            count: 1 + some(6) as u32,
            ttl: None,
        },
        2 => {
            let (count, ttl) = (1 + some(40) as u32, some(30) as u64);
            Step::Publish { producer: None, back: 0, gap: 0, count, ttl: ttl.checked_sub(10) }
        }
        3 => Step::Commit { records: 1 + some(6) },
        4 => Step::Commit { records: usize::MAX },
        5 => {
            let drawn = some(12);
            Step::Attach { prefetch: 1 + drawn as u32, priority: drawn as i16 % 3 - 1 }
        }
        6 => Step::Detach { consumer },
        7 => {
            let (stride, how) = (1 + some(3), some(3));
            Step::Settle { consumer, stride, returns: how == 1, rejects: how == 2 }
        }
        8 => Step::SettleWrongly { consumer, first: some(120) as u64, length: 1 + some(9) as u64 },
        9 => Step::Claim { consumer, first: some(120) as u64, length: 1 + some(12) as u64 },
        10 => Step::Pause { consumer, paused: some(2) == 1 },
        11 if some(2) == 0 => Step::Purge,
        11 => Step::Checkpoint,
        12 if some(4) == 0 => Step::Recall { consumer, first: some(120) as u64, length: 9 },
        12 => Step::PassTime { ms: some(12) as u64 },
        13 => Step::DropOldest,
        14 => Step::Transfer,
        _ => {
            let kept = some(9);
            Step::FailOver { kept, single: kept % 2 == 1 }
        }
    }
}
