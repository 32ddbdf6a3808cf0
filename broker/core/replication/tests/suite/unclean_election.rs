//! Unclean leader election, forced by an operator. Each guard is tested with a scenario that would
//! otherwise lose more than the preview showed.

use std::time::Duration;

use bellwether_coordinator::records::{
    Cleared, ClearedBy, Committed, LeaderHistory, QueueState, Trigger, UncleanElection,
};
use bellwether_protocol::ids::{BrokerId, Epoch, Member, Offset, StoreId};
use bellwether_protocol::peer::{NoPosition, Position};
use bellwether_replication::{CasOutcome, Effect, Event, ForceError, ForceRequest};
use uuid::Uuid;

use crate::fixture::*;

/// A request that gives up the ISR, brokers 1 and 2. Neither is live.
fn request() -> ForceRequest {
    ForceRequest {
        version: version(0),
        last_epoch: Epoch(1),
        log_end: Offset(1),
        given_up: vec![member(1), member(2)],
        must_reply: Vec::new(),
        lost: 5,
        maybe_more_lost: true,
    }
}

/// Broker 3 follows broker 1 from outside the ISR, and knows that broker 1's session has expired.
fn survivor() -> Fixture {
    let mut three = Fixture::follower(3, &[1, 2]);
    three.handle(Event::SessionExpired { incarnation: incarnation(1) });
    three.take_effects();
    three
}

fn outcome(fixture: &Fixture) -> Option<Result<Box<QueueState>, ForceError>> {
    fixture.effects().iter().rev().find_map(|effect| match effect {
        Effect::ForceResult(outcome) => Some(outcome.clone()),
        _ => None,
    })
}

fn refused(fixture: &Fixture) -> ForceError {
    assert_eq!(fixture.cas(), None, "a refused request must send no CAS");
    outcome(fixture).expect("the replica answers the request").expect_err("the request is refused")
}

#[test]
fn the_last_replica_leads_alone_and_the_state_records_the_loss() {
    let mut three = survivor();
    three.set_wall_clock(9_000);
    three.handle(Event::ForceLeader(request()));
    let (at, state) = three.cas().expect("the replica proposes itself as leader");
    assert_eq!((at, state.epoch, state.leader), (version(0), Epoch(2), Some(incarnation(3))));
    assert_eq!((state.isr.as_slice(), state.min_isr), (&[member(3)][..], 1));
    assert_eq!(state.replicas, [1, 2, 3].map(BrokerId), "the replica set is kept for rebuilding");
    let unclean = UncleanElection {
        epoch: Epoch(2),
        by: incarnation(3),
        at_ms: 9_000,
        end: Offset(1),
        lost: 5,
        maybe_more_lost: true,
        cleared: None,
    };
    assert_eq!(state.history.unclean_election, Some(unclean));
    assert_eq!(state.history.elections.last().map(|e| e.trigger.clone()), Some(Trigger::Forced));
    let cas = (at, state);
    three.cas_completes(&cas, CasOutcome::Done { version: version(1) });
    assert_eq!(three.leads(), Some(Epoch(2)));
    three.durable_here();
    assert_eq!(three.serves(), Some(Epoch(2)), "the leader serves without followers");
}

/// A stale committed offset would make the next preview count the same lost messages again.
#[test]
fn an_unclean_election_clears_the_committed_offset_and_adds_up_the_losses() {
    let mut three = survivor();
    let recorded =
        Committed { end: Offset(9), enqueued: 8, settled: 0, at_ms: 7, term: None, content: None };
    let unclean = UncleanElection {
        epoch: Epoch(1),
        by: incarnation(2),
        at_ms: 1,
        end: Offset(0),
        lost: 4,
        maybe_more_lost: false,
        cleared: None,
    };
    let history = LeaderHistory {
        committed: Some(recorded),
        unclean_election: Some(unclean),
        ..LeaderHistory::default()
    };
    let history = Box::new(history);
    three.reads_state(QueueState { history, ..state(1, Some(1), &[1, 2]) }, 1);
    three.handle(Event::ForceLeader(ForceRequest { version: version(1), ..request() }));
    let (_, forced) = three.cas().expect("the replica proposes itself as leader");
    assert_eq!(forced.history.committed, None);
    let unclean = forced.history.unclean_election.expect("the unclean election is recorded");
    // The request counts 5, but a log of one record lacks at least 7 of the 8 messages (G22).
    assert_eq!((unclean.epoch, unclean.lost, unclean.maybe_more_lost), (Epoch(2), 4 + 7, true));
}

/// The client supplies the loss count and may send any value. An overflow would panic the shard and
/// stop all its queues.
#[test]
fn the_loss_count_saturates() {
    let mut three = survivor();
    let (end, lost, maybe_more_lost, cleared) = (Offset(0), 4, false, None);
    let unclean = UncleanElection {
        epoch: Epoch(1),
        by: incarnation(2),
        at_ms: 1,
        end,
        lost,
        maybe_more_lost,
        cleared,
    };
    let history =
        Box::new(LeaderHistory { unclean_election: Some(unclean), ..LeaderHistory::default() });
    three.reads_state(QueueState { history, ..state(1, Some(1), &[1, 2]) }, 1);
    three.handle(Event::ForceLeader(ForceRequest {
        version: version(1),
        lost: u64::MAX,
        ..request()
    }));
    let unclean = three
        .cas()
        .expect("the replica proposes itself as leader")
        .1
        .history
        .unclean_election
        .expect("the unclean election is recorded");
    assert_eq!(unclean.lost, u64::MAX);
}

/// An operator has dealt with the earlier loss. Its record stays, because the epoch still
/// identifies logs from before that election.
#[test]
fn a_cleared_loss_is_not_added_to_the_next_unclean_election() {
    let mut three = survivor();
    let cleared = Some(Cleared { at_ms: 2, by: ClearedBy::Operator("user ops".to_owned()) });
    let (end, lost, maybe_more_lost) = (Offset(0), 4, true);
    let unclean = UncleanElection {
        epoch: Epoch(1),
        by: incarnation(2),
        at_ms: 1,
        end,
        lost,
        maybe_more_lost,
        cleared,
    };
    let history =
        Box::new(LeaderHistory { unclean_election: Some(unclean), ..LeaderHistory::default() });
    three.reads_state(QueueState { history, ..state(1, Some(1), &[1, 2]) }, 1);
    three.handle(Event::ForceLeader(ForceRequest {
        version: version(1),
        maybe_more_lost: false,
        ..request()
    }));
    let unclean = three
        .cas()
        .expect("the replica proposes itself as leader")
        .1
        .history
        .unclean_election
        .expect("the new unclean election is recorded");
    assert_eq!((unclean.epoch, unclean.lost, unclean.maybe_more_lost), (Epoch(2), 5, false));
    assert_eq!(unclean.cleared, None);
}

/// In the opposite order, the old leader could still receive the replica's reports.
#[test]
fn the_replica_unsubscribes_from_the_old_epoch_before_it_sends_its_cas() {
    let mut three = survivor();
    three.handle(Event::ForceLeader(request()));
    let place = |wanted: fn(&Effect) -> bool| three.effects().iter().position(wanted);
    let unsubscribes = place(|e| matches!(e, Effect::Unsubscribe { epoch: Epoch(1), .. }));
    let asks = place(|e| matches!(e, Effect::Cas { .. }));
    assert!(unsubscribes.is_some() && unsubscribes < asks, "{:?}", three.effects());
}

#[test]
fn the_replica_never_campaigns_without_a_request() {
    let mut three = survivor();
    three.advance(Duration::from_secs(10));
    assert_eq!(three.cas(), None);
}

#[test]
fn a_request_is_refused_if_the_state_changed_since_the_preview() {
    let mut three = survivor();
    three.reads_state(state(1, Some(1), &[1, 2]), 1);
    three.handle(Event::ForceLeader(request()));
    assert!(matches!(refused(&three), ForceError::Changed { .. }));
}

#[test]
fn a_request_is_refused_if_the_log_differs_from_the_preview() {
    let mut three = survivor();
    three.handle(Event::ForceLeader(ForceRequest { log_end: Offset(2), ..request() }));
    assert!(matches!(refused(&three), ForceError::Changed { .. }));
}

/// Records that the preview showed as kept would be lost in the next power loss.
#[test]
fn a_request_is_refused_until_the_log_is_durable() {
    let mut three = Fixture::follower(3, &[1, 2]);
    three.streamed(1, 1);
    three.handle(Event::SessionExpired { incarnation: incarnation(1) });
    three.take_effects();
    let request = ForceRequest { log_end: Offset(2), ..request() };
    three.handle(Event::ForceLeader(request.clone()));
    assert!(matches!(refused(&three), ForceError::Changed { .. }));
    three.durable_here();
    three.take_effects();
    three.handle(Event::ForceLeader(request));
    assert!(three.cas().is_some());
}

#[test]
fn a_request_is_refused_unless_it_gives_up_every_isr_member() {
    let mut three = survivor();
    three.handle(Event::ForceLeader(ForceRequest { given_up: vec![member(1)], ..request() }));
    assert_eq!(refused(&three), ForceError::InSync(BrokerId(2)));
}

#[test]
fn a_request_is_refused_while_the_leader_is_alive() {
    let mut three = Fixture::follower(3, &[1, 2]);
    three.take_effects();
    three.handle(Event::ForceLeader(request()));
    assert_eq!(refused(&three), ForceError::LeaderAlive(incarnation(1)));
    three.handle(Event::ProcessDead { incarnation: incarnation(1) });
    three.take_effects();
    three.handle(Event::ForceLeader(request()));
    assert_eq!(
        refused(&three),
        ForceError::LeaderAlive(incarnation(1)),
        "ProcessDead is evidence of the leader's death, not proof"
    );
}

/// The member returned between the preview and the request, and is about to campaign.
#[test]
fn a_request_is_refused_if_an_isr_member_replies_with_a_position() {
    let mut three = survivor();
    three
        .handle(Event::ForceLeader(ForceRequest { must_reply: vec![incarnation(2)], ..request() }));
    assert_eq!(three.cas(), None, "the replica asks for positions first");
    assert!(three.effects().contains(&Effect::RequestPositions { brokers: vec![BrokerId(2)] }));
    three.position_of(2, 1, 6);
    assert_eq!(refused(&three), ForceError::InSync(BrokerId(2)));
    three.advance(Duration::from_secs(2));
    assert_eq!(three.cas(), None);
}

#[test]
fn a_request_is_refused_if_an_isr_member_is_elected_meanwhile() {
    let mut three = survivor();
    three
        .handle(Event::ForceLeader(ForceRequest { must_reply: vec![incarnation(2)], ..request() }));
    three.reads_state(state(2, Some(2), &[1, 2]), 1);
    three.advance(Duration::from_secs(2));
    assert!(matches!(refused(&three), ForceError::Changed { .. }));
}

/// The member's data was lost with its old disk.
#[test]
fn a_broker_with_a_replaced_disk_does_not_block_the_request() {
    let emptied = Member { store: StoreId(Uuid::from_u128(22)), ..member(2) };
    let mut three = survivor();
    three
        .handle(Event::ForceLeader(ForceRequest { must_reply: vec![incarnation(2)], ..request() }));
    let (seen, last_epoch, log_end) = (Epoch(1), Epoch(0), Offset(0));
    let position = Position {
        queue: queue(),
        member: emptied,
        seen,
        last_epoch,
        log_end,
        rank: None,
        evidence: None,
    };
    three.handle(Event::Position { from: incarnation(2), position });
    assert!(three.cas().is_some());

    let mut three = survivor();
    three
        .handle(Event::ForceLeader(ForceRequest { must_reply: vec![incarnation(2)], ..request() }));
    three.receives_no_position(incarnation(2), emptied, false);
    assert!(three.cas().is_some(), "broker 2 is starting with a different store");
}

#[test]
fn a_replica_that_reports_itself_stopped_does_not_block_the_request() {
    let mut three = survivor();
    three
        .handle(Event::ForceLeader(ForceRequest { must_reply: vec![incarnation(2)], ..request() }));
    three.receives_no_position(incarnation(2), member(2), true);
    assert!(three.cas().is_some(), "the preview showed why the replica stopped");
}

/// The preview showed both ISR brokers as crashed. Broker 2 has restarted with an intact disk and
/// is still reading its queue states, or is live but frozen. Treating its silence as consent would
/// lose the messages that only it holds (G1).
#[test]
fn a_live_but_silent_member_blocks_the_request() {
    let mut three = survivor();
    three
        .handle(Event::ForceLeader(ForceRequest { must_reply: vec![incarnation(2)], ..request() }));
    three.advance(Duration::from_mins(1));
    assert_eq!(refused(&three), ForceError::NoReply(incarnation(2)));
    assert!(refused(&three).to_string().contains("stop that broker permanently"));
    assert_eq!(three.guard_count(bellwether_replication::Guard::ForceRequiresAllReplies), 1);
    // The operator has stopped broker 2, so its registration is gone and no reply is needed.
    three.take_effects();
    three.handle(Event::ForceLeader(request()));
    assert!(three.cas().is_some());
}

#[test]
fn a_broker_that_is_starting_with_an_isr_replica_blocks_the_request() {
    let mut three = survivor();
    three
        .handle(Event::ForceLeader(ForceRequest { must_reply: vec![incarnation(2)], ..request() }));
    three.receives_no_position(incarnation(2), member(2), false);
    three.advance(Duration::from_mins(1));
    assert_eq!(refused(&three), ForceError::NoReply(incarnation(2)));
}

/// The reply of the stopped replica is delayed, and the broker has since restarted with a working
/// disk.
#[test]
fn a_reply_from_an_earlier_incarnation_does_not_count_for_the_live_one() {
    let mut three = survivor();
    three.handle(Event::ForceLeader(ForceRequest {
        must_reply: vec![next_incarnation(2)],
        ..request()
    }));
    three.receives_no_position(incarnation(2), member(2), true);
    let emptied = Member { store: StoreId(Uuid::from_u128(22)), ..member(2) };
    three.receives_no_position(incarnation(2), emptied, false);
    three.advance(Duration::from_mins(1));
    assert_eq!(refused(&three), ForceError::NoReply(next_incarnation(2)));
}

#[test]
fn every_live_member_must_reply() {
    let mut three = survivor();
    three.handle(Event::ForceLeader(ForceRequest {
        must_reply: vec![incarnation(1), incarnation(2)],
        ..request()
    }));
    three.receives_no_position(incarnation(1), member(1), true);
    three.advance(Duration::from_mins(1));
    assert_eq!(refused(&three), ForceError::NoReply(incarnation(2)));
}

/// A position reply distinguishes a log that is not usable yet from one that is unusable.
#[test]
fn a_replica_reports_whether_it_is_starting_or_stopped() {
    let mut two = Fixture::follower_of_three(2);
    assert_eq!(two.position().map(|position| position.log_end), Ok(Offset(1)));
    two.restart_with_log(&[(1, 0)], 4, 2);
    let starting = NoPosition { queue: queue(), member: member(2), stopped: false };
    assert_eq!(two.position(), Err(starting), "this incarnation has not read the state yet");
    two.handle(Event::StoreFailed { why: "a sync failed".to_owned() });
    assert_eq!(two.position(), Err(NoPosition { stopped: true, ..starting }));
}

#[test]
fn a_request_is_refused_without_the_coordinator() {
    let mut three = survivor();
    three.handle(Event::Connected(false));
    three.handle(Event::ForceLeader(request()));
    assert!(matches!(refused(&three), ForceError::Unusable { .. }));
}

/// An unsynced read may predate changes made by the broker's previous incarnation.
#[test]
fn a_request_is_refused_before_a_synced_read_of_the_state() {
    let mut three = Fixture::follower(3, &[1, 2]);
    three.restart_with_log(&[(1, 0)], 1, 1);
    let synced =
        |synced| Event::State { state: state(1, Some(1), &[1, 2]), version: version(0), synced };
    three.handle(synced(false));
    three.handle(Event::SessionExpired { incarnation: incarnation(1) });
    three.handle(Event::ForceLeader(request()));
    assert!(matches!(refused(&three), ForceError::Unusable { .. }));
    three.take_effects();
    three.handle(synced(true));
    three.handle(Event::ForceLeader(request()));
    assert!(three.cas().is_some());
}

#[test]
fn a_request_is_refused_while_the_replica_waits_for_a_snapshot() {
    let mut three = survivor();
    let store = StoreId(Uuid::from_u128(33));
    three.handle(Event::LogLost { store, why: "a record is corrupt".to_owned() });
    three.reads_state(state(1, Some(1), &[1, 2]), 0);
    three.take_effects();
    three.handle(Event::ForceLeader(ForceRequest {
        last_epoch: Epoch(0),
        log_end: Offset(0),
        ..request()
    }));
    let text = refused(&three);
    assert!(text.to_string().contains("holds no data yet"), "{text}");
}

#[test]
fn a_request_is_refused_while_the_replica_is_being_removed() {
    let mut three = survivor();
    let moved =
        QueueState { replicas: [1, 2].map(BrokerId).to_vec(), ..state(1, Some(1), &[1, 2]) };
    three.reads_state(moved, 1);
    assert_eq!(three.cas().expect("the replica proposes its removal").1.given_up, [member(3)]);
    three.take_effects();
    three.handle(Event::ForceLeader(ForceRequest { version: version(1), ..request() }));
    let text = refused(&three);
    assert!(text.to_string().contains("being removed"), "{text}");
}

#[test]
fn a_request_is_refused_by_a_stopped_replica() {
    let mut three = survivor();
    three.handle(Event::InvariantViolated { why: "a record is missing".to_owned() });
    three.take_effects();
    three.handle(Event::ForceLeader(request()));
    let why = "a record is missing".to_owned();
    assert_eq!(refused(&three), ForceError::Unusable { why });
}

/// The operator is waiting for an answer.
#[test]
fn a_replica_that_stops_answers_the_pending_request() {
    let mut three = survivor();
    three
        .handle(Event::ForceLeader(ForceRequest { must_reply: vec![incarnation(2)], ..request() }));
    three.handle(Event::StoreFailed { why: "a sync failed".to_owned() });
    let why = "a sync failed".to_owned();
    assert_eq!(refused(&three), ForceError::Unusable { why });
    three.take_effects();
    three.receives_no_position(incarnation(2), member(2), true);
    assert_eq!((three.cas(), outcome(&three)), (None, None), "the request was already answered");
}

/// The leader has resigned or is no longer registered, and this replica is about to campaign. A
/// forced election would give up the other members needlessly.
#[test]
fn an_isr_member_refuses_the_request_as_not_needed() {
    let mut two = Fixture::follower(2, &[1, 2]);
    two.reads_state(state(1, None, &[1, 2]), 1);
    two.take_effects();
    let given_up = vec![member(1)];
    two.handle(Event::ForceLeader(ForceRequest { version: version(1), given_up, ..request() }));
    assert!(matches!(refused(&two), ForceError::NotNeeded { .. }));
}

fn leader_left_alone() -> (Fixture, ForceRequest) {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.appends(1);
    one.durable_here();
    one.handle(Event::InboundDown { peer: incarnation(2) });
    one.advance(Duration::from_millis(1_500));
    assert!(one.lacks_min_isr());
    one.take_effects();
    (one, ForceRequest { given_up: vec![member(2)], lost: 0, maybe_more_lost: false, ..request() })
}

#[test]
fn a_leader_with_a_pending_cas_refuses_the_request() {
    let (mut one, request) = leader_left_alone();
    let term = None;
    let note = Committed { end: Offset(1), enqueued: 0, settled: 0, at_ms: 7, term, content: None };
    one.handle(Event::RecordCommitted(note));
    assert!(one.cas().is_some(), "a CAS is pending");
    one.take_effects();
    one.handle(Event::ForceLeader(request));
    assert!(matches!(refused(&one), ForceError::Changed { .. }));
}

#[test]
fn a_leader_that_is_handing_over_refuses_the_request() {
    let (mut one, request) = leader_left_alone();
    one.handle(Event::HandOver);
    one.take_effects();
    one.handle(Event::ForceLeader(request));
    assert!(matches!(refused(&one), ForceError::Changed { .. }));
}

#[test]
fn a_second_request_is_refused_during_and_after_the_first() {
    let mut three = survivor();
    three.handle(Event::ForceLeader(request()));
    let cas = three.cas().expect("the replica proposes itself as leader");
    three.take_effects();
    three.handle(Event::ForceLeader(request()));
    assert!(matches!(refused(&three), ForceError::Changed { .. }));
    three.cas_completes(&cas, CasOutcome::Done { version: version(1) });
    three.durable_here();
    three.take_effects();
    three.handle(Event::ForceLeader(request()));
    assert!(matches!(refused(&three), ForceError::Changed { .. }));
    three.handle(Event::ForceLeader(ForceRequest { version: version(1), ..request() }));
    assert!(matches!(refused(&three), ForceError::NotNeeded { .. }));
}

#[test]
fn a_replica_whose_cas_is_refused_follows_the_new_leader() {
    let mut three = survivor();
    three.handle(Event::ForceLeader(request()));
    let cas = three.cas().expect("the replica proposes itself as leader");
    three.cas_completes(&cas, CasOutcome::Refused);
    three.reads_state(state(2, Some(2), &[1, 2]), 1);
    assert_eq!((three.leads(), three.follows()), (None, Some((incarnation(2), Epoch(2)))));
}

#[test]
fn an_undecided_forced_cas_is_resent_unchanged() {
    let mut three = survivor();
    three.handle(Event::ForceLeader(request()));
    let cas = three.cas().expect("the replica proposes itself as leader");
    three.cas_completes(&cas, CasOutcome::Undecided);
    three.set_wall_clock(99_000);
    three.advance(Duration::from_millis(100));
    assert_eq!(three.cas(), Some(cas));
}

/// The leader holds every message, so nothing is lost (G1) and no unclean election is recorded.
#[test]
fn a_leader_that_lost_its_isr_can_be_forced_to_continue_alone() {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    let request =
        ForceRequest { given_up: vec![member(2)], lost: 0, maybe_more_lost: false, ..request() };
    one.handle(Event::ForceLeader(request.clone()));
    assert!(matches!(refused(&one), ForceError::NotNeeded { .. }), "broker 2 still follows");
    one.appends(1);
    one.durable_here();
    one.handle(Event::InboundDown { peer: incarnation(2) });
    one.advance(Duration::from_millis(1_500));
    assert!(one.lacks_min_isr());
    one.take_effects();
    one.handle(Event::ForceLeader(request));
    let alone = one.cas().expect("the leader proposes a smaller ISR");
    assert_eq!((alone.1.epoch, alone.1.leader), (Epoch(1), Some(incarnation(1))));
    assert_eq!((alone.1.isr.as_slice(), alone.1.min_isr), (&[member(1)][..], 1));
    assert_eq!(*alone.1.history, LeaderHistory::default());
    assert_eq!(one.high_watermark(), Offset(1), "nothing is confirmed before the CAS is decided");
    one.cas_completes(&alone, CasOutcome::Done { version: version(1) });
    assert_eq!(one.high_watermark(), Offset(2));
    assert!(!one.lacks_min_isr());
}

fn forced_on_three() -> QueueState {
    let unclean = UncleanElection {
        epoch: Epoch(2),
        by: incarnation(3),
        at_ms: 1,
        end: Offset(1),
        lost: 4,
        maybe_more_lost: false,
        // An operator has dealt with the loss. That does not change the replication rules.
        cleared: Some(Cleared { at_ms: 2, by: ClearedBy::Operator("user ops".to_owned()) }),
    };
    let history =
        Box::new(LeaderHistory { unclean_election: Some(unclean), ..LeaderHistory::default() });
    QueueState { history, min_isr: 1, ..state(2, Some(3), &[3]) }
}

/// Messages that the old leader confirmed are no longer in the queue, and must not come back (G2,
/// G8).
#[test]
fn a_returning_old_leader_sets_its_log_aside_and_is_rebuilt() {
    let mut one = Fixture::leader_of_three();
    one.restart_with_log(&[(1, 0)], 5, 5);
    one.reads_state(forced_on_three(), 1);
    one.epoch_ends(3, 2, Some(1), 1);
    let superseded = one.effects().iter().any(|e| matches!(e, Effect::Superseded { .. }));
    assert!(superseded, "{:?}", one.effects());
    assert!(!one.effects().iter().any(|e| matches!(e, Effect::Truncate { .. })));
    assert_eq!(one.stopped(), None);
    let store = StoreId(Uuid::from_u128(11));
    one.handle(Event::LogLost { store, why: "superseded".to_owned() });
    one.take_effects();
    one.reads_state(forced_on_three(), 1);
    let fetches = Effect::FetchSnapshot { leader: incarnation(3), epoch: Epoch(2) };
    assert!(one.effects().contains(&fetches), "{:?}", one.effects());
}

#[test]
fn an_old_follower_truncates_extra_records_not_known_to_be_committed() {
    let mut two = Fixture::follower_of_three(2);
    two.restart_with_log(&[(1, 0)], 5, 1);
    two.reads_state(forced_on_three(), 1);
    two.epoch_ends(3, 2, Some(1), 1);
    assert!(two.effects().contains(&Effect::Truncate { to: Offset(1) }));
}

/// Only an unclean election justifies losing committed records. Any other such truncation is a bug,
/// so the replica stops and keeps its log.
#[test]
fn a_log_from_the_forced_epoch_itself_is_never_discarded() {
    let mut one = Fixture::leader_of_three();
    one.restart_with_log(&[(1, 0), (2, 1)], 5, 5);
    one.reads_state(forced_on_three(), 1);
    one.epoch_ends(3, 2, Some(2), 3);
    assert!(one.stopped().is_some());
}
