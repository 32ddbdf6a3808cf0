//! Priority starvation: a quorum queue ranks priority 0 below no priority, and some clients send 0
//! by default.

use std::time::Duration;

use bellwether_client::Client;

use super::diagnosis::{Explanation, Verdict};
use super::facts::Facts;
use super::text::counted;

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

const ADVICE: &str = "Some clients, such as Go's for AMQP 1.0, send priority 0 by default. To \
    deliver in order of arrival, set the policy key ignore-priorities to true, or declare the queue \
    with x-ignore-priorities.";

/// Adds the messages that starve to a queue's diagnosis. A leader that reports no statistics adds
/// nothing, because the rest of the diagnosis matters most then.
pub async fn add_to(explanation: &mut Explanation, client: &Client, facts: &Facts) {
    if facts.leader().is_none() || explanation.verdict == Verdict::LeaderUnresponsive {
        return;
    }
    let asking = client.queue_detail(&facts.condition.queue.name);
    let Ok(Ok(detail)) = tokio::time::timeout(QUERY_TIMEOUT, asking).await else { return };
    let outranked = detail.stats.activity.map_or(0, |activity| activity.outranked);
    if outranked > 0 {
        explanation.missing.push(format!(
            "{} starve: a quorum queue delivers priorities 0 to 3 only when no message without a \
             priority is ready.",
            counted(outranked, "message can", "messages can")
        ));
        explanation.advice.push(ADVICE.to_owned());
    }
}
