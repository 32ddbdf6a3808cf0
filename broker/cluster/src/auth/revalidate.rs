//! Decides whether an open connection's login still holds after its user has changed.

use std::net::IpAddr;
use std::sync::Arc;

use zeroize::Zeroizing;

use super::outside::LoginWatch;
use super::{Login, User, Users};

/// How a connection logged in. It has no `Debug`, so that the password cannot reach a log.
pub enum LoginProof {
    /// The client sent this password. Only the password itself can be checked against a new salt.
    Password(Zeroizing<String>),
    Certificate,
    /// SCRAM or a delegated login. It holds while the user has the credentials with this id.
    Secret([u8; 32]),
    /// No stored user has logged in.
    Anonymous,
    /// A token or a directory password, which holds until it expires or is withdrawn.
    Outside(LoginWatch),
}

impl LoginProof {
    #[must_use]
    pub fn password(password: &str) -> LoginProof {
        LoginProof::Password(Zeroizing::new(password.to_owned()))
    }

    /// Whether an outside login has ended or has other rights, so that it must be revalidated.
    pub fn has_changed(&self) -> bool {
        self.watch().is_some_and(LoginWatch::has_changed)
    }

    /// Resolves once [`LoginProof::has_changed`] holds. It is cancel-safe and borrows nothing.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let watch = self.watch().cloned();
        async move {
            match watch {
                Some(watch) => watch.changed().await,
                None => std::future::pending().await,
            }
        }
    }

    fn watch(&self) -> Option<&LoginWatch> {
        match self {
            LoginProof::Outside(watch) => Some(watch),
            LoginProof::Password(_)
            | LoginProof::Certificate
            | LoginProof::Secret(_)
            | LoginProof::Anonymous => None,
        }
    }
}

impl Login {
    /// The current version of the user `before`, or why the connection's login no longer holds.
    pub async fn revalidate(
        &self,
        users: &Users,
        (before, proof): (&User, &mut LoginProof),
        address: Option<IpAddr>,
    ) -> Result<Arc<User>, String> {
        if let Some(same) = users.get(&before.name).filter(|now| now.is_same_login(before)) {
            return Ok(Arc::clone(same));
        }
        let stored =
            users.for_login(&before.name, address).filter(|_| before.outside_login().is_none());
        let holds = match (proof, stored) {
            (LoginProof::Outside(watch), _) => {
                return users.apply_to_outside_login(&watch.current()?, address);
            }
            (_, None) | (LoginProof::Anonymous, Some(_)) => false,
            (LoginProof::Certificate, Some(_)) => true,
            (LoginProof::Secret(id), Some(user)) => user.has_credentials(id),
            (LoginProof::Password(password), Some(user)) => {
                self.recheck_password(user, password).await
            }
        };
        let changed = || "the user was deleted, or its password was changed".to_owned();
        stored.filter(|_| holds).cloned().ok_or_else(changed)
    }
}
