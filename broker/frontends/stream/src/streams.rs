//! Finding, creating, deleting and querying streams and super streams. These requests need nothing
//! of the session.

use bellwether_amqp::{Field, Method, Table};
use bellwether_frontends_common::errors::{not_found, queue_name};
use bellwether_frontends_common::topology::Client;
use bellwether_options::{ARGUMENT_PREFIX, Kind, QueueType, Spec};
use bellwether_protocol::client::Request;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{CursorName, ExchangeName, QueueName, RoutingKey};
use bellwether_protocol::partitions::Partition;
use bellwether_protocol::publishing_ids::PublisherName;
use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE, interval_ms};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::names::QueueKind;
use bellwether_stream::{Answer, Code, Properties};

use crate::failure::Failure;

/// The most characters of a client's text in the statistics.
const SHOWN_CHARS_MAX: usize = 256;

/// A stream that existed when it was looked up. Other queues do not exist for this protocol.
#[derive(Clone)]
pub struct Stream {
    pub id: QueueId,
    pub name: QueueName,
}

impl Stream {
    pub fn cached(client: &Client, name: &str) -> Option<Stream> {
        let name = queue_name(name).ok()?;
        let id = client.service.catalog.queue_named(&client.host, &name)?;
        (QueueKind::of(id).is_stream() && !is_topic_log_id(id)).then_some(Stream { id, name })
    }

    /// The caller checks the permission first.
    pub async fn find(client: &Client, name: &str) -> Result<Stream, Failure> {
        if let Some(stream) = Stream::cached(client, name) {
            return Ok(stream);
        }
        client.catch_up().await;
        Stream::cached(client, name).ok_or_else(|| match client.service.catalog.is_up_to_date() {
            true => not_found("stream", name, &client.host).into(),
            false => {
                Failure::refused(Code::STREAM_UNAVAILABLE, "this broker's metadata is out of date")
            }
        })
    }

    pub async fn readable(client: &Client, name: &str) -> Result<Stream, Failure> {
        client.admission.consume_queue(&queue_name(name)?)?;
        Stream::find(client, name).await
    }

    pub fn key(&self) -> (QueueId, &QueueName) {
        (self.id, &self.name)
    }
}

pub fn shortened(text: &str) -> String {
    text.chars().take(SHOWN_CHARS_MAX).collect()
}

pub async fn create(client: Client, name: String, given: Properties) -> Result<Answer, Failure> {
    let id = || Stream::cached(&client, &name).map(|stream| stream.id);
    let before = id();
    let declare = Method::QueueDeclare {
        queue: name.clone(),
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        nowait: false,
        arguments: arguments(given)?,
    };
    client.execute(declare).await?;
    if before.is_some() && before == id() { Err(exists()) } else { Ok(Answer::Empty) }
}

pub async fn delete(client: Client, name: String) -> Result<Answer, Failure> {
    let queue = queue_name(&name)?;
    let request = Request::DeleteQueue { queue, if_unused: false, if_empty: false };
    drop(client.admission.request(request)?);
    Stream::find(&client, &name).await?;
    let delete =
        Method::QueueDelete { queue: name, if_unused: false, if_empty: false, nowait: false };
    client.execute(delete).await?;
    Ok(Answer::Empty)
}

/// Chunks are not stored, so the ids of the last chunks are the offset of the newest message.
pub async fn statistics(client: Client, name: String) -> Result<Answer, Failure> {
    let stream = Stream::readable(&client, &name).await?;
    let report = client.describe_stream(stream.key(), None).await?;
    let last = report.end.cast_signed() - 1;
    let first = if report.first < report.end { report.first.cast_signed() } else { -1 };
    let statistics = [
        ("first_chunk_id", first),
        ("last_chunk_id", last),
        ("committed_chunk_id", last),
        ("committed_offset", last),
    ];
    Ok(Answer::Statistics(statistics.map(|(name, value)| (name.to_owned(), value)).into()))
}

pub async fn last_id(client: Client, name: String, stream: String) -> Result<Answer, Failure> {
    client.admission.last_publishing_id(&valid_name(&stream)?)?;
    let stream = Stream::find(&client, &stream).await?;
    if name.is_empty() {
        return Ok(Answer::Number(0));
    }
    let (relay, name) = (&client.service.relay, PublisherName::of(&name));
    let last = match client.admission.may_fence(&stream.name)? {
        true => relay.fence_and_last_id(&client.host, stream.id, name).await?,
        false => relay.last_publishing_id(&client.host, stream.id, name).await?,
    };
    Ok(Answer::Number(last.unwrap_or(0)))
}

pub async fn offset(client: Client, name: String, stream: String) -> Result<Answer, Failure> {
    client.admission.consume_queue(&valid_name(&stream)?)?;
    let stream = Stream::find(&client, &stream).await?;
    let stored = match CursorName::new(name) {
        Ok(name) => client.query_offset(stream.key(), &name).await?,
        Err(_nothing_is_stored_under_it) => None,
    };
    stored.map(Answer::Number).ok_or_else(|| Failure::refused(Code::NO_OFFSET, "none is stored"))
}

/// Whether a query's refusal with this code would be the same from a healthy cluster.
pub fn is_certain(code: Code) -> bool {
    [Code::NO_OFFSET, Code::NO_STREAM, Code::ACCESS_REFUSED].contains(&code)
}

pub async fn create_super(
    client: Client,
    name: String,
    (streams, keys): (Vec<String>, Vec<String>),
    given: Properties,
) -> Result<Answer, Failure> {
    if streams.len() != keys.len() {
        let text = "a super stream needs one binding key for each partition";
        return Err(Failure::refused(Code::PRECONDITION_FAILED, text));
    }
    let mut partitions = Vec::new();
    for (stream, key) in streams.iter().zip(keys) {
        partitions.push(Partition::new(queue_name(stream)?, RoutingKey::new(key)?));
    }
    let name = ExchangeName::new(name)?;
    let existed = client.service.catalog.has_exchange(&client.host, &name);
    match client.declare_partitioned(&name, partitions, &arguments(given)?).await {
        Ok(true) => Ok(Answer::Empty),
        Ok(false) => Err(exists()),
        Err(error) if existed && error.code == ErrorCode::OptionsDiffer => Err(exists()),
        Err(error) => Err(error.into()),
    }
}

pub async fn delete_super(client: Client, name: String) -> Result<Answer, Failure> {
    client.delete_partitioned(&ExchangeName::new(name)?).await?;
    Ok(Answer::Empty)
}

pub async fn partitions(client: Client, name: String) -> Result<Answer, Failure> {
    let partitions = client.partitions(&ExchangeName::new(name)?).await?;
    Ok(Answer::Names(partitions.iter().map(|one| one.stream.as_str().to_owned()).collect()))
}

pub async fn route(client: Client, name: String, key: String) -> Result<Answer, Failure> {
    let streams = client.routed_streams(&ExchangeName::new(name)?, RoutingKey::new(key)?).await?;
    Ok(Answer::Names(streams.iter().map(|stream| stream.as_str().to_owned()).collect()))
}

/// No stream has an invalid name.
fn valid_name(stream: &str) -> Result<QueueName, Failure> {
    queue_name(stream).map_err(|error| Failure::refused(Code::NO_STREAM, error.text))
}

fn exists() -> Failure {
    Failure::refused(Code::STREAM_EXISTS, "the stream exists already")
}

/// The queue arguments for a stream's options, which arrive as text and without their prefix. As in
/// RabbitMQ, other keys are ignored.
fn arguments(given: Properties) -> Result<Table, Failure> {
    let mut table = Table::default();
    for (key, text) in given {
        let name = format!("{ARGUMENT_PREFIX}{key}");
        let spec = Spec::of_argument(&name).filter(|it| it.is_argument_of(QueueType::Stream));
        let Some(spec) = spec else { continue };
        if spec.kind == Kind::Interval && interval_ms(&text).is_none() {
            let text = format!("{key} is {text:.40}; use a number and a unit, such as 7D");
            return Err(Failure::refused(Code::PRECONDITION_FAILED, text));
        }
        let typed = text.parse().map(Field::I64).or_else(|_| text.parse().map(Field::Bool));
        table.set(&name, typed.unwrap_or_else(|_| Field::text(&text)));
    }
    table.set(QUEUE_TYPE_ARGUMENT, Field::text(STREAM_TYPE));
    Ok(table)
}
