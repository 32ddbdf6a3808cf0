//! Tests of what `queue explain` reports in each situation.

use bellwether_client::admin::{Drain, ReplicaRole, Resigned, TaintCleared, TaintNote};
use bellwether_client::{BrokerId, QueueClass};

use super::diagnosis::{Explanation, Verdict, explain};
use super::facts::{Disk, ReplicaReport};
use super::fixture::{Fixture, incarnation};

fn explained(fixture: &Fixture) -> Explanation {
    explain(&fixture.facts())
}

/// Asserts that one of `lines` contains `text`.
fn assert_mentions(lines: &[String], text: &str) {
    assert!(lines.iter().any(|line| line.contains(text)), "{text:?} is not in {lines:#?}");
}

#[test]
fn a_healthy_queue_has_no_findings_and_no_advice() {
    let explanation = explained(&Fixture::healthy());
    assert_eq!(explanation.verdict, Verdict::Healthy);
    assert_eq!(
        explanation.sentence,
        "Queue orders is healthy: broker 1 leads it in epoch 4, and all 3 replicas are in sync."
    );
    assert!(explanation.missing.is_empty() && explanation.advice.is_empty());
}

#[test]
fn below_min_isr_names_the_missing_brokers_and_the_remedy() {
    let mut fixture = Fixture::healthy().in_sync(&[1, 2]).down(2).down(3);
    fixture.replica(1).starved = true;
    let explanation = explained(&fixture);
    assert_eq!(explanation.verdict, Verdict::BelowMinIsr);
    assert!(explanation.sentence.contains("1 replica is in sync and available, and min-isr is 2"));
    assert_mentions(&explanation.missing, "Broker 2 (in sync) is not live");
    assert_mentions(&explanation.missing, "Broker 3 (not in sync) is not live");
    assert_mentions(&explanation.advice, "Start broker 2 again");
    assert_mentions(&explanation.advice, "bellwether recover orders");
}

#[test]
fn one_lagging_replica_is_reported_as_no_risk() {
    let explanation = explained(&Fixture::healthy().in_sync(&[1, 2]).holds(3, 900));
    assert_eq!(explanation.verdict, Verdict::ReplicaMissing);
    assert_eq!(
        explanation.sentence,
        "Queue orders is led by broker 1 and confirms messages, but only 2 of 3 replicas are in \
         sync: the one on broker 3 is not."
    );
    assert_mentions(
        &explanation.missing,
        "The replica on broker 3 is not in sync: 100 records behind",
    );
    assert_mentions(&explanation.advice, "Nothing is at risk yet");
}

#[test]
fn several_lagging_replicas_are_all_named() {
    let mut fixture = Fixture::healthy().in_sync(&[1]).holds(2, 900).holds(3, 900);
    fixture.0.condition.queue.min_isr = 1;
    let explanation = explained(&fixture);
    assert!(
        explanation
            .sentence
            .ends_with("only 1 of 3 replicas is in sync: those on brokers 2 and 3 are not."),
        "{}",
        explanation.sentence
    );
}

#[test]
fn a_name_is_quoted_where_a_command_is_suggested() {
    let mut fixture = Fixture::healthy().in_sync(&[1]).down(1).holds(2, 900);
    fixture.0.condition.queue.name = bellwether_client::QueueName::new("two words").unwrap();
    assert_mentions(&explained(&fixture).advice, "`bellwether recover 'two words'`");
}

#[test]
fn losing_the_only_in_sync_replica_names_the_broker_whose_disk_is_needed() {
    let explanation = explained(&Fixture::healthy().in_sync(&[1]).down(1).holds(2, 900));
    assert_eq!(explanation.verdict, Verdict::NoLeader);
    assert_eq!(
        explanation.sentence,
        "Queue orders has no leader: the only in-sync replica is down (broker 1)."
    );
    assert_mentions(&explanation.advice, "Start broker 1 with the original disk");
    assert_mentions(&explanation.advice, "bellwether recover orders");
}

#[test]
fn a_stopped_in_sync_replica_is_reported_with_its_reason() {
    let why = "a write failed: I/O error";
    let explanation = explained(&Fixture::healthy().in_sync(&[1, 2]).down(1).stopped(2, why));
    assert_eq!(explanation.verdict, Verdict::Stopped);
    assert!(explanation.sentence.contains("although broker 2 with an in-sync replica is live"));
    assert!(explanation.sentence.contains(why), "{}", explanation.sentence);
}

#[test]
fn damaged_in_sync_replica_points_to_the_other_member_and_to_a_salvage() {
    let why = "its log on this broker is damaged: a bad checksum";
    let explanation = explained(&Fixture::healthy().in_sync(&[1, 2]).down(1).stopped(2, why));
    assert_eq!(explanation.verdict, Verdict::Stopped);
    assert_mentions(&explanation.missing, why);
    assert_mentions(&explanation.advice, "First start broker 1");
    assert_mentions(&explanation.advice, "salvages the intact ones");
}

/// Once another broker leads, only this reason explains the leader change or the small ISR.
#[test]
fn a_stalled_disk_is_reported_whether_or_not_the_replica_is_in_sync() {
    let why = "its disk stalls: no write or sync returns";
    let mut fixture = Fixture::healthy();
    fixture.replica(2).why = Some(why.to_owned());
    let in_sync = explained(&fixture);
    assert_mentions(
        &in_sync.missing,
        &format!("The replica on broker 2 (in sync) is unhealthy: {why}."),
    );
    let mut left = fixture.in_sync(&[1, 3]);
    left.replica(2).log_end.0 = 1;
    let left = explained(&left);
    assert_mentions(
        &left.missing,
        &format!("The replica on broker 2 is not in sync: 1,000 records behind ({why})."),
    );
}

#[test]
fn a_broker_with_a_replaced_disk_does_not_count_as_the_isr_member() {
    let explanation = explained(&Fixture::healthy().in_sync(&[2]).down(1).emptied(2));
    assert_eq!(explanation.verdict, Verdict::Stopped);
    assert!(
        explanation.sentence.contains("its current replica is not the one in the ISR"),
        "{}",
        explanation.sentence
    );
}

#[test]
fn a_pending_election_names_the_candidate_and_the_resignation() {
    let mut fixture = Fixture::healthy().in_sync(&[1, 2]).down(1).role(2, ReplicaRole::Waits);
    fixture.0.condition.leader = None;
    let why = "its disk failed".to_owned();
    fixture.0.condition.resigned = Some(Resigned { by: incarnation(1), why });
    let explanation = explained(&fixture);
    assert_eq!(explanation.verdict, Verdict::Electing);
    assert!(explanation.sentence.contains("broker 2 has an in-sync replica and can take over"));
    assert_mentions(&explanation.missing, "Broker 1 resigned as leader: its disk failed");
}

#[test]
fn without_the_coordinator_the_report_says_which_broker_still_serves() {
    let mut fixture = Fixture::healthy();
    fixture.0.condition.fresh = false;
    let serves = explained(&fixture);
    assert_eq!(serves.verdict, Verdict::CoordinatorUnreachable);
    assert!(serves.sentence.contains("broker 1 leads queue orders and keeps serving it"));
    let nobody = explained(&Fixture(fixture.down(1).0));
    assert!(nobody.sentence.contains("no broker serves queue orders"), "{}", nobody.sentence);
    assert_mentions(&nobody.advice, "Restore the ZooKeeper ensemble");
}

#[test]
fn a_queue_on_a_draining_broker_is_reported_as_moving() {
    let mut fixture = Fixture::healthy();
    fixture.0.condition.drained = vec![(BrokerId(3), Drain::Copies)];
    let explanation = explained(&fixture);
    assert_eq!(explanation.verdict, Verdict::Moving);
    assert_mentions(
        &explanation.advice,
        "Broker 3 is being drained: its replicas are moving to other brokers",
    );
}

#[test]
fn an_unresponsive_broker_is_not_reported_as_down() {
    let frozen = ReplicaReport::NoResponse("no answer within 5.0s".to_owned());
    let explanation = explained(&Fixture::healthy().in_sync(&[1, 2]).reports(3, frozen));
    assert_mentions(&explanation.missing, "Broker 3 (not in sync) is live but does not respond");
}

#[test]
fn an_unresponsive_leader_is_not_reported_as_confirming() {
    let frozen = ReplicaReport::NoResponse("no answer within 5.0s".to_owned());
    let explanation = explained(&Fixture::healthy().reports(1, frozen));
    assert_eq!(explanation.verdict, Verdict::LeaderUnresponsive);
    assert!(
        explanation.sentence.contains("led by broker 1, which does not respond"),
        "{}",
        explanation.sentence
    );
    assert_mentions(&explanation.advice, "port forward");
    assert_mentions(&explanation.advice, "restart broker 1");
}

#[test]
fn an_unclean_election_is_reported_until_it_is_cleared() {
    let mut fixture = Fixture::healthy();
    fixture.0.condition.taint = Some(TaintNote {
        epoch: bellwether_client::admin::Epoch(3),
        by: incarnation(1),
        at_ms: 1_700_000_000_000,
        end: bellwether_client::admin::Offset(500),
        lost: 500,
        more: true,
        cleared: None,
    });
    let tainted = explained(&fixture);
    assert_eq!(tainted.verdict, Verdict::Healthy);
    assert_mentions(&tainted.missing, "500 confirmed messages are known to be lost, possibly more");
    assert_mentions(&tainted.advice, "bellwether recover --clear-taint orders");

    // Once an operator has cleared the taint, the report omits it.
    let by = "user ops".to_owned();
    let taint = fixture.0.condition.taint.as_mut().unwrap();
    taint.cleared = Some(TaintCleared { at_ms: 1_700_000_360_000, by });
    assert_eq!(explained(&fixture), explained(&Fixture::healthy()));
}

/// Reporting "about to join" for a replica that cannot join would hide a fault from the operator.
#[test]
fn a_replica_is_about_to_join_only_if_the_leader_knows_that_its_log_is_durable() {
    let about_to_join = "it has caught up and is about to join";
    let missing_text = |fixture: Fixture| explained(&fixture).missing.join(" ");
    assert!(missing_text(Fixture::healthy().in_sync(&[1, 2])).contains(about_to_join));

    let mut unheard = Fixture::healthy().in_sync(&[1, 2]);
    unheard.replica(1).others.retain(|other| other.member.broker != BrokerId(3));
    let text = missing_text(unheard);
    assert!(text.contains("the leader, broker 1, receives nothing from it"), "{text}");

    let mut full = Fixture::healthy().in_sync(&[1, 2]);
    full.replica(1).others[1].durable = Some(bellwether_client::admin::Offset(901));
    let text = missing_text(full);
    assert!(text.contains("100 records are not on its disk yet"), "{text}");

    let text = missing_text(Fixture::healthy().in_sync(&[1, 2]).down(1).down(2));
    assert!(text.contains("its lag is unknown because the other replicas are offline"), "{text}");
}

#[test]
fn a_single_in_sync_replica_is_reported_as_a_risk() {
    let mut fixture = Fixture::healthy().in_sync(&[1]).holds(2, 900).holds(3, 900);
    fixture.0.condition.queue.min_isr = 1;
    let explanation = explained(&fixture);
    assert_eq!(explanation.verdict, Verdict::ReplicaMissing);
    assert_mentions(&explanation.advice, "stored on one disk only");
    assert!(
        !explanation.advice.iter().any(|line| line.contains("Nothing is at risk")),
        "{explanation:?}"
    );
}

#[test]
fn a_queue_whose_leader_has_a_full_disk_is_not_healthy() {
    let mut fixture = Fixture::healthy();
    fixture.0.disk = Disk::Full;
    let full = explained(&fixture);
    assert_eq!(full.verdict, Verdict::DiskFull);
    assert!(full.sentence.contains("refuses publishes to it (code 304)"), "{full:?}");
    assert_mentions(&full.advice, "Free disk space on broker 1");
    fixture.0.disk = Disk::Low;
    assert_eq!(
        explained(&fixture).verdict,
        Verdict::Healthy,
        "a standard queue still accepts publishes"
    );
    fixture.0.condition.queue.class = QueueClass::Bulk;
    assert_eq!(explained(&fixture).verdict, Verdict::DiskFull);
}

#[test]
fn a_slow_brokers_replica_is_explained_as_left_out_on_purpose() {
    let fixture = Fixture::healthy().in_sync(&[1, 2]);
    let fixture = fixture.registers(3, |one| one.slow = Some("its syncs take 201 ms".to_owned()));
    let explanation = explained(&fixture);
    assert_eq!(explanation.verdict, Verdict::ReplicaMissing);
    assert_mentions(&explanation.missing, "Broker 3 is slow: its syncs take 201 ms. On purpose");
    assert_mentions(&explanation.missing, "out of the ISR because the broker is slow");
    assert!(!explanation.missing.concat().contains("about to join"));
    assert_mentions(&explanation.advice, "If another replica fails");
}

#[test]
fn a_queue_is_degraded_only_by_a_broker_that_holds_one_of_its_replicas() {
    let skewed = |id| Fixture::healthy().registers(id, |one| one.clock_skew_ms = Some(90_000));
    assert_eq!(explained(&skewed(4)), explained(&Fixture::healthy()));
    let explanation = explained(&skewed(2));
    assert_eq!(explanation.verdict, Verdict::Degraded);
    assert!(explanation.sentence.ends_with("but broker 2 is degraded."));
    assert_mentions(&explanation.missing, "Broker 2 has a clock that is 90 s ahead");
}

#[test]
fn a_critical_rack_is_named_with_its_brokers_and_the_remedy() {
    let mut fixture = Fixture::healthy();
    for (broker, rack) in [(1, "east"), (2, "east"), (3, "west")] {
        fixture = fixture.registers(broker, |one| one.rack = Some(rack.to_owned()));
    }
    fixture.0.brokers.registered.critical_racks.push(("east".to_owned(), Default::default()));
    let explanation = explained(&fixture);
    let expected = "Losing rack east (brokers 1 and 2) would stop the queue: 1 replica is outside \
                    it, and min-isr is 2.";
    assert_eq!(explanation.missing, [expected]);
    assert_mentions(&explanation.advice, "no rack may hold more than 1 of the 3 replicas");
}
