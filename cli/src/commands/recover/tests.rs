//! Tests of the data loss that `recover` previews, and of the limits of that estimate.

use bellwether_client::BrokerId;
use bellwether_client::admin::{Epoch, Offset, ReplicaDetail, ReplicaRole};

use super::confirm_with_operator;
use super::preview::{given_up, preview, warning};
use super::tails::{Tail, tail};
use crate::commands::explain::diagnosis::explain;
use crate::commands::explain::facts::ReplicaReport;
use crate::commands::explain::fixture::{Fixture, member};
use crate::outcome::Failure;

/// Brokers 1 and 2 were in sync and are lost with their disks. Broker 3 lagged.
fn survivor(messages: u64) -> Fixture {
    Fixture::healthy()
        .in_sync(&[1, 2])
        .down(1)
        .down(2)
        .holds(3, messages)
        .role(3, ReplicaRole::Waits)
}

#[test]
fn the_leaders_commit_note_gives_an_exact_count_of_known_losses() {
    let fixture = survivor(900).with_commit_note(1_400);
    let preview = preview(&fixture.facts());
    let best = &preview.candidates[0];
    assert_eq!((best.broker, best.lost, best.more), (BrokerId(3), 500, true));
    assert_eq!(preview.obstacle, None);
    let text = best.description(&fixture.0);
    assert!(text.contains("at least 500 confirmed messages are lost"), "{text}");
    assert!(text.contains("its replica ends at offset 901 with 900 messages"), "{text}");
    assert!(text.contains("confirmed messages after offset 1401 may exist"), "{text}");
    assert_eq!(given_up(&fixture.0, member(3)), [member(1), member(2)]);
    let warned =
        warning(&fixture.0, member(3)).expect("the abandoned brokers may still be running");
    assert!(warned.contains("brokers 1 and 2"), "{warned}");
}

/// An isolated old leader may keep confirming, so the warning must also appear without a prompt.
#[test]
fn abandoning_replicas_prints_a_warning_with_or_without_a_prompt() {
    let fixture = survivor(900);
    let candidates = preview(&fixture.facts()).candidates;
    let agreed = |yes, answer: Option<&str>| {
        let mut output = Vec::new();
        let terminal = answer.map(str::as_bytes);
        let agreed = confirm_with_operator(&fixture.0, &candidates[0], yes, terminal, &mut output);
        (agreed, String::from_utf8(output).unwrap())
    };
    let warned = "an old leader that is still running, isolated together with its whole ISR";
    for (yes, answer) in [(true, None), (true, Some("")), (false, Some("y\n"))] {
        let (agreed, output) = agreed(yes, answer);
        assert!(agreed.is_ok() && output.contains(warned), "{yes} {answer:?}: {output}");
        assert_eq!(output.contains("[y/N]"), !yes);
    }
    assert!(matches!(agreed(false, Some("\n")).0, Err(Failure::NotDone(_))));
    assert!(matches!(agreed(false, None), (Err(Failure::Usage(_)), output) if output.is_empty()));
}

#[test]
fn without_a_commit_note_the_preview_says_what_is_unknown() {
    let fixture = survivor(900);
    let text = preview(&fixture.facts()).candidates[0].description(&fixture.0);
    assert!(text.contains("no confirmed message is known to be lost"), "{text}");
    assert!(text.contains("after offset 901 may exist; none of the surviving replicas"), "{text}");
}

#[test]
fn the_commit_offset_that_the_survivor_received_counts_as_known() {
    let mut fixture = survivor(900);
    fixture.replica(3).heard_committed = bellwether_client::admin::Offset(950);
    let text = preview(&fixture.facts()).candidates[0].description(&fixture.0);
    assert!(text.contains("after offset 950 may exist"), "{text}");
}

#[test]
fn candidates_are_ordered_by_loss_relative_to_the_longest_replica() {
    let mut fixture = Fixture::healthy().in_sync(&[1]).down(1).holds(2, 800).holds(3, 900);
    fixture.0.condition.queue.min_isr = 1;
    let candidates = preview(&fixture.facts()).candidates;
    let losses: Vec<_> = candidates.iter().map(|p| (p.broker.0, p.lost)).collect();
    assert_eq!(losses, [(3, 0), (2, 100)]);
    let text = candidates[1].description(&fixture.0);
    assert!(text.contains("at least 100 confirmed messages are lost: another replica has them"));
}

/// The other two disks are lost, but the leader has every message.
#[test]
fn a_survivor_that_is_in_sync_loses_exactly_nothing() {
    let mut fixture = Fixture::healthy().in_sync(&[1, 2]).down(2).down(3);
    fixture.replica(1).starved = true;
    fixture.replica(1).role = ReplicaRole::Leads;
    let preview = preview(&fixture.facts());
    assert_eq!(preview.obstacle, None);
    let best = &preview.candidates[0];
    assert_eq!((best.broker, best.lost, best.more), (BrokerId(1), 0, false));
    assert!(best.description(&fixture.0).contains("exactly 0 confirmed messages are lost"));
    assert_eq!(given_up(&fixture.0, member(1)), [member(2)]);
}

/// Just after the followers fail, the leader still counts them as in sync. The preview must not
/// conclude that it has enough replicas.
#[test]
fn a_leader_that_has_not_noticed_its_lost_followers_is_not_reported_as_healthy() {
    let mut fixture = Fixture::healthy().in_sync(&[1, 2]).down(2).down(3);
    for other in &mut fixture.replica(1).others {
        other.gone = false;
    }
    let obstacle = preview(&fixture.facts()).obstacle.unwrap();
    assert!(obstacle.contains("try again in a few seconds"), "{obstacle}");
}

fn obstacle(fixture: Fixture) -> String {
    preview(&fixture.facts()).obstacle.expect("the recovery must be refused")
}

#[test]
fn an_unclean_election_is_refused_if_it_is_unnecessary_or_impossible() {
    assert!(obstacle(Fixture::healthy()).contains("nothing to recover"));
    let fit = Fixture::healthy().in_sync(&[1, 2]).down(1).role(2, ReplicaRole::Waits);
    assert!(obstacle(fit).contains("broker 2 is live with a usable in-sync replica"));
    let silent = ReplicaReport::NoResponse("frozen".to_owned());
    let silent = Fixture::healthy().in_sync(&[1, 2]).down(1).reports(2, silent);
    assert!(obstacle(silent).contains("does not respond: stop it, or bring it back"));
    let mut away = survivor(900);
    away.0.condition.fresh = false;
    assert!(obstacle(away).contains("the coordinator cannot be reached"));
    assert!(
        obstacle(survivor(900).stopped(3, "damaged"))
            .contains("no live broker has an eligible replica")
    );
}

#[test]
fn a_corrupt_or_replaced_in_sync_replica_does_not_block_recovery() {
    let corrupt = Fixture::healthy().in_sync(&[1, 2]).down(1).stopped(2, "damaged").holds(3, 900);
    assert_eq!(preview(&corrupt.facts()).obstacle, None);
    let emptied = Fixture::healthy().in_sync(&[1, 2]).down(1).emptied(2).holds(3, 900);
    let preview = preview(&emptied.facts());
    assert_eq!(preview.obstacle, None);
    let order: Vec<u32> = preview.candidates.iter().map(|p| p.broker.0).collect();
    assert_eq!(order, [3, 2], "the empty replica comes last");
}

/// Broker 3 led epoch 3 and crashed with messages 80 to 100 unconfirmed. Broker 2 led epoch 4 from
/// offset 80 and confirmed up to 95. Then brokers 1 and 2 lost their disks. Broker 3's records from
/// offset 80 on have diverged, so counting them would hide the loss.
fn with_a_stale_tail() -> Fixture {
    let mut fixture = survivor(100).with_commit_note(95);
    let replica = fixture.replica(3);
    (replica.last_epoch, replica.epoch_start) = (Some(Epoch(3)), Some(Offset(40)));
    (replica.high_watermark, replica.heard_committed) = (Offset(70), Offset(70));
    replica.enqueued_below = Some(79);
    fixture.0.condition.committed.as_mut().unwrap().term = Some((Epoch(4), Offset(80)));
    fixture
}

#[test]
fn a_diverged_tail_does_not_reduce_the_reported_loss() {
    let fixture = with_a_stale_tail();
    assert_eq!(
        tail(&fixture.0, fixture.0.hosts[2].replica().unwrap()),
        Tail::From { at: Offset(80), exact: true }
    );
    let best = &preview(&fixture.facts()).candidates[0];
    assert_eq!((best.broker, best.lost, best.more, best.exact), (BrokerId(3), 16, true, true));
    let text = best.description(&fixture.0);
    assert!(
        text.contains("at least 16 confirmed messages are lost (the leader recorded 95"),
        "{text}"
    );
    assert!(text.contains("those from offset 80 on have diverged"), "{text}");
}

/// An older leader wrote the note, or has rewritten the queue state since.
#[test]
fn a_commit_note_without_an_epoch_gives_no_exact_loss() {
    let mut fixture = with_a_stale_tail();
    fixture.0.condition.committed.as_mut().unwrap().term = None;
    fixture.replica(3).enqueued_below = None;
    let best = &preview(&fixture.facts()).candidates[0];
    assert_eq!((best.lost, best.exact), (0, false));
    let text = best.description(&fixture.0);
    assert!(text.contains("whether confirmed messages are lost cannot be determined"), "{text}");
    let mut fixture = fixture.with_commit_note(130);
    fixture.0.condition.committed.as_mut().unwrap().term = None;
    let text = preview(&fixture.facts()).candidates[0].description(&fixture.0);
    assert!(text.contains("at least 30 confirmed messages are lost"), "{text}");
    assert!(text.contains("how many more cannot be determined"), "{text}");
}

#[test]
fn an_older_broker_that_cannot_count_its_tail_gives_no_exact_loss() {
    let mut fixture = with_a_stale_tail();
    fixture.replica(3).enqueued_below = None;
    let best = &preview(&fixture.facts()).candidates[0];
    assert_eq!((best.lost, best.exact), (0, false));
    assert!(best.description(&fixture.0).contains("cannot be determined"));
}

/// Epoch 4 may have begun before 80.
#[test]
fn with_an_epoch_in_between_the_loss_is_a_lower_bound() {
    let mut fixture = with_a_stale_tail();
    fixture.0.condition.committed.as_mut().unwrap().term = Some((Epoch(5), Offset(80)));
    let best = &preview(&fixture.facts()).candidates[0];
    assert_eq!((best.lost, best.exact), (16, false));
}

#[test]
fn a_later_epoch_on_another_replica_also_reveals_a_diverged_tail() {
    let mut fixture = with_a_stale_tail();
    fixture.0.condition.committed = None;
    fixture = fixture.in_sync(&[1]);
    let same = ReplicaReport::Replica(fixture.0.hosts[2].replica().unwrap().clone());
    fixture = fixture.reports(2, same);
    let other = fixture.replica(2);
    other.member = member(2);
    (other.last_epoch, other.epoch_start) = (Some(Epoch(4)), Some(Offset(80)));
    (other.log_end, other.high_watermark, other.enqueued) = (Offset(91), Offset(91), 90);
    let candidates = preview(&fixture.facts()).candidates;
    let losses: Vec<_> = candidates.iter().map(|p| (p.broker.0, p.lost, p.exact)).collect();
    assert_eq!(
        losses,
        [(2, 0, true), (3, 11, true)],
        "the later epoch ranks first despite its shorter log"
    );
    fixture.replica(2).epoch_start = None;
    assert!(!preview(&fixture.facts()).candidates[1].exact);
}

/// A restarted replica does not know its high watermark yet. It followed the leader that wrote the
/// note, so its log has not diverged.
#[test]
fn the_whole_log_of_a_replica_in_the_notes_epoch_counts() {
    let mut fixture = survivor(900).with_commit_note(1_400);
    fixture.replica(3).high_watermark = Offset(10);
    let best = &preview(&fixture.facts()).candidates[0];
    assert_eq!((best.lost, best.exact), (500, true));
}

/// Broker 1 has restarted with 10 messages, and broker 2 is lost. Broker 3 left the ISR with 60.
fn restarted_member() -> Fixture {
    let mut fixture = Fixture::healthy().in_sync(&[1, 2]).down(2).holds(1, 10).holds(3, 60);
    fixture.0.condition.leader = None;
    fixture.replica(1).why = Some(ReplicaDetail::UNVERIFIED.to_owned());
    fixture.role(1, ReplicaRole::Waits)
}

#[test]
fn a_short_member_comes_after_a_longer_replica_outside_the_isr() {
    let fixture = restarted_member().with_commit_note(110);
    let preview = preview(&fixture.facts());
    let losses: Vec<_> = preview.candidates.iter().map(|it| (it.broker.0, it.lost)).collect();
    assert_eq!((losses, preview.obstacle), (vec![(3, 50), (1, 100)], None));
    let sentence = explain(&fixture.facts()).sentence;
    assert!(sentence.contains("broker 1 has lost at least 100 confirmed messages"), "{sentence}");
}

#[test]
fn the_loss_of_an_unverified_member_is_unknown() {
    let fixture = restarted_member().down(3);
    let best = &preview(&fixture.facts()).candidates[0];
    assert_eq!((best.lost, best.more), (0, true));
    assert!(best.description(&fixture.0).contains("the loss is unknown"));
}

/// G21: its status may be outdated, so nothing is concluded from it.
#[test]
fn a_replica_without_evidence_is_no_candidate_and_makes_the_loss_unknown() {
    let mut facts = restarted_member().facts();
    facts.hosts[2].evidence = None;
    let preview = preview(&facts);
    let candidates: Vec<_> = preview.candidates.iter().map(|it| (it.broker.0, it.more)).collect();
    assert_eq!(candidates, [(1, true)]);
}

/// G21: only an operator can end this wait, so the preview must not announce an election.
#[test]
fn members_that_know_they_are_short_can_be_recovered() {
    let mut fixture = restarted_member().in_sync(&[1, 3]).holds(3, 10).role(3, ReplicaRole::Waits);
    fixture.replica(3).why = Some(ReplicaDetail::UNVERIFIED.to_owned());
    assert!(preview(&fixture.facts()).obstacle.unwrap().contains("broker 1 is live"));
    for broker in [1, 3] {
        fixture.replica(broker).heard_committed = Offset(51);
    }
    assert_eq!(preview(&fixture.facts()).obstacle, None);
}
