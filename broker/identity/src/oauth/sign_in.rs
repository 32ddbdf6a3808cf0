//! The web UI as a client of the issuer: the endpoints, and requests for tokens (RFC 6749, 4.1.3).

use std::path::Path;
use std::sync::Arc;

use serde_json::Value;
use tokio::sync::Semaphore;
use url::form_urlencoded::Serializer;

use super::http;
use super::issuer::{Issuer, unavailable};
use crate::LoginError;
use crate::provider::excerpt;
use crate::settings::{self, OAuthSettings, Secret};

/// Concurrent requests to the token endpoint, which callers can cause before they log in.
const REQUESTS_MAX: usize = 16;

/// The public parameters of the authorization code flow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignIn {
    pub issuer: String,
    pub authorization_endpoint: String,
    pub token_endpoint: String,
    pub client_id: String,
    /// Separated by spaces.
    pub scopes: String,
}

/// The issuer's answer. It has no `Debug`, so that the tokens cannot reach a log.
#[derive(Clone)]
pub struct Tokens {
    pub access_token: String,
    pub refresh_token: Option<String>,
}

pub(super) struct UiClient {
    id: String,
    secret: Option<Secret>,
    scopes: String,
    requests: Semaphore,
}

impl UiClient {
    pub fn open(settings: &OAuthSettings, directory: &Path) -> Result<Option<UiClient>, String> {
        let given = (&settings.ui_client_secret, &settings.ui_client_secret_file);
        let secret = settings::secret("ui-client-secret", given, directory)?;
        let scopes = settings.ui_scopes.as_ref().map(|scopes| scopes.0.join(" "));
        let Some(id) = settings.ui_client_id.clone() else {
            return match secret.is_some() || scopes.is_some() {
                true => Err("ui-client-secret and ui-scopes need ui-client-id".into()),
                false => Ok(None),
            };
        };
        let scopes = scopes.unwrap_or_else(|| "openid profile".into());
        Ok(Some(UiClient { id, secret, scopes, requests: Semaphore::new(REQUESTS_MAX) }))
    }

    pub async fn sign_in(&self, issuer: &Arc<Issuer>) -> Result<SignIn, LoginError> {
        Ok(SignIn {
            issuer: issuer.name.clone(),
            authorization_endpoint: issuer.endpoint("authorization_endpoint").await?.into(),
            token_endpoint: issuer.endpoint("token_endpoint").await?.into(),
            client_id: self.id.clone(),
            scopes: self.scopes.clone(),
        })
    }

    pub async fn redeem(
        &self,
        issuer: &Arc<Issuer>,
        grant: &[(&str, &str)],
    ) -> Result<Tokens, LoginError> {
        let _permit = self.requests.try_acquire().map_err(|_| unavailable("too many sign-ins"))?;
        let url = issuer.endpoint("token_endpoint").await?;
        let request = http::send(&issuer.network, &url, Some(self.form(grant)));
        let (status, body) = issuer.within_timeout(request).await?;
        let answer: Value = serde_json::from_slice(&body)
            .map_err(|_| unavailable(format!("{url} answered with status {status} and no JSON")))?;
        let text = |key: &str| answer[key].as_str().map(str::to_owned);
        match (status.as_u16(), text("access_token"), text("error")) {
            (200, Some(access_token), _) => {
                Ok(Tokens { access_token, refresh_token: text("refresh_token") })
            }
            // `error_description` may quote the code or the refresh token.
            (400 | 401 | 403, _, Some(error)) => Err(LoginError::Refused(format!(
                "the issuer refused the sign-in: {}",
                excerpt(&error, 40)
            ))),
            _ => Err(unavailable(format!("{url} answered with status {status} and no token"))),
        }
    }

    fn form(&self, grant: &[(&str, &str)]) -> String {
        let mut form = Serializer::new(String::new());
        form.extend_pairs(grant).append_pair("client_id", &self.id);
        if let Some(secret) = &self.secret {
            form.append_pair("client_secret", &secret.0);
        }
        form.finish()
    }
}
