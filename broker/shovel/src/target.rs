//! The target end: publishes the window's messages, and reads what becomes of them.

use std::time::Duration;

use bellwether_amqp::Method;
use tokio::time::Instant;

use crate::client::{AmqpError, Connection, Delivery, Event};
use crate::dial::{Context, ensure_queue};
use crate::window::{Answer, Entry, Position, Window};
use crate::{Kind, ShovelTarget, Uri};

/// Messages are encoded until this much output waits for the socket.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// How often an idle link asks a federated queue whether a consumer waits.
const DEMAND_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Target {
    pub connection: Connection,
    pub is_native: bool,
    /// False while a federated queue has no idle consumer.
    pub has_demand: bool,
    /// When to ask that again. `None` while the answer is outstanding.
    inspect_at: Option<Instant>,
    /// The position that the target assumes for the next publish.
    expected: Option<Position>,
}

/// What the runner must know of an event.
pub(crate) enum Notice {
    Refused(String),
    /// The target takes this runner's messages only from a new consumer.
    Stale(String),
    MayRepeat(u64),
}

impl Target {
    pub async fn open(cx: &Context<'_>, uri: &Uri) -> Result<Target, AmqpError> {
        let mut connection = cx.connect(uri).await?;
        if let Kind::Shovel(shovel) = &cx.link.kind
            && let ShovelTarget::Queue(queue) = &shovel.to
        {
            ensure_queue(&mut connection, queue).await?;
        }
        // Every ack mode uses confirms, which bound the messages in flight.
        connection.call(&Method::ConfirmSelect { nowait: false }).await?;
        let is_on_demand = matches!(cx.link.kind, Kind::Queue(_));
        let is_native =
            (cx.waits_for_confirms() || is_on_demand) && cx.select_link(&mut connection).await?;
        let inspect_at = Some(Instant::now());
        Ok(Target { connection, is_native, has_demand: !is_on_demand, inspect_at, expected: None })
    }

    /// Publishes what the window and the socket allow. Returns the last one's delivery tag.
    pub fn send(&mut self, cx: &Context<'_>, window: &mut Window) -> Option<u64> {
        // A federated exchange drops what no binding wants, as it does with a local publish.
        let mandatory = cx.waits_for_confirms() && !matches!(cx.link.kind, Kind::Exchange(_));
        let mut last = None;
        while self.connection.unsent_bytes() < OUTPUT_BYTES_MAX
            && let Some(entry) = window.send_next()
        {
            if self.is_native {
                self.announce(entry);
            }
            self.connection.publish(&entry.message, mandatory);
            last = Some(entry.message.tag);
        }
        last
    }

    /// Makes a native target take publishes again after a refusal, without a position.
    pub fn resume(&mut self) {
        if self.is_native {
            self.connection.send(&Method::LinkResume);
            self.expected = None;
        }
    }

    /// Asks a federated queue for its demand, if that is due or `has_changed`.
    pub fn inspect(&mut self, cx: &Context<'_>, has_changed: bool) {
        let Kind::Queue(federated) = &cx.link.kind else { return };
        let Some(inspect_at) = self.inspect_at else { return };
        if has_changed || inspect_at <= Instant::now() {
            self.inspect_at = None;
            self.connection.send(&Method::LinkInspect { queue: federated.queue.clone() });
        }
    }

    pub fn handle(
        &mut self,
        cx: &Context<'_>,
        event: Event,
        window: &mut Window,
    ) -> Result<Option<Notice>, AmqpError> {
        let refused = |why: &str| Some(Notice::Refused(format!("the target refused: {why}")));
        let method = match event {
            Event::Method(method) => method,
            Event::Delivery(returned) => {
                window.returned(&returned);
                let Delivery { exchange, routing_key: key, .. } = returned;
                return Ok(refused(&format!(
                    "exchange '{exchange}' routes key '{key}' to no queue"
                )));
            }
        };
        match method {
            Method::BasicAck { delivery_tag, multiple } => {
                window.answer(delivery_tag, multiple, Answer::Stored)
            }
            Method::BasicNack { delivery_tag, multiple, .. } if self.is_native => {
                window.answer(delivery_tag, multiple, Answer::Retry { may_be_stored: false });
            }
            Method::BasicNack { delivery_tag, multiple, .. } if cx.waits_for_confirms() => {
                window.answer(delivery_tag, multiple, Answer::Retry { may_be_stored: true });
                return Ok(refused("it nacks a message; a queue may be at its length limit"));
            }
            Method::BasicNack { delivery_tag, multiple, .. } => {
                window.answer(delivery_tag, multiple, Answer::GiveUp)
            }
            Method::LinkRefused { reason, is_stale: true } => {
                return Ok(Some(Notice::Stale(reason)));
            }
            Method::LinkRefused { reason, .. } => return Ok(refused(&reason)),
            Method::LinkRepeated { messages } => return Ok(Some(Notice::MayRepeat(messages))),
            Method::LinkInspectOk { has_demand, .. } => {
                self.has_demand = has_demand;
                self.inspect_at = Some(Instant::now() + DEMAND_INTERVAL);
            }
            other => return Err(AmqpError::unexpected(&other)),
        }
        Ok(None)
    }

    fn announce(&mut self, entry: &Entry) {
        let Some(mut position) = entry.position.clone() else {
            // Another of the source's addresses may lead to a broker that gives no ids.
            if self.expected.is_some() {
                self.resume();
            }
            return;
        };
        position.resent |= entry.may_repeat;
        if self.expected.as_ref() != Some(&position) {
            let Position { session, stored_s, id, resent, .. } = position;
            let origin = position.origin.to_string();
            self.connection.send(&Method::LinkPosition { origin, session, stored_s, id, resent });
        }
        self.expected = Some(Position { id: position.id.wrapping_add(1), ..position });
    }
}
