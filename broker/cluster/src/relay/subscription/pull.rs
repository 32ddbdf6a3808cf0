//! Fetches single messages for a pull subscription.

use std::pin::pin;

use bellwether_protocol::client::{Request, Response};
use bellwether_protocol::error::ErrorBody;
use tokio::time::timeout;

use super::Subscription;
use super::shared::Route;
use crate::relay::Taken;
use crate::relay::retry::{self, REQUEST_TIMEOUT};
use crate::relay::state::{Event, SubscriptionState};

impl Subscription {
    /// Fetches one message and the number of ready messages left, or `None` if the queue has none.
    /// If the future is dropped, the next call returns the message that it fetched.
    ///
    /// # Errors
    /// The subscription has ended, or as for [`Relay::counts`](crate::relay::Relay::counts).
    pub async fn get(&self) -> Result<Option<(Taken, u64)>, ErrorBody> {
        let fetched = timeout(REQUEST_TIMEOUT, Box::pin(self.fetch())).await;
        fetched.unwrap_or_else(|_| Err(self.owner.timed_out()))
    }

    async fn fetch(&self) -> Result<Option<(Taken, u64)>, ErrorBody> {
        let shared = self.shared();
        let _only_pull = self.owner.pulling.lock().await;
        loop {
            let usable = |state: &SubscriptionState| match state.ended() {
                Some(error) => Some(Err(error.clone())),
                None => state.attached().map(Ok),
            };
            let attachment = shared.wait(usable).await?;
            let Some(route) = shared.route().filter(|route| route.attachment == attachment) else {
                continue;
            };
            let mut counts =
                pin!(shared.relay.request_counts(&shared.host, shared.queue, false, false));
            let mut counted = None;
            if !shared.read(SubscriptionState::has_messages) {
                // The count follows the pull on the connection, so that both take one round trip.
                let mut pull = pin!(self.pull(&route));
                let pulled = loop {
                    tokio::select! {
                        biased;
                        pulled = &mut pull => break pulled,
                        early = &mut counts, if counted.is_none() => counted = Some(early),
                    }
                };
                match pulled {
                    Some(true) => {}
                    Some(false) => return Ok(None),
                    None => continue,
                }
            }
            let ready = match counted {
                Some(counted) => counted?.ready,
                None => counts.await?.ready,
            };
            // A failover since the pull may have lost the message's claim.
            if let Some(taken) = self.take(1) {
                return Ok(Some((taken, ready)));
            }
        }
    }

    /// Pulls once. Returns whether a message arrived, or `None` if the attachment was lost.
    async fn pull(&self, route: &Route) -> Option<bool> {
        let (shared, attachment) = (self.shared(), route.attachment);
        let request = Request::Pull { consumer: route.consumer, messages: 1, waits: false };
        let answer = tokio::select! {
            answer = route.connection.call(request) => answer,
            () = shared.lost(attachment) => return None,
        };
        let error = match answer {
            Ok(Response::Pulled { total }) => {
                // The answer may overtake the delivery.
                let arrived = |state: &SubscriptionState| match state.is_current(attachment) {
                    true => {
                        (state.received_messages() >= total).then(|| Some(state.has_messages()))
                    }
                    false => Some(None),
                };
                return shared.wait(arrived).await;
            }
            Ok(other) => retry::unexpected_response(&other),
            Err(error) => error,
        };
        shared.handle_event(attachment, Event::Lost(error));
        None
    }
}
