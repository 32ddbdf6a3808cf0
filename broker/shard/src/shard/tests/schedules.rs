//! Scheduled messages on a queue's leader.

use bellwether_protocol::client::{BacklogRequest, BacklogResponse, ScheduledPage};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::message::{DELAY_MS_MAX, MessageBlock, Properties, Schedule};

use super::isolation::OutcomeRecorder;
use super::*;

const HOUR_MS: u64 = 3_600_000;

/// Publishes one message of 1 KiB per delay, and returns the error code, if any.
pub(super) async fn publish(
    world: &mut World,
    delays: impl Iterator<Item = u64>,
) -> Option<ErrorCode> {
    let (producer, mut messages) = (Arc::new(OutcomeRecorder::default()), MessageBlock::builder());
    for delay in delays {
        messages.push_scheduled(
            None,
            &[0; 1024],
            Properties::default(),
            Some(Schedule::After(delay)),
        );
    }
    world.publishes_all_for(&producer, 0, messages.finish());
    world.in_time(|_| producer.has_heard()).await;
    producer.sent()[0].1.map(|(code, _)| code)
}

pub(super) async fn ask(
    world: &mut World,
    request: BacklogRequest,
) -> Result<BacklogResponse, ErrorCode> {
    let (reply, answer) = tokio::sync::oneshot::channel();
    world.shard.handle_input(ShardInput::Backlog {
        queue: QUEUE,
        request: Box::new(request),
        reply,
    });
    world.in_time(|_| !answer.is_empty()).await;
    answer.await.unwrap().map_err(|error| error.code)
}

pub(super) async fn list(world: &mut World) -> ScheduledPage {
    let request =
        BacklogRequest::ListScheduled { queue: "q".parse().unwrap(), after: None, limit: 100 };
    let Ok(BacklogResponse::Scheduled(page)) = ask(world, request).await else { panic!("no page") };
    page
}

pub(super) async fn leading() -> World {
    let mut world = World::with(|config| config.cache_bytes = 0);
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world
}

#[tokio::test]
async fn publish_with_many_due_times_is_split_into_small_records() {
    let mut world = leading().await;
    assert_eq!(publish(&mut world, (0..20).rev().map(|at| HOUR_MS + at)).await, None);
    let is_boundary = |at: &u64| world.shard.context.logs.is_batch_boundary(QUEUE, Offset(*at));
    assert_eq!((1..=21).filter(is_boundary).collect::<Vec<_>>(), [1, 8, 15, 21]);
    let offsets: Vec<_> = list(&mut world).await.messages.iter().map(|it| it.offset.0).collect();
    assert_eq!(offsets, (1..=20).rev().collect::<Vec<_>>());
}

#[tokio::test]
async fn delay_beyond_ten_years_is_refused() {
    let mut world = leading().await;
    assert_eq!(publish(&mut world, [u64::MAX].into_iter()).await, Some(ErrorCode::InvalidOption));
    assert_eq!(publish(&mut world, [DELAY_MS_MAX].into_iter()).await, None);
}

/// The same offsets hold other messages in a queue that was declared again.
#[tokio::test]
async fn cancellation_applies_only_to_the_queue_that_was_listed() {
    let mut world = leading().await;
    publish(&mut world, [HOUR_MS; 3].into_iter()).await;
    let cancel = |id| BacklogRequest::ChangeScheduled {
        queue: "q".parse().unwrap(),
        id,
        cancel: true,
        ranges: vec![OffsetRange::new(Offset(0), Offset(3))],
    };
    assert_eq!(
        ask(&mut world, cancel(QueueId(uuid::Uuid::nil()))).await,
        Err(ErrorCode::NoSuchQueue)
    );
    assert_eq!(ask(&mut world, cancel(QUEUE)).await, Ok(BacklogResponse::Changed { messages: 2 }));
    assert_eq!(list(&mut world).await.total, 1);
}
