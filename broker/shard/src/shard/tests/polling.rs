//! Gets and their acks: which acks share a record, and what ends their wait (guarantee G3).

use bellwether_protocol::client::Settlement;

use super::relayed::{CANCELLED, Inbox, PULL, Served, prefetch};
use super::*;

const POLLER: u64 = 1;
const BACKLOG: u32 = 200;
/// Enough gets ahead of their acks' commits for the following acks to wait.
const RUN: u64 = 10;

/// A client that polls a backlog.
struct Poller {
    queue: Served,
    inbox: Arc<Inbox>,
    /// The number of its last settle.
    settles: u64,
}

impl Poller {
    async fn new() -> Poller {
        let mut queue = Served::new(|_| {}).await;
        queue.publish(BACKLOG);
        queue.commit().await;
        let inbox = queue.attach(POLLER, PULL, prefetch(u32::MAX));
        Poller { queue, inbox, settles: 0 }
    }

    /// A poller whose last acks wait, although no record is in flight.
    async fn with_delayed_acks() -> Poller {
        let mut poller = Poller::new().await;
        // The first get widens the delivery window.
        let first = poller.get().await;
        poller.settle(Settlement::Ack, first);
        for _ in 0..RUN {
            poller.queue.get(POLLER);
            poller.settle(Settlement::Ack, poller.inbox.take()[0]);
        }
        poller.queue.get(POLLER);
        let held = poller.inbox.take()[0];
        // The first acks come before the run, so they have not waited.
        poller.queue.commit().await;
        assert_eq!(poller.unconfirmed(), 0);
        poller.settle(Settlement::Ack, held);
        poller.queue.commit().await;
        assert_eq!(poller.unconfirmed(), 1);
        poller
    }

    async fn get(&mut self) -> u64 {
        self.queue.get(POLLER);
        self.queue.commit().await;
        self.inbox.take()[0]
    }

    fn settle(&mut self, settlement: Settlement, offset: u64) {
        self.settles += 1;
        self.queue.settle_numbered(POLLER, settlement, offset, self.settles);
    }

    fn unconfirmed(&self) -> u64 {
        self.settles - self.inbox.settled.load(Relaxed)
    }
}

#[tokio::test]
async fn polled_acks_share_a_record_and_are_confirmed_only_with_its_commit() {
    let mut poller = Poller::with_delayed_acks().await;
    for unconfirmed in 2..=32 {
        let offset = poller.get().await;
        poller.settle(Settlement::Ack, offset);
        assert_eq!(poller.unconfirmed(), unconfirmed);
    }
    assert_eq!(*poller.inbox.left.lock(), Some(u64::from(BACKLOG) - poller.settles));
    poller.queue.commit().await;
    assert_eq!(poller.unconfirmed(), 0);
    assert_eq!(poller.queue.log().machine().counts().settled, poller.settles);
}

#[tokio::test]
async fn a_pause_a_close_a_count_and_a_publish_end_the_delay() {
    let events: [fn(&mut Served); 4] = [
        |queue| queue.advance(5),
        |queue| queue.regulate(POLLER, CANCELLED),
        |queue| drop(queue.request_counts(false, true)),
        |queue| queue.publish(1),
    ];
    for (index, event) in events.into_iter().enumerate() {
        let mut poller = Poller::with_delayed_acks().await;
        event(&mut poller.queue);
        poller.queue.commit().await;
        assert_eq!(poller.unconfirmed(), 0, "event {index}");
    }
}

/// G5: the get waits for the requeue, which takes the delayed acks along.
#[tokio::test]
async fn a_requeue_behind_delayed_acks_is_not_overtaken() {
    let mut poller = Poller::with_delayed_acks().await;
    let offset = poller.get().await;
    poller.settle(Settlement::Return, offset);
    assert_eq!((poller.get().await, poller.unconfirmed()), (offset, 0));
}

#[tokio::test]
async fn a_detach_requeues_no_message_whose_ack_is_delayed() {
    let mut poller = Poller::with_delayed_acks().await;
    poller.queue.detach(POLLER);
    poller.queue.advance(5);
    poller.queue.commit().await;
    assert_eq!(poller.queue.counts().0, u64::from(BACKLOG) - poller.settles);
    assert_eq!(poller.queue.log().machine().counts().settled, poller.settles);
}

#[tokio::test]
async fn a_client_that_waits_for_each_commit_is_never_delayed() {
    let mut poller = Poller::new().await;
    for _ in 0..2 * RUN {
        let offset = poller.get().await;
        poller.settle(Settlement::Ack, offset);
        poller.queue.commit().await;
        assert_eq!(poller.unconfirmed(), 0);
    }
}
