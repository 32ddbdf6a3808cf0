//! Will forwarding: the steward sends each published will to the queues that its exchange routes it
//! to. Each queue has its own *lane*, so a queue that is down does not hold up the others. A lane
//! lists only the ids of its unsent wills, whose contents wait in the state.
//!
//! *Invariant:* a will leaves the state only after all its queues have answered (guarantee G20).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::RoutingKey;
use bellwether_protocol::sparkplug;
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_topics::{Command, Content, Message};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::TopicLog;
use super::hub::Hub;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// The most wills that one call of [`Forwarder::route`] handles, because it does not yield.
const ROUTED_PER_CALL: usize = 4096;

/// The newest unforwarded wills of a client that its next connection waits for.
const AWAITED_MAX: usize = 64;

/// Routing pauses while all lanes together list this many unsent wills.
const UNSENT_MAX: usize = 4_000_000;

/// A lane's *window* is the number of bytes in flight at which it stops sending.
const FULL_WINDOW_BYTES: u64 = 128 * KIB;
const REDUCED_WINDOW_BYTES: u64 = 4 * KIB;

/// Every window is reduced while all lanes together have this many bytes in flight.
const REDUCE_WINDOWS_AT_BYTES: u64 = 4 * MIB;

/// No lane sends while all lanes together have this many bytes in flight.
const IN_FLIGHT_BYTES_MAX: u64 = 16 * MIB;

/// How long a will waits after a temporary refusal.
const REFUSAL_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Forwarder {
    /// The id of the last will that was routed.
    last_routed: u64,
    /// The number of queues that have not answered, by the will's id.
    unanswered: BTreeMap<u64, usize>,
    lanes: BTreeMap<QueueId, Lane>,
    /// Each future completes when a queue has answered the publish of one will.
    answers: FuturesUnordered<BoxFuture<'static, Sent>>,
}

/// The wills for one queue.
#[derive(Default)]
struct Lane {
    /// The ids of the wills, oldest first.
    unsent: VecDeque<u64>,
    bytes_in_flight: u64,
}

/// One will that was sent to one queue.
struct Sent {
    will_id: u64,
    queue: QueueId,
    bytes: u64,
    /// An operator's limit or a stopped queue has refused the will, so it must be sent again.
    must_retry: bool,
}

impl Forwarder {
    /// Adds the next wills to their lanes, oldest first.
    pub fn route(&mut self, hub: &Hub) -> Result<(), ErrorBody> {
        let mut unsent: usize = self.lanes.values().map(|lane| lane.unsent.len()).sum();
        for (id, will) in self.unrouted_wills(hub) {
            if unsent >= UNSENT_MAX {
                break;
            }
            let mut queues = queues_of(hub, &will.content)?;
            // A second copy from this steward could follow the client's later messages.
            queues.retain(|queue| !hub.machine().has_will_reached(id, *queue));
            if queues.is_empty() {
                hub.commands.tell(&Command::WillForwarded(id));
            } else {
                self.unanswered.insert(id, queues.len());
            }
            unsent += queues.len();
            for queue in queues {
                let lane = self.lanes.entry(queue).or_default();
                lane.unsent.push_back(id);
            }
            self.last_routed = id;
        }
        Ok(())
    }

    /// Sends wills and handles the answers, until none is in flight. Cancel-safe.
    pub async fn forward(&mut self, hub: &Hub) {
        loop {
            self.send(hub);
            let Some(sent) = self.answers.next().await else { return };
            self.handle_answer(hub, &sent);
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

    pub fn awaits_answers(&self) -> bool {
        !self.answers.is_empty()
    }

    /// Copies the wills out of the state, because routing reads the catalog, and the machine must
    /// not be locked meanwhile.
    fn unrouted_wills(&self, hub: &Hub) -> Vec<(u64, Arc<Message>)> {
        let machine = hub.machine();
        let mut wills = Vec::new();
        for (id, will) in machine.wills_after(self.last_routed).take(ROUTED_PER_CALL) {
            wills.push((id, Arc::clone(will)));
        }
        wills
    }

    /// Sends as many wills as each lane's window allows.
    fn send(&mut self, hub: &Hub) {
        self.lanes.retain(|_, lane| !lane.is_idle());
        let mut total_in_flight: u64 = self.lanes.values().map(|lane| lane.bytes_in_flight).sum();
        for (&queue, lane) in &mut self.lanes {
            while lane.bytes_in_flight < window_bytes(total_in_flight) && !awaits_leader(hub, queue)
            {
                let Some(will_id) = lane.unsent.pop_front() else { break };
                let Some(will) = hub.machine().will(will_id).cloned() else {
                    // Another steward has forwarded the will.
                    self.unanswered.remove(&will_id);
                    continue;
                };
                let sent = Sent { will_id, queue, bytes: will.content.bytes(), must_retry: false };
                lane.bytes_in_flight += sent.bytes;
                total_in_flight += sent.bytes;
                let published = publish(hub, &will.content, queue);
                let answer = async move {
                    let must_retry = published.await.is_err_and(|error| is_temporary(&error));
                    if must_retry {
                        tokio::time::sleep(REFUSAL_RETRY_INTERVAL).await;
                    }
                    Sent { must_retry, ..sent }
                };
                self.answers.push(answer.boxed());
            }
        }
    }

    /// Handles the answers that have arrived, without waiting for more.
    fn collect_answers(&mut self, hub: &Hub) {
        while let Some(Some(sent)) = self.answers.next().now_or_never() {
            self.handle_answer(hub, &sent);
        }
    }

    /// Removes a will from the state once the last of its queues has answered.
    fn handle_answer(&mut self, hub: &Hub, sent: &Sent) {
        let lane = self.lanes.get_mut(&sent.queue).expect("a lane outlasts its wills in flight");
        lane.bytes_in_flight -= sent.bytes;
        if sent.must_retry {
            let place = lane.unsent.partition_point(|id| *id < sent.will_id);
            return lane.unsent.insert(place, sent.will_id);
        }
        let Some(queues_left) = self.unanswered.get_mut(&sent.will_id) else { return };
        *queues_left -= 1;
        if *queues_left == 0 {
            self.unanswered.remove(&sent.will_id);
            hub.commands.tell(&Command::WillForwarded(sent.will_id));
        } else if hub.machine().uses_disk() {
            hub.commands.tell(&Command::WillReached(sent.will_id, sent.queue.0.as_u128()));
        }
    }
}

impl TopicLog {
    /// The queues that may lack a will of this client, each with the id of the last such will.
    pub fn unforwarded_wills(&self, client_id: &str) -> Result<BTreeMap<QueueId, u64>, ErrorBody> {
        let ids: Vec<_> = self.hub.machine().wills_of(client_id).take(AWAITED_MAX).collect();
        let mut awaited = BTreeMap::new();
        for id in ids {
            let Some(will) = self.hub.machine().will(id).cloned() else { continue };
            for queue in queues_of(&self.hub, &will.content)? {
                awaited.entry(queue).or_insert(id);
            }
        }
        Ok(awaited)
    }

    pub fn has_will_reached(&self, id: u64, queue: QueueId) -> bool {
        let has_reached = self.hub.machine().has_will_reached(id, queue);
        // A closed hub has an empty state.
        has_reached && !self.hub.commands.is_closed()
    }
}

impl Lane {
    fn is_idle(&self) -> bool {
        self.unsent.is_empty() && self.bytes_in_flight == 0
    }
}

/// Sends a will to one queue. A leader that refused its group key would refuse the whole batch, with
/// the wills of other clients.
fn publish(hub: &Hub, will: &Content, queue: QueueId) -> BoxFuture<'static, Result<(), ErrorBody>> {
    if let Some(headers) = &will.headers
        && let Err(error) = hub.service.catalog.check_group_keys(&[queue], headers)
    {
        hub.service.metrics.refused_messages.increment();
        return std::future::ready(Err(error)).boxed();
    }
    let routing_key = current_key(hub, will).shortened();
    hub.publish(&Content { routing_key, ..will.clone() }, vec![queue])
}

/// The client may have connected before a change of `mqtt-sparkplug`.
fn current_key(hub: &Hub, will: &Content) -> RoutingKey {
    let topic = Message::new(will.clone(), 0).topic;
    let escaped =
        sparkplug::escaped(&topic, '/').filter(|_| hub.service.catalog.escapes_sparkplug());
    let key = escaped.and_then(|topic| RoutingKey::for_matching(&topic.replace('/', ".")).ok());
    key.unwrap_or_else(|| will.whole_key())
}

/// Whether a refused will is sent again (G20). Any other refusal is final, and has been counted.
fn is_temporary(refusal: &ErrorBody) -> bool {
    matches!(refusal.code, ErrorCode::LimitReached | ErrorCode::QueueStopped)
}

/// The queues that a will is routed to. The topic log is left out, because its subscribers got the
/// will when the machine published it.
fn queues_of(hub: &Hub, will: &Content) -> Result<Vec<QueueId>, ErrorBody> {
    let keys = &[current_key(hub, will)];
    let headers = will.headers.as_ref();
    match hub.service.catalog.route_keys(&hub.host, &will.exchange, keys, headers) {
        Ok(targets) => {
            let queues = targets.queues.into_iter().filter(|queue| *queue != hub.queue);
            Ok(queues.collect())
        }
        Err(error) if error.code == ErrorCode::CoordinatorUnavailable => Err(error),
        Err(_no_route) => {
            hub.service.metrics.unroutable_messages.increment();
            Ok(Vec::new())
        }
    }
}

/// The window of each lane while all lanes together have `total_in_flight` bytes in flight. The
/// window shrinks early, so that many queues that store nothing still leave capacity for the rest.
fn window_bytes(total_in_flight: u64) -> u64 {
    if total_in_flight < REDUCE_WINDOWS_AT_BYTES {
        FULL_WINDOW_BYTES
    } else if total_in_flight < IN_FLIGHT_BYTES_MAX {
        REDUCED_WINDOW_BYTES
    } else {
        0
    }
}

/// Whether a publish to the queue would stay in flight until the queue has a leader.
fn awaits_leader(hub: &Hub, queue: QueueId) -> bool {
    matches!(hub.service.catalog.leader(queue), Leadership::Vacant | Leadership::Stopped)
}
