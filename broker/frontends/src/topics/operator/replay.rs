//! Computes the state from the log without writing to it. A hub must write in order to start and to
//! catch up, but a backup has to work while the log stores nothing.

use std::sync::Arc;

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::VirtualHost;
use bellwether_protocol::stream::{StreamFilter, StreamPosition};

use crate::topics::hub::Hub;
use crate::topics::load::{self, Until};
use crate::topics::reader::failure;
use crate::topics::source::Source;
use crate::topics::{Hubs, unavailable};

/// A hub that never runs, and whose state has every record that was committed before the call.
pub(super) async fn idle_hub(hubs: &Hubs, host: &VirtualHost) -> Result<Arc<Hub>, ErrorBody> {
    let service = &hubs.service;
    let queue = service.catalog.topic_log(host).ok_or_else(unavailable)?;
    let hub = Hub::new(Arc::clone(service), host.clone(), queue, hubs.ledger.observer());
    let end = service.relay.counts(host, queue, false).await?.stream_end;
    let mut machine = load::newest_state(&hub, end, Until::End).await?;
    let start = StreamPosition::Offset(machine.offset());
    let mut source = Source::open(&hub, start, StreamFilter::default()).await?;
    while machine.offset() < end {
        let record = source.receive(&hub).await?;
        machine.apply(record, &mut |_| {}).map_err(failure)?;
    }
    *hub.machine_mut() = machine;
    Ok(hub)
}
