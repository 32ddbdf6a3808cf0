//! The delivery window on a queue's leader.

use bellwether_coordinator::records::UncleanElection;
use bellwether_log::DeliveryWindow;
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::relayed::{PULL, PUSH, Served, prefetch};
use super::*;

/// The number of messages that a restarted replica would mark as redelivered.
fn marked_after_restart(queue: &Served) -> u64 {
    let checkpoint = queue.world.shard.queues[&QUEUE].log().machine().checkpoint();
    let mut next = bellwether_queue::Queue::restore(&checkpoint).unwrap();
    next.start_leading(Epoch(2), bellwether_queue::LeaderOptions::DEFAULT);
    let (runs, _) = next.browse(OffsetRange::new(Offset(0), next.applied()), u64::MAX);
    runs.iter().filter(|one| one.redelivered).map(|one| one.run.count()).sum()
}

#[tokio::test]
async fn window_follows_the_prefetch_and_not_the_backlog() {
    let mut queue = Served::new(|_| {}).await;
    queue.publish(1_000);
    queue.commit().await;
    assert_eq!(marked_after_restart(&queue), 0, "a queue without consumers is sealed");
    queue.attach(2, PULL, prefetch(1));
    assert_eq!(marked_after_restart(&queue), DeliveryWindow::STEP);
    let inbox = queue.attach(1, PUSH, prefetch(96));
    queue.commit().await;
    assert_eq!((inbox.take().len(), marked_after_restart(&queue)), (96, 192));
}

#[tokio::test]
async fn pull_stays_open_until_the_window_is_wide_enough() {
    let mut queue = Served::new(|_| {}).await;
    queue.publish(200);
    queue.commit().await;
    let inbox = queue.attach(1, PULL, prefetch(1_000));
    let consumer = ConsumerKey(1);
    queue.input(ShardInput::Pull { queue: QUEUE, consumer, messages: 100, waits: true });
    queue.commit().await;
    assert_eq!(inbox.take().len(), 100);
}

#[tokio::test]
async fn only_an_unclean_election_marks_the_whole_backlog() {
    let mut queue = Served::new(|_| {}).await;
    queue.publish(1_000);
    queue.commit().await;
    // An idle consumer lifts the seal, so that the window decides.
    queue.attach(1, PULL, prefetch(1));
    for (epoch, marked) in [(2, 32), (3, 1_000)] {
        let mut elected = QueueState { epoch: Epoch(epoch), ..state(Some(1), &[1]) };
        elected.history.unclean_election = (epoch == 3).then(|| UncleanElection {
            epoch: Epoch(epoch),
            by: incarnation(1),
            at_ms: 1,
            end: queue.world.end(),
            lost: 0,
            maybe_more_lost: true,
            cleared: None,
        });
        queue.world.reads(elected, epoch as i32);
        queue.commit().await;
        assert_eq!(marked_after_restart(&queue), marked);
    }
}
