//! Finding the newest snapshot. The log can hold gigabytes of messages before it, so the search
//! starts near the end, and goes further back each time that it finds none.

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::stream::{StreamFilter, StreamPosition};
use bellwether_topics::{Loader, Machine};

use super::contents;
use super::hub::Hub;
use super::reader::failure;
use super::source::Source;

/// The records that the first search covers, and the factor by which each next one covers more.
const FIRST_SPAN: u64 = 256;
const SPAN_FACTOR: u64 = 8;

/// Where a search ends.
#[derive(Clone, Copy)]
pub(super) enum Until {
    /// The hub's `Join`, which follows `end`.
    Join,
    End,
}

/// The machine of the newest snapshot, or an empty one. `end` is a recent end of the log.
pub(super) async fn newest_state(hub: &Hub, end: u64, until: Until) -> Result<Machine, ErrorBody> {
    let mut span = FIRST_SPAN;
    let loader = loop {
        if span >= end {
            break search(hub, StreamPosition::First, end, until).await?;
        }
        let loader = search(hub, StreamPosition::Offset(end - span), end, until).await?;
        // A deposed steward may have written an old snapshot after a newer one.
        if let Some(offset) = loader.snapshot_offset()
            && !contents::is_trimmed(hub, offset).await?
        {
            break loader;
        }
        span = span.saturating_mul(SPAN_FACTOR);
    };
    tokio::task::spawn_blocking(|| loader.finish()).await.map_err(failure)?.map_err(failure)
}

async fn search(
    hub: &Hub,
    start: StreamPosition,
    end: u64,
    until: Until,
) -> Result<Loader, ErrorBody> {
    let (filter, mut is_done) = match until {
        Until::Join => (Loader::filter(), false),
        Until::End => (StreamFilter::default(), end == 0),
    };
    let mut source = Source::open(hub, start, filter).await?;
    let mut loader = Loader::new(hub.node);
    while !is_done {
        let record = source.receive(hub).await?;
        let is_own_join = loader.read(&record).map_err(failure)?;
        is_done = match until {
            Until::Join => is_own_join,
            Until::End => record.offset + 1 >= end,
        };
    }
    Ok(loader)
}
