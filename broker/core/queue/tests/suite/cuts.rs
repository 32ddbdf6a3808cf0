//! A backup's consistent cut lists the messages that leave the queue after it has begun.

use bellwether_log::{BackupRecord, MessageState, Record};
use bellwether_protocol::client::CUT_HOLDERS;
use bellwether_protocol::ids::Offset;
use bellwether_protocol::saved::PAGE_RUNS_MAX;
use bellwether_queue::{MissingCut, OPEN_CUT_BYTES_MAX};
use bytes::Bytes;

use crate::fixture::{Fixture, range};

const HOLDER: u64 = CUT_HOLDERS.start;
/// An offset beyond those of every test.
const END: u64 = 1 << 20;

/// The first of these records begins the cut, and the second fixes its end.
fn pause() -> Record {
    Record::Backup(BackupRecord::Pause(HOLDER))
}

/// The offsets of all pages.
fn saved(queue: &Fixture) -> Result<Vec<u64>, MissingCut> {
    let mut offsets: Vec<u64> = Vec::new();
    loop {
        let next = offsets.last().map_or(0, |last| last + 1);
        let page = queue.queue.export_cut(HOLDER, range(next, END))?;
        if page.is_empty() {
            return Ok(offsets);
        }
        offsets.extend(page.iter().flat_map(|listed| listed.run.first.0..listed.run.end.0));
    }
}

#[test]
fn cut_keeps_what_was_unsettled_at_its_beginning_or_stored_before_its_end() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 10);
    let before_the_cut = queue.queue.checkpoint();
    queue.delivers();
    queue.acks("a", &[(1, 2)]).unwrap();
    queue.append(pause());
    queue.publishes(1).append(pause());
    assert_eq!(queue.publishes(1).delivered_offsets(), [6, 8]);
    queue.acks("a", &[(2, 3), (6, 7), (8, 9)]).unwrap();
    assert_eq!(saved(&queue), Ok(vec![2, 3, 6]));

    let first = queue.queue.export_cut(HOLDER, range(0, END)).unwrap().remove(0);
    assert_eq!(first.state, MessageState::Redelivered);
    assert_eq!(saved(queue.fails_over(&before_the_cut)), Ok(vec![2, 3, 6]));
    assert_eq!(saved(queue.purges()), Ok(vec![2, 3, 6]));

    queue.append(Record::Backup(BackupRecord::Resume(HOLDER)));
    assert_eq!(saved(&queue), Err(MissingCut::Ended));
    assert_eq!(queue.queue.pinned_in(range(0, END)).count(), 0);
}

#[test]
fn settled_message_keeps_its_requeue_count() {
    let mut queue = Fixture::queue().messages(1).consumer("a", 1);
    queue.delivers();
    queue.returns("a", &[(1, 2)]);
    queue.append(pause());
    queue.delivers();
    queue.acks("a", &[(1, 2)]).unwrap();
    let page = queue.queue.export_cut(HOLDER, range(0, END)).unwrap();
    assert_eq!(page[0].state, MessageState::Unsettled { returns: 1, retry_ms: None });
}

#[test]
fn pages_skip_nothing_if_settled_and_unsettled_messages_alternate() {
    let count = 3 * PAGE_RUNS_MAX as u32;
    let mut queue = Fixture::queue().messages(count).consumer("a", count);
    queue.append(pause());
    while !queue.delivers().is_empty() {}
    let all = 1..=u64::from(count);
    let every_second = Vec::from_iter(all.clone().step_by(2).map(|offset| (offset, offset + 1)));
    queue.acks("a", &every_second).unwrap();
    assert_eq!(saved(&queue), Ok(all.collect()));
}

/// It would otherwise take the record that fixes the end for the beginning of a cut.
#[test]
fn replica_that_is_restored_after_the_beginning_reports_the_loss() {
    let mut queue = Fixture::queue().messages(2);
    queue.append(pause());
    queue.purges();
    let during_the_cut = queue.queue.checkpoint();
    queue.append(pause());
    assert_eq!(saved(queue.fails_over(&during_the_cut)), Err(MissingCut::Lost));
}

#[test]
fn only_a_cut_that_pins_messages_is_abandoned() {
    let mut queue = Fixture::queue().messages(2);
    queue.append(pause());
    assert!(!queue.queue.abandon_cuts());
    assert_eq!(saved(queue.purges()), Ok(vec![1, 2]));
    assert!(queue.queue.abandon_cuts());
    queue.publishes(1).purges();
    assert_eq!(saved(&queue), Err(MissingCut::Abandoned));
    assert_eq!(queue.queue.pinned_in(range(0, END)).count(), 0);
}

/// Annotates and purges messages until their headers exceed the memory of a cut without an end.
fn lose_large_annotations(queue: &mut Fixture) {
    let headers = Bytes::from(vec![0; 1 << 20]);
    let all: Vec<_> = queue.queue.unsettled().flat_map(|run| run.first.0..run.end.0).collect();
    for offset in all {
        queue.append(Record::Annotate(vec![(Offset(offset), headers.clone())]));
    }
    queue.purges();
}

#[test]
fn only_a_cut_without_an_end_has_a_memory_limit() {
    let count = (OPEN_CUT_BYTES_MAX >> 20) as u32;
    let mut open = Fixture::queue().messages(count);
    open.append(pause());
    lose_large_annotations(&mut open);
    assert_eq!(saved(&open), Err(MissingCut::TooLarge));

    let mut ended = Fixture::queue().messages(count);
    ended.append(pause());
    ended.append(pause());
    lose_large_annotations(&mut ended);
    assert_eq!(saved(&ended), Ok((1..=u64::from(count)).collect()));
}
