//! The membership of a single active consumer that chooses its own offset. It holds the group's
//! cursor and carries no messages. While it is active, its owner reads without a cursor.

use bellwether_protocol::error::ErrorBody;

use super::Subscription;
use super::state::{Event, Stage, SubscriptionState, Turn, stepped_down};

/// What the client must be told next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberUpdate {
    Activate,
    /// Call [`Membership::deactivated`] once the client has answered.
    Deactivate,
}

/// A member of a group. Dropping it leaves the group, after the offsets that are being stored.
#[derive(Debug)]
pub struct Membership {
    subscription: Subscription,
    /// The client's view: the last turn that it was told of, and how far that has come.
    told: Turn,
}

impl Membership {
    /// `subscription` must belong to a member that chooses its offset.
    #[must_use]
    pub fn new(subscription: Subscription) -> Membership {
        Membership { subscription, told: Turn::default() }
    }

    /// The next update. Call it after each wake, unless the client has yet to answer the last one.
    pub fn poll(&mut self) -> Option<MemberUpdate> {
        let turn = self.subscription.shared().read(SubscriptionState::turn);
        match self.told.stage {
            Stage::Active if turn != self.told => {
                self.told.stage = Stage::SteppingDown;
                Some(MemberUpdate::Deactivate)
            }
            Stage::Standby | Stage::Released if turn.number > self.told.number => {
                self.told = turn;
                if turn.stage == Stage::Active {
                    return Some(MemberUpdate::Activate);
                }
                // The turn is over before the client has learned of it.
                self.deactivated();
                None
            }
            Stage::Standby | Stage::Active | Stage::SteppingDown | Stage::Released => None,
        }
    }

    /// Hands the stream over, once the offsets that the client has stored are committed.
    pub fn deactivated(&mut self) {
        self.told.stage = Stage::Released;
        let number = self.told.number;
        let subscription = self.subscription.clone();
        tokio::spawn(async move {
            let shared = subscription.shared();
            shared.relay.flush_offsets(shared.queue).await;
            if let Some(attachment) = shared.update(|state| state.release_turn(number)) {
                shared.handle_event(attachment, Event::Lost(stepped_down()));
            }
        });
    }

    /// Whether the client's turn goes on. During a failover that is unknown, and a wake follows.
    #[must_use]
    pub fn may_deliver(&self) -> bool {
        let goes_on =
            |state: &SubscriptionState| state.attached().is_some() && state.turn() == self.told;
        self.told.stage == Stage::Active && self.subscription.shared().read(goes_on)
    }

    /// Why the membership has ended: as a subscription does, or by missing a handover.
    #[must_use]
    pub fn ended(&self) -> Option<ErrorBody> {
        self.subscription.ended()
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        // Without a runtime, the broker has stopped.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let subscription = self.subscription.clone();
        runtime.spawn(async move {
            let shared = subscription.shared();
            shared.relay.flush_offsets(shared.queue).await;
        });
    }
}
