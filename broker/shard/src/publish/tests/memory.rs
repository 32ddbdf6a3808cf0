//! A fanout whose copies wait for memory keeps its order and its confirm (G1, G5).

use bellwether_telemetry::memory::{PoolLimits, RETRY_INTERVAL_MIN};

use super::*;

/// Each frame may have only one copy at a time.
fn world() -> World {
    let world = World::with_credit(Some("shop"), 100_000);
    world.metrics.memory.set_limits(PoolLimits::split(1_000, 0, 0));
    world
}

#[test]
fn an_outcome_lets_the_next_queue_have_its_copy_and_the_confirm_waits_for_both() {
    let mut world = world();
    world.publish(1, 2_000, &[ORDERS, AUDIT]);
    world.publish(2_001, 1, &[AUDIT]);
    assert_eq!(world.dispatch(), [seen(1, 1, None, false)]);
    assert_eq!(world.publisher.wake_at(), Some(world.now + RETRY_INTERVAL_MIN));
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), []);
    assert_eq!(world.dispatch(), [seen(1, 1, None, false), seen(1, 2_001, Some(2_000), false)]);
    world.answer(AUDIT, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 2_000)]);
}

#[test]
fn a_queue_that_loses_its_leader_gives_its_copy_up() {
    let mut world = world();
    world.publish(1, 2_000, &[ORDERS, AUDIT]);
    assert_eq!(world.dispatch().len(), 1);
    world.answer(ORDERS, 1, unconfirmed());
    world.leader_changes(ORDERS, Leadership::Vacant);
    assert_eq!(world.dispatch().len(), 1);
    world.answer(AUDIT, 1, Ok(()));
    world.leader_changes(ORDERS, led_by(2, 2));
    assert_eq!(world.dispatch(), [seen(2, 1, None, true)]);
    world.answer(ORDERS, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 2_000)]);
}

#[test]
fn waiting_for_a_copy_does_not_count_toward_the_timeout() {
    let mut world = world();
    world.publish(1, 2_000, &[ORDERS, AUDIT]);
    world.dispatch();
    world.passes(RETRY_TIMEOUT - RETRY_INTERVAL_MIN);
    assert_eq!(world.dispatch(), []);
    world.answer(ORDERS, 1, Ok(()));
    world.passes(RETRY_TIMEOUT / 2);
    assert_eq!(world.dispatch().len(), 1);
    world.answer(AUDIT, 1, Ok(()));
    assert_eq!(world.confirmed(), [(1, 2_000)]);
}
