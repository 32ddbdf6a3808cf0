//! Backup requests: passes each step to the queue's shard, with the target queues that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bellwether_protocol::client::{BackupRequest, BackupResponse, BackupStep};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{OffsetRange, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_protocol::saved::{SavedPage, SavedRun};
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::browse::{ExportedMessages, no_lease_error};
use bellwether_shard::shard::input::{BackupInput, ShardInput};
use tokio::sync::oneshot;

use super::Service;
use super::saved_page::build_page;
use super::session::CATALOG_REFRESH_TIMEOUT;
use super::shard_requests::{await_shard, find_led_queue};

pub(super) async fn execute(
    service: &Service,
    host: &VirtualHost,
    BackupRequest { queue: name, id: queue, step }: BackupRequest,
) -> Result<BackupResponse, ErrorBody> {
    if !QueueKind::of(queue).is_replicated() {
        let text = format!("queue {name} ends with its connection, so backups leave it out");
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    if find_led_queue(service, host, &name).await? != queue {
        service.catalog.try_catch_up(CATALOG_REFRESH_TIMEOUT).await;
        if service.catalog.led_here(host, &name)? != queue {
            let text = format!("queue {name} was deleted and declared again meanwhile");
            return Err(ErrorBody::not_done(ErrorCode::NoSuchQueue, text));
        }
    }
    if let Some((which, within)) = export_of(&step) {
        return export(service, (queue, &name), which, within).await.map(BackupResponse::Page);
    }
    let (bytes_max, mut targets) = (service.limits.message_bytes_max as usize, BTreeMap::new());
    if let BackupStep::Import { page, .. } = &step {
        for run in &page.0 {
            run.messages.check_sizes_with_allowance(bytes_max)?;
            run.messages.check_properties_up_to(u8::MAX)?;
        }
        targets = find_targets(service, host, page).await;
    }
    let (reply, answered) = oneshot::channel();
    let input = Box::new(BackupInput { step, targets, reply });
    service.shards.send(service.shards.shard_of(queue), ShardInput::Backup { queue, input }).await;
    let mut response = await_shard(service, queue, Outcome::Unknown, answered).await?;
    if let BackupResponse::Outline(outline) = &mut response {
        outline.page_bytes_max = bytes_max as u64;
    }
    Ok(response)
}

/// What `step` reads, if it is an export of messages.
fn export_of(step: &BackupStep) -> Option<(ExportedMessages, OffsetRange)> {
    if let BackupStep::ExportCut { holder, within } = *step {
        return Some((ExportedMessages::OfCut(holder), within));
    }
    let BackupStep::Export { in_transfer, within } = *step else { return None };
    let which = if in_transfer { ExportedMessages::InTransfer } else { ExportedMessages::Stored };
    Some((which, within))
}

async fn export(
    service: &Service,
    (queue, name): (QueueId, &QueueName),
    which: ExportedMessages,
    within: OffsetRange,
) -> Result<SavedPage, ErrorBody> {
    let (reply, answered) = oneshot::channel();
    let input = ShardInput::Export { queue, which, within, reply };
    service.shards.send(service.shards.shard_of(queue), input).await;
    let read = await_shard(service, queue, Outcome::NotDone, answered).await?;
    // A deposed leader could return messages that its successor has settled.
    if !read.lease.is_valid(Instant::now()) {
        return Err(no_lease_error(name.as_str()));
    }
    build_page(&read, |target| service.catalog.queue_name(target))
        .map_err(|why| ErrorBody::not_done(ErrorCode::QueueStopped, why))
}

/// The page's target queues that exist. They may have been declared a moment ago.
async fn find_targets(
    service: &Service,
    host: &VirtualHost,
    page: &SavedPage,
) -> BTreeMap<QueueName, QueueId> {
    let names: BTreeSet<_> = page.0.iter().flat_map(SavedRun::targets).collect();
    let find = |name: &QueueName| Some((name.clone(), service.catalog.queue_named(host, name)?));
    if names.iter().any(|name| find(name).is_none()) {
        service.catalog.try_catch_up(CATALOG_REFRESH_TIMEOUT).await;
    }
    names.into_iter().filter_map(find).collect()
}
