//! An operator's choice of messages applies only to the log that was browsed.

use bellwether_protocol::client::{BacklogRequest, BacklogResponse, Basis};
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::schedules::{ask, leading, publish};
use super::*;

/// Asks after the time in which the previous leader's consumers may claim their messages.
async fn ask_later(
    world: &mut World,
    request: BacklogRequest,
) -> Result<BacklogResponse, ErrorCode> {
    world.shard.context.begin(Instant::now() + Duration::from_secs(3));
    ask(world, request).await
}

#[tokio::test]
async fn removal_needs_the_browsed_log_and_a_dry_run_removes_nothing() {
    let mut world = leading().await;
    assert_eq!(publish(&mut world, [0; 3].into_iter()).await, None);
    let remove = |queue, epoch, dry_run| BacklogRequest::RemoveMessages {
        queue: "orders".parse().unwrap(),
        basis: Basis { queue, epoch: Epoch(epoch) },
        ranges: vec![OffsetRange::new(Offset(2), Offset(3))],
        dry_run,
    };
    // An earlier queue of this name, offsets that epoch 1 has reused, and a log from the future.
    for (queue, epoch) in [(QueueId(uuid::Uuid::nil()), 1), (QUEUE, 0), (QUEUE, 2)] {
        assert_eq!(
            ask_later(&mut world, remove(queue, epoch, false)).await,
            Err(ErrorCode::Changed)
        );
    }
    for (dry_run, messages) in [(true, 1), (false, 1), (false, 0)] {
        let answer = ask_later(&mut world, remove(QUEUE, 1, dry_run)).await;
        assert_eq!(answer, Ok(BacklogResponse::Changed { messages }), "dry run: {dry_run}");
    }
}
