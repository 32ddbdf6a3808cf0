//! The answers that a connection owes for PUBLISH and PUBREL packets. They leave in the order of
//! those packets, and only once their effect is committed (G1).
//!
//! A persistent session's QoS 2 message is *staged*: it goes to the bound queues first, and then to
//! the topic log together with its packet id. A crash in between can repeat it in the queues. In
//! the opposite order, the client's resend would be ignored and the queues would never get it.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll};

use bellwether_mqtt::{Ack, Encoder, Error, Reason};
use bellwether_topics::{Content, Unreleased};
use bytes::BytesMut;
use futures::FutureExt;

use super::errors::of_broker;
use bellwether_frontends_common::Confirm;
use bellwether_frontends_topics::{Commit, Session};

/// The owed answers at which further packets wait.
const OWED_MAX: usize = 4096;

/// The bytes of uncommitted staged messages at which further packets wait.
const STAGED_BYTES_MAX: u64 = 1024 * 1024;

/// The capacity that an empty queue of answers keeps.
const IDLE_CAPACITY: usize = 8;

pub(super) struct Answers {
    owed: VecDeque<Answer>,
    /// The publish tag of the first answer. The others follow it.
    first_tag: u64,
    /// The QoS 2 packet ids that await PUBREL, and whether their PUBREC has been sent.
    received: BTreeMap<u16, bool>,
    /// Those of earlier connections that the client has not used on this one.
    inherited: BTreeMap<u16, Unreleased>,
    staged_bytes: u64,
}

struct Answer {
    step: Ack,
    id: u16,
    state: State,
    staged_bytes: u64,
}

/// What an answer waits for.
pub(super) enum State {
    Publishing,
    Staged(Box<Content>),
    Committing(Commit),
    /// It repeats an unreleased QoS 2 message, and shares that message's outcome.
    Repeat,
    Done(Result<(), Error>),
}

impl Answers {
    pub fn new(unreleased: &[Unreleased]) -> Answers {
        let received = unreleased.iter().map(|it| (it.packet_id, true)).collect();
        let inherited = unreleased.iter().map(|it| (it.packet_id, *it)).collect();
        Answers { owed: VecDeque::new(), first_tag: 0, received, inherited, staged_bytes: 0 }
    }

    /// An earlier connection's publish with this id, at the id's first use on this one.
    pub fn take_inherited(&mut self, id: u16) -> Option<Unreleased> {
        self.inherited.remove(&id)
    }

    /// Frees an id whose PUBREL the log has lost.
    pub fn forget(&mut self, id: u16, session: &Session) {
        self.received.remove(&id);
        session.forget_packet_id(id);
    }

    pub fn is_full(&self) -> bool {
        self.owed.len() >= OWED_MAX || self.staged_bytes >= STAGED_BYTES_MAX
    }

    /// Whether a staged message is unanswered. An ordinary publish could overtake it.
    pub fn has_staged(&self) -> bool {
        self.staged_bytes > 0
    }

    /// Whether a QoS 2 PUBLISH with this id is a repeat (MQTT-4.3.3-10).
    pub fn is_unreleased(&self, id: u16) -> bool {
        self.received.contains_key(&id)
    }

    /// Whether a PUBREL can be handled. One that precedes its PUBREC waits for it.
    pub fn may_release(&self, id: u16) -> bool {
        !self.is_full() && self.received.get(&id) != Some(&false)
    }

    /// The tag of the publish that the next answer is for.
    pub fn next_tag(&self) -> u64 {
        self.first_tag + self.owed.len() as u64
    }

    pub fn push(&mut self, step: Ack, id: u16, state: State) {
        let mut staged_bytes = 0;
        if let State::Staged(content) = &state {
            staged_bytes = content.bytes();
            self.staged_bytes += staged_bytes;
        }
        if step == Ack::Pubrec {
            self.received.entry(id).or_insert(false);
        }
        self.owed.push_back(Answer { step, id, state, staged_bytes });
    }

    /// Handles PUBREL. The client may reuse the id after PUBCOMP, so no broker may remember it then.
    pub fn release(&mut self, id: u16, session: &Session) {
        self.inherited.remove(&id);
        let state = match self.received.remove(&id) {
            None => State::Done(Err(Reason::PacketIdNotFound.because("unknown packet id"))),
            Some(_) if session.is_persistent() => State::Committing(session.release(id)),
            Some(_) => State::Done(Ok(())),
        };
        self.push(Ack::Pubcomp, id, state);
    }

    pub fn confirm(&mut self, Confirm { tag, refusal }: Confirm, session: &Session) {
        let answer = &mut self.owed[(tag - self.first_tag) as usize];
        let is_stored = refusal.is_none();
        let done = State::Done(refusal.map(of_broker).map_or(Ok(()), Err));
        if let State::Staged(content) = std::mem::replace(&mut answer.state, done)
            && is_stored
        {
            answer.state = State::Committing(session.publish_once(answer.id, *content));
        }
    }

    /// Ready when the topic log has decided the first answer.
    pub fn poll_commits(&mut self, task: &mut Context<'_>) -> Poll<()> {
        let mut progress = Poll::Pending;
        for answer in &mut self.owed {
            let State::Committing(commit) = &mut answer.state else { break };
            let Poll::Ready(result) = commit.poll_unpin(task) else { break };
            (answer.state, progress) = (State::Done(result.map_err(of_broker)), Poll::Ready(()));
        }
        progress
    }

    /// Writes the answers that are due. Fails at a refusal that must close the connection.
    pub fn write(&mut self, encoder: Encoder, out: &mut BytesMut) -> Result<(), Error> {
        while let Some(&Answer { step, id, ref state, staged_bytes }) = self.owed.front() {
            let result = match state {
                State::Publishing | State::Staged(_) | State::Committing(_) => return Ok(()),
                State::Repeat => Ok(()),
                State::Done(result) => result.clone(),
            };
            let is_original = step == Ack::Pubrec && !matches!(state, State::Repeat);
            self.owed.pop_front();
            self.first_tag += 1;
            self.staged_bytes -= staged_bytes;
            if is_original {
                self.decide(id, &result);
            }
            match result {
                Ok(()) => encoder.ack(out, step, id),
                Err(error) => encoder.nack(out, step, id, error)?,
            }
        }
        self.owed.shrink_to(IDLE_CAPACITY);
        Ok(())
    }

    /// Records the outcome of a QoS 2 message. A refusal passes to its next repeat, and the last
    /// one frees the id (MQTT-4.3.3-9).
    fn decide(&mut self, id: u16, result: &Result<(), Error>) {
        let is_repeat =
            |answer: &&mut Answer| answer.id == id && matches!(answer.state, State::Repeat);
        if result.is_ok() {
            self.received.insert(id, true);
        } else if let Some(repeat) = self.owed.iter_mut().find(is_repeat) {
            repeat.state = State::Done(result.clone());
        } else {
            self.received.remove(&id);
        }
    }
}
