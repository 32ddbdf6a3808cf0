//! Stages a salvaged log in the local journal: its state, its intact messages, and a stream's
//! placeholders.

use bellwether_log::{Batch, Enqueue, EpochHistory, Record};
use bellwether_protocol::client::PLACEHOLDER_EXCHANGE;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Epoch, Member, Offset, OffsetRange, QueueId};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_queue::Salvaged;
use bellwether_shard::shard::salvage::SalvageStep;
use bytes::Bytes;

use super::history::History;
use super::local::LocalReplica;
use super::merge::NeededBatches;
use super::source::Source;
use super::space;
use super::wire::invalid;

/// The bytes that go to the shard at once.
const STEP_BYTES: usize = 1024 * 1024;

const PLACEHOLDERS_PER_BATCH: u64 = 16 * 1024;

/// One attempt's use of the staging area. Dropping it discards what was not installed.
pub(super) struct Staging {
    local: LocalReplica,
    ticket: u64,
}

/// Collects the batches of the salvaged log in order.
struct Output<'a> {
    staging: &'a Staging,
    salvaged: &'a Salvaged,
    epochs: EpochHistory,
    batches: Vec<Batch>,
    bytes: usize,
    end: Offset,
}

impl Staging {
    pub async fn begin(
        local: LocalReplica,
        history: &History,
        salvaged: &Salvaged,
    ) -> Result<Staging, ErrorBody> {
        let staging = Staging { local, ticket: rand::random() };
        let (ticket, state) = (staging.ticket, salvaged.queue.checkpoint().into());
        staging.local.step(SalvageStep::Begin { ticket, epochs: history.epochs(), state }).await?;
        Ok(staging)
    }

    pub fn queue(&self) -> QueueId {
        self.local.queue
    }

    /// Reads the sources again, and stages what `salvaged` needs.
    pub async fn copy(
        &self,
        sources: &[Source],
        history: &History,
        salvaged: &Salvaged,
    ) -> Result<(), ErrorBody> {
        let (epochs, batches) = (history.epochs(), Vec::new());
        let mut output =
            Output { staging: self, salvaged, epochs, batches, bytes: 0, end: Offset(0) };
        let mut needed = NeededBatches::new(sources, history, &salvaged.messages);
        while let Some(batch) = needed.next().await? {
            output.add_messages(batch).await?;
        }
        let Salvaged { queue, .. } = salvaged;
        output.add_placeholders(queue.applied(), queue.time_ms()).await?;
        output.flush().await
    }

    /// Checks that the log is complete, and returns the member that will have it.
    pub async fn check(&self) -> Result<Member, ErrorBody> {
        Ok(self.local.step(SalvageStep::Check { ticket: self.ticket }).await?.member)
    }

    pub async fn install(self) -> Result<(), ErrorBody> {
        self.local.step(SalvageStep::Install { ticket: self.ticket }).await?;
        self.local.wait_for("the disk", |status| !status.is_damaged).await
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let (local, ticket) = (self.local.clone(), self.ticket);
        tokio::spawn(async move {
            if let Err(error) = local.ask(SalvageStep::Abort { ticket }).await {
                tracing::debug!(reason = %error.message, "a salvage's staged log was not dropped");
            }
        });
    }
}

impl Output<'_> {
    async fn add_messages(&mut self, batch: Batch) -> Result<(), ErrorBody> {
        let Record::Enqueue(enqueue) = batch.record().map_err(invalid)? else {
            return Err(invalid(format!("{batch:?} holds no messages")));
        };
        let time_ms = enqueue.time_ms;
        let batch = match batch.base() < self.salvaged.moved_from {
            true => batch,
            false => self.encode(batch.base().plus(self.salvaged.shift), enqueue),
        };
        self.add_placeholders(batch.base(), time_ms).await?;
        self.push(batch).await
    }

    /// Adds the placeholders below `below`. They get the time of what follows them, because the
    /// times of a stream never decrease.
    async fn add_placeholders(&mut self, below: Offset, time_ms: u64) -> Result<(), ErrorBody> {
        let Salvaged { placeholders, report, .. } = self.salvaged;
        while let Some(run) =
            placeholders.next_run(OffsetRange::new(self.end, below), PLACEHOLDERS_PER_BATCH)
        {
            let enqueue = placeholder(run.count(), time_ms, report.epoch.next());
            self.push(self.encode(run.first, enqueue)).await?;
        }
        Ok(())
    }

    fn encode(&self, base: Offset, enqueue: Enqueue) -> Batch {
        let last = self.epochs.starts().iter().rfind(|(_, start)| *start <= base);
        let epoch = last.map_or(Epoch(0), |(epoch, _)| *epoch);
        Batch::encode(self.staging.queue(), epoch, base, &Record::Enqueue(enqueue))
    }

    async fn push(&mut self, batch: Batch) -> Result<(), ErrorBody> {
        self.bytes += batch.bytes().len();
        self.end = batch.end();
        self.batches.push(batch);
        if self.bytes < STEP_BYTES { Ok(()) } else { self.flush().await }
    }

    async fn flush(&mut self) -> Result<(), ErrorBody> {
        let Staging { local, ticket } = self.staging;
        let batches = std::mem::take(&mut self.batches);
        self.bytes = 0;
        space::stage(local, *ticket, batches).await
    }
}

fn placeholder(count: u64, time_ms: u64, epoch: Epoch) -> Enqueue {
    Enqueue {
        producer: None,
        time_ms,
        exchange: ExchangeName::new(PLACEHOLDER_EXCHANGE).expect("the name is valid"),
        routing_key: RoutingKey::new(epoch.0.to_string()).expect("a number is a valid key"),
        messages: MessageBlock::from_messages((0..count).map(|_| (None, Bytes::new()))),
        attributes: Vec::new(),
        screening: None,
        steps: None,
    }
}
