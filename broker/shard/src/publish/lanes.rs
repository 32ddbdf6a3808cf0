//! One connection's lanes: one per producer and queue, looked up by that pair or by an attempt's
//! token.

use std::collections::HashMap;
use std::time::Instant;

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{ProducerHandle, QueueId};
use bellwether_protocol::names::{ProducerName, RoutingKey};
use rustc_hash::FxHashMap;

use super::LANES_MAX;
use super::lane::{Dispatch, Lane, Part, PartOutcome};
use super::ports::LeaderLookup;
use super::sequence_gap::SequenceGap;

/// The low bits of a token count attempts. The remaining bits are the lane's index.
const TOKEN_COUNTER_BITS: u32 = 40;

/// A slab of lanes. A lane keeps its index while its pair is in the map, because tokens contain the
/// index.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    lanes: Vec<Option<Lane>>,
    by_pair: FxHashMap<(ProducerHandle, QueueId), usize>,
    /// The lane that each producer last reached through a queue name. At most one entry per lane.
    by_name: HashMap<(ProducerHandle, RoutingKey), usize>,
    free: Vec<usize>,
    attempts: u64,
    /// Lanes that may have something to send.
    ready: Vec<usize>,
    /// Lanes created since the last dispatch, with their producers.
    created: Vec<(ProducerHandle, usize)>,
    /// Lanes waiting for a leader or a timer.
    blocked: Vec<usize>,
    /// The number of lanes that survived the last eviction.
    busy: usize,
    /// An outcome since the last dispatch may have freed memory for the copy of another part.
    has_outcome: bool,
}

impl Lanes {
    /// Whether idle lanes must be evicted before `pair` gets one. Eviction scans every lane, so if
    /// most are busy, as in a fan-out to 10,000 queues, it waits until their number has doubled.
    pub fn needs_eviction_for(&self, pair: &(ProducerHandle, QueueId)) -> bool {
        self.by_pair.len() >= LANES_MAX.max(2 * self.busy) && !self.by_pair.contains_key(pair)
    }

    /// Adds a part to the pair's lane, creating the lane if needed. `name` is the producer's name.
    /// `broken` is its producer-wide gap, which a new lane inherits in case an evicted lane had it.
    /// `by_name` is the queue's name, if a client retry goes to whichever queue has it by then.
    pub fn push(
        &mut self,
        pair: (ProducerHandle, QueueId),
        name: &Option<ProducerName>,
        broken: &Option<SequenceGap>,
        by_name: Option<&RoutingKey>,
        part: Part,
    ) -> Option<PartOutcome> {
        let at = self.by_pair.get(&pair).copied().unwrap_or_else(|| {
            let lane = Lane::new(pair.1, name.clone(), broken.clone());
            self.add(pair, lane)
        });
        if let Some(queue_name) = by_name
            && !std::mem::replace(&mut self.lane(at).addressed_by_name, true)
        {
            self.inherit_gap_by_name(pair.0, queue_name, at);
        }
        let answer = self.lane(at).push(part);
        self.mark_ready(at);
        answer
    }

    /// Handles a queue that was deleted and redeclared under the same name. The client resends by
    /// name whatever the old queue left unconfirmed. If the new queue stored higher sequence
    /// numbers first, it would confirm the lower ones as duplicates (guarantee G1).
    fn inherit_gap_by_name(&mut self, handle: ProducerHandle, name: &RoutingKey, at: usize) {
        if let Some(former) = self.by_name.insert((handle, name.clone()), at)
            && let Some(undone) = self.lane(former).outstanding_gap()
        {
            self.lane(at).record_gap(undone);
        }
    }

    /// Does the same for new lanes that reach the redeclared queue through an exchange, before they
    /// send anything.
    fn inherit_gaps_of_created(&mut self, leaders: &dyn LeaderLookup) {
        for (handle, at) in std::mem::take(&mut self.created) {
            if self.by_name.is_empty() || self.lane(at).addressed_by_name {
                continue;
            }
            let name = leaders.default_routing_key(self.lane(at).queue);
            if let Some(former) = name.and_then(|name| self.by_name.get(&(handle, name)).copied())
                && let Some(undone) = self.lane(former).outstanding_gap()
            {
                self.lane(at).record_gap(undone);
            }
        }
    }

    fn lane(&mut self, at: usize) -> &mut Lane {
        self.lanes[at].as_mut().expect("lanes in the maps exist")
    }

    fn add(&mut self, pair: (ProducerHandle, QueueId), lane: Lane) -> usize {
        let lane = Some(lane);
        let at = match self.free.pop() {
            Some(at) => {
                self.lanes[at] = lane;
                at
            }
            None => {
                self.lanes.push(lane);
                self.lanes.len() - 1
            }
        };
        self.by_pair.insert(pair, at);
        self.created.push((pair.0, at));
        at
    }

    /// Evicts idle lanes. Returns their sequence gaps, which their producers must keep.
    pub fn evict_idle(&mut self) -> Vec<(ProducerHandle, SequenceGap)> {
        let mut broken: Vec<(ProducerHandle, SequenceGap)> = Vec::new();
        let Lanes { lanes, by_pair, free, .. } = self;
        by_pair.retain(|(handle, _), at| {
            let lane = lanes[*at].as_mut().expect("lanes in the map exist");
            if !lane.is_idle() || lane.in_ready_list {
                return true;
            }
            broken.extend(lane.gap.take().map(|broken| (*handle, broken)));
            lanes[*at] = None;
            free.push(*at);
            false
        });
        self.by_name.retain(|_, at| self.lanes[*at].is_some());
        self.busy = self.by_pair.len();
        // A new lane can no longer inherit from an evicted one by name.
        for (handle, gap) in &broken {
            for (_, at) in self.created.iter().filter(|(owner, _)| owner == handle) {
                let lane = self.lanes[*at].as_mut().expect("a new lane is in the ready list");
                lane.record_gap(gap.clone());
            }
        }
        broken
    }

    pub fn count(&self) -> usize {
        self.by_pair.len()
    }

    /// Gives up spare capacity.
    pub fn shrink(&mut self) {
        if self.by_pair.is_empty() {
            // An attempt's token must never be reused.
            *self = Lanes { attempts: self.attempts, ..Lanes::default() };
        }
        for lane in self.lanes.iter_mut().flatten() {
            lane.shrink();
        }
    }

    /// Removes all of a producer's lanes.
    pub fn remove_producer(&mut self, handle: ProducerHandle) {
        let Lanes { lanes, by_pair, free, .. } = self;
        by_pair.retain(|(owner, _), at| {
            if *owner == handle {
                lanes[*at] = None;
                free.push(*at);
            }
            *owner != handle
        });
        self.by_name.retain(|(owner, _), _| *owner != handle);
        self.created.retain(|(owner, _)| *owner != handle);
    }

    /// Handles a leader's outcome for an attempt.
    pub fn handle_outcome(
        &mut self,
        now: Instant,
        token: u64,
        result: Result<(), ErrorBody>,
        answers: &mut Vec<PartOutcome>,
    ) {
        let at = lane_index(token);
        let Some(lane) = self.lanes.get_mut(at).and_then(Option::as_mut) else { return };
        lane.handle_outcome(token, result, now, answers);
        self.has_outcome = true;
        if lane.is_blocked() {
            self.mark_ready(at);
        }
    }

    /// The frame to which an attempt in flight belongs.
    pub fn frame_id_of(&self, token: u64) -> Option<u64> {
        self.lanes.get(lane_index(token))?.as_ref()?.frame_id_of(token)
    }

    /// Undoes an attempt that could not be sent.
    pub fn cancel_attempt(&mut self, now: Instant, token: u64, pause: bool) {
        let at = lane_index(token);
        if let Some(lane) = self.lanes.get_mut(at).and_then(Option::as_mut) {
            lane.cancel_attempt(token, now, pause);
            // Register the timer: no other event may arrive before the backoff ends.
            if !std::mem::replace(&mut lane.in_blocked_list, true) {
                self.blocked.push(at);
            }
            self.mark_ready(at);
        }
    }

    /// Marks all busy lanes ready and cancels their backoff, because leaders may have changed.
    pub fn recheck_leaders(&mut self) {
        for at in 0..self.lanes.len() {
            if let Some(lane) = self.lanes[at].as_mut()
                && !lane.is_idle()
            {
                lane.clear_backoff();
                self.mark_ready(at);
            }
        }
    }

    /// Marks all busy lanes ready, so that they check their timers.
    pub fn tick(&mut self) {
        for at in 0..self.lanes.len() {
            if self.lanes[at].as_ref().is_some_and(|lane| !lane.is_idle()) {
                self.mark_ready(at);
            }
        }
    }

    /// When [`Lanes::tick`] is next due.
    pub fn wake_at(&self) -> Option<Instant> {
        let lane =
            |at: &usize| self.lanes.get(*at).and_then(Option::as_ref).and_then(Lane::wake_at);
        self.blocked.iter().filter_map(lane).min()
    }

    /// Collects the attempts to send now, in order per leader.
    pub fn dispatch(
        &mut self,
        now: Instant,
        leaders: &dyn LeaderLookup,
        out: &mut Vec<Dispatch>,
        answers: &mut Vec<PartOutcome>,
    ) {
        self.inherit_gaps_of_created(leaders);
        if std::mem::take(&mut self.has_outcome) {
            for position in 0..self.blocked.len() {
                let at = self.blocked[position];
                if self.lanes[at].as_ref().is_some_and(Lane::awaits_memory) {
                    self.mark_ready(at);
                }
            }
        }
        for at in std::mem::take(&mut self.ready) {
            let Some(lane) = self.lanes[at].as_mut() else { continue };
            lane.in_ready_list = false;
            if lane.is_idle() {
                continue;
            }
            let attempts = &mut self.attempts;
            let token = || {
                *attempts += 1;
                ((at as u64) << TOKEN_COUNTER_BITS) | (*attempts & ((1 << TOKEN_COUNTER_BITS) - 1))
            };
            lane.dispatch(now, leaders, token, out, answers);
            if lane.is_blocked() && !lane.in_blocked_list {
                lane.in_blocked_list = true;
                self.blocked.push(at);
            }
        }
        let lanes = &mut self.lanes;
        self.blocked.retain(|at| {
            let Some(lane) = lanes[*at].as_mut() else { return false };
            lane.in_blocked_list = lane.is_blocked();
            lane.in_blocked_list
        });
    }

    fn mark_ready(&mut self, at: usize) {
        if let Some(lane) = self.lanes[at].as_mut()
            && !lane.in_ready_list
        {
            lane.in_ready_list = true;
            self.ready.push(at);
        }
    }
}

/// The index of the lane that issued `token`.
fn lane_index(token: u64) -> usize {
    (token >> TOKEN_COUNTER_BITS) as usize
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::client::Publish;
    use bellwether_protocol::ids::Seq;
    use bellwether_protocol::message::MessageBlock;
    use bellwether_protocol::names::ExchangeName;
    use bytes::Bytes;
    use uuid::Uuid;

    use super::*;

    /// A message routed to 20,000 queues has as many busy lanes. Scanning all of them for each new
    /// lane would take quadratic time.
    #[test]
    fn eviction_scans_take_linear_time_when_all_lanes_are_busy() {
        let many = 20 * LANES_MAX;
        let producer = ProducerHandle(1);
        let frame = Publish {
            producer,
            first: Seq(1),
            resent: false,
            exchange: ExchangeName::new("events").unwrap(),
            routing_key: RoutingKey::new("").unwrap(),
            messages: MessageBlock::from_messages([(None, Bytes::from_static(b"body"))]),
            mandatory: false,
            route: None,
            waited_ms: 0,
            expected_route: None,
            age_ms: None,
            is_retry: None,
        };
        let (mut lanes, mut looked_at) = (Lanes::default(), 0);
        for n in 0..many {
            let pair = (producer, QueueId(Uuid::from_u128(n as u128)));
            if lanes.needs_eviction_for(&pair) {
                looked_at += lanes.by_pair.len();
                assert!(lanes.evict_idle().is_empty());
            }
            assert!(
                lanes
                    .push(
                        pair,
                        &None,
                        &None,
                        None,
                        Part::new(1, 0, &frame, false, Instant::now(), None)
                    )
                    .is_none()
            );
        }
        assert_eq!(lanes.by_pair.len(), many, "busy lanes must not be evicted");
        assert!(looked_at <= 2 * many, "eviction scanned {looked_at} lanes");
    }
}
