//! Reading ahead for a quota while the state waits for a larger share. The records in between are
//! read again afterwards, so a burst of any size waits on disk.
//!
//! The state then depends on a record that it has not applied. Until it gets there, the hub's
//! commands name that record in their basis, and the reader checks that the log still has it
//! (guarantee G24).

use std::time::Duration;

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::stream::{StreamFilter, StreamPosition};
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_topics::{Record, Shortage};
use tokio::time::timeout;
use tracing::debug;

use super::hub::Hub;
use super::quota;
use super::reader::failure;
use super::source::Source;

/// How long a waiting reader goes without a record before it checks whether it must append a quota.
const QUIET_INTERVAL: Duration = Duration::from_millis(200);

/// The same in records, for a log that is never quiet.
const RECORDS_PER_CHECK: u64 = 1024;

/// A record that waits for a larger share.
pub(super) struct Waiting {
    pub record: Record,
    pub shortage: Shortage,
}

#[derive(Default)]
pub(super) struct ReadAhead {
    /// The offset and the time of the last record whose quota was taken early, until it is applied.
    taken: Option<(u64, u64)>,
}

impl ReadAhead {
    /// Takes quotas until the share is large enough. Returns a source that starts with the record
    /// that has waited. The log had reached `known_end` when the hub started.
    pub async fn end_shortage(
        &mut self,
        hub: &Hub,
        mut source: Source,
        Waiting { mut record, shortage }: Waiting,
        known_end: u64,
    ) -> Result<Source, ErrorBody> {
        let start = record.offset;
        if let Some((offset, _)) = self.taken {
            source = reopen(hub, source, offset).await?;
            record = source.receive(hub).await?;
            self.check(&record)?;
        }
        let mut next_offer = known_end;
        loop {
            if self.take_quota(hub, &record).await? {
                next_offer = known_end;
            }
            if !hub.machine().still_has(shortage) {
                return reopen(hub, source, start).await;
            }
            // In the older part of the log, an earlier steward has probably answered.
            if record.offset >= next_offer {
                offer_if_leading(hub, shortage);
                next_offer = record.offset + RECORDS_PER_CHECK;
            }
            record = receive(hub, &mut source, shortage).await?;
        }
    }

    /// Call this before a record is applied.
    pub fn pass(&mut self, hub: &Hub, record: &Record) -> Result<(), ErrorBody> {
        if self.taken.is_some_and(|(offset, _)| offset <= record.offset) {
            self.check(record)?;
            self.taken = None;
            hub.unpin_basis();
        }
        Ok(())
    }

    async fn take_quota(&mut self, hub: &Hub, record: &Record) -> Result<bool, ErrorBody> {
        let _applying = hub.applying.lock().await;
        let mut machine = hub.machine_mut();
        let is_taken = machine.take_quota_early(record).map_err(failure)?;
        if is_taken {
            hub.offer.note_taken_early(machine.quota());
            hub.pin_basis();
            self.taken = Some((record.offset, record.time_ms));
        }
        Ok(is_taken)
    }

    fn check(&self, record: &Record) -> Result<(), ErrorBody> {
        if self.taken == Some((record.offset, record.time_ms)) {
            return Ok(());
        }
        Err(failure("the log no longer has a quota that this broker has taken"))
    }
}

async fn receive(hub: &Hub, source: &mut Source, shortage: Shortage) -> Result<Record, ErrorBody> {
    loop {
        match timeout(QUIET_INTERVAL, source.receive(hub)).await {
            Ok(record) => return record,
            Err(_elapsed) => offer_if_leading(hub, shortage),
        }
    }
}

/// Unlike other upkeep, this must go on while the basis is pinned to an earlier epoch.
fn offer_if_leading(hub: &Hub, shortage: Shortage) {
    let catalog = &hub.service.catalog;
    if let Leadership::Led(term) = catalog.leader(hub.queue)
        && term.incarnation.broker == catalog.me()
        && let Err(error) = quota::enlarge_share(hub, shortage)
    {
        debug!(virtual_host = %hub.host, reason = %error.message, "a quota must be offered again");
    }
}

/// Closes the old source first, because its unread records count against the new one's memory.
async fn reopen(hub: &Hub, old: Source, offset: u64) -> Result<Source, ErrorBody> {
    hub.set_subscription(None);
    drop(old);
    let source = Source::open(hub, StreamPosition::Offset(offset), StreamFilter::default()).await?;
    hub.set_subscription(Some(source.subscription()));
    Ok(source)
}
