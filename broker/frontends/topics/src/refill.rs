//! Refilling a connection's inbox from the state, the cache and the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_protocol::error::ErrorBody;
use bellwether_topics::{ConnectionId, Published};
use tracing::debug;

use super::contents::{self, PAGE_BYTES};
use super::hub::Hub;
use super::mailboxes::Mailbox;
use super::unavailable;

/// The connections of one hub that read from the log at once.
pub(super) const READERS_MAX: usize = 8;

/// The pages of all connections take about one part in this many of the inboxes' memory.
const MEMORY_DIVISOR: u64 = 4;
const PAGE_BYTES_MIN: u64 = 8 * 1024;

/// Prepares the next deliveries, and wakes the connection once they are all ready.
pub(super) fn start(hub: &Arc<Hub>, id: ConnectionId, mailbox: &Arc<Mailbox>) {
    if mailbox.is_reading.load(Ordering::Acquire) {
        return;
    }
    let wanted = refill(hub, id, mailbox);
    // The reader must count the memory of the page.
    hub.activity.wake();
    if wanted.is_empty() {
        // The whole page may have expired, and then the next one needs another turn.
        return mailbox.wake.notify_one();
    }
    mailbox.is_reading.store(true, Ordering::Release);
    let hub = Arc::clone(hub);
    let mailbox = Arc::clone(mailbox);
    tokio::spawn(async move {
        if let Err(error) = read(&hub, id, &mailbox).await {
            debug!(reason = %error.message, "cannot read a subscriber's messages; closing its connection");
            hub.mailboxes.end(&mailbox);
        }
        mailbox.is_reading.store(false, Ordering::Release);
        hub.activity.wake();
        mailbox.wake.notify_one();
    });
}

/// Returns the messages that must be read.
fn refill(hub: &Hub, id: ConnectionId, mailbox: &Mailbox) -> Vec<Published> {
    let machine = hub.machine();
    let connections = hub.mailboxes.table().len().max(1) as u64;
    let bytes_max = (hub.default_memory_limit() / MEMORY_DIVISOR / connections)
        .clamp(PAGE_BYTES_MIN, PAGE_BYTES);
    hub.mailboxes.update(mailbox, |inbox| machine.refill(id, inbox, bytes_max))
}

async fn read(hub: &Hub, id: ConnectionId, mailbox: &Mailbox) -> Result<(), ErrorBody> {
    let _turn = hub.readers.acquire().await.map_err(|_| unavailable())?;
    // An earlier reader may have cached the same messages.
    let wanted = refill(hub, id, mailbox);
    let contents = contents::read_current(hub, wanted).await?;
    let _applying = hub.applying.lock().await;
    let mut machine = hub.machine_mut();
    hub.mailboxes.update(mailbox, |inbox| machine.supply(inbox, contents));
    Ok(())
}
