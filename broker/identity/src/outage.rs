//! A circuit breaker. Any number of logins may wait for a healthy provider. While it is down, few
//! wait and the others are refused at once, so that they hold no handshake slots.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{LoginError, ProviderKind};

/// Logins that wait for a provider that is down. It is well below `handshakes-per-address-max`.
pub(crate) const WAITING_MAX: usize = 16;

/// A provider that nobody has called for this long may have recovered, so it counts as healthy.
pub(crate) const FORGET_AFTER: Duration = Duration::from_secs(10);

/// A place among the few that an outage allows. `None` if the provider is healthy.
pub(crate) type Place = Option<OwnedSemaphorePermit>;

pub(crate) struct Outage {
    provider: ProviderKind,
    /// The longest time that a call takes.
    pub timeout: Duration,
    state: Mutex<State>,
    waiting: Arc<Semaphore>,
    probing: Arc<Semaphore>,
}

enum State {
    Unknown,
    Answered { at: Instant },
    Failed { at: Instant, cause: String },
}

impl Outage {
    pub fn new(provider: ProviderKind, timeout: Duration) -> Outage {
        let [waiting, probing] = [WAITING_MAX, 1].map(|permits| Arc::new(Semaphore::new(permits)));
        Outage { provider, timeout, state: Mutex::new(State::Unknown), waiting, probing }
    }

    /// Allows a login to wait for a call, which it may share with others.
    pub fn admit_login(&self) -> Result<Place, LoginError> {
        self.admit(&self.waiting)
    }

    /// Allows a call. In an outage, one call at a time tries the provider.
    pub fn admit_call(&self) -> Result<Place, LoginError> {
        self.admit(&self.probing)
    }

    /// Notes the result of a call, and logs the start and the end of an outage.
    pub fn record<T>(&self, began: Instant, result: &Result<T, LoginError>) {
        let provider = self.provider.name();
        let mut state = self.state();
        let Err(LoginError::Unavailable { detail, .. }) = result else {
            if matches!(*state, State::Failed { .. }) {
                info!(provider, "identity provider is available again");
            }
            *state = State::Answered { at: Instant::now() };
            return;
        };
        match *state {
            // One lost call among answered ones must not refuse all the logins that wait.
            State::Answered { at } if at > began => return,
            State::Answered { .. } | State::Unknown => {
                warn!(provider, cause = %detail, "identity provider is unavailable");
            }
            State::Failed { .. } => {}
        }
        *state = State::Failed { at: Instant::now(), cause: detail.clone() };
    }

    /// Whether the provider counts as down.
    pub fn is_open(&self) -> bool {
        self.cause().is_some()
    }

    fn admit(&self, places: &Arc<Semaphore>) -> Result<Place, LoginError> {
        let Some(cause) = self.cause() else { return Ok(None) };
        let place = Arc::clone(places).try_acquire_owned();
        place.map(Some).map_err(|_| LoginError::unavailable(self.provider, &cause))
    }

    fn cause(&self) -> Option<String> {
        match &*self.state() {
            State::Failed { at, cause } if at.elapsed() < FORGET_AFTER + self.timeout => {
                Some(cause.clone())
            }
            State::Failed { .. } | State::Answered { .. } | State::Unknown => None,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}
