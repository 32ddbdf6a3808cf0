//! A stream's reader moves between its leader, broker 2, and a follower, broker 3.

use bellwether_protocol::ids::Offset;
use bellwether_protocol::stream::{ReadProgress, ReadTerms, ReaderAttached};

use super::*;

impl Fixture {
    fn set_read_follower(&self, broker: Option<u32>) {
        *self.cluster.read_follower.lock() = broker.map(incarnation_of);
        self.cluster.versions.send_modify(|version| *version += 1);
    }

    fn read(&self, cursor: Option<&str>) -> JoinHandle<Result<Subscription, ErrorBody>> {
        self.set_read_follower(Some(3));
        let cursor = cursor.map(|name| name.parse().unwrap());
        let read = (PUSH, Some(Box::new(ReadTerms { cursor, ..ReadTerms::default() })));
        self.spawn(|relay| async move {
            relay.subscribe_or_read(&host(), QUEUE, read, Arc::default(), Arc::new(|| {})).await
        })
    }
}

impl Far {
    /// Accepts a reader, which must continue at `next`.
    async fn accept_reader(&mut self, next: u64) -> ConsumerHandle {
        let (id, request) = self.request().await;
        let Request::Relay(RelayRequest::Read(attach, terms)) = request else {
            panic!("expected a reader, got {request:?}")
        };
        assert_eq!(terms.progress.map_or(0, |progress| progress.next.0), next);
        let progress = ReadProgress {
            queue: QUEUE,
            epoch: Epoch(1),
            next: Offset(next),
            is_active: true,
            requeued: None,
            lineage: None,
        };
        let attached = ReaderAttached { progress, has_resumed: terms.progress.is_some() };
        self.send(BrokerFrame::Response { id, response: Response::ReaderAttached(attached) }).await;
        attach.consumer
    }
}

#[tokio::test(start_paused = true)]
async fn reader_leaves_a_follower_that_is_out_of_sync_without_a_gap_or_a_repeat() {
    let mut fixture = Fixture::new();
    let reading = fixture.read(None);
    let mut follower = fixture.accept(3).await;
    let old = follower.accept_reader(0).await;
    let subscription = reading.await.unwrap().unwrap();
    follower.deliver(old, 1, run(0..2)).await;
    until_idle().await;

    fixture.set_read_follower(None);
    let mut leader = fixture.accept(2).await;
    follower.deliver(old, 1, run(2..3)).await;
    let early = timeout(Duration::from_secs(1), follower.next()).await;
    assert!(early.is_err(), "the reader must count somewhere while it moves: {early:?}");
    let new = leader.accept_reader(2).await;
    assert_eq!(follower.request().await.1, Request::DetachConsumer { consumer: old });
    leader.deliver(new, 1, run(2..4)).await;
    until_idle().await;
    let taken = std::iter::from_fn(|| subscription.take(9)).flat_map(|taken| contents(&taken));
    assert_eq!(Vec::from_iter(taken.map(|(_, offset)| offset)), [0, 1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn reader_uses_the_leader_while_its_follower_refuses_or_is_silent_and_then_returns() {
    for refusal in [None, Some(ErrorCode::BrokerLimit)] {
        let mut fixture = Fixture::new();
        let reading = fixture.read(None);
        let mut follower = fixture.accept(3).await;
        match refusal {
            Some(code) => follower.refuse(code).await,
            None => _ = follower.request().await,
        }
        assert!(matches!(follower.request().await.1, Request::DetachConsumer { .. }));
        let mut leader = fixture.accept(2).await;
        let consumer = leader.accept_reader(0).await;
        let _subscription = reading.await.unwrap().unwrap();
        leader.deliver(consumer, 1, run(0..2)).await;
        follower.accept_reader(2).await;
        assert_eq!(leader.request().await.1, Request::DetachConsumer { consumer });
    }
}

#[tokio::test(start_paused = true)]
async fn reader_with_a_cursor_stays_on_the_leader() {
    let mut fixture = Fixture::new();
    let reading = fixture.read(Some("billing"));
    let mut leader = fixture.accept(2).await;
    leader.accept_reader(0).await;
    let _subscription = reading.await.unwrap().unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(fixture.dials(), 1);
}
