//! Model-based test: random histories compare the queue state machine with a reference model
//! ([`plain`]). The seed is fixed. To try others, run `QUEUE_SEED=7 QUEUE_CASES=100000 cargo test
//! -p bellwether-queue --test suite model::`.

use std::env;

use crate::reference_model::{CONSUMERS_MAX, PRODUCERS, Step, World};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use proptest_state_machine::{ReferenceStateMachine, StateMachineTest, prop_state_machine};

/// The state needed to generate useful steps: the attached consumers and the range of offsets.
/// [`World`] computes the effects of the steps.
#[derive(Clone, Debug, Default)]
struct Plan {
    consumers: usize,
    /// Upper bound of the message offsets.
    end: u64,
    /// Upper bound of the number of uncommitted records.
    uncommitted: usize,
}

impl Plan {
    fn append(&mut self, offsets: u64) {
        self.end += offsets;
        self.uncommitted += 1;
    }
}

impl ReferenceStateMachine for Plan {
    type State = Plan;
    type Transition = Step;

    fn init_state() -> BoxedStrategy<Plan> {
        Just(Plan::default()).boxed()
    }

    fn transitions(plan: &Plan) -> BoxedStrategy<Step> {
        let consumer = 0..plan.consumers.max(1);
        let first = 0..plan.end + 2;
        let kept = 0..=plan.uncommitted;
        let publish = (
            proptest::option::of(0..PRODUCERS.len()),
            0..4_u64,
            0..3_u64,
            1..6_u32,
            proptest::option::weighted(0.4, 0..30_u64),
        );
        let alone = prop_oneof![
            5 => publish.prop_map(|(producer, back, gap, count, ttl)| Step::Publish { producer, back, gap, count, ttl }),
            3 => (0..12_u64).prop_map(|ms| Step::PassTime { ms }),
            2 => Just(Step::DropOldest),
            3 => Just(Step::Transfer),
            6 => (1..6_usize).prop_map(|records| Step::Commit { records }),
            2 => (1..7_u32, -1..2_i16).prop_map(|(prefetch, priority)| Step::Attach { prefetch, priority }),
            1 => Just(Step::Purge),
            1 => Just(Step::Checkpoint),
            1 => (kept, any::<bool>()).prop_map(|(kept, single)| Step::FailOver { kept, single }),
        ];
        if plan.consumers == 0 {
            return alone.boxed();
        }
        let some = (consumer.clone(), first, 1..9_u64);
        prop_oneof![
            16 => alone,
            6 => Just(Step::Dispatch),
            1 => consumer.clone().prop_map(|consumer| Step::Detach { consumer }),
            4 => (consumer.clone(), 1..4_usize, any::<bool>(), any::<bool>()).prop_map(
                |(consumer, stride, returns, rejects)| {
                    Step::Settle { consumer, stride, returns, rejects }
                }),
            1 => some.clone().prop_map(
                |(consumer, first, length)| Step::SettleWrongly { consumer, first, length }),
            2 => some.clone().prop_map(
                |(consumer, first, length)| Step::Claim { consumer, first, length }),
            1 => some.prop_map(
                |(consumer, first, length)| Step::Recall { consumer, first, length }),
            1 => (consumer, any::<bool>()).prop_map(
                |(consumer, paused)| Step::Pause { consumer, paused }),
        ]
        .boxed()
    }

    /// Rejects a step whose consumer was removed by shrinking.
    fn preconditions(plan: &Plan, step: &Step) -> bool {
        match step {
            Step::Attach { .. } => plan.consumers < CONSUMERS_MAX,
            Step::Detach { consumer }
            | Step::Settle { consumer, .. }
            | Step::SettleWrongly { consumer, .. }
            | Step::Claim { consumer, .. }
            | Step::Recall { consumer, .. }
            | Step::Pause { consumer, .. } => *consumer < plan.consumers,
            Step::Dispatch => plan.consumers > 0,
            Step::Publish { .. }
            | Step::Commit { .. }
            | Step::PassTime { .. }
            | Step::DropOldest
            | Step::Transfer
            | Step::Purge
            | Step::Checkpoint
            | Step::FailOver { .. } => true,
        }
    }

    fn apply(mut plan: Plan, step: &Step) -> Plan {
        match step {
            Step::Publish { count, .. } => plan.append(u64::from(*count)),
            Step::Commit { records } => plan.uncommitted -= plan.uncommitted.min(*records),
            Step::Attach { .. } => plan.consumers += 1,
            Step::Detach { .. } => {
                plan.consumers -= 1;
                plan.append(2);
            }
            Step::Settle { .. } => plan.append(2),
            Step::Purge | Step::PassTime { .. } | Step::DropOldest | Step::Transfer => {
                plan.append(1);
            }
            Step::FailOver { .. } => {
                plan.consumers = 0;
                plan.uncommitted = 0;
            }
            Step::SettleWrongly { .. }
            | Step::Claim { .. }
            | Step::Recall { .. }
            | Step::Dispatch
            | Step::Pause { .. }
            | Step::Checkpoint => {}
        }
        plan
    }
}

struct Machine;

impl StateMachineTest for Machine {
    type SystemUnderTest = World;
    type Reference = Plan;

    fn init_test(_: &Plan) -> World {
        World::new()
    }

    fn apply(mut world: World, plan: &Plan, step: Step) -> World {
        world.take(step);
        assert_eq!(world.consumers(), plan.consumers);
        world
    }

    fn check_invariants(world: &World, _: &Plan) {
        world.check();
    }
}

fn config() -> Config {
    let number = |name: &str, default| match env::var(name) {
        Ok(text) => {
            text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}"))
        }
        Err(_) => default,
    };
    Config {
        cases: number("QUEUE_CASES", 400) as u32,
        rng_seed: RngSeed::Fixed(number("QUEUE_SEED", 2026)),
        failure_persistence: None,
        ..Config::default()
    }
}

prop_state_machine! {
    #![proptest_config(config())]

    #[test]
    fn queue_matches_the_reference_model(sequential 1..120 => Machine);
}
