//! A subscription: a consumer that follows its queue's leader and keeps its unsettled messages
//! across failovers.

mod ack_order;
mod annotations;
mod budget;
mod driver;
mod keyed;
mod marks;
mod pull;
mod received;
mod replica_choice;
mod shared;

use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, OnceLock};

pub use ack_order::AwaitedPublish;
use bellwether_protocol::client::{RequeueCause, Settlement};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset, OffsetRange, QueueId};
use bellwether_protocol::names::VirtualHost;
use bellwether_protocol::stream::{ReadProgress, ReadTerms};
pub use budget::InboxBudget;
use bytes::Bytes;
use driver::CLOSE_TIMEOUT;
pub(super) use keyed::KeyRules;
pub(super) use shared::Shared;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::retry::{self, REQUEST_TIMEOUT};
use super::state::SubscriptionState;
use super::{Relay, SubscribeOptions, Taken};
use crate::auth::DeliveryGate;

/// Handle to a subscription. Dropping the last clone detaches it in the background, once the
/// settles already made are committed or after 30 s. Its unsettled messages are then requeued.
#[derive(Clone)]
pub struct Subscription {
    owner: Arc<Owner>,
}

/// The part of a subscription that only its handles keep alive.
struct Owner {
    shared: Arc<Shared>,
    /// Tells the driver to flush and detach.
    closing: CancellationToken,
    /// Cancelled when the driver has detached.
    finished: CancellationToken,
    /// Allows one pull at a time, because a second would end the first.
    pulling: tokio::sync::Mutex<()>,
    gate: OnceLock<DeliveryGate>,
}

impl Relay {
    /// Attaches a consumer to a queue, or with `read` a reader to a stream. Dropping the future
    /// detaches it.
    ///
    /// `wake` is called when messages can be taken and when the subscription ends, possibly before
    /// this function returns. It runs on the shared connection's task and must not block.
    ///
    /// # Errors
    /// The consumer conflicts with an exclusive one (`InUse`), the leader is at its consumer limit,
    /// or as for [`Relay::counts`].
    pub async fn subscribe_or_read(
        &self,
        host: &VirtualHost,
        queue: QueueId,
        (options, read): (SubscribeOptions, Option<Box<ReadTerms>>),
        budget: Arc<InboxBudget>,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> Result<Subscription, ErrorBody> {
        let shared = Shared::new(self.clone(), host.clone(), queue, options, budget, wake);
        shared.update(|state| state.set_read_terms(read));
        let (closing, finished) = (CancellationToken::new(), CancellationToken::new());
        let finish = finished.clone().drop_guard();
        tokio::spawn(driver::run(Arc::clone(&shared), closing.clone(), finish));
        let pulling = tokio::sync::Mutex::default();
        let owner = Owner { shared, closing, finished, pulling, gate: OnceLock::new() };
        let attached = owner.shared.wait(|state| match state.has_ever_attached() {
            true => Some(Ok(())),
            false => state.ended().cloned().map(Err),
        });
        timeout(REQUEST_TIMEOUT, attached).await.unwrap_or_else(|_| Err(owner.timed_out()))?;
        Ok(Subscription { owner: Arc::new(owner) })
    }
}

impl Subscription {
    /// Takes up to `max_messages` messages of the next run, which lets the leader send more.
    /// Returns `None` during a failover or while its gate is closed; `wake` is called afterwards.
    #[must_use]
    pub fn take(&self, max_messages: u32) -> Option<Taken> {
        self.is_admitted().then(|| self.owner.shared.take(max_messages))?
    }

    /// Takes the next run whatever its gate says, for a caller that only requeues it.
    #[must_use]
    pub fn take_to_requeue(&self) -> Option<Taken> {
        self.owner.shared.take(u32::MAX)
    }

    #[must_use]
    pub fn gate(&self) -> Option<&DeliveryGate> {
        self.owner.gate.get()
    }

    /// Lets `gate` hold its messages back. It keeps the first gate.
    pub fn set_gate(&self, gate: DeliveryGate) {
        self.owner.gate.get_or_init(|| gate);
    }

    /// Like [`Subscription::take`], for messages that were delivered in one of `epochs`. It also
    /// holds messages back while too many acks are uncommitted. `wake` is not called for either.
    /// Also returns the link's id for the first message.
    #[must_use]
    pub fn take_for_link(&self, max: u32, epochs: &RangeInclusive<Epoch>) -> Option<(Taken, u64)> {
        self.is_admitted().then(|| self.shared().take_for_link(max, epochs))?
    }

    /// For a reader of a stream, how far it has received.
    #[must_use]
    pub fn read_progress(&self) -> Option<ReadProgress> {
        self.shared().read(SubscriptionState::read_progress)
    }

    /// For a reader of a stream, the offset of its first message that was not taken.
    #[must_use]
    pub fn read_position(&self) -> Option<Offset> {
        self.shared().read(SubscriptionState::read_position)
    }

    /// Settles taken messages, in any order. Ids that are settled already or whose claim was lost
    /// are ignored. [`Settlement::Move`] is not supported.
    pub fn settle(&self, settlement: Settlement, ids: &[Range<u64>]) {
        debug_assert_ne!(settlement, Settlement::Move, "a relayed consumer cannot move messages");
        self.settle_as((settlement, RequeueCause::Failed), ids);
    }

    /// Like [`Subscription::settle`], with the cause that a requeue has.
    pub fn settle_as(&self, kind: (Settlement, RequeueCause), ids: &[Range<u64>]) {
        self.owner.shared.settle(kind, ids, None);
    }

    /// Like [`Subscription::settle_as`], for a requeue or a reject that sets the encoded headers
    /// `annotations` on the messages.
    ///
    /// # Errors
    /// The annotations are invalid, or too many wait for their commit. Nothing is settled.
    pub fn modify(
        &self,
        kind: (Settlement, RequeueCause),
        ids: &[Range<u64>],
        annotations: Bytes,
    ) -> Result<(), ErrorBody> {
        annotations::check(&annotations)?;
        let annotations = self.shared().read(|state| state.kept_annotations(kind, &annotations))?;
        self.owner.shared.settle(kind, ids, annotations);
        Ok(())
    }

    /// Sets how many more messages may be taken. With `drain`, the credit for which the queue has
    /// no messages is given up, and `wake` is then called.
    pub fn set_credit(&self, credit: u32, drain: bool) {
        self.shared().update(|state| state.set_credit(credit, drain));
    }

    /// How many more messages may be taken. A drain is over when this is 0.
    #[must_use]
    pub fn credit(&self) -> u32 {
        self.shared().read(SubscriptionState::credit).unwrap_or(u32::MAX)
    }

    /// Declares that taken messages never reached the client. Closing the subscription then does
    /// not count them as requeued.
    pub fn forget(&self, ids: Range<u64>) {
        self.shared().update(|state| state.forget(ids));
    }

    /// Returns the messages that were not taken to the queue, and tells whether there were any.
    /// Lower the prefetch first. Until the leader has applied it this does nothing, and `wake` is
    /// called once it has.
    #[must_use]
    pub fn release_untaken(&self) -> bool {
        self.shared().update(SubscriptionState::release_inbox)
    }

    /// Changes the maximum number of unsettled messages. Messages already sent still arrive.
    pub fn set_prefetch(&self, prefetch: u32) {
        self.shared().update(|state| state.set_prefetch(prefetch));
    }

    /// Why the subscription has ended: its queue was deleted, its leader kept refusing it, it was
    /// closed, or the broker is stopping. A leader change never ends it.
    #[must_use]
    pub fn ended(&self) -> Option<ErrorBody> {
        self.shared().read(|state| state.ended().cloned())
    }

    /// Its handle at the queue's leader, or `None` while it is not attached.
    #[must_use]
    pub fn handle(&self) -> Option<ConsumerHandle> {
        self.shared().route().map(|route| route.consumer)
    }

    /// The taken, unsettled messages that the leader counts against the prefetch. A failed claim
    /// makes them fewer than the client holds.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.shared().read(SubscriptionState::held)
    }

    /// The offsets of the held messages among `ids` whose keys a settle of this kind would free.
    #[must_use]
    pub fn removed_by(
        &self,
        kind: (Settlement, RequeueCause),
        ids: Range<u64>,
    ) -> Vec<OffsetRange> {
        self.shared().read_keyed(|state, keyed| {
            state.offsets_of(ids).flat_map(|offsets| keyed.removed_by(kind, offsets)).collect()
        })
    }

    /// Whether messages have arrived that were not taken.
    #[must_use]
    pub fn has_messages(&self) -> bool {
        self.shared().read(SubscriptionState::has_messages)
    }

    /// Whether any settle is not known to be committed.
    #[must_use]
    pub fn has_pending_settles(&self) -> bool {
        self.shared().read(SubscriptionState::has_pending_settles)
    }

    /// A counter that rises whenever an ack or a reject is dropped, because the claim on its
    /// message failed or the subscription ended. The message may then be delivered again.
    #[must_use]
    pub fn settle_losses(&self) -> u64 {
        self.shared().read(SubscriptionState::settle_losses)
    }

    /// Waits until the earlier settles are committed, their claim is lost, or the subscription has
    /// ended. It waits for as long as the queue has no leader.
    pub async fn flush(&self) {
        self.shared().flush().await;
    }

    /// Stops deliveries, and waits until the leader has stopped. What it sent before can still be
    /// taken, and taken messages can still be settled. After 60 s without a leader it returns
    /// anyway; the next leader then sends nothing, and gets back what was not taken.
    pub async fn cancel(&self) {
        let shared = self.shared();
        shared.update(SubscriptionState::cancel);
        let applied = shared.wait(|state| state.is_cancelled().then_some(()));
        if timeout(REQUEST_TIMEOUT, applied).await.is_err() {
            debug!(queue.id = %shared.queue, "no leader confirmed a consumer's cancellation");
            shared.update(SubscriptionState::abandon);
        }
    }

    /// Flushes, detaches, and waits until the unsettled messages are requeued, for at most 30 s.
    pub async fn close(&self) {
        let (owner, shared) = (&self.owner, self.shared());
        if self.ended().is_some() {
            return;
        }
        owner.begin_closing();
        let requeued = async {
            owner.finished.cancelled().await;
            // The leader answers once the requeue that the detach caused is committed.
            shared.relay.counts(&shared.host, shared.queue, false).await
        };
        let requeued = timeout(CLOSE_TIMEOUT, Box::pin(requeued)).await;
        if let Err(error) = requeued.unwrap_or_else(|_| Err(retry::no_leader())) {
            debug!(queue.id = %shared.queue, reason = %error.message, "requeue not confirmed");
        }
    }

    fn is_admitted(&self) -> bool {
        self.owner.gate.get().is_none_or(|gate| gate.admits(|| self.has_messages()))
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.owner.shared
    }
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Subscription({})", self.shared().queue)
    }
}

impl Owner {
    fn begin_closing(&self) {
        // Cancel first, or the last settles would make room for deliveries that nobody takes.
        self.shared.update(SubscriptionState::cancel);
        self.closing.cancel();
    }

    fn timed_out(&self) -> ErrorBody {
        self.shared.read(|state| retry::timed_out(state.failure()))
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.begin_closing();
    }
}
