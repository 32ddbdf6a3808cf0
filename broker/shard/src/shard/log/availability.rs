//! Write availability: whether a queue accepts new messages at all. It needs its leader, `min_isr`
//! live replicas, and space on their disks and in memory. The checks run before the append, so that
//! "not done" is true (G11).

use bellwether_journal::{DiskLevel, Headroom};
use bellwether_protocol::client::QueueClass;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::{EVENT_EXCHANGE, ProducerName};

use super::ReplicatedLog;
use crate::names::amqp_producer::is_amqp_producer;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::QueuePublish;

impl ReplicatedLog {
    /// Checks that the queue is available for `publish`. A resend that is stored already needs no
    /// space.
    pub(super) fn check_available(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        let Err(error) = self.check_accepts(ctx, publish) else { return Ok(()) };
        let Some(error) = self.refusal_unless_duplicate(publish, error) else { return Ok(()) };
        ctx.guards.held(match error.code {
            ErrorCode::NotEnoughReplicas => Guard::PublishBelowMinIsrRefused,
            ErrorCode::DiskFull => Guard::PublishToFullDiskRefused,
            ErrorCode::QueueFull => Guard::PublishWithoutMemoryRefused,
            _ => Guard::PublishToNonLeaderRefused,
        });
        Err(retryable_for_amqp(error, publish.producer.as_ref()))
    }

    /// The class that decides how full the disk may be. The event of a disk alarm must arrive during
    /// the alarm, and so must the events ahead of it.
    pub(super) fn class_of(&self, publish: &QueuePublish) -> QueueClass {
        match publish.exchange.as_str() {
            EVENT_EXCHANGE => QueueClass::Vital,
            _ => self.definition.class,
        }
    }

    /// Checks that the queue accepts new messages of `class`.
    pub fn check_accepts_publishes(
        &self,
        ctx: &ShardContext,
        class: QueueClass,
    ) -> Result<(), ErrorBody> {
        let name = &self.definition.name;
        if self.term.is_none() {
            return Err(self.not_leader(ctx));
        }
        if self.replica.leader_epoch().is_none() {
            return Err(self.not_leader(ctx));
        }
        if self.is_deleting() {
            return Err(ErrorBody::not_done(
                ErrorCode::NoSuchQueue,
                format!("queue {name} is being deleted"),
            ));
        }
        if self.replica.lacks_min_isr(ctx.now) {
            let lack = if self.replica.lacks_second_rack(ctx.now) {
                "live in-sync replicas in only one rack, and min-racks is 2".to_owned()
            } else {
                let (_, min_isr) = self.definition.replication();
                format!("fewer live in-sync replicas than min_isr ({min_isr})")
            };
            let text = format!(
                "queue {name} has {lack}; start the brokers of its other replicas and send again"
            );
            return Err(ErrorBody::not_done(ErrorCode::NotEnoughReplicas, text));
        }
        if ctx.logs.disk_level() == DiskLevel::Starved {
            return Err(ErrorBody::not_done(
                ErrorCode::DiskFull,
                format!(
                    "the broker that leads queue {name} has no file descriptor left for its \
                     journal; settles and deletes still work. Raise its open file limit \
                     (LimitNOFILE) or close connections, then send again"
                ),
            ));
        }
        if self.overruns_index_memory() {
            return Err(self.index_memory.refusal(&self.definition));
        }
        if Self::is_disk_too_full(ctx, class) || !ctx.logs.has_space_for(0, Headroom::Ample) {
            return Err(ErrorBody::not_done(
                ErrorCode::DiskFull,
                format!(
                    "the disk of the broker that leads queue {name} is too full for a queue of \
                     class {class}; settles and deletes still work. Consume or free space, then \
                     send again"
                ),
            ));
        }
        if class != QueueClass::Vital
            && let Some(full) = self.required_full_follower(ctx)
        {
            return Err(ErrorBody::not_done(
                ErrorCode::DiskFull,
                format!(
                    "too few in-sync replicas of queue {name} have free space: the disk of broker \
                     {full} is too full; settles and deletes still work. Consume or free space, \
                     then send again"
                ),
            ));
        }
        Ok(())
    }

    /// Adapts a lack of space to a resend, whose messages may be stored already (G11).
    /// `None` means that the whole publish is a duplicate, which needs no space.
    fn refusal_unless_duplicate(
        &self,
        publish: &QueuePublish,
        error: ErrorBody,
    ) -> Option<ErrorBody> {
        let lacks_space = matches!(error.code, ErrorCode::DiskFull | ErrorCode::QueueFull);
        let last = publish.producer.as_ref().and_then(|name| self.machine.last_sequence(name));
        match last.filter(|last| lacks_space && publish.first <= *last) {
            None => Some(error),
            Some(last)
                if (last.0 - publish.first.0).saturating_add(1)
                    >= u64::from(publish.messages.count()) =>
            {
                None
            }
            Some(_) => Some(ErrorBody::unknown(error.code, error.message)),
        }
    }

    /// A follower with a full disk that the ISR needs for `min_isr` or a second rack. Publishes
    /// would use up the space it reserves for settles, after which nothing could be committed or
    /// freed (guarantee G10). Queues of class `vital` accept that risk.
    fn required_full_follower(&self, ctx: &ShardContext) -> Option<BrokerId> {
        let (state, _) = self.replica.state()?;
        let full = ctx.brokers.brokers.iter().filter(|record| record.disk_full);
        let is_another_member = |broker: &BrokerId| {
            *broker != self.replica.member().broker
                && state.isr.iter().any(|member| member.broker == *broker)
        };
        let above_min_isr = state.isr.len().saturating_sub(usize::from(state.min_isr));
        let full = full.map(|record| record.incarnation.broker).filter(is_another_member);
        let is_needed = |(at, broker): &(usize, BrokerId)| {
            *at >= above_min_isr || self.lacks_second_rack_with_space(ctx, *broker)
        };
        full.enumerate().find(is_needed).map(|(_, broker)| broker)
    }

    /// Whether the disk is too full for publishes to a queue of this class.
    fn is_disk_too_full(ctx: &ShardContext, class: QueueClass) -> bool {
        let level = ctx.logs.disk_level();
        match class {
            QueueClass::Bulk => ctx.logs.is_disk_filling(),
            QueueClass::Standard => level != DiskLevel::Ok,
            QueueClass::Vital => level >= DiskLevel::Critical,
        }
    }
}

/// An AMQP connection takes `QueueFull` for the length limit, and gives the messages up. Any other
/// lack of space therefore gets a code on which it blocks the publisher and retries.
pub(crate) fn retryable_for_amqp(error: ErrorBody, producer: Option<&ProducerName>) -> ErrorBody {
    // A connection also publishes the dead letters of `reject-publish-dlx`.
    let is_of_amqp = |name: &ProducerName| is_amqp_producer(name) || name.is_of_dead_letters();
    match error.code == ErrorCode::QueueFull && producer.is_some_and(is_of_amqp) {
        true => ErrorBody { code: ErrorCode::DiskFull, ..error },
        false => error,
    }
}
