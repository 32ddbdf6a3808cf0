//! AMQP transactions. As in RabbitMQ, a transaction holds back publishes and acks until the commit,
//! and is not atomic across queues.

use std::collections::BTreeSet;

use bellwether_amqp::{Exception, Method};
use bellwether_cluster::relay::Subscription;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::names::QueueKind;
use bellwether_shard::publish::{LeaderLookup, Leadership};
use bellwether_telemetry::memory::TransactionMemory;

use super::consumers::Outcome;
use super::publish::Publish;
use super::unacked::{Run, Slot};
use super::{Channel, Completion, Wait};
use crate::connection::Context;
use bellwether_frontends_common::errors::{precondition, refused};
use bellwether_frontends_common::outbound::ChannelId;
use bellwether_frontends_common::senders::Settling;

/// The open transaction of a channel.
pub(super) struct Transaction {
    publishes: Vec<(Publish, Box<[u8]>)>,
    pub settles: Vec<(Run, Outcome)>,
    /// A queue refused one of the committed publishes.
    pub has_failed: bool,
    memory: TransactionMemory,
}

impl Transaction {
    fn new(cx: &Context) -> Transaction {
        let memory = TransactionMemory::new(&cx.client.service.metrics);
        Transaction { publishes: Vec::new(), settles: Vec::new(), has_failed: false, memory }
    }

    pub fn publish_count(&self) -> u64 {
        self.publishes.len() as u64
    }

    pub fn add_publish(
        &mut self,
        publish: Publish,
        body: &[u8],
        channel: ChannelId,
        cx: &Context,
    ) -> Result<(), Exception> {
        let (bytes, waker) = (publish.bytes() + body.len(), || cx.waker(channel));
        cx.client.admission.transaction(&mut self.memory, bytes, waker).map_err(refused)?;
        self.publishes.push((publish, body.into()));
        Ok(())
    }
}

impl Channel {
    pub(super) fn select_transactions(&mut self, cx: &mut Context) -> Result<(), Exception> {
        if self.confirms.enabled {
            return Err(precondition("cannot switch from confirm to tx mode"));
        }
        self.transaction.get_or_insert_with(|| Transaction::new(cx));
        self.reply(Method::TxSelectOk, false, cx)
    }

    /// Fails if the open transaction must give up its memory. A running operation must complete on
    /// the channel that started it, so it goes first.
    pub(super) fn check_transaction(&self, cx: &Context) -> Result<(), Exception> {
        let open =
            self.transaction.as_ref().filter(|_| !matches!(self.wait, Some(Wait::Operation)));
        open.map_or(Ok(()), |it| cx.client.admission.open_transaction(&it.memory).map_err(refused))
    }

    /// Ends the open transaction and begins the next.
    fn take_transaction(&mut self, cx: &Context) -> Result<Transaction, Exception> {
        let open = self
            .transaction
            .as_mut()
            .ok_or_else(|| precondition("channel is not transactional"))?;
        Ok(std::mem::replace(open, Transaction::new(cx)))
    }

    pub(super) fn commit(&mut self, cx: &mut Context) -> Result<(), Exception> {
        let Transaction { publishes, settles, .. } = self.take_transaction(cx)?;
        if publishes.iter().any(|(publish, _)| has_lost_its_queues(publish.queues(), cx)) {
            return Err(precondition("tx not committed: a message's queue has been deleted"));
        }
        let settling = match publishes.iter().any(|(publish, _)| publish.is_deduplicated()) {
            true => self.consumers.removed_by(&settles),
            false => Settling::default(),
        };
        for (publish, body) in publishes {
            self.publish(&publish, &body, &settling, cx);
        }
        // The acks wait for the publishes. A crash in between then redelivers a message that was
        // being forwarded, instead of losing it.
        if let Some(next) = &mut self.transaction {
            next.settles = settles;
        }
        if self.confirms.all_finished() {
            return self.finish_commit(cx);
        }
        self.wait = Some(Wait::Commit);
        Ok(())
    }

    pub(super) fn finish_commit(&mut self, cx: &mut Context) -> Result<(), Exception> {
        let Transaction { settles, has_failed, .. } = self.take_transaction(cx)?;
        if has_failed {
            return Err(precondition("partial tx completion: a queue refused a message"));
        }
        let slots: BTreeSet<Slot> = settles.iter().map(|(run, _)| run.slot).collect();
        let losses_before: Vec<_> = slots
            .iter()
            .filter_map(|slot| self.consumers.by_slot.get(slot))
            .map(|one| (one.subscription.clone(), one.subscription.settle_losses()))
            .collect();
        for (run, outcome) in settles {
            self.consumers.settle(run, outcome);
        }
        let committed = self.consumers.settles_committed();
        self.start(cx, async move {
            committed.await;
            if losses_before.iter().any(|(one, before)| has_lost_settles(one, *before)) {
                return Err(precondition(
                    "partial tx completion: a failover requeued a message before it was settled",
                ));
            }
            Ok(Completion::Reply(Some(Method::TxCommitOk)))
        });
        Ok(())
    }

    pub(super) fn rollback(&mut self, cx: &mut Context) -> Result<(), Exception> {
        for (run, _) in self.take_transaction(cx)?.settles {
            self.consumers.unacked.insert(run);
        }
        self.reschedule_timeout();
        self.reply(Method::TxRollbackOk, false, cx)
    }
}

/// Whether a message would be stored nowhere, because the queues that it was routed to are deleted.
/// A queue that ends with its connection takes its messages with it anyway.
fn has_lost_its_queues(queues: &[QueueId], cx: &Context) -> bool {
    let catalog = &cx.client.service.catalog;
    // The topic log is on the route even if no subscriber wants the message.
    let bound = || queues.iter().copied().filter(|queue| !is_topic_log_id(*queue));
    bound().any(|queue| QueueKind::of(queue).is_replicated())
        && bound().all(|queue| matches!(catalog.leader(queue), Leadership::Deleted))
}

/// Whether a message that was acked or rejected may be delivered again (G3, G11).
fn has_lost_settles(subscription: &Subscription, losses_before: u64) -> bool {
    let is_deleted = subscription.ended().is_some_and(|why| why.code == ErrorCode::NoSuchQueue);
    subscription.settle_losses() > losses_before && !is_deleted
}
