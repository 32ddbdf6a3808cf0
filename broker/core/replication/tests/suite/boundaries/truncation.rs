//! Log truncation and the start of the stream, on the follower (guarantees G1 and G4).

use std::time::Duration;

use bellwether_coordinator::records::UncleanElection;
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_replication::{Admit, Effect, Event};

use super::{emitted, subscriber};
use crate::fixture::*;

#[test]
fn a_single_divergent_record_is_truncated() {
    let mut three = subscriber(&[(1, 0)], 6, 2);
    three.epoch_ends(2, 5, Some(1), 5);
    assert!(three.effects().contains(&Effect::Truncate { to: Offset(5) }));
}

/// The records that replace the truncated ones are not on the disk yet.
#[test]
fn truncated_records_are_no_longer_reported_as_durable() {
    let mut three = subscriber(&[(1, 0)], 8, 2);
    three.epoch_ends(2, 5, Some(1), 5);
    three.epoch_ends(2, 5, Some(1), 5);
    let report = Effect::ReportDurable { leader: incarnation(2), epoch: Epoch(5), end: Offset(5) };
    assert_eq!(three.effects().last(), Some(&report));
}

#[test]
fn a_partial_sync_on_a_follower_reports_only_the_synced_records() {
    let mut three = Fixture::follower_of_three(3);
    three.streamed(1, 2);
    three.handle(Event::LocalDurable { end: Offset(2) });
    let report = Effect::ReportDurable { leader: incarnation(1), epoch: Epoch(1), end: Offset(2) };
    assert_eq!(three.effects().last(), Some(&report));
}

#[test]
fn a_truncated_epoch_leaves_the_epoch_history() {
    let mut three = subscriber(&[(1, 0), (3, 4)], 8, 2);
    three.epoch_ends(2, 5, Some(1), 7);
    let next = three.subscription().unwrap();
    assert_eq!((next.last_epoch, next.log_end), (Some(Epoch(1)), Offset(4)));
}

#[test]
fn a_gap_of_one_record_is_refused() {
    let mut three = Fixture::follower_of_three(3);
    assert_eq!(three.admits(incarnation(1), 1, 2), Admit::Gap);
}

/// Broker 2 also led epoch 3, when its log may have held other records at these offsets.
#[test]
fn a_commit_counts_only_from_the_followed_leader_in_the_followed_epoch() {
    let mut three = subscriber(&[(1, 0)], 8, 2);
    three.epoch_ends(2, 5, Some(1), 8);
    three.receives_commit(2, 3, 8);
    three.receives_commit(1, 5, 8);
    assert_eq!(three.high_watermark(), Offset(2));
}

#[test]
fn an_unclean_election_that_loses_one_committed_record_supersedes_the_log() {
    let mut forced = state(2, Some(3), &[3]);
    forced.min_isr = 1;
    forced.history.unclean_election = Some(UncleanElection {
        epoch: Epoch(2),
        by: incarnation(3),
        at_ms: 1,
        end: Offset(1),
        lost: 1,
        maybe_more_lost: false,
        cleared: None,
    });
    let mut two = Fixture::follower_of_three(2);
    two.streamed(1, 1);
    two.receives_commit(1, 1, 9);
    two.reads_state(forced, 1);
    assert_eq!(two.machine().known_committed(), Offset(2), "offset 9 no longer applies");
    two.epoch_ends(3, 2, Some(1), 1);
    assert!(emitted(&two, |effect| matches!(effect, Effect::Superseded { .. })));
    assert_eq!(two.stopped(), None);
}

#[test]
fn only_the_loss_of_the_leaders_connection_ends_the_stream() {
    let mut three = Fixture::follower_of_three(3);
    three.handle(Event::OutboundDown { peer: incarnation(2) });
    assert_eq!(three.admits(incarnation(1), 1, 1), Admit::From(Offset(1)));
    three.handle(Event::OutboundDown { peer: incarnation(1) });
    assert_eq!(three.admits(incarnation(1), 1, 1), Admit::Drop);
}

/// Without the retry, a follower that subscribed too early would never replicate (G10).
#[test]
fn a_refused_subscription_is_retried_after_a_delay() {
    for (seen, rereads) in [(0, false), (1, false), (2, true)] {
        let mut three = Fixture::follower_of_three(3);
        assert!(!three.wants_ticks());
        three.handle(Event::NotLeading {
            from: incarnation(1),
            epoch: Epoch(1),
            seen: Epoch(seen),
        });
        assert_eq!(three.effects().contains(&Effect::ReadState), rereads, "epoch {seen}");
        assert!(three.wants_ticks());
        three.advance(Duration::from_millis(10));
        assert_eq!(three.subscription(), None);
        three.advance(Duration::from_millis(100));
        assert!(three.subscription().is_some());
    }
}
