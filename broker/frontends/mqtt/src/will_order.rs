//! The order of a client's will and its next connection's messages. The steward forwards the will,
//! so the connection defers each of its queues until the topic log shows that the queue has it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::publish::RETRY_TIMEOUT;

use bellwether_frontends_common::Connection;
use bellwether_frontends_topics::TopicLog;

/// The pause between checks is a quarter of the wait so far, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) struct WillOrder {
    /// The id of the will that each queue must get first.
    awaited: BTreeMap<QueueId, u64>,
    since: Instant,
}

impl WillOrder {
    pub fn new(awaited: BTreeMap<QueueId, u64>, transport: &mut Connection) -> WillOrder {
        for queue in awaited.keys() {
            transport.defer_queue(*queue);
        }
        WillOrder { awaited, since: transport.now }
    }

    /// Resumes the queues that have their wills.
    pub fn check(&mut self, log: &TopicLog, transport: &mut Connection) {
        self.awaited.retain(|queue, will| {
            let has_reached = log.has_will_reached(*will, *queue);
            if has_reached {
                transport.resume_queue(*queue);
            }
            !has_reached
        });
    }

    pub fn check_at(&self, transport: &Connection) -> Option<Instant> {
        transport.has_deferred_parts().then(|| transport.now + self.pause())
    }

    /// Waits until no message waits for a will. Cancel-safe.
    pub async fn wait(&mut self, log: &TopicLog, transport: &mut Connection) {
        while transport.has_deferred_parts() {
            tokio::time::sleep(self.pause()).await;
            self.check(log, transport);
        }
    }

    /// Gives the messages of a closed connection a limited time. None of them was acknowledged.
    pub async fn finish(mut self, log: &TopicLog, transport: &mut Connection) {
        if !transport.has_deferred_parts() {
            return;
        }
        transport.hang_up().await;
        if tokio::time::timeout(RETRY_TIMEOUT, self.wait(log, transport)).await.is_err() {
            let text = "a queue has not stored the client's earlier will";
            transport.refuse_deferred_parts(ErrorBody::not_done(ErrorCode::TimedOut, text));
        }
    }

    fn pause(&self) -> Duration {
        (self.since.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}
