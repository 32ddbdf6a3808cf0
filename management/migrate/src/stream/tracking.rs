//! Carries over what the source stores for named consumers and publishers.
//!
//! The values are read before the copy and written after it, so they cover only copied messages.
//! They never move a consumer or a publisher that has begun to use the target.

use std::collections::BTreeMap;
use std::fmt;

use bellwether_client::backup::QueueBackup;
use bellwether_client::{Client, QueryError, StreamPosition};
use bellwether_log::KeyRecord;
use bellwether_protocol::client::RESTORE_HOLDER;
use bellwether_protocol::publishing_ids::PublisherName;
use bellwether_stream::{Answer, Code, Request};

use super::connection::{StreamConnection, check};
use super::position::{Copies, MORE_ROOM};
use super::{StreamOptions, StreamPlan};
use crate::plan::QueuePlan;
use crate::source::Source;
use crate::target::Problem;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrackedKind {
    StoredOffset,
    /// An offset that a reader keeps outside the broker. It is only translated.
    SavedOffset,
    PublishingId,
}

impl fmt::Display for TrackedKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TrackedKind::StoredOffset => "stored offset",
            TrackedKind::SavedOffset => "saved offset",
            TrackedKind::PublishingId => "publishing id",
        })
    }
}

/// A value that the source stores for one stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracked {
    pub kind: TrackedKind,
    pub name: String,
    pub value: u64,
}

impl Tracked {
    pub(crate) fn saved_offset(value: u64) -> Tracked {
        Tracked { kind: TrackedKind::SavedOffset, name: "a reader".to_owned(), value }
    }
}

/// What became of a [`Tracked`] value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Carried {
    /// The target has this stored offset or publishing id.
    As(u64),
    /// From this offset, the consumer gets some messages that it has read at the source.
    Repeating {
        offset: u64,
        messages: u64,
    },
    /// The target's value stays, for this reason.
    Kept(String),
    Failed(String),
}

/// Reads the values of the named consumers and publishers into the plans.
pub(crate) async fn read_tracking(
    source: &Source,
    (port, options): (u16, &StreamOptions),
    queues: &mut [QueuePlan],
) -> Result<(), Problem> {
    let mut connection = StreamConnection::open(source, &source.url().host, port).await?;
    let consumers = options.consumers.iter().map(|name| (TrackedKind::StoredOffset, name));
    let publishers = options.publishers.iter().map(|name| (TrackedKind::PublishingId, name));
    for (kind, name) in consumers.chain(publishers) {
        for queue in queues.iter_mut() {
            let Some(plan) = &mut queue.stream else { continue };
            if let Some(value) = read(&mut connection, kind, name, queue.source.as_str()).await? {
                plan.tracked.push(Tracked { kind, name: name.clone(), value });
            }
        }
    }
    Ok(())
}

async fn read(
    connection: &mut StreamConnection,
    kind: TrackedKind,
    name: &str,
    stream: &str,
) -> Result<Option<u64>, Problem> {
    let what = format!("the query for {name} in stream {stream}");
    let (name, stream) = (name.to_owned(), stream.to_owned());
    let request = match kind {
        TrackedKind::StoredOffset => Request::QueryOffset { name, stream },
        TrackedKind::SavedOffset => return Ok(None),
        TrackedKind::PublishingId => Request::QuerySequence { name, stream },
    };
    match connection.call(request).await? {
        (Code::NO_OFFSET, _) => Ok(None),
        // The protocol answers 0 for an unknown publisher.
        (Code::OK, Answer::Number(0)) if kind == TrackedKind::PublishingId => Ok(None),
        (Code::OK, Answer::Number(value)) => Ok(Some(value)),
        (code, _) => check(code, &what).map(|()| None),
    }
}

/// Writes one value into a stream that has been copied to its end.
pub(crate) async fn carry_over(
    client: &Client,
    (queue, plan): (&QueuePlan, &StreamPlan),
    Tracked { kind, name, value }: &Tracked,
) -> Carried {
    let carried = async {
        let report = client.describe_stream(&queue.target).await?;
        let copies =
            Copies { client, stream: &queue.target, lineage: plan.lineage, report: &report };
        match kind {
            TrackedKind::StoredOffset => carry_offset(&copies, name, *value).await,
            TrackedKind::SavedOffset => translate(&copies, *value).await,
            TrackedKind::PublishingId => carry_id(&copies, name, *value).await,
        }
    };
    carried.await.unwrap_or_else(|problem| Carried::Failed(problem.to_string()))
}

async fn carry_offset(copies: &Copies<'_>, name: &str, stored: u64) -> Result<Carried, Problem> {
    // Clients with signed offsets store -1 before their first message.
    let next = match stored {
        u64::MAX => copies.report.first,
        _ => copies.first_unread(stored).await?,
    };
    let cursor = copies.report.cursors.iter().find(|cursor| cursor.name.as_str() == name);
    match cursor {
        // A cursor at the first offset may be behind retention.
        Some(cursor) if cursor.offset == next && next > copies.report.first => {}
        Some(cursor) if cursor.offset > next || cursor.readers > 0 => {
            return Ok(Carried::Kept(format!(
                "its consumer has moved, and continues at offset {}",
                cursor.offset
            )));
        }
        _ if copies.has_removed_unread(stored).await? => {
            return Ok(removed_unread());
        }
        _ => {
            let reset =
                copies.client.reset_cursor(copies.stream, name, StreamPosition::Offset(next));
            reset.await.map_err(|error| Problem::Fatal(error.to_string()))?;
        }
    }
    continuing_at(copies, next, stored).await
}

async fn translate(copies: &Copies<'_>, saved: u64) -> Result<Carried, Problem> {
    if copies.has_removed_unread(saved).await? {
        return Ok(removed_unread());
    }
    continuing_at(copies, copies.first_unread(saved).await?, saved).await
}

fn removed_unread() -> Carried {
    Carried::Failed(format!(
        "retention has removed messages that its consumer has not read. {MORE_ROOM}"
    ))
}

/// The outcome for a consumer that continues at `next`, and has read the source up to `read`.
async fn continuing_at(copies: &Copies<'_>, next: u64, read: u64) -> Result<Carried, Problem> {
    let messages = copies.count_read(next, read).await?;
    Ok(match next.checked_sub(1) {
        Some(offset) if messages == 0 => Carried::As(offset),
        Some(offset) => Carried::Repeating { offset, messages },
        // A consumer that finds no stored offset may start at the end, and skip its backlog.
        None => Carried::Failed(format!(
            "its consumer must read from the first message, which no stored offset can express; \
             make it start at `first` when it finds none. Messages that it will repeat: {messages}"
        )),
    })
}

/// A publisher that has moved may have begun its ids afresh. A higher last id would then make the
/// stream drop its messages.
async fn carry_id(copies: &Copies<'_>, name: &str, id: u64) -> Result<Carried, Problem> {
    let target = copies.client.describe(copies.stream).await?.queue;
    let mut backup = QueueBackup::new(copies.client, &target);
    let (known, publisher) = (known_ids(&mut backup).await?, PublisherName::of(name));
    let current = known.get(&publisher).copied();
    if current == Some(id) {
        return Ok(Carried::As(id));
    }
    let has_moved = known.contains_key(&publisher.of_fence())
        || current.is_some() && copies.has_other_messages().await?;
    if has_moved || current > Some(id) {
        let last = current.unwrap_or(0);
        return Ok(Carried::Kept(format!("its publisher has moved, and has the last id {last}")));
    }
    backup.pause(RESTORE_HOLDER).await?;
    let imported =
        backup.import_keys(KeyRecord::RestoredIds(vec![(publisher, id)]).to_bytes()).await;
    let resumed = backup.resume(RESTORE_HOLDER).await;
    imported.and(resumed)?;
    Ok(Carried::As(id))
}

async fn known_ids(backup: &mut QueueBackup) -> Result<BTreeMap<PublisherName, u64>, QueryError> {
    let mut known = BTreeMap::new();
    for page in backup.export_keys().await? {
        // The other pages hold the keys of deduplication.
        if let Ok(KeyRecord::RestoredIds(ids)) = KeyRecord::from_bytes(page) {
            known.extend(ids);
        }
    }
    Ok(known)
}
