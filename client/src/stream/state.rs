//! What a reader's handle, its driver and its connection share: the received messages, the
//! acknowledgements and the progress from which the next attachment resumes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bellwether_protocol::Frame;
use bellwether_protocol::client::{
    CLAIM_MESSAGES_MAX, Claim, ClientFrame, Deliver, DeliveredRun, Request, SETTLE_RANGES_MAX,
    Settle, Settlement,
};
use bellwether_protocol::error::{BrokerAddress, ErrorBody};
use bellwether_protocol::ids::{ConsumerHandle, Offset, OffsetRange};
use bellwether_protocol::partitions::ReaderRole;
use bellwether_protocol::stream::{ReadTerms, ReaderAttached};
use bytes::BytesMut;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};

use crate::cluster::ConsumerEndpoint;
use crate::error::{CallError, ConsumeError, FlushError};
use crate::link::{ConsumerHandler, FrameSource, Lane, Link, LinkId};

/// What the application takes next.
#[derive(Debug)]
pub(super) enum Item {
    Run(DeliveredRun),
    /// Retention removed these messages.
    Missed(OffsetRange),
}

#[derive(Debug)]
pub(super) struct Shared {
    state: Mutex<State>,
    /// Rises whenever an attachment does not resume, which voids what a cursor's reader has.
    generation: AtomicU64,
    /// The client is closing, so the application gets nothing more.
    is_stopped: AtomicBool,
    /// Notified when there is an item or a confirm, and at the end.
    progress: Notify,
    /// Notified when an attachment ends, and at the end.
    losses: Notify,
    deadline: Duration,
}

#[derive(Debug, Default)]
struct State {
    terms: ReadTerms,
    attachment: Option<Attachment>,
    leader_hint: Option<BrokerAddress>,
    /// Bounded by the prefetch.
    runs: VecDeque<DeliveredRun>,
    /// Gaps that the application has not been told of, and the end of the last one.
    missed: VecDeque<OffsetRange>,
    missed_to: Offset,
    /// The received messages that are not acknowledged: each run's first offset by its end.
    held: BTreeMap<Offset, Offset>,
    unsent_acks: Vec<OffsetRange>,
    /// The unconfirmed settles of this attachment, by number.
    sent_acks: VecDeque<(u64, Vec<OffsetRange>)>,
    ended: Option<ConsumeError>,
    /// With a cursor, the application has been given the messages below this offset.
    taken_to: Offset,
    /// The reader is handing its partition over, so the application gets nothing more.
    is_stepping_down: bool,
    /// How often acknowledgements were dropped, because an attachment did not resume.
    ack_losses: u64,
    /// Held from the drop of the application's handle until the reader ends.
    leaving: Option<TaskTrackerToken>,
    /// The acknowledgements that the last flush of a closing reader has not confirmed.
    unconfirmed: Option<FlushError>,
}

#[derive(Debug)]
struct Attachment {
    link: Arc<Link>,
    consumer: ConsumerHandle,
    /// What arrives before the driver has seen the response. `None` after that.
    early: Option<Vec<Item>>,
    last_settle: u64,
    role: Option<ReaderRole>,
    /// The link is going to pull the acknowledgements.
    is_scheduled: bool,
}

impl Shared {
    pub fn new(terms: ReadTerms, deadline: Duration) -> Shared {
        let shared = Shared {
            state: Mutex::default(),
            generation: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
            progress: Notify::new(),
            losses: Notify::new(),
            deadline,
        };
        shared.state.lock().terms = terms;
        shared
    }

    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    pub fn is_standby(&self) -> bool {
        let state = self.state.lock();
        let is_untold = state.attachment.as_ref().is_none_or(|one| one.role.is_none());
        let was_inactive = state.terms.progress.is_some_and(|progress| !progress.is_active);
        state.is_stepping_down || is_untold && was_inactive
    }

    /// Whether a cursor's reader may give the application this message. A handover waits for it.
    pub fn hand_out(&self, generation: u64, offset: Offset) -> bool {
        let mut state = self.state.lock();
        let is_own = generation == self.generation() && !state.is_stepping_down;
        if is_own {
            state.taken_to = offset.plus(1);
        }
        is_own
    }

    /// Returns the terms and the claim of a new attachment.
    pub fn begin_attachment(
        &self,
        link: &Arc<Link>,
        consumer: ConsumerHandle,
    ) -> (ReadTerms, Option<Claim>) {
        let mut state = self.state.lock();
        let link = Arc::clone(link);
        state.attachment = Some(Attachment {
            link,
            consumer,
            early: Some(Vec::new()),
            last_settle: 0,
            role: None,
            is_scheduled: false,
        });
        let resent =
            std::mem::take(&mut state.sent_acks).into_iter().flat_map(|(_, ranges)| ranges);
        state.unsent_acks.extend(resent);
        let held = || state.held.iter().map(|(end, first)| OffsetRange::new(*first, *end));
        let mut ranges = merged(held().chain(state.unsent_acks.iter().copied()).collect());
        let messages: u64 = ranges.iter().map(|range| range.count()).sum();
        let mut terms = state.terms.clone();
        if let Some(progress) = terms.progress.as_mut().filter(|_| state.has_stepped_down()) {
            progress.is_active = false;
        }
        // Too much to claim. A cursor's reader reads again, and any other just continues.
        if ranges.len() > SETTLE_RANGES_MAX || messages > CLAIM_MESSAGES_MAX {
            if let Some(progress) = &mut terms.progress {
                progress.is_active = false;
                if terms.cursor.is_some() {
                    progress.next = ranges[0].first;
                }
            }
            ranges.clear();
        }
        let progress = terms.progress.filter(|_| !ranges.is_empty());
        (terms, progress.map(|at| Claim { queue: at.queue, epoch: at.epoch, ranges }))
    }

    pub fn on_attached(self: &Arc<Self>, ReaderAttached { progress, has_resumed }: ReaderAttached) {
        let mut state = self.state.lock();
        state.terms.progress = Some(progress);
        if !has_resumed {
            self.generation.fetch_add(1, Ordering::AcqRel);
            // Only a cursor would bring back the messages that have survived an unclean election.
            let has_cursor = state.terms.cursor.is_some();
            state.runs.retain(|run| !has_cursor && run.first < progress.next);
            state.held.clear();
            state.taken_to = Offset(0);
            state.is_stepping_down = false;
            let has_lost_acks = !state.unsent_acks.is_empty();
            state.ack_losses += u64::from(has_lost_acks);
            state.unsent_acks.clear();
            state.missed.retain(|gap| gap.first < progress.next);
            state.missed_to = state.missed_to.min(progress.next);
        }
        let early = state.attachment.as_mut().and_then(|attachment| attachment.early.take());
        state.receive(early.unwrap_or_default());
        self.schedule_acks(state);
        self.progress.notify_waiters();
        self.step_down_if_told();
    }

    /// Ends the attachment, if there is one, and tells its leader.
    pub fn detach(&self) {
        let Some(attachment) = self.state.lock().attachment.take() else { return };
        attachment.send_detach();
        self.losses.notify_waiters();
    }

    /// Ends a reader whose handle is dropped. If its cursor lacks acknowledgements, the driver
    /// stores them first, and the reader counts among the `leaving` ones until then.
    pub fn leave(&self, leaving: &TaskTracker) {
        let mut state = self.state.lock();
        if state.terms.cursor.is_none() || state.is_flushed() || state.ended.is_some() {
            drop(state);
            return self.end(ConsumeError::Closed);
        }
        state.leaving = Some(leaving.token());
        self.losses.notify_waiters();
    }

    /// Waits until the handle is dropped, and then until its acknowledgements are stored.
    pub async fn left(&self) {
        self.wait(&self.losses, |state| state.leaving.as_ref().map(drop)).await;
        self.finish().await;
    }

    /// Ends the reader. The first error is kept.
    pub fn end(&self, error: ConsumeError) {
        let mut state = self.state.lock();
        state.ended.get_or_insert(error);
        // A detach from here could overtake an attach that is under way, so the driver sends it.
        let attached = state.attachment.take_if(|attachment| attachment.early.is_none());
        drop(state);
        if let Some(attachment) = attached {
            attachment.send_detach();
        }
        self.state.lock().leaving = None;
        self.progress.notify_waiters();
        self.losses.notify_waiters();
    }

    pub async fn ended(&self) {
        self.wait(&self.losses, |state| state.ended.as_ref().map(drop)).await;
    }

    /// Waits until there is no attachment, and returns the leader that the last one named.
    pub async fn lost(&self) -> Option<BrokerAddress> {
        let is_lost = |state: &State| state.attachment.is_none() && state.ended.is_none();
        self.wait(&self.losses, |state| is_lost(state).then(|| state.leader_hint.take())).await
    }

    /// Waits for the next item, and returns it with its generation.
    pub async fn next_item(&self) -> Result<(u64, Item), ConsumeError> {
        self.wait(&self.progress, |state| match state.pop() {
            _ if self.is_stopped() => Some(Err(ConsumeError::Closed)),
            Some(item) => Some(Ok((self.generation(), item))),
            None => state.ended.clone().map(Err),
        })
        .await
    }

    /// Acknowledges messages of one run. Those that the reader does not hold are ignored.
    pub fn ack(self: &Arc<Self>, generation: u64, range: OffsetRange) {
        let mut state = self.state.lock();
        // The offsets of an earlier generation may mean other messages by now (G24).
        if generation != self.generation() {
            return;
        }
        let run = state.held.range(range.end..).next().map(|(end, first)| (*first, *end));
        let Some((first, end)) = run.filter(|(first, _)| *first <= range.first) else { return };
        match range.end < end {
            true => state.held.insert(end, range.end),
            false => state.held.remove(&end),
        };
        if first < range.first {
            state.held.insert(range.first, first);
        }
        match state.unsent_acks.last_mut() {
            Some(last) if last.end == range.first => last.end = range.end,
            _ => state.unsent_acks.push(range),
        }
        self.schedule_acks(state);
    }

    pub async fn flush(&self) -> Result<(), ConsumeError> {
        let ack_losses = self.state.lock().ack_losses;
        let flushed = self.wait(&self.progress, |state| match &state.ended {
            _ if state.ack_losses != ack_losses => {
                let text = "the cursor was reset or passed to another reader; acknowledgements may be lost";
                Some(Err(CallError::Unknown(text.to_owned()).into()))
            }
            _ if state.is_flushed() => Some(Ok(())),
            ended => ended.clone().map(Err),
        });
        tokio::time::timeout(self.deadline, flushed).await.unwrap_or_else(|_| {
            Err(CallError::Unknown("no leader confirmed the acknowledgements in time".to_owned())
                .into())
        })
    }

    /// Detaches once the application's messages are acknowledged and committed. The driver then
    /// attaches again as a standby, and the successor gets the buffered messages.
    fn step_down_if_told(&self) {
        let mut state = self.state.lock();
        let attachment = state.attachment.as_ref().filter(|one| one.early.is_none());
        let Some(role) = attachment.map(|one| one.role) else { return };
        state.is_stepping_down |= role == Some(ReaderRole::SteppingDown);
        if state.has_stepped_down() {
            drop(state);
            self.detach();
        }
    }

    fn schedule_acks(self: &Arc<Self>, mut state: impl std::ops::DerefMut<Target = State>) {
        let has_acks = !state.unsent_acks.is_empty();
        let is_ready = |one: &&mut Attachment| has_acks && one.early.is_none() && !one.is_scheduled;
        let Some(attachment) = state.attachment.as_mut().filter(is_ready) else { return };
        attachment.is_scheduled = true;
        let link = Arc::clone(&attachment.link);
        drop(state);
        link.ready(Lane::Settles, Arc::clone(self) as Arc<dyn FrameSource>);
    }

    async fn wait<T>(&self, changes: &Notify, mut check: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            // Created before the check, so that no notification is missed.
            let changed = changes.notified();
            if let Some(found) = check(&mut self.state.lock()) {
                return found;
            }
            changed.await;
        }
    }

    /// Changes the state if the frame belongs to the current attachment.
    fn on_frame(&self, link: LinkId, consumer: ConsumerHandle, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        if state
            .attachment
            .as_ref()
            .is_some_and(|one| (one.link.id(), one.consumer) == (link, consumer))
        {
            change(&mut state);
        }
        let is_lost = state.attachment.is_none();
        drop(state);
        if is_lost { &self.losses } else { &self.progress }.notify_waiters();
    }
}

impl Attachment {
    fn send_detach(self) {
        self.link.forget_consumer(self.consumer);
        self.link.send_and_forget(Request::DetachConsumer { consumer: self.consumer });
    }
}

impl State {
    fn has_stepped_down(&self) -> bool {
        self.is_stepping_down
            && self.held.values().next().is_none_or(|first| *first >= self.taken_to)
            && self.is_flushed()
    }

    /// The acknowledged messages that the stored cursor may lack.
    fn pending_cursor_acks(&self) -> u64 {
        if self.terms.cursor.is_none() {
            return 0;
        }
        let sent = self.sent_acks.iter().flat_map(|(_, ranges)| ranges);
        sent.chain(&self.unsent_acks).map(|range| range.count()).sum()
    }

    fn is_flushed(&self) -> bool {
        self.unsent_acks.is_empty() && self.sent_acks.is_empty()
    }

    fn receive(&mut self, items: impl IntoIterator<Item = Item>) {
        if let Some(early) = self.attachment.as_mut().and_then(|one| one.early.as_mut()) {
            return early.extend(items);
        }
        for item in items {
            match item {
                Item::Run(run) => self.add_run(run),
                Item::Missed(range) => self.add_gap(range),
            }
        }
    }

    fn add_run(&mut self, run: DeliveredRun) {
        let end = run.first.plus(run.messages.count().into());
        self.terms.on_delivered(end);
        self.held.insert(end, run.first);
        self.runs.push_back(run);
    }

    /// A new leader reports a gap again unless a later message has arrived.
    fn add_gap(&mut self, range: OffsetRange) {
        let gap = OffsetRange { first: range.first.max(self.missed_to), end: range.end };
        match self.missed.back_mut() {
            _ if gap.first >= gap.end => return,
            Some(last) if last.end == gap.first => last.end = gap.end,
            _ => self.missed.push_back(gap),
        }
        self.missed_to = gap.end;
    }

    /// The report of a gap may arrive ahead of earlier messages, but never behind later ones.
    fn pop(&mut self) -> Option<Item> {
        let is_next = |gap: &OffsetRange| self.runs.front().is_none_or(|run| gap.first < run.first);
        match self.missed.front().is_some_and(is_next) {
            true => self.missed.pop_front().map(Item::Missed),
            false => self.runs.pop_front().map(Item::Run),
        }
    }
}

impl ConsumerHandler for Shared {
    fn on_deliver(self: Arc<Self>, link: LinkId, deliver: Deliver) -> Result<(), String> {
        self.on_frame(link, deliver.consumer, |state| {
            state.receive(deliver.runs.into_iter().map(Item::Run));
        });
        Ok(())
    }

    fn on_settled(self: Arc<Self>, link: LinkId, consumer: ConsumerHandle, up_to: u64) {
        self.on_frame(link, consumer, |state| {
            state
                .sent_acks
                .drain(..state.sent_acks.partition_point(|(number, _)| *number <= up_to));
        });
        self.step_down_if_told();
    }

    fn on_role(&self, link: LinkId, consumer: ConsumerHandle, role: ReaderRole) {
        self.on_frame(link, consumer, |state| {
            if let Some(attachment) = &mut state.attachment {
                attachment.role = Some(role);
            }
        });
        self.step_down_if_told();
    }

    /// Only a new claim can establish what the reader holds.
    fn on_settle_failed(
        self: Arc<Self>,
        link: LinkId,
        consumer: ConsumerHandle,
        _: u64,
        error: &ErrorBody,
    ) {
        tracing::debug!(reason = %error.message, "a reader's acknowledgement failed; reattaching");
        let mut is_current = false;
        self.on_frame(link, consumer, |_| is_current = true);
        if is_current {
            self.detach();
        }
    }

    fn on_revoked(&self, link: LinkId, consumer: ConsumerHandle, ranges: &[OffsetRange]) {
        self.on_frame(link, consumer, |state| {
            state.receive(ranges.iter().copied().map(Item::Missed))
        });
    }

    fn on_closed_by_broker(&self, link: LinkId, consumer: ConsumerHandle, error: ErrorBody) {
        self.on_frame(link, consumer, |state| {
            (state.attachment, state.leader_hint) = (None, error.leader)
        });
    }

    fn on_link_lost(&self, link: LinkId) {
        self.state.lock().attachment.take_if(|attachment| attachment.link.id() == link);
        self.losses.notify_waiters();
    }
}

impl FrameSource for Shared {
    fn pull(&self, link: LinkId, _: usize, out: &mut BytesMut) -> bool {
        let State { terms, attachment, unsent_acks, sent_acks, .. } = &mut *self.state.lock();
        let attachment =
            attachment.as_mut().filter(|one| one.link.id() == link && one.early.is_none());
        let (Some(attachment), Some(progress)) = (attachment, terms.progress) else { return false };
        attachment.is_scheduled = false;
        for ranges in merged(std::mem::take(unsent_acks)).chunks(SETTLE_RANGES_MAX) {
            attachment.last_settle += 1;
            sent_acks.push_back((attachment.last_settle, ranges.to_vec()));
            let settle = Settle {
                consumer: attachment.consumer,
                number: attachment.last_settle,
                epoch: progress.epoch,
                settlement: Settlement::Ack,
                ranges: ranges.to_vec(),
                to: None,
                take_backs: None,
                failure: None,
            };
            ClientFrame::Settle(settle).encode(out);
        }
        false
    }
}

impl ConsumerEndpoint for Shared {
    fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.progress.notify_waiters();
    }

    fn finish(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // Recorded first, because a closing client drops this future at its deadline.
            let messages = self.state.lock().pending_cursor_acks();
            let failure =
                |cause: &str| (messages > 0).then(|| FlushError::unsettled(messages, &cause));
            self.state.lock().unconfirmed = failure("no leader stored the cursor in time");
            let flushed = self.flush().await;
            let mut state = self.state.lock();
            match flushed {
                Ok(()) => state.unconfirmed = None,
                Err(error) => {
                    tracing::warn!(%error, "a reader closed with unconfirmed acknowledgements");
                    state.unconfirmed = state.unconfirmed.take().and(failure(&error.to_string()));
                }
            }
        })
    }

    fn abandon(&self) {
        self.end(ConsumeError::Closed);
    }

    fn take_unconfirmed(&self) -> Option<FlushError> {
        self.state.lock().unconfirmed.take()
    }
}

/// The fewest ascending ranges that cover these disjoint ones.
fn merged(mut ranges: Vec<OffsetRange>) -> Vec<OffsetRange> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let touches = next.first == kept.end;
        if touches {
            kept.end = next.end;
        }
        touches
    });
    ranges
}
