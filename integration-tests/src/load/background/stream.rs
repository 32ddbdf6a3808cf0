//! The stream workload: one producer, a reader that stays for each broker, one that replays what is
//! retained, and two that share a cursor and sometimes crash.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_client::{Message, ReadError, Receipt, StreamMessage, StreamPosition};
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{RETRY_DELAY, Runner};
use crate::checker::{CursorReaders, MessageId, StreamLedger, Violation};
use crate::driver::{Driver, Reach};
use crate::load::pace::Pace;
use crate::recorder::Recorder;
use crate::stamp;

/// The retention that the stream must be declared with. It holds about 20 s of messages.
pub const STREAM_BYTES: u64 = 2 * 1024 * 1024;

const PER_SECOND: u32 = 100;
const BODY_BYTES: usize = 1_000;
const WINDOW: usize = 200;
const CURSOR: &str = "checked";
const CRASH_PROBABILITY: f64 = 0.003;

/// How long a reader tries its own broker, which may be down or retired, before it uses any.
const CONNECT_WAIT: Duration = Duration::from_secs(1);

/// Retention removes whole batches, and a batch holds at most the producer's window.
const RETAINED_BYTES_MIN: u64 = STREAM_BYTES - (WINDOW * (BODY_BYTES + 100)) as u64;

#[derive(Clone, Copy)]
enum Role {
    /// Starts at the broker with this index, so that followers serve readers too.
    Follow(usize),
    Replay,
    Cursor,
}

struct Checked {
    stream: String,
    reach: Reach,
    recorder: Arc<Recorder>,
    ledger: Mutex<StreamLedger>,
}

impl Runner {
    pub(super) async fn run_stream(mut self, stream: String) -> Result<()> {
        let (reach, recorder) = (self.reach.clone(), Arc::clone(&self.recorder));
        let ledger = Mutex::new(StreamLedger::new(&stream));
        let checked = Arc::new(Checked { stream, reach, recorder, ledger });
        // The cursor must exist before retention removes anything.
        self.driver.client().reset_cursor(&checked.stream, CURSOR, StreamPosition::First).await?;
        let mut readers = JoinSet::new();
        let followers = (0..checked.reach.addresses.len()).map(Role::Follow);
        for role in followers.chain([Role::Replay, Role::Cursor, Role::Cursor]) {
            let random = StdRng::seed_from_u64(self.random.random());
            readers.spawn(Arc::clone(&checked).read_forever(role, random));
        }
        self.publish_to_stream(&checked).await?;

        let is_read = || async {
            let report = self.driver.client().describe_stream(&checked.stream).await?;
            ensure!(checked.ledger().has_reached(report.end), "the cursor lags: {report:?}");
            ensure!(
                report.bytes <= 2 * STREAM_BYTES - RETAINED_BYTES_MIN,
                "too much is retained: {report:?}"
            );
            anyhow::Ok(())
        };
        if self.retry_until_done(&checked.stream, "the check that it is read", is_read).await {
            checked.report(checked.ledger().lost());
        }
        readers.shutdown().await;
        self.recorder.checked(&checked.stream, checked.ledger().checked());
        Ok(())
    }

    /// Publishes until the workload is stopped, and waits for every outcome.
    async fn publish_to_stream(&self, checked: &Checked) -> Result<()> {
        let producer =
            self.other.client().producer().to_queue(&checked.stream).window(WINDOW).start().await?;
        let mut id = MessageId { producer: self.recorder.transient_producer(&[]).0, number: 0 };
        let (pending, mut receipts) = mpsc::channel::<(MessageId, Receipt)>(WINDOW);
        let send = async move {
            let mut pace = Pace::new(PER_SECOND);
            while !self.stop.is_cancelled() {
                pace.next().await;
                id.number += 1;
                let message = Message::new(stamp::body(id, BODY_BYTES));
                pending.send((id, producer.send(message).await?)).await?;
            }
            anyhow::Ok(producer)
        };
        let confirm = async {
            while let Some((id, receipt)) = receipts.recv().await {
                match receipt.await {
                    Ok(()) => checked.ledger().confirmed(id),
                    Err(error) => checked.note(&format!("{id} was not confirmed: {error}")),
                }
            }
        };
        tokio::join!(send, confirm).0.map(drop)
    }
}

impl Checked {
    /// Reads on a new connection after each replay, crash or error.
    async fn read_forever(self: Arc<Self>, role: Role, mut random: StdRng) {
        loop {
            let read = match role {
                Role::Follow(broker) => self.read_from_first(broker, false).await,
                Role::Replay => {
                    let broker = random.random_range(0..self.reach.addresses.len());
                    self.read_from_first(broker, true).await
                }
                Role::Cursor => self.read_cursor_until_crash(&mut random).await,
            };
            if let Err(error) = read {
                self.note(&format!("a reader failed: {error:#}"));
            }
            tokio::time::sleep(RETRY_DELAY * random.random_range(1..10)).await;
        }
    }

    async fn read_from_first(&self, broker: usize, stops_at_end: bool) -> Result<()> {
        let driver = Driver::connect(&self.reach, "reader").await?;
        let report = driver.client().describe_stream(&self.stream).await?;
        if report.first > 0 && report.bytes < RETAINED_BYTES_MIN {
            self.report([self.ledger().violation(format!("too little is retained: {report:?}"))]);
        }
        // The first client is now also connected to the leader, and might read there.
        let reach =
            Reach { addresses: vec![self.reach.addresses[broker].clone()], ..self.reach.clone() };
        let driver = match timeout(CONNECT_WAIT, Driver::connect(&reach, "reader")).await {
            Ok(Ok(at_broker)) => at_broker,
            Ok(Err(_)) | Err(_) => driver,
        };
        let mut reader = driver
            .client()
            .reader(&self.stream)
            .from(StreamPosition::First)
            .prefetch(50)
            .start()
            .await?;
        let mut next = reader.start_offset();
        while next < report.end || !stops_at_end {
            match reader.next().await {
                Ok(message) => {
                    self.check(&message, Some(next));
                    next = message.offset() + 1;
                }
                Err(ReadError::Overtaken { first, end }) if first == next => next = end,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    async fn read_cursor_until_crash(&self, random: &mut StdRng) -> Result<()> {
        let (id, floor) = (random.random::<u64>(), self.ledger().committed());
        let driver = Driver::connect(&self.reach, "reader").await?;
        let mut reader =
            driver.client().reader(&self.stream).cursor(CURSOR).prefetch(20).start().await?;
        let mut is_first_message = true;
        while !random.random_bool(CRASH_PROBABILITY) {
            let message = match reader.next().await {
                Ok(message) => message,
                Err(ReadError::Overtaken { first, end }) => {
                    self.ledger().overtaken(first, end);
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            self.check(&message, None);
            let is_after_gap = !self.ledger().has_reached(message.offset());
            // The gap may have been reported to a reader that crashed, so ask what is removed.
            if std::mem::take(&mut is_first_message) && is_after_gap {
                let removed_below = driver.client().describe_stream(&self.stream).await?.first;
                self.ledger().overtaken(0, removed_below.min(message.offset()));
            }
            self.note(&format!("the cursor's reader {id:x} acks offset {}", message.offset()));
            let violation = self.ledger().ack(message.offset(), floor);
            self.report(violation);
            reader.ack(&message);
            if CursorReaders::is_probe(message.offset()) {
                reader.flush().await?;
                // A reader that lost the cursor just before its ack had nothing to flush.
                if !reader.is_standby() {
                    let violation = self.ledger().commit(id, message.offset());
                    self.report(violation);
                }
            }
        }
        Ok(())
    }

    fn check(&self, message: &StreamMessage, expected: Option<u64>) {
        let offset = message.offset();
        let violation = match stamp::read(message.body()) {
            Ok(id) => self.ledger().read(offset, id, expected),
            Err(what) => Some(Violation::Invented { queue: self.stream.clone(), offset, what }),
        };
        self.report(violation);
    }

    fn note(&self, what: &str) {
        self.recorder.event(&self.stream, what);
    }

    fn report(&self, violations: impl IntoIterator<Item = Violation>) {
        violations.into_iter().for_each(|violation| self.recorder.broken(violation));
    }

    fn ledger(&self) -> MutexGuard<'_, StreamLedger> {
        self.ledger.lock()
    }
}
