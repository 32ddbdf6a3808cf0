//! The terminal and the signals, as backups and restores see them.

use bellwether_backup::{Console, Interrupts};
use futures::future::BoxFuture;

use crate::commands::table::print_notice;
use crate::progress::Meter;
use crate::signals::Signals;

/// Reports on standard error.
pub struct Terminal;

impl Console for Terminal {
    fn notice(&self, text: &str) {
        print_notice(text);
    }

    fn meter(&self, what: &'static str, total: Option<u64>) -> Box<dyn bellwether_backup::Meter> {
        Box::new(Meter::start(what, total))
    }
}

impl bellwether_backup::Meter for Meter {
    fn add(&mut self, messages: u64) {
        Meter::add(self, messages);
    }
}

impl Interrupts for Signals {
    fn next_interrupt(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.next())
    }
}
