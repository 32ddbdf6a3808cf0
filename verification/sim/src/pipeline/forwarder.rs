//! Carries the transfers of one stage to the next, with the production state machine. Each source
//! process has its own, which dies with it, while its publishes may still arrive.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bellwether_cluster::dead_letter::{MoveTarget, TargetLookup, Transfers};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::RoutingKey;
use bellwether_routing::Targets;
use bellwether_shard::publish::{Dispatch, LeaderLookup, Leadership, RunLimit};
use bellwether_shard::shard::input::{PublishOrigin, QueuePublish, ShardInput};
use parking_lot::Mutex;
use uuid::Uuid;

use super::stage::{ProcessId, Stage};
use crate::process::QUEUE;
use crate::random::Random;

/// What a stage calls the next one's queue. Each cluster calls its own [`QUEUE`].
pub(super) const NEXT_QUEUE: QueueId = QueueId(Uuid::from_u128(0xffff));

/// The usual delay of a publish.
const DELAY_US: u64 = 1_500;
/// The rounds for which a source has not heard of the target's new leader, on average.
const STALE_ROUNDS: u64 = 20;
/// One outcome in this many is lost with its connection.
const OUTCOMES_PER_LOSS: u64 = 100;

/// The outcomes of publishes, by token.
#[derive(Default)]
pub(super) struct Outcomes(Mutex<Vec<(u64, Result<(), ErrorBody>)>>);

impl Outcomes {
    pub fn take(&self) -> Vec<(u64, Result<(), ErrorBody>)> {
        std::mem::take(&mut self.0.lock())
    }
}

impl PublishOrigin for Outcomes {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        self.0.lock().extend(outcomes);
    }
}

pub(super) struct Forwarding {
    /// What the next stage calls this one's queue.
    source: QueueId,
    target: KnownLeader,
    forwarders: BTreeMap<ProcessId, (Transfers, Arc<Outcomes>)>,
    /// The publishes on their way, each with its time of arrival.
    sent: VecDeque<(u64, Dispatch, Arc<Outcomes>)>,
}

impl Forwarding {
    pub fn new(stage: usize) -> Forwarding {
        Forwarding {
            source: QueueId(Uuid::from_u128(0xff00 + stage as u128)),
            target: KnownLeader(Leadership::Vacant),
            forwarders: BTreeMap::new(),
            sent: VecDeque::new(),
        }
    }

    pub fn turn(&mut self, random: &mut Random, now_us: u64, from: &mut Stage, to: &mut Stage) {
        let now = from.now();
        if random.one_in(STALE_ROUNDS) {
            self.target = KnownLeader(to.leader().map_or(Leadership::Vacant, Leadership::Led));
        }
        for (process, mut request) in from.take_transfers() {
            request.source.queue = self.source;
            let (transfers, outcomes) = self.forwarders.entry(process).or_default();
            let started = transfers.start(now, &self.target, request);
            let at_us = now_us + random.delay(DELAY_US);
            for dispatch in started.expect("the batches hold messages") {
                self.sent.push_back((at_us, dispatch, Arc::clone(outcomes)));
            }
        }
        self.deliver(now_us, to);
        self.forwarders.retain(|process, _| from.is_running(*process));
        for (process, (transfers, outcomes)) in &mut self.forwarders {
            for (token, mut result) in outcomes.take() {
                if random.one_in(OUTCOMES_PER_LOSS) {
                    result =
                        Err(ErrorBody::unknown(ErrorCode::Unconfirmed, "the connection broke"));
                }
                transfers.handle_outcome(now, token, result);
            }
            transfers.recheck_leaders(&self.target);
            for (_, carried) in transfers.take_finished(now) {
                from.post(*process, ShardInput::TransferFinished { queue: QUEUE, carried });
            }
        }
    }

    fn deliver(&mut self, now_us: u64, to: &mut Stage) {
        while self.sent.front().is_some_and(|(at_us, ..)| *at_us <= now_us)
            && let Some((_, dispatch, outcomes)) = self.sent.pop_front()
        {
            let Some(leader) = to.process_of(dispatch.to.incarnation) else {
                let error = ErrorBody::not_done(ErrorCode::NotLeader, "it cannot be reached");
                outcomes.outcomes(vec![(dispatch.token, Err(error))]);
                continue;
            };
            let created_at = to.now_of(leader);
            let publish =
                QueuePublish { queue: QUEUE, created_at, ..dispatch.into_publish(outcomes) };
            to.post(leader, ShardInput::Publish(vec![publish]));
        }
    }
}

/// What the source's brokers know of the next queue.
struct KnownLeader(Leadership);

impl LeaderLookup for KnownLeader {
    fn leader(&self, _: QueueId) -> Leadership {
        self.0
    }

    fn stopped_error(&self, _: QueueId) -> ErrorBody {
        unreachable!("no queue of a pipeline stops");
    }

    fn is_current(&self) -> bool {
        true
    }

    fn alternative_broker(&self, _: QueueId) -> Option<BrokerAddress> {
        None
    }

    fn default_routing_key(&self, _: QueueId) -> Option<RoutingKey> {
        None
    }
}

impl TargetLookup for KnownLeader {
    fn has_all_queues(&self) -> bool {
        true
    }

    fn saw_deletion(&self, _: QueueId) -> bool {
        false
    }

    fn move_target(&self, _: QueueId) -> Option<MoveTarget> {
        None
    }

    /// Short publishes, so that a target can store a part of a transfer, and of a step.
    fn run_limit(&self, _: &Targets) -> Option<RunLimit> {
        Some(RunLimit { messages: 3, ..RunLimit::UNLIMITED })
    }
}
