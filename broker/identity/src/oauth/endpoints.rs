//! The endpoints of the web UI's sign-in. They are fetched apart from the keys, so that a fault in
//! the sign-in affects no other login.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::warn;
use url::Url;

use super::discovery::Discovery;
use super::http::within_timeout;
use super::issuer::FETCH_INTERVAL_MIN;
use crate::LoginError;
use crate::network::Network;
use crate::settings::OAuthSettings;

const REFRESH_INTERVAL: Duration = Duration::from_mins(5);

#[derive(Clone)]
pub(super) struct Endpoints {
    /// The `iss` of authorization responses (RFC 9207), which may differ from that of tokens.
    pub issuer: String,
    pub authorization: Url,
    pub token: Url,
}

pub(super) struct EndpointCache {
    url: Url,
    /// `None` if the operator has chosen the document, with `discovery-url`.
    expected_issuer: Option<String>,
    /// Locked during a fetch.
    cached: Mutex<Option<Cached>>,
}

struct Cached {
    result: Result<Endpoints, LoginError>,
    until: Instant,
}

impl EndpointCache {
    pub fn new(settings: &OAuthSettings, url: Url) -> EndpointCache {
        let expected_issuer = settings.discovery_url.is_none().then(|| settings.issuer.clone());
        EndpointCache { url, expected_issuer, cached: Mutex::default() }
    }

    /// Known endpoints outlast a failed fetch.
    pub async fn get(&self, network: &Network) -> Result<Endpoints, LoginError> {
        let mut cached = self.cached.lock().await;
        if let Some(current) = cached.as_ref().filter(|cached| Instant::now() < cached.until) {
            return current.result.clone();
        }
        let fetched = within_timeout(network, &self.url, self.fetch(network)).await;
        if let Err(LoginError::Unavailable { detail, .. }) = &fetched {
            warn!(cause = %detail, "cannot fetch the endpoints for the web UI's sign-in");
        }
        let known = cached.take().and_then(|cached| cached.result.ok());
        let result = fetched.or_else(|error| known.ok_or(error));
        let lifetime = if result.is_ok() { REFRESH_INTERVAL } else { FETCH_INTERVAL_MIN };
        *cached = Some(Cached { result: result.clone(), until: Instant::now() + lifetime });
        result
    }

    async fn fetch(&self, network: &Network) -> Result<Endpoints, String> {
        let discovery = Discovery::fetch(network, &self.url).await?;
        if let Some(name) = &self.expected_issuer {
            discovery.check_issuer(name)?;
        }
        Ok(Endpoints {
            issuer: discovery.issuer()?.to_owned(),
            authorization: discovery.endpoint("authorization_endpoint")?,
            token: discovery.endpoint("token_endpoint")?,
        })
    }
}
