//! The part of a queue's diagnosis that comes from its leader's statistics.

use std::time::Duration;

use bellwether_client::Client;

use super::diagnosis::{Explanation, Verdict};
use super::facts::Facts;
use super::{deduplication, starvation};

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A leader that reports no statistics adds nothing, because the rest of the diagnosis matters most
/// then.
pub async fn add_to(explanation: &mut Explanation, client: &Client, facts: &Facts) {
    if facts.leader().is_none() || explanation.verdict == Verdict::LeaderUnresponsive {
        return;
    }
    let asking = client.queue_detail(&facts.condition.queue.name);
    let Ok(Ok(detail)) = tokio::time::timeout(QUERY_TIMEOUT, asking).await else { return };
    starvation::add_to(explanation, &detail.stats);
    deduplication::add_to(explanation, &detail.stats);
}
