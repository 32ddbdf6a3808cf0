//! High watermark advancement, on the leader: tracks the durable offset of every replica and
//! commits what all in-sync replicas (ISR) hold durably. See `advance_high_watermark`.

use std::time::Instant;

use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Member, Offset};

use crate::{Effect, Guard, Replica, Role};

impl Replica {
    pub(crate) fn handle_follower_durable(
        &mut self,
        now: Instant,
        from: BrokerIncarnation,
        epoch: Epoch,
        end: Offset,
        effects: &mut Vec<Effect>,
    ) {
        let log_end = self.log.end;
        let Role::Leader(leading) = &mut self.role else {
            return self.guards.held(Guard::StaleEpochReportIgnored);
        };
        if leading.epoch != epoch {
            return self.guards.held(Guard::StaleEpochReportIgnored);
        }
        let Some(follower) = leading
            .followers
            .iter_mut()
            .find(|follower| follower.incarnation == Some(from) && follower.subscribed)
        else {
            return self.guards.held(Guard::UnsubscribedReportIgnored);
        };
        if end > log_end {
            self.guards.held(Guard::ReportBeyondLogStops);
            let broker = follower.member.broker;
            return self.stop(
                format!(
                    "broker {broker} reports its replica durable up to {end}, but the leader's log \
                     ends at {log_end}"
                ),
                effects,
            );
        }
        follower.durable = follower.durable.max(Some(end));
        if end >= log_end {
            follower.caught_up_at = now;
            follower.catch_up_target = (log_end, now);
        } else if end >= follower.catch_up_target.0 {
            follower.caught_up_at = follower.caught_up_at.max(follower.catch_up_target.1);
            follower.catch_up_time = now.checked_duration_since(follower.catch_up_target.1);
            follower.catch_up_target = (log_end, now);
        }
        self.advance_high_watermark(effects);
        self.maybe_change_isr(now, effects);
    }

    /// Like [`crate::Event::Appended`], which has no effects.
    pub fn record_appended(&mut self, now: Instant, end: Offset) {
        if self.stop_reason().is_none() {
            self.handle_appended(now, end);
        }
    }

    pub(crate) fn handle_appended(&mut self, now: Instant, end: Offset) {
        let before = self.log.end;
        self.log.end = end;
        let Role::Leader(leading) = &mut self.role else { return };
        for follower in &mut leading.followers {
            if follower.subscribed && follower.durable >= Some(before) {
                // The follower was caught up until this append, so its lag starts now.
                follower.caught_up_at = now;
                follower.catch_up_target = (end, now);
            }
        }
    }

    pub(crate) fn handle_local_durable(
        &mut self,
        now: Instant,
        end: Offset,
        effects: &mut Vec<Effect>,
    ) {
        self.log.durable = self.log.durable.max(end.min(self.log.end));
        match &self.role {
            Role::Follower(_) => self.follower_durable(effects),
            Role::Leader(leading) if self.log.durable > leading.start => {
                self.answer_deferred_subscriptions(now, effects);
                self.advance_high_watermark(effects);
                self.maybe_change_isr(now, effects);
            }
            _ => {}
        }
    }

    /// Advances the high watermark (guarantee G1). An offset is committed when every member of the
    /// maximal ISR has reported it durable in this epoch, and both the committed and the pending
    /// ISR have at least `min_isr` members, in enough racks (G27). The only exception is the first
    /// epoch start of a queue that was declared with fewer replicas than that.
    pub(crate) fn advance_high_watermark(&mut self, effects: &mut Vec<Effect>) {
        let Role::Leader(leading) = &mut self.role else { return };
        if self.is_shutting_down {
            // The final offset must bound every confirm (G25).
            return;
        }
        let pending_len =
            leading.pending.as_ref().map_or(usize::MAX, |pending| pending.proposal.isr.len());
        let lacks_members = leading.committed_isr.len().min(pending_len) < leading.min_isr;
        // That record holds nothing that could be lost, and lets the queue answer its clients.
        let opens_new_queue = !leading.serves
            && (leading.epoch, leading.start) == (Epoch(1), Offset(0))
            && self.metadata.as_ref().is_some_and(|it| it.state.replicas.len() < leading.min_isr);
        if lacks_members && !opens_new_queue {
            return self.guards.held(Guard::CommitRequiresMinIsr);
        }
        let pending_isr = leading.pending.as_ref().map(|pending| &pending.proposal.isr);
        let spans_racks = |isr: &Vec<Member>| self.rack_floor.allows(isr);
        if !spans_racks(&leading.committed_isr) || !pending_isr.is_none_or(spans_racks) {
            return self.guards.held(Guard::CommitRequiresMinIsr);
        }
        let me = self.identity.member;
        let mut end = self.log.durable;
        if end < self.log.end {
            self.guards.held(Guard::ConfirmWaitsForOwnDisk);
        }
        for member in leading.maximal_isr() {
            let durable = if member == me {
                Some(self.log.durable)
            } else {
                leading.progress(member).and_then(|follower| follower.durable)
            };
            if durable < Some(end) {
                let counted = leading.committed_isr.contains(&member);
                self.guards.held(if counted {
                    Guard::ConfirmWaitsForMember
                } else {
                    Guard::ConfirmWaitsForUndecidedMember
                });
            }
            let Some(durable) = durable else { return };
            end = end.min(durable);
        }
        if let Some(durable) = leading.joiner_durable() {
            end = end.min(durable);
        }
        if lacks_members {
            end = end.min(leading.start.plus(1));
        }
        if end > self.log.high_watermark {
            self.log.high_watermark = end;
            effects.push(Effect::HighWatermark { end });
        }
        if !leading.serves && self.log.high_watermark > leading.start {
            leading.serves = true;
            leading.provisional = None;
            self.is_verified = true;
            effects
                .push(Effect::Serve { epoch: leading.epoch, deliver_from: leading.deliver_from });
            effects.push(Effect::LeaseChanged);
        } else if !leading.serves {
            self.guards.held(Guard::ServeAfterEpochStartCommit);
        }
    }
}
