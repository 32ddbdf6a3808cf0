//! A circuit breaker. While a provider is down, one call at a time tries it and the others are
//! refused at once, so that they hold no handshake slots.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::{info, warn};

use crate::{LoginError, ProviderKind};

/// Concurrent calls to a provider that is not known to be down.
const WAITING_MAX: usize = 128;

pub(crate) struct Outage {
    provider: ProviderKind,
    cause: Mutex<Option<String>>,
    waiting: Arc<Semaphore>,
    probing: Arc<Semaphore>,
}

impl Outage {
    pub fn new(provider: ProviderKind) -> Outage {
        let [waiting, probing] = [WAITING_MAX, 1].map(|permits| Arc::new(Semaphore::new(permits)));
        Outage { provider, cause: Mutex::default(), waiting, probing }
    }

    /// Allows a login to wait for the provider until the permit is dropped.
    pub fn admit(&self) -> Result<OwnedSemaphorePermit, LoginError> {
        let cause = self.cause();
        let slots = if cause.is_some() { &self.probing } else { &self.waiting };
        Arc::clone(slots).try_acquire_owned().map_err(|_| {
            let cause = cause.as_deref().unwrap_or("too many logins are waiting for it");
            LoginError::unavailable(self.provider, cause)
        })
    }

    /// Notes the result of a call, and logs the start and the end of an outage.
    pub fn record<T>(&self, result: &Result<T, LoginError>) {
        let now = match result {
            Err(LoginError::Unavailable { detail, .. }) => Some(detail),
            Ok(_) | Err(LoginError::Refused(_) | LoginError::WrongCredentials(_)) => None,
        };
        let before = std::mem::replace(&mut *self.cause(), now.cloned());
        let provider = self.provider.name();
        match (before, now) {
            (None, Some(cause)) => warn!(provider, %cause, "identity provider is unavailable"),
            (Some(_), None) => info!(provider, "identity provider is available again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    fn cause(&self) -> MutexGuard<'_, Option<String>> {
        self.cause.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
