//! The offer to a connection to close, so that its client moves to another broker.

use tokio::sync::oneshot;

use super::{Command, Entry};

/// Asks a connection to close unless it must be spared.
pub struct ShedOffer {
    dry_run: bool,
    reply: oneshot::Sender<bool>,
}

impl ShedOffer {
    /// The text for the client.
    pub const REASON: &str = "an operator is rebalancing connections; connect to another broker";

    /// Returns whether the connection must now close. It need not if the offer has expired.
    #[must_use]
    pub fn answer(self, is_spared: bool) -> bool {
        let is_counted = self.reply.send(!is_spared).is_ok();
        is_counted && !is_spared && !self.dry_run
    }

    pub(super) fn has_expired(&self) -> bool {
        self.reply.is_closed()
    }
}

impl Entry {
    /// The answer is whether the connection accepts. Dropping the receiver withdraws the offer.
    pub fn offer(&self, dry_run: bool) -> oneshot::Receiver<bool> {
        let (reply, answer) = oneshot::channel();
        self.send(Command::Shed(ShedOffer { dry_run, reply }));
        answer
    }
}
