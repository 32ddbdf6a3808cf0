//! The removal of offline sessions, for an operator, because of `mqtt-session-expiry-max`, or
//! because all virtual hosts together need their space.

use std::time::{Duration, Instant};

use bellwether_protocol::error::ErrorBody;
use bellwether_topics::{Answer, Command, OfflineSessions};

use super::hub::Hub;
use super::unavailable;
use bellwether_frontends_common::Service;

/// The pause after a search for expired sessions, which visits every session.
pub(super) const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The steward's duty. No session stores the setting, so a change applies to all of them.
pub(super) async fn expire(hub: &Hub) -> Result<(), ErrorBody> {
    evict_abandoned(hub).await?;
    let Some(offline_ms) = expiry_max_ms(&hub.service) else { return Ok(()) };
    remove(hub, String::new(), offline_ms, false).await.map(drop)
}

/// When [`expire`] will find a session.
pub(super) fn next_expiry(hub: &Hub) -> Option<Instant> {
    let abandoned_ms = is_crowded(hub).then_some(OfflineSessions::ABANDONED_AFTER_MS);
    let offline_ms = expiry_max_ms(&hub.service).into_iter().chain(abandoned_ms).min()?;
    let since_ms = hub.machine().longest_offline_since_ms()?;
    hub.instant_of(since_ms.checked_add(offline_ms)?)
}

pub(super) fn is_crowded(hub: &Hub) -> bool {
    hub.machine().is_crowded_by_others(&hub.account.sharing())
}

/// A quota evicts nothing. Without this, abandoned sessions would in time keep every new message
/// from the devices that still return.
async fn evict_abandoned(hub: &Hub) -> Result<(), ErrorBody> {
    let now_ms = hub.now_ms();
    let wanted = hub.machine().abandoned_sessions(now_ms, &hub.account.sharing());
    let Some(wanted) = wanted else { return Ok(()) };
    let messages = hub.machine().count_offline_messages(&wanted);
    let answer = hub.commands.ask(&Command::RemoveOffline(wanted)).answer().await?;
    let Answer::Changed(sessions) = answer else { return Err(unavailable()) };
    hub.service.metrics.mqtt_sessions_evicted.add(sessions);
    hub.service.metrics.topic_dropped_session_full.add(messages);
    tracing::warn!(virtual_host = %hub.host, sessions, messages, "evicted abandoned MQTT sessions");
    Ok(())
}

pub(super) fn expiry_max_ms(service: &Service) -> Option<u64> {
    let max = service.catalog.broker_config().protocols.session_expiry_max?;
    Some(u64::try_from(max.as_millis()).unwrap_or(u64::MAX))
}

/// Ends the sessions that match `filter` and have been offline for `offline_ms`, unless `dry_run`
/// is set. Returns their number.
pub(super) async fn remove(
    hub: &Hub,
    filter: String,
    offline_ms: u64,
    dry_run: bool,
) -> Result<u64, ErrorBody> {
    let Some(since_ms) = hub.now_ms().checked_sub(offline_ms) else { return Ok(0) };
    let wanted = OfflineSessions { filter, since_ms };
    let found = hub.machine().count_offline(&wanted);
    if hub.commands.is_closed() {
        return Err(unavailable());
    }
    if dry_run || found == 0 {
        return Ok(found);
    }
    if !hub.machine().uses_disk() {
        // The first rules lack the command, and the hub is about to switch from them.
        return Err(unavailable());
    }
    let command = Command::RemoveOffline(wanted);
    let mut removed = 0;
    loop {
        let answer = hub.commands.ask(&command).answer().await?;
        let Answer::Changed(count) = answer else { return Err(unavailable()) };
        removed += count;
        if count < OfflineSessions::REMOVED_MAX as u64 {
            return Ok(removed);
        }
    }
}
