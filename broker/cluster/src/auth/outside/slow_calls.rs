//! The limit on logins that wait for a slow provider. Each holds a handshake slot, which the logins
//! of all other users need too.

use std::pin::pin;
use std::time::Duration;

use bellwether_identity::{LoginError, ProviderKind};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// A call that takes longer is slow.
const SLOW_AFTER: Duration = Duration::from_millis(500);

/// The same while all places are taken. It is enough for an answer from a provider's cache.
const SLOW_AFTER_WHEN_FULL: Duration = Duration::from_millis(20);

/// Slow calls per provider. Both together stay well below `handshakes-per-address-max`.
pub(super) const SLOW_CALLS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct SlowCalls {
    oauth: Semaphore,
    ldap: Semaphore,
    timeout: Duration,
}

impl SlowCalls {
    /// A call ends before the handshake does, so that the client learns the reason.
    pub fn new(handshake_timeout: Duration) -> SlowCalls {
        let places = || Semaphore::new(SLOW_CALLS_MAX);
        SlowCalls { oauth: places(), ldap: places(), timeout: handshake_timeout * 4 / 5 }
    }

    pub async fn run<T>(
        &self,
        provider: ProviderKind,
        call: impl Future<Output = Result<T, LoginError>>,
    ) -> Result<T, LoginError> {
        let places = match provider {
            ProviderKind::OAuth => &self.oauth,
            ProviderKind::Ldap => &self.ldap,
        };
        let unavailable = |detail| LoginError::Unavailable { provider, detail };
        let is_full = places.available_permits() == 0;
        let slow_after = if is_full { SLOW_AFTER_WHEN_FULL } else { SLOW_AFTER };
        let mut call = pin!(timeout(self.timeout, call));
        let answer = match timeout(slow_after, call.as_mut()).await {
            Ok(answer) => answer,
            Err(_) => {
                let full = |_| unavailable(format!("{SLOW_CALLS_MAX} logins already wait for it"));
                let _place = places.try_acquire().map_err(full)?;
                call.await
            }
        };
        answer.map_err(|_| unavailable(format!("no answer within {:?}", self.timeout)))?
    }
}

impl Default for SlowCalls {
    fn default() -> SlowCalls {
        SlowCalls::new(crate::config::Timing::default().handshake_timeout)
    }
}
