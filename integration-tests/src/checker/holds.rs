//! Who holds what (promise G6), as far as consumers tell that know exactly on which attachment they got a message. Pure.
//!
//! A consumer may lose its attachment without knowing it yet: its leader has noticed first, and gives what it held to somebody else, in the
//! same epoch. So two who seem to have one message are a suspicion. It becomes a violation when the leader has answered both something that
//! they sent after that moment: then both were attached at it, and neither had let go.

mod terms;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use terms::Share;
pub use terms::Terms;

use super::requeue_order::RequeueOrder;
use super::{Checker, Delivered, MessageId, Outcome, QueueIndex, Violation};

/// Suspicions that are kept. Each is decided, or falls away, with the next answer or the end of an attachment; and one defect raises many.
const SUSPICIONS_MAX: usize = 1_000;

/// One attachment of a consumer to a queue's leader: as long as it lasts, what was delivered on it is that consumer's until it lets go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attachment {
    queue: QueueIndex,
    number: u64,
}

impl Attachment {
    pub(super) fn queue(self) -> QueueIndex {
        self.queue
    }
}

impl std::fmt::Display for Attachment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a{}", self.number)
    }
}

/// A place in the order in which things were told, which is certain whatever the clocks say.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

/// What a consumer does with messages that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settling {
    /// An ack or a reject: nobody else may have them until it has failed.
    ForGood,
    /// Anybody may have them from the moment on at which this is sent.
    Return,
}

/// What a leader answered to a settle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Done,
    /// "Not yours": refused because this consumer does not hold all of it.
    Stale,
    /// Not done for another reason, or unknown: nothing follows of who has them.
    Other,
}

/// The attachments of a queue, and what is out on them.
#[derive(Debug, Default)]
pub(super) struct Holds {
    now: u64,
    attached: BTreeMap<u64, Attached>,
    /// By offset: who has it. Mostly one.
    held: BTreeMap<u64, Vec<Hold>>,
    /// It serves one consumer at a time.
    serves_one: bool,
    /// A policy may give it retry delays, which reorder requeued messages.
    may_get_delays: bool,
    suspicions: VecDeque<Suspicion>,
}

#[derive(Debug)]
struct Attached {
    epoch: u64,
    share: Share,
    order: Option<RequeueOrder>,
}

#[derive(Debug)]
struct Hold {
    by: u64,
    /// When an ack or a reject of it was sent that is not answered yet.
    settling: Option<Moment>,
    /// Delivered on this attachment, and not left over from an earlier one.
    fresh: bool,
    /// From then on it may be anybody's.
    until: Option<Duration>,
}

#[derive(Clone, Debug)]
struct Suspicion {
    offset: u64,
    message: MessageId,
    epoch: u64,
    /// It arose here.
    since: Moment,
    wrong: Wrong,
    /// What is still to be proven.
    open: Vec<Proof>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wrong {
    HeldTwice { by: [u64; 2] },
    TakenAway { from: u64 },
    BothServed { by: [u64; 2] },
}

/// That an attachment held the message when the suspicion arose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    /// It had let nothing go: any settle sent after that moment, and done, shows that it was attached.
    Life(u64),
    /// It had sent a settle of this message before: that one has to be done.
    Settle(u64),
}

impl Proof {
    fn is_by(self, number: u64) -> bool {
        matches!(self, Proof::Life(by) | Proof::Settle(by) if by == number)
    }
}

impl Holds {
    fn tick(&mut self) -> Moment {
        self.now += 1;
        Moment(self.now)
    }

    fn attach(&mut self, number: u64, epoch: u64, terms: Terms) {
        self.attached.insert(
            number,
            Attached { epoch, share: Share::new(terms), order: RequeueOrder::new(terms) },
        );
    }

    /// Nothing more will be proven of it.
    fn detach(&mut self, number: u64) {
        self.attached.remove(&number);
        self.held.retain(|_, holds| {
            holds.retain(|hold| hold.by != number);
            !holds.is_empty()
        });
        self.suspicions.retain(|one| !one.open.iter().any(|proof| proof.is_by(number)));
    }

    /// It has got this message; not fresh: it had it before, and may keep it.
    fn hold(&mut self, number: u64, message: MessageId, offset: u64, fresh: bool, at: Duration) {
        let since = self.tick();
        let Some(epoch) = self.attached.get(&number).map(|attached| attached.epoch) else { return };
        let mut others = self.held.remove(&offset).unwrap_or_default();
        // A consumer with a time-out is never one of a queue that serves one at a time: what expires need not be counted for that.
        others.retain(|other| other.until.is_none_or(|until| at < until));
        for other in &others {
            // What was held in an older epoch may be claimed in the new one, or not: who had it does not know yet.
            if self.attached.get(&other.by).is_some_and(|attached| attached.epoch == epoch) {
                let before = match other.settling {
                    None => Proof::Life(other.by),
                    Some(_) => Proof::Settle(other.by),
                };
                let wrong = Wrong::HeldTwice { by: [other.by, number] };
                let open = vec![before, Proof::Life(number)];
                self.suspect(Suspicion { offset, message, epoch, since, wrong, open });
            }
        }
        if let Some(other) = self.served_beside(number, epoch).filter(|_| fresh) {
            let wrong = Wrong::BothServed { by: [other, number] };
            let open = vec![Proof::Life(other), Proof::Life(number)];
            self.suspect(Suspicion { offset, message, epoch, since, wrong, open });
        }
        let Some(Attached { share, .. }) = self.attached.get_mut(&number) else { return };
        others.retain(|other| {
            let again = other.by == number;
            if again && other.settling.is_none() {
                share.lets_go(other.fresh);
            }
            !again
        });
        share.takes(fresh);
        others.push(Hold { by: number, settling: None, fresh, until: share.keeps_until() });
        self.held.insert(offset, others);
    }

    /// Where one consumer is served at a time: another one that has something in hand which it got in this epoch.
    fn served_beside(&self, number: u64, epoch: u64) -> Option<u64> {
        let mut others = self.attached.iter().filter(|_| self.serves_one);
        let is_served = |(by, other): &(&u64, &Attached)| {
            **by != number && other.epoch == epoch && other.share.fresh > 0
        };
        others.find(is_served).map(|(by, _)| *by)
    }

    /// It is about to send a settle of these.
    fn settle(&mut self, number: u64, offsets: &[u64], settling: Settling) -> Moment {
        let now = self.tick();
        if let Some(order) = self.attached.get_mut(&number).and_then(|one| one.order.as_mut()) {
            order.settling(offsets, settling == Settling::Return);
        }
        for offset in offsets {
            let Some(holds) = self.held.get_mut(offset) else { continue };
            for hold in holds.iter_mut().filter(|hold| hold.by == number) {
                if let (None, Some(attached)) = (hold.settling, self.attached.get_mut(&number)) {
                    attached.share.lets_go(hold.fresh);
                }
                hold.settling = Some(now);
            }
            if settling == Settling::Return {
                self.let_go(number, *offset);
            }
        }
        now
    }

    /// A settle that was sent at `sent` is answered. What is proven by that.
    fn answer(
        &mut self,
        number: u64,
        sent: Moment,
        settled: &[(u64, MessageId)],
        answer: Answer,
        at: Duration,
    ) -> Vec<Suspicion> {
        let now = self.tick();
        let may_have_expired = self.may_have_expired(number, settled, at);
        let offsets: Vec<u64> = settled.iter().map(|(offset, _)| *offset).collect();
        let mut held = None;
        for &(offset, message) in settled {
            let holds = self.held.get(&offset).into_iter().flatten();
            // Not what came again since.
            if holds.clone().any(|hold| hold.by == number && hold.settling == Some(sent)) {
                held = held.or(Some((offset, message)));
                self.let_go(number, offset);
            }
        }
        let is_of_it = |one: &Suspicion, proof: &Proof| {
            *proof == Proof::Settle(number) && offsets.contains(&one.offset)
        };
        match answer {
            Answer::Done => {
                for one in &mut self.suspicions {
                    let lived = sent > one.since;
                    let mut open = std::mem::take(&mut one.open);
                    open.retain(|proof| {
                        !(is_of_it(one, proof) || lived && *proof == Proof::Life(number))
                    });
                    one.open = open;
                }
            }
            Answer::Stale | Answer::Other => {
                // It had let go of it, and nobody knows when.
                self.suspicions.retain(|one| !one.open.iter().any(|proof| is_of_it(one, proof)));
            }
        }
        if let (Answer::Stale, Some((offset, message)), Some(attached)) =
            (answer, held.filter(|_| !may_have_expired), self.attached.get(&number))
        {
            // Said also of a consumer that the leader has just closed, which it is about to hear: then nothing more is done for it.
            let (epoch, since) = (attached.epoch, now);
            let wrong = Wrong::TakenAway { from: number };
            let open = vec![Proof::Life(number)];
            self.suspect(Suspicion { offset, message, epoch, since, wrong, open });
        }
        let (proven, open) = self.suspicions.drain(..).partition(|one| one.open.is_empty());
        self.suspicions = open;
        proven.into()
    }

    /// Whether the time is over that this consumer had for one of these. Then all may be refused.
    fn may_have_expired(&self, number: u64, settled: &[(u64, MessageId)], at: Duration) -> bool {
        let terms = self.attached.get(&number).and_then(|attached| attached.share.keeps_until());
        let holds = |offset: &u64| {
            let mut holds = self.held.get(offset).into_iter().flatten();
            holds.any(|hold| hold.by == number && hold.until.is_some_and(|until| at < until))
        };
        terms.is_some() && !settled.iter().all(|(offset, _)| holds(offset))
    }

    fn let_go(&mut self, number: u64, offset: u64) {
        if let Some(holds) = self.held.get_mut(&offset) {
            holds.retain(|hold| hold.by != number);
            if holds.is_empty() {
                self.held.remove(&offset);
            }
        }
    }

    fn suspect(&mut self, suspicion: Suspicion) {
        if self.suspicions.len() == SUSPICIONS_MAX {
            self.suspicions.pop_front();
        }
        self.suspicions.push_back(suspicion);
    }

    /// How much is held in memory.
    #[cfg(test)]
    pub fn size(&self) -> usize {
        self.attached.len() + self.held.len() + self.suspicions.len()
    }
}

/// What consumers tell that know their attachments.
impl Checker {
    /// A consumer is attached to the queue's leader, which leads in this epoch.
    pub fn attached(
        &mut self,
        queue: QueueIndex,
        epoch: u64,
        terms: impl Into<Terms>,
    ) -> Attachment {
        self.attachments += 1;
        let number = self.attachments;
        self.queues[queue.0].holds.attach(number, epoch, terms.into());
        Attachment { queue, number }
    }

    /// A policy may give this queue retry delays, unless it has a single active consumer.
    pub fn may_get_delays(&mut self, queue: QueueIndex) {
        self.queues[queue.0].holds.may_get_delays = true;
    }

    /// This queue serves one consumer at a time: never two that got something in one epoch and have it in hand.
    pub fn serves_one(&mut self, queue: QueueIndex) {
        self.queues[queue.0].holds.serves_one = true;
    }

    /// A consumer that pulls is about to ask for so many more. To be told before it does.
    pub fn asks(&mut self, by: Attachment, messages: u32, at: Duration) {
        if let Some(attached) = self.queues[by.queue.0].holds.attached.get_mut(&by.number) {
            attached.share.asks(u64::from(messages), at);
        }
    }

    /// A pull is over: the leader has handed over so many since this consumer attached.
    pub fn pulled(&mut self, by: Attachment, total: u64) {
        if let Some(attached) = self.queues[by.queue.0].holds.attached.get_mut(&by.number) {
            attached.share.was_given(total);
        }
    }

    /// It is attached no more, or about to leave: nothing that was out on it is its own.
    pub(super) fn lets_go_of_all(&mut self, by: Attachment) {
        self.queues[by.queue.0].holds.detach(by.number);
    }

    /// Whether somebody is attached, as far as consumers tell.
    pub(super) fn is_attached(&self, queue: QueueIndex) -> bool {
        !self.queues[queue.0].holds.attached.is_empty()
    }

    /// The leader has let it keep what it held on an earlier attachment. The prefetch does not bound that.
    pub fn claimed(&mut self, at: Attachment, message: MessageId, offset: u64) {
        self.queues[at.queue.0].holds.hold(at.number, message, offset, false, Duration::ZERO);
    }

    /// It has got a message.
    pub(super) fn held(&mut self, by: Attachment, message: MessageId, offset: u64, at: Duration) {
        let holds = &mut self.queues[by.queue.0].holds;
        holds.hold(by.number, message, offset, true, at);
        let Some(attached) = holds.attached.get(&by.number) else { return };
        let (held, prefetch) = attached.share.against_wanted();
        if held > prefetch {
            let queue = self.name(by.queue);
            self.broken(Violation::PrefetchExceeded { queue, consumer: by, held, prefetch });
        }
    }

    /// Checks that no later message has overtaken this one since the consumer requeued it.
    pub(super) fn check_requeue_order(
        &mut self,
        by: Attachment,
        message: MessageId,
        delivered: &Delivered,
    ) {
        let Delivered { offset, returns, .. } = *delivered;
        let holds = &mut self.queues[by.queue.0].holds;
        let is_ordered = holds.serves_one || !holds.may_get_delays;
        let attached = holds.attached.get_mut(&by.number);
        let after = attached.and_then(|one| one.order.as_mut()?.delivered(offset, returns));
        // A mover may hold a requeued message for a while without counting a requeue.
        if let Some(after) = after.filter(|_| is_ordered && !self.is_wandered(by.queue)) {
            let queue = self.name(by.queue);
            self.broken(Violation::RequeueOvertaken { queue, message, offset, after });
        }
    }

    /// It is about to send a settle of these offsets. To be told before it is sent.
    pub fn settling(&mut self, at: Attachment, offsets: &[u64], settling: Settling) -> Moment {
        self.queues[at.queue.0].holds.settle(at.number, offsets, settling)
    }

    /// The leader has answered, on the same attachment, the settle that was sent at this moment.
    pub fn answered(
        &mut self,
        by: Attachment,
        sent: Moment,
        settled: &[(u64, MessageId)],
        answer: Answer,
        at: Duration,
    ) {
        let proven = self.queues[by.queue.0].holds.answer(by.number, sent, settled, answer, at);
        for Suspicion { offset, message, epoch, wrong, .. } in proven {
            let queue = self.name(by.queue);
            let of = |number| Attachment { queue: by.queue, number };
            self.broken(match wrong {
                Wrong::HeldTwice { by } => {
                    Violation::HeldTwice { queue, message, offset, epoch, by: by.map(of) }
                }
                Wrong::BothServed { by } => Violation::BothServed { queue, epoch, by: by.map(of) },
                Wrong::TakenAway { from } => {
                    Violation::TakenAway { queue, message, offset, epoch, from: of(from) }
                }
            });
        }
    }
}

impl Answer {
    /// What is known of a settle with this outcome; `stale`: it was refused as such.
    #[must_use]
    pub fn of(outcome: Outcome, stale: bool) -> Answer {
        match outcome {
            Outcome::Done => Answer::Done,
            Outcome::NotDone if stale => Answer::Stale,
            Outcome::NotDone | Outcome::Unknown => Answer::Other,
        }
    }
}

#[cfg(test)]
mod tests;
