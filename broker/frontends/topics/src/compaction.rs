//! The steward's compaction of the log. It appends old messages again so that the records around
//! them can be trimmed, and appends inline messages so that they leave the brokers' memory.

use std::time::{Duration, Instant};

use bellwether_cluster::peers::PEER_MESSAGE_BYTES_MAX;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::message::MESSAGE_BYTES_MAX;
use bellwether_topics::{Command, Content, Published};
use futures::future::try_join_all;
use tokio::time::sleep;
use tracing::warn;

use super::hub::Hub;
use super::{contents, no_space, steward};

/// On full disks, a round waits this long for the trim that the previous one has allowed.
const PAUSE_WHEN_FULL: Duration = Duration::from_secs(2);

/// Moves messages until no more are due.
pub(super) async fn run(hub: &Hub) -> Result<(), ErrorBody> {
    while steward::leads(hub) {
        let lacks_space = hub.service.lacks_space(&hub.host, hub.queue);
        if lacks_space && !has_reserve(hub) {
            return Err(no_space());
        }
        let due = due_messages(hub, lacks_space);
        if due.is_empty() {
            break;
        }
        let mut due = due.into_iter();
        while !due.as_slice().is_empty() {
            move_messages(hub, contents::page(&mut due)).await?;
        }
        if lacks_space {
            sleep(PAUSE_WHEN_FULL).await;
        }
    }
    Ok(())
}

/// Refuses a message that would make its command too large, which would stop the hub. Every message
/// that a broker has accepted must pass (G20), so only a corrupt export is refused.
pub(super) fn carried(content: Content) -> Result<Box<Content>, ErrorBody> {
    if content.encoded_bytes() > PEER_MESSAGE_BYTES_MAX {
        let text = "a waiting or retained message is too large to append to the topic log again";
        return Err(ErrorBody::not_done(ErrorCode::MessageTooLarge, text));
    }
    Ok(Box::new(content))
}

/// Whether a round fits beside what the journal keeps free. A refused move would hold up the
/// connects and acknowledgements behind it.
fn has_reserve(hub: &Hub) -> bool {
    let segment_bytes = hub.service.catalog.broker_config().storage.segment_bytes;
    hub.service.metrics.disk_free_bytes.get() > 2 * (segment_bytes + MESSAGE_BYTES_MAX as u64)
}

fn due_messages(hub: &Hub, lacks_space: bool) -> Vec<Published> {
    let replaced_below = hub.snapshots.lock().trim_offset(Instant::now());
    let machine = hub.machine();
    let limit = replaced_below.min(machine.pinned_from(hub.now_ms()).unwrap_or(u64::MAX));
    let mut due =
        machine.compaction_end(limit).map(|end| machine.messages_below(end)).unwrap_or_default();
    if !lacks_space {
        due.extend(machine.inline_messages());
    }
    due
}

async fn move_messages(hub: &Hub, messages: Vec<Published>) -> Result<(), ErrorBody> {
    let mut commits = Vec::new();
    let mut lost = 0;
    for (message, content) in contents::read_current(hub, messages).await? {
        if hub.machine().message(message.id).is_none() {
            continue;
        }
        if let Some(content) = content {
            commits.push(hub.commands.ask(&Command::Move(message.id, carried(content)?)));
        } else if let Some(place) = message.place() {
            commits.push(hub.commands.ask(&Command::Lose(message.id, place)));
            lost += 1;
        }
    }
    if lost > 0 {
        warn!(virtual_host = %hub.host, lost, "the topic log has lost the records of waiting or retained messages");
    }
    try_join_all(commits).await.map(drop)
}
