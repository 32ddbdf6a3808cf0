//! One consumer: takes what comes, acknowledges most of it, returns and rejects some, and sometimes leaves and comes back.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::checker::{MessageId, Outcome, QueueIndex, Recipient};
use crate::driver::{Driver, Failure, Inbox, Parcel, Settling};
use crate::recorder::Recorder;
use crate::stamp;

/// Settles whose answers are waited for.
const SETTLING_MAX: usize = 2_000;
/// A consumer that could not attach, or was detached, tries again after this.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// Whoever has asked may be gone, and its broker frozen.
const REPLIES_WITHIN: Duration = Duration::from_secs(2);

/// What a consumer does.
#[derive(Clone, Debug)]
pub struct ConsumerSpec {
    pub prefetch: u32,
    /// It takes as many at a time as its prefetch, and has so long for each; none: it is sent them, and has any time.
    pub pulls_within: Option<Duration>,
    /// Of a thousand deliveries, so many are returned to the queue.
    pub returns_per_mille: u32,
    /// Of a thousand deliveries, so many are rejected.
    pub rejects_per_mille: u32,
    /// Of a thousand deliveries, it forgets so many: they come back when their time is over. Only for one that pulls.
    pub hangs_per_mille: u32,
    /// What it gets are requests, to which it replies.
    pub replies: bool,
    /// It leaves after about so many deliveries, without settling what it holds, and comes back; 0: it stays.
    pub leaves_after: u64,
    /// For the choices above.
    pub seed: u64,
}

impl Default for ConsumerSpec {
    fn default() -> ConsumerSpec {
        ConsumerSpec {
            prefetch: 500,
            pulls_within: None,
            returns_per_mille: 0,
            rejects_per_mille: 0,
            hangs_per_mille: 0,
            replies: false,
            leaves_after: 0,
            seed: 1,
        }
    }
}

/// What becomes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Choice {
    Ack,
    Reject,
    Return,
    /// Nothing, until its time is over.
    Forget,
}

impl ConsumerSpec {
    pub(super) fn choose(&self, random: &mut StdRng) -> Choice {
        let mut drawn = random.random_range(0..1_000);
        for (per_mille, choice) in [
            (self.returns_per_mille, Choice::Return),
            (self.rejects_per_mille, Choice::Reject),
            (self.hangs_per_mille, Choice::Forget),
        ] {
            if drawn < per_mille {
                return choice;
            }
            drawn -= per_mille;
        }
        Choice::Ack
    }
}

struct Settle {
    settling: Settling,
    message: MessageId,
    offset: u64,
    epoch: u64,
    choice: Choice,
}

pub(super) async fn run(
    driver: Driver,
    recorder: Arc<Recorder>,
    queue: QueueIndex,
    name: &str,
    spec: ConsumerSpec,
    stop: CancellationToken,
) -> Result<()> {
    let (mut consumer, waiting) = Consumer::new(recorder, queue, spec);
    while !stop.is_cancelled() {
        let attached = tokio::select! {
            attached = attach(&driver, name, &consumer.spec) => attached,
            () = stop.cancelled() => break,
        };
        match attached {
            Ok(inbox) => consumer.serve(inbox, &stop).await?,
            Err(failure) => {
                consumer
                    .recorder
                    .note(&format!("a consumer of {name} could not attach: {}", failure.why));
                tokio::time::sleep(AGAIN_AFTER).await;
            }
        }
    }
    drop(consumer);
    waiting.await?;
    Ok(())
}

/// Until it is stopped, or detached for good.
pub(super) async fn serve(
    inbox: Inbox,
    recorder: Arc<Recorder>,
    queue: QueueIndex,
    spec: ConsumerSpec,
    stop: CancellationToken,
) -> Result<()> {
    let (mut consumer, waiting) = Consumer::new(recorder, queue, spec);
    consumer.serve(inbox, &stop).await?;
    drop(consumer);
    waiting.await?;
    Ok(())
}

async fn attach(driver: &Driver, queue: &str, spec: &ConsumerSpec) -> Result<Inbox, Failure> {
    match spec.pulls_within {
        Some(time) => driver.puller(queue, spec.prefetch, time).await,
        None => driver.consumer(queue, spec.prefetch).await,
    }
}

struct Consumer {
    me: Recipient,
    random: StdRng,
    recorder: Arc<Recorder>,
    queue: QueueIndex,
    spec: ConsumerSpec,
    settles: mpsc::Sender<Settle>,
    /// What it has forgotten, and since when.
    forgotten: VecDeque<(Instant, MessageId, Parcel)>,
}

impl Consumer {
    /// And the task that hears what becomes of its settles.
    fn new(
        recorder: Arc<Recorder>,
        queue: QueueIndex,
        spec: ConsumerSpec,
    ) -> (Consumer, JoinHandle<()>) {
        let (settles, settled) = mpsc::channel(SETTLING_MAX);
        let waiting = tokio::spawn(take_settles(Arc::clone(&recorder), queue, settled));
        let me = recorder.consumer(queue, spec.prefetch);
        let random = StdRng::seed_from_u64(spec.seed);
        let forgotten = VecDeque::new();
        (Consumer { me, random, recorder, queue, spec, settles, forgotten }, waiting)
    }

    /// Until it leaves, is detached, or everything stops.
    async fn serve(&mut self, mut inbox: Inbox, stop: &CancellationToken) -> Result<()> {
        let stays = match self.spec.leaves_after {
            0 => u64::MAX,
            about => self.random.random_range(about / 2..=about * 2),
        };
        let mut taken = 0;
        while taken < stays {
            let parcel = tokio::select! {
                parcel = inbox.next() => parcel,
                () = stop.cancelled() => break,
            };
            let Some(parcel) = parcel else {
                self.recorder.note("a consumer was detached");
                tokio::time::sleep(AGAIN_AFTER).await;
                return Ok(());
            };
            taken += 1;
            self.deal_with(parcel).await?;
        }
        self.forgotten.clear();
        // What was prefetched and not looked at goes back to the queue.
        inbox.close().await;
        Ok(())
    }

    async fn deal_with(&mut self, parcel: Parcel) -> Result<()> {
        let (offset, epoch) = (parcel.offset(), parcel.epoch());
        let message = stamp::read_with_key(parcel.body(), parcel.routing_key());
        let marks = (parcel.redelivered(), parcel.returns());
        let told = message.clone();
        self.recorder.delivered(self.queue, self.me, told, offset, epoch, marks);
        let Ok(message) = message else {
            // The checker has it; out of the way with it.
            drop(parcel.reject());
            return Ok(());
        };
        match self.spec.choose(&mut self.random) {
            Choice::Forget => {
                self.recorder.note(&format!("{message} @{offset} is forgotten for a while"));
                self.forgotten.push_back((Instant::now(), message, parcel));
            }
            Choice::Ack if self.spec.replies => {
                // Others are not to wait until whoever asked has it.
                tokio::spawn(reply(parcel, message, self.settles.clone()));
            }
            choice => self.settles.send(Settle::of(parcel, message, choice)).await?,
        }
        self.remember_late().await
    }

    /// Acknowledges what it has had for too long: it may be somebody else's, and then that is refused.
    async fn remember_late(&mut self) -> Result<()> {
        let Some(within) = self.spec.pulls_within else { return Ok(()) };
        while self.forgotten.front().is_some_and(|(since, ..)| since.elapsed() > within * 2) {
            if let Some((_, message, parcel)) = self.forgotten.pop_front() {
                self.settles.send(Settle::of(parcel, message, Choice::Ack)).await?;
            }
        }
        Ok(())
    }
}

impl Settle {
    fn of(parcel: Parcel, message: MessageId, choice: Choice) -> Settle {
        let (offset, epoch) = (parcel.offset(), parcel.epoch());
        let settling = match choice {
            Choice::Ack => parcel.ack(),
            Choice::Reject => parcel.reject(),
            Choice::Return | Choice::Forget => parcel.return_(),
        };
        Settle { settling, message, offset, epoch, choice }
    }
}

/// Replies with what was asked, and acknowledges the request then, also when nobody waits for the reply any more.
async fn reply(parcel: Parcel, message: MessageId, settles: mpsc::Sender<Settle>) {
    let body = parcel.body().clone();
    if let Ok(Err(failure)) = tokio::time::timeout(REPLIES_WITHIN, parcel.reply(body)).await {
        tracing::debug!(why = failure.why, "a reply was not taken");
    }
    // When nobody hears of it any more, everything has stopped.
    settles.send(Settle::of(parcel, message, Choice::Ack)).await.ok();
}

async fn take_settles(
    recorder: Arc<Recorder>,
    queue: QueueIndex,
    mut settles: mpsc::Receiver<Settle>,
) {
    while let Some(Settle { mut settling, message, offset, epoch, choice }) = settles.recv().await {
        let answer = (&mut settling).await;
        // Perhaps not by the leader that delivered it.
        let epoch = settling.epoch().unwrap_or(epoch);
        let (outcome, why) = match answer {
            Ok(()) => (Outcome::Done, String::new()),
            Err(failure) => (failure.outcome, failure.why),
        };
        match choice {
            Choice::Ack => recorder.settled(queue, &[message], epoch, outcome, &why),
            Choice::Reject => recorder.rejected(message, (queue, offset), epoch, outcome, &why),
            Choice::Return | Choice::Forget => {
                recorder.note(&format!("return of {message} in e{epoch}: {outcome:?} {why}"))
            }
        }
    }
}
