//! The forwarding of published wills to the queues that are bound to their exchange. Each queue has
//! its own *lane*, so a queue that is down does not hold up the others. A lane lists only the ids of
//! its unsent wills, whose contents wait in the state.
//!
//! *Invariant:* a will leaves the state only after all its queues have answered (guarantee G20).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_topics::{Command, Content};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::hub::Hub;

/// The most wills that are routed without a break.
const ROUTED_PER_CALL: usize = 4096;

/// The unsent ids in all lanes at which later wills are not routed yet.
const UNSENT_MAX: usize = 4_000_000;

#[derive(Default)]
pub(super) struct Forwarder {
    /// The id of the last will that was routed.
    routed: u64,
    /// The number of queues that have not answered, by the will's id.
    unanswered: BTreeMap<u64, usize>,
    lanes: BTreeMap<QueueId, Lane>,
    answers: FuturesUnordered<BoxFuture<'static, Sent>>,
}

#[derive(Default)]
struct Lane {
    unsent: VecDeque<u64>,
    bytes_in_flight: u64,
}

struct Sent {
    id: u64,
    queue: QueueId,
    bytes: u64,
}

impl Forwarder {
    /// Adds the next wills to their lanes, oldest first.
    pub fn route(&mut self, hub: &Hub) -> Result<(), ErrorBody> {
        let wills: Vec<_> = (hub.machine().wills_after(self.routed).take(ROUTED_PER_CALL))
            .map(|(id, will)| (id, Arc::clone(will)))
            .collect();
        let mut unsent: usize = self.lanes.values().map(|lane| lane.unsent.len()).sum();
        for (id, will) in wills {
            if unsent >= UNSENT_MAX {
                break;
            }
            let queues = queues_of(hub, &will.content)?;
            match queues.len() {
                0 => hub.commands.tell(&Command::WillForwarded(id)),
                count => _ = self.unanswered.insert(id, count),
            }
            unsent += queues.len();
            for queue in queues {
                self.lanes.entry(queue).or_default().unsent.push_back(id);
            }
            self.routed = id;
        }
        Ok(())
    }

    /// Sends wills and handles the answers, until none is in flight. Cancel-safe.
    pub async fn forward(&mut self, hub: &Hub) {
        loop {
            self.send(hub);
            let Some(sent) = self.answers.next().await else { return };
            self.finish(hub, &sent);
            self.collect_answers(hub);
            tokio::task::yield_now().await;
        }
    }

    /// Leaves the unsent wills to the next steward. Those in flight cannot be recalled, and keep
    /// counting toward the limits until they are answered.
    pub fn resign(&mut self, hub: &Hub) {
        self.collect_answers(hub);
        if self.answers.is_empty() {
            *self = Forwarder::default();
        }
    }

    fn send(&mut self, hub: &Hub) {
        self.lanes.retain(|_, lane| !lane.unsent.is_empty() || lane.bytes_in_flight > 0);
        let mut total: u64 = self.lanes.values().map(|lane| lane.bytes_in_flight).sum();
        for (&queue, lane) in &mut self.lanes {
            while lane.bytes_in_flight < lane_bytes_max(total)
                && !matches!(
                    hub.service.catalog.leader(queue),
                    Leadership::Vacant | Leadership::Stopped
                )
                && let Some(id) = lane.unsent.pop_front()
            {
                let Some(will) = hub.machine().will(id).cloned() else {
                    // Another steward has forwarded it.
                    self.unanswered.remove(&id);
                    continue;
                };
                let sent = Sent { id, queue, bytes: will.content.bytes() };
                lane.bytes_in_flight += sent.bytes;
                total += sent.bytes;
                // A queue's refusal is final, and the publisher has counted it.
                let answer = hub.publish(&will.content, vec![queue]).map(move |_outcome| sent);
                self.answers.push(answer.boxed());
            }
        }
    }

    fn collect_answers(&mut self, hub: &Hub) {
        while let Some(Some(sent)) = self.answers.next().now_or_never() {
            self.finish(hub, &sent);
        }
    }

    fn finish(&mut self, hub: &Hub, sent: &Sent) {
        let lane = self.lanes.get_mut(&sent.queue).expect("a lane outlasts its wills in flight");
        lane.bytes_in_flight -= sent.bytes;
        let Some(queues) = self.unanswered.get_mut(&sent.id) else { return };
        *queues -= 1;
        if *queues == 0 {
            self.unanswered.remove(&sent.id);
            hub.commands.tell(&Command::WillForwarded(sent.id));
        }
    }
}

fn queues_of(hub: &Hub, will: &Content) -> Result<Vec<QueueId>, ErrorBody> {
    let (keys, headers) = (std::slice::from_ref(&will.routing_key), will.headers.as_ref());
    match hub.service.catalog.route_keys(&hub.host, &will.exchange, keys, headers) {
        Ok(targets) => Ok(targets.queues.into_iter().filter(|it| *it != hub.queue).collect()),
        Err(error) if error.code == ErrorCode::CoordinatorUnavailable => Err(error),
        Err(_no_route) => {
            hub.service.metrics.unroutable_messages.increment();
            Ok(Vec::new())
        }
    }
}

/// The bytes in flight at which a lane waits, when all lanes have `total`. It shrinks early, so that
/// many queues that store nothing still leave room for the others.
fn lane_bytes_max(total: u64) -> u64 {
    match total / (1024 * 1024) {
        0..4 => 128 * 1024,
        4..16 => 4 * 1024,
        16.. => 0,
    }
}
