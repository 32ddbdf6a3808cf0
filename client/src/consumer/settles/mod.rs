//! The state machine for pending settles: batches them into ranges and tracks them until confirmed.
//! It has no I/O, clock or tasks.
//!
//! Settles made between two writes share one frame per disposition, identified by a *ticket*.
//! Receipts poll their ticket. A ticket that is resolved and not among the failures is confirmed.

use std::collections::{HashMap, VecDeque};
use std::task::{Poll, Waker};

use bellwether_protocol::client::Settlement;
use bellwether_protocol::ids::{Offset, OffsetRange};

use super::disposition::Disposition;
use super::ranges::Ranges;
use crate::error::{FlushError, SettleError};

/// The maximum number of ranges per frame, far below any frame size limit.
const RANGES_MAX: usize = 4096;

/// The maximum number of open batches. Each failure with a reason of its own needs one.
const FILLING_MAX: usize = 16;

/// A step is held back while the unanswered steps before it have this many bytes.
const STEP_BYTES_IN_FLIGHT_MAX: u64 = 8 * 1024 * 1024;

/// A requeue with a failure was sent without a response.
const LEADER_LOST_AFTER_FAILURE: &str = "the leader was lost before it responded; the message is \
    requeued, but perhaps without its reason and its delay";
/// A settle was sent without a response, and the next leader neither has it nor lets this consumer
/// resend it.
const LEADER_LOST_AFTER_SEND: &str = "the leader was lost before it responded, and the new leader \
    did not confirm the settle; the message may be redelivered";
/// A move was sent without a response, and the next leader did not let this consumer resend it.
const LEADER_LOST_AFTER_MOVE: &str = "the leader was lost before it confirmed the move; a message \
    that has left the queue may have been moved, or removed by another consumer";
/// A step was sent without a response, and the next leader did not let this consumer resend it.
const LEADER_LOST_AFTER_STEP: &str = "the leader was lost before it confirmed the step; either a \
    step or an ack of this message took effect, or the message is redelivered";
/// A settle was not yet sent, and the next leader did not let this consumer keep the message.
const LEADER_LOST_BEFORE_SEND: &str =
    "the leader was lost, and another consumer has the message or will get it";
/// A settle raced with a revocation and got no response.
const REVOKED_WHILE_SETTLING: &str = "a message was requeued while it was being settled, and the \
    leader was lost before it responded; unsettled messages will be redelivered";

/// Identifies a settle frame. Unique over a consumer's lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ticket(u64);

/// One frame of settles.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SettleFrame {
    /// The frame's number on this attachment.
    pub(crate) number: u64,
    pub(crate) disposition: Disposition,
    pub(crate) ranges: Vec<OffsetRange>,
    /// The number of revocations on this attachment before the batch was opened.
    pub(crate) revocations: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Settles {
    /// The number of tickets issued.
    issued: u64,
    /// The size of all steps that were given a ticket.
    step_bytes: u64,
    /// Tickets issued before this attachment, whose frame numbers start at 1.
    before: u64,
    /// The number of revocations on this attachment.
    revocations: u64,
    /// Open batches, at most one per disposition, in ticket order.
    filling: Vec<SettleBatch>,
    /// Sealed batches, either full or awaiting a resend, in ticket order. Bounded by the prefetch.
    sealed: VecDeque<SettleBatch>,
    /// One entry per ticket, starting at the lowest unresolved one.
    open: VecDeque<PendingSettle>,
    /// Failed tickets whose receipts are still held.
    failures: HashMap<Ticket, Failed>,
    /// Whether the consumer is closing, so that it cannot handle a redelivery.
    is_closing: bool,
    /// The settles that have failed since then.
    unconfirmed: Option<FlushError>,
}

#[derive(Debug)]
struct SettleBatch {
    ticket: Ticket,
    disposition: Disposition,
    ranges: Ranges,
    /// Whether it was sent to a previous leader, which may have applied it.
    sent: bool,
    revocations: u64,
}

impl SettleBatch {
    /// An unclaimed message is requeued anyway, but without a reason or a chosen delay. A requeue
    /// that was sent is not repeated, because it would count twice.
    fn needs_claim(&self) -> bool {
        let has_unsent_failure = self.disposition.failure.is_some() && !self.sent;
        self.disposition.settlement != Settlement::Return || has_unsent_failure
    }
}

#[derive(Debug, Default)]
struct PendingSettle {
    progress: Progress,
    /// The leader did not apply the settle, or lost leadership before it knew. The next leader
    /// decides.
    in_doubt: bool,
    /// One of its messages was revoked afterwards, so it refers to an earlier delivery than the one
    /// that may now be outstanding.
    late: bool,
    /// The messages that it removes from the queue. A requeue removes none.
    removed: u64,
    /// [`Settles::step_bytes`] before this ticket.
    step_bytes_before: u64,
    receipts: u32,
    wakers: Vec<Waker>,
}

#[derive(Debug, Default)]
enum Progress {
    #[default]
    Unsent,
    /// Sent. The contents are kept in case no response arrives.
    Sent(Disposition, Vec<OffsetRange>),
    Resolved,
}

impl PendingSettle {
    fn is_resolved(&self) -> bool {
        matches!(self.progress, Progress::Resolved)
    }
}

/// A new leader's decision on a consumer's claim.
#[derive(Debug)]
pub(crate) struct ClaimResult {
    /// The offsets that the consumer holds in the new epoch.
    pub(crate) held: Ranges,
    /// The offsets that are already settled.
    pub(crate) settled: Ranges,
    /// The held offsets that the application requeued while the claim was in flight.
    pub(crate) requeued: Ranges,
}

#[derive(Debug)]
struct Failed {
    error: SettleError,
    receipts: u32,
}

impl Settles {
    /// Adds `range` to the open batch for its disposition.
    pub(crate) fn add(
        &mut self,
        disposition: impl Into<Disposition>,
        range: OffsetRange,
    ) -> Ticket {
        let disposition = disposition.into();
        let has_room = |ranges: &Ranges| {
            let is_bounded = disposition.settlement == Settlement::Move;
            ranges.len() < RANGES_MAX
                && (!is_bounded || ranges.count() + range.count() <= disposition.messages_max())
        };
        // Two equal steps in one frame would publish their messages only once.
        let can_join =
            |frame: &SettleBatch| disposition.step.is_none() && frame.disposition == disposition;
        let at = match self.filling.iter().position(can_join) {
            Some(at) if has_room(&self.filling[at].ranges) => at,
            None if self.filling.len() < FILLING_MAX => self.open_batch(disposition),
            Some(_) | None => {
                // Seal all batches, so that frames are sent in number order.
                self.sealed.extend(self.filling.drain(..));
                self.open_batch(disposition)
            }
        };
        let batch = &mut self.filling[at];
        batch.ranges.insert(range);
        let (ticket, is_requeue) =
            (batch.ticket, batch.disposition.settlement == Settlement::Return);
        if !is_requeue && let Some(open) = self.open_mut(ticket) {
            open.removed += range.count();
        }
        ticket
    }

    /// From now on, failed settles are kept for [`Settles::take_unconfirmed`].
    pub(crate) fn begin_closing(&mut self) {
        self.is_closing = true;
    }

    pub(crate) fn take_unconfirmed(&mut self) -> Option<FlushError> {
        self.unconfirmed.take()
    }

    fn open_batch(&mut self, disposition: Disposition) -> usize {
        self.issued += 1;
        let ticket = Ticket(self.issued);
        let step_bytes_before = self.step_bytes;
        self.step_bytes += disposition.step.as_ref().map_or(0, |step| step.bytes as u64);
        self.open.push_back(PendingSettle { step_bytes_before, ..PendingSettle::default() });
        let ranges = Ranges::default();
        self.filling.push(SettleBatch {
            ticket,
            disposition,
            ranges,
            sent: false,
            revocations: self.revocations,
        });
        self.filling.len() - 1
    }

    /// Handles a revocation. Later settles may refer to redeliveries, so they must not share a
    /// frame with earlier ones.
    pub(crate) fn on_revoked(&mut self, ranges: &[OffsetRange]) {
        self.sealed.extend(self.filling.drain(..));
        self.revocations += 1;
        let taken: Ranges = ranges.iter().copied().collect();
        let is_taken = |range: OffsetRange| taken.intersect(range).next().is_some();
        for open in &mut self.open {
            if let Progress::Sent(_, ranges) = &open.progress {
                open.late |= ranges.iter().copied().any(is_taken);
            }
        }
        let lowest = self.lowest();
        for frame in self.sealed.iter().filter(|frame| frame.ranges.iter().any(is_taken)) {
            let index = frame.ticket.0.checked_sub(lowest.0);
            if let Some(open) = index.and_then(|index| self.open.get_mut(index as usize)) {
                open.late = true;
            }
        }
    }

    /// Fails the settles that raced with a revocation. The next attachment restarts the revocation
    /// count and could not tell them from settles of a redelivery (guarantee G6).
    pub(crate) fn on_detached(&mut self, wake: &mut Vec<Waker>) {
        self.revocations = 0;
        self.sealed.iter_mut().chain(&mut self.filling).for_each(|frame| frame.revocations = 0);
        let open = (self.lowest().0..).map(Ticket).zip(&self.open);
        let late: Vec<Ticket> =
            open.filter(|(_, open)| open.late).map(|(ticket, _)| ticket).collect();
        for ticket in late {
            let at = self.sealed.iter().position(|frame| frame.ticket == ticket);
            let message = REVOKED_WHILE_SETTLING.to_owned();
            let error = match at.and_then(|at| self.sealed.remove(at)).filter(|frame| !frame.sent) {
                Some(unsent) => SettleError::Stale { stale: unsent.ranges.count(), message },
                None => SettleError::Unsettled { message },
            };
            self.fail(ticket, error, wake);
        }
        self.trim();
    }

    /// Registers a receipt that will poll this ticket.
    pub(crate) fn add_receipt(&mut self, ticket: Ticket) {
        if let Some(open) = self.open_mut(ticket) {
            open.receipts += 1;
        }
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.sealed.is_empty() || !self.filling.is_empty()
    }

    /// Whether everything is resolved.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// The next frame to send.
    pub(crate) fn next_frame(&mut self) -> Option<SettleFrame> {
        if self.sealed.is_empty() {
            self.sealed.extend(self.filling.drain(..));
        }
        let next = self.sealed.front()?;
        if next.disposition.step.is_some()
            && self.step_bytes_in_flight_before(next.ticket) >= STEP_BYTES_IN_FLIGHT_MAX
        {
            return None;
        }
        let frame = self.sealed.pop_front()?;
        let ranges = frame.ranges.into_vec();
        if let Some(open) = self.open_mut(frame.ticket) {
            open.progress = Progress::Sent(frame.disposition.clone(), ranges.clone());
        }
        Some(SettleFrame {
            number: frame.ticket.0 - self.before,
            disposition: frame.disposition,
            ranges,
            revocations: frame.revocations,
        })
    }

    fn step_bytes_in_flight_before(&self, ticket: Ticket) -> u64 {
        let index = ticket.0.saturating_sub(self.lowest().0) as usize;
        match (self.open.front(), self.open.get(index)) {
            (Some(oldest), Some(own)) => own.step_bytes_before - oldest.step_bytes_before,
            _ => 0,
        }
    }

    /// Marks this attachment's frames up to `up_to` as committed, except those that failed or are
    /// in doubt.
    pub(crate) fn on_settled(&mut self, up_to: u64, wake: &mut Vec<Waker>) {
        let last = Ticket(self.before.saturating_add(up_to));
        let mut ticket = self.lowest();
        for open in &mut self.open {
            if ticket > last || matches!(open.progress, Progress::Unsent) {
                break;
            }
            if !open.in_doubt {
                open.progress = Progress::Resolved;
                wake.append(&mut open.wakers);
            }
            ticket = Ticket(ticket.0 + 1);
        }
        self.trim();
    }

    /// Fails one frame of this attachment, as not done or unknown.
    pub(crate) fn on_failed(&mut self, number: u64, error: SettleError, wake: &mut Vec<Waker>) {
        let ticket = Ticket(self.before.saturating_add(number));
        // The application has given these messages up, so nothing else would requeue them.
        let instead = match self.open_mut(ticket).map(|open| (&open.progress, open.late)) {
            // The message of a late step was revoked, and may be held as a new delivery.
            Some((Progress::Sent(disposition, _), true)) if disposition.step.is_some() => None,
            Some((Progress::Sent(disposition, ranges), _)) => {
                disposition.after_failure(&error).map(|plain| (plain, ranges.clone()))
            }
            _ => None,
        };
        self.fail(ticket, error, wake);
        self.trim();
        if let Some((plain, ranges)) = instead {
            for range in ranges {
                self.add(plain.clone(), range);
            }
        }
    }

    /// Leaves a frame for the next leader to decide. Later confirms from the current leader do not
    /// cover it.
    pub(crate) fn mark_in_doubt(&mut self, number: u64) {
        if let Some(open) = self.open_mut(Ticket(self.before.saturating_add(number))) {
            open.in_doubt = true;
        }
    }

    fn fail(&mut self, ticket: Ticket, error: SettleError, wake: &mut Vec<Waker>) {
        let Some(open) = self.open_mut(ticket).filter(|open| !open.is_resolved()) else { return };
        open.progress = Progress::Resolved;
        wake.append(&mut open.wakers);
        let PendingSettle { receipts, removed, .. } = *open;
        if self.is_closing && removed > 0 {
            self.unconfirmed.get_or_insert_with(|| FlushError::unsettled(0, &error)).failed +=
                removed;
        }
        if receipts > 0 {
            self.failures.insert(ticket, Failed { error, receipts });
        }
    }

    /// The offsets with unconfirmed settles. Most requeues are excluded: see
    /// [`SettleBatch::needs_claim`].
    pub(crate) fn pending(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        let sent = self.open.iter().flat_map(|open| match &open.progress {
            Progress::Sent(disposition, ranges) if disposition.settlement != Settlement::Return => {
                ranges.as_slice()
            }
            Progress::Sent(..) | Progress::Unsent | Progress::Resolved => &[],
        });
        let unsent = self.sealed.iter().chain(&self.filling);
        let unsent = unsent.filter(|frame| frame.needs_claim());
        sent.copied().chain(unsent.flat_map(|frame| frame.ranges.iter()))
    }

    /// The offsets with unconfirmed settles, including requeues.
    pub(crate) fn unconfirmed(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        let sent = self.open.iter().flat_map(|open| match &open.progress {
            Progress::Sent(_, ranges) => ranges.as_slice(),
            Progress::Unsent | Progress::Resolved => &[],
        });
        let unsent = self.sealed.iter().chain(&self.filling);
        sent.copied().chain(unsent.flat_map(|frame| frame.ranges.iter()))
    }

    /// Applies a claim result to all pending settles. Held offsets are resent, settled ones are
    /// resolved, and the rest are redelivered.
    pub(crate) fn apply_claim_result(&mut self, verdict: &ClaimResult, wake: &mut Vec<Waker>) {
        let unsent: Vec<SettleBatch> =
            self.sealed.drain(..).chain(self.filling.drain(..)).collect();
        let sent = (self.lowest().0..).map(Ticket).zip(&mut self.open);
        let sent = sent.filter_map(|(ticket, open)| {
            open.in_doubt = false;
            match std::mem::take(&mut open.progress) {
                Progress::Sent(disposition, ranges) => {
                    let ranges = ranges.into_iter().collect();
                    Some(SettleBatch { ticket, disposition, ranges, sent: true, revocations: 0 })
                }
                progress => {
                    open.progress = progress;
                    None
                }
            }
        });
        let mut frames: Vec<SettleBatch> = sent.chain(unsent).collect();
        frames.sort_by_key(|frame| frame.ticket);
        let mut rest = Vec::new();
        let mut returned: Ranges = verdict.requeued.iter().collect();
        for frame in frames {
            if frame.needs_claim() {
                rest.extend(self.reconcile_batch(verdict, frame, wake));
                continue;
            }
            // An unclaimed message is already requeued. A claimed one needs an explicit requeue.
            match returned.take_out(frame.ranges.iter()) {
                ranges if ranges.len() > 0 => {
                    self.sealed.push_back(SettleBatch { ranges, ..frame })
                }
                _ if frame.disposition.failure.is_some() => {
                    let message = LEADER_LOST_AFTER_FAILURE.to_owned();
                    self.fail(frame.ticket, SettleError::Unsettled { message }, wake);
                }
                _ => self.resolve(frame.ticket, wake),
            }
        }
        for (disposition, ranges) in rest {
            // Append, so that frames are sent in number order.
            let at = self.open_batch(disposition);
            let frame = self.filling.remove(at);
            if let Some(open) = self.open_mut(frame.ticket) {
                open.removed = ranges.count();
            }
            self.sealed.push_back(SettleBatch { ranges, ..frame });
        }
        self.trim();
        self.before = self.lowest().0 - 1;
    }

    /// Reconciles one batch with a claim result. If part of it is lost, fails its ticket and
    /// returns the rest, to be settled without a receipt.
    fn reconcile_batch(
        &mut self,
        verdict: &ClaimResult,
        frame: SettleBatch,
        wake: &mut Vec<Waker>,
    ) -> Option<(Disposition, Ranges)> {
        let SettleBatch { ticket, disposition, ranges, sent, revocations } = frame;
        let held: Ranges = ranges.iter().flat_map(|range| verdict.held.intersect(range)).collect();
        let settled: u64 = ranges
            .iter()
            .flat_map(|range| verdict.settled.intersect(range))
            .map(OffsetRange::count)
            .sum();
        // That a message is gone does not show that it reached the target of a move: another
        // consumer may have settled it, or it may have expired (guarantee G11). The same holds for
        // the messages of a step.
        let (settled, why) = match (disposition.settlement, &disposition.step) {
            (Settlement::Move, _) => (0, LEADER_LOST_AFTER_MOVE),
            (_, Some(_)) => (0, LEADER_LOST_AFTER_STEP),
            (_, None) => (settled, LEADER_LOST_AFTER_SEND),
        };
        let lost = ranges.count().saturating_sub(held.count() + settled);
        if lost > 0 {
            // The previous leader may still have applied the settle. The claim may have been
            // truncated, or the new leader may have ignored a claim that predates an unclean
            // election.
            let error = match sent {
                true => SettleError::Unsettled { message: why.to_owned() },
                false => {
                    SettleError::Stale { stale: lost, message: LEADER_LOST_BEFORE_SEND.to_owned() }
                }
            };
            self.fail(ticket, error, wake);
            return (held.len() > 0).then_some((disposition, held));
        }
        if held.len() > 0 {
            self.sealed.push_back(SettleBatch {
                ticket,
                disposition,
                ranges: held,
                sent,
                revocations,
            });
        } else {
            self.resolve(ticket, wake);
        }
        None
    }

    fn resolve(&mut self, ticket: Ticket, wake: &mut Vec<Waker>) {
        if let Some(open) = self.open_mut(ticket) {
            open.progress = Progress::Resolved;
            wake.append(&mut open.wakers);
        }
    }

    /// Fails all pending settles when no further leader will be tried. Sent ones are unknown, and
    /// unsent ones are stale.
    pub(crate) fn fail_all(&mut self, why: &str, wake: &mut Vec<Waker>) {
        let unsent = std::mem::take(&mut self.sealed).into_iter().chain(self.filling.drain(..));
        let unsent: HashMap<Ticket, u64> = unsent
            .filter(|frame| !frame.sent)
            .map(|frame| (frame.ticket, frame.ranges.count()))
            .collect();
        for ticket in (self.lowest().0..=self.issued).map(Ticket) {
            let message = why.to_owned();
            let error = match unsent.get(&ticket) {
                Some(stale) => SettleError::Stale { stale: *stale, message },
                None => SettleError::Unsettled { message },
            };
            self.fail(ticket, error, wake);
        }
        self.trim();
        self.before = self.issued;
    }

    fn trim(&mut self) {
        while self.open.front().is_some_and(PendingSettle::is_resolved) {
            self.open.pop_front();
        }
    }

    /// Polls a ticket's outcome, registering `waker` if it is pending.
    pub(crate) fn poll(&mut self, ticket: Ticket, waker: &Waker) -> Poll<Result<(), SettleError>> {
        match self.open_mut(ticket) {
            Some(open) if !open.is_resolved() => {
                if !open.wakers.iter().any(|known| known.will_wake(waker)) {
                    open.wakers.push(waker.clone());
                }
                Poll::Pending
            }
            _ => match self.failures.get(&ticket) {
                Some(failed) => Poll::Ready(Err(failed.error.clone())),
                None => Poll::Ready(Ok(())),
            },
        }
    }

    /// Unregisters one receipt of this ticket.
    pub(crate) fn receipt_dropped(&mut self, ticket: Ticket) {
        if let Some(open) = self.open_mut(ticket).filter(|open| !open.is_resolved()) {
            open.receipts -= 1;
            if open.receipts == 0 {
                open.wakers = Vec::new();
            }
            return;
        }
        if let Some(failed) = self.failures.get_mut(&ticket) {
            failed.receipts -= 1;
            if failed.receipts == 0 {
                self.failures.remove(&ticket);
            }
        }
    }

    fn lowest(&self) -> Ticket {
        Ticket(self.issued + 1 - self.open.len() as u64)
    }

    fn open_mut(&mut self, ticket: Ticket) -> Option<&mut PendingSettle> {
        let index = ticket.0.checked_sub(self.lowest().0)?;
        self.open.get_mut(usize::try_from(index).ok()?)
    }
}

/// The range of one offset.
pub(crate) fn single_offset(offset: Offset) -> OffsetRange {
    OffsetRange::new(offset, offset.plus(1))
}

#[cfg(test)]
mod tests;
