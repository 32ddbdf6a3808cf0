//! One producer's messages for one queue, in order, until each is answered: what was sent to whom, what has to be sent
//! again, and what may follow what.
//!
//! The trap this guards: were batch k+1 of a named producer accepted by a queue that refused batch k, then a retry of k
//! would look like a duplicate there and be confirmed without having been stored. So every batch that follows another one
//! that is still open names it (`chained`, `previous`), and the leader refuses what does not follow. After a batch has
//! failed for good the lane is *broken*: it refuses everything until the client has gone back.
//!
//! A client that goes back sends everything that is not confirmed again, from the lowest number on: a *pass*. Only a pass that begins after
//! the lane broke has all that the queue lacks. Of one that was under way already a part may have been refused; so nothing more of it is taken,
//! and what a leader did not take of it is not sent again.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bellwether_protocol::client::Publish;
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{QueueId, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};

use super::broken::Broken;
use super::gates::{Lead, Leaders, Leadership};
use super::{
    FORMER_LEADER_GRACE, RETRY_FOR, RETRY_PAUSE_MAX, RETRY_PAUSE_MIN, UNREACHED_FOR, before,
};
use crate::exclusive;

/// One thing to be handed to a leader.
#[derive(Debug)]
pub struct Dispatch {
    pub to: Lead,
    pub token: u64,
    pub queue: QueueId,
    pub producer: Option<ProducerName>,
    pub previous: Seq,
    pub chained: bool,
    pub first: Seq,
    pub resent: bool,
    /// See [`bellwether_protocol::peer::Forward::unsure`].
    pub unsure: bool,
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    pub messages: MessageBlock,
    pub had_since: Instant,
}

/// The part of a frame that goes to one queue: all its messages.
#[derive(Debug)]
pub(super) struct Part {
    pub entry: u64,
    /// Its routing key is the name of its queue, and a retry goes to whichever has that name then.
    pub by_name: bool,
    pass: u64,
    pub first: Seq,
    pub resent: bool,
    unsure: bool,
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    pub messages: MessageBlock,
    /// When its client had it: times to live began then.
    had_since: Instant,
    pub taken_at: Instant,
    attempt: Option<Attempt>,
    /// An earlier attempt ended without saying that it was not stored.
    maybe_stored: bool,
    /// Why the last attempt came to nothing.
    refused: Option<ErrorBody>,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    token: u64,
    chained: bool,
}

impl Part {
    pub fn new(entry: u64, pass: u64, frame: &Publish, unsure: bool, taken_at: Instant) -> Part {
        Part {
            entry,
            by_name: false,
            pass,
            first: frame.first,
            resent: frame.resent,
            unsure,
            exchange: frame.exchange.clone(),
            routing_key: frame.routing_key.clone(),
            messages: frame.messages.clone(),
            had_since: before(taken_at, frame.waited_ms),
            taken_at,
            attempt: None,
            maybe_stored: false,
            refused: None,
        }
    }

    fn last(&self) -> Seq {
        Seq(self.first.0 + u64::from(self.messages.count()) - 1)
    }

    /// Answers `error`, or that nobody knows when an earlier attempt may have been stored.
    pub fn fail(self, error: ErrorBody) -> Answer {
        let maybe = self.maybe_stored || self.attempt.is_some();
        let error = if maybe && error.outcome == Outcome::NotDone {
            ErrorBody::unknown(
                ErrorCode::Unconfirmed,
                format!("it may have been stored before this: {}", error.message),
            )
        } else {
            error
        };
        Answer { entry: self.entry, result: Err(error), behind: Vec::new() }
    }
}

/// What became of one part.
#[derive(Debug)]
pub(super) struct Answer {
    pub entry: u64,
    pub result: Result<(), ErrorBody>,
    /// Entries that have to be answered first: a client that heard of the consequence before the cause could go on
    /// behind what it does not know to have failed.
    pub behind: Vec<u64>,
}

/// See the module.
///
/// *Invariants:* parts stand in the order in which the client sent them; `unsent` counts those without an attempt.
/// Without a producer name nothing is sent behind
/// a part that has to be sent again.
#[derive(Debug)]
pub(super) struct Lane {
    pub queue: QueueId,
    producer: Option<ProducerName>,
    /// The latest pass of the client that anything came in.
    pass: u64,
    parts: VecDeque<Part>,
    /// How many of the parts have no open attempt.
    unsent: usize,
    /// Whether parts without an attempt may stand before such with one. If not, they are the last ones.
    scattered: bool,
    /// To whom the open attempts went.
    lead: Option<Lead>,
    /// Since when there is no way to it.
    unreached_since: Option<Instant>,
    /// Since when another leads, while answers of the former one are awaited.
    former_since: Option<Instant>,
    /// Nothing is sent before.
    hold_until: Option<Instant>,
    refusals: u32,
    /// Without a name: whether the leader has taken something, so that more may follow before the answer.
    open: bool,
    pub broken: Option<Broken>,
    /// Something has come by the name of its queue.
    pub has_name: bool,
    /// Stands in the publisher's list of lanes to look at.
    pub listed: bool,
    /// Stands in the publisher's list of lanes that wait.
    pub held: bool,
}

impl Lane {
    /// `broken`: since when its producer is, for all its lanes.
    pub fn new(queue: QueueId, producer: Option<ProducerName>, broken: Option<Broken>) -> Lane {
        Lane {
            queue,
            producer,
            pass: 0,
            parts: VecDeque::new(),
            unsent: 0,
            scattered: false,
            lead: None,
            unreached_since: None,
            former_since: None,
            hold_until: None,
            refusals: 0,
            open: false,
            broken,
            has_name: false,
            listed: false,
            held: false,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.parts.is_empty()
    }

    fn is_named(&self) -> bool {
        self.producer.is_some()
    }

    /// Whether it was sent before the lane broke, and so must not be sent (again).
    fn is_spoilt(&self, part: &Part) -> bool {
        self.broken.as_ref().is_some_and(|broken| broken.spoils(part.pass))
    }

    /// What its client is going to send again, if the queue is gone: all that has failed, or is not answered yet.
    pub fn left_undone(&self) -> Option<Broken> {
        let open = self.parts.front().map(|part| Broken::at(part.first, self.pass, part.entry));
        open.into_iter().chain(self.broken.clone()).reduce(Broken::and)
    }

    /// Takes a part, or refuses it because the lane is broken.
    pub fn push(&mut self, part: Part) -> Option<Answer> {
        self.pass = part.pass;
        if let Some(broken) = self.broken.as_ref().filter(|broken| broken.spoils(part.pass)) {
            return Some(broken.refuse_part(part));
        }
        self.unsent += 1;
        // A client that goes back may have higher numbers under way: those follow what it sends again, not the other way.
        let at = match self.is_named() {
            true => self.parts.partition_point(|before| before.first <= part.first),
            false => self.parts.len(),
        };
        self.scattered |= at < self.parts.len();
        self.parts.insert(at, part);
        None
    }

    /// When it wants to be looked at again, if time alone would change something.
    pub fn wake_at(&self) -> Option<Instant> {
        let front = self.parts.front()?;
        let deadline = front.taken_at + RETRY_FOR;
        let grace = self.former_since.map(|since| since + FORMER_LEADER_GRACE);
        let hold = self.hold_until;
        [Some(deadline), grace, hold].into_iter().flatten().min()
    }

    /// Whether it waits for a leader, or for time to pass.
    pub fn is_held(&self) -> bool {
        self.hold_until.is_some() || self.former_since.is_some() || self.unsent > 0
    }

    /// The catalog has changed: what waited for that need not wait for the clock.
    pub fn look_again(&mut self) {
        self.hold_until = None;
    }

    /// Says what to send now, and to whom.
    pub fn dispatch(
        &mut self,
        now: Instant,
        leaders: &dyn Leaders,
        mut token: impl FnMut() -> u64,
        out: &mut Vec<Dispatch>,
        answers: &mut Vec<Answer>,
    ) {
        self.expire(now, answers);
        let lead = match leaders.leader(self.queue) {
            Leadership::Led(lead) => lead,
            Leadership::Vacant => return self.wait_or_go(now, leaders, answers),
            Leadership::Gone => {
                let words = "the queue was deleted before the message was confirmed";
                return self.queue_is_gone(words, answers);
            }
        };
        if !self.agree_on(lead, now) {
            return;
        }
        if self.is_better_off_elsewhere(now, leaders) {
            // Sent elsewhere, a client that answers many would send all its answers again, and again, until the session of the one broker is over.
            if exclusive::is(self.queue) && leaders.in_touch() {
                let words = "the broker whose memory the exclusive queue is in does not answer: whoever reads it is gone, or will be";
                return self.queue_is_gone(words, answers);
            }
            return self.send_elsewhere(leaders.instead(self.queue), answers);
        }
        if self.hold_until.is_some_and(|until| now < until) {
            return;
        }
        self.hold_until = None;
        self.refuse_unsent(answers);
        let start = if self.scattered { 0 } else { self.parts.len() - self.unsent };
        for at in start..self.parts.len() {
            if self.parts[at].attempt.is_some() {
                continue;
            }
            if !self.is_named() && !self.may_send_unnamed(at) {
                return;
            }
            let dispatch = self.attempt(at, lead, token());
            out.push(dispatch);
        }
        self.scattered = false;
    }

    /// Nobody leads as far as is known here. Who is out of touch would not hear of one that is elected.
    fn wait_or_go(&mut self, now: Instant, leaders: &dyn Leaders, answers: &mut Vec<Answer>) {
        if !leaders.in_touch() && self.unsent == self.parts.len() {
            return self.send_elsewhere(leaders.instead(self.queue), answers);
        }
        self.hold_until = Some(now + RETRY_PAUSE_MAX);
    }

    /// Whether nothing is at the leader, and nothing is likely to get there from here soon: it was not to be reached for a while, or, on
    /// a broker that is out of touch and would not hear of another one, it does not take anything.
    fn is_better_off_elsewhere(&self, now: Instant, leaders: &dyn Leaders) -> bool {
        let Some(front) = self.parts.front() else { return false };
        let unreached =
            |patience| self.unreached_since.is_some_and(|since| now >= since + patience);
        let is_stuck = unreached(Duration::ZERO) || front.refused.is_some();
        self.unsent == self.parts.len()
            && (unreached(UNREACHED_FOR) || is_stuck && !leaders.in_touch())
    }

    /// Answers everything, so that the client goes to another broker with it.
    fn send_elsewhere(&mut self, instead: Option<BrokerAddress>, answers: &mut Vec<Answer>) {
        while let Some(front) = self.parts.front() {
            let why =
                front.refused.as_ref().map_or("it has no way to a leader", |error| &error.message);
            let words = format!(
                "this broker cannot bring it to the queue's leader, and another one may: connect there and send it again with the same sequence number. What stands in the way here: {why}"
            );
            // An earlier attempt may have been stored: "not done" would be a lie (promise G11).
            let outcome = match front.maybe_stored {
                true => Outcome::Unknown,
                false => Outcome::NotDone,
            };
            let (code, leader) = (ErrorCode::NotLeader, instead.clone());
            self.fail(0, ErrorBody { code, outcome, message: words, leader }, answers);
        }
    }

    /// Without a name no leader can tell what is missing. So until the leader has taken one, they go one by one, and none
    /// overtakes one that has to be sent again.
    fn may_send_unnamed(&self, at: usize) -> bool {
        if self.open {
            !self.scattered || self.parts.iter().skip(at).all(|part| part.attempt.is_none())
        } else {
            at == 0 && self.unsent == self.parts.len()
        }
    }

    /// Makes `lead` the one that attempts go to; `false` while answers of a former leader are awaited.
    fn agree_on(&mut self, lead: Lead, now: Instant) -> bool {
        if self.lead == Some(lead) {
            // Back, or never really gone.
            self.former_since = None;
            return true;
        }
        if self.unsent < self.parts.len() && !self.is_named() {
            let since = *self.former_since.get_or_insert(now);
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
        self.lead = Some(lead);
        self.unreached_since = None;
        self.former_since = None;
        self.hold_until = None;
        self.refusals = 0;
        self.open = false;
        true
    }

    fn attempt(&mut self, at: usize, to: Lead, token: u64) -> Dispatch {
        let Part { first, pass, .. } = self.parts[at];
        // It follows the nearest batch of lower numbers: of its own pass, for the same numbers may be under way in several, cut into frames
        // differently; and of any, for that one may have more.
        let lower = |is_it: fn(u64, u64) -> bool| {
            let before = self.parts.iter().take(at).rev().filter(|before| is_it(before.pass, pass));
            before.map(Part::last).find(|last| *last < first)
        };
        let nearest = lower(|of, pass| of == pass).max(lower(|_, _| true));
        let previous = nearest.filter(|_| self.is_named());
        let part = &mut self.parts[at];
        let chained = previous.is_some();
        part.attempt = Some(Attempt { token, chained });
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
            unsure: part.unsure,
            exchange: part.exchange.clone(),
            routing_key: part.routing_key.clone(),
            messages: part.messages.clone(),
            had_since: part.had_since,
        }
    }

    /// The attempt never left: it is as if it had not been made.
    pub fn undelivered(&mut self, token: u64, now: Instant, pause: bool) {
        if let Some(part) = self
            .parts
            .iter_mut()
            .find(|part| part.attempt.is_some_and(|attempt| attempt.token == token))
        {
            part.attempt = None;
            self.unsent += 1;
            self.scattered = true;
            if pause {
                self.unreached_since.get_or_insert(now);
                self.hold(now);
            }
        }
    }

    /// What a leader says of an attempt. Attempts given up in the meantime are not known any more.
    pub fn outcome(
        &mut self,
        token: u64,
        result: Result<(), ErrorBody>,
        now: Instant,
        answers: &mut Vec<Answer>,
    ) {
        let is_it = |part: &Part| part.attempt.is_some_and(|attempt| attempt.token == token);
        let Some(at) = self.parts.iter().position(is_it) else { return };
        let attempt = self.parts[at].attempt.take().expect("it was found by its attempt");
        self.unsent += 1;
        self.unreached_since = None;
        match result {
            Ok(()) => {
                self.open = true;
                self.refusals = 0;
                let part = self.remove(at);
                answers.push(Answer { entry: part.entry, result: Ok(()), behind: Vec::new() });
            }
            Err(error) => {
                let part = &mut self.parts[at];
                part.maybe_stored |= error.outcome == Outcome::Unknown;
                // Of an exclusive queue there is no other.
                let is_gone = error.code == ErrorCode::NoSuchQueue && exclusive::is(self.queue);
                if is_gone || !is_worth_another_leader(&error, attempt.chained) {
                    return self.fail(at, error, answers);
                }
                // One by one: there may be thousands, each refused because of the one before it.
                if let Some(broken) = self.broken.as_ref().filter(|broken| broken.spoils(part.pass))
                {
                    let refused = broken.clone();
                    let part = self.remove(at);
                    return answers.push(refused.refuse_part(part));
                }
                part.refused = Some(error);
                self.scattered = true;
                self.open = false;
                self.hold(now);
            }
        }
    }

    /// Gives the part at `at` up, and with it everything that must not overtake it.
    fn fail(&mut self, at: usize, error: ErrorBody, answers: &mut Vec<Answer>) {
        let part = self.remove(at);
        if !self.is_named() || self.is_spoilt(&part) {
            answers.push(part.fail(error));
            return;
        }
        let broken = Broken::at(part.first, self.pass, part.entry);
        answers.push(part.fail(error));
        self.breaks(broken);
        // What is under way answers for itself: the leader refuses it if it must.
        self.refuse_unsent(answers);
    }

    /// Its order is broken here, wherever it may be broken already.
    pub fn breaks(&mut self, broken: Broken) {
        self.broken = Some(match self.broken.take() {
            Some(before) => before.and(broken),
            None => broken,
        });
    }

    /// What was sent before the lane broke is not sent (again).
    fn refuse_unsent(&mut self, answers: &mut Vec<Answer>) {
        let Some(broken) = &self.broken else { return };
        if self.pass > broken.pass && !self.parts.iter().any(|part| broken.spoils(part.pass)) {
            self.broken = None;
            return;
        }
        let is_refused = |part: &Part| part.attempt.is_none() && broken.spoils(part.pass);
        if self.unsent == 0 || !self.parts.iter().any(is_refused) {
            return;
        }
        let (refused, left): (VecDeque<Part>, VecDeque<Part>) =
            self.parts.drain(..).partition(is_refused);
        self.parts = left;
        self.unsent -= refused.len();
        if self.unsent == 0 {
            self.scattered = false;
            self.hold_until = None;
        }
        answers.extend(refused.into_iter().map(|part| broken.refuse_part(part)));
    }

    fn expire(&mut self, now: Instant, answers: &mut Vec<Answer>) {
        while let Some(front) = self.parts.front() {
            if now < front.taken_at + RETRY_FOR {
                return;
            }
            let why =
                front.refused.as_ref().map_or("nobody leads the queue", |error| &error.message);
            let words = format!(
                "no leader took it within {} s; the last answer: {why}",
                RETRY_FOR.as_secs()
            );
            let error = if front.maybe_stored || front.attempt.is_some() {
                ErrorBody::unknown(ErrorCode::TimedOut, words)
            } else {
                let code = front.refused.as_ref().map_or(ErrorCode::NotLeader, |error| error.code);
                ErrorBody::not_done(code, words)
            };
            self.fail(0, error, answers);
        }
    }

    fn queue_is_gone(&mut self, words: &str, answers: &mut Vec<Answer>) {
        self.unsent = 0;
        self.scattered = false;
        self.unreached_since = None;
        // Another queue may get its name, and an exclusive one may have been out of reach and no more: then what is sent again, by who heard
        // that nobody knows or heard nothing, must not find later numbers there, and be taken for a duplicate.
        if self.is_named() {
            self.broken = self.left_undone();
        }
        for part in self.parts.drain(..) {
            let error = ErrorBody::not_done(ErrorCode::NoSuchQueue, words);
            answers.push(part.fail(error));
        }
    }

    fn remove(&mut self, at: usize) -> Part {
        let part = self.parts.remove(at).expect("the caller found it there");
        if part.attempt.is_none() {
            self.unsent -= 1;
        }
        part
    }

    fn hold(&mut self, now: Instant) {
        if self.hold_until.is_none_or(|until| until <= now) {
            self.hold_until = Some(now + pause(self.refusals));
            self.refusals = self.refusals.saturating_add(1);
        }
    }
}

/// How long to wait after so many refusals.
fn pause(refusals: u32) -> Duration {
    (RETRY_PAUSE_MIN * 2_u32.saturating_pow(refusals.min(10))).min(RETRY_PAUSE_MAX)
}

/// Whether the error says that this leader, at this moment, was the wrong one to ask.
fn is_worth_another_leader(error: &ErrorBody, chained: bool) -> bool {
    match error.code {
        ErrorCode::NotLeader
        | ErrorCode::Unconfirmed
        | ErrorCode::ShuttingDown
        | ErrorCode::NoSuchQueue => true,
        // The batch before it was refused, or went to another leader: both are sent again in order.
        ErrorCode::OutOfSequence | ErrorCode::ProducerForgotten => chained,
        _ => false,
    }
}
