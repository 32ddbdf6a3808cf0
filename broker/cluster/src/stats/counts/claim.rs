//! Claiming a connection within `max-connections`, without a central counter.
//!
//! A broker counts the connection as pending, and only then asks the others. Of any set of
//! connections, the one that was counted last therefore sees all the rest, and the limit is never
//! exceeded. If only pending connections are in the way, the claim is withdrawn and repeated after
//! a random pause, so that a burst still fills the limit.

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::stats::ClientCount;

use super::table::{CountedConnection, Table, Tenant};

/// The longest pause before the second attempt. It doubles with each further one.
const FIRST_PAUSE_MS: u64 = 10;

/// The longest pause before the last attempt. All pauses together stay below 2.6 s.
const LAST_PAUSE_MS: u64 = 1_280;

/// How long a login at the limit waits before it counts once more. MQTT and STOMP clients close
/// without waiting for an answer, so their next login can overtake the close.
const CLOSE_GRACE: Duration = Duration::from_millis(100);

/// The limit that refuses a connection.
#[derive(Debug, PartialEq, Eq)]
pub struct LimitReached {
    pub tenant: Tenant,
    pub max: u64,
}

/// `elsewhere` returns the other brokers' counts, in the order of `limits`.
pub(super) async fn claim<F: Future<Output = Vec<ClientCount>>>(
    table: &Arc<Table>,
    limits: &[(Tenant, Option<u64>)],
    elsewhere: impl Fn() -> F,
) -> Result<CountedConnection, LimitReached> {
    let mut pause_ms = FIRST_PAUSE_MS;
    let mut has_waited_for_close = false;
    loop {
        let tenants = limits.iter().map(|(tenant, _)| tenant.clone()).collect();
        let (connection, mut counts) = table.add_pending(tenants);
        if first_reached(limits, &counts, with_pending).is_none() {
            let others = elsewhere().await;
            add_to(&mut counts, &others);
        }
        let Some(contended) = first_reached(limits, &counts, with_pending) else {
            return Ok(connection.admitted());
        };
        drop(connection);
        if let Some(reached) = first_reached(limits, &counts, |count| count.connections) {
            if has_waited_for_close || reached.max == 0 {
                return Err(reached);
            }
            has_waited_for_close = true;
            tokio::time::sleep(CLOSE_GRACE).await;
            continue;
        }
        if pause_ms > LAST_PAUSE_MS {
            return Err(contended);
        }
        tokio::time::sleep(Duration::from_millis(1 + rand::random::<u64>() % pause_ms)).await;
        pause_ms *= 2;
    }
}

pub(super) fn add_to(sums: &mut [ClientCount], counts: &[ClientCount]) {
    for (sum, count) in sums.iter_mut().zip(counts) {
        sum.connections += count.connections;
        sum.pending += count.pending;
        sum.channels += count.channels;
    }
}

fn first_reached(
    limits: &[(Tenant, Option<u64>)],
    counts: &[ClientCount],
    used: fn(&ClientCount) -> u64,
) -> Option<LimitReached> {
    limits.iter().zip(counts).find_map(|((tenant, max), count)| {
        let max = max.filter(|max| used(count) >= *max)?;
        Some(LimitReached { tenant: tenant.clone(), max })
    })
}

fn with_pending(count: &ClientCount) -> u64 {
    count.connections + count.pending
}
