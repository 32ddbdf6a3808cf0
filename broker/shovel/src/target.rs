//! The target end: publishes the window's messages, and reads what becomes of them.

use std::time::Duration;

use bellwether_amqp::{LINK_3_CAPABILITY, LINK_CAPABILITY, Method};
use tokio::time::Instant;

use crate::client::{AmqpError, Connection, Delivery, Event, as_text};
use crate::dial::{Context, ensure_queue};
use crate::window::{Answer, Entry, Position, Window};
use crate::{Kind, QueueEnd, ShovelTarget, Uri};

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
    /// A passive declare of the target queue is unanswered.
    pub is_checking_queue: bool,
}

/// What the runner must know of an event.
pub(crate) enum Notice {
    Refused(String),
    /// The target takes this runner's messages only from a new consumer.
    Stale(String),
    MayRepeat(u64),
    /// The target exchange has dropped a message that no binding wants.
    Dropped,
}

impl Target {
    pub async fn open(cx: &Context<'_>, uri: &Uri) -> Result<Target, AmqpError> {
        let mut connection = cx.connect(uri).await?;
        if let Some(queue) = target_queue(cx) {
            ensure_queue(&mut connection, queue).await?;
        }
        // Every ack mode uses confirms, which bound the messages in flight.
        connection.call(&Method::ConfirmSelect { nowait: false }).await?;
        let is_on_demand = matches!(cx.link.kind, Kind::Queue(_));
        let is_native =
            (cx.waits_for_confirms() || is_on_demand) && cx.select_link(&mut connection).await?;
        let inspect_at = Some(Instant::now());
        Ok(Target {
            connection,
            is_native,
            has_demand: !is_on_demand,
            inspect_at,
            expected: None,
            is_checking_queue: false,
        })
    }

    /// Whether the server has Bellwether's extension for links, in any ack mode.
    pub fn is_bellwether(&self) -> bool {
        self.connection.server.has_capability(LINK_CAPABILITY)
    }

    /// Tells the server whether its deduplicating queues must store every message, in any ack mode.
    pub fn name_source(&mut self, is_redrive: bool) {
        if self.connection.server.has_capability(LINK_3_CAPABILITY) {
            self.connection.send(&Method::LinkSource { is_redrive });
        }
    }

    /// Publishes what the window and the socket allow. Returns the last one's delivery tag.
    pub fn send(&mut self, cx: &Context<'_>, window: &mut Window) -> Option<u64> {
        let mut last = None;
        while self.connection.unsent_bytes() < OUTPUT_BYTES_MAX
            && let Some(entry) = window.send_next()
        {
            if self.is_native {
                self.announce(entry);
            }
            // A native target reports a drop by itself, and refuses while it may lack a binding.
            let target_decides = self.is_native && may_drop(cx, &entry.message);
            let mandatory = cx.waits_for_confirms() && !target_decides;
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
            Event::Delivery(returned) if may_drop(cx, &returned) => {
                return Ok(Some(Notice::Dropped));
            }
            Event::Delivery(returned) => {
                window.returned(&returned);
                self.check_queue(cx);
                let exchange = as_text(&returned.exchange);
                let key = as_text(&returned.routing_key);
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
            Method::LinkRefused { reason, .. } => {
                self.check_queue(cx);
                return Ok(refused(&reason));
            }
            Method::QueueDeclareOk { .. } => self.is_checking_queue = false,
            Method::LinkDropped => return Ok(Some(Notice::Dropped)),
            Method::LinkRepeated { messages } => return Ok(Some(Notice::MayRepeat(messages))),
            Method::LinkInspectOk { has_demand, .. } => {
                self.has_demand = has_demand;
                self.inspect_at = Some(Instant::now() + DEMAND_INTERVAL);
            }
            other => return Err(AmqpError::unexpected(&other)),
        }
        Ok(None)
    }

    /// If the target queue is gone, this closes the channel, and the next connection declares it.
    fn check_queue(&mut self, cx: &Context<'_>) {
        if let Some(queue) = target_queue(cx)
            && !queue.predeclared
            && !self.is_checking_queue
        {
            self.is_checking_queue = true;
            self.connection.request_counts(&queue.name);
        }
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

fn target_queue<'a>(cx: &Context<'a>) -> Option<&'a QueueEnd> {
    let Kind::Shovel(shovel) = &cx.link.kind else { return None };
    match &shovel.to {
        ShovelTarget::Queue(queue) => Some(queue),
        ShovelTarget::Exchange { .. } => None,
    }
}

/// Between two exchanges, a message without a binding is dropped as any publish is (G19). The
/// default exchange stands for a queue.
fn may_drop(cx: &Context<'_>, message: &Delivery) -> bool {
    cx.link.source_exchange().is_some() && !message.exchange.is_empty()
}
