//! Deliveries for an application's unit tests, which need no broker.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{Failure, Settlement};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_protocol::message::{self, MessageBlock};
use bellwether_protocol::names::RoutingKey;
use parking_lot::Mutex;

use super::delivery::RunMetadata;
use super::inbox::Inbox;
use super::pending_step::PendingStep;
use super::{Delivery, Step, Verdict};
use crate::Message;
use crate::error::SettleError;

/// What the code under test has done with a [`Delivery::mock`].
#[derive(Clone, Debug, Default)]
pub struct MockOutcome(Arc<Mutex<Recorded>>);

#[derive(Debug, Default)]
struct Recorded {
    verdict: Option<Verdict>,
    reply: Option<Message>,
    failure: Failure,
    published: Vec<Message>,
    target: Option<Arc<dyn StepTarget>>,
}

/// Takes the messages of a mock delivery's step, all or none. The mock broker implements it.
pub(crate) trait StepTarget: Send + Sync + Debug {
    fn publish_all(&self, messages: &[Message]) -> Result<(), ErrorBody>;
}

impl Delivery {
    /// A delivery of `message` for a unit test. Settling it, extending it and replying to it succeed
    /// at once. A [`Worker`](crate::Worker)'s handler takes it in an `Arc`, and returns its verdict.
    ///
    /// ```
    /// use bellwether_client::{Delivery, Verdict};
    ///
    /// let (delivery, outcome) = Delivery::mock("42 apples");
    /// assert_eq!(delivery.body(), "42 apples");
    /// drop(delivery.reject());
    /// assert_eq!(outcome.verdict(), Some(Verdict::Reject));
    /// ```
    pub fn mock(message: impl Into<Message>) -> (Delivery, MockOutcome) {
        Delivery::mock_requeued(message, 0)
    }

    /// Like [`Delivery::mock`], with this [`requeue_count`](Self::requeue_count).
    pub fn mock_requeued(message: impl Into<Message>, count: u32) -> (Delivery, MockOutcome) {
        let Message { body, headers, properties, exchange, routing_key, .. } = message.into();
        let mut block = MessageBlock::builder();
        block.push_with_properties(None, &[], properties);
        let outcome = MockOutcome::default();
        let inbox = Inbox::new(0, Default::default(), Duration::ZERO, None, Default::default());
        let origin = RunMetadata {
            inbox: Arc::new(inbox),
            serial: Default::default(),
            epoch: Epoch(1),
            redelivered: count > 0,
            returns: count,
            time_ms: 0,
            exchange: exchange.unwrap_or_default(),
            routing_key: routing_key
                .unwrap_or_else(|| RoutingKey::new("").expect("a key may be empty")),
            with_properties: Some((Offset(0), block.finish())),
            mock: Some(outcome.clone()),
        };
        (Delivery::new(Arc::new(origin), Offset(0), message::Message { headers, body }), outcome)
    }
}

impl MockOutcome {
    /// `None` until the delivery is settled. Dropping it requeues it, as with a broker.
    #[must_use]
    pub fn verdict(&self) -> Option<Verdict> {
        self.0.lock().verdict
    }

    /// The first [reply](Delivery::reply), as a delivery from which to read it.
    #[must_use]
    pub fn reply(&self) -> Option<Delivery> {
        self.0.lock().reply.clone().map(|reply| Delivery::mock(reply).0)
    }

    /// The messages of the [step](Delivery::finish) that has acked it, in order, as deliveries from
    /// which to read them.
    #[must_use]
    pub fn published(&self) -> Vec<Delivery> {
        let published = self.0.lock().published.clone();
        published.into_iter().map(|message| Delivery::mock(message).0).collect()
    }

    /// What the code has passed to [`Delivery::set_failure_reason`].
    #[must_use]
    pub fn failure_reason(&self) -> Option<String> {
        self.0.lock().failure.reason.clone()
    }

    /// What the code has passed to [`Delivery::set_retry_delay`].
    #[must_use]
    pub fn retry_delay(&self) -> Option<Duration> {
        self.0.lock().failure.retry_after_ms.map(Duration::from_millis)
    }

    pub(crate) fn send_steps_to(&self, target: Arc<dyn StepTarget>) {
        self.0.lock().target = Some(target);
    }

    pub(super) fn record_step(
        &self,
        step: &Step,
        pending: &PendingStep,
    ) -> Result<(), SettleError> {
        let mut recorded = self.0.lock();
        let accepted = match (&pending.invalid, &recorded.target) {
            (Some(error), _) => Err(error.clone()),
            (None, Some(target)) => target.publish_all(&step.messages),
            (None, None) => Ok(()),
        };
        if let Err(error) = accepted {
            recorded.verdict = Some(Verdict::Requeue);
            recorded.failure = pending.failure(&error.message);
            return Err(SettleError::refused(&error));
        }
        recorded.verdict = Some(Verdict::Ack);
        recorded.published.clone_from(&step.messages);
        Ok(())
    }

    pub(super) fn record_failure(&self, failure: Failure) {
        self.0.lock().failure = failure;
    }

    pub(crate) fn record_reply(&self, reply: Message) {
        self.0.lock().reply.get_or_insert(reply);
    }

    pub(super) fn record(&self, settlement: Settlement) {
        self.0.lock().verdict = Some(match settlement {
            Settlement::Ack | Settlement::Move => Verdict::Ack,
            Settlement::Return => Verdict::Requeue,
            Settlement::Reject => Verdict::Reject,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn mock_records_its_reply_and_its_verdict() {
        let request = Message::new("price?").with_header(crate::REPLY_TO, "answers").unwrap();
        let (delivery, outcome) = Delivery::mock_requeued(request.with_priority(3).unwrap(), 2);
        assert_eq!(
            (delivery.priority(), delivery.requeue_count(), outcome.verdict()),
            (3, 2, None)
        );
        delivery.extend(Duration::MAX).await.unwrap();
        delivery.reply("12").await.unwrap();
        delivery.ack().await.unwrap();
        assert_eq!(outcome.verdict(), Some(Verdict::Ack));
        assert_eq!(outcome.reply().unwrap().body(), "12");

        let (plain, outcome) = Delivery::mock("price?");
        plain.reply("13").await.unwrap();
        assert_eq!(outcome.reply().unwrap().body(), "13");

        let (_, dropped) = Delivery::mock("");
        assert_eq!(dropped.verdict(), Some(Verdict::Requeue));
    }
}
