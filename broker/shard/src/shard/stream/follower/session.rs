//! A follower's reports to one leader in one epoch, and the lease that the leader's grants renew.
//! One report is in flight at a time, so readers that arrive together share the next one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset};
use bellwether_protocol::peer::{PeerFrame, ReadGrant, ReaderCounts, ReaderReport};

use crate::shard::context::ShardContext;
use crate::shard::input::{Lease, LeaseGrants};
use crate::shard::log::ReplicatedLog;
use crate::shard::stream::reader::DeliveryTerm;
use crate::shard::stream::remote_readers::GRANT_DURATION;

/// The time between two reports while the readers stay the same.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The shortest such time, while a stream gets in step with the others.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The part of a grant that the follower uses. A deposed leader can still grant during its own
/// lease of up to 500 ms, and G3's 3 s count from the election.
const LEASE_DURATION: Duration = GRANT_DURATION.saturating_sub(Duration::from_millis(500));

pub(super) struct Session {
    leader: BrokerIncarnation,
    term: DeliveryTerm,
    grants: Arc<LeaseGrants>,
    expires_at: Instant,
    reported_at: Instant,
    next_report_at: Instant,
    /// The number of the report in flight, and its grant once that has arrived.
    in_flight: Option<(u64, Option<ReadGrant>)>,
}

impl Session {
    pub fn new(leader: BrokerIncarnation, epoch: Epoch, now: Instant) -> Session {
        let grants = Arc::new(LeaseGrants::none_at(now));
        let term = DeliveryTerm { epoch, lease: Lease::of_follower(Arc::clone(&grants)) };
        let expires_at = now + LEASE_DURATION;
        Session {
            leader,
            term,
            grants,
            expires_at,
            reported_at: now,
            next_report_at: now + REPORT_INTERVAL,
            in_flight: None,
        }
    }

    pub fn term(&self) -> &DeliveryTerm {
        &self.term
    }

    /// Whether the replica still follows this leader, and may serve readers.
    pub fn matches(&self, log: &ReplicatedLog) -> bool {
        log.readable_under() == Some((self.leader, self.term.epoch))
    }

    pub fn has_expired(&self, now: Instant) -> bool {
        now >= self.expires_at
    }

    pub fn is_reporting(&self) -> bool {
        self.in_flight.is_some()
    }

    /// When the next report is due or, while one is in flight, when the session expires.
    pub fn next_at(&self) -> Instant {
        if self.is_reporting() { self.expires_at } else { self.expires_at.min(self.next_report_at) }
    }

    pub fn report(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        counts: ReaderCounts,
        seeks_time: bool,
    ) {
        let report = ReaderReport { counts, seeks_time, ..self.empty_report(log, ctx) };
        self.in_flight = Some((report.number, None));
        self.reported_at = ctx.now;
        self.next_report_at = ctx.now + time_to_next_report(ctx.now - ctx.environment.started);
        ctx.send_to_leader(self.leader, PeerFrame::Readers(report));
    }

    /// Stores an answer, and returns whether it belongs to the report in flight.
    pub fn on_answer(
        &mut self,
        from: BrokerIncarnation,
        number: u64,
        grant: Option<ReadGrant>,
    ) -> bool {
        let is_awaited = from == self.leader && self.in_flight == Some((number, None));
        if is_awaited {
            self.in_flight = Some((number, grant));
        }
        is_awaited
    }

    /// Renews the lease and returns the grant, once the log is `applied` up to the grant's high
    /// watermark. A follower that lags therefore loses its readers.
    pub fn renew(&mut self, applied: Offset) -> Option<ReadGrant> {
        let grant = self.in_flight?.1.filter(|grant| grant.high_watermark <= applied)?;
        self.in_flight = None;
        // The answer may have been under way for any time, so the grant counts from the report.
        self.expires_at = self.reported_at + LEASE_DURATION;
        self.grants.extend(self.expires_at);
        Some(grant)
    }

    /// Drops the unwritten deliveries, and tells the leader that no reader is left.
    pub fn end(self, log: &mut ReplicatedLog, ctx: &mut ShardContext, are_moving: bool) {
        self.term.lease.end();
        let report = ReaderReport { are_moving, ..self.empty_report(log, ctx) };
        ctx.send_to_leader(self.leader, PeerFrame::Readers(report));
    }

    fn empty_report(&self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> ReaderReport {
        let traffic = log.take_reader_traffic();
        ctx.environment.metrics.stream_follower_deliveries.add(traffic.delivered);
        ReaderReport {
            queue: log.id(),
            epoch: self.term.epoch,
            number: ctx.next_ticket(),
            counts: ReaderCounts::default(),
            traffic,
            seeks_time: false,
            are_moving: false,
        }
    }
}

/// All streams of a broker report at the same moments, so that they share one turn and one write.
/// Otherwise a few idle topic logs would keep every shard awake.
fn time_to_next_report(uptime: Duration) -> Duration {
    let into_interval = (uptime.as_nanos() % REPORT_INTERVAL.as_nanos()) as u64;
    (REPORT_INTERVAL - Duration::from_nanos(into_interval)).max(REPORT_INTERVAL_MIN)
}
