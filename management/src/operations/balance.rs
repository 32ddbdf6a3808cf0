//! The controller's balance report: fetches it, and words it for the command line and the HTTP API.

use std::time::Duration;

use bellwether_client::admin::{BalanceReport, BrokerUsage, MoveDetail, MoveKind};
use bellwether_client::{BrokerId, Client};
use serde_json::{Value, json};

use super::text::size;

pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The report without planned moves, or why it is unknown. The wait is short, because a status must
/// appear even if the controller hangs.
pub async fn query(client: &Client) -> Result<BalanceReport, String> {
    match tokio::time::timeout(QUERY_TIMEOUT, client.balance_report(false)).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(no_answer()),
    }
}

pub(crate) fn no_answer() -> String {
    format!("no controller answered within {} s", QUERY_TIMEOUT.as_secs())
}

/// The load of `broker`, if it has reported one.
pub fn usage_of(report: &BalanceReport, broker: BrokerId) -> Option<&BrokerUsage> {
    report.brokers.iter().find(|usage| usage.broker == broker)
}

pub fn usage_json(usage: &BrokerUsage) -> Value {
    json!({
        "stored_bytes": usage.stored_bytes,
        "capacity_bytes": usage.capacity_bytes,
        "free_bytes": usage.free_bytes,
        "written_bytes_per_second": usage.written_per_second,
        "sent_bytes_per_second": usage.sent_per_second,
        "connections": usage.connections,
    })
}

pub fn move_json(one: &MoveDetail) -> Value {
    // Scripts depend on these values.
    let what = match (one.what, one.from) {
        (MoveKind::Leadership, _) => "leadership",
        (MoveKind::Copy, Some(_)) => "copy",
        (MoveKind::Copy, None) => "missing copy",
    };
    json!({
        "virtual_host": one.virtual_host.as_str(),
        "queue": one.queue.as_str(),
        "what": what,
        "from": one.from.map(|broker| broker.0),
        "to": one.to.0,
        "reason": one.reason,
        "bytes": one.bytes,
        "transferred_bytes": one.transferred_bytes,
    })
}

/// Formats a part of a size as "25% of 4.0GiB". The two are measured at different times, so the part
/// can be the larger one.
pub fn share(part: u64, whole: u64) -> String {
    let percent = (u128::from(part.min(whole)) * 100).checked_div(whole.into());
    format!("{}% of {}", percent.unwrap_or(100), size(whole))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_rounded_down_and_never_exceeds_the_whole() {
        assert_eq!(share(4095, 4096), "99% of 4.0KiB");
        assert_eq!(share(u64::MAX, 4096), "100% of 4.0KiB");
        assert_eq!(share(0, 0), "100% of 0B");
    }
}
