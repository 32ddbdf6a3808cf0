//! A shovel's count and its position in a stream outlive connections and runners.

use std::ops::Range;

use bellwether_amqp::Field;

use super::rig::{Rig, Server, shovel};
use crate::{DeleteAfter, Progress, State, StoreError};

/// Serves a connection up to the link's own consumer. Its probe at `start` finds these messages.
async fn accept_stream(rig: &Rig, start: Field, offsets: Range<i64>, body: &str) -> Server {
    let mut source = rig.accept_as("RabbitMQ", "basic.consume").await;
    source.until("basic.consume").await;
    assert_eq!(source.start, Some(start));
    for (tag, offset) in (1..).zip(offsets) {
        source.deliver(tag, body, Some(offset)).await;
    }
    source.until("basic.consume").await;
    source
}

/// Runs a new shovel whose target confirms offsets 8 and 10, and returns what it has stored.
async fn copy_from_stream() -> Progress {
    let rig = Rig::new(Progress::default());
    rig.drive(shovel(DeleteAfter::Never), async {
        let mut target = rig.accept("confirm.select").await;
        assert_eq!(accept_stream(&rig, Field::text("last"), 5..8, "old").await.start, None);
        assert_eq!(rig.stored().bookmark.unwrap().next, 8);

        let mut source = accept_stream(&rig, Field::I64(7), 7..8, "old").await;
        assert_eq!(source.start, Some(Field::I64(8)));
        for (tag, offset) in (1..).zip(8..11) {
            source.deliver(tag, "new", Some(offset)).await;
            assert_eq!(target.published().await, "new");
        }
        target.ack(3).await;
        target.ack(1).await;
        source.until("basic.ack").await;
    })
    .await;
    rig.stored()
}

#[tokio::test(start_paused = true)]
async fn a_stream_continues_at_the_first_message_that_is_not_confirmed() {
    assert_eq!(copy_from_stream().await.bookmark.unwrap().next, 9);
}

#[tokio::test(start_paused = true)]
async fn the_next_runner_uses_the_stored_position_unless_the_stream_was_replaced() {
    let stored = copy_from_stream().await;
    for (offsets, body, start) in
        [(8..9, "new", 9), (8..9, "other", 0), (30..31, "new", 0), (0..0, "", 0)]
    {
        let rig = Rig::new(stored);
        rig.drive(shovel(DeleteAfter::Never), async {
            let _target = rig.accept("confirm.select").await;
            let source = accept_stream(&rig, Field::I64(8), offsets, body).await;
            assert_eq!(source.start, Some(Field::I64(start)));
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_runner_moves_only_the_rest_of_the_count() {
    let rig = Rig::new(Progress { remaining: Some(1), bookmark: None });
    rig.drive(shovel(DeleteAfter::Messages(5)), async {
        let (mut source, mut target) = rig.forward(&["a"]).await;
        target.ack(1).await;
        source.until("channel.close").await;
        assert_eq!((source.acks, rig.stored().remaining), (vec![(1, true)], Some(0)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_counted_message_is_not_acked_while_the_count_cannot_be_stored() {
    let rig = Rig::new(Progress::default());
    rig.drive(shovel(DeleteAfter::Messages(5)), async {
        let (mut source, mut target) = rig.forward(&["a"]).await;
        *rig.store_error.lock() = Some(StoreError::Unavailable("outage".to_owned()));
        target.ack(1).await;
        while !matches!(rig.monitor.status().state, State::Blocked(why) if why.contains("outage")) {
            source.until("queue.declare").await;
        }
        rig.stop.cancel();
        source.until("channel.close").await;
        assert_eq!((source.acks, rig.stored().remaining), (vec![], Some(5)));
    })
    .await;
}
