//! Dispatches the methods of an open channel.

use std::time::Duration;

use bellwether_amqp::{Exception, Method, ReplyCode};
use bellwether_protocol::client::{RequeueCause, Settlement};

use super::consumers::ACK;
use super::{Channel, Completion, State, Wait};
use crate::connection::Context;
use bellwether_frontends_common::errors::precondition;

/// How long a method waits for the channel's earlier publishes. A failover takes far less.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(10);

impl Channel {
    /// Handles any method but `basic.publish`.
    pub(super) fn handle_method(
        &mut self,
        mut method: Method,
        cx: &mut Context,
    ) -> Result<(), Exception> {
        self.method = method.id();
        self.fill_in_queue(&mut method)?;
        // Only committed messages are counted or delivered (G4), but applications expect to see
        // what they have just published.
        let sees_messages = matches!(
            method,
            Method::QueueDeclare { .. }
                | Method::QueuePurge { .. }
                | Method::QueueDelete { .. }
                | Method::BasicGet { .. }
                | Method::BasicConsume { .. }
                | Method::BasicCancel { .. }
                | Method::ChannelClose { .. }
        );
        if sees_messages && !self.confirms.all_finished() {
            self.wait = Some(Wait::Publishes(Box::new(method), cx.now + BARRIER_TIMEOUT));
            return Ok(());
        }
        self.execute(method, cx)
    }

    /// Replaces an empty queue name with the name of the queue declared last.
    fn fill_in_queue(&self, method: &mut Method) -> Result<(), Exception> {
        let (queue, key) = match method {
            Method::QueueBind { queue, routing_key, .. }
            | Method::QueueUnbind { queue, routing_key, .. } => (queue, Some(routing_key)),
            Method::QueueDeclare { queue, passive: true, .. }
            | Method::QueuePurge { queue, .. }
            | Method::QueueDelete { queue, .. }
            | Method::BasicGet { queue, .. }
            | Method::BasicConsume { queue, .. } => (queue, None),
            _ => return Ok(()),
        };
        if queue.is_empty() {
            let missing = || Exception::new(ReplyCode::NotFound, "no previously declared queue");
            *queue = self.last_queue.clone().ok_or_else(missing)?;
            if let Some(key) = key.filter(|key| key.is_empty()) {
                key.clone_from(queue);
            }
        }
        Ok(())
    }

    pub(super) fn execute(&mut self, method: Method, cx: &mut Context) -> Result<(), Exception> {
        let or_reject = |requeue, cause| match requeue {
            true => (Settlement::Return, cause),
            false => (Settlement::Reject, RequeueCause::Failed),
        };
        match method {
            Method::BasicAck { delivery_tag, multiple } => self.settle(delivery_tag, multiple, ACK),
            Method::BasicNack { delivery_tag, multiple, requeue } => {
                self.settle(delivery_tag, multiple, or_reject(requeue, RequeueCause::Returned))
            }
            Method::BasicReject { delivery_tag, requeue } => {
                self.settle(delivery_tag, false, or_reject(requeue, RequeueCause::Failed))
            }
            Method::BasicQos { prefetch_size: 0, prefetch_count, global } => {
                let is_live = cx.capabilities.live_prefetch || self.link.is_some();
                self.consumers.set_qos(prefetch_count, global, is_live);
                self.reply(Method::BasicQosOk, false, cx)
            }
            Method::BasicConsume {
                queue,
                consumer_tag,
                no_ack,
                exclusive,
                nowait,
                arguments,
                ..
            } => self.consume(&queue, consumer_tag, (no_ack, exclusive, nowait), &arguments, cx),
            Method::BasicCancel { consumer_tag, nowait } => self.cancel(consumer_tag, nowait, cx),
            Method::BasicGet { .. } if cx.is_output_full() => {
                self.wait = Some(Wait::Output(Box::new(method)));
                Ok(())
            }
            Method::BasicGet { queue, no_ack } => self.get(&queue, no_ack, cx),
            Method::BasicRecover { requeue: true } => {
                self.recover(Some(Method::BasicRecoverOk), cx)
            }
            Method::BasicRecoverAsync { requeue: true } => self.recover(None, cx),
            Method::ConfirmSelect { .. } if self.transaction.is_some() => {
                Err(precondition("cannot switch from tx to confirm mode"))
            }
            Method::ConfirmSelect { nowait } => {
                self.confirms.enabled = true;
                self.reply(Method::ConfirmSelectOk, nowait, cx)
            }
            Method::TxSelect => self.select_transactions(cx),
            Method::TxCommit => self.commit(cx),
            Method::TxRollback => self.rollback(cx),
            Method::ExchangeDeclare { nowait, .. }
            | Method::ExchangeDelete { nowait, .. }
            | Method::ExchangeBind { nowait, .. }
            | Method::ExchangeUnbind { nowait, .. }
            | Method::QueueDeclare { nowait, .. }
            | Method::QueueBind { nowait, .. }
            | Method::QueuePurge { nowait, .. }
            | Method::QueueDelete { nowait, .. } => self.change_topology(method, nowait, cx),
            Method::QueueUnbind { .. } => self.change_topology(method, false, cx),
            other => self.execute_control(&other, cx),
        }
    }

    fn execute_control(&mut self, method: &Method, cx: &mut Context) -> Result<(), Exception> {
        let unsupported = |what: &str| Err(Exception::new(ReplyCode::NotImplemented, what));
        match method {
            Method::ChannelClose { .. } => {
                self.close(State::Closed, Method::ChannelCloseOk, cx);
                Ok(())
            }
            Method::ChannelFlow { active: true } => {
                self.reply(Method::ChannelFlowOk { active: true }, false, cx)
            }
            Method::AccessRequest { .. } => {
                self.reply(Method::AccessRequestOk { ticket: 1 }, false, cx)
            }
            Method::LinkSelect { name } => self.select_link(name, cx),
            Method::LinkInspect { queue } => self.inspect_queue(queue, cx),
            Method::LinkSource { is_redrive } => {
                cx.outbound.set_link_source(*is_redrive);
                let limits = &cx.client.service.metrics.limits;
                cx.link_overshoot = is_redrive.then(|| limits.overshoot_of_links(&cx.client.host));
                Ok(())
            }
            Method::LinkResume => self.selected_link().map(|link| link.resume()),
            Method::LinkPosition { origin, session, stored_s, id, resent } => self
                .selected_link()?
                .set_position((origin, *session, *stored_s), (*id, *resent), cx),
            // Some clients answer a cancel notification.
            Method::BasicCancelOk { .. } => Ok(()),
            Method::ChannelFlow { .. } => unsupported("active=false"),
            Method::BasicQos { prefetch_size, .. } => {
                unsupported(&format!("prefetch_size!=0 ({prefetch_size})"))
            }
            Method::BasicRecover { .. } | Method::BasicRecoverAsync { .. } => {
                unsupported("requeue=false")
            }
            Method::ChannelOpen => {
                Err(Exception::new(ReplyCode::ChannelError, "second 'channel.open' seen"))
            }
            other => {
                let text =
                    format!("unexpected method {} on channel {}", other.name(), self.id.number);
                Err(Exception::new(ReplyCode::CommandInvalid, text))
            }
        }
    }

    pub(super) fn reply(
        &self,
        reply: Method,
        nowait: bool,
        cx: &mut Context,
    ) -> Result<(), Exception> {
        if !nowait {
            cx.send(self.id, &reply);
        }
        Ok(())
    }

    fn change_topology(
        &mut self,
        method: Method,
        nowait: bool,
        cx: &mut Context,
    ) -> Result<(), Exception> {
        let client = cx.client.clone();
        // A message that this channel has acked must not make its queue count as not empty.
        let awaits_acks = matches!(method, Method::QueueDelete { if_empty: true, .. });
        let acks = awaits_acks.then(|| self.consumers.settles_committed());
        let requeues = self.consumers.requeues_committed();
        self.start(cx, async move {
            if let Some(acks) = acks {
                acks.await;
            }
            requeues.await;
            Ok(Completion::Changed(client.execute(method).await?, nowait))
        });
        Ok(())
    }

    pub(super) fn finish_change(&mut self, reply: &Method, nowait: bool, cx: &mut Context) {
        if let Method::QueueDeclareOk { queue, .. } = reply {
            self.last_queue = Some(queue.clone());
        }
        if !nowait {
            cx.send(self.id, reply);
        }
    }
}
