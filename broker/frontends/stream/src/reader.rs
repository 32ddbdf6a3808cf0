//! A subscription's reader: turns the runs that the relay delivers into chunks. The relay keeps it
//! attached across failovers.

use std::ops::Range;
use std::sync::Arc;

use bellwether_amqp10::message::Delivery;
use bellwether_cluster::relay::{self, SubscribeOptions, Taken};
use bellwether_frontends_common::Connection;
use bellwether_frontends_common::consuming::Uses;
use bellwether_frontends_common::topology::Client;
use bellwether_protocol::client::{DeliveredRun, Settlement};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::ConsumerHandle;
use bellwether_protocol::stream::ReadTerms;
use bellwether_stream::{ChunkHeader, ChunkWriter};
use bellwether_telemetry::memory::{MemoryCharge, Pool};

use crate::chunk::fill;
use crate::failure::Failure;
use crate::streams::Stream;

/// The most messages in a chunk. Clients buffer one chunk for each credit.
const CHUNK_MESSAGES_MAX: u32 = 8_192;
/// The limit of a reader's first chunk. It doubles with each chunk, so that a consumer that gives
/// single credits to look at a few messages does not get thousands.
const FIRST_CHUNK_MESSAGES_MAX: u32 = 128;

/// Only the relay's byte window limits what is read ahead.
const OPTIONS: SubscribeOptions = SubscribeOptions {
    prefetch: u32::MAX,
    priority: 0,
    exclusive: false,
    pulls: false,
    uses_credit: false,
    link: None,
};

/// Makes the session look at its subscriptions.
pub type Waker = Arc<dyn Fn() + Send + Sync>;

pub struct Reader {
    relayed: relay::Subscription,
    messages_max: u32,
    /// The end of a run that did not fit in the last chunk.
    rest: Option<(DeliveredRun, MemoryCharge)>,
}

impl Reader {
    pub async fn attach(
        client: Client,
        stream: Stream,
        terms: ReadTerms,
        waker: Waker,
    ) -> Result<Reader, Failure> {
        let uses = Uses { stream: Ok(Box::new(terms)), queue: Ok(()), holds_messages: false };
        let relayed = client.attach(stream.key(), (OPTIONS, uses), waker).await?;
        Ok(Reader { relayed, messages_max: FIRST_CHUNK_MESSAGES_MAX, rest: None })
    }

    /// Writes the next chunk, and returns its offsets if there was one.
    pub fn deliver(
        &mut self,
        subscription: u8,
        committed: Option<u64>,
        frame_max: usize,
        connection: &mut Connection,
    ) -> Option<Range<u64>> {
        let mut run = self.next_run()?;
        let last = run.first.0 + u64::from(run.messages.count()) - 1;
        let header = ChunkHeader {
            subscription,
            committed: committed.map(|known| known.max(last)),
            time_ms: run.time_ms,
            first_offset: run.first.0,
        };
        let written =
            write_chunk(&run, ChunkWriter::new(&mut connection.output, header, frame_max));
        connection.meters.delivered.add(connection.now, written.into());
        if written < run.messages.count() {
            drop(run.messages.split_to(written));
            run.first = run.first.plus(written.into());
            let metrics = &connection.client.service.metrics;
            let charge = MemoryCharge::new(metrics, Pool::Outboxes, run.messages.len() as u64);
            self.rest = Some((run, charge));
        }
        Some(header.first_offset..header.first_offset + u64::from(written))
    }

    pub fn ended(&self) -> Option<ErrorBody> {
        self.relayed.ended()
    }

    pub fn handle(&self) -> Option<ConsumerHandle> {
        self.relayed.handle()
    }

    fn next_run(&mut self) -> Option<DeliveredRun> {
        if let Some((run, _charge)) = self.rest.take() {
            return Some(run);
        }
        let Taken { first_id, run } = self.relayed.take(self.messages_max)?;
        self.messages_max = CHUNK_MESSAGES_MAX.min(2 * self.messages_max);
        // The reader has no cursor, so this only makes the relay forget the messages.
        let ids = first_id..first_id + u64::from(run.messages.count());
        self.relayed.settle(Settlement::Ack, &[ids]);
        Some(run)
    }
}

/// Returns how many messages of `run` have fitted.
fn write_chunk(run: &DeliveredRun, mut chunk: ChunkWriter<'_>) -> u32 {
    let delivery = Delivery {
        exchange: run.exchange.as_str(),
        routing_key: run.routing_key.as_str(),
        ..Delivery::default()
    };
    fill(&mut chunk, &run.messages, &delivery);
    chunk.finish().into()
}
