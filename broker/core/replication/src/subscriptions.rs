//! Follower subscriptions, on the leader: handles subscribe, unsubscribe and disconnect, tells each
//! follower where its log diverges, and starts streaming once the logs agree.

use std::time::Instant;

use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Member, Offset};
use bellwether_protocol::peer::Subscription;

use crate::progress::FollowerProgress;
use crate::{DEFERRED_SUBSCRIPTIONS_MAX, Effect, Guard, Replica, Role, Warning};

impl Replica {
    pub(crate) fn handle_subscribe(
        &mut self,
        now: Instant,
        from: BrokerIncarnation,
        subscription: Subscription,
        effects: &mut Vec<Effect>,
    ) {
        let known = self.highest_epoch();
        if subscription.epoch > known {
            // The follower has read newer metadata. A leader that sees a higher epoch steps down.
            if matches!(self.role, Role::Leader(_)) {
                self.guards.held(Guard::HigherEpochStopsLeader);
                self.leave_role(now, effects);
            }
            self.guards.held(Guard::EarlySubscriptionDeferred);
            self.defer_subscription(from, subscription);
            return self.refresh_metadata(now, effects);
        }
        match &self.role {
            Role::Leader(leading) if leading.epoch == subscription.epoch => {
                if self.log.durable <= leading.start {
                    self.guards.held(Guard::EpochStartSyncedFirst);
                }
                self.defer_subscription(from, subscription);
                self.answer_deferred_subscriptions(now, effects);
            }
            _ => {
                self.guards.held(Guard::OldSubscriptionRefused);
                let epoch = subscription.epoch;
                effects.push(Effect::SendNotLeading { to: from, epoch, seen: known });
            }
        }
    }

    fn defer_subscription(&mut self, from: BrokerIncarnation, subscription: Subscription) {
        self.deferred_subscriptions.retain(|(incarnation, _)| incarnation.broker != from.broker);
        if self.deferred_subscriptions.len() < DEFERRED_SUBSCRIPTIONS_MAX {
            self.deferred_subscriptions.push((from, subscription));
        }
    }

    /// Answers the subscriptions to this leader's epoch that need not wait any longer. All of them
    /// wait until the epoch start record is durable.
    pub(crate) fn answer_deferred_subscriptions(
        &mut self,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Leader(leading) = &self.role else { return };
        if self.deferred_subscriptions.is_empty() || self.log.durable <= leading.start {
            return;
        }
        self.deferred_subscriptions.retain(|(_, subscription)| subscription.epoch == leading.epoch);
        if !self.compare_with_subscribers(now, effects) {
            return;
        }
        for (from, subscription) in std::mem::take(&mut self.deferred_subscriptions) {
            if self.taint_before_answering(&subscription, effects) {
                self.defer_subscription(from, subscription);
                continue;
            }
            let has_lost_data = self.check_for_lost_data(&subscription, effects);
            self.answer_subscription(now, from, subscription, effects);
            if has_lost_data {
                self.maybe_change_isr(now, effects);
            }
        }
    }

    /// Voids the durable offset that an ISR member reported before this subscription. Returns
    /// `true` on finding that its log no longer reaches that offset or the high watermark.
    fn check_for_lost_data(
        &mut self,
        subscription: &Subscription,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Role::Leader(leading) = &mut self.role else { return false };
        let member = subscription.member;
        let end = subscription.log_end;
        let is_counted = leading.maximal_isr().any(|counted| counted == member);
        if !is_counted {
            return false;
        }
        let follower = leading.followers.iter_mut().find(|follower| follower.member == member);
        let Some(follower) = follower else { return false };
        let was_known = follower.owes_records();
        let reported = follower.durable.take().max(follower.owed);
        let acknowledged = reported.unwrap_or_default().max(self.log.high_watermark);
        follower.owed = (end < acknowledged).then_some(acknowledged);
        if was_known || follower.owed.is_none() {
            return false;
        }
        self.guards.held(Guard::FollowerWithLostDataFails);
        let broker = member.broker;
        effects.push(Effect::Warn(Warning::FollowerLostData { broker, end, acknowledged }));
        true
    }

    /// Tells the follower where its log diverges, and starts streaming if its log is a prefix of
    /// this one.
    fn answer_subscription(
        &mut self,
        now: Instant,
        from: BrokerIncarnation,
        subscription: Subscription,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Leader(leading) = &mut self.role else { return };
        let epoch = leading.epoch;
        let answer = match subscription.last_epoch {
            Some(last) => self.log.epochs.end_of(last, self.log.end),
            None => None,
        };
        let (last_epoch, end) =
            answer.map_or((None, Offset(0)), |(last_epoch, end)| (Some(last_epoch), end));
        let agreed = last_epoch == subscription.last_epoch && subscription.log_end <= end;
        effects.push(Effect::StopStream { to: from });
        if agreed && subscription.log_end < self.log.start {
            self.guards.held(Guard::BehindStartNeedsSnapshot);
            return effects.push(Effect::SendSnapshotNeeded { to: from, epoch });
        }
        effects.push(Effect::SendEpochEnd {
            to: from,
            epoch,
            last_epoch,
            end,
            number: subscription.number,
        });
        if !agreed {
            return self.guards.held(Guard::NotStreamedBeforeAgreement);
        }
        let member = subscription.member;
        for follower in &mut leading.followers {
            if follower.member.broker == member.broker && follower.member != member {
                // The broker now has a different store, so the old member is gone.
                self.guards.held(Guard::ReplacedDiskIsNewMember);
                follower.dead = true;
                // A rebuilt replica keeps its incarnation: its messages now refer to the new
                // member.
                follower.incarnation = None;
                follower.subscribed = false;
            }
        }
        let counted: Vec<Member> = leading.maximal_isr().collect();
        leading.followers.retain(|follower| {
            follower.member.broker != member.broker
                || follower.member == member
                || counted.contains(&follower.member)
        });
        if leading.progress(member).is_none() {
            leading.followers.push(FollowerProgress::new(member, now, self.log.end));
        }
        if let Some(follower) =
            leading.followers.iter_mut().find(|follower| follower.member == member)
        {
            follower.incarnation = Some(from);
            follower.dead = false;
            follower.subscribed = true;
            follower.durable = None;
            follower.blocked_at = None;
            follower.catch_up_target = (self.log.end, now);
            follower.catch_up_time = None;
        }
        effects.push(Effect::Stream { to: from, from: subscription.log_end });
        effects.push(Effect::LeaseChanged);
    }

    pub(crate) fn handle_unsubscribe(
        &mut self,
        now: Instant,
        from: BrokerIncarnation,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) {
        self.deferred_subscriptions.retain(|(incarnation, subscription)| {
            *incarnation != from || subscription.epoch != epoch
        });
        let Role::Leader(leading) = &mut self.role else { return };
        if leading.epoch != epoch {
            return self.guards.held(Guard::OldUnsubscribeIgnored);
        }
        if let Some(follower) =
            leading.followers.iter_mut().find(|follower| follower.incarnation == Some(from))
        {
            follower.subscribed = false;
            self.guards.held(Guard::UnsubscribeEndsLease);
            effects.push(Effect::StopStream { to: from });
            effects.push(Effect::LeaseChanged);
            // The follower may be campaigning, in which case newer metadata follows.
            self.refresh_metadata(now, effects);
        }
    }

    pub(crate) fn handle_inbound_down(
        &mut self,
        now: Instant,
        peer: BrokerIncarnation,
        effects: &mut Vec<Effect>,
    ) {
        self.deferred_subscriptions.retain(|(incarnation, _)| *incarnation != peer);
        let suspected_dead = self.suspected_dead.contains(&peer);
        let Role::Leader(leading) = &mut self.role else { return };
        if let Some(follower) =
            leading.followers.iter_mut().find(|follower| follower.incarnation == Some(peer))
        {
            if follower.subscribed && follower.durable >= Some(self.log.end) {
                follower.caught_up_at = now;
            }
            follower.subscribed = false;
            follower.dead |= suspected_dead;
            effects.push(Effect::StopStream { to: peer });
            effects.push(Effect::LeaseChanged);
            if suspected_dead {
                self.maybe_change_isr(now, effects);
            }
        }
    }
}
