//! The configured providers, and the choice of one for a login.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use crate::{
    InvalidSettings, Ldap, LoginService, OAuth, Provider, ProviderKind, Settings, is_token,
};

/// A broker's identity providers. Clones share their keys and caches, and compare as equal.
#[derive(Clone, Default)]
pub struct Providers {
    all: Vec<Arc<dyn Provider>>,
    oauth: Option<Arc<OAuth>>,
    ldap: Option<Arc<Ldap>>,
}

impl Providers {
    /// Checks the settings and reads their files, relative to `directory`. It contacts no server.
    ///
    /// # Errors
    /// [`InvalidSettings`] names the key.
    pub fn open(settings: &Settings, directory: &Path) -> Result<Providers, InvalidSettings> {
        let invalid = |section| move |reason| InvalidSettings { section, reason };
        let mut providers = Providers::default();
        if let Some(settings) = &settings.oauth {
            let oauth = OAuth::open(settings, directory).map_err(invalid(ProviderKind::OAuth))?;
            providers.all.push(providers.oauth.insert(Arc::new(oauth)).clone());
        }
        if let Some(settings) = &settings.ldap {
            let ldap = Ldap::open(settings, directory).map_err(invalid(ProviderKind::Ldap))?;
            providers.all.push(providers.ldap.insert(Arc::new(ldap)).clone());
        }
        if let Some(settings) = &settings.login_service {
            let service = match providers.ldap {
                Some(_) => {
                    Err("cannot be used with [ldap], because both check passwords".to_owned())
                }
                None => LoginService::open(settings, directory),
            };
            providers.all.push(Arc::new(service.map_err(invalid(ProviderKind::Service))?));
        }
        Ok(providers)
    }

    /// Uses other implementations, as tests do.
    #[must_use]
    pub fn custom(all: Vec<Arc<dyn Provider>>) -> Providers {
        Providers { all, oauth: None, ldap: None }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The provider that verifies `secret`. A token is never sent to the directory. Without OAuth,
    /// the login service gets it as a password.
    #[must_use]
    pub fn for_secret(&self, secret: &str) -> Option<&dyn Provider> {
        let kind = if is_token(secret) { ProviderKind::OAuth } else { ProviderKind::Ldap };
        self.of_kind(kind).or_else(|| self.of_kind(ProviderKind::Service))
    }

    #[must_use]
    pub fn of_kind(&self, kind: ProviderKind) -> Option<&dyn Provider> {
        Some(self.all.iter().find(|provider| provider.kind() == kind)?.as_ref())
    }

    #[must_use]
    pub fn oauth(&self) -> Option<&OAuth> {
        self.oauth.as_deref()
    }

    #[must_use]
    pub fn ldap(&self) -> Option<&Ldap> {
        self.ldap.as_deref()
    }

    /// Keeps a copy of the issuer's keys in `directory`, for a restart during an outage. Call it
    /// before the first login.
    pub fn save_keys_in(&self, directory: &Path) {
        if let Some(oauth) = &self.oauth {
            oauth.save_keys_in(directory);
        }
    }

    /// Fetches the issuer's keys now and periodically. A broker that has seen no token yet then has
    /// them in an outage, and it stops accepting a withdrawn key.
    pub async fn keep_keys_fresh(self) {
        if let Some(oauth) = &self.oauth {
            oauth.keep_keys_fresh().await;
        }
    }
}

impl fmt::Debug for Providers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.all.iter().map(|provider| provider.kind())).finish()
    }
}

impl PartialEq for Providers {
    fn eq(&self, other: &Providers) -> bool {
        self.all.len() == other.all.len()
            && self.all.iter().zip(&other.all).all(|(one, two)| Arc::ptr_eq(one, two))
    }
}

impl Eq for Providers {}
