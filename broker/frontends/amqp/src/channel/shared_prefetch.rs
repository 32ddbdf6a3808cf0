//! The prefetch limit that a channel's consumers share (`basic.qos` with `global`).
//!
//! Their queues may have different leaders, so each leader may send as much as the channel has room
//! for, and the channel enforces the limit again when it delivers. If the channel stays full, it
//! stops the leaders and returns the surplus, which other consumers can then receive.

use std::time::{Duration, Instant};

use super::consumers::{Consumer, Consumers, Role};
use super::unacked::Slot;

/// The prefetch that the leader applies to a `no_ack` consumer. The broker acks for it.
const NO_ACK_PREFETCH: u32 = 4_096;

/// How long a full channel keeps its surplus, and how long it reserves room for a consumer that
/// returned one. A busy client settles sooner, so the leaders' limits then stay as they are.
const REBALANCE_DELAY: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(super) struct SharedPrefetch {
    /// 0: none.
    pub limit: u16,
    /// The pushed deliveries that count against the limit.
    pub held: u64,
    /// Since when the channel has been full without a settle.
    pub full_since: Option<Instant>,
    /// The consumers that returned a surplus, in the order in which they get the next room. The
    /// nearest leader would otherwise always win.
    passed_over: Vec<Slot>,
    reserved_until: Option<Instant>,
    /// When [`Consumers::share_prefetch`] is next due.
    pub wake_at: Option<Instant>,
}

impl SharedPrefetch {
    fn room(&self) -> u32 {
        match self.limit {
            0 => u32::MAX,
            limit => u64::from(limit).saturating_sub(self.held) as u32,
        }
    }

    /// How many more deliveries the consumer may be sent.
    pub fn room_for(&self, slot: Slot, consumer: &Consumer) -> u32 {
        if consumer.reply_address.is_some() {
            return u32::MAX;
        }
        let ahead = self.passed_over.iter().take_while(|other| **other != slot).count();
        self.room().saturating_sub(ahead as u32)
    }

    /// The prefetch for the leader of a consumer that has the limit `own` and holds `held`.
    pub fn credit(&self, own: u16, no_ack: bool, held: u64) -> u32 {
        let shared = self.room().saturating_add(u32::try_from(held).unwrap_or(u32::MAX));
        match (no_ack, own) {
            (true, _) if self.room() > 0 => NO_ACK_PREFETCH,
            (true, _) | (false, 0) => shared,
            (false, own) => shared.min(own.into()),
        }
    }

    pub fn served(&mut self, slot: Slot) {
        self.passed_over.retain(|other| *other != slot);
    }

    /// Ends a reservation that has not been used in time.
    pub fn expire_reservation(&mut self, now: Instant) {
        if self.limit == 0 || self.reserved_until.is_some_and(|until| until <= now) {
            self.passed_over.clear();
            self.reserved_until = None;
        }
    }
}

impl Consumers {
    /// Sets the shared limit, or the limit of each later consumer. With `live`, it also applies to
    /// the running consumers.
    pub fn set_qos(&mut self, count: u16, shared: bool, live: bool) {
        // As in RabbitMQ, a limit per consumer replaces the shared one.
        self.shared.limit = if shared { count } else { 0 };
        self.shared.wake_at = None;
        if !shared {
            self.prefetch = count;
        }
        for one in self.by_slot.values_mut().filter(|one| one.shares_prefetch()) {
            if live && !shared {
                one.prefetch = count;
            }
            one.set_credit(self.shared.credit(one.prefetch, one.no_ack, one.subscription.held()));
        }
    }

    /// Adjusts the leaders' limits to the channel's room. Call it after delivering.
    pub fn share_prefetch(&mut self, now: Instant) {
        let shared = &mut self.shared;
        if shared.limit == 0 {
            return;
        }
        let is_full = shared.room() == 0;
        let release_at = is_full.then(|| *shared.full_since.get_or_insert(now) + REBALANCE_DELAY);
        let releases = release_at.is_some_and(|at| at <= now);
        let mut may_have_surplus = false;
        for (slot, one) in self.by_slot.iter_mut().filter(|(_, one)| one.shares_prefetch()) {
            let credit = shared.credit(one.prefetch, one.no_ack, one.subscription.held());
            if releases || credit > one.credit {
                one.set_credit(credit);
            }
            if releases && one.subscription.release_untaken() && !shared.passed_over.contains(slot)
            {
                shared.passed_over.push(*slot);
            }
            may_have_surplus |= one.credit > credit || one.subscription.has_messages();
        }
        shared.reserved_until = (!is_full && !shared.passed_over.is_empty())
            .then(|| shared.reserved_until.unwrap_or(now + REBALANCE_DELAY));
        shared.wake_at =
            release_at.filter(|_| may_have_surplus && !releases).or(shared.reserved_until);
    }
}

impl Consumer {
    /// Direct replies are exempt, as in RabbitMQ.
    fn shares_prefetch(&self) -> bool {
        matches!(self.role, Role::Active(_)) && self.reply_address.is_none()
    }

    fn set_credit(&mut self, credit: u32) {
        if std::mem::replace(&mut self.credit, credit) != credit {
            self.subscription.set_prefetch(credit.min(self.prefetch_max));
        }
    }
}
