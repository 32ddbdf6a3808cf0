//! Core queue guarantees, one scenario each.

use crate::fixture::{Fixture, Sent, again, enqueue, epoch_start, fresh, range};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_queue::{Admission, CHECKPOINT_VERSION, LeaderOptions, Queue, merged};

#[test]
fn messages_are_delivered_in_offset_order() {
    let mut queue = Fixture::queue().messages(3).messages(2).consumer("a", 10);
    assert_eq!(queue.delivers(), [fresh("a", 1, 6)]);
    queue.acks("a", &[(1, 3)]).unwrap(); // takes offset 6 in the log
    queue.publishes(1);
    assert_eq!(queue.delivers(), [fresh("a", 7, 8)]);
}

#[test]
fn nothing_is_delivered_before_it_is_committed() {
    let mut queue = Fixture::queue().consumer("a", 10).holding_commits_back().messages(3);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.commits().delivers(), [fresh("a", 1, 4)]);
}

#[test]
fn a_consumer_never_holds_more_than_its_prefetch() {
    let mut queue = Fixture::queue().messages(10).consumer("a", 4);
    assert_eq!(queue.delivers(), [fresh("a", 1, 5)]);
    assert_eq!(queue.delivers(), []);
    queue.acks("a", &[(2, 3), (4, 5)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("a", 5, 7)]);
}

#[test]
fn prefetch_capacity_is_freed_when_a_settle_is_appended() {
    let mut queue = Fixture::queue().messages(2).consumer("a", 1).holding_commits_back();
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.acks("a", &[(1, 2)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("a", 2, 3)]);
    assert_eq!(queue.counts().settled, 0, "a settle must count only once it is committed");
    assert_eq!(queue.commits().counts().settled, 1);
}

#[test]
fn consumers_with_capacity_share_the_ready_messages() {
    let mut queue = Fixture::queue().messages(10).consumer("a", 100).consumer("b", 100);
    assert_eq!(queue.delivers(), [fresh("a", 1, 6), fresh("b", 6, 11)]);
    queue.publishes(1);
    assert_eq!(queue.delivers(), [fresh("a", 11, 12)]);
    queue.publishes(1);
    assert_eq!(queue.delivers(), [fresh("b", 12, 13)]);
}

#[test]
fn requeued_message_keeps_its_place_and_is_marked_and_counted() {
    let mut queue = Fixture::queue().messages(5).consumer("a", 2);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    queue.returns("a", &[(2, 3)]);
    assert_eq!(queue.delivers(), [again("a", 2, 3, 1)]);
    queue.returns("a", &[(1, 3)]);
    assert_eq!(queue.delivers(), [again("a", 1, 2, 1), again("a", 2, 3, 2)]);
}

#[test]
fn messages_are_requeued_in_place_when_their_consumer_detaches() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 2).consumer("b", 10);
    queue.queue.pause(2);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    queue.resumes("b").leaves("a");
    assert_eq!(queue.delivers(), [again("b", 1, 3, 1), fresh("b", 3, 4)]);
}

#[test]
fn messages_of_a_detached_consumer_are_in_flight_until_their_requeue_commits() {
    let mut queue = Fixture::queue().messages(2).consumer("a", 2).holding_commits_back();
    queue.delivers();
    queue.joins("b", 10).leaves("a");
    assert_eq!((queue.delivers(), queue.counts().delivered), (vec![], 2));
    assert_eq!(queue.commits().delivers(), [again("b", 1, 3, 1)]);
}

#[test]
fn a_paused_consumer_gets_nothing_until_it_is_resumed() {
    let mut queue = Fixture::queue().messages(6).consumer("a", 4);
    assert_eq!(queue.delivers(), [fresh("a", 1, 5)]);
    queue.acks("a", &[(1, 5)]).unwrap();
    assert_eq!(queue.pauses("a").delivers(), []);
    assert_eq!(queue.resumes("a").delivers(), [fresh("a", 5, 7)]);
}

#[test]
fn settle_is_atomic() {
    let mut queue = Fixture::queue().messages(4).consumer("a", 2).consumer("b", 2);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3), fresh("b", 3, 5)]);
    assert_eq!(queue.acks("a", &[(1, 2), (3, 4)]), Err(ErrorCode::Stale), "b holds offset 3");
    assert_eq!(queue.queue.held_by(1), [range(1, 3)]);
    queue.acks("a", &[(1, 3)]).unwrap();
    assert_eq!(queue.acks("a", &[(1, 3)]), Err(ErrorCode::Stale), "settled already");
    for nonsense in [&[][..], &[(4, 4)], &[(3, 5), (4, 6)]] {
        assert_eq!(queue.acks("b", nonsense), Err(ErrorCode::InvalidOption), "{nonsense:?}");
    }
    assert_eq!(queue.counts().settled, 2);
}

#[test]
fn settle_from_an_older_epoch_is_stale() {
    let mut queue = Fixture::queue().messages(1).consumer("a", 1);
    queue.delivers();
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint).joins("a", 1);
    queue.delivers();
    let old = queue.queue.settle(1, Epoch(1), &[range(1, 2)]).unwrap_err();
    assert_eq!(old.code, ErrorCode::Stale);
    queue.queue.settle(1, Epoch(2), &[range(1, 2)]).unwrap();
}

/// The consumer's messages are being requeued and may soon be held by another (guarantee G6).
#[test]
fn settle_from_a_detached_consumer_is_refused() {
    let mut queue = Fixture::queue().messages(1).consumer("a", 1);
    queue.delivers();
    queue.leaves("a");
    assert_eq!(queue.acks("a", &[(1, 2)]), Err(ErrorCode::NoSuchConsumer));
    queue.joins("b", 1);
    assert_eq!(queue.delivers(), [again("b", 1, 2, 1)]);
}

#[test]
fn unsettled_messages_are_redelivered_and_marked_after_a_failover() {
    let mut queue = Fixture::queue().messages(4).consumer("a", 3);
    let early = queue.queue.checkpoint();
    queue.delivers();
    queue.acks("a", &[(1, 2)]).unwrap();
    queue.returns("a", &[(2, 3)]);
    queue.fails_over(&early).publishes(1).joins("b", 10);
    let deliveries = queue.delivers();
    assert_eq!(deliveries, [again("b", 2, 3, 1), again("b", 3, 5, 0), fresh("b", 8, 9)]);
}

#[test]
fn a_leader_that_stops_forgets_its_consumers_and_what_they_held() {
    let mut queue = Fixture::queue().messages(2).consumer("a", 2);
    queue.delivers();
    queue.queue.stop_leading();
    assert_eq!((queue.counts().ready, queue.counts().delivered), (2, 0));
    assert!(queue.queue.serving_epoch().is_none());
    assert_eq!(queue.delivers(), []);
}

#[test]
fn purge_removes_ready_messages_and_spares_held_ones() {
    let mut queue = Fixture::queue().messages(6).consumer("a", 3);
    queue.delivers();
    queue.returns("a", &[(1, 2)]);
    queue.queue.pause(1);
    queue.acks("a", &[(2, 3)]).unwrap();
    queue.purges();
    assert_eq!(queue.purged, [4], "requeued message 1 and undelivered 4, 5 and 6 must be purged");
    let counts = queue.counts();
    assert_eq!((counts.ready, counts.delivered, counts.settled, counts.purged), (0, 1, 1, 4));
    queue.acks("a", &[(3, 4)]).unwrap();
    assert!(!queue.queue.has_messages());
}

#[test]
fn messages_are_not_delivered_while_their_purge_is_uncommitted() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 1).holding_commits_back();
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.purges().joins("b", 10).publishes(1);
    queue.returns("a", &[(1, 2)]);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.counts().ready, 2, "messages must count as ready until the purge commits");
    queue.commits();
    assert_eq!(queue.purged, [2]);
    assert_eq!(queue.delivers(), [again("b", 1, 2, 1), fresh("a", 5, 6)]);
}

/// A record that precedes the purge makes a message ready again. Only that message may be
/// delivered. Otherwise a consumer would get a message whose removal was confirmed to another
/// client (guarantee G4).
#[test]
fn requeue_during_a_purge_does_not_release_the_purged_messages() {
    let mut queue = Fixture::queue().messages(3).holding_commits_back();
    queue.publishes(1).purges().joins("a", 10).commits_one();
    assert_eq!(queue.delivers(), [fresh("a", 4, 5)]);
    queue.commits();
    assert_eq!(queue.purged, [3]);
    assert_eq!((queue.delivers(), queue.counts().delivered), (vec![], 1));
}

#[test]
fn removed_messages_are_reported_as_effects() {
    let mut queue = Fixture::queue().messages(5).consumer("a", 3);
    queue.delivers();
    queue.acks("a", &[(1, 2), (3, 4)]).unwrap();
    queue.purges();
    assert_eq!(queue.gone, [range(1, 2), range(3, 4), range(4, 6)]);
    assert_eq!(queue.queue.unsettled().collect::<Vec<_>>(), [range(2, 3)]);
    assert_eq!(queue.queue.unsettled_in(range(3, 100)), []);
}

#[test]
fn a_publish_without_messages_or_numbered_from_zero_is_refused() {
    use bellwether_protocol::ids::Seq;
    let mut queue = Fixture::queue();
    let named = crate::fixture::producer("p");
    for (producer, first, count) in
        [(None, 1, 0), (Some(&named), 1, 0), (Some(&named), 0, 1), (Some(&named), u64::MAX, 1)]
    {
        let admission = queue.queue.admit(producer, Seq(0), false, Seq(first), count, false);
        let Admission::Refused(error) = admission else { panic!("{producer:?} {first} {count}") };
        assert_eq!(error.code, ErrorCode::InvalidOption);
    }
}

#[test]
fn a_retry_is_stored_once() {
    let mut queue = Fixture::queue().holding_commits_back();
    assert_eq!(queue.sends("p", 1, 3, Sent::New), Admission::Append { skip: 0 });
    assert_eq!(
        queue.sends("p", 1, 3, Sent::Again),
        Admission::Duplicate,
        "an uncommitted publish must be deduplicated too"
    );
    queue.commits();
    assert_eq!(queue.sends("p", 1, 3, Sent::Again), Admission::Duplicate);
    assert_eq!(queue.sends("p", 2, 4, Sent::Again), Admission::Append { skip: 2 });
    assert_eq!(queue.commits().counts().enqueued, 5);
}

#[test]
fn a_retry_is_stored_once_also_across_a_failover() {
    let mut queue = Fixture::queue();
    queue.sends("p", 1, 3, Sent::New);
    let checkpoint = queue.queue.checkpoint();
    queue.sends("p", 4, 2, Sent::New);
    queue.fails_over(&checkpoint);
    assert_eq!(queue.sends("p", 1, 5, Sent::Again), Admission::Duplicate);
    assert_eq!(queue.sends("p", 4, 3, Sent::Again), Admission::Append { skip: 2 });
}

#[test]
fn sequence_gaps_are_allowed_for_a_producer_that_also_publishes_elsewhere() {
    let mut queue = Fixture::queue();
    assert_eq!(queue.sends("p", 5, 1, Sent::New), Admission::Append { skip: 0 });
    assert_eq!(queue.sends("p", 90, 2, Sent::After(5)), Admission::Append { skip: 0 });
}

/// Otherwise the retry of message 3 would be confirmed without being stored.
#[test]
fn a_batch_does_not_overtake_a_single_missing_message() {
    let mut queue = Fixture::queue();
    queue.sends("p", 1, 2, Sent::New);
    let Admission::Refused(error) = queue.sends("p", 4, 1, Sent::After(3)) else { panic!() };
    assert_eq!(error.code, ErrorCode::OutOfSequence);
    assert_eq!(queue.sends("p", 3, 1, Sent::Again), Admission::Append { skip: 0 });
}

#[test]
fn a_message_never_overtakes_an_earlier_one_that_is_not_confirmed() {
    let mut queue = Fixture::queue();
    queue.sends("p", 1, 2, Sent::New);
    // 3 and 4 were refused in transit, and 5 is pipelined after them.
    let Admission::Refused(error) = queue.sends("p", 5, 1, Sent::After(4)) else { panic!() };
    assert_eq!(error.code, ErrorCode::OutOfSequence);
    queue.sends("p", 3, 2, Sent::Again);
    assert_eq!(queue.sends("p", 5, 1, Sent::After(4)), Admission::Append { skip: 0 });

    let Admission::Refused(error) = queue.sends("unknown", 5, 1, Sent::After(4)) else { panic!() };
    assert_eq!(error.code, ErrorCode::OutOfSequence);
}

#[test]
fn retry_of_an_evicted_producer_is_refused_instead_of_stored_twice() {
    const WEEK: u64 = 7 * 24 * 60 * 60 * 1000;
    let mut queue = Fixture::queue();
    queue.sends("old", 1, 1, Sent::New);
    queue.time_ms += WEEK;
    queue.sends("new", 1, 1, Sent::New);
    assert_eq!(
        queue.sends("old", 1, 1, Sent::Again),
        Admission::Duplicate,
        "a producer must be remembered for a week"
    );

    queue.time_ms += 1;
    queue.sends("new", 2, 1, Sent::New);
    let Admission::Refused(error) = queue.sends("old", 1, 1, Sent::Again) else { panic!() };
    assert_eq!(error.code, ErrorCode::ProducerForgotten);
    let guards = queue.queue.take_guards();
    assert_eq!(guards.times(bellwether_queue::Guard::EvictedProducerRefused), 1);
    assert_eq!(
        queue.sends("old", 2, 1, Sent::New),
        Admission::Append { skip: 0 },
        "a first attempt must be accepted"
    );
    assert_eq!(queue.queue.producers(), 2);
}

#[test]
fn retry_of_an_unknown_producer_is_stored_if_none_was_ever_evicted() {
    let mut queue = Fixture::queue();
    assert_eq!(queue.sends("p", 7, 1, Sent::Again), Admission::Append { skip: 0 });
}

/// Otherwise any user with write access could publish under another user's producer name with
/// sequence number 2^62. The owner's later messages would be confirmed as duplicates and lost.
#[test]
fn producer_names_are_deduplicated_per_user() {
    let mut queue = Fixture::queue();
    assert_eq!(queue.sends("@7:mallory/p", 1 << 62, 1, Sent::New), Admission::Append { skip: 0 });
    assert_eq!(queue.sends("@7:billing/p", 1, 3, Sent::New), Admission::Append { skip: 0 });
    assert_eq!(queue.sends("@7:billing/p", 4, 3, Sent::Again), Admission::Append { skip: 0 });
    assert_eq!(queue.sends("@7:billing/p", 4, 3, Sent::Again), Admission::Duplicate);
}

/// An unauthenticated client uses the bare name with the highest sequence number. A leader that
/// lacks the user's first messages must still store their retry, because a bare name has no known
/// owner.
#[test]
fn bare_producer_name_does_not_affect_the_producer_of_a_user() {
    let mut queue = Fixture::queue();
    queue.sends("p", u64::MAX - 2, 1, Sent::New);
    assert_eq!(queue.sends("@7:billing/p", 1, 3, Sent::Again), Admission::Append { skip: 0 });
    assert_eq!(queue.sends("@7:billing/p", 4, 1, Sent::After(3)), Admission::Append { skip: 0 });
}

#[test]
fn least_recently_used_producer_is_evicted_at_the_limit() {
    let (mut queue, mut base) = (Queue::new(), 0);
    let mut publish = |name: &str, first| {
        let record = enqueue(Some((name, first)), 1, 5);
        queue.apply(Offset(base), &record, &mut Vec::new()).unwrap();
        base += 1;
    };
    for number in 0..bellwether_queue::PRODUCERS_MAX {
        publish(&format!("p{number}"), 1);
    }
    publish("p0", 2);
    publish("one more", 1);
    assert_eq!(queue.producers(), bellwether_queue::PRODUCERS_MAX);
    let mut known = |name| {
        use bellwether_protocol::ids::Seq;
        let name = crate::fixture::producer(name);
        queue.admit(Some(&name), Seq(0), false, Seq(1), 1, true) == Admission::Duplicate
    };
    assert!(known("p0") && known("p2") && !known("p1"));
}

/// Guarantee G7: one user's unlimited producer names evict nothing of another user's. A replica
/// restored in between keeps and evicts the same producers.
#[test]
fn user_with_too_many_producers_evicts_only_its_own() {
    let (mut queue, mut base) = (Queue::new(), 0);
    let mut publish = |queue: &mut Queue, name: &str| {
        let record = enqueue(Some((name, 1)), 1, 5);
        queue.apply(Offset(base), &record, &mut Vec::new()).unwrap();
        base += 1;
        record
    };
    publish(&mut queue, "@7:billing/p");
    for number in 0..bellwether_queue::PRODUCERS_MAX {
        publish(&mut queue, &format!("@5:many/{number}"));
    }
    let mut restored = Queue::restore(&queue.checkpoint()).unwrap();
    let next = restored.applied();
    let record = publish(&mut queue, "@5:many/one more");
    restored.apply(next, &record, &mut Vec::new()).unwrap();
    assert_eq!(queue.checkpoint(), restored.checkpoint());
    assert_eq!(queue.producers(), bellwether_queue::PRODUCERS_MAX);
    use bellwether_protocol::ids::Seq;
    let billing = crate::fixture::producer("@7:billing/p");
    let retried = queue.admit(Some(&billing), Seq(0), false, Seq(1), 1, true);
    assert_eq!(retried, Admission::Duplicate);
}

/// A replica that ran an earlier version evicted different producers than the leader, so it sees a
/// producer that it still knows restart at 1. The replica continues, because the log is
/// authoritative.
#[test]
fn replica_accepts_a_restart_of_a_producer_that_only_the_leader_evicted() {
    let mut queue = Queue::new();
    queue.apply(Offset(0), &enqueue(Some(("old", 1)), 1, 5), &mut Vec::new()).unwrap();
    let later = 6 + bellwether_queue::PRODUCER_RETENTION_MS;
    queue.apply(Offset(1), &enqueue(Some(("p", 1)), 5, later), &mut Vec::new()).unwrap();
    let restarted = enqueue(Some(("p", 1)), 2, later);
    queue.apply(Offset(6), &restarted, &mut Vec::new()).unwrap();
    let in_the_middle = enqueue(Some(("p", 2)), 2, later);
    queue.apply(Offset(8), &in_the_middle, &mut Vec::new()).unwrap_err();
}

#[test]
fn record_times_never_decrease() {
    let mut queue = Fixture::queue().holding_commits_back();
    queue.time_ms = 9_000;
    queue.publishes(1);
    assert_eq!(queue.queue.time_ms(), 9_000);
    let checkpoint = queue.commits().queue.checkpoint();
    assert_eq!(Queue::restore(&checkpoint).unwrap().time_ms(), 9_000);
}

#[test]
fn invalid_record_stops_the_queue() {
    use bellwether_log::{Record, SettleKind};
    let mut queue = Queue::new();
    queue.apply(Offset(0), &epoch_start(1, 5), &mut Vec::new()).unwrap();
    queue.apply(Offset(1), &enqueue(Some(("p", 1)), 2, 5), &mut Vec::new()).unwrap();
    let future = Record::Settle { kind: SettleKind::Ack, ranges: vec![range(2, 4)] };
    let twice = enqueue(Some(("p", 2)), 2, 5);
    for (base, record) in [(5, &epoch_start(2, 5)), (3, &future), (3, &twice)] {
        let before = queue.checkpoint();
        let broken = queue.apply(Offset(base), record, &mut Vec::new()).unwrap_err();
        assert_eq!(broken.at, Offset(base));
        assert_eq!(queue.checkpoint(), before, "an invalid record must not change the state");
    }
}

#[test]
fn backlog_of_ten_million_messages_is_cheap() {
    let mut queue = Queue::new();
    let batch = enqueue(None, 1_000, 5);
    for base in 0..10_000 {
        queue.apply(Offset(base * 1_000), &batch, &mut Vec::new()).unwrap();
    }
    assert_eq!(queue.counts().ready, 10_000_000);
    assert!(queue.checkpoint().len() < 3_000);

    queue.start_leading(Epoch(2), LeaderOptions::default());
    queue.attach(1, 100, 0);
    let mut effects = Vec::new();
    queue.dispatch(&mut effects);
    assert_eq!(queue.held_by(1), [range(0, 100)]);
}

#[test]
fn settles_of_one_turn_are_merged_into_few_ranges() {
    let ranges = vec![range(7, 9), range(1, 2), range(4, 5), range(2, 4), range(9, 10)];
    assert_eq!(merged(ranges), [range(1, 5), range(7, 10)]);
}

/// These bytes are stored in checkpoints and sent in snapshots between versions. They may change
/// only together with the version byte.
#[test]
fn checkpoint_encoding_is_stable() {
    let mut queue = Fixture::queue();
    queue.sends("p", 1, 3, Sent::New);
    queue.publishes(2).joins("a", 3);
    queue.delivers();
    queue.acks("a", &[(2, 3)]).unwrap();
    queue.returns("a", &[(3, 4)]);
    let bytes = queue.queue.checkpoint();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, GOLDEN);
    let restored = Queue::restore(&bytes).unwrap();
    assert_eq!(restored.checkpoint(), bytes);
    assert_eq!(restored.counts().ready, 4);
}

const GOLDEN: &str = "0108050100e807000100183a30000001000000000003001000000001000300040005000103040101017003\
     01e807";

#[test]
fn truncated_corrupt_or_newer_checkpoint_is_refused() {
    let mut queue = Fixture::queue();
    queue.sends("p", 1, 3, Sent::New);
    let bytes = queue.queue.checkpoint();
    for length in 0..bytes.len() {
        assert!(
            Queue::restore(&bytes[..length]).is_err(),
            "a checkpoint truncated to {length} bytes was accepted"
        );
    }
    let mut future = bytes.clone();
    future[0] = CHECKPOINT_VERSION + 1;
    let error = Queue::restore(&future).err().unwrap().to_string();
    let text = "the queue state has version 20; this build reads versions up to 19";
    assert_eq!(error, text);
    for (at, bit) in (0..bytes.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut changed = bytes.clone();
        changed[at] ^= 1 << bit;
        // Some changes produce another valid state, but none may cause a panic.
        if let Ok(queue) = Queue::restore(&changed) {
            assert_eq!(queue.counts().ready, queue.unsettled().map(|run| run.count()).sum::<u64>());
        }
    }
}

#[test]
fn consumer_keeps_claimed_messages_across_a_failover_without_redelivery() {
    let mut queue = Fixture::queue().messages(6).consumer("a", 4);
    assert_eq!(queue.delivers(), [fresh("a", 1, 5)]);
    queue.fails_over(&Queue::new().checkpoint());
    queue.joins("b", 10).joins("a2", 4);
    queue.queue.pause(1);
    assert_eq!(queue.claims("a2", &[(1, 5)]), (vec![range(1, 5)], vec![]));
    queue.resumes("b");
    assert_eq!(queue.delivers(), [again("b", 5, 7, 0)]);
    queue.acks("a2", &[(1, 5)]).unwrap();
    assert_eq!(queue.counts().settled, 4);
}

#[test]
fn claim_distinguishes_settled_messages_from_those_held_by_another_consumer() {
    let mut queue = Fixture::queue().messages(4).consumer("a", 4);
    assert_eq!(queue.delivers(), [fresh("a", 1, 5)]);
    queue.acks("a", &[(1, 2)]).unwrap(); // takes offset 5 in the log
    queue.fails_over(&Queue::new().checkpoint()); // the epoch start takes offset 6
    queue.joins("b", 1);
    assert_eq!(queue.delivers(), [again("b", 2, 3, 0)]);
    queue.joins("a2", 4);
    assert_eq!(queue.claims("a2", &[(1, 5)]), (vec![range(3, 5)], vec![range(1, 2)]));
    let error = queue.acks("a2", &[(2, 3)]).unwrap_err();
    assert_eq!(error, ErrorCode::Stale, "b holds the message");
}

#[test]
fn claimed_messages_count_against_the_prefetch() {
    let mut queue = Fixture::queue().messages(5).consumer("a", 3);
    assert_eq!(queue.delivers(), [fresh("a", 1, 4)]);
    queue.fails_over(&Queue::new().checkpoint());
    queue.joins("a2", 2);
    assert_eq!(
        queue.claims("a2", &[(1, 4)]).0,
        [range(1, 4)],
        "a consumer must keep all that it claims"
    );
    assert_eq!(queue.delivers(), []);
    queue.acks("a2", &[(1, 3)]).unwrap();
    assert_eq!(queue.delivers(), [again("a2", 4, 5, 0)]);
}

/// Without the bound, a client that acked every second message could make the leader scan and
/// return a million runs with one request.
#[test]
fn claim_returns_a_bounded_number_of_runs_and_the_rest_is_redelivered() {
    let max = bellwether_queue::CLAIM_RUNS_MAX as u64;
    let count = 4 * max;
    let mut queue = Fixture::queue().messages(count as u32).consumer("a", count as u32);
    queue.delivers();
    let every_second: Vec<_> = (1..count).step_by(2).map(|at| (at, at + 1)).collect();
    for settled in every_second.chunks(1000) {
        queue.acks("a", settled).unwrap();
    }
    queue.fails_over(&Queue::new().checkpoint());
    queue.joins("a2", 10);
    let (held, settled) = queue.claims("a2", &[(1, count + 1)]);
    assert_eq!((held.len() as u64, settled.len() as u64), (max, max));
    assert_eq!(
        queue.queue.held_by(1),
        held,
        "the consumer must hold exactly the runs in the reply"
    );
}

#[test]
fn oversized_claim_is_refused_and_claim_of_undelivered_messages_is_empty() {
    use bellwether_queue::IN_FLIGHT_MAX;
    let mut queue = Fixture::queue();
    for _ in 0..=IN_FLIGHT_MAX / 4096 {
        queue.publishes(4096);
    }
    queue.joins("a", 5);
    let claim = |queue: &mut Fixture, first, end| queue.queue.claim(1, &[range(first, end)]);
    for (first, end) in [(0, 1 << 62), (1, IN_FLIGHT_MAX + 2)] {
        let error = claim(&mut queue, first, end).unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidOption, "{error:?}");
    }
    let guards = queue.queue.take_guards();
    assert_eq!(guards.times(bellwether_queue::Guard::OversizedClaimRefused), 2);
    assert_eq!(claim(&mut queue, IN_FLIGHT_MAX + 10, IN_FLIGHT_MAX + 12).unwrap().held, []);
    assert_eq!(claim(&mut queue, IN_FLIGHT_MAX - 3, IN_FLIGHT_MAX - 1).unwrap().held.len(), 1);
}

#[test]
fn claim_in_the_middle_keeps_the_other_messages_in_order() {
    let mut queue = Fixture::queue().messages(6).consumer("a", 6);
    queue.delivers();
    queue.fails_over(&Queue::new().checkpoint());
    queue.joins("a2", 6);
    assert_eq!(queue.claims("a2", &[(3, 5)]).0, [range(3, 5)]);
    queue.joins("b", 10);
    queue.queue.pause(1);
    assert_eq!(queue.delivers(), [again("b", 1, 3, 0), again("b", 5, 7, 0)]);
}
