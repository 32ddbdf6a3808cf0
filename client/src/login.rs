//! Client credentials and the SCRAM key cache. The key is derived once for all connections, on a
//! blocking thread.

use std::sync::Arc;

use bellwether_protocol::client::LoginData;
use bellwether_protocol::names::UserName;
use bellwether_protocol::scram::{Password, SaltedPassword};

use crate::token::TokenLogin;

/// How the client authenticates.
#[derive(Clone, Debug)]
pub(crate) enum Login {
    /// With a user name and password, using SCRAM-SHA-256.
    Password(PasswordLogin),
    /// As the user named in the client certificate.
    Certificate,
    /// With an OAuth 2 access token.
    Token(TokenLogin),
}

/// A user and a password. Clones share the derived key.
#[derive(Clone, Debug)]
pub(crate) struct PasswordLogin {
    user: UserName,
    password: Password,
    /// The message for SASL PLAIN, if the application allows that mechanism.
    plain: Option<LoginData>,
    derived: KeyCache,
}

pub(crate) type KeyCache = Arc<tokio::sync::Mutex<Option<Derived>>>;

/// The key cached for the last salt. A user's salt changes only with the password.
#[derive(Debug)]
pub(crate) struct Derived {
    salt: Vec<u8>,
    iterations: u32,
    salted: SaltedPassword,
}

impl PasswordLogin {
    pub(crate) fn new(user: UserName, password: Password) -> PasswordLogin {
        PasswordLogin { user, password, plain: None, derived: Arc::default() }
    }

    /// Shares the key with other logins, which must have the same password.
    pub(crate) fn with_cache(self, derived: KeyCache) -> PasswordLogin {
        PasswordLogin { derived, ..self }
    }

    /// Allows PLAIN. A RabbitMQ hash is of the password as it was `typed`, not of its normalized
    /// form.
    pub(crate) fn with_plain(mut self, typed: &str) -> PasswordLogin {
        self.plain = Some(format!("\0{}\0{typed}", self.user.as_str()).into());
        self
    }

    /// The PLAIN message, if it may be sent on a connection that is `secured` by TLS or loopback.
    pub(crate) fn plain(&self, secured: bool) -> Option<LoginData> {
        self.plain.clone().filter(|_| secured)
    }

    pub(crate) fn user(&self) -> &UserName {
        &self.user
    }

    /// Returns the salted password from the cache, or derives it. The derivation holds the lock and
    /// fills the cache even if the caller times out. Otherwise each retry on a busy machine would
    /// start another derivation beside the abandoned ones, and none would finish in time.
    pub(crate) async fn salted(
        &self,
        salt: &[u8],
        iterations: u32,
    ) -> Result<SaltedPassword, String> {
        let mut derived = Arc::clone(&self.derived).lock_owned().await;
        if let Some(known) = derived.as_ref()
            && (known.salt.as_slice(), known.iterations) == (salt, iterations)
        {
            return Ok(known.salted.clone());
        }
        let (password, salt) = (self.password.clone(), salt.to_vec());
        let deriving = tokio::task::spawn_blocking(move || {
            let salted = password.salted(&salt, iterations).map_err(|error| error.to_string())?;
            *derived = Some(Derived { salt, iterations, salted: salted.clone() });
            Ok(salted)
        });
        deriving.await.map_err(|error| format!("the key could not be derived: {error}"))?
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn password_is_sent_only_on_request_and_on_a_secured_connection() {
        let login = PasswordLogin::new(UserName::new("a").unwrap(), Password::new("b").unwrap());
        assert_eq!(login.plain(true), None);
        let login = login.with_plain("b");
        assert_eq!(login.plain(false), None);
        assert_eq!(login.plain(true), Some("\0a\0b".to_owned().into()));
    }

    #[tokio::test]
    async fn cancelled_login_leaves_its_key_for_the_retry() {
        let password = Password::new("correct horse").unwrap();
        let login = PasswordLogin::new(UserName::new("alice").unwrap(), password);
        drop(login.salted(b"sixteen byte salt", 4096).now_or_never());
        assert!(login.derived.lock().await.is_some(), "the abandoned derivation was not cached");
    }
}
