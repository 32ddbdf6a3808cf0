//! A leader term: the log's state from an election until the leadership ends.
//!
//! A term *leads* at once, *serves* once the inherited log is committed and applied, and *knows its
//! consumers* once its takeover has ended (guarantee G13).

use std::cell::Cell;
use std::time::Instant;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_queue::OffsetSet;

use super::ReplicatedLog;
use super::backup::PauseLeases;
use super::confirm::{CommitWaits, UnknownSettle};
use super::delete::Deletion;
use super::followers::Followers;
use super::held_publishes::HeldPublishes;
use super::session_caps::SessionCaps;
use super::takeover::Takeover;
use super::trace::TracedMessages;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::lease::Lease;
use crate::shard::log_bursts::log_in_burst;
use bellwether_telemetry::metrics::queues::QueueCounters;

/// The reason given for unknown outcomes.
const LEADERSHIP_LOST: &str = "its leadership was lost";

/// The log's state while this broker leads. Each part keeps its own fields private.
pub(crate) struct Term {
    epoch: Epoch,
    since: Instant,
    counters_before: QueueCounters,
    dead_letters_dropped: Cell<u64>,
    /// Set once everything in the log at the start of the term is committed and applied.
    serving: bool,
    /// Set once the epoch start is committed: `deliver_from`, and the offset to apply before
    /// serving.
    serve_at: Option<(Instant, Offset)>,
    deliver_from: Instant,
    lease: Lease,
    /// The end of the last record that dead-letters messages.
    pub(super) dead_letters_end: Offset,
    /// The dead letters that restores have stored in this term.
    pub(super) restored_dead_letters: OffsetSet,
    /// The end of the last `ForgetProducers` record.
    pub(super) forget_end: Offset,
    /// The end of the last record that sets the window of keys.
    pub(super) key_window_end: Offset,
    /// Whether this leader has warned that the window has shrunk.
    pub(super) has_warned_of_keys: bool,
    /// The log time of the next search for deleted source queues.
    pub(super) source_review_ms: u64,
    pub(super) takeover: Option<Takeover>,
    pub(super) waits: CommitWaits,
    pub(super) held_publishes: HeldPublishes,
    pub(super) followers: Followers,
    pub(super) deletion: Deletion,
    pub(super) traced: TracedMessages,
    pub(super) pauses: PauseLeases,
    /// The end of the last record of a restore.
    pub(super) import_end: Offset,
    /// The size of a topic log when it began to refuse messages for lack of disk space.
    pub(super) bytes_when_full: Option<u64>,
    pub(super) session_caps: SessionCaps,
}

impl Term {
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// When the term began.
    pub fn since(&self) -> Instant {
        self.since
    }

    /// The queue's counters when the term began.
    pub fn counters_before(&self) -> &QueueCounters {
        &self.counters_before
    }

    /// The dead letters and kept messages that were dropped in this term.
    pub fn dead_letters_dropped(&self) -> u64 {
        self.dead_letters_dropped.get()
    }

    pub(super) fn note_dropped_dead_letters(&self, messages: u64) {
        self.dead_letters_dropped.set(self.dead_letters_dropped.get() + messages);
    }

    /// When consumers may attach. By then every deposed leader's lease has expired.
    pub fn deliver_from(&self) -> Instant {
        self.deliver_from
    }

    pub fn lease(&self) -> &Lease {
        &self.lease
    }
}

impl ReplicatedLog {
    /// The term, if this broker leads.
    pub fn current_term(&self) -> Option<&Term> {
        self.term.as_deref()
    }

    /// The term, for a service. A service exists only during a term and cannot end it.
    pub fn term(&self) -> &Term {
        self.current_term().expect("a service runs only during a leader term")
    }

    /// Whether the inherited log is committed and applied.
    pub fn is_serving(&self) -> bool {
        self.term.as_ref().is_some_and(|term| term.serving)
    }

    /// Whether the leader serves and has not stopped for a delete.
    pub fn is_open(&self) -> bool {
        self.is_serving() && !self.is_deleting()
    }

    /// Whether records may be appended: neither a leadership move nor a delete is undecided.
    pub fn may_append(&self) -> bool {
        self.replica.leader_epoch().is_some() && !self.is_deleting()
    }

    /// Checks that this broker may answer an operator's request.
    pub fn check_leads(&self, ctx: &ShardContext) -> Result<(), ErrorBody> {
        if !self.is_serving() || !self.may_append() {
            return Err(self.not_leader(ctx));
        }
        if self.is_isolated(ctx) { Err(self.isolated_error(ctx)) } else { Ok(()) }
    }

    /// Whether the leader serves, and its takeover is over.
    pub fn knows_consumers(&self) -> bool {
        self.is_serving() && !self.is_taking_over()
    }

    /// Whether the leader may hand out or remove ready messages.
    pub fn may_dispatch(&self, now: Instant) -> bool {
        self.knows_consumers() && self.term.as_ref().is_some_and(|term| now >= term.deliver_from)
    }

    /// The retryable error for a request that depends on consumers, if the takeover is not over.
    pub fn check_takeover_is_over(&self) -> Result<(), ErrorBody> {
        if !self.is_taking_over() {
            return Ok(());
        }
        let text = format!(
            "the new leader of queue {} is waiting for its consumers to return; try again shortly",
            self.definition.name
        );
        Err(ErrorBody::not_done(ErrorCode::NotLeader, text))
    }

    /// Milliseconds since the term began: the monotonic clock for ack timeouts.
    pub fn led_for_ms(&self, now: Instant) -> u64 {
        let led = self.term.as_ref().map(|term| now.saturating_duration_since(term.since));
        u64::try_from(led.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
    }

    /// Becomes leader, without serving clients yet.
    pub(super) fn begin_term(&mut self, ctx: &mut ShardContext, epoch: Epoch) {
        log_in_burst!(
            ctx.log_bursts.became_leader,
            ctx.now,
            queue = %self.definition.name,
            queue.id = %self.id,
            %epoch,
            "this broker leads the queue"
        );
        std::mem::take(&mut self.trigger).count(&ctx.environment.metrics);
        ctx.environment.metrics.queues_led.add(1);
        self.term = Some(Box::new(Term {
            epoch,
            since: ctx.now,
            counters_before: self.counters,
            dead_letters_dropped: Cell::new(0),
            serving: false,
            serve_at: None,
            deliver_from: ctx.now,
            takeover: None,
            lease: Lease::default(),
            forget_end: Offset(0),
            key_window_end: Offset(0),
            has_warned_of_keys: false,
            source_review_ms: 0,
            dead_letters_end: Offset(0),
            restored_dead_letters: OffsetSet::default(),
            waits: CommitWaits::default(),
            held_publishes: HeldPublishes::default(),
            bytes_when_full: None,
            session_caps: SessionCaps::default(),
            followers: Followers::default(),
            deletion: Deletion::default(),
            traced: TracedMessages::default(),
            pauses: PauseLeases::default(),
            import_end: Offset(0),
        }));
    }

    /// Plans to serve once the whole committed log is applied. A long log may have to be read from
    /// disk first.
    pub fn serve_when_applied(&mut self, deliver_from: Instant) {
        if let Some(term) = &mut self.term {
            term.serve_at = Some((deliver_from, self.replica.log().high_watermark));
        }
    }

    /// Starts serving if that is planned, the log is applied and the wait for the cluster time is
    /// over. Returns whether it started.
    pub fn begin_serving(&mut self, ctx: &mut ShardContext) -> bool {
        if !ctx.clock.is_ready() {
            return false;
        }
        let applied = self.machine.applied();
        let Some(term) = &mut self.term else { return false };
        let Some((deliver_from, _)) = term.serve_at.take_if(|(_, end)| applied >= *end) else {
            if term.serve_at.is_some() {
                ctx.guards.held(Guard::ServesAfterReplay);
            }
            return false;
        };
        (term.serving, term.deliver_from) = (true, deliver_from);
        term.waits.forget_earlier_purges();
        term.pauses = PauseLeases::inherited(&self.machine, ctx.now);
        self.observe_time(ctx);
        self.clock.start_serving(&self.machine);
        self.synchronize_clock(ctx);
        true
    }

    /// Stops leading. Uncommitted records are reported with an unknown outcome (guarantee G11).
    /// Returns the settles among them, which the service must report.
    #[must_use]
    pub fn end_term(&mut self, ctx: &mut ShardContext) -> Vec<UnknownSettle> {
        let Some(mut term) = self.term.take() else { return Vec::new() };
        log_in_burst!(
            ctx.log_bursts.lost_leadership,
            ctx.now,
            queue = %self.definition.name,
            queue.id = %self.id,
            epoch = %term.epoch,
            "this broker no longer leads the queue"
        );
        term.lease.end();
        ctx.waves.committed(self.id, Offset(u64::MAX));
        ctx.environment.leases.remove(self.id);
        ctx.environment.metrics.queues_led.subtract(1);
        ctx.environment.metrics.leaderships_ended.increment();
        self.machine.stop_leading();
        self.clock.stop_serving();
        if let Some(traces) = &ctx.environment.traces {
            term.traced.abort(traces, &self.definition);
        }
        let settles = term.waits.fail(ctx, &self.definition.name, LEADERSHIP_LOST);
        let error = self.not_leader(ctx);
        term.held_publishes.refuse(ctx, &error);
        term.deletion.refuse(&error);
        settles
    }

    /// Recomputes the lease after a possible change in the replicas whose grants it needs.
    pub fn renew_lease(&self, ctx: &ShardContext) {
        let Some(term) = &self.term else { return };
        let members = self.replica.lease_members().filter(|_| !self.is_deleting());
        let grants = members.and_then(|members| {
            members.iter().map(|member| term.followers.lease_grants(member)).collect()
        });
        match grants {
            Some(grants) => ctx.environment.leases.grant(self.id, &term.lease, grants),
            None => ctx.environment.leases.suspend(&term.lease),
        }
    }
}
