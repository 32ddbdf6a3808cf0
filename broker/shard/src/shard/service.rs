//! The seam for queue kinds. A *service* is what a kind adds to the replicated log while this
//! broker leads: its consumers, and the records that they cause.
//!
//! A service lives for one leader term. It owns its state, and borrows the log for each call.

use std::any::Any;
use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::Batch;
use bellwether_protocol::client::HeldRun;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, ConsumerHandle, Offset, OffsetRange};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_protocol::peer::ReaderReport;
use bellwether_queue::ConsumerState;

use super::background_io::ReadPurpose;
use super::context::ShardContext;
use super::dead_letter_port::BlockedTarget;
use super::input::ConsumerKey;
use super::log::{
    DeleteRequest, Fault, PublishRules, ReplicatedLog, SettleId, TakeoverEnd, UnknownSettle,
};
use super::request::Request;

/// How a kind of queue uses the log.
pub(crate) struct KindBehavior {
    pub publish_rules: &'static dyn PublishRules,
    /// How long a takeover waits for native consumers if the log does not name them.
    pub unlogged_wait: Duration,
    /// Creates the service for a term that has just begun.
    pub new_service: fn(&ReplicatedLog) -> Box<dyn Service>,
}

/// One consumer at its queue's leader.
#[derive(Clone, Debug)]
pub struct ConsumerSample {
    pub key: ConsumerKey,
    pub queue: (VirtualHost, QueueName),
    /// For a relayed consumer, the broker of its connection and its handle.
    pub relayed_by: Option<(BrokerId, ConsumerHandle)>,
    pub state: ConsumerState,
}

/// The leader's side of a queue kind. A [`Fault`] stops the replica and drops the service.
pub trait Service: Any + Send {
    // The term.

    /// The inherited log is committed and applied.
    fn start_serving(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext);
    /// The previous leader's consumers have returned or are gone (guarantee G13). Not called if there
    /// were none to wait for.
    fn on_takeover_ended(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        end: TakeoverEnd,
    );
    /// A leadership move or a delete was abandoned, so the held requests can be processed.
    fn resume(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext);
    /// Appends what the successor of a planned handover needs.
    fn prepare_handover(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext);
    /// Appends what must precede the first publish after a restore, which may be unfinished.
    fn end_restore(&mut self, _log: &mut ReplicatedLog, _ctx: &mut ShardContext) {}
    /// The term has ended. Reports `unknown`, and ends every request and consumer with `error`.
    fn stop(self: Box<Self>, queue: &QueueName, unknown: Vec<UnknownSettle>, error: &ErrorBody);
    /// The log has a new definition. `was` is the previous one.
    fn on_definition(
        &mut self,
        log: &mut ReplicatedLog,
        now: Instant,
        was: (&QueueDefinition, Version),
    );

    // Requests.

    fn handle(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        request: Request,
    ) -> Result<(), Fault>;
    /// A follower reports the readers that it serves. Only a stream has any.
    fn on_reader_report(
        &mut self,
        _log: &mut ReplicatedLog,
        _ctx: &mut ShardContext,
        _from: BrokerIncarnation,
        _report: ReaderReport,
    ) {
    }
    /// The records of these settles are committed.
    fn confirm_settles(&mut self, settles: Vec<SettleId>);

    // The end of a turn, in this order. See `LocalQueue::finish_turn`.

    /// Appends the records that the turn's requests have collected.
    fn append_pending(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext);
    /// Processes the requests that waited for a commit or a time.
    fn process_waiting(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext);
    /// Appends the records that the queue's state calls for, such as removals.
    fn maintain(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault>;
    /// Sends messages to consumers.
    fn deliver(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault>;

    // Timers.

    /// Whether the service needs a turn on every tick.
    fn wants_ticks(&self, log: &ReplicatedLog) -> bool;
    /// When it next needs a turn otherwise.
    fn next_deadline(&self, log: &ReplicatedLog) -> Option<Instant>;

    // The service's own disk reads.

    /// Clears a read's ticket, and returns whether anything was still waiting for it.
    fn redeem_ticket(&mut self, purpose: &ReadPurpose) -> bool;
    /// A read hit corruption and will be retried.
    fn suspend_read(&mut self, purpose: &ReadPurpose);
    /// A redeemed read has finished. Without `batches`, it is time for its retry.
    fn on_read(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        purpose: &ReadPurpose,
        batches: Option<&[Batch]>,
    ) -> Result<(), Fault>;

    // Isolation: the leader reaches neither the coordinator nor an in-sync follower.

    /// The leader is isolated now, so no consumer can attach.
    fn on_isolated(&mut self, log: &ReplicatedLog, now: Instant);
    /// Whether any request is held or any consumer is attached.
    fn has_clients(&self) -> bool;
    /// Like [`Service::stop`], but the term goes on.
    fn redirect_clients(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        unknown: Vec<UnknownSettle>,
        error: &ErrorBody,
    );

    // Deletion.

    /// Passes the request to [`ReplicatedLog::prepare_delete`] with this kind's conditions.
    fn prepare_delete(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        request: DeleteRequest,
    );
    /// The queue was deleted. Closes the consumers with `error`; [`Service::stop`] follows.
    fn on_deleted(&mut self, error: &ErrorBody);

    // Statistics.

    /// The number of consumers, without relayed ones that pull or are cancelled.
    fn consumer_count(&self) -> u32;
    /// The native consumers, and the relayed ones that wait for their turn.
    fn consumer_samples(&self, log: &ReplicatedLog) -> Vec<ConsumerSample>;
    /// The messages in `within` that consumers hold, in offset order.
    fn held_runs(&self, _log: &ReplicatedLog, _now: Instant, _within: OffsetRange) -> Vec<HeldRun> {
        Vec::new()
    }
    /// The message that a consumer has held longest, and for how many milliseconds.
    fn longest_hold(&self, _log: &ReplicatedLog, _now: Instant) -> Option<(Offset, u64)> {
        None
    }
    /// The queues that do not take the messages that this one transfers to them.
    fn blocked_targets(&self, _log: &ReplicatedLog, _now: Instant) -> Vec<BlockedTarget> {
        Vec::new()
    }
}
