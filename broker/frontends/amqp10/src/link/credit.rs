//! The credit of a link on which the client sends. Credit counts messages and the budget counts
//! bytes, so a link gets as much credit as messages of its recent size fit into its budget.

/// The credit before the size of any message is known.
const INITIAL_CREDIT: u64 = 32;
/// The most credit and unanswered messages together.
const MESSAGES_MAX: u64 = 4_096;
/// Each smaller message lowers the expected size by this fraction of it.
const SIZE_DECAY: u64 = 16;

pub(super) struct Credit {
    delivery_count: u32,
    credit: u32,
    /// The messages that have begun to arrive and are not answered.
    messages: u64,
    bytes: u64,
    bytes_max: u64,
    /// 0 until a message has arrived.
    expected_size: u64,
    /// Messages may have crossed a lower credit, so a lack of credit is no longer an error.
    was_lowered: bool,
}

impl Credit {
    pub fn new(delivery_count: u32, bytes_max: u64) -> Credit {
        Credit {
            delivery_count,
            credit: 0,
            messages: 0,
            bytes: 0,
            bytes_max,
            expected_size: 0,
            was_lowered: false,
        }
    }

    pub fn delivery_count(&self) -> u32 {
        self.delivery_count
    }

    pub fn unanswered(&self) -> u64 {
        self.messages
    }

    pub fn left(&self) -> u32 {
        self.credit
    }

    /// Counts a message that begins to arrive. Returns whether the client may send it.
    pub fn spend(&mut self) -> bool {
        if self.credit == 0 && !self.was_lowered {
            return false;
        }
        self.credit = self.credit.saturating_sub(1);
        self.delivery_count = self.delivery_count.wrapping_add(1);
        self.messages += 1;
        true
    }

    /// Follows a sender that has given up credit by advancing its delivery count (2.6.7).
    pub fn advance_to(&mut self, delivery_count: u32) {
        let unused = delivery_count.wrapping_sub(self.delivery_count);
        if unused.cast_signed() > 0 {
            self.delivery_count = delivery_count;
            self.set(self.credit.saturating_sub(unused));
        }
    }

    /// Counts the memory that a message holds until it is answered.
    pub fn charge(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.expected_size = bytes.max(self.expected_size - self.expected_size / SIZE_DECAY);
    }

    /// Counts the answer to a message for which `bytes` were charged.
    pub fn answer(&mut self, bytes: u64) {
        self.messages -= 1;
        self.bytes -= bytes;
    }

    /// Takes all credit back. Returns whether the client must be told.
    pub fn withdraw(&mut self) -> bool {
        self.set(0)
    }

    /// Raises the credit if that at least doubles it, and lowers it if the messages have become far
    /// too large for it. Returns whether the client must be told.
    pub fn renew(&mut self) -> bool {
        let room = self.bytes_max.saturating_sub(self.bytes);
        let wanted = match room.checked_div(self.expected_size) {
            Some(fitting) => fitting.min(MESSAGES_MAX.saturating_sub(self.messages)),
            None => INITIAL_CREDIT.saturating_sub(self.messages),
        };
        // A message may be larger than the whole budget.
        let wanted = wanted.max(u64::from(self.messages == 0)) as u32;
        let is_excessive = u64::from(self.credit) * self.expected_size > 2 * self.bytes_max;
        (is_excessive || wanted >= 2 * self.credit) && self.set(wanted)
    }

    fn set(&mut self, credit: u32) -> bool {
        self.was_lowered |= credit < self.credit;
        std::mem::replace(&mut self.credit, credit) != credit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: u64 = 100_000;

    /// Sends until the credit ends, and returns the number of messages.
    fn fill(credit: &mut Credit, size: u64) -> u64 {
        loop {
            credit.renew();
            if credit.left() == 0 {
                return credit.messages;
            }
            assert!(credit.spend());
            credit.charge(size);
        }
    }

    #[test]
    fn a_link_without_answers_stops_at_its_budget() {
        assert_eq!(fill(&mut Credit::new(u32::MAX, BUDGET), 1_000), 100);
        assert_eq!(fill(&mut Credit::new(0, BUDGET), 1), MESSAGES_MAX);
    }

    #[test]
    fn messages_above_the_budget_go_one_at_a_time() {
        let mut credit = Credit::new(0, BUDGET);
        for _ in 0..3 {
            assert_eq!(fill(&mut credit, 2 * BUDGET), 1);
            credit.answer(2 * BUDGET);
        }
    }

    #[test]
    fn credit_that_the_sender_has_given_up_is_renewed() {
        for first in [0, u32::MAX - 1] {
            let mut credit = Credit::new(first, BUDGET);
            assert!(credit.renew());
            credit.advance_to(first.wrapping_add(credit.left()));
            assert!(credit.renew());
            assert_eq!(credit.delivery_count(), first.wrapping_add(credit.left()));
        }
    }

    #[test]
    fn a_message_without_credit_is_allowed_only_after_a_withdrawal() {
        let mut credit = Credit::new(0, BUDGET);
        assert!(!credit.spend());
        assert!(credit.renew() && credit.withdraw());
        assert!(credit.spend());
    }
}
