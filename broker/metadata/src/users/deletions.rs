//! The virtual hosts that are being deleted, whose connections must close.

use std::collections::{BTreeSet, VecDeque};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::names::shell_quote::quote_for_shell;

/// Deletions remembered after they have finished. A connection looks within milliseconds, but the
/// deletion of an empty virtual host may be over even sooner.
const RECENT_MAX: usize = 256;

/// The running and the recent deletions of virtual hosts.
#[derive(Clone, Debug, Default)]
pub struct Deletions {
    running: BTreeSet<VirtualHost>,
    /// Each with the version of the users at which it began, oldest first.
    recent: VecDeque<(VirtualHost, u64)>,
}

impl Deletions {
    /// Records whether a deletion is running as of `version`. Returns whether that is a change.
    pub fn set_running(&mut self, host: VirtualHost, running: bool, version: u64) -> bool {
        if !running {
            return self.running.remove(&host);
        }
        if !self.running.insert(host.clone()) {
            return false;
        }
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((host, version));
        true
    }

    #[must_use]
    pub fn is_running(&self, host: &VirtualHost) -> bool {
        self.running.contains(host)
    }

    pub fn running(&self) -> impl Iterator<Item = &VirtualHost> {
        self.running.iter()
    }

    /// Whether a deletion of `host` is running, or began after the users had the version `since`.
    #[must_use]
    pub fn affects(&self, host: &VirtualHost, since: u64) -> bool {
        let mut later = self.recent.iter().rev().take_while(|(_, began)| *began > since);
        self.is_running(host) || later.any(|(deleted, _)| deleted == host)
    }
}

/// The error for using a virtual host during its deletion.
#[must_use]
pub fn being_deleted(host: &VirtualHost, code: ErrorCode) -> ErrorBody {
    let text = format!(
        "virtual host {host} is being deleted; if that was interrupted, finish it with \
         `bellwether vhost delete {}`",
        quote_for_shell(host.as_str())
    );
    ErrorBody::not_done(code, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_deletion_affects_only_connections_that_were_open_before_it() {
        let (host, mut deletions) = (VirtualHost::new("v").unwrap(), Deletions::default());
        assert!(deletions.set_running(host.clone(), true, 5));
        assert!(deletions.affects(&host, u64::MAX));
        assert!(deletions.set_running(host.clone(), false, 6));
        assert!(deletions.affects(&host, 4) && !deletions.affects(&VirtualHost::default(), 4));
        assert!(!deletions.affects(&host, 6) && !deletions.affects(&host, u64::MAX));
    }
}
