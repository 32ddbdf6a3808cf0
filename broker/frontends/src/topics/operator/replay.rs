//! Computes the state from the log without writing to it. A hub must write in order to start and to
//! catch up, but a backup has to work while the log stores nothing.

use std::sync::Arc;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use bellwether_protocol::stream::{StreamFilter, StreamPosition};
use bellwether_topics::{Loader, Record};
use bytes::Bytes;
use tokio::task::{coop, spawn_blocking};

use crate::common::Service;
use crate::topics::hub::Hub;
use crate::topics::source::Source;
use crate::topics::unavailable;

/// The encoded state, with every record that was committed before the call.
pub(super) async fn export(service: &Arc<Service>, host: &VirtualHost) -> Result<Bytes, ErrorBody> {
    let queue = service.catalog.topic_log(host).ok_or_else(unavailable)?;
    // This hub never runs. It only names the log for the sources, and notices unclean elections.
    let hub = Hub::new(Arc::clone(service), host.clone(), queue);
    let mut source = Source::open(&hub, StreamPosition::First, StreamFilter::default()).await?;
    // The end is read after the source is opened, so that the range includes the snapshot that has
    // replaced the trimmed records.
    let end = service.relay.counts(host, queue, false).await?.stream_end;
    let mut loader = Loader::new(hub.node);
    let mut next_offset = 0;
    while next_offset < end {
        let record = next(&hub, &mut source).await?;
        loader.read(&record).map_err(failure)?;
        next_offset = record.offset + 1;
    }
    let decoded = spawn_blocking(|| loader.finish()).await.map_err(failure)?;
    let mut machine = decoded.map_err(failure)?;
    let start = StreamPosition::Offset(machine.offset());
    source = Source::open(&hub, start, StreamFilter::default()).await?;
    while machine.offset() < end {
        let record = next(&hub, &mut source).await?;
        machine.apply(record, &mut |_| {}).map_err(failure)?;
    }
    check_history(&hub)?;
    spawn_blocking(move || machine.snapshot()).await.map_err(failure)
}

async fn next(hub: &Hub, source: &mut Source) -> Result<Record, ErrorBody> {
    coop::consume_budget().await;
    loop {
        match source.next() {
            Some(record) => return Ok(record),
            None => source.wait().await?,
        }
        check_history(hub)?;
    }
}

/// The records before and after an unclean election belong to different histories.
fn check_history(hub: &Hub) -> Result<(), ErrorBody> {
    if hub.is_outdated() {
        return Err(failure("the topic log had an unclean election during the backup; try again"));
    }
    Ok(())
}

fn failure(reason: impl ToString) -> ErrorBody {
    ErrorBody::not_done(ErrorCode::Stale, reason.to_string())
}
