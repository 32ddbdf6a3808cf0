//! A paused queue takes publishes and settles, and delivers nothing.

use bellwether_queue::LeaderOptions;

use crate::fixture::Fixture;

const PAUSED: LeaderOptions = LeaderOptions { is_paused: true, ..LeaderOptions::DEFAULT };

#[test]
fn resumed_queue_continues_in_order() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 2);
    assert_eq!(queue.delivered_offsets(), [1, 2]);
    queue.queue.set_options(PAUSED);
    queue.acks("a", &[(1, 2)]).unwrap();
    queue.returns("a", &[(2, 3)]);
    assert_eq!(queue.delivers(), []);
    queue.queue.set_options(LeaderOptions::DEFAULT);
    assert_eq!(queue.delivered_offsets(), [2, 3]);
}

/// Otherwise pulls, drains and length limits would wait for a delivery that does not come.
#[test]
fn leader_that_starts_paused_expects_no_delivery() {
    let mut queue = Fixture::with_options(PAUSED).consumer("a", 10);
    assert!(!queue.queue.has_demand());
    queue.publishes(2);
    assert!(!queue.queue.wants_dispatch());
    assert!(!queue.queue.is_dispatch_deferred());
    assert!(!queue.queue.waits_for_window());
    assert_eq!(queue.counts().ready, 2);
}
