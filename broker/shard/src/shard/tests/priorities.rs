//! Message priorities on a queue's leader.

use bellwether_protocol::ids::Offset;
use bellwether_protocol::message::{MessageBlock, Properties};

use super::isolation::OutcomeRecorder;
use super::*;

/// A consumer that records, for each delivery, the first offset of every run.
#[derive(Default)]
struct DeliveryRecorder(Mutex<Vec<Vec<Offset>>>);

impl ConsumerSink for DeliveryRecorder {
    fn attached(&self, _attached: ConsumerAttached) {}
    fn deliver(&self, _epoch: Epoch, _lease: Lease, runs: Vec<DeliveredRun>) -> bool {
        assert!(runs.iter().all(|run| run.messages.iter().next().unwrap().body == "body"));
        self.0.lock().push(runs.iter().map(|run| run.first).collect());
        true
    }
    fn settled(&self, up_to: u64) {
        panic!("unexpected settle confirmation up to {up_to}");
    }
    fn settle_failed(&self, number: u64, error: ErrorBody) {
        panic!("settle {number}: {error:?}");
    }
    fn closed(&self, error: ErrorBody) {
        panic!("{error:?}");
    }
}

/// Reading them one at a time would load and scan a whole batch for each message.
#[tokio::test]
async fn interleaved_messages_of_one_priority_are_read_together() {
    const PRIORITIES: u64 = 4;
    const MESSAGES: u64 = 200;
    for in_memory in [true, false] {
        let mut world = World::with(|config| {
            if !in_memory {
                config.cache_bytes = 0;
            }
        });
        world.limits.max_priority = Some(9);
        world.reads(state(Some(1), &[1]), 0);
        world.serves().await;
        let producer = Arc::new(OutcomeRecorder::default());
        for batch in 0..2 {
            let mut messages = MessageBlock::builder();
            for number in 0..MESSAGES / 2 {
                let priority = (number % PRIORITIES) as u8;
                messages.push_with_properties(
                    None,
                    b"body",
                    Properties { priority, ..Properties::default() },
                );
            }
            world.publishes_all_for(&producer, batch, messages.finish());
            world.in_time(|_| producer.has_heard()).await;
            assert_eq!(producer.sent(), [(batch, None)]);
        }
        let sink = Arc::new(DeliveryRecorder::default());
        let soon = Instant::now() + Duration::from_secs(1);
        let _answer = world.request_attach(soon, sink.clone(), MESSAGES as u32, None);
        let came = || sink.0.lock().iter().map(Vec::len).sum::<usize>() as u64;
        world.in_time(|_| came() == MESSAGES).await;
        let together = sink.0.lock();
        assert!(together.len() as u64 <= 2 * PRIORITIES, "too many deliveries: {}", together.len());
        let of = |urgency| (1..=MESSAGES).filter(move |at| (at - 1) % PRIORITIES == urgency);
        let expected: Vec<_> = (0..PRIORITIES).rev().flat_map(of).map(Offset).collect();
        assert_eq!(together.concat(), expected, "in memory: {in_memory}");
    }
}
