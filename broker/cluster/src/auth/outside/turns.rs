//! Turns for the directory logins of one client address. They bound the guesses that pass before
//! the first failure is counted. The throttle has the same limit for stored users, who must not wait
//! behind a slow directory.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::auth::throttle::CONCURRENT_ATTEMPTS_MAX;
use crate::listener::client_address::address_key;

#[derive(Debug, Default)]
pub(super) struct AddressTurns(Mutex<HashMap<Option<IpAddr>, Arc<Semaphore>>>);

impl AddressTurns {
    /// Waits behind the earlier logins from `address`.
    pub async fn acquire(&self, address: Option<IpAddr>) -> OwnedSemaphorePermit {
        self.of(address).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn of(&self, address: Option<IpAddr>) -> Arc<Semaphore> {
        let mut by_address = self.0.lock();
        // This bounds the map by the number of logins in progress.
        by_address.retain(|_, turns| Arc::strong_count(turns) > 1);
        let new = || Arc::new(Semaphore::new(CONCURRENT_ATTEMPTS_MAX as usize));
        Arc::clone(by_address.entry(address.map(address_key)).or_insert_with(new))
    }
}
