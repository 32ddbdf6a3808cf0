//! Publisher confirms: the future returned for each sent message.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bellwether_protocol::ids::Seq;
use tracing::Span;

use super::pipe::ProducerCore;
use crate::error::PublishError;
use crate::spans;

/// A future that resolves when a message is confirmed or has failed.
///
/// Cancel safe: `&mut` of it can be awaited again. Dropping it does not cancel the publish: the
/// message is still sent, and resent after a failover. A failure is then reported by
/// [`Producer::flush`](crate::Producer::flush), or else by [`Client::close`](crate::Client::close).
#[derive(Debug)]
#[must_use = "await the receipt or call `flush` to learn whether the message was stored"]
pub struct Receipt {
    pipe: Arc<ProducerCore>,
    seq: Seq,
    resolved: bool,
    /// The window reports a failure only once, and would then report success.
    failure: Option<Box<PublishError>>,
    is_duplicate: bool,
    /// The message goes to one queue through the default exchange.
    by_name: bool,
    /// Whether dropping the receipt cancels the message.
    cancels_on_drop: bool,
    /// Ends with the receipt.
    span: Option<Box<Span>>,
}

/// What became of a confirmed message. Returned by [`Receipt::confirmation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Confirmation {
    /// See [`Receipt::queues`].
    pub queues: Option<u32>,
    /// A deduplicating queue or exchange has dropped the message, because it has its key. This can
    /// be missed if a broker fails at that moment. A queue behind a delayed or deduplicating
    /// exchange does not report it.
    pub is_duplicate: bool,
}

impl Receipt {
    pub(super) fn new(
        pipe: Arc<ProducerCore>,
        seq: Seq,
        by_name: bool,
        span: Option<Box<Span>>,
    ) -> Receipt {
        Receipt {
            pipe,
            seq,
            resolved: false,
            failure: None,
            is_duplicate: false,
            by_name,
            cancels_on_drop: false,
            span,
        }
    }

    /// Makes dropping the receipt cancel the message, if it has not been sent yet.
    pub(crate) fn cancel_on_drop(mut self) -> Receipt {
        self.cancels_on_drop = true;
        self
    }

    /// Waits for the confirm and returns the number of queues that stored the message. 0 means that
    /// it matched no binding and was dropped. `None` means that the count is unavailable, because
    /// the message was confirmed long before this call.
    ///
    /// ```no_run
    /// # async fn example(producer: bellwether_client::Producer) -> Result<(), bellwether_client::PublishError> {
    /// let queues = producer.send("42 apples").await?.queues().await?;
    /// assert_eq!(queues, Some(3));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the same [`PublishError`] as awaiting the receipt.
    pub async fn queues(self) -> Result<Option<u32>, PublishError> {
        Ok(self.confirmation().await?.queues)
    }

    /// Waits for the confirm, and tells whether the message was dropped as a duplicate.
    ///
    /// ```no_run
    /// # async fn example(producer: bellwether_client::Producer) -> Result<(), Box<dyn std::error::Error>> {
    /// let message = bellwether_client::Message::new("due").with_deduplication_key("order-17")?;
    /// if producer.send(message).await?.confirmation().await?.is_duplicate {
    ///     println!("the invoice was sent before");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the same [`PublishError`] as awaiting the receipt.
    pub async fn confirmation(mut self) -> Result<Confirmation, PublishError> {
        (&mut self).await?;
        let queues = match self.by_name {
            true => Some(1),
            false => self.pipe.with_window(|window| window.queues_of(self.seq)),
        };
        Ok(Confirmation { queues, is_duplicate: self.is_duplicate })
    }

    /// The message's sequence number, which is unique within this producer.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.seq.0
    }
}

impl Future for Receipt {
    type Output = Result<(), PublishError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(failure) = &self.failure {
            return Poll::Ready(Err(PublishError::clone(failure)));
        }
        let (polled, is_duplicate) = self.pipe.with_window(|window| {
            (window.poll(self.seq, context.waker()), window.take_duplicate(self.seq))
        });
        self.is_duplicate |= is_duplicate;
        self.resolved |= polled.is_ready();
        if let Poll::Ready(Err(failure)) = &polled {
            self.span.iter().for_each(|span| spans::fail_send(span, failure));
            self.failure = Some(Box::new(failure.clone()));
        }
        polled
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        if self.resolved {
            return;
        }
        if self.cancels_on_drop {
            self.pipe.cancel(self.seq);
            // The caller has given the message up, so its failure is not left for `Client::close`.
            self.pipe.with_window(|window| window.failures.take(self.seq.0));
        }
        self.pipe.with_window(|window| window.receipt_dropped(self.seq));
    }
}
