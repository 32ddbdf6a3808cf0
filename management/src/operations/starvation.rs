//! Priority starvation: a quorum queue ranks priority 0 below no priority, and some clients send 0
//! by default.

use bellwether_client::stats::QueueStats;

use super::diagnosis::Explanation;
use super::text::counted;

const ADVICE: &str = "Some clients, such as Go's for AMQP 1.0, send priority 0 by default. To \
    deliver in order of arrival, set the policy key ignore-priorities to true, or declare the queue \
    with x-ignore-priorities.";

/// Adds the messages that starve to a queue's diagnosis.
pub(super) fn add_to(explanation: &mut Explanation, queue: &QueueStats) {
    let outranked = queue.activity.map_or(0, |activity| activity.outranked);
    if outranked > 0 {
        explanation.missing.push(format!(
            "{} starve: a quorum queue delivers priorities 0 to 3 only when no message without a \
             priority is ready.",
            counted(outranked, "message can", "messages can")
        ));
        explanation.advice.push(ADVICE.to_owned());
    }
}
