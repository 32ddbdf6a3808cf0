//! Computes the state from the log without writing to it. A hub must write in order to start and to
//! catch up, but a backup has to work while the log stores nothing.

use std::sync::Arc;

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::VirtualHost;
use bellwether_protocol::stream::{StreamFilter, StreamPosition};
use bellwether_topics::Machine;

use crate::hub::Hub;
use crate::load::{self, Until};
use crate::reader::failure;
use crate::source::Source;
use crate::{Hubs, unavailable};

/// A hub that never runs, and whose state has every record that was committed before the call.
pub(super) async fn idle_hub(hubs: &Hubs, host: &VirtualHost) -> Result<Arc<Hub>, ErrorBody> {
    let service = &hubs.service;
    let queue = service.catalog.topic_log(host).ok_or_else(unavailable)?;
    let hub = Hub::new(Arc::clone(service), host.clone(), queue, hubs.ledger.uncounted());
    let end = service.relay.counts(host, queue, false).await?.stream_end;
    let mut machine = load::newest_state(&hub, end, Until::End).await?;
    replay(&hub, &mut machine, end).await?;
    *hub.machine_mut() = machine;
    Ok(hub)
}

/// Takes quotas early, as every hub does. After the last one, only its ceilings limit the state.
async fn replay(hub: &Hub, machine: &mut Machine, end: u64) -> Result<(), ErrorBody> {
    let open = |offset| Source::open(hub, StreamPosition::Offset(offset), StreamFilter::default());
    let mut source = open(machine.offset()).await?;
    let mut searched_below = 0;
    while machine.offset() < end {
        let record = source.receive(hub).await?;
        let shortage = machine.shortage(&record).map_err(failure)?;
        let Some(shortage) = shortage.filter(|_| searched_below < end) else {
            machine.apply(record, &mut |_| {}).map_err(failure)?;
            continue;
        };
        source = open(record.offset.max(searched_below)).await?;
        while machine.still_has(shortage) && searched_below < end {
            let later = source.receive(hub).await?;
            machine.take_quota_early(&later).map_err(failure)?;
            searched_below = later.offset + 1;
        }
        source = open(record.offset).await?;
    }
    Ok(())
}
