//! When a snapshot may replace a follower's log, and the log that results (guarantees G1 and G10).

use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_replication::{Effect, Event};

use super::subscriber;
use crate::fixture::*;

fn snapshot_needed(epoch: u64) -> Event {
    Event::SnapshotNeeded { from: incarnation(2), epoch: Epoch(epoch) }
}

#[test]
fn a_follower_needs_a_snapshot_exactly_when_it_ends_below_the_log_start() {
    for (log_end, needed) in [(3, true), (4, false)] {
        let mut one = Fixture::leader_with_isr(&[1, 2]);
        one.appends(4);
        one.durable_here();
        one.durable_at(2, 5);
        one.log_starts(4);
        one.follower_joins(3, Some(1), log_end);
        let answer = Effect::SendSnapshotNeeded { to: incarnation(3), epoch: Epoch(1) };
        assert_eq!(one.effects().contains(&answer), needed, "log end {log_end}");
    }
}

#[test]
fn a_snapshot_is_awaited_only_after_the_current_leader_asks_for_it() {
    let mut three = subscriber(&[(1, 0)], 4, 4);
    three.handle(snapshot_needed(3));
    assert_eq!(three.machine().snapshot_epoch(), None);
    three.handle(snapshot_needed(5));
    assert_eq!(three.machine().snapshot_epoch(), Some(Epoch(5)));
    assert!(
        three
            .effects()
            .contains(&Effect::FetchSnapshot { leader: incarnation(2), epoch: Epoch(5) })
    );
}

#[test]
fn an_installed_snapshot_is_durable_and_committed() {
    for at in [5, 9].map(Offset) {
        let mut three = subscriber(&[(1, 0)], 4, 4);
        three.handle(snapshot_needed(5));
        three.handle(Event::SnapshotInstalled { at, epochs: vec![(Epoch(1), Offset(0))] });
        let log = three.machine().log();
        assert_eq!([log.start, log.end, log.durable, log.high_watermark], [at; 4]);
        assert!(three.effects().contains(&Effect::HighWatermark { end: at }));
        assert_eq!(three.machine().snapshot_epoch(), None);
    }
}
