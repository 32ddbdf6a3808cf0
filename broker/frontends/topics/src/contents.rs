//! Reading the contents of waiting and retained messages from the log's leader.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::client::Browsed;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_topics::{Command, Content, Place, Published, Record};
use futures::{StreamExt, stream};

use super::hub::Hub;
use super::unavailable;

/// The most bytes of messages that a caller reads at once. The last message may exceed it.
pub(super) const PAGE_BYTES: u64 = 1024 * 1024;

/// One request also reads the records between two messages, if they probably have fewer bytes.
const GAP_BYTES_MAX: u64 = 16 * 1024;

const REQUESTS_MAX: usize = 8;

/// Each message with its content, or with `None` if the log lacks that at the message's place.
pub(super) type Contents = Vec<(Published, Option<Content>)>;

/// The first messages that together have [`PAGE_BYTES`].
pub(super) fn page(messages: &mut impl Iterator<Item = Published>) -> Vec<Published> {
    let mut page = Vec::new();
    let mut bytes = 0;
    while bytes < PAGE_BYTES
        && let Some(message) = messages.next()
    {
        bytes += message.bytes();
        page.push(message);
    }
    page
}

/// Like [`read`], but follows the messages that were moved. `None` means lost or released.
pub(super) async fn read_current(
    hub: &Hub,
    messages: Vec<Published>,
) -> Result<Contents, ErrorBody> {
    let mut contents = read(hub, messages).await?;
    while contents.iter().any(|(message, content)| content.is_none() && message.place().is_some()) {
        // A move precedes the trim that it allows, so the state has it after this.
        hub.commands.ask(&Command::Tick).await?;
        let mut has_moved = false;
        let mut messages = Vec::new();
        for (before, _) in &contents {
            let now = hub.machine().message(before.id).unwrap_or_else(|| before.clone());
            has_moved |= now.place() != before.place();
            messages.push(now);
        }
        if !has_moved {
            break;
        }
        contents = read(hub, messages).await?;
    }
    Ok(contents)
}

pub(super) async fn read(hub: &Hub, messages: Vec<Published>) -> Result<Contents, ErrorBody> {
    let requests: Vec<_> = runs(&messages).into_iter().map(|run| read_run(hub, run)).collect();
    let mut answers = stream::iter(requests).buffer_unordered(REQUESTS_MAX);
    let mut found = BTreeMap::new();
    while let Some(answer) = answers.next().await {
        found.extend(answer?);
    }
    let mut contents = Vec::new();
    for published in messages {
        let content = match &published.message {
            Some(message) => Some(message.content.clone()),
            None => published.place().and_then(|place| found.get(&place).cloned()),
        };
        contents.push((published, content));
    }
    Ok(contents)
}

/// Groups the places that must be read into runs of nearby ones.
fn runs(messages: &[Published]) -> Vec<BTreeSet<Place>> {
    let unloaded = messages.iter().filter(|it| it.message.is_none());
    let mut places: Vec<_> = unloaded.filter_map(|it| Some((it.place()?, it.bytes()))).collect();
    places.sort_unstable();
    let runs = places.chunk_by(|(one, bytes), (next, _)| {
        (next.offset - one.offset).saturating_sub(1).saturating_mul(*bytes) <= GAP_BYTES_MAX
    });
    runs.map(|run| run.iter().map(|(place, _)| *place).collect()).collect()
}

async fn read_run(
    hub: &Hub,
    mut places: BTreeSet<Place>,
) -> Result<Vec<(Place, Content)>, ErrorBody> {
    let mut found = Vec::new();
    while let (Some(&first), Some(&last)) = (places.first(), places.last()) {
        let records = records(hub, first.offset, last.offset + 1).await?;
        if records.is_empty() {
            break;
        }
        for record in records {
            take_contents(record, &mut places, &mut found)?;
        }
    }
    Ok(found)
}

/// Removes the places up to a record, and adds the contents of those that are in it.
fn take_contents(
    record: Record,
    places: &mut BTreeSet<Place>,
    found: &mut Vec<(Place, Content)>,
) -> Result<(), ErrorBody> {
    let offset = record.offset;
    if places.first().is_none_or(|next| next.offset > offset) {
        return Ok(());
    }
    let contents = record.contents();
    let mut contents =
        contents.map_err(|error| ErrorBody::not_done(ErrorCode::Stale, error.to_string()))?;
    while let Some(&place) = places.first().filter(|next| next.offset <= offset) {
        places.pop_first();
        if place.offset == offset
            && let Some(content) = contents.get_mut(place.index()).and_then(Option::take)
        {
            // A slice would keep the whole response in memory.
            found.push((place, content.detached()));
        }
    }
    Ok(())
}

/// Whether the log has been trimmed beyond this offset.
pub(super) async fn is_trimmed(hub: &Hub, offset: u64) -> Result<bool, ErrorBody> {
    Ok(records(hub, offset, offset + 1).await?.is_empty())
}

/// The first records in a range that are not trimmed.
async fn records(hub: &Hub, first: u64, end: u64) -> Result<Vec<Record>, ErrorBody> {
    let range = OffsetRange::new(Offset(first), Offset(end));
    loop {
        let browsed = hub.service.relay.browse(&hub.host, hub.queue, range).await?;
        let is_current = is_current(hub, &browsed) && browsed.high_watermark >= range.end;
        // After an unclean election, these offsets may name other clients' messages (G20).
        if hub.is_outdated() || hub.commands.is_closed() {
            return Err(unavailable());
        }
        if is_current {
            return Ok(browsed.runs.into_iter().flat_map(Record::of).collect());
        }
        tokio::time::sleep(super::RETRY_INTERVAL).await;
    }
}

/// Whether the catalog and the hub's reader know the election of the leader that has answered.
fn is_current(hub: &Hub, browsed: &Browsed) -> bool {
    matches!(hub.service.catalog.leader(hub.queue), Leadership::Led(term) if term.epoch >= browsed.epoch)
        && !hub.awaits_attach_in(browsed.epoch)
}
