//! Partitioned streams: declaring them, publishing by key, and reading all partitions at once.

use std::ops::Deref;
use std::sync::Arc;

use bellwether_protocol::client::{PartitionsRequest, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::ExchangeName;
use bellwether_protocol::partitions::{Partition, PartitionedStream, next_rank};
use futures::FutureExt as _;
use futures::future::{join_all, select_all};

use super::StreamOptions;
use super::reader::{ReadError, Reader, ReaderBuilder, StreamMessage};
use crate::client::{Client, expect_done};
use crate::cluster::{Cluster, Target};
use crate::error::{
    CallError, ConsumeError, DeclareError, DeleteError, ProducerError, PublishError, QueryError,
    unexpected,
};
use crate::message::Message;
use crate::producer::{Producer, ProducerBuilder, Receipt};
use crate::runtime::Yielder;

/// After this many messages of one partition, the others get their turn.
const STREAK_MAX: u32 = 64;

/// # Partitioned streams
impl Client {
    /// Creates the streams `NAME-0` to `NAME-(partitions - 1)` and their exchange. `options` apply
    /// to each partition. Succeeds if they exist with the same retention.
    ///
    /// # Errors
    /// Returns [`DeclareError`]. After an unknown outcome, declaring again completes the stream.
    pub async fn declare_partitioned_stream(
        &self,
        name: impl AsRef<str>,
        partitions: u16,
        options: StreamOptions,
    ) -> Result<(), DeclareError> {
        let name = ExchangeName::new(name)?;
        let partitions = (0..partitions).map(|index| Partition::numbered(&name, index));
        let partitions = partitions.collect::<Result<_, _>>()?;
        let (options, declaration) = options.into_declaration();
        let options = Box::new(options);
        let request = PartitionsRequest::Declare { name, partitions, options, declaration };
        Ok(expect_done(&self.call(Request::Partitions(Box::new(request))).await?)?)
    }

    /// Deletes a partitioned stream with all its messages.
    ///
    /// # Errors
    /// Returns [`DeleteError`].
    pub async fn delete_partitioned_stream(
        &self,
        name: impl AsRef<str>,
    ) -> Result<(), DeleteError> {
        let request = PartitionsRequest::Delete(ExchangeName::new(name)?);
        Ok(expect_done(&self.call_once(Request::Partitions(Box::new(request))).await?)?)
    }

    /// The partitioned stream of this name, if there is one.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn partitioned_stream(
        &self,
        name: impl AsRef<str>,
    ) -> Result<Option<PartitionedStream>, QueryError> {
        Ok(list(&self.cluster, PartitionsRequest::Find(ExchangeName::new(name)?)).await?.pop())
    }

    /// The virtual host's partitioned streams, by name.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn partitioned_streams(&self) -> Result<Vec<PartitionedStream>, QueryError> {
        let mut all: Vec<PartitionedStream> = Vec::new();
        loop {
            let after = all.last().map(|stream| stream.name.clone());
            let page = list(&self.cluster, PartitionsRequest::ListAfter(after)).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }
}

impl ProducerBuilder {
    /// Starts a producer that publishes to a partitioned stream by key.
    ///
    /// # Errors
    /// Returns [`ProducerError`], also if the stream or one of its partitions does not exist.
    pub async fn start_partitioned(
        self,
        name: impl AsRef<str>,
    ) -> Result<PartitionedProducer, ProducerError> {
        let stream = complete_stream(&self.cluster, ExchangeName::new(name)?).await?;
        Ok(PartitionedProducer { producer: self.start().await?, stream })
    }
}

impl ReaderBuilder {
    /// Starts a reader of all partitions. With a [cursor](ReaderBuilder::cursor), it shares them with
    /// the other readers of that cursor. The position and the prefetch apply to each partition.
    ///
    /// # Errors
    /// Returns [`ConsumeError`], also if the stream or one of its partitions does not exist.
    pub async fn start_partitioned(self) -> Result<PartitionedReader, ConsumeError> {
        let stream = complete_stream(&self.cluster, ExchangeName::new(&self.stream)?).await?;
        let rank = next_rank();
        let mut readers = Vec::new();
        for partition in &stream.partitions {
            let mut builder = self.clone();
            builder.stream = partition.stream.to_string();
            readers.push(builder.start_among(stream.partitions.len(), rank).await?);
        }
        Ok(PartitionedReader { readers, current: 0, streak: 0, yielder: Yielder::default() })
    }
}

/// Publishes each key's messages to one partition, so that they stay in order.
#[derive(Debug)]
pub struct PartitionedProducer {
    producer: Producer,
    stream: PartitionedStream,
}

impl PartitionedProducer {
    /// Like [`Producer::send`], to the partition that RabbitMQ's Java client chooses for `key`. The
    /// key itself is not stored.
    ///
    /// # Errors
    /// As for [`Producer::send`].
    pub async fn send(
        &self,
        key: impl AsRef<[u8]>,
        message: impl Into<Message>,
    ) -> Result<Receipt, PublishError> {
        let stream = self.stream.partition_for(key).stream.as_str();
        let addressed = message.into().to_exchange("").and_then(|it| it.with_key(stream));
        self.producer.send(addressed.expect("a stream's name is a valid routing key")).await
    }

    /// The producer below, for instance to [flush](Producer::flush) it.
    #[must_use]
    pub fn producer(&self) -> &Producer {
        &self.producer
    }
}

/// A [`StreamMessage`] with its partition. Its offset counts within that partition.
#[derive(Clone, Debug)]
pub struct PartitionMessage {
    partition: usize,
    message: StreamMessage,
}

impl PartitionMessage {
    /// The partition's index.
    #[must_use]
    pub fn partition(&self) -> usize {
        self.partition
    }
}

impl Deref for PartitionMessage {
    type Target = StreamMessage;

    fn deref(&self) -> &StreamMessage {
        &self.message
    }
}

/// Reads each partition in order, and the partitions in turns.
///
/// In a group, a partition passes to another member once the messages that [`Self::next`] has
/// returned from it are acknowledged. Do not wait for further messages before you acknowledge.
#[derive(Debug)]
pub struct PartitionedReader {
    readers: Vec<Reader>,
    /// The partition of the last result, and how many in a row it has had.
    current: usize,
    streak: u32,
    yielder: Yielder,
}

/// Treats an ordinary stream as one partition.
impl From<Reader> for PartitionedReader {
    fn from(reader: Reader) -> PartitionedReader {
        PartitionedReader {
            readers: vec![reader],
            current: 0,
            streak: 0,
            yielder: Yielder::default(),
        }
    }
}

impl PartitionedReader {
    /// The reader of each partition.
    #[must_use]
    pub fn partitions(&self) -> &[Reader] {
        &self.readers
    }

    /// The partition that the last result of [`Self::next`] is about.
    #[must_use]
    pub fn last_partition(&self) -> usize {
        self.current
    }

    /// Waits for the next message of any partition. Cancel safe: dropping the future loses none.
    ///
    /// # Errors
    /// As for [`Reader::next`].
    pub async fn next(&mut self) -> Result<PartitionMessage, ReadError> {
        self.yielder.between_messages().await;
        let buffered = match self.streak < STREAK_MAX {
            true => self.readers[self.current].read().now_or_never(),
            false => None,
        };
        let read = match buffered {
            Some(read) => read,
            None => self.next_of_any().await,
        };
        self.streak += 1;
        read.map(|message| PartitionMessage { partition: self.current, message })
    }

    /// Acknowledges a message of this reader, like [`Reader::ack`].
    pub fn ack(&self, message: &PartitionMessage) {
        self.readers[message.partition].ack(message);
    }

    /// Waits until the acknowledgements so far are committed. Cancel safe.
    ///
    /// # Errors
    /// As for [`Reader::flush`].
    pub async fn flush(&self) -> Result<(), ConsumeError> {
        let flushes = Vec::from_iter(self.readers.iter().map(Reader::flush));
        join_all(flushes).await.into_iter().collect()
    }

    /// Flushes, and leaves the group. Cancel safe, like [`Reader::close`].
    ///
    /// # Errors
    /// As for [`Reader::flush`].
    pub async fn close(self) -> Result<(), ConsumeError> {
        self.flush().await
    }

    /// Prefers the partitions after the current one.
    async fn next_of_any(&mut self) -> Result<StreamMessage, ReadError> {
        let count = self.readers.len();
        let first = (self.current + 1) % count;
        let mut reads = Vec::from_iter(self.readers.iter_mut().map(|reader| reader.read().boxed()));
        reads.rotate_left(first);
        let (read, index, _) = select_all(reads).await;
        self.current = (first + index) % count;
        self.streak = 0;
        read
    }
}

async fn complete_stream(
    cluster: &Arc<Cluster>,
    name: ExchangeName,
) -> Result<PartitionedStream, CallError> {
    let Some(stream) = list(cluster, PartitionsRequest::Find(name.clone())).await?.pop() else {
        let text = format!("there is no partitioned stream {name}");
        return Err(CallError::Refused(ErrorBody::not_done(ErrorCode::NoSuchQueue, text)));
    };
    stream.check_complete().map_err(CallError::Refused)?;
    Ok(stream)
}

async fn list(
    cluster: &Arc<Cluster>,
    request: PartitionsRequest,
) -> Result<Vec<PartitionedStream>, CallError> {
    let answer = cluster.call(Request::Partitions(Box::new(request)), Target::Anywhere).await?;
    match answer.response {
        Response::PartitionedStreams(streams) => Ok(streams),
        other => Err(unexpected(&other)),
    }
}
