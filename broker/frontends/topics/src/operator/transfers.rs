//! The exports or imports that wait for their next request. A client whose transfer is gone gets
//! `Stale`, and starts again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

/// Each may be as large as a virtual host's state. Another one replaces the least recently used.
const HELD_MAX: usize = 2;

/// How long a transfer is kept for the next request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Transfers<T>(Arc<Mutex<VecDeque<Held<T>>>>);

struct Held<T> {
    host: VirtualHost,
    id: u64,
    transfer: T,
    _expiry: AbortOnDropHandle<()>,
}

impl<T: Send + 'static> Transfers<T> {
    pub fn new() -> Transfers<T> {
        Transfers(Arc::default())
    }

    pub fn take(&self, host: &VirtualHost, id: u64) -> Option<T> {
        let mut all = self.0.lock();
        let at = all.iter().position(|held| held.id == id && held.host == *host)?;
        all.remove(at).map(|held| held.transfer)
    }

    pub fn hold(&self, host: &VirtualHost, id: u64, transfer: T) {
        let shared = Arc::clone(&self.0);
        let expiry = tokio::spawn(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            shared.lock().retain(|held| held.id != id);
        });
        let mut all = self.0.lock();
        all.push_front(Held {
            host: host.clone(),
            id,
            transfer,
            _expiry: AbortOnDropHandle::new(expiry),
        });
        all.truncate(HELD_MAX);
    }
}

pub(super) fn stale() -> ErrorBody {
    let text = "this broker does not hold the earlier parts of the sessions' snapshot; try again \
                when no other backup or restore is running";
    ErrorBody::not_done(ErrorCode::Stale, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfer_is_dropped_when_it_is_idle_or_displaced() {
        const DISPLACED: u64 = 1;
        const IN_USE: u64 = 2;
        const IDLE: u64 = 3;
        let transfers = Transfers::new();
        let host = VirtualHost::default();
        for id in [DISPLACED, IN_USE, IDLE] {
            transfers.hold(&host, id, id);
        }
        tokio::time::sleep(IDLE_TIMEOUT * 2 / 3).await;
        assert_eq!(transfers.take(&host, DISPLACED), None);
        transfers.hold(&host, IN_USE, transfers.take(&host, IN_USE).unwrap());
        tokio::time::sleep(IDLE_TIMEOUT * 2 / 3).await;
        assert_eq!(transfers.take(&host, IN_USE), Some(IN_USE));
        assert_eq!(transfers.take(&host, IDLE), None);
    }
}
