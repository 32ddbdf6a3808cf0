//! The issuer's discovery document and keys. Only a successful fetch replaces them, so they outlast
//! an outage, and a token with a known key never waits.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jsonwebtoken::Algorithm;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use url::Url;

use super::keys::{self, Key};
use super::{http, token};
use crate::network::{Network, is_loopback, parse_url};
use crate::outage::Outage;
use crate::settings::{self, OAuthSettings};
use crate::{LoginError, ProviderKind};

/// The shortest time between two fetches. Anyone can cause one, with an unknown key id.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(5);

pub(super) struct Issuer {
    pub name: String,
    pub network: Network,
    /// `None` if `jwks_uri` is all that the broker needs.
    discovery_url: Option<Url>,
    jwks_uri: Option<Url>,
    rsa_algorithm: Algorithm,
    refresh_interval: Duration,
    published: Mutex<Published>,
    /// Locked during a fetch.
    last_fetch: Arc<tokio::sync::Mutex<Option<Fetch>>>,
    outage: Outage,
}

#[derive(Default)]
struct Published {
    discovery: Value,
    keys: Arc<[Key]>,
}

struct Fetch {
    ended: Instant,
    result: Result<(), LoginError>,
}

impl Issuer {
    pub fn open(settings: &OAuthSettings, directory: &Path) -> Result<Issuer, String> {
        let name = settings.issuer.clone();
        let jwks_uri = settings.jwks_uri.as_ref().map(|url| secure_url("jwks-uri", url, true));
        let jwks_uri = jwks_uri.transpose()?;
        let discovery_url = match &settings.discovery_url {
            Some(url) => Some(secure_url("discovery-url", url, true)?),
            None if jwks_uri.is_some() && settings.ui_client_id.is_none() => None,
            None => {
                let url =
                    format!("{}/.well-known/openid-configuration", name.trim_end_matches('/'));
                Some(secure_url("issuer", &url, true)?)
            }
        };
        let uses_tls = discovery_url.iter().chain(&jwks_uri).any(|url| url.scheme() == "https");
        let limit = settings::timeout(settings.timeout.as_deref())?;
        let refresh = settings.key_refresh.as_deref().unwrap_or("5m");
        let rsa_algorithm = token::algorithms(settings)?.into_iter().find(keys::is_rsa);
        Ok(Issuer {
            name,
            discovery_url,
            jwks_uri,
            rsa_algorithm: rsa_algorithm.unwrap_or(Algorithm::RS256),
            refresh_interval: settings::duration("key-refresh", refresh, 5..=86_400)?,
            network: Network::open(settings.tls_ca.as_deref(), directory, uses_tls, limit)?,
            published: Mutex::default(),
            last_fetch: Arc::default(),
            outage: Outage::new(ProviderKind::OAuth),
        })
    }

    pub fn keys(&self) -> Arc<[Key]> {
        Arc::clone(&self.published().keys)
    }

    /// A URL from the discovery document.
    pub async fn endpoint(self: &Arc<Self>, key: &str) -> Result<Url, LoginError> {
        if self.published().discovery.is_null() {
            self.refresh_for_login().await?;
        }
        self.discovered(&self.published().discovery, key).map_err(unavailable)
    }

    pub async fn refresh_for_login(self: &Arc<Self>) -> Result<(), LoginError> {
        let _permit = self.outage.admit()?;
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
            let fetched = issuer.within_timeout(issuer.fetch()).await;
            let result = fetched.map(|published| *issuer.published() = published);
            issuer.outage.record(&result);
            *last = Some(Fetch { ended: Instant::now(), result: result.clone() });
            result
        });
        task.await.map_err(unavailable)?
    }

    pub async fn within_timeout<T>(
        &self,
        request: impl Future<Output = Result<T, String>>,
    ) -> Result<T, LoginError> {
        let limit = self.network.timeout;
        let late = |_| Err(format!("{} did not answer within {limit:?}", self.name));
        timeout(limit, request).await.unwrap_or_else(late).map_err(unavailable)
    }

    async fn fetch(&self) -> Result<Published, String> {
        let mut discovery = Value::Null;
        if let Some(url) = &self.discovery_url {
            discovery = http::get(&self.network, url).await?;
            // The keys must belong to the issuer that tokens name (RFC 8725, 3.8).
            let named = &discovery["issuer"];
            if named.as_str() != Some(self.name.as_str()) {
                return Err(format!("{url} names the issuer {named}, not {:?}", self.name));
            }
        }
        let url =
            self.jwks_uri.clone().map_or_else(|| self.discovered(&discovery, "jwks_uri"), Ok)?;
        let keys = keys::parse(&http::get(&self.network, &url).await?, self.rsa_algorithm)?;
        Ok(Published { discovery, keys: keys.into() })
    }

    fn discovered(&self, discovery: &Value, key: &str) -> Result<Url, String> {
        let url =
            discovery[key].as_str().ok_or_else(|| format!("the issuer publishes no {key}"))?;
        let is_local = self.discovery_url.as_ref().is_some_and(|url| url.scheme() == "http");
        secure_url(key, url, is_local)
    }

    fn published(&self) -> MutexGuard<'_, Published> {
        self.published.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn unavailable(detail: impl ToString) -> LoginError {
    LoginError::unavailable(ProviderKind::OAuth, &detail.to_string())
}

fn secure_url(key: &str, text: &str, may_be_local: bool) -> Result<Url, String> {
    let url = parse_url(key, text)?;
    match url.scheme() {
        "https" => Ok(url),
        "http" if may_be_local && is_loopback(&url) => Ok(url),
        _ => Err(format!("{key} must use https://; http:// is only for an issuer on loopback")),
    }
}
