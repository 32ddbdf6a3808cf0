//! The state machine of a subscription. It has no I/O and no clock.
//!
//! A message moves from the inbox (received) to the ids (taken) to the settles, and is forgotten
//! when its settle is committed. Each *attachment* to a leader starts with a claim of all three.
//!
//! *Invariants:*
//! - A message is taken twice only if it was requeued or its claim failed.
//! - A settle names only messages that the current attachment holds.
//! - Events of an earlier attachment have no effect.

mod credit;
mod deferred;
mod ids;
mod inbox;
mod link_ids;
mod ranges;
mod settles;
#[cfg(test)]
pub(super) mod tests;
mod turn;

use std::ops::{Range, RangeInclusive};

use bellwether_protocol::client::{
    Claim, ConsumerAttached, DeliveredRun, Flow, Modification, RelayAttach, RequeueCause,
    SETTLE_RANGES_MAX, Settlement,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{
    BrokerIncarnation, ConsumerHandle, Epoch, Offset, OffsetRange, QueueId,
};
use bellwether_protocol::partitions::ReaderRole;
use bellwether_protocol::stream::{ReadProgress, ReadTerms, ReaderAttached};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_queue::{LINK_MESSAGES_REMEMBERED, merged};
use bellwether_shard::names::QueueKind;
use bytes::Bytes;
use credit::Credit;
use ids::Ids;
use inbox::Inbox;
use link_ids::LinkIds;
pub(super) use settles::SettleMark;
use settles::Settles;
pub(super) use turn::{Stage, Turn};

use super::{SubscribeOptions, Taken};

/// Further changes of credit wait and merge, so that one client cannot use up the requests of the
/// shared connection.
const UNCONFIRMED_CREDITS_MAX: u32 = 4;

/// Identifies one attempt to attach, and the attachment that results from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct AttachmentId(u64);

/// What a leader or the connection reports about one attachment.
#[derive(Debug)]
pub(super) enum Event {
    /// Precedes the answer to an attach: each epoch of a link's ids, with its first offset.
    LinkEpochs(Vec<(Epoch, Offset)>),
    Attached(ConsumerAttached),
    ReaderAttached(ReaderAttached),
    Role(ReaderRole),
    Delivered(Epoch, Vec<DeliveredRun>),
    /// Settles up to this number are committed.
    Settled(u64),
    /// The leader has applied new limits, and its earlier deliveries have arrived.
    Regulated,
    /// The leader has cancelled the consumer, and its earlier deliveries have arrived.
    Cancelled,
    /// The leader has sent all that it had for a drain.
    Drained,
    /// The drain has outlasted the time limit of a request.
    DrainTimedOut,
    /// The attachment was refused or has ended.
    Lost(ErrorBody),
}

/// A frame for the leader.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    Settle {
        number: u64,
        epoch: Epoch,
        settlement: Settlement,
        ranges: Vec<OffsetRange>,
    },
    Requeue {
        number: u64,
        epoch: Epoch,
        cause: RequeueCause,
        ranges: Vec<OffsetRange>,
    },
    Modify {
        number: u64,
        epoch: Epoch,
        cause: RequeueCause,
        ranges: Vec<OffsetRange>,
        change: Modification,
    },
    Regulate(Flow),
}

#[derive(Debug)]
pub(super) struct SubscriptionState {
    queue: QueueId,
    options: SubscribeOptions,
    /// Set for a reader of a stream, with its progress.
    read: Option<Box<ReadTerms>>,
    /// What the reader claimed when the current attachment began.
    claimed: Vec<OffsetRange>,
    turn: Turn,
    phase: Phase,
    attachment: AttachmentId,
    /// The epoch of the latest successful attachment.
    epoch: Option<Epoch>,
    /// The broker that the current attachment goes to.
    leader: Option<BrokerIncarnation>,
    /// How often the subscription has taken a new place among the queue's consumers. A new leader
    /// keeps its place, but a leader that has lost it puts it behind the others.
    places: u64,
    /// Whether a message has arrived since it took its place.
    was_served: bool,
    /// The limits last sent on this attachment.
    flow: Flow,
    /// How many of those the leader has not confirmed.
    unconfirmed_flows: u32,
    /// What this attachment has delivered.
    received: Received,
    cancellation: Cancellation,
    /// Its owner will take no more messages.
    is_abandoned: bool,
    /// Its client does not read, and others need the memory of its inbox.
    is_shedding: bool,
    /// The settle that returns such an inbox, until it is done.
    shed_mark: Option<SettleMark>,
    credit: Option<Credit>,
    inbox: Inbox,
    ids: Ids,
    link_ids: LinkIds,
    settles: Settles,
    /// How often acks or rejects were dropped because their messages were no longer held.
    settle_losses: u64,
    /// Acks of lower ids become requeues, because a publish was lost after their delivery.
    void_below: u64,
    /// Why the latest attachment was lost.
    failure: Option<ErrorBody>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Detached,
    Attaching,
    Attached,
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cancellation {
    None,
    Requested,
    Applied,
}

#[derive(Debug, Default)]
struct Received {
    messages: u64,
    bytes: u64,
}

impl SubscriptionState {
    pub fn new(queue: QueueId, options: SubscribeOptions) -> SubscriptionState {
        SubscriptionState {
            queue,
            options,
            read: None,
            claimed: Vec::new(),
            turn: Turn::default(),
            phase: Phase::Detached,
            attachment: AttachmentId::default(),
            epoch: None,
            leader: None,
            places: 0,
            was_served: false,
            flow: Flow::new(options.prefetch, 0),
            unconfirmed_flows: 0,
            received: Received::default(),
            cancellation: Cancellation::None,
            is_abandoned: false,
            is_shedding: false,
            shed_mark: None,
            credit: options.uses_credit.then(Credit::default),
            inbox: Inbox::default(),
            ids: Ids::default(),
            link_ids: LinkIds::default(),
            settles: Settles::default(),
            settle_losses: 0,
            void_below: 0,
            failure: None,
        }
    }

    /// Makes this a reader of a stream, before its first attachment.
    pub fn set_read_terms(&mut self, terms: Option<Box<ReadTerms>>) {
        self.read = terms;
    }

    /// A reader's terms for the attachment that opens with `claim`.
    pub fn read_terms(&mut self, claim: Option<&Claim>) -> Option<Box<ReadTerms>> {
        self.read.as_ref()?;
        self.claimed = claim.map(|claim| claim.ranges.clone()).unwrap_or_default();
        // The leader takes what is not claimed for settled, and the cursor must not pass it.
        let claimed_end = self.claimed.last().map_or(Offset(0), |range| range.end);
        let unclaimed = self.unsettled().into_iter().find(|range| range.end > claimed_end);
        let terms = self.read.as_mut()?;
        if let Some(range) = unclaimed {
            terms.on_requeued(range.first.max(claimed_end));
        }
        let mut terms = terms.clone();
        let chooses_offset = terms.chooses_offset();
        if let Some(progress) = &mut terms.progress {
            match self.turn.stage {
                Stage::Released => progress.is_active = false,
                // No delivery tells such a member that it is active.
                Stage::Active | Stage::SteppingDown => progress.is_active |= chooses_offset,
                Stage::Standby => {}
            }
        }
        // The inbox loses what the claim has no room for, so that is read again (G16).
        if let Some(progress) = &mut terms.progress
            && let Some(dropped) = self.inbox.offsets().find(|run| run.end > claimed_end)
        {
            progress.next = dropped.first.max(claimed_end);
        }
        Some(terms)
    }

    /// Abandons the current attachment and starts the next.
    pub fn begin_attachment(&mut self) -> AttachmentId {
        if self.phase != Phase::Ended {
            self.phase = Phase::Attaching;
        }
        self.attachment.0 += 1;
        self.restart_drain();
        (self.received, self.unconfirmed_flows) = (Received::default(), 0);
        self.attachment
    }

    pub fn set_leader(&mut self, leader: BrokerIncarnation) {
        self.leader = Some(leader);
    }

    /// Whether `leader`, which leads in `epoch`, need not wait for this subscription. A first
    /// attach to an earlier leader may still succeed, so it counts.
    pub fn is_known_to(&self, leader: BrokerIncarnation, epoch: Epoch) -> bool {
        match self.epoch {
            _ if self.phase == Phase::Ended => true,
            Some(attached_in) => attached_in >= epoch,
            None => self.phase == Phase::Detached || self.leader == Some(leader),
        }
    }

    pub fn places(&self) -> u64 {
        self.places
    }

    pub fn was_served(&self) -> bool {
        self.was_served
    }

    /// The request that opens the current attachment. `window` is the byte window: the most that
    /// may be in transit and in the inbox together.
    pub fn attach_request(&mut self, consumer: ConsumerHandle, window: u64) -> RelayAttach {
        self.flow = self.wanted_flow(window);
        self.flow.prefetch = self.flow.prefetch.max(1);
        let SubscribeOptions { priority, pulls, exclusive, .. } = self.options;
        RelayAttach {
            consumer,
            queue: self.queue,
            claim: self.claim(),
            priority,
            pulls,
            exclusive: exclusive && !self.flow.cancelled,
            flow: self.flow,
        }
    }

    pub fn handle_event(&mut self, attachment: AttachmentId, event: Event) {
        if !self.is_current(attachment) {
            return;
        }
        let attached = self.phase == Phase::Attached;
        match event {
            Event::LinkEpochs(starts) if self.options.link.is_some() => {
                let first_untaken = self.inbox.offsets().map(|run| run.first).min();
                self.link_ids.update(starts, first_untaken);
            }
            Event::LinkEpochs(_) => {}
            Event::Attached(answer) if !attached => self.handle_attached(&answer),
            Event::ReaderAttached(answer) if !attached => self.handle_reader_attached(answer),
            Event::Delivered(epoch, runs) if attached && Some(epoch) == self.epoch => {
                self.was_served = true;
                for run in runs {
                    self.received.messages += u64::from(run.messages.count());
                    self.received.bytes += run.messages.len() as u64;
                    if let Some(terms) = &mut self.read {
                        terms.on_delivered(inbox::offsets_of(&run).end);
                    }
                    self.inbox.push(run);
                }
            }
            Event::Role(ReaderRole::Revoked) => {
                let text = "the consumer did not hand over its partition in time";
                self.end(ErrorBody::not_done(ErrorCode::TimedOut, text));
            }
            Event::Role(role) => self.turn.on_role(role),
            Event::Settled(up_to) if attached => self.settles.confirm(up_to),
            Event::Regulated => self.unconfirmed_flows = self.unconfirmed_flows.saturating_sub(1),
            Event::Cancelled if attached => self.cancellation = Cancellation::Applied,
            Event::Drained => {
                if let Some(credit) = &mut self.credit {
                    credit.on_drained(self.inbox.messages());
                }
            }
            Event::DrainTimedOut => self.restart_drain(),
            Event::Lost(error) => self.lose(error),
            // Dropping a delivery would leave its messages held forever, so attach again.
            Event::Attached(_)
            | Event::ReaderAttached(_)
            | Event::Delivered(..)
            | Event::Settled(_)
            | Event::Cancelled => {
                let text = "the queue's leader sent a frame that does not match the attachment";
                self.lose(ErrorBody::unknown(ErrorCode::Internal, text));
            }
        }
        self.release_beyond_credit();
        self.release_abandoned();
        self.step_down_if_done();
    }

    pub fn turn(&self) -> Turn {
        self.turn
    }

    /// Whether it is a group member that receives only its role.
    pub fn chooses_offset(&self) -> bool {
        self.read.as_ref().is_some_and(|terms| terms.chooses_offset())
    }

    /// Records that the member has finished the turn with this number. Returns the attachment that
    /// must end for the handover.
    pub fn release_turn(&mut self, number: u64) -> Option<AttachmentId> {
        if self.turn != (Turn { number, stage: Stage::SteppingDown }) {
            return None;
        }
        self.turn.stage = Stage::Released;
        Some(self.attachment)
    }

    /// Takes messages from the inbox. While a claim is undecided they stay there, because another
    /// consumer may get them (G6). A cancelled subscription is exempt: its owner drains it once.
    pub fn take(&mut self, max_messages: u32) -> Option<Taken> {
        let is_reading = self.phase == Phase::Attached && self.turn.stage != Stage::SteppingDown;
        if !is_reading && self.cancellation != Cancellation::Applied {
            return None;
        }
        let run = self.inbox.pop(max_messages.min(self.credit().unwrap_or(u32::MAX)))?;
        if let Some(credit) = &mut self.credit {
            credit.spend(run.messages.count());
            self.release_beyond_credit();
        }
        Some(Taken { first_id: self.ids.assign(inbox::offsets_of(&run)), run })
    }

    /// Takes messages only if they were delivered in one of `epochs`, and no more than a link's
    /// target remembers. Any message without a committed ack may be delivered again (G19).
    pub fn take_for_link(
        &mut self,
        max: u32,
        epochs: &RangeInclusive<Epoch>,
    ) -> Option<(Taken, u64)> {
        self.epoch.filter(|epoch| epochs.contains(epoch))?;
        let settling: u64 = self.settles.claimable().map(|range| range.count()).sum();
        let room = LINK_MESSAGES_REMEMBERED.saturating_sub(self.ids.count() + settling);
        let taken = self.take(max.min(room as u32))?;
        let id = self.link_ids.id_of(taken.run.first);
        Some((taken, id))
    }

    /// Whether it reads a stream without a cursor. A link ends at any refusal, so it stays on the
    /// leader too.
    pub fn may_use_follower(&self) -> bool {
        self.options.link.is_none()
            && self.read.as_ref().is_some_and(|terms| terms.cursor.is_none())
    }

    pub fn link_id(&self) -> Option<u64> {
        self.options.link
    }

    pub fn read_progress(&self) -> Option<ReadProgress> {
        self.read.as_ref()?.progress
    }

    /// For a reader of a stream, the offset of its first message that was not taken.
    pub fn read_position(&self) -> Option<Offset> {
        let next = self.read.as_ref()?.progress?.next;
        Some(self.inbox.offsets().next().map_or(next, |run| run.first))
    }

    #[cfg(test)]
    pub fn settle(&mut self, settlement: Settlement, ids: &[Range<u64>]) {
        self.settle_as((settlement, RequeueCause::Failed), ids);
    }

    pub fn settle_as(&mut self, kind: (Settlement, RequeueCause), ids: &[Range<u64>]) {
        self.settle_with(kind, ids, None);
    }

    /// The annotations that a settle of this kind sets, unless too many wait already.
    pub fn kept_annotations<'a>(
        &self,
        kind: (Settlement, RequeueCause),
        annotations: &'a Bytes,
    ) -> Result<Option<&'a Bytes>, ErrorBody> {
        self.settles.check_annotation_capacity()?;
        // A stream's messages never change.
        Ok((self.read.is_none() && kind.0 != Settlement::Ack).then_some(annotations))
    }

    #[cfg(test)]
    pub fn modify(
        &mut self,
        kind: (Settlement, RequeueCause),
        ids: &[Range<u64>],
        annotations: &Bytes,
    ) -> Result<(), ErrorBody> {
        self.settle_with(kind, ids, self.kept_annotations(kind, annotations)?);
        Ok(())
    }

    pub fn settle_with(
        &mut self,
        kind: (Settlement, RequeueCause),
        ids: &[Range<u64>],
        annotations: Option<&Bytes>,
    ) {
        for ids in ids {
            let held = self.ids.count();
            self.ids.remove(ids.clone(), |offsets| {
                if let Some(terms) = self.read.as_mut().filter(|_| kind.0 == Settlement::Return) {
                    terms.on_requeued(offsets.first);
                }
                self.settles.add(kind, offsets, annotations);
            });
            let is_lost = held - self.ids.count() < ids.end.saturating_sub(ids.start);
            self.settle_losses += u64::from(is_lost && kind.0 != Settlement::Return);
        }
    }

    /// Forgets taken messages that never reached the client. The detach returns them.
    pub fn forget(&mut self, ids: Range<u64>) {
        self.ids.remove(ids, |offsets| {
            self.read.iter_mut().for_each(|terms| terms.on_requeued(offsets.first));
        });
    }

    /// Frees the inbox of a subscription that is about to close. The detach returns its messages,
    /// and a cursor does not pass them (G17).
    pub fn discard_inbox(&mut self) {
        for offsets in std::mem::take(&mut self.inbox).offsets() {
            self.read.iter_mut().for_each(|terms| terms.on_requeued(offsets.first));
        }
    }

    /// Returns the inbox to the queue, and tells whether it held anything. It does nothing while
    /// deliveries may be in transit, because they would overtake the returned messages (G5).
    pub fn release_inbox(&mut self) -> bool {
        let is_quiet = self.phase == Phase::Attached
            && self.unconfirmed_flows == 0
            && self.flow.prefetch == self.prefetch();
        // A stream would not send them again.
        if !is_quiet || self.read.is_some() || self.inbox.is_empty() {
            return false;
        }
        for offsets in std::mem::take(&mut self.inbox).offsets() {
            self.settles.add((Settlement::Return, RequeueCause::Unsent), offsets, None);
        }
        true
    }

    /// While `sheds`, lets the inbox wait in the queue. The caller closes the window. A link's ids
    /// follow the order of its deliveries, and a reply queue has no disk to wait on.
    pub fn shed_inbox(&mut self, sheds: bool) {
        self.is_shedding = sheds
            && self.read.is_none()
            && !self.options.pulls
            && self.options.link.is_none()
            && !QueueKind::of(self.queue).is_reply();
        self.shed_mark.take_if(|mark| self.settles.is_done_up_to(*mark));
        if self.is_shedding && self.flow.bytes_total <= self.received.bytes && self.release_inbox()
        {
            self.shed_mark = Some(self.settles.mark());
        }
    }

    /// The prefetch to ask for. Until a shed inbox is back in the queue, it keeps the leader from
    /// assigning later messages, which would overtake it (G5).
    fn prefetch(&self) -> u32 {
        match self.is_shedding || self.shed_mark.is_some() {
            true => self.options.prefetch.min(1),
            false => self.options.prefetch,
        }
    }

    /// The unsettled offsets that reached the client, if a detach can state them.
    pub fn delivered(&self) -> Option<Vec<OffsetRange>> {
        let ranges = merged(self.ids.offsets().chain(self.settles.claimable()).collect());
        (ranges.len() <= SETTLE_RANGES_MAX).then_some(ranges)
    }

    pub fn set_prefetch(&mut self, prefetch: u32) {
        self.options.prefetch = prefetch;
    }

    /// How many more messages may be taken, if the subscription uses credit.
    pub fn credit(&self) -> Option<u32> {
        self.credit.as_ref().map(Credit::left)
    }

    pub fn set_credit(&mut self, left: u32, drains: bool) {
        if let Some(credit) = &mut self.credit {
            credit.set(left, drains);
        }
        self.release_beyond_credit();
    }

    pub fn cancel(&mut self) {
        if self.cancellation == Cancellation::None {
            self.cancellation = Cancellation::Requested;
        }
    }

    /// Cancels, and returns the inbox to the queue as soon as a leader has stopped sending.
    pub fn abandon(&mut self) {
        self.cancel();
        self.is_abandoned = true;
        self.release_abandoned();
    }

    /// Ends the subscription and forgets its messages. The first error is kept.
    pub fn end(&mut self, error: ErrorBody) {
        if self.phase != Phase::Ended {
            (self.phase, self.failure) = (Phase::Ended, Some(error));
            self.settle_losses += u64::from(self.settles.has_final_outside(&[]));
            self.retain(&[]);
        }
    }

    /// Whether [`SubscriptionState::poll_output`] would produce anything.
    pub fn has_output(&self, window: u64) -> bool {
        self.phase == Phase::Attached
            && (self.settles.has_unsent()
                || self.flow_update(window).is_some()
                || self.needs_drain())
    }

    /// Appends the frames to send on `attachment`.
    pub fn poll_output(&mut self, attachment: AttachmentId, window: u64, output: &mut Vec<Output>) {
        let Some(epoch) = self.epoch.filter(|_| self.attached() == Some(attachment)) else {
            return;
        };
        // The stricter limits apply to the capacity that the settles free.
        let update = self.flow_update(window);
        let restricts = update
            .is_some_and(|new| new.cancelled || new.prefetch < self.flow.prefetch || window == 0);
        output.extend(update.filter(|_| restricts).map(Output::Regulate));
        self.settles.send(epoch, output);
        output.extend(update.filter(|_| !restricts).map(Output::Regulate));
        self.flow = update.unwrap_or(self.flow);
        self.unconfirmed_flows += u32::from(update.is_some());
        if self.needs_drain()
            && let Some(credit) = &mut self.credit
        {
            credit.on_drain_requested();
            output.push(Output::Regulate(Flow { drains: true, ..self.flow }));
        }
    }

    /// The current attachment, if the leader has accepted it.
    pub fn attached(&self) -> Option<AttachmentId> {
        (self.phase == Phase::Attached).then_some(self.attachment)
    }

    /// Whether `attachment` is neither lost nor replaced.
    pub fn is_current(&self, attachment: AttachmentId) -> bool {
        attachment == self.attachment && matches!(self.phase, Phase::Attaching | Phase::Attached)
    }

    pub fn has_ever_attached(&self) -> bool {
        self.epoch.is_some()
    }

    pub fn failure(&self) -> Option<&ErrorBody> {
        self.failure.as_ref()
    }

    pub fn ended(&self) -> Option<&ErrorBody> {
        self.failure().filter(|_| self.phase == Phase::Ended)
    }

    /// Whether nothing more will be delivered.
    pub fn is_cancelled(&self) -> bool {
        self.cancellation == Cancellation::Applied || self.phase == Phase::Ended
    }

    pub fn has_messages(&self) -> bool {
        !self.inbox.is_empty()
    }

    /// The taken, unsettled messages, without those whose claim has failed.
    pub fn held(&self) -> u64 {
        self.ids.count()
    }

    /// The offsets of the taken, unsettled messages among `ids`.
    pub fn offsets_of(&self, ids: Range<u64>) -> impl Iterator<Item = OffsetRange> {
        self.ids.offsets_of(ids)
    }

    /// The settles that are not known to be committed.
    pub fn settling(&self) -> impl Iterator<Item = ((Settlement, RequeueCause), OffsetRange)> {
        self.settles.offsets()
    }

    /// For a reader of a stream, the bytes that were taken during the current attachment.
    pub fn bytes_read(&self) -> u64 {
        self.read.as_ref().map_or(0, |_| self.received.bytes.saturating_sub(self.inbox.bytes()))
    }

    /// The memory used by the messages that were not taken.
    pub fn inbox_bytes(&self) -> u64 {
        self.inbox.bytes()
    }

    /// The number of messages delivered on the current attachment.
    pub fn received_messages(&self) -> u64 {
        self.received.messages
    }

    pub fn has_pending_settles(&self) -> bool {
        !self.settles.is_empty()
    }

    pub fn settle_losses(&self) -> u64 {
        self.settle_losses
    }

    pub fn settle_mark(&self) -> SettleMark {
        self.settles.mark()
    }

    /// Whether every settle up to `mark` is committed or can no longer be applied.
    pub fn is_flushed(&self, mark: SettleMark) -> bool {
        self.settles.is_done_up_to(mark)
    }

    fn unsettled(&self) -> Vec<OffsetRange> {
        let all = self.inbox.offsets().chain(self.ids.offsets()).chain(self.settles.claimable());
        merged(all.collect())
    }

    fn claim(&self) -> Option<Claim> {
        let ranges = ranges::within_claim_limits(self.unsettled());
        let epoch = self.epoch.filter(|_| !ranges.is_empty())?;
        Some(Claim { queue: self.queue, epoch, ranges })
    }

    fn handle_attached(&mut self, answer: &ConsumerAttached) {
        // A deposed leader could deliver messages that its successor has settled (G3).
        if self.epoch.is_some_and(|newest| answer.epoch < newest) {
            let text = "the broker that answered no longer leads the queue";
            return self.lose(ErrorBody::not_done(ErrorCode::NotLeader, text));
        }
        if self.epoch.is_none_or(|before| before == answer.epoch) {
            (self.places, self.was_served) = (self.places + 1, false);
        }
        (self.phase, self.epoch) = (Phase::Attached, Some(answer.epoch));
        self.failure = None;
        let kept = merged([&answer.held[..], &answer.settled[..]].concat());
        self.settle_losses += u64::from(self.settles.has_final_outside(&kept));
        self.retain(&answer.held);
        if self.flow.cancelled {
            self.cancellation = Cancellation::Applied;
        }
    }

    fn handle_reader_attached(&mut self, ReaderAttached { progress, has_resumed }: ReaderAttached) {
        let mut held = std::mem::take(&mut self.claimed);
        held.retain(|_| has_resumed);
        if !has_resumed {
            self.turn.stage = Stage::Standby;
        }
        let Some(terms) = &mut self.read else { return };
        // The records that a topic log's reader has applied cannot be undone (G24).
        if is_topic_log_id(progress.queue) && terms.progress.is_some() && !has_resumed {
            let text = "the topic log may have lost records that this broker has applied";
            return self.end(ErrorBody::unknown(ErrorCode::NotAllowed, text));
        }
        // The answer lacks what was requeued during the attach.
        let requeued = terms.progress.and_then(|before| before.requeued).filter(|_| has_resumed);
        terms.progress = Some(progress);
        requeued.into_iter().for_each(|offset| terms.on_requeued(offset));
        // An unclean election empties the inbox. What has survived it must be read again (G16).
        let untaken = self.inbox.offsets().next().map(|run| run.first);
        let rewind_to = untaken
            .filter(|first| !has_resumed && terms.cursor.is_none() && *first < progress.next);
        if let Some(next) = rewind_to {
            terms.progress = Some(ReadProgress { next, ..progress });
        }
        let (epoch, queue) = (progress.epoch, progress.queue);
        self.handle_attached(&ConsumerAttached { epoch, queue, held, settled: Vec::new() });
        if rewind_to.is_some() {
            self.lose(ErrorBody::not_done(ErrorCode::Stale, "the reader goes back to its inbox"));
        }
    }

    /// Hands a partition over once all that reached the client is settled and committed. The
    /// successor gets the messages in the inbox.
    fn step_down_if_done(&mut self) {
        let is_done = self.turn.stage == Stage::SteppingDown
            && self.phase == Phase::Attached
            && self.cancellation == Cancellation::None
            && !self.chooses_offset()
            && self.ids.count() == 0
            && self.settles.is_empty();
        if is_done {
            self.turn.stage = Stage::Released;
            self.lose(stepped_down());
        }
    }

    fn lose(&mut self, error: ErrorBody) {
        (self.phase, self.failure) = (Phase::Detached, Some(error));
    }

    fn retain(&mut self, held: &[OffsetRange]) {
        self.inbox.retain(held);
        self.ids.retain(held);
        self.settles.restart(held);
    }

    /// Returns the messages that crossed a withdrawal of credit, once no more can follow them.
    fn release_beyond_credit(&mut self) {
        if self.credit() == Some(0) && self.flow.messages_total <= Some(self.received.messages) {
            self.release_inbox();
        }
    }

    fn release_abandoned(&mut self) {
        if self.is_abandoned && self.cancellation == Cancellation::Applied {
            self.release_inbox();
        }
    }

    fn restart_drain(&mut self) {
        if let Some(credit) = &mut self.credit {
            credit.restart_drain();
        }
    }

    /// A drain follows the credit that it is for.
    fn needs_drain(&self) -> bool {
        self.credit.as_ref().is_some_and(|credit| credit.needs_drain(self.inbox.messages()))
            && self.flow.messages_total == self.wanted_messages_total()
            && !self.flow.cancelled
    }

    /// The total stays the same while messages arrive and are taken.
    fn wanted_messages_total(&self) -> Option<u64> {
        let left = u64::from(self.credit()?);
        Some((self.received.messages + left).saturating_sub(self.inbox.messages()))
    }

    fn wanted_flow(&self, window: u64) -> Flow {
        let bytes_total = match self.options.pulls {
            // Each pull is for one message, which is taken at once.
            true => u64::MAX,
            false => (self.received.bytes + window).saturating_sub(self.inbox.bytes()),
        };
        let cancelled = self.cancellation != Cancellation::None;
        Flow {
            prefetch: self.prefetch(),
            bytes_total,
            cancelled,
            messages_total: self.wanted_messages_total(),
            drains: false,
        }
    }

    /// The limits to send, if they have changed or half of the window can be renewed. A `window` of
    /// 0 revokes the bytes that were granted and have not arrived.
    fn flow_update(&self, window: u64) -> Option<Flow> {
        let (sent, wanted) = (self.flow, self.wanted_flow(window));
        let revokes = window == 0 && !self.options.pulls && sent.bytes_total > self.received.bytes;
        let is_due = wanted.cancelled
            || revokes
            || wanted.messages_total != sent.messages_total
                && self.unconfirmed_flows < UNCONFIRMED_CREDITS_MAX
            || wanted.prefetch != sent.prefetch
            || window > 0 && wanted.bytes_total.saturating_sub(sent.bytes_total) >= window / 2;
        let bytes_total = wanted.bytes_total.max(if revokes { 0 } else { sent.bytes_total });
        (is_due && !sent.cancelled).then_some(Flow { bytes_total, ..wanted })
    }
}

/// Why a member's attachment ends at a handover.
pub(super) fn stepped_down() -> ErrorBody {
    ErrorBody::not_done(ErrorCode::Stale, "the reader hands its partition over")
}
