//! Encoding of relay requests. They use the request kinds 66, 90 to 95, 107, 109, 111, 122 to
//! 124, 198, 206, 220, 227 to 229, 233 to 235, 237 and 238.

use bytes::BytesMut;

use super::request_codec::check_claim;
use super::wire::{check_ranges, unknown};
use super::{
    AddedBinding, Announcement, BrokerRole, DocumentVersion, Flow, Modification, PeerReport,
    RelayAttach, RelayCounts, RelayRequest, RelayRequeue, RequeueCause,
};
use crate::frame::FrameError;
use crate::ids::{OffsetRange, QueueId};
use crate::wire::{Items, put_struct_variant, put_variant, wire_enum, wire_struct};

wire_struct!(RelayAttach { consumer, queue, claim, priority, pulls, exclusive, flow });
wire_struct!(Announcement { definition, binding, source_kind });
wire_struct!(AddedBinding { queue, page, version, binding, source_kind });
wire_struct!(Flow { prefetch, bytes_total, cancelled; messages_total, drains });
wire_struct!(Modification { rejects, annotations });
wire_struct!(RelayCounts { ready, consumers; has_demand, stream_end });
wire_struct!(RelayRequeue { consumer, number, epoch, cause, ranges });
wire_struct!(DocumentVersion { path, version });
wire_struct!(PeerReport { role, may_have_skipped, is_unregistered });
wire_enum!(BrokerRole "broker role" { Starting = 1, Serving = 2, LeftBehind = 3 });
wire_enum!(RequeueCause "requeue cause" { Failed = 1, Returned = 2, Unsent = 3, Released = 4 });

/// The kind of the request and of its response.
pub(super) const LAST_PUBLISHING_ID: u8 = 220;

/// The kind of the request and of its response.
pub(super) const CHECK_PEER: u8 = 238;

mod kind {
    pub(super) const READ: u8 = 66;
    pub(super) const ATTACH: u8 = 90;
    pub(super) const REGULATE: u8 = 91;
    pub(super) const COUNTS: u8 = 92;
    pub(super) const PURGE: u8 = 93;
    pub(super) const DELETE: u8 = 94;
    pub(super) const CATCH_UP: u8 = 95;
    pub(super) const ANNOUNCE: u8 = 107;
    pub(super) const FLUSH: u8 = 109;
    pub(super) const ANNOUNCE_BINDING: u8 = 111;
    pub(super) const REQUEUE: u8 = 122;
    pub(super) const CLOSE: u8 = 123;
    pub(super) const AWAIT_CONSUMERS: u8 = 124;
    pub(super) const BROWSE: u8 = 206;
    pub(super) const MODIFY: u8 = 198;
    pub(super) const ANNOUNCE_FENCE: u8 = 227;
    pub(super) const SET_FENCE: u8 = 228;
    pub(super) const FLUSH_OFFSETS: u8 = 229;
    pub(super) const EXPECT_REPLAY: u8 = 235;
    pub(super) const CHECK_BINDING: u8 = 237;
}

pub(super) fn put_relay_request(out: &mut BytesMut, request: &RelayRequest) {
    match request {
        RelayRequest::Attach(attach) => put_struct_variant(out, kind::ATTACH, attach),
        RelayRequest::Regulate { consumer, flow } => {
            put_variant(out, kind::REGULATE, &[consumer, flow]);
        }
        RelayRequest::Counts { queue, touch, committed } => {
            put_variant(out, kind::COUNTS, &[queue, touch, committed]);
        }
        RelayRequest::Browse { queue, range } => put_variant(out, kind::BROWSE, &[queue, range]),
        RelayRequest::LastPublishingId { queue, name } => {
            put_variant(out, LAST_PUBLISHING_ID, &[queue, name]);
        }
        RelayRequest::AnnounceFence { queue, fence } => {
            put_variant(out, kind::ANNOUNCE_FENCE, &[queue, fence]);
        }
        RelayRequest::SetFence { queue, fence } => {
            put_variant(out, kind::SET_FENCE, &[queue, fence])
        }
        RelayRequest::FlushOffsets { queue } => put_variant(out, kind::FLUSH_OFFSETS, &[queue]),
        RelayRequest::Purge { queue } => put_variant(out, kind::PURGE, &[queue]),
        RelayRequest::Delete { queue, if_unused, if_empty } => {
            put_variant(out, kind::DELETE, &[queue, if_unused, if_empty]);
        }
        RelayRequest::Read(attach, terms) => put_variant(out, kind::READ, &[attach, terms]),
        RelayRequest::ExpectReplay { queue, client, cursor } => {
            put_variant(out, kind::EXPECT_REPLAY, &[queue, client, cursor]);
        }
        RelayRequest::CheckBinding(binding) => put_variant(out, kind::CHECK_BINDING, &[&**binding]),
        RelayRequest::CatchUp => put_variant(out, kind::CATCH_UP, &[]),
        RelayRequest::CatchUpOn(documents) => put_variant(out, kind::CATCH_UP, &[documents]),
        RelayRequest::CatchUpOnLog { queue, end } => {
            let documents: Vec<DocumentVersion> = Vec::new();
            put_variant(out, kind::CATCH_UP, &[&documents, queue, end]);
        }
        RelayRequest::CheckPeer { from, role } => put_variant(out, CHECK_PEER, &[from, role]),
        RelayRequest::Flush => put_variant(out, kind::FLUSH, &[]),
        RelayRequest::Announce(new) => put_struct_variant(out, kind::ANNOUNCE, &**new),
        RelayRequest::AnnounceBinding(added) => {
            put_struct_variant(out, kind::ANNOUNCE_BINDING, &**added)
        }
        RelayRequest::Requeue(requeue) => put_struct_variant(out, kind::REQUEUE, requeue),
        RelayRequest::Modify(requeue, change) => put_variant(out, kind::MODIFY, &[requeue, change]),
        RelayRequest::Close { consumer, delivered } => {
            put_variant(out, kind::CLOSE, &[consumer, delivered]);
        }
        RelayRequest::CloseForShutdown { consumer, delivered } => {
            put_variant(out, kind::CLOSE, &[consumer, delivered, &true]);
        }
        RelayRequest::Reattach(attach, history) => {
            let RelayAttach { consumer, queue, claim, priority, pulls, exclusive, flow } = attach;
            put_variant(
                out,
                kind::ATTACH,
                &[consumer, queue, claim, priority, pulls, exclusive, flow, history],
            );
        }
        RelayRequest::AttachLink(attach, history, link) => {
            let RelayAttach { consumer, queue, claim, priority, pulls, exclusive, flow } = attach;
            put_variant(
                out,
                kind::ATTACH,
                &[consumer, queue, claim, priority, pulls, exclusive, flow, history, link],
            );
        }
        RelayRequest::AwaitConsumers { queue, leader, epoch } => {
            put_variant(out, kind::AWAIT_CONSUMERS, &[queue, leader, epoch]);
        }
    }
}

pub(super) fn take_relay_request(
    items: &mut Items<'_>,
    kind: u8,
) -> Result<RelayRequest, FrameError> {
    Ok(match kind {
        kind::ATTACH => {
            let mut attach: RelayAttach = items.fields()?;
            attach.claim = check_claim(attach.claim)?;
            let history = items.next_or_default("RelayAttach.history")?;
            match (history, items.next_or_default("RelayAttach.link")?) {
                (history, Some(link)) => RelayRequest::AttachLink(attach, history, link),
                (Some(history), None) => RelayRequest::Reattach(attach, history),
                (None, None) => RelayRequest::Attach(attach),
            }
        }
        kind::READ => {
            let mut attach: RelayAttach = items.next("RelayRead.attach")?;
            attach.claim = check_claim(attach.claim)?;
            RelayRequest::Read(attach, items.next("RelayRead.terms")?)
        }
        kind::AWAIT_CONSUMERS => RelayRequest::AwaitConsumers {
            queue: items.next("RelayAwaitConsumers.queue")?,
            leader: items.next("RelayAwaitConsumers.leader")?,
            epoch: items.next("RelayAwaitConsumers.epoch")?,
        },
        kind::REGULATE => RelayRequest::Regulate {
            consumer: items.next("RelayRegulate.consumer")?,
            flow: items.next("RelayRegulate.flow")?,
        },
        kind::COUNTS => RelayRequest::Counts {
            queue: items.next("RelayCounts.queue")?,
            touch: items.next("RelayCounts.touch")?,
            committed: items.next("RelayCounts.committed")?,
        },
        kind::BROWSE => RelayRequest::Browse {
            queue: items.next("RelayBrowse.queue")?,
            range: items.next("RelayBrowse.range")?,
        },
        LAST_PUBLISHING_ID => RelayRequest::LastPublishingId {
            queue: items.next("LastPublishingId.queue")?,
            name: items.next("LastPublishingId.name")?,
        },
        kind::ANNOUNCE_FENCE => RelayRequest::AnnounceFence {
            queue: items.next("AnnounceFence.queue")?,
            fence: items.next("AnnounceFence.fence")?,
        },
        kind::SET_FENCE => RelayRequest::SetFence {
            queue: items.next("SetFence.queue")?,
            fence: items.next("SetFence.fence")?,
        },
        kind::FLUSH_OFFSETS => {
            RelayRequest::FlushOffsets { queue: items.next("FlushOffsets.queue")? }
        }
        kind::PURGE => RelayRequest::Purge { queue: items.next("RelayPurge.queue")? },
        kind::DELETE => RelayRequest::Delete {
            queue: items.next("RelayDelete.queue")?,
            if_unused: items.next("RelayDelete.if_unused")?,
            if_empty: items.next("RelayDelete.if_empty")?,
        },
        kind::EXPECT_REPLAY => RelayRequest::ExpectReplay {
            queue: items.next("ExpectReplay.queue")?,
            client: items.next("ExpectReplay.client")?,
            cursor: items.next("ExpectReplay.cursor")?,
        },
        kind::CHECK_BINDING => {
            RelayRequest::CheckBinding(Box::new(items.next("CheckBinding.binding")?))
        }
        kind::CATCH_UP => {
            let documents: Vec<DocumentVersion> =
                items.next_or_default("RelayCatchUp.documents")?;
            let log: Option<QueueId> = items.next_or_default("RelayCatchUp.queue")?;
            match log {
                Some(queue) => {
                    RelayRequest::CatchUpOnLog { queue, end: items.next("RelayCatchUp.end")? }
                }
                None if documents.is_empty() => RelayRequest::CatchUp,
                None => RelayRequest::CatchUpOn(documents),
            }
        }
        CHECK_PEER => RelayRequest::CheckPeer {
            from: items.next("CheckPeer.from")?,
            role: items.next("CheckPeer.role")?,
        },
        kind::FLUSH => RelayRequest::Flush,
        kind::ANNOUNCE => RelayRequest::Announce(Box::new(items.fields()?)),
        kind::ANNOUNCE_BINDING => RelayRequest::AnnounceBinding(Box::new(items.fields()?)),
        kind::REQUEUE => {
            let requeue: RelayRequeue = items.fields()?;
            check_ranges(&requeue.ranges).map_err(|error| error.at("RelayRequeue.ranges"))?;
            RelayRequest::Requeue(requeue)
        }
        kind::MODIFY => {
            let requeue: RelayRequeue = items.next("RelayModify.requeue")?;
            check_ranges(&requeue.ranges).map_err(|error| error.at("RelayModify.ranges"))?;
            RelayRequest::Modify(requeue, items.next("RelayModify.modification")?)
        }
        kind::CLOSE => {
            let consumer = items.next("RelayClose.consumer")?;
            let delivered: Vec<OffsetRange> = items.next("RelayClose.delivered")?;
            if !delivered.is_empty() {
                check_ranges(&delivered).map_err(|error| error.at("RelayClose.delivered"))?;
            }
            match items.next_or_default("RelayClose.is_shutdown")? {
                true => RelayRequest::CloseForShutdown { consumer, delivered },
                false => RelayRequest::Close { consumer, delivered },
            }
        }
        kind => return Err(unknown("request", kind)),
    })
}
