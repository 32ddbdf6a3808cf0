//! Deliveries that a leader passes as values to the relay of its own broker.

use bellwether_cluster::relay::local::{self, DeliveryReceiver, MARKER};
use bytes::Buf;
use tokio_util::codec::Decoder;

use super::*;

/// The relay's end of a connection with one attached consumer.
struct LocalRelay {
    world: World,
    input: BytesMut,
    deliveries: DeliveryReceiver,
    sink: Arc<dyn ConsumerSink>,
}

impl LocalRelay {
    async fn attach(limits: Limits) -> LocalRelay {
        let (sender, deliveries) = local::channel();
        let mut world = World::relay_with(limits, Some(sender)).await;
        let sink = world.attach_relayed(CONSUMER).await;
        let input = world.client.read_buffer_mut().split();
        LocalRelay { world, input, deliveries, sink }
    }

    async fn next(&mut self) -> BrokerFrame {
        let mut codec = FrameCodec::new(FrameLimits::CLIENT);
        loop {
            if self.input.starts_with(&MARKER) {
                self.input.advance(MARKER.len());
                let deliver = timeout(TEST_TIMEOUT, self.deliveries.next()).await;
                return BrokerFrame::Deliver(deliver.unwrap().unwrap());
            }
            match codec.decode(&mut self.input).unwrap() {
                Some(BrokerFrame::Deliver(_)) => panic!("a local delivery was encoded"),
                Some(BrokerFrame::Heartbeat) => {}
                Some(frame) => return frame,
                None => {
                    let read = self.world.client.get_mut().read_buf(&mut self.input);
                    assert_ne!(timeout(TEST_TIMEOUT, read).await.unwrap().unwrap(), 0);
                }
            }
        }
    }

    async fn delivered(&mut self) -> DeliveredRun {
        match self.next().await {
            BrokerFrame::Deliver(mut deliver) => deliver.runs.remove(0),
            other => panic!("expected a delivery, got {other:?}"),
        }
    }
}

#[tokio::test]
async fn a_local_delivery_is_not_copied_and_keeps_its_place_among_other_frames() {
    let mut relay = LocalRelay::attach(Limits::default()).await;
    let messages = big(100_000);
    relay.sink.settled(1);
    relay.sink.deliver(Epoch(1), lease(), vec![run(0, messages.clone())]);
    relay.sink.settled(2);
    assert_eq!(relay.next().await, BrokerFrame::Settled { consumer: CONSUMER, up_to: 1 });
    assert_eq!(relay.delivered().await.messages.bytes().as_ptr(), messages.bytes().as_ptr());
    assert_eq!(relay.next().await, BrokerFrame::Settled { consumer: CONSUMER, up_to: 2 });
}

/// Guarantees G3 and G5.
#[tokio::test]
async fn local_deliveries_wait_for_their_lease_and_are_dropped_when_it_ends() {
    let mut relay = LocalRelay::attach(Limits::default()).await;
    let (withdrawn, ended) = (lease(), lease());
    withdrawn.withdraw();
    ended.end();
    relay.sink.deliver(Epoch(1), withdrawn.clone(), vec![run(0, block(1))]);
    relay.sink.deliver(Epoch(1), ended, vec![run(7, block(1))]);
    relay.sink.deliver(Epoch(1), lease(), vec![run(9, block(1))]);
    assert_eq!(relay.delivered().await.first, Offset(9));
    grant(&withdrawn);
    relay.sink.deliver(Epoch(1), withdrawn, vec![run(1, block(1))]);
    for offset in 0..2 {
        assert_eq!(relay.delivered().await.first, Offset(offset));
    }
}

/// Markers are small, so the pipe alone would hold any amount of deliveries.
#[tokio::test]
async fn a_relay_that_takes_no_deliveries_fills_the_outbox() {
    let limits = Limits { outbox_bytes_max: 2_000_000, ..Limits::default() };
    let mut relay = LocalRelay::attach(limits).await;
    let messages = big(600_000);
    let mut sent = 1;
    while relay.sink.deliver(Epoch(1), lease(), vec![run(sent, messages.clone())]) {
        sent += 1;
        assert!(sent < 200, "the outbox never filled");
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
    }
    for offset in 1..=sent {
        assert_eq!(relay.delivered().await.first, Offset(offset));
    }
}
