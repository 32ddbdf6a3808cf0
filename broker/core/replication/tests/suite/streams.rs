//! Which batches and commits a follower accepts: only those from the leader that it follows, and
//! only once their logs agree.

use std::time::Duration;

use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_replication::{Admit, Effect, Event};

use crate::fixture::*;

/// Broker 3 holds eight records of epoch 1 and knows that two are committed. Broker 2 leads epoch 2
/// and has not yet answered where the logs diverge.
fn subscriber() -> Fixture {
    let mut three = Fixture::follower(3, &[1, 2, 3]);
    three.restart_with_log(&[(1, 0)], 8, 2);
    three.reads_state(state(2, Some(2), &[2, 3]), 1);
    three
}

/// A batch from an older subscription would land after records that the leader never had (G1).
#[test]
fn batches_streamed_before_the_logs_agree_are_dropped() {
    let mut three = subscriber();
    assert_eq!(three.admits(incarnation(2), 2, 8), Admit::Drop);
    three.epoch_ends(2, 2, Some(1), 8);
    assert_eq!(three.admits(incarnation(2), 2, 8), Admit::From(Offset(8)));
}

/// The old leader does not know that it was deposed. Its records would occupy offsets at which the
/// new leader confirms others (G1).
#[test]
fn batches_from_a_deposed_leader_are_dropped() {
    let mut three = subscriber();
    three.epoch_ends(2, 2, Some(1), 8);
    assert_eq!(three.admits(incarnation(1), 1, 8), Admit::Drop);
    assert_eq!(
        three.admits(incarnation(2), 1, 8),
        Admit::Drop,
        "the current leader's batches from an older epoch are dropped too"
    );
}

/// Part of the stream was lost with a connection. Reporting later records as durable would cover
/// the gap as well (G1).
#[test]
fn after_a_gap_nothing_is_admitted_until_the_logs_agree_again() {
    let mut three = Fixture::follower_of_three(3);
    assert_eq!(three.admits(incarnation(1), 1, 3), Admit::Gap);
    assert_eq!(
        three.admits(incarnation(1), 1, 1),
        Admit::Drop,
        "the batch may be from an older stream"
    );
    three.advance(Duration::from_millis(100));
    assert_eq!(three.subscription().expect("the follower subscribes again").log_end, Offset(1));
}

/// The log has grown since the first answer. Applying a duplicate would truncate records that were
/// reported durable meanwhile (G1).
#[test]
fn a_duplicate_epoch_end_is_ignored() {
    let mut three = Fixture::follower_of_three(3);
    three.handle(Event::OutboundUp { peer: incarnation(1) });
    three.epoch_ends(1, 1, Some(1), 1);
    three.streamed(1, 4);
    three.epoch_ends(1, 1, Some(1), 1);
    assert!(!three.effects().iter().any(|effect| matches!(effect, Effect::Truncate { .. })));
    assert_eq!(three.admits(incarnation(1), 1, 5), Admit::From(Offset(5)));
}

/// The follower's sync is slow, and its connection is reset meanwhile. If it reported the whole
/// agreed log, the leader would confirm records that a power loss could take from this replica,
/// which may lead next (G1).
#[test]
fn a_resubscribed_follower_reports_only_synced_records() {
    let reports = |end| Effect::ReportDurable { leader: incarnation(1), epoch: Epoch(1), end };
    let mut three = Fixture::follower_of_three(3);
    three.streamed(1, 4);
    three.handle(Event::OutboundUp { peer: incarnation(1) });
    three.epoch_ends(1, 1, Some(1), 5);
    assert_eq!(three.effects().last(), Some(&reports(Offset(1))));
    three.durable_here();
    assert_eq!(three.effects().last(), Some(&reports(Offset(5))));
}

/// Otherwise a deposed leader's records would count as committed, be applied, and never be
/// truncated (G4).
#[test]
fn a_high_watermark_applies_only_once_the_logs_agree_and_only_up_to_the_log_end() {
    let mut three = subscriber();
    three.receives_commit(2, 2, 7);
    assert_eq!(three.high_watermark(), Offset(2), "the logs may diverge from offset 5");
    three.epoch_ends(2, 2, Some(1), 5);
    three.epoch_ends(2, 2, Some(1), 5);
    three.receives_commit(2, 2, 7);
    assert_eq!(three.high_watermark(), Offset(5), "offsets 5 and 6 have not arrived yet");
}

#[test]
fn a_commit_from_an_older_leader_is_ignored() {
    let mut three = subscriber();
    three.epoch_ends(2, 2, Some(1), 8);
    three.receives_commit(1, 1, 8);
    assert_eq!(three.high_watermark(), Offset(2));
}
