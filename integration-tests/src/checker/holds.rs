//! Checks the single-holder guarantee (G6), using reports from consumers that know which attachment
//! received each message.
//!
//! A consumer can lose its attachment before it knows: the leader notices first and redelivers the
//! messages to another consumer in the same epoch. Two apparent holders are therefore only a
//! suspicion. It becomes a violation once the leader has answered a later request from each of
//! them, which proves that both were attached and neither had released the message.

mod terms;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use terms::Allowance;
pub use terms::Terms;

use super::requeue_order::RequeueOrder;
use super::{Checker, Delivered, MessageId, Outcome, QueueIndex, Violation};

/// The most suspicions kept. The next answer or detach resolves each, but one defect raises many.
const SUSPICIONS_MAX: usize = 1_000;

/// One attachment of a consumer to a queue's leader. While it lasts, the consumer holds each
/// message delivered on it until it settles that message.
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

/// A logical timestamp: a position in the order of reports, independent of clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

/// How a consumer settles messages that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settling {
    /// An ack or a reject. No other consumer may receive the messages unless the settle fails.
    Final,
    /// A requeue. Any consumer may receive the messages once it is sent.
    Return,
}

/// The leader's answer to a settle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Done,
    /// Refused because this consumer does not hold all of the messages.
    Stale,
    /// Refused for another reason, or unknown. This proves nothing about the holder.
    Other,
}

/// A queue's attachments and their unsettled messages.
#[derive(Debug, Default)]
pub(super) struct Holds {
    now: u64,
    attached: BTreeMap<u64, Attached>,
    /// The holders of each offset, usually one.
    held: BTreeMap<u64, Vec<Hold>>,
    /// Whether the queue has a single active consumer.
    single_active: bool,
    /// A policy may give it retry delays, which reorder requeued messages.
    may_get_delays: bool,
    suspicions: VecDeque<Suspicion>,
}

#[derive(Debug)]
struct Attached {
    epoch: u64,
    allowance: Allowance,
    order: Option<RequeueOrder>,
}

#[derive(Debug)]
struct Hold {
    by: u64,
    /// When a still unanswered ack or reject of the message was sent.
    settling: Option<Moment>,
    /// Delivered on this attachment, rather than claimed from an earlier one.
    fresh: bool,
    /// The ack deadline, after which any consumer may receive the message.
    until: Option<Duration>,
    /// The latest unanswered settle of an earlier delivery to this attachment that had timed out.
    late_settle: Option<Moment>,
}

#[derive(Clone, Debug)]
struct Suspicion {
    offset: u64,
    message: MessageId,
    epoch: u64,
    /// When the suspicion arose.
    since: Moment,
    suspected: Suspected,
    /// The proofs that are still missing.
    open: Vec<Proof>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Suspected {
    HeldTwice { by: [u64; 2] },
    TakenAway { from: u64 },
    BothServed { by: [u64; 2] },
}

/// Evidence that an attachment held the message when the suspicion arose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    /// The consumer had not settled the message. Any later settle that succeeds proves that it was
    /// attached.
    StillAttached(u64),
    /// The consumer had already sent a settle of the message. That settle must succeed.
    Settle(u64),
}

impl Proof {
    fn is_by(self, number: u64) -> bool {
        matches!(self, Proof::StillAttached(by) | Proof::Settle(by) if by == number)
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
            Attached { epoch, allowance: Allowance::new(terms), order: RequeueOrder::new(terms) },
        );
    }

    /// Removes an attachment, with its holds and the suspicions that need a proof from it.
    fn detach(&mut self, number: u64) {
        self.attached.remove(&number);
        self.held.retain(|_, holds| {
            holds.retain(|hold| hold.by != number);
            !holds.is_empty()
        });
        self.suspicions.retain(|one| !one.open.iter().any(|proof| proof.is_by(number)));
    }

    /// Records that an attachment holds a message. `fresh` is false for a claimed message.
    fn hold(&mut self, number: u64, message: MessageId, offset: u64, fresh: bool, at: Duration) {
        let since = self.tick();
        let Some(epoch) = self.attached.get(&number).map(|attached| attached.epoch) else { return };
        let mut others = self.held.remove(&offset).unwrap_or_default();
        let late_settle = others
            .iter()
            .find(|other| other.by == number && other.until.is_some_and(|until| until <= at))
            .and_then(|expired| expired.settling.or(expired.late_settle));
        // Expired holds need not leave `Allowance::fresh`: only queues with a single active
        // consumer use that count, and their consumers have no ack timeout.
        others.retain(|other| other.until.is_none_or(|until| at < until));
        for other in &others {
            // A holder from an older epoch does not know yet whether its claim will succeed.
            if self.attached.get(&other.by).is_some_and(|attached| attached.epoch == epoch) {
                let before = match other.settling {
                    None => Proof::StillAttached(other.by),
                    Some(_) => Proof::Settle(other.by),
                };
                let suspected = Suspected::HeldTwice { by: [other.by, number] };
                let open = vec![before, Proof::StillAttached(number)];
                self.suspect(Suspicion { offset, message, epoch, since, suspected, open });
            }
        }
        if let Some(other) = self.other_active_consumer(number, epoch).filter(|_| fresh) {
            let suspected = Suspected::BothServed { by: [other, number] };
            let open = vec![Proof::StillAttached(other), Proof::StillAttached(number)];
            self.suspect(Suspicion { offset, message, epoch, since, suspected, open });
        }
        let Some(Attached { allowance, .. }) = self.attached.get_mut(&number) else { return };
        others.retain(|other| {
            let again = other.by == number;
            if again && other.settling.is_none() {
                allowance.releases(other.fresh);
            }
            !again
        });
        allowance.takes(fresh);
        let until = allowance.ack_deadline();
        others.push(Hold { by: number, settling: None, fresh, until, late_settle });
        self.held.insert(offset, others);
    }

    /// Whether the ack timeout of the attachment's next message can have passed by `at`.
    pub fn is_next_delivery_overdue(&self, by: Attachment, at: Duration) -> bool {
        let deadline = self.attached.get(&by.number).and_then(|one| one.allowance.next_deadline());
        deadline.is_some_and(|deadline| deadline <= at)
    }

    /// For a queue with a single active consumer: another attachment that holds a message delivered
    /// in this epoch.
    fn other_active_consumer(&self, number: u64, epoch: u64) -> Option<u64> {
        let mut others = self.attached.iter().filter(|_| self.single_active);
        let is_served = |(by, other): &(&u64, &Attached)| {
            **by != number && other.epoch == epoch && other.allowance.fresh > 0
        };
        others.find(is_served).map(|(by, _)| *by)
    }

    /// Records that an attachment is about to settle these offsets.
    fn settle(&mut self, number: u64, offsets: &[u64], settling: Settling) -> Moment {
        let now = self.tick();
        if let Some(order) = self.attached.get_mut(&number).and_then(|one| one.order.as_mut()) {
            order.settling(offsets, settling == Settling::Return);
        }
        for offset in offsets {
            let Some(holds) = self.held.get_mut(offset) else { continue };
            for hold in holds.iter_mut().filter(|hold| hold.by == number) {
                if let (None, Some(attached)) = (hold.settling, self.attached.get_mut(&number)) {
                    attached.allowance.releases(hold.fresh);
                }
                hold.settling = Some(now);
            }
            if settling == Settling::Return {
                self.release(number, *offset);
            }
        }
        now
    }

    /// Records the answer to the settle sent at `sent`, and returns the suspicions that it proves.
    fn answer(
        &mut self,
        number: u64,
        sent: Moment,
        settled: &[(u64, MessageId)],
        answer: Answer,
        at: Duration,
    ) -> Vec<Suspicion> {
        let now = self.tick();
        let may_have_expired = self.may_have_expired(number, sent, settled, at);
        let offsets: Vec<u64> = settled.iter().map(|(offset, _)| *offset).collect();
        let mut held = None;
        for &(offset, message) in settled {
            let holds = self.held.get(&offset).into_iter().flatten();
            // Skip a message that was redelivered after the settle was sent.
            if holds.clone().any(|hold| hold.by == number && hold.settling == Some(sent)) {
                held = held.or(Some((offset, message)));
                self.release(number, offset);
            }
        }
        let concerns_settle = |one: &Suspicion, proof: &Proof| {
            *proof == Proof::Settle(number) && offsets.contains(&one.offset)
        };
        match answer {
            Answer::Done => {
                for one in &mut self.suspicions {
                    let was_attached = sent > one.since;
                    let mut open = std::mem::take(&mut one.open);
                    open.retain(|proof| {
                        !(concerns_settle(one, proof)
                            || was_attached && *proof == Proof::StillAttached(number))
                    });
                    one.open = open;
                }
            }
            Answer::Stale | Answer::Other => {
                // The consumer lost the message at an unknown time.
                self.suspicions
                    .retain(|one| !one.open.iter().any(|proof| concerns_settle(one, proof)));
            }
        }
        if let (Answer::Stale, Some((offset, message)), Some(attached)) =
            (answer, held.filter(|_| !may_have_expired), self.attached.get(&number))
        {
            // The leader also answers `Stale` to a consumer that it has just closed. No later
            // settle of that consumer succeeds, so the suspicion stays unproven.
            let (epoch, since) = (attached.epoch, now);
            let suspected = Suspected::TakenAway { from: number };
            let open = vec![Proof::StillAttached(number)];
            self.suspect(Suspicion { offset, message, epoch, since, suspected, open });
        }
        let (proven, open) = self.suspicions.drain(..).partition(|one| one.open.is_empty());
        self.suspicions = open;
        proven.into()
    }

    /// Whether the ack timeout has passed for any of these messages. The leader may then refuse
    /// all.
    fn may_have_expired(
        &self,
        number: u64,
        sent: Moment,
        settled: &[(u64, MessageId)],
        at: Duration,
    ) -> bool {
        let terms =
            self.attached.get(&number).and_then(|attached| attached.allowance.ack_deadline());
        let holds = |offset: &u64| {
            let mut holds = self.held.get(offset).into_iter().flatten();
            holds.any(|hold| {
                let is_for_earlier_delivery = hold.late_settle.is_some_and(|late| sent <= late);
                let is_in_time = hold.until.is_some_and(|until| at < until);
                hold.by == number && is_in_time && !is_for_earlier_delivery
            })
        };
        terms.is_some() && !settled.iter().all(|(offset, _)| holds(offset))
    }

    fn release(&mut self, number: u64, offset: u64) {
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

    /// The number of entries in memory.
    #[cfg(test)]
    pub fn size(&self) -> usize {
        self.attached.len() + self.held.len() + self.suspicions.len()
    }
}

/// Reports from consumers that track their attachments.
impl Checker {
    /// Records that a consumer attached to the queue's leader of `epoch`.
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

    /// Marks a queue as having a single active consumer: two consumers must never both hold
    /// messages delivered in one epoch.
    pub fn single_active(&mut self, queue: QueueIndex) {
        self.queues[queue.0].holds.single_active = true;
    }

    /// Records a pull of `messages` more. Call this before sending the pull.
    pub fn asks(&mut self, by: Attachment, messages: u32, at: Duration) {
        if let Some(attached) = self.queues[by.queue.0].holds.attached.get_mut(&by.number) {
            attached.allowance.asks(u64::from(messages), at);
        }
    }

    /// Records the end of a pull. The leader has sent `total` messages on this attachment.
    pub fn pulled(&mut self, by: Attachment, total: u64) {
        if let Some(attached) = self.queues[by.queue.0].holds.attached.get_mut(&by.number) {
            attached.allowance.pull_finished(total);
        }
    }

    /// Releases everything that an attachment holds, because it has ended or is about to end.
    pub(super) fn release_all(&mut self, by: Attachment) {
        self.queues[by.queue.0].holds.detach(by.number);
    }

    /// Whether any consumer reports that it is attached.
    pub(super) fn is_attached(&self, queue: QueueIndex) -> bool {
        !self.queues[queue.0].holds.attached.is_empty()
    }

    /// Records that the leader granted a claim from an earlier attachment. Prefetch does not limit
    /// claims.
    pub fn claimed(&mut self, at: Attachment, message: MessageId, offset: u64) {
        self.queues[at.queue.0].holds.hold(at.number, message, offset, false, Duration::ZERO);
    }

    /// Records a delivery on an attachment, and checks the prefetch. A delivery that has timed out
    /// counts as received but not as held.
    pub(super) fn held(
        &mut self,
        by: Attachment,
        message: MessageId,
        delivered: &Delivered,
        has_timed_out: bool,
    ) {
        let holds = &mut self.queues[by.queue.0].holds;
        match holds.attached.get_mut(&by.number).filter(|_| has_timed_out) {
            Some(Attached { allowance, .. }) => {
                allowance.takes(true);
                allowance.releases(true);
            }
            None => holds.hold(by.number, message, delivered.offset, true, delivered.at),
        }
        let Some(attached) = holds.attached.get(&by.number) else { return };
        let (held, prefetch) = attached.allowance.usage_and_limit();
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
        let is_ordered = holds.single_active || !holds.may_get_delays;
        let attached = holds.attached.get_mut(&by.number);
        let after = attached.and_then(|one| one.order.as_mut()?.delivered(offset, returns));
        // A mover may hold a requeued message for a while without counting a requeue.
        if let Some(after) = after.filter(|_| is_ordered && !self.exchanges_messages(by.queue)) {
            let queue = self.name(by.queue);
            self.broken(Violation::RequeueOvertaken { queue, message, offset, after });
        }
    }

    /// Records a settle of these offsets. Call this before sending the settle.
    pub fn settling(&mut self, at: Attachment, offsets: &[u64], settling: Settling) -> Moment {
        self.queues[at.queue.0].holds.settle(at.number, offsets, settling)
    }

    /// Records the leader's answer, on the same attachment, to the settle sent at `sent`.
    pub fn answered(
        &mut self,
        by: Attachment,
        sent: Moment,
        settled: &[(u64, MessageId)],
        answer: Answer,
        at: Duration,
    ) {
        let proven = self.queues[by.queue.0].holds.answer(by.number, sent, settled, answer, at);
        for Suspicion { offset, message, epoch, suspected, .. } in proven {
            let queue = self.name(by.queue);
            let of = |number| Attachment { queue: by.queue, number };
            self.broken(match suspected {
                Suspected::HeldTwice { by } => {
                    Violation::HeldTwice { queue, message, offset, epoch, by: by.map(of) }
                }
                Suspected::BothServed { by } => {
                    Violation::BothServed { queue, epoch, by: by.map(of) }
                }
                Suspected::TakenAway { from } => {
                    Violation::TakenAway { queue, message, offset, epoch, from: of(from) }
                }
            });
        }
    }
}

impl Answer {
    /// Classifies a settle's outcome. `stale` says whether it was refused as stale.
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
