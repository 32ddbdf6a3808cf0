//! Pauses and imports on a queue's leader.

use bellwether_protocol::client::{
    BackupResponse, BackupStep, RESTORE_HOLDER, RESTORE_LEASE, SavedCursor, Settlement,
};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::saved::{Departure, DepartureReason, SavedPage, SavedRun, SavedState};

use super::dead_letters::TARGET;
use super::relayed::Served;
use super::takeover::live;
use super::*;
use crate::names::QueueKind;
use crate::shard::input::BackupInput;

type Answer = oneshot::Receiver<Result<BackupResponse, ErrorBody>>;

const QUIET: Result<BackupResponse, ErrorCode> = Ok(BackupResponse::Paused { is_quiet: true });

impl Served {
    /// A queue that a restore has paused, and whose dead letters have a target.
    async fn restoring(kind: QueueKind) -> Served {
        let define = |world: &mut World| {
            world.shard.handle_input(live(&[1, 2]));
            world.dead_letters.exchange = Some("lost".parse().unwrap());
            world.mail.bound.store(1, Relaxed);
        };
        let mut queue = Served::with_id(kind.id(7), define).await;
        assert_eq!(queue.step(BackupStep::Pause(RESTORE_HOLDER)).await, QUIET);
        queue
    }

    fn send_step(&mut self, step: BackupStep) -> Answer {
        let (reply, answer) = oneshot::channel();
        let input = Box::new(BackupInput { step, targets: Default::default(), reply });
        self.world.shard.handle_input(ShardInput::Backup { queue: self.queue, input });
        answer
    }

    async fn step(&mut self, step: BackupStep) -> Result<BackupResponse, ErrorCode> {
        let mut answer = self.send_step(step);
        self.pass(0).await;
        answer.try_recv().unwrap().map_err(|error| error.code)
    }

    async fn pass(&mut self, ms: u64) {
        self.advance(ms);
        self.commit().await;
    }
}

/// One message with the saved offset 50.
fn import(stored: u64, reason: Option<DepartureReason>) -> BackupStep {
    let departure = reason.map(|reason| Departure {
        reason,
        targets: Vec::new(),
        time_ms: 0,
        is_stored: false,
    });
    let run = SavedRun {
        first: Offset(50),
        time_ms: 1_000,
        exchange: "shop".parse().unwrap(),
        routing_key: "new".parse().unwrap(),
        messages: MessageBlock::from_messages([(None, "body".into())]),
        state: SavedState { departure, ..SavedState::default() },
    };
    BackupStep::Import { restore: 1, stored, keeps_offsets: true, page: SavedPage(vec![run]) }
}

#[tokio::test]
async fn pause_outlasts_a_failover_and_ends_without_renewals() {
    let mut queue = Served::restoring(QueueKind::Durable).await;
    queue.step(import(0, Some(DepartureReason::Rejected))).await.unwrap();
    assert_eq!(queue.step(BackupStep::Pause(5)).await, QUIET);
    queue.step(BackupStep::Resume(RESTORE_HOLDER)).await.unwrap();
    queue.fail_over().await;
    for _ in 0..2 {
        queue.pass(50_000).await;
        assert_eq!(queue.step(BackupStep::Renew(5)).await, Ok(BackupResponse::Done));
    }
    assert_eq!(queue.world.transfers_sent(), 0);

    queue.pass(61_000).await;
    assert_eq!(queue.step(BackupStep::Renew(5)).await, Err(ErrorCode::Stale));
    assert_eq!(queue.world.transfers_sent(), 1);
}

#[tokio::test]
async fn restored_dead_letter_waits_for_room_after_a_failover_during_the_restore() {
    let mut queue = Served::new(|world| {
        world.shard.handle_input(live(&[1, 2]));
        world.amqp = Some(AmqpDeclaration::default());
        world.dead_letters.exchange = Some("lost".parse().unwrap());
        world.mail.bound.store(1, Relaxed);
        world.mail.rooms.lock().insert(TARGET, 0);
    })
    .await;
    queue.step(BackupStep::Pause(RESTORE_HOLDER)).await.unwrap();
    queue.step(import(0, Some(DepartureReason::Rejected))).await.unwrap();
    queue.fail_over().await;
    queue.step(BackupStep::Resume(RESTORE_HOLDER)).await.unwrap();
    queue.pass(2_000).await;
    assert_eq!((queue.world.transfers_sent(), queue.log().machine().kept_count()), (0, 1));

    queue.world.mail.rooms.lock().insert(TARGET, 1);
    queue.pass(2_000).await;
    assert_eq!(queue.world.transfers_sent(), 1);
}

/// The message could otherwise leave this queue after the backup has read its target.
#[tokio::test]
async fn pause_is_quiet_only_once_the_transfer_under_way_has_ended() {
    let mut queue = Served::restoring(QueueKind::Durable).await;
    queue.step(import(0, Some(DepartureReason::Rejected))).await.unwrap();
    queue.step(BackupStep::Resume(RESTORE_HOLDER)).await.unwrap();
    let carried = queue.world.mail.taken().unwrap().result(Vec::new());
    assert_eq!(
        queue.step(BackupStep::Pause(5)).await,
        Ok(BackupResponse::Paused { is_quiet: false })
    );
    queue.input(ShardInput::TransferFinished { queue: queue.queue, carried });
    assert_eq!(queue.step(BackupStep::Pause(5)).await, QUIET);
    assert_eq!(queue.log().machine().retained(), 0);
}

#[tokio::test]
async fn link_removes_no_message_once_the_pause_is_quiet() {
    let mut queue = Served::new(|world| world.shard.handle_input(live(&[1, 2]))).await;
    queue.publish(3);
    let link = queue.attach_link(1);
    queue.pass(0).await;
    assert_eq!(link.take(), [1, 2]);
    assert_ne!(queue.step(BackupStep::Pause(5)).await, QUIET);
    queue.settle(1, Settlement::Ack, 1);
    queue.pass(2_000).await;
    assert_eq!(queue.step(BackupStep::Pause(5)).await, QUIET);

    queue.settle(1, Settlement::Ack, 2);
    let next = queue.attach_link(2);
    queue.pass(0).await;
    assert_eq!((link.take(), next.take(), queue.log().machine().retained()), (vec![], vec![], 2));
    queue.step(BackupStep::Resume(5)).await.unwrap();
    assert_eq!(next.take(), [2, 3]);
}

#[tokio::test]
async fn repeated_page_is_stored_once_and_only_during_a_pause() {
    let mut queue = Served::restoring(QueueKind::Durable).await;
    queue.send_step(import(0, None));
    assert_eq!(queue.step(import(0, None)).await, Err(ErrorCode::OutOfSequence));
    queue.fail_over().await;
    for stored in [0, 2] {
        assert_eq!(queue.step(import(stored, None)).await, Ok(BackupResponse::Imported(1)));
    }
    queue.step(BackupStep::Resume(RESTORE_HOLDER)).await.unwrap();
    assert_eq!(queue.step(import(1, None)).await, Err(ErrorCode::Stale));
    assert_eq!(queue.log().machine().retained(), 1);
}

#[tokio::test]
async fn nothing_else_takes_the_offsets_of_a_stream_that_is_being_restored() {
    let mut stream = Served::restoring(QueueKind::Stream).await;
    let prepare = |first| BackupStep::PrepareStream { first: Offset(first), cursors: Vec::new() };
    assert_eq!(stream.step(import(0, None)).await, Err(ErrorCode::InUse));
    stream.step(prepare(50)).await.unwrap();
    assert_eq!(stream.step(prepare(49)).await, Err(ErrorCode::InUse));
    stream.publish(1);
    assert_eq!(stream.step(import(0, None)).await, Ok(BackupResponse::Imported(1)));
    assert_eq!(stream.step(prepare(60)).await, Err(ErrorCode::InUse));
    assert_eq!(stream.log().machine().stream_offsets().end, Offset(51));
}

/// Otherwise the cursor's reader would skip the new messages at the offsets 51 to 59 (G17).
#[tokio::test]
async fn cursor_goes_back_to_the_end_of_a_stream_whose_restore_is_unfinished() {
    for lapses in [true, false] {
        let mut stream = Served::restoring(QueueKind::Stream).await;
        let name = bellwether_protocol::names::CursorName::new("billing").unwrap();
        let cursors =
            vec![SavedCursor { name: name.clone(), offset: Offset(60), acked: Vec::new() }];
        stream.step(BackupStep::PrepareStream { first: Offset(50), cursors }).await.unwrap();
        stream.step(import(0, None)).await.unwrap();
        assert_eq!(stream.log().machine().cursors()[&name].offset, Offset(60));
        if lapses {
            stream.pass(RESTORE_LEASE.as_millis() as u64 + 1_000).await;
        } else {
            stream.step(BackupStep::Resume(RESTORE_HOLDER)).await.unwrap();
        }
        assert!(!stream.log().is_restoring());
        assert_eq!(stream.log().machine().cursors()[&name].offset, Offset(51));
    }
}
