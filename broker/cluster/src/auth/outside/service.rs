//! Logins that a login service checks, under their own throttle.

use std::sync::Arc;

use bellwether_identity::ProviderKind;
use bellwether_protocol::names::UserName;
use parking_lot::MutexGuard;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout_at};

use super::{LoginSource, throttle_key, too_slow};
use crate::auth::throttle::by_name::{Guess, NameThrottle};
use crate::auth::{Login, PasswordError, User, Users};
use crate::listener::client_address::address_key;

impl Login {
    pub(super) async fn check_service_password(
        &self,
        users: &Users,
        source: LoginSource<'_>,
        name: &UserName,
        password: &str,
        deadline: Instant,
    ) -> Result<Arc<User>, PasswordError> {
        let LoginSource { address, context } = source;
        // The service may deny one device, and allow another that has the same password.
        let device = [context.vhost, context.client_id].map(|it| it.unwrap_or_default().as_bytes());
        let id = self.passwords.guess_id(name, &device, password);
        let guess = Guess { address: address.map(address_key), name: throttle_key(name), id };
        let kind = ProviderKind::Service;
        let Ok(turn) = timeout_at(deadline, self.await_turn(&guess)).await else {
            return Err(self.report_provider_error(kind, address, &too_slow(kind)));
        };
        let _turn = turn.ok_or(PasswordError::Throttled)?;
        let checked = self.ask_provider(users, source, name.as_str(), password, deadline).await;
        if matches!(checked, Ok(_) | Err(PasswordError::Refused)) {
            self.names().record(Instant::now().into_std(), &guess, checked.is_ok());
        }
        checked
    }

    /// The throttle decides within a turn, so that a burst sees the failures of its first attempts.
    async fn await_turn(&self, guess: &Guess) -> Option<OwnedSemaphorePermit> {
        let turn = self.outside.turns.acquire(guess.address).await;
        let delay = self.names().admit(Instant::now().into_std(), guess)?;
        if delay.is_zero() {
            return Some(turn);
        }
        // Other names need the turn meanwhile.
        drop(turn);
        sleep(delay).await;
        Some(self.outside.turns.acquire(guess.address).await)
    }

    fn names(&self) -> MutexGuard<'_, NameThrottle> {
        self.outside.names.lock()
    }
}
