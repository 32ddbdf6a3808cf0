//! The forwarding of published wills to the queues that are bound to their exchange. A queue that
//! is down does not hold up the others.
//!
//! *Invariant:* a will leaves the state only after all its queues have answered (guarantee G20).

use std::collections::BTreeMap;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_topics::{Command, Content};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::hub::Hub;

/// The bytes of unanswered wills at which later ones wait in the state.
const UNANSWERED_BYTES_MAX: u64 = 4 * 1024 * 1024;

#[derive(Default)]
pub(super) struct Forwarder {
    /// The id of the last will that was sent.
    sent: u64,
    /// The size of each, by its id.
    unanswered: BTreeMap<u64, u64>,
    answers: FuturesUnordered<BoxFuture<'static, u64>>,
}

impl Forwarder {
    /// Sends the next wills, oldest first.
    pub fn send(&mut self, hub: &Hub) -> Result<(), ErrorBody> {
        let (catalog, metrics) = (&hub.service.catalog, &hub.service.metrics);
        for (id, will) in self.next_wills(hub) {
            let (keys, headers) = (std::slice::from_ref(&will.routing_key), will.headers.as_ref());
            match catalog.route_keys(&hub.host, &will.exchange, keys, headers) {
                Ok(mut targets) => {
                    targets.queues.retain(|queue| *queue != hub.queue);
                    // A queue's refusal is final, and the publisher has counted it.
                    let answer = hub.publish(&will, targets.queues).map(move |_outcome| id);
                    self.answers.push(answer.boxed());
                    self.unanswered.insert(id, will.bytes());
                }
                Err(error) if error.code == ErrorCode::CoordinatorUnavailable => return Err(error),
                Err(_no_route) => metrics.unroutable_messages.increment(),
            }
            self.sent = id;
        }
        Ok(())
    }

    /// Waits until every will that was sent is answered. Cancel-safe.
    pub async fn collect_answers(&mut self) {
        while let Some(id) = self.answers.next().await {
            self.unanswered.remove(&id);
        }
    }

    /// The command that removes the wills before the first unanswered one, if there are any.
    pub fn due_command(&self, hub: &Hub) -> Option<Command> {
        let through = self.unanswered.keys().next().map_or(self.sent, |first| first - 1);
        let oldest = hub.machine().wills().next()?.0;
        (oldest <= through).then_some(Command::WillsForwarded(through))
    }

    fn next_wills(&self, hub: &Hub) -> Vec<(u64, Content)> {
        let (mut wills, mut bytes) = (Vec::new(), self.unanswered.values().sum::<u64>());
        for (id, will) in hub.machine().wills().skip_while(|(id, _)| *id <= self.sent) {
            if bytes >= UNANSWERED_BYTES_MAX {
                break;
            }
            bytes += will.content.bytes();
            wills.push((id, will.content.clone()));
        }
        wills
    }
}
