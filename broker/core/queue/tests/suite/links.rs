//! Links: deduplication at the target (G19), and what the source does for them.

use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::Seq;
use bellwether_queue::{LINK_MESSAGES_REMEMBERED, LINK_ORIGINS_MAX, LeaderOptions, LinkProducer};

use crate::fixture::{Fixture, again, enqueue, fresh, range};

const CHECKPOINT_VERSION_14: &[u8] = include_bytes!("../../fixtures/checkpoint-version-14");
const LINK: LinkProducer = LinkProducer { origin: 7, session: 100, stored_s: 1_000 };

/// Stores what the queue admits of the ids `first..end`, and returns that.
fn send(target: &mut Fixture, link: LinkProducer, first: u64, end: u64) -> Vec<(u64, u64)> {
    let runs = target.queue.admit_from_link(link, range(first, end), None, false).unwrap();
    for run in &runs {
        target.append(enqueue(Some((link.name().as_str(), run.first.0)), run.count() as u32, 0));
    }
    runs.iter().map(|run| (run.first.0, run.end.0)).collect()
}

/// The error, if any, for the first send of the message `id`.
fn send_error(target: &Fixture, link: LinkProducer, id: u64) -> Option<ErrorCode> {
    target.queue.admit_from_link(link, range(id, id + 1), None, false).err().map(|why| why.code)
}

/// The error, if any, for a resend of the message `id`.
fn resend_error(target: &Fixture, link: LinkProducer, id: u64) -> Option<ErrorCode> {
    target.queue.admit_from_link(link, range(id, id + 1), None, true).err().map(|why| why.code)
}

#[test]
fn a_late_id_is_stored_and_an_uncommitted_one_is_not_repeated() {
    let mut target = Fixture::queue().holding_commits_back();
    assert_eq!(send(&mut target, LINK, 5, 7), [(5, 7)]);
    let next_runner = LinkProducer { session: LINK.session + 100, ..LINK };
    assert_eq!(send(&mut target, next_runner, 1, 9), [(1, 5), (7, 9)]);
    assert_eq!(send(&mut target, LINK, 1, 9), []);
    let other_link = LinkProducer { origin: LINK.origin + 1, ..LINK };
    assert_eq!(send(&mut target, other_link, 1, 2), [(1, 2)]);
    assert_eq!(target.commits().counts().enqueued, 9);
    assert_eq!(target.queue.producers(), 0);
}

#[test]
fn a_new_leader_knows_the_ids_from_the_stored_checkpoint() {
    let mut target = Fixture::queue();
    send(&mut target, LINK, 5, 7);
    assert_eq!(target.queue.checkpoint(), CHECKPOINT_VERSION_14);
    assert_eq!(CHECKPOINT_VERSION_14[0], 14);
    assert_eq!(send(target.fails_over(CHECKPOINT_VERSION_14), LINK, 4, 8), [(4, 5), (7, 8)]);
}

#[test]
fn a_batch_does_not_overtake_its_predecessor() {
    let mut target = Fixture::queue();
    let admit = |to: &Fixture| to.queue.admit_from_link(LINK, range(2, 3), Some(Seq(9)), false);
    assert_eq!(admit(&target).unwrap_err().code, ErrorCode::OutOfSequence);
    send(&mut target, LINK, 9, 10);
    assert_eq!(admit(&target), Ok(vec![range(2, 3)]));
}

#[test]
fn a_forgotten_id_is_reported_and_a_replaced_runner_is_fenced() {
    let mut target = Fixture::queue();
    let many = LINK_MESSAGES_REMEMBERED;
    for (first, count) in [(1, many), (1 + many, many), (1 + 2 * many, 1)] {
        send(&mut target, LINK, first, first + count);
    }
    assert_eq!(send(&mut target, LINK, 1 + many, 2 + 2 * many), []);
    assert_eq!(resend_error(&target, LINK, many), Some(ErrorCode::ProducerForgotten));
    assert_eq!(resend_error(&target, LINK, 3 * many), None);
    let replaced = LinkProducer { session: LINK.session - 1, ..LINK };
    assert_eq!(send_error(&target, replaced, many), Some(ErrorCode::Stale));
    assert_eq!(send(&mut target, LINK, 1, 2), [(1, 2)]);
}

#[test]
fn a_resend_from_an_evicted_origin_is_reported() {
    let mut target = Fixture::queue();
    for origin in (LINK.origin..).take(LINK_ORIGINS_MAX + 1) {
        assert_eq!(resend_error(&target, LINK, 1), None);
        send(&mut target, LinkProducer { origin, ..LINK }, 1, 3);
    }
    assert_eq!(resend_error(&target, LINK, 1), Some(ErrorCode::ProducerForgotten));
    assert_eq!(send(&mut target, LINK, 1, 2), [(1, 2)]);
    assert_eq!(resend_error(&target, LINK, 2), Some(ErrorCode::ProducerForgotten));
}

#[test]
fn new_messages_of_a_source_whose_disks_were_put_back_are_no_duplicates() {
    let mut target = Fixture::queue();
    // Two leaders of the source may disagree on a timestamp by up to 2 s.
    let later = LinkProducer { stored_s: LINK.stored_s + 3, ..LINK };
    send(&mut target, LINK, 1, 10);
    assert_eq!(send(&mut target, later, 4, 6), [(4, 6)]);
    assert_eq!(send(&mut target, later, 4, 8), [(6, 8)]);
}

#[test]
fn a_link_that_leaves_does_not_use_up_the_delivery_limit() {
    let options = LeaderOptions { forbids_requeue: true, ..LeaderOptions::default() };
    let mut source = Fixture::with_options(options).messages(2).consumer("link", 10);
    assert_eq!(source.delivers(), [fresh("link", 1, 3)]);
    source.queue.return_uncounted(source.key("link"));
    assert_eq!(source.leaves("link").joins("next", 10).delivers(), [again("next", 1, 3, 0)]);
}
