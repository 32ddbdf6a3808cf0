//! The step path of a connection: checks and routes a step's messages as those of a publish, and
//! passes them to the shard with the step's ack (guarantee G31).

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::{
    RequeueCause, STEP_MESSAGES_MAX, STEP_TIMEOUT_MS_MAX, Settle, Settlement, Step, StepPublish,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_shard::names::QueueKind;
use bellwether_shard::shard::step::{StepInput, StepMessages};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};

use super::Session;
use super::publish::{Unwritten, catch_up};
use super::step_routes::RoutedStep;

/// How long a step waits for the catalog. The connection reads nothing meanwhile, so that no later
/// settle overtakes the step.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

/// How long one refresh serves a connection's steps. Otherwise each step to a missing queue would
/// stall the connection.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    pub(super) async fn step(&mut self, step: Step) {
        let mut routed = self.check_step(&step).and_then(|()| self.route_step(&step.publishes));
        let may_refresh = self.step_refreshed_at.is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL);
        if may_refresh && routed.as_ref().is_err_and(may_be_outdated) {
            Box::pin(self.refresh_for(&step.publishes)).await;
            routed = self.route_step(&step.publishes);
        }
        let Step { consumer, number, epoch, ranges, timeout_ms, take_backs, .. } = step;
        let timeout = Duration::from_millis(timeout_ms.min(STEP_TIMEOUT_MS_MAX).into());
        let input = match routed {
            Ok(routed) => Ok(self.messages_of(routed)),
            // The worker is not at fault, so the shard releases its message.
            Err(error) if error.code.is_worth_retrying() => Ok(Some(Err(error.message))),
            Err(error) => Err(error),
        };
        let input = input.map(|it| it.map(|messages| Box::new(StepInput { messages, timeout })));
        let ack = Settle {
            consumer,
            number,
            epoch,
            settlement: Settlement::Ack,
            ranges,
            to: None,
            take_backs,
            failure: None,
        };
        self.settle_with_step(ack, RequeueCause::Failed, None, input);
    }

    fn check_step(&self, step: &Step) -> Result<(), ErrorBody> {
        let source = self.consumers.get(&step.consumer).and_then(|outlet| outlet.queue());
        let kind = source.map(QueueKind::of);
        let count: u64 = step.publishes.iter().map(|it| u64::from(it.messages.count())).sum();
        let text = if kind.is_some_and(|it| it.is_stream() || it.is_reply() || it.is_ephemeral()) {
            "only a consumer of a durable work queue can take steps: a stream removes no message, \
             and a queue that ends with its connection would lose the step's messages"
                .to_owned()
        } else if count > STEP_MESSAGES_MAX.into() {
            format!("a step may publish {STEP_MESSAGES_MAX} messages, not {count}")
        } else {
            return Ok(());
        };
        Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
    }

    /// `None` if no message has a route, so that the step is a plain ack.
    fn messages_of(&mut self, routed: RoutedStep) -> Option<Result<StepMessages, String>> {
        let parts = self.count_step(routed);
        if parts.is_empty() {
            return None;
        }
        let metrics = &self.service.metrics;
        // Steps take no credit, so this is what bounds their memory.
        if metrics.publish_bytes_in_flight.get() > self.service.publish_bytes_hard_max() {
            return Some(Err("the broker's memory for publishes is used up".to_owned()));
        }
        Some(Ok(StepMessages::new(parts, Arc::clone(&self.overshoot), Arc::clone(metrics))))
    }

    /// Creates what these publishes need and the broker creates on demand, and refreshes the catalog.
    /// After a failure, routing refuses the step.
    async fn refresh_for(&mut self, publishes: &[StepPublish]) {
        self.send_settles().await;
        self.dispatch();
        let (service, host) = (Arc::clone(&self.service), self.host.clone());
        let needs_topic_log = publishes.iter().any(|it| self.step_awaits_topic_log(it));
        let needs_delay_queue = publishes.iter().any(|it| self.step_awaits_delay_queue(it));
        let refresh = async {
            for StepPublish { exchange, routing_key, .. } in publishes {
                let target = Unwritten::of(exchange, routing_key);
                if target.is_some() && service.catalog.route(&host, exchange, routing_key).is_err()
                {
                    catch_up(&service, &host, target).await;
                }
            }
            if needs_topic_log && let Err(error) = service.topology.prepare_to_retain(&host).await {
                tracing::debug!(error = %error.message, "could not create a topic log");
            }
            if needs_delay_queue
                && let Err(error) = service.declarations.create_subscriber_delay_queue(&host).await
            {
                tracing::debug!(error = %error.message, "could not create a delay queue");
            }
            catch_up(&service, &host, None).await;
        };
        if timeout(REFRESH_TIMEOUT, refresh).await.is_err() {
            tracing::debug!("a step has waited in vain for the catalog");
        }
        self.step_refreshed_at = Some(Instant::now());
    }
}

/// Whether a step may get past this error once the catalog is current.
fn may_be_outdated(error: &ErrorBody) -> bool {
    matches!(error.code, ErrorCode::NoSuchQueue | ErrorCode::NoSuchExchange)
        || error.code.is_worth_retrying()
}
