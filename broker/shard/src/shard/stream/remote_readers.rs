//! The leader's side of follower reads: it counts the readers that its followers report as
//! consumers (guarantee G13), and answers each report with a read grant or a refusal.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_protocol::peer::{PeerFrame, ReadGrant, ReaderCounts, ReaderReport};

use super::attach::append_barrier;
use crate::shard::context::ShardContext;
use crate::shard::log::{Presence, ReplicatedLog};

/// How long a follower may serve readers after it has sent a report that is granted.
pub(super) const GRANT_DURATION: Duration = Duration::from_secs(3);

/// How long readers that have lost their follower keep the stream in use. It outlasts the
/// follower's grant, and leaves them time to attach elsewhere.
const MOVE_DURATION: Duration = GRANT_DURATION.saturating_add(Duration::from_secs(1));

/// The readers on a stream's followers.
#[derive(Default)]
pub(super) struct RemoteReaders {
    /// At most one entry per in-sync follower.
    followers: BTreeMap<BrokerIncarnation, Reported>,
    /// Readers may be between two replicas until then.
    moving_until: Option<Instant>,
}

struct Reported {
    report: ReaderReport,
    expires_at: Instant,
    is_answered: bool,
}

impl RemoteReaders {
    pub fn count(&self) -> u32 {
        self.sum(|counts| counts.native.saturating_add(counts.relayed))
    }

    /// Whether a follower has readers, or had some that may not have attached elsewhere yet.
    pub fn has_readers(&self) -> bool {
        self.count() > 0 || self.moving_until.is_some()
    }

    /// These readers together with the leader's own.
    pub fn add_to(&self, local: Presence) -> Presence {
        let are_moving = self.moving_until.is_some();
        Presence {
            natives: local.natives + self.sum(|counts| counts.native) as usize,
            has_relayed: local.has_relayed || are_moving || self.sum(|counts| counts.relayed) > 0,
            expects_more: are_moving,
            ..local
        }
    }

    pub fn has_unanswered(&self) -> bool {
        self.followers.values().any(|reported| !reported.is_answered)
    }

    pub fn next_at(&self) -> Option<Instant> {
        self.followers.values().map(|reported| reported.expires_at).chain(self.moving_until).min()
    }

    pub fn on_report(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &ShardContext,
        from: BrokerIncarnation,
        report: ReaderReport,
    ) {
        if report.epoch != log.term().epoch() {
            return answer_report(ctx, from, &report, None);
        }
        log.add_reader_traffic(report.traffic);
        if report.are_moving {
            self.followers.remove(&from);
            self.moving_until = Some(ctx.now + MOVE_DURATION);
        } else if log.has_in_sync_follower(from) {
            let expires_at = ctx.now + GRANT_DURATION;
            self.followers.insert(from, Reported { report, expires_at, is_answered: false });
        } else {
            answer_report(ctx, from, &report, None);
        }
    }

    /// Forgets the followers that can no longer serve readers, and updates the takeover.
    pub fn review(&mut self, log: &mut ReplicatedLog, ctx: &ShardContext) {
        self.moving_until.take_if(|until| ctx.now >= *until);
        self.followers.retain(|follower, reported| {
            let serves = ctx.now < reported.expires_at && log.has_in_sync_follower(*follower);
            if !serves && reported.report.counts != ReaderCounts::default() {
                self.moving_until = Some(ctx.now + MOVE_DURATION);
            }
            serves
        });
        log.count_returns_to_followers(self.sum(|counts| counts.returned));
    }

    /// Answers the reports, once this leader could deliver to their readers itself. The lease shows
    /// that no successor delivers, and it is withdrawn before a delete (guarantee G8).
    pub fn grant(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        if !self.has_unanswered()
            || log.check_leads(ctx).is_err()
            || ctx.now < log.term().deliver_from()
            || !log.term().lease().is_valid(ctx.now)
        {
            return;
        }
        for (follower, Reported { report, is_answered, .. }) in &mut self.followers {
            let is_unlogged = (report.counts.native > 0
                && log.must_log_consumer_first(ctx.now, false))
                || (report.counts.relayed > 0 && log.must_log_consumer_first(ctx.now, true));
            if *is_answered || is_unlogged {
                continue;
            }
            if report.seeks_time {
                append_barrier(log, ctx);
            }
            let grant = ReadGrant {
                high_watermark: log.replica().log().high_watermark,
                log_end: ctx.logs.end(log.id()),
                time_ms: log.next_time(ctx),
                forced_epoch: log.replica().last_forced_epoch(),
            };
            answer_report(ctx, *follower, report, Some(grant));
            *is_answered = true;
        }
    }

    /// A follower's readers wait for the high watermark, so it must not wait for another frame.
    pub fn expedite_commits(&self, ctx: &mut ShardContext) {
        for follower in self.followers.keys() {
            ctx.expedite_committed(*follower);
        }
    }

    fn sum(&self, count: impl Fn(ReaderCounts) -> u32) -> u32 {
        let counts = self.followers.values().map(|reported| count(reported.report.counts));
        counts.fold(0, u32::saturating_add)
    }
}

/// A follower whose connection has closed needs no answer, because it closes its readers anyway.
pub fn answer_report(
    ctx: &ShardContext,
    to: BrokerIncarnation,
    report: &ReaderReport,
    grant: Option<ReadGrant>,
) {
    let ReaderReport { queue, number, .. } = *report;
    ctx.send_to_follower(to, PeerFrame::ReadersAnswer { queue, number, grant });
}
