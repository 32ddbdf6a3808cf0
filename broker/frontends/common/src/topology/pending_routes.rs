//! A deduplicating exchange confirms a message before it routes it. The removal of a binding must
//! not overtake that message (G1).

use std::time::Duration;

use bellwether_cluster::relay::Relay;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use tokio::time::{Instant, sleep, timeout_at};

use super::Topology;

/// Covers a failover. A queue that stays full must not prevent its own unbinding.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Topology {
    /// Waits for the confirmed messages that have yet to pass `exchange`.
    pub(super) async fn await_pending_routes(&self, host: &VirtualHost, exchange: &ExchangeName) {
        let Some(relay) = &self.relay else { return };
        let deadline = Instant::now() + WAIT_MAX;
        for (id, queue) in self.declarations.catalog().caches_before(host, exchange) {
            let routed = Box::pin(until_routed(relay, host, (id, &queue)));
            let reason = match timeout_at(deadline, routed).await {
                Ok(Err(error)) if error.code != ErrorCode::NoSuchQueue => error.message,
                Ok(_) => continue,
                Err(elapsed) => elapsed.to_string(),
            };
            tracing::warn!(%queue, %reason, "a binding is removed while messages await routing");
        }
    }
}

async fn until_routed(
    relay: &Relay,
    host: &VirtualHost,
    queue: (QueueId, &QueueName),
) -> Result<(), ErrorBody> {
    let mut totals = relay.totals(host, queue).await?;
    // Scheduled messages are routed by the bindings of their own time.
    let confirmed = totals.enqueued.saturating_sub(totals.delayed);
    while totals.gone() < confirmed {
        sleep(POLL_INTERVAL).await;
        totals = relay.totals(host, queue).await?;
    }
    Ok(())
}
