//! The relay requests that share a kind, and that their trailing fields tell apart.

use super::wire::check_ranges;
use super::{DocumentVersion, RelayRequest};
use crate::frame::FrameError;
use crate::ids::{ConsumerHandle, OffsetRange, QueueId};
use crate::wire::Field::Plain;
use crate::wire::{Emit, Items, Wire};

pub(super) fn take_attach(items: &mut Items<'_>) -> Result<RelayRequest, FrameError> {
    let attach = items.fields()?;
    let history = items.next_or_default("RelayAttach.history")?;
    Ok(match (history, items.next_or_default("RelayAttach.link")?) {
        (history, Some(link)) => RelayRequest::AttachLink(attach, history, link),
        (Some(history), None) => RelayRequest::Reattach(attach, history),
        (None, None) => RelayRequest::Attach(attach),
    })
}

pub(super) fn put_catch_up_on_log(emit: Emit<'_>, [kind]: [u8; 1], queue: &QueueId, end: &u64) {
    let documents: Vec<DocumentVersion> = Vec::new();
    emit(kind, &[Plain(&documents), Plain(queue), Plain(end)]);
}

pub(super) fn take_catch_up(items: &mut Items<'_>) -> Result<RelayRequest, FrameError> {
    let documents: Vec<DocumentVersion> = items.next_or_default("RelayCatchUp.documents")?;
    Ok(match items.next_or_default("RelayCatchUp.queue")? {
        Some(queue) => RelayRequest::CatchUpOnLog { queue, end: items.next("RelayCatchUp.end")? },
        None if documents.is_empty() => RelayRequest::CatchUp,
        None => RelayRequest::CatchUpOn(documents),
    })
}

pub(super) fn put_close_for_shutdown(
    emit: Emit<'_>,
    [kind]: [u8; 1],
    consumer: &ConsumerHandle,
    delivered: &impl Wire,
) {
    emit(kind, &[Plain(consumer), Plain(delivered), Plain(&true)]);
}

pub(super) fn take_close(items: &mut Items<'_>) -> Result<RelayRequest, FrameError> {
    let consumer = items.next("RelayClose.consumer")?;
    let delivered: Vec<OffsetRange> = items.next("RelayClose.delivered")?;
    if !delivered.is_empty() {
        check_ranges(&delivered).map_err(|error| error.at("RelayClose.delivered"))?;
    }
    Ok(match items.next_or_default("RelayClose.is_shutdown")? {
        true => RelayRequest::CloseForShutdown { consumer, delivered },
        false => RelayRequest::Close { consumer, delivered },
    })
}
