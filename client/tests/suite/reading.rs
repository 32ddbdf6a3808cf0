//! A stream's reader that closes, or is sent back to reused offsets (guarantee G24), against a fake
//! broker.

use bellwether_client::admin::QueueId;
use std::time::Duration;

use bellwether_client::{Client, ClientBuilder, ConsumeError, PublishError, ReadError, Reader};
use bellwether_protocol::client::{BrokerFrame, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset, OffsetRange};
use bellwether_protocol::stream::{Lineage, ReadProgress, ReaderAttached};
use futures::FutureExt as _;
use uuid::Uuid;

use crate::support::{FakeBroker, Session, brokers, client_builder, soon};

fn lineage(epoch: u64) -> Option<Lineage> {
    (epoch > 0).then(|| Lineage::new(&[(Epoch(epoch), Offset(0))], None))
}

/// Puts the reader at offset 0 in `epoch`. It must bring the previous epoch's lineage.
async fn attach(session: &mut Session, epoch: u64) -> ConsumerHandle {
    let (id, request) = session.request().await;
    let Request::AttachReader(attach) = request else { panic!("{request:?}") };
    assert_eq!(attach.terms.progress.and_then(|progress| progress.lineage), lineage(epoch - 1));
    let progress = ReadProgress {
        queue: QueueId(Uuid::from_u128(1)),
        epoch: Epoch(epoch),
        next: Offset(0),
        is_active: true,
        requeued: None,
        lineage: lineage(epoch),
    };
    let attached = ReaderAttached { progress, has_resumed: false };
    session.respond(id, Response::ReaderAttached(attached)).await;
    attach.consumer
}

async fn start(broker: &FakeBroker) -> (Client, Session, Reader, ConsumerHandle) {
    start_with(broker, client_builder()).await
}

async fn start_with(
    broker: &FakeBroker,
    builder: ClientBuilder,
) -> (Client, Session, Reader, ConsumerHandle) {
    let connecting = builder.connect([broker.socket().to_string()]);
    let (client, mut session) = tokio::join!(connecting, broker.accept());
    let client = client.unwrap();
    let starting = client.reader("events").cursor("billing").start();
    let (reader, consumer) = tokio::join!(starting, attach(&mut session, 1));
    (client, session, reader.unwrap(), consumer)
}

async fn rewind(session: &mut Session, consumer: ConsumerHandle) -> ConsumerHandle {
    let error = ErrorBody::not_done(ErrorCode::NotLeader, "the leader has changed");
    session.send(BrokerFrame::ConsumerClosed { consumer, error }).await;
    attach(session, 2).await
}

#[tokio::test]
async fn late_ack_of_a_lost_message_does_not_ack_the_one_that_reuses_its_offset() {
    let [broker] = brokers().await;
    let (_client, mut session, mut reader, consumer) = start(&broker).await;
    session.deliver(consumer, 1, 0, &["lost"]).await;
    let lost = soon("a message", reader.next()).await.unwrap();
    let consumer = rewind(&mut session, consumer).await;
    session.deliver(consumer, 2, 0, &["unfinished", "finished"]).await;
    soon("a message", reader.next()).await.unwrap();
    let finished = soon("a message", reader.next()).await.unwrap();
    reader.ack(&lost);
    reader.ack(&finished);
    assert_eq!(session.settle().await.ranges, [OffsetRange::new(Offset(1), Offset(2))]);
}

#[tokio::test]
async fn gap_at_reused_offsets_is_reported_again() {
    async fn miss_five(session: &mut Session, reader: &mut Reader, consumer: ConsumerHandle) {
        let ranges = vec![OffsetRange::new(Offset(0), Offset(5))];
        session.send(BrokerFrame::TakenBack { consumer, ranges }).await;
        let gap = soon("a gap", reader.next()).await;
        assert!(matches!(gap, Err(ReadError::Overtaken { first: 0, end: 5 })), "{gap:?}");
    }
    let [broker] = brokers().await;
    let (_client, mut session, mut reader, consumer) = start(&broker).await;
    miss_five(&mut session, &mut reader, consumer).await;
    let consumer = rewind(&mut session, consumer).await;
    miss_five(&mut session, &mut reader, consumer).await;
}

#[tokio::test]
async fn member_steps_down_after_the_message_in_hand_and_leaves_the_buffered_ones() {
    let [broker] = brokers().await;
    let (_client, mut session, mut reader, consumer) = start(&broker).await;
    session.deliver(consumer, 1, 0, &["in hand", "buffered"]).await;
    let in_hand = soon("a message", reader.next()).await.unwrap();
    let role = bellwether_protocol::partitions::ReaderRole::SteppingDown;
    session.send(BrokerFrame::ReaderRole { consumer, role }).await;
    reader.ack(&in_hand);
    let up_to = session.settle().await.number;
    session.send(BrokerFrame::Settled { consumer, up_to }).await;
    assert_eq!(session.request().await.1, Request::DetachConsumer { consumer });
    let (_, Request::AttachReader(again)) = session.request().await else { panic!("no attach") };
    assert!(!again.terms.progress.unwrap().is_active);
    assert!(futures::FutureExt::now_or_never(reader.next()).is_none());
}

#[tokio::test]
async fn closing_the_client_ends_a_reader_and_stores_what_it_acked_before_its_drop() {
    let [broker] = brokers().await;
    let (client, mut session, mut reader, consumer) = start(&broker).await;
    session.deliver(consumer, 1, 0, &["handled", "buffered"]).await;
    let handled = soon("a message", reader.next()).await.unwrap();
    reader.ack(&handled);
    let mut closing = Box::pin(client.close());
    assert!((&mut closing).now_or_never().is_none());
    assert!(matches!(reader.next().await, Err(ReadError::Ended(ConsumeError::Closed))));
    drop(reader);
    let settle = session.settle().await;
    assert_eq!(settle.ranges, [OffsetRange::new(Offset(0), Offset(1))]);
    assert!((&mut closing).now_or_never().is_none(), "the close did not wait for the cursor");
    session.settled(consumer, settle.number).await;
    soon("the close", closing).await.unwrap();
}

#[tokio::test]
async fn closing_the_client_reports_a_cursor_that_was_not_stored() {
    for is_dropped in [false, true] {
        let [broker] = brokers().await;
        let builder = client_builder().deadline(Duration::from_secs(1));
        let (client, mut session, mut reader, consumer) = start_with(&broker, builder).await;
        session.deliver(consumer, 1, 0, &["handled"]).await;
        let handled = soon("a message", reader.next()).await.unwrap();
        reader.ack(&handled);
        session.settle().await;
        if is_dropped {
            drop(reader);
            assert_eq!(session.request().await.1, Request::DetachConsumer { consumer });
        }
        let error = soon("the close", client.close()).await.unwrap_err();
        assert_eq!(error.failed, 1);
        assert!(matches!(error.first, PublishError::Unsettled { .. }), "{error}");
    }
}
