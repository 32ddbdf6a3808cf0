//! Pull consumer: receives messages only on request.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{Request, Response};
use bellwether_protocol::ids::ConsumerHandle;
use tokio::time::{Instant, sleep_until, timeout};

use super::{Consumer, Delivery};
use crate::error::ConsumeError;
use crate::link::{Answer, Link};
use crate::runtime::FOREVER;

/// A pull consumer, which fetches messages in batches. Created by
/// [`ConsumerBuilder::puller`](super::ConsumerBuilder::puller).
///
/// It receives only the messages it requests, so it neither uses up delivery attempts nor withholds
/// messages from other consumers. It stays attached between calls, each of which costs one round
/// trip, and follows the leader after a failover.
///
/// It holds fetched messages until they are settled, and settles them like a [`Consumer`]. Dropping
/// it requeues the unsettled ones.
///
/// ```no_run
/// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// let mut puller = client.consumer("orders").puller().await?;
/// for delivery in puller.get(10, Duration::from_secs(5)).await? {
///     println!("{:?}", delivery.body());
///     delivery.ack().await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Puller {
    consumer: Consumer,
}

impl Deref for Puller {
    type Target = Consumer;

    fn deref(&self) -> &Consumer {
        &self.consumer
    }
}

impl Puller {
    pub(super) fn new(consumer: Consumer) -> Puller {
        Puller { consumer }
    }

    /// Fetches up to `max` messages. If none are ready, waits up to `wait` for the first to arrive
    /// (long polling). An empty result means that the leader had nothing for this consumer in that
    /// time. A request for very many or very large messages may return fewer than are ready; call
    /// again for the rest.
    ///
    /// Cancel safe: if the future is dropped, the next call returns the messages that were in
    /// flight.
    ///
    /// # Errors
    /// Returns [`ConsumeError`] if the queue is gone, or no leader responded within `wait` plus the
    /// client's deadline. No messages are lost.
    pub async fn get(&mut self, max: u32, wait: Duration) -> Result<Vec<Delivery>, ConsumeError> {
        let started = Instant::now();
        let until = started + wait.min(FOREVER);
        let max_wait = (until - started) + self.consumer.inbox.timeout();
        match timeout(max_wait, self.get_until(max, until)).await {
            Ok(got) => got,
            Err(_) => {
                let last = self.consumer.inbox.stall_reason();
                Err(ConsumeError::Unavailable { waited: started.elapsed(), last })
            }
        }
    }

    async fn get_until(&mut self, max: u32, until: Instant) -> Result<Vec<Delivery>, ConsumeError> {
        let inbox = Arc::clone(&self.consumer.inbox);
        loop {
            // Messages requested by a cancelled call.
            let came_late = inbox.take_up_to(max);
            if !came_late.is_empty() || max == 0 {
                return Ok(came_late);
            }
            let (link, handle) = inbox.attachment().await?;
            // If the attachment ended, retry with the next leader.
            let Some(total) = pull(&link, handle, max, until).await else { continue };
            inbox.wait_for_arrivals(link.id(), handle, total).await;
            let got = inbox.take_up_to(max);
            if !got.is_empty() || Instant::now() >= until {
                return Ok(got);
            }
        }
    }

    /// Closes the consumer. See [`Consumer::close`].
    pub async fn close(self) {
        self.consumer.close().await;
    }
}

/// Requests messages and cancels the request at `until`. Returns the total delivered on this
/// attachment, or `None` if the attachment has ended.
async fn pull(
    link: &Arc<Link>,
    consumer: ConsumerHandle,
    messages: u32,
    until: Instant,
) -> Option<u64> {
    let waits = Instant::now() < until;
    let mut withdrawn = PullCancelGuard { link, consumer, armed: true };
    let answer = tokio::select! {
        answer = link.call_without_slot(Request::Pull { consumer, messages, waits }) => answer,
        () = sleep_until(until), if waits => {
            link.call_without_slot(Request::Pull { consumer, messages: 0, waits: false }).await
        }
    };
    withdrawn.armed = false;
    match answer {
        Answer::Response(Response::Pulled { total, .. }) => Some(total),
        Answer::Response(_) | Answer::Failure(_) | Answer::Lost { .. } => None,
    }
}

/// Cancels a pull when its caller is dropped.
struct PullCancelGuard<'a> {
    link: &'a Arc<Link>,
    consumer: ConsumerHandle,
    armed: bool,
}

impl Drop for PullCancelGuard<'_> {
    fn drop(&mut self) {
        if self.armed {
            let consumer = self.consumer;
            self.link.send_and_forget(Request::Pull { consumer, messages: 0, waits: false });
        }
    }
}
