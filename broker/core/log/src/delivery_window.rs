//! The delivery window that a leader stamps on each batch header. It tells the next leader which
//! messages may have been delivered; `bellwether-queue` defines and enforces it.

/// A number of messages, in the 16 bits that release 0.1.0 writes as zero and ignores on read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryWindow(pub u16);

impl DeliveryWindow {
    /// Any message may have been delivered. Every batch of release 0.1.0 says this.
    pub const UNBOUNDED: DeliveryWindow = DeliveryWindow(0);
    /// The previous batch's window stays in force.
    pub const UNCHANGED: DeliveryWindow = DeliveryWindow(u16::MAX);
    /// On the epoch start at offset 0: the queue starts sealed, and its leaders log their consumers.
    /// This saves every new queue a record. Elsewhere it is an ordinary size.
    pub const NEW_QUEUE: DeliveryWindow = DeliveryWindow(u16::MAX - 1);
    /// Every other value counts in steps of this many messages.
    pub const STEP: u64 = 32;

    /// The smallest window of at least `messages` messages.
    #[must_use]
    pub fn covering(messages: u64) -> DeliveryWindow {
        match u16::try_from(messages.div_ceil(DeliveryWindow::STEP).max(1)) {
            Ok(steps) if steps < u16::MAX => DeliveryWindow(steps),
            Ok(_) | Err(_) => DeliveryWindow::UNBOUNDED,
        }
    }

    /// The number of messages, or `u64::MAX` if this value sets no bound.
    #[must_use]
    pub fn messages(self) -> u64 {
        match self {
            DeliveryWindow::UNBOUNDED | DeliveryWindow::UNCHANGED => u64::MAX,
            DeliveryWindow(steps) => u64::from(steps) * DeliveryWindow::STEP,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_rounds_up_and_overflows_to_unbounded() {
        let largest = 65_534 * 32;
        let windows = [0, 32, 33, largest, largest + 1, u64::MAX].map(DeliveryWindow::covering);
        let expected = [32, 32, 64, largest, u64::MAX, u64::MAX];
        assert_eq!(windows.map(DeliveryWindow::messages), expected);
        assert_eq!(windows[4], DeliveryWindow::UNBOUNDED);
    }
}
