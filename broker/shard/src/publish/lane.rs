//! A lane: one producer's unanswered messages for one queue. It keeps them in order across retries
//! and leader changes.
//!
//! Deduplication compares sequence numbers. If a queue rejected batch k of a named producer and
//! then accepted batch k+1, a retry of k would look like a duplicate and be confirmed without being
//! stored. So a batch sent while its predecessor is in flight names that predecessor (`chained`,
//! `previous`), and the leader rejects it if the predecessor is missing. A batch that fails
//! permanently leaves a *sequence gap*: the lane rejects everything until the client rewinds.
//!
//! A client rewinds by resending all unconfirmed messages from the lowest sequence number. Each
//! rewind starts a new *pass*. Only a pass that starts after the failure contains everything that
//! the queue lacks. Part of an earlier pass may already have been rejected, so the lane accepts no
//! more of it and does not retry any of it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::client::Publish;
use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{QueueId, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_protocol::publishing_ids::PublishingIds;
use bellwether_telemetry::memory::{Copies, CopyCharge, MemoryRetry};

use super::ports::{LeaderLookup, LeaderTerm, Leadership};
use super::sequence_gap::SequenceGap;
use super::{
    FORMER_LEADER_GRACE, RETRY_BACKOFF_MAX, RETRY_BACKOFF_MIN, RETRY_TIMEOUT, UNREACHABLE_TIMEOUT,
    instant_before,
};
use crate::names::QueueKind;

/// One publish attempt to send to a leader.
#[derive(Debug)]
pub struct Dispatch {
    pub to: LeaderTerm,
    pub token: u64,
    pub queue: QueueId,
    pub producer: Option<ProducerName>,
    pub previous: Seq,
    pub chained: bool,
    pub first: Seq,
    pub resent: bool,
    /// See [`bellwether_protocol::peer::Forward::age_ms`].
    pub age_ms: Option<u64>,
    /// See [`bellwether_protocol::peer::Forward::unsure`].
    pub may_be_rerouted: bool,
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    pub messages: MessageBlock,
    pub created_at: Instant,
    /// See [`bellwether_protocol::peer::Forward::sender`].
    pub sender: Option<Arc<Sender>>,
    /// See [`bellwether_protocol::peer::Forward::ids`].
    pub ids: Option<Arc<PublishingIds>>,
    /// See [`Publish::is_retry`]. A native connection derives `sender` from it.
    pub is_retry: Option<bool>,
    /// See [`Publish::mandatory`]. A native connection adds it to `sender` for a delay queue.
    pub is_mandatory: bool,
}

/// A frame's messages, as routed to one queue.
#[derive(Debug)]
pub(super) struct Part {
    pub frame_id: u64,
    pass: u64,
    pub first: Seq,
    pub resent: bool,
    /// The maximum time from the first send to `received_at`, if known.
    age_ms: Option<u64>,
    may_be_rerouted: bool,
    is_retry: Option<bool>,
    is_mandatory: bool,
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    pub messages: MessageBlock,
    /// When the client library accepted the messages. TTLs count from here.
    created_at: Instant,
    pub received_at: Instant,
    /// Shared by the parts of the frame.
    copies: Option<Arc<Copies>>,
    attempt: Option<Attempt>,
    /// An earlier attempt ended with an unknown outcome.
    maybe_stored: bool,
    /// Why the last attempt failed.
    last_error: Option<ErrorBody>,
}

#[derive(Debug)]
struct Attempt {
    token: u64,
    chained: bool,
    _copy: CopyCharge,
}

impl Part {
    pub fn new(
        frame_id: u64,
        pass: u64,
        frame: &Publish,
        may_be_rerouted: bool,
        received_at: Instant,
        copies: Option<Arc<Copies>>,
    ) -> Part {
        Part {
            frame_id,
            pass,
            first: frame.first,
            resent: frame.resent,
            age_ms: if frame.resent { frame.age_ms } else { Some(0) },
            may_be_rerouted,
            is_retry: frame.is_retry,
            is_mandatory: frame.mandatory,
            exchange: frame.exchange.clone(),
            routing_key: frame.routing_key.clone(),
            messages: frame.messages.clone(),
            created_at: instant_before(received_at, frame.waited_ms),
            received_at,
            copies,
            attempt: None,
            maybe_stored: false,
            last_error: None,
        }
    }

    fn is_sent_as(&self, token: u64) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.token == token)
    }

    fn last(&self) -> Seq {
        Seq(self.first.0 + u64::from(self.messages.count()) - 1)
    }

    /// The maximum time since the first send, if known.
    fn age_ms(&self, now: Instant) -> Option<u64> {
        let held = now.saturating_duration_since(self.received_at);
        self.age_ms?.checked_add(u64::try_from(held.as_millis()).ok()?)
    }

    /// Fails the part with `error`, or with an unknown outcome if an attempt may have been stored.
    pub fn fail(self, error: ErrorBody) -> PartOutcome {
        let maybe = self.maybe_stored || self.attempt.is_some();
        let error = if maybe && error.outcome == Outcome::NotDone {
            ErrorBody::unknown(
                ErrorCode::Unconfirmed,
                format!("an earlier attempt may have been stored: {}", error.message),
            )
        } else {
            error
        };
        PartOutcome { frame_id: self.frame_id, result: Err(error), depends_on: Vec::new() }
    }
}

/// The final outcome of one part.
#[derive(Debug)]
pub(super) struct PartOutcome {
    pub frame_id: u64,
    pub result: Result<(), ErrorBody>,
    /// Frames that must be answered first. A client that saw a rejection before its cause could
    /// resume after a batch that it does not know has failed.
    pub depends_on: Vec<u64>,
}

/// The ordered, unanswered parts of one producer for one queue.
///
/// *Invariants:* parts are in the client's send order. `unsent` counts the parts without an
/// attempt. For an unnamed producer, nothing is sent after a part that must be retried.
#[derive(Debug)]
pub(super) struct Lane {
    pub queue: QueueId,
    producer: Option<ProducerName>,
    /// The client's pass when the latest part arrived.
    pass: u64,
    parts: VecDeque<Part>,
    /// The number of parts with no attempt in flight.
    unsent: usize,
    /// Whether unsent parts may precede parts in flight. If not, all unsent parts are at the back.
    scattered: bool,
    /// The leader that attempts in flight were sent to.
    leader: Option<LeaderTerm>,
    /// When the leader became unreachable.
    unreachable_since: Option<Instant>,
    /// When the leader changed, while outcomes from the former leader are still awaited.
    leader_changed_at: Option<Instant>,
    /// Nothing is sent before this time.
    backoff_until: Option<Instant>,
    /// Set while the next part waits for memory for its copy.
    memory_check_at: Option<Instant>,
    memory_retry: MemoryRetry,
    /// When the first part last waited for that. The wait does not count toward a timeout.
    awaited_memory_at: Option<Instant>,
    rejections: u32,
    /// For an unnamed producer: the leader has accepted a part, so further parts may be pipelined.
    may_pipeline: bool,
    pub gap: Option<SequenceGap>,
    /// The queue had stopped at the last dispatch.
    has_stopped: bool,
    /// A part has been addressed to the queue by name.
    pub addressed_by_name: bool,
    /// The lane is in the publisher's ready list.
    pub in_ready_list: bool,
    /// The lane is in the publisher's blocked list.
    pub in_blocked_list: bool,
}

impl Lane {
    /// `broken` is the producer-wide sequence gap, if any.
    pub fn new(queue: QueueId, producer: Option<ProducerName>, gap: Option<SequenceGap>) -> Lane {
        Lane {
            queue,
            producer,
            pass: 0,
            parts: VecDeque::new(),
            unsent: 0,
            scattered: false,
            leader: None,
            unreachable_since: None,
            leader_changed_at: None,
            backoff_until: None,
            memory_check_at: None,
            memory_retry: MemoryRetry::default(),
            awaited_memory_at: None,
            rejections: 0,
            may_pipeline: false,
            gap,
            has_stopped: false,
            addressed_by_name: false,
            in_ready_list: false,
            in_blocked_list: false,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.parts.is_empty()
    }

    pub fn shrink(&mut self) {
        self.parts.shrink_to_fit();
    }

    fn is_named(&self) -> bool {
        self.producer.is_some()
    }

    /// Whether the part belongs to a pass that the gap invalidates, and so must not be sent or
    /// retried.
    fn is_invalidated(&self, part: &Part) -> bool {
        self.gap.as_ref().is_some_and(|broken| broken.invalidates(part.pass))
    }

    /// The gap that remains if the queue is deleted: everything failed or unanswered, which the
    /// client will resend.
    pub fn outstanding_gap(&self) -> Option<SequenceGap> {
        let open =
            self.parts.front().map(|part| SequenceGap::at(part.first, self.pass, part.frame_id));
        open.into_iter().chain(self.gap.clone()).reduce(SequenceGap::merge)
    }

    /// Adds a part, or rejects it because of a sequence gap.
    pub fn push(&mut self, part: Part) -> Option<PartOutcome> {
        self.pass = part.pass;
        // A stopped queue's own error is final, and spares the client a rewind for each part. If
        // the queue is back, the next dispatch rejects the part because of the gap.
        let gap = self.gap.as_ref().filter(|_| !self.has_stopped);
        if let Some(broken) = gap.filter(|broken| broken.invalidates(part.pass)) {
            return Some(broken.reject_part(part));
        }
        self.unsent += 1;
        // After a rewind, higher sequence numbers may still be in flight. Resent parts go before
        // them.
        let at = match self.is_named() {
            true => self.parts.partition_point(|before| before.first <= part.first),
            false => self.parts.len(),
        };
        self.scattered |= at < self.parts.len();
        self.parts.insert(at, part);
        None
    }

    fn deadline_of(&self, part: &Part) -> Instant {
        self.awaited_memory_at.map_or(part.received_at, |at| at.max(part.received_at))
            + RETRY_TIMEOUT
    }

    /// The lane's next deadline, if any.
    pub fn wake_at(&self) -> Option<Instant> {
        let front = self.parts.front()?;
        let deadline = self.deadline_of(front);
        let grace = self.leader_changed_at.map(|since| since + FORMER_LEADER_GRACE);
        let hold = self.backoff_until;
        [Some(deadline), grace, hold, self.memory_check_at].into_iter().flatten().min()
    }

    /// Whether the lane is waiting for a leader or a timer.
    pub fn is_blocked(&self) -> bool {
        self.backoff_until.is_some() || self.leader_changed_at.is_some() || self.unsent > 0
    }

    pub fn awaits_memory(&self) -> bool {
        self.memory_check_at.is_some()
    }

    /// Cancels the backoff after a catalog change, which may have removed its cause.
    pub fn clear_backoff(&mut self) {
        self.backoff_until = None;
    }

    /// Appends the attempts to send now to `out`, and the parts that failed to `answers`.
    pub fn dispatch(
        &mut self,
        now: Instant,
        leaders: &dyn LeaderLookup,
        mut token: impl FnMut() -> u64,
        out: &mut Vec<Dispatch>,
        answers: &mut Vec<PartOutcome>,
    ) {
        self.expire(now, leaders, answers);
        self.memory_check_at = None;
        let leadership = leaders.leader(self.queue);
        self.has_stopped = leadership == Leadership::Stopped;
        let lead = match leadership {
            Leadership::Led(lead) => lead,
            Leadership::Vacant => return self.wait_or_redirect(now, leaders, answers),
            Leadership::Stopped => {
                return self.fail_all(&leaders.stopped_error(self.queue), answers);
            }
            Leadership::Deleted => {
                let text = "the queue was deleted before the message was confirmed";
                return self.fail_all_as_deleted(text, answers);
            }
        };
        if !self.switch_leader(lead, now) {
            return;
        }
        if self.should_redirect(now, leaders) {
            // Do not redirect. A client that replies to many requesters would resend all its
            // replies repeatedly until the unreachable broker's session expires.
            if QueueKind::of(self.queue).is_reply() && leaders.is_current() {
                let text = "the broker that hosts the reply queue does not answer: its consumer is \
                            gone or soon will be";
                return self.fail_all_as_deleted(text, answers);
            }
            return self.redirect_all(leaders, answers);
        }
        if self.backoff_until.is_some_and(|until| now < until) {
            return;
        }
        self.backoff_until = None;
        self.reject_unsent(answers);
        let start = if self.scattered { 0 } else { self.parts.len() - self.unsent };
        for at in start..self.parts.len() {
            if self.parts[at].attempt.is_some() {
                continue;
            }
            if !self.is_named() && !self.may_send_unnamed(at) {
                return;
            }
            let Part { copies, messages, .. } = &self.parts[at];
            let Some(copy) = Copies::take(copies.as_ref(), messages.len() as u64) else {
                let retry = &mut self.memory_retry;
                self.memory_check_at = copies.as_ref().map(|it| it.retry_at(retry, now));
                if at == 0 {
                    self.awaited_memory_at = Some(now);
                }
                return;
            };
            let dispatch = self.attempt(at, lead, (token(), copy), now);
            out.push(dispatch);
        }
        self.scattered = false;
    }

    /// Handles a queue with no known leader. A broker that cannot reach the coordinator would miss
    /// the election, so it redirects the client.
    fn wait_or_redirect(
        &mut self,
        now: Instant,
        leaders: &dyn LeaderLookup,
        answers: &mut Vec<PartOutcome>,
    ) {
        if !leaders.is_current() && self.unsent == self.parts.len() {
            return self.redirect_all(leaders, answers);
        }
        self.backoff_until = Some(now + RETRY_BACKOFF_MAX);
    }

    /// Whether nothing is in flight and the leader is unlikely to be reached from here soon. Either
    /// it has been unreachable for `UNREACHABLE_TIMEOUT`, or it is failing and this broker cannot
    /// learn of a successor from the coordinator.
    fn should_redirect(&self, now: Instant, leaders: &dyn LeaderLookup) -> bool {
        let Some(front) = self.parts.front() else { return false };
        let unreached =
            |timeout| self.unreachable_since.is_some_and(|since| now >= since + timeout);
        let is_stuck = unreached(Duration::ZERO) || front.last_error.is_some();
        self.unsent == self.parts.len()
            && (unreached(UNREACHABLE_TIMEOUT) || is_stuck && !leaders.is_current())
    }

    /// Fails every part with `NotLeader`, so that the client retries, on another broker if that can
    /// help.
    fn redirect_all(&mut self, leaders: &dyn LeaderLookup, answers: &mut Vec<PartOutcome>) {
        let instead = leaders.alternative_broker(self.queue);
        let awaited = leaders.awaited_brokers(self.queue);
        while let Some(front) = self.parts.front() {
            let why = front
                .last_error
                .as_ref()
                .map_or("no connection to a leader", |error| &error.message);
            let text = awaited.clone().unwrap_or_else(|| {
                format!(
                    "this broker cannot forward the message to the queue's leader; connect to \
                     another broker and resend it with the same sequence number. Cause: {why}"
                )
            });
            // An earlier attempt may have been stored, so "not done" could be false (guarantee
            // G11).
            let outcome = match front.maybe_stored {
                true => Outcome::Unknown,
                false => Outcome::NotDone,
            };
            let (code, leader) = (ErrorCode::NotLeader, instead.clone());
            self.fail(0, ErrorBody { code, outcome, message: text, leader }, answers);
        }
    }

    /// A leader cannot detect gaps for an unnamed producer. So parts are sent one at a time until
    /// the leader accepts one, and none overtakes a part that must be retried.
    fn may_send_unnamed(&self, at: usize) -> bool {
        if self.may_pipeline {
            !self.scattered || self.parts.iter().skip(at).all(|part| part.attempt.is_none())
        } else {
            at == 0 && self.unsent == self.parts.len()
        }
    }

    /// Directs further attempts to `lead`. Returns `false` while outcomes from the former leader
    /// are awaited.
    fn switch_leader(&mut self, lead: LeaderTerm, now: Instant) -> bool {
        if self.leader == Some(lead) {
            // The leader is unchanged, or has come back.
            self.leader_changed_at = None;
            return true;
        }
        if self.unsent < self.parts.len() && !self.is_named() {
            let since = *self.leader_changed_at.get_or_insert(now);
            if now < since + FORMER_LEADER_GRACE {
                return false;
            }
        }
        for part in &mut self.parts {
            if part.attempt.take().is_some() {
                part.maybe_stored = true;
            }
        }
        self.unsent = self.parts.len();
        self.scattered = false;
        self.leader = Some(lead);
        self.unreachable_since = None;
        self.leader_changed_at = None;
        self.backoff_until = None;
        self.rejections = 0;
        self.may_pipeline = false;
        true
    }

    fn attempt(
        &mut self,
        at: usize,
        to: LeaderTerm,
        (token, copy): (u64, CopyCharge),
        now: Instant,
    ) -> Dispatch {
        let Part { first, pass, .. } = self.parts[at];
        // The predecessor is the nearest batch with lower sequence numbers. Search this pass,
        // because several passes may frame the same numbers differently, and search all passes,
        // because another may reach higher.
        let lower = |is_it: fn(u64, u64) -> bool| {
            let before = self.parts.iter().take(at).rev().filter(|before| is_it(before.pass, pass));
            before.map(Part::last).find(|last| *last < first)
        };
        let nearest = lower(|of, pass| of == pass).max(lower(|_, _| true));
        let previous = nearest.filter(|_| self.is_named());
        let part = &mut self.parts[at];
        let chained = previous.is_some();
        part.attempt = Some(Attempt { token, chained, _copy: copy });
        self.unsent -= 1;
        Dispatch {
            to,
            token,
            queue: self.queue,
            producer: self.producer.clone(),
            previous: previous.unwrap_or(Seq(part.first.0.saturating_sub(1))),
            chained,
            first: part.first,
            resent: part.resent || part.maybe_stored,
            age_ms: part.age_ms(now).filter(|_| part.resent || part.maybe_stored),
            may_be_rerouted: part.may_be_rerouted,
            exchange: part.exchange.clone(),
            routing_key: part.routing_key.clone(),
            messages: part.messages.clone(),
            created_at: part.created_at,
            sender: None,
            ids: None,
            is_retry: part.is_retry,
            is_mandatory: part.is_mandatory,
        }
    }

    /// The frame to which an attempt in flight belongs.
    pub fn frame_id_of(&self, token: u64) -> Option<u64> {
        let is_it = |part: &&Part| part.is_sent_as(token);
        self.parts.iter().find(is_it).map(|part| part.frame_id)
    }

    /// Undoes an attempt that was never sent.
    pub fn cancel_attempt(&mut self, token: u64, now: Instant, pause: bool) {
        if let Some(part) = self.parts.iter_mut().find(|part| part.is_sent_as(token)) {
            part.attempt = None;
            self.unsent += 1;
            self.scattered = true;
            if pause {
                self.unreachable_since.get_or_insert(now);
                self.back_off(now);
            }
        }
    }

    /// Handles a leader's outcome for an attempt. Outcomes of abandoned attempts are ignored.
    pub fn handle_outcome(
        &mut self,
        token: u64,
        result: Result<(), ErrorBody>,
        now: Instant,
        answers: &mut Vec<PartOutcome>,
    ) {
        let is_it = |part: &Part| part.is_sent_as(token);
        let Some(at) = self.parts.iter().position(is_it) else { return };
        let attempt = self.parts[at].attempt.take().expect("the part was found by its attempt");
        self.unsent += 1;
        self.unreachable_since = None;
        match result {
            Ok(()) => {
                self.may_pipeline = true;
                self.rejections = 0;
                let part = self.remove(at);
                answers.push(PartOutcome {
                    frame_id: part.frame_id,
                    result: Ok(()),
                    depends_on: Vec::new(),
                });
            }
            Err(error) => {
                let part = &mut self.parts[at];
                part.maybe_stored |= error.outcome == Outcome::Unknown;
                // A reply queue never has another leader.
                let is_gone =
                    error.code == ErrorCode::NoSuchQueue && QueueKind::of(self.queue).is_reply();
                if is_gone || !is_retryable(&error, attempt.chained) {
                    return self.fail(at, error, answers);
                }
                // Reject only this part, without a scan: thousands may fail in a row, each because
                // of its predecessor.
                if let Some(broken) =
                    self.gap.as_ref().filter(|broken| broken.invalidates(part.pass))
                {
                    let refused = broken.clone();
                    let part = self.remove(at);
                    return answers.push(refused.reject_part(part));
                }
                part.last_error = Some(error);
                self.scattered = true;
                self.may_pipeline = false;
                self.back_off(now);
            }
        }
    }

    /// Fails the part at `at`, and every unsent part that must not overtake it.
    fn fail(&mut self, at: usize, error: ErrorBody, answers: &mut Vec<PartOutcome>) {
        let part = self.remove(at);
        if !self.is_named() || self.is_invalidated(&part) {
            answers.push(part.fail(error));
            return;
        }
        let broken = SequenceGap::at(part.first, self.pass, part.frame_id);
        answers.push(part.fail(error));
        self.record_gap(broken);
        // Parts in flight get their own outcome: the leader rejects them if necessary.
        self.reject_unsent(answers);
    }

    /// Records a sequence gap, merging it with any existing one.
    pub fn record_gap(&mut self, broken: SequenceGap) {
        self.gap = Some(match self.gap.take() {
            Some(before) => before.merge(broken),
            None => broken,
        });
    }

    /// Rejects the unsent parts that the gap invalidates, and clears the gap once it is obsolete.
    fn reject_unsent(&mut self, answers: &mut Vec<PartOutcome>) {
        let Some(broken) = &self.gap else { return };
        if self.pass > broken.pass && !self.parts.iter().any(|part| broken.invalidates(part.pass)) {
            self.gap = None;
            return;
        }
        let is_refused = |part: &Part| part.attempt.is_none() && broken.invalidates(part.pass);
        if self.unsent == 0 || !self.parts.iter().any(is_refused) {
            return;
        }
        let (refused, left): (VecDeque<Part>, VecDeque<Part>) =
            self.parts.drain(..).partition(is_refused);
        self.parts = left;
        self.unsent -= refused.len();
        if self.unsent == 0 {
            self.scattered = false;
            self.backoff_until = None;
        }
        answers.extend(refused.into_iter().map(|part| broken.reject_part(part)));
    }

    fn expire(&mut self, now: Instant, leaders: &dyn LeaderLookup, answers: &mut Vec<PartOutcome>) {
        while let Some(front) = self.parts.front() {
            if now < self.deadline_of(front) {
                return;
            }
            let last_error = || front.last_error.as_ref().map(|error| error.message.clone());
            let why = leaders.awaited_brokers(self.queue).or_else(last_error);
            let why = why.as_deref().unwrap_or("the queue has no leader");
            let text = format!(
                "no leader accepted the message within {} s; last error: {why}",
                RETRY_TIMEOUT.as_secs()
            );
            let error = if front.maybe_stored || front.attempt.is_some() {
                ErrorBody::unknown(ErrorCode::TimedOut, text)
            } else {
                let code =
                    front.last_error.as_ref().map_or(ErrorCode::NotLeader, |error| error.code);
                ErrorBody::not_done(code, text)
            };
            self.fail(0, error, answers);
        }
    }

    fn fail_all_as_deleted(&mut self, text: &str, answers: &mut Vec<PartOutcome>) {
        self.fail_all(&ErrorBody::not_done(ErrorCode::NoSuchQueue, text), answers);
    }

    fn fail_all(&mut self, error: &ErrorBody, answers: &mut Vec<PartOutcome>) {
        self.unsent = 0;
        self.scattered = false;
        self.unreachable_since = None;
        self.backoff_until = None;
        self.leader_changed_at = None;
        // A new queue may reuse the name, a stopped queue may be recovered, and a reply queue may
        // only have been unreachable. Record a gap, so that a resend after an unknown or missing
        // outcome cannot find later sequence numbers there and be mistaken for a duplicate.
        if self.is_named() {
            self.gap = self.outstanding_gap();
        }
        for part in self.parts.drain(..) {
            answers.push(part.fail(error.clone()));
        }
    }

    fn remove(&mut self, at: usize) -> Part {
        let part = self.parts.remove(at).expect("the caller passes a valid index");
        if part.attempt.is_none() {
            self.unsent -= 1;
        }
        part
    }

    fn back_off(&mut self, now: Instant) {
        if self.backoff_until.is_none_or(|until| until <= now) {
            self.backoff_until = Some(now + pause(self.rejections));
            self.rejections = self.rejections.saturating_add(1);
        }
    }
}

/// The exponential backoff after `refusals` consecutive rejections.
fn pause(refusals: u32) -> Duration {
    (RETRY_BACKOFF_MIN * 2_u32.saturating_pow(refusals.min(10))).min(RETRY_BACKOFF_MAX)
}

/// Whether the error is transient, so that a retry on this or another leader may succeed.
fn is_retryable(error: &ErrorBody, chained: bool) -> bool {
    match error.code {
        ErrorCode::NotLeader
        | ErrorCode::Unconfirmed
        | ErrorCode::ShuttingDown
        | ErrorCode::NoSuchQueue => true,
        // The predecessor was rejected or went to another leader. Both are resent in order.
        ErrorCode::OutOfSequence | ErrorCode::ProducerForgotten => chained,
        _ => false,
    }
}
