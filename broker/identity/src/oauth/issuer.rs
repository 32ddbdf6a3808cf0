//! The issuer's keys. Only a successful fetch replaces them, so they outlast an outage, and a token
//! with a known key never waits.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::Algorithm;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use url::Url;

use super::discovery::{Discovery, secure_url};
use super::http::{self, unavailable, within_timeout};
use super::keys::{self, Key};
use super::saved_keys::SavedKeys;
use super::token;
use crate::network::Network;
use crate::outage::Outage;
use crate::settings::{self, OAuthSettings};
use crate::{LoginError, ProviderKind};

/// The shortest time between two fetches. Anyone can cause one, with an unknown key id.
pub(super) const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(5);

pub(super) struct Issuer {
    pub saved: SavedKeys,
    name: String,
    network: Network,
    /// The URL of the discovery document if `uses_discovery` is set, and otherwise of the keys.
    source: Url,
    uses_discovery: bool,
    rsa_algorithm: Algorithm,
    refresh_interval: Duration,
    keys: Mutex<Arc<[Key]>>,
    /// Locked during a fetch.
    last_fetch: Arc<tokio::sync::Mutex<Option<Fetch>>>,
    outage: Outage,
}

struct Fetch {
    ended: Instant,
    result: Result<(), LoginError>,
}

impl Issuer {
    pub fn open(settings: &OAuthSettings, directory: &Path) -> Result<Issuer, String> {
        let source = match &settings.jwks_uri {
            Some(url) => secure_url("jwks-uri", url, true)?,
            None => Discovery::url(settings)?,
        };
        let uses_tls = source.scheme() == "https";
        let limit = settings::timeout(settings.timeout.as_deref())?;
        let refresh = settings.key_refresh.as_deref().unwrap_or("5m");
        let rsa_algorithm = token::algorithms(settings)?.into_iter().find(keys::is_rsa);
        Ok(Issuer {
            saved: SavedKeys::new(settings, &source)?,
            name: settings.issuer.clone(),
            source,
            uses_discovery: settings.jwks_uri.is_none(),
            rsa_algorithm: rsa_algorithm.unwrap_or(Algorithm::RS256),
            refresh_interval: settings::duration("key-refresh", refresh, 5..=86_400)?,
            network: Network::open(settings.tls_ca.as_deref(), directory, uses_tls, limit)?,
            keys: Mutex::default(),
            last_fetch: Arc::default(),
            outage: Outage::new(ProviderKind::OAuth, limit),
        })
    }

    pub fn keys(&self) -> Arc<[Key]> {
        Arc::clone(&self.lock_keys())
    }

    pub async fn refresh_for_login(self: &Arc<Self>) -> Result<(), LoginError> {
        let _place = self.outage.admit_login()?;
        self.refresh().await
    }

    pub async fn keep_fresh(self: &Arc<Self>) {
        loop {
            let is_fresh = self.refresh().await.is_ok();
            sleep(if is_fresh { self.refresh_interval } else { FETCH_INTERVAL_MIN }).await;
        }
    }

    /// Fetches the keys, or returns the result of a fetch that is running or recent.
    async fn refresh(self: &Arc<Self>) -> Result<(), LoginError> {
        let mut last = Arc::clone(&self.last_fetch).lock_owned().await;
        if let Some(recent) = last.as_ref().filter(|last| last.ended.elapsed() < FETCH_INTERVAL_MIN)
        {
            return recent.result.clone();
        }
        // In its own task, so that a client that disconnects cannot cancel the fetch.
        let issuer = Arc::clone(self);
        let task = tokio::spawn(async move {
            let began = Instant::now();
            let result = issuer.update().await;
            // Only now, so that a key that was withdrawn while the broker was down logs nobody in.
            let is_first = last.is_none();
            if is_first
                && result.is_err()
                && let Err(reason) = issuer.restore().await
            {
                warn!(%reason, "ignoring the issuer's saved keys");
            }
            issuer.outage.record(began, &result);
            *last = Some(Fetch { ended: Instant::now(), result: result.clone() });
            result
        });
        task.await.map_err(unavailable)?
    }

    async fn update(&self) -> Result<(), LoginError> {
        let key_set = within_timeout(&self.network, &self.source, self.fetch()).await?;
        self.install(&key_set).map_err(unavailable)?;
        self.saved.save(key_set).await;
        Ok(())
    }

    async fn fetch(&self) -> Result<Value, String> {
        if !self.uses_discovery {
            return http::get(&self.network, &self.source).await;
        }
        let discovery = Discovery::fetch(&self.network, &self.source).await?;
        discovery.check_issuer(&self.name)?;
        http::get(&self.network, &discovery.endpoint("jwks_uri")?).await
    }

    async fn restore(&self) -> Result<(), String> {
        if let Some(key_set) = self.saved.load().await? {
            self.install(&key_set)?;
            info!("using the issuer's saved keys until it answers");
        }
        Ok(())
    }

    fn install(&self, key_set: &Value) -> Result<(), String> {
        *self.lock_keys() = keys::parse(key_set, self.rsa_algorithm)?.into();
        Ok(())
    }

    fn lock_keys(&self) -> MutexGuard<'_, Arc<[Key]>> {
        self.keys.lock()
    }
}
