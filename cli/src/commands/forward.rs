//! `consume --exec --to-queue`: publishes a command's output in the step that acks its input.

use std::time::{Duration, Instant};

use bellwether_client::{
    Client, Delivery, ErrorCode, ExchangeName, Message, Outcome, QueueName, RoutingKey,
    SettleError, Step,
};
use bytes::Bytes;
use clap::Args;

use super::exec::{PAUSE_MAX, PAUSE_MIN};
use super::publish_target::{check_exchange, check_queue};
use crate::outcome::Failure;

/// A message whose step fails again within this time has come back without a retry delay.
const UNDELAYED_MAX: Duration = Duration::from_millis(500);

/// The flags of `consume` that forward the output of `--exec`.
#[derive(Args, Debug)]
pub(super) struct ForwardArgs {
    /// Publish each non-empty line of the --exec command's output to this queue or stream, exactly
    /// once: the ack and the lines take effect together
    #[arg(long, value_name = "NAME", group = "target", requires = "exec",
          conflicts_with_all = ["reply", "reply_queue", "exchange"])]
    to_queue: Option<QueueName>,
    /// Like --to-queue, for an exchange
    #[arg(long, value_name = "NAME", group = "target", requires = "exec",
          conflicts_with_all = ["reply", "reply_queue", "exchange"])]
    to_exchange: Option<ExchangeName>,
    /// Routing key for --to-exchange [default: that of the consumed message]
    #[arg(long, value_name = "KEY", requires = "to_exchange", conflicts_with = "to_queue")]
    to_key: Option<RoutingKey>,
    /// Drop output that matches no binding of --to-exchange, instead of requeueing the message
    #[arg(long, requires = "to_exchange", conflicts_with = "to_queue")]
    allow_unroutable: bool,
    /// Forward the whole output as one message, unless it is empty
    #[arg(long, requires = "target")]
    raw: bool,
    /// Copy this header from the consumed message to the forwarded ones; may be repeated
    #[arg(long = "copy-header", value_name = "NAME", requires = "target")]
    copied_headers: Vec<String>,
}

/// Sends the steps, one at a time.
pub(super) struct Forwarder<'a> {
    args: &'a ForwardArgs,
    follow: bool,
    /// The first step whose outcome is unknown.
    unknown: Option<SettleError>,
    last_failure: Option<FailedStep>,
}

/// A step that was not done, and the pause that followed it.
#[derive(Clone, Copy)]
struct FailedStep {
    offset: u64,
    at: Instant,
    pause: Duration,
}

impl FailedStep {
    /// Only a message that comes back at once causes a pause, as from a queue with a single active
    /// consumer. Elsewhere the retry delay paces it, and a pause would hold up the other messages.
    fn after(last: Option<FailedStep>, offset: u64, at: Instant) -> FailedStep {
        let repeated =
            last.filter(|it| it.offset == offset && at < it.at + it.pause + UNDELAYED_MAX);
        let pause =
            repeated.map_or(Duration::ZERO, |it| (it.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX));
        FailedStep { offset, at, pause }
    }
}

impl<'a> Forwarder<'a> {
    /// Returns `None` if nothing is to be forwarded. Fails if the target is missing, before any
    /// message is charged an attempt.
    pub async fn start(
        client: &Client,
        args: &'a ForwardArgs,
        follow: bool,
    ) -> Result<Option<Forwarder<'a>>, Failure> {
        match (&args.to_queue, &args.to_exchange) {
            (Some(queue), _) => check_queue(client, queue).await?,
            (None, Some(exchange)) => check_exchange(client, exchange).await?,
            (None, None) => return Ok(None),
        }
        Ok(Some(Forwarder { args, follow, unknown: None, last_failure: None }))
    }

    /// Acks `delivery` and publishes `output`. Returns `false` if the message will come again.
    pub async fn forward(&mut self, delivery: Delivery, output: Bytes) -> Result<bool, Failure> {
        let step = self.step(&delivery, output)?;
        let offset = delivery.offset();
        let Err(error) = delivery.finish(step).await else { return Ok(true) };
        let ends_command = match &error {
            SettleError::Refused { code, .. } => {
                !self.follow || *code == ErrorCode::UnsupportedVersion
            }
            _ => false,
        };
        if ends_command {
            return Err(Failure::NotDone(format!(
                "the output was not forwarded, and the message stays in its queue: {error}"
            )));
        }
        if error.outcome() == Outcome::NotDone {
            eprintln!(
                "warning: the output was not forwarded, and the message comes again: {error}"
            );
            let failure = FailedStep::after(self.last_failure, offset, Instant::now());
            self.last_failure = Some(failure);
            tokio::time::sleep(failure.pause).await;
            return Ok(false);
        }
        eprintln!("warning: {error}");
        self.unknown.get_or_insert(error);
        Ok(true)
    }

    pub fn finish(self) -> Result<(), Failure> {
        match self.unknown {
            None => Ok(()),
            Some(error) => Err(Failure::Unknown(format!(
                "a message either was acknowledged and its output forwarded, or is still in its \
                 queue: {error}"
            ))),
        }
    }

    fn step(&self, delivery: &Delivery, output: Bytes) -> Result<Step, Failure> {
        let args = self.args;
        let exchange = args.to_exchange.as_ref().map_or("", ExchangeName::as_str);
        let key = match (&args.to_queue, &args.to_key) {
            (Some(queue), _) => queue.as_str(),
            (None, Some(key)) => key.as_str(),
            (None, None) => delivery.routing_key(),
        };
        let template = self.template(delivery)?;
        let mut step = Step::ack();
        for body in bodies(&output, args.raw) {
            step = step.publish(exchange, key, template.clone().with_body(body));
        }
        Ok(if args.allow_unroutable { step.allow_unroutable() } else { step })
    }

    fn template(&self, delivery: &Delivery) -> Result<Message, Failure> {
        let mut headers = delivery.headers().map_err(Failure::not_done)?;
        headers.0.retain(|name, _| self.args.copied_headers.contains(name));
        if headers.0.is_empty() {
            return Ok(Message::default());
        }
        Message::default().with_headers(headers).map_err(Failure::not_done)
    }
}

/// The messages in `output`. It stops one beyond a step's limit, which is enough to be refused.
fn bodies(output: &Bytes, is_raw: bool) -> Vec<Bytes> {
    let lines = output.split(|byte| !is_raw && *byte == b'\n');
    let lines =
        lines.map(|line| if is_raw { line } else { line.strip_suffix(b"\r").unwrap_or(line) });
    let lines = lines.filter(|line| !line.is_empty());
    let most = bellwether_protocol::client::STEP_MESSAGES_MAX as usize + 1;
    lines.take(most).map(|line| output.slice_ref(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_message_that_fails_again_at_once_causes_a_pause() {
        let start = Instant::now();
        let first = FailedStep::after(None, 7, start);
        let second = FailedStep::after(Some(first), 7, start);
        let third = FailedStep::after(Some(second), 7, start + second.pause);
        let pauses = [first, second, third].map(|it| it.pause);
        assert_eq!(pauses, [Duration::ZERO, PAUSE_MIN, PAUSE_MIN * 2]);
        let delayed = FailedStep::after(Some(first), 7, start + Duration::from_secs(1));
        assert_eq!(delayed.pause, Duration::ZERO);
        assert_eq!(FailedStep::after(Some(third), 8, third.at).pause, Duration::ZERO);
    }

    #[test]
    fn output_is_split_into_non_empty_lines_unless_it_is_raw() {
        let output = Bytes::from("one\r\n\ntwo");
        assert_eq!(bodies(&output, false), ["one", "two"]);
        assert_eq!(bodies(&output, true), ["one\r\n\ntwo"]);
        assert!(bodies(&Bytes::new(), true).is_empty());
    }
}
