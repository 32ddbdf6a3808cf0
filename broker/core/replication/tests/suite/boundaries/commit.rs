//! What the leader counts towards the high watermark, and whom it streams to (guarantee G1).

use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_replication::{Effect, Event};

use super::{emitted, new_leader};
use crate::fixture::*;

fn streams(leader: &Fixture) -> bool {
    emitted(leader, |effect| matches!(effect, Effect::Stream { .. }))
}

#[test]
fn a_partial_sync_on_the_leader_commits_only_the_synced_records() {
    let mut one = Fixture::leader_of_three();
    one.appends(2);
    one.durable_at(2, 3);
    one.durable_at(3, 3);
    one.handle(Event::LocalDurable { end: Offset(2) });
    assert_eq!(one.high_watermark(), Offset(2));
}

#[test]
fn a_report_one_record_past_the_log_end_stops_the_leader() {
    let mut one = Fixture::leader_of_three();
    one.durable_at(2, 2);
    assert!(one.stopped().is_some());
}

#[test]
fn a_sync_that_ends_just_before_the_epoch_start_answers_no_subscription() {
    let mut two = new_leader();
    two.follower_joins_epoch(3, Epoch(2), Some(1), 1);
    two.handle(Event::LocalDurable { end: Offset(1) });
    assert!(!streams(&two));
    two.durable_here();
    assert!(streams(&two));
}

/// The follower's record at offset 1 is from epoch 1, and the leader's is from epoch 2.
#[test]
fn a_follower_with_one_divergent_record_is_not_streamed_to() {
    let mut two = new_leader();
    two.durable_here();
    two.follower_joins_epoch(3, Epoch(2), Some(1), 2);
    assert!(!streams(&two));
}

#[test]
fn a_subscription_to_an_older_epoch_is_refused() {
    let mut two = new_leader();
    two.durable_here();
    two.follower_joins_epoch(3, Epoch(1), Some(1), 1);
    let refusal = Effect::SendNotLeading { to: incarnation(3), epoch: Epoch(1), seen: Epoch(2) };
    assert!(two.effects().contains(&refusal));
    assert!(!streams(&two));
}

#[test]
fn a_deferred_subscription_is_dropped_only_when_its_own_sender_leaves() {
    let unsubscribe =
        |from, epoch| Event::Unsubscribe { from: incarnation(from), epoch: Epoch(epoch) };
    for (event, answered) in [
        (unsubscribe(3, 2), false),
        (unsubscribe(3, 1), true),
        (unsubscribe(1, 2), true),
        (Event::InboundDown { peer: incarnation(3) }, false),
        (Event::InboundDown { peer: incarnation(1) }, true),
    ] {
        let mut two = new_leader();
        two.follower_joins_epoch(3, Epoch(2), Some(1), 1);
        two.handle(event.clone());
        two.durable_here();
        assert_eq!(streams(&two), answered, "{event:?}");
    }
}

/// A follower waits for its answer indefinitely, so a dropped subscription would stall it (G10).
#[test]
fn the_deferred_subscription_of_each_follower_is_answered_once() {
    let mut one = Fixture::fresh_leader();
    for follower in [2, 2, 3] {
        one.follower_joins(follower, None, 0);
    }
    one.durable_here();
    let streamed_to = one.effects().iter().filter_map(|effect| match effect {
        Effect::Stream { to, .. } => Some(*to),
        _ => None,
    });
    assert_eq!(streamed_to.collect::<Vec<_>>(), [incarnation(2), incarnation(3)]);
}

#[test]
fn a_follower_adopts_a_high_watermark_that_advances_by_one_record() {
    let mut three = Fixture::follower_of_three(3);
    three.streamed(1, 2);
    for end in [2, 3] {
        three.receives_commit(1, 1, end);
        assert!(three.effects().contains(&Effect::HighWatermark { end: Offset(end) }));
    }
}

/// The preview of an unclean election counts lost messages up to this offset.
#[test]
fn a_follower_remembers_the_highest_commit_beyond_its_log() {
    let mut three = Fixture::follower_of_three(3);
    three.receives_commit(1, 1, 9);
    three.receives_commit(1, 1, 7);
    assert_eq!(three.machine().known_committed(), Offset(9));
}
