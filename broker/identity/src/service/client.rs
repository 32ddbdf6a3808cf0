//! Requests to the login service. Redirects are not followed.
//!
//! *Invariant:* no error quotes a query or a response, because either may hold a password. A
//! denial's reason is passed on without the password.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, USER_AGENT};
use hyper::{Request, StatusCode};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;
use url::form_urlencoded::{self, Serializer};
use url::{Position, Url};
use zeroize::Zeroizing;

use super::unavailable;
use crate::http::{HttpClient, HttpError};
use crate::network::{Network, is_loopback, parse_url};
use crate::outage::Outage;
use crate::provider::excerpt;
use crate::settings::{self, ServiceSettings};
use crate::{LoginError, ProviderKind};

/// Concurrent requests. Some servers take only 100 connections by default.
const CONNECTIONS_MAX: usize = 64;

/// One request in this many closes its connection. A server at its limit of connections then gets
/// to those that wait, also while the others stay busy.
const CLOSING_INTERVAL: u64 = 16;

const FREE_CONNECTION_CHECK_INTERVAL: Duration = Duration::from_millis(20);

const REASON_CHARACTERS_MAX: usize = 200;

/// The shortest time between two log lines about denials, which anyone can cause.
const DENIAL_LOG_INTERVAL: Duration = Duration::from_millis(100);

/// The statuses of a service that is overloaded or being replaced.
const TEMPORARY_STATUSES: [StatusCode; 4] = [
    StatusCode::REQUEST_TIMEOUT,
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::SERVICE_UNAVAILABLE,
    StatusCode::GATEWAY_TIMEOUT,
];

const RESPONSE_BYTES_MAX: usize = 16 * 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    User,
    Vhost,
    Resource,
    Topic,
}

pub(super) struct Question {
    endpoint: Endpoint,
    /// The parameters, form-encoded. Each endpoint has different ones.
    pub query: Zeroizing<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Allow {
        tags: String,
    },
    /// The text `deny`, and what follows it.
    Deny {
        reason: String,
    },
    /// Status 401 or 403. A proxy in front of the service may have sent it.
    Forbidden(StatusCode),
    /// Another status that blames the request, such as an ingress's 404 during a redeployment.
    Rejected(StatusCode),
}

pub(super) struct Client {
    /// In the order of [`Endpoint`].
    targets: Vec<Target>,
    uses_post: bool,
    http: HttpClient,
    outage: Outage,
    turns: Semaphore,
    requests: AtomicU64,
    denial_logged_at: Mutex<Option<Instant>>,
}

struct Target {
    /// Without its login.
    url: Url,
    /// That login, for basic authentication.
    authorization: Option<Zeroizing<String>>,
}

impl Target {
    /// The URL for logs and errors.
    fn shown(&self) -> &str {
        &self.url[..Position::AfterPath]
    }
}

impl Verdict {
    /// What the service has said beyond its refusal, as the end of a sentence.
    pub fn explanation(&self) -> String {
        match self {
            Verdict::Deny { reason } if !reason.is_empty() => format!(": {reason:?}"),
            Verdict::Allow { .. } | Verdict::Deny { .. } => String::new(),
            Verdict::Forbidden(status) | Verdict::Rejected(status) => {
                format!(", with status {status}")
            }
        }
    }
}

impl Question {
    pub fn new(endpoint: Endpoint) -> Question {
        Question { endpoint, query: Zeroizing::default() }
    }

    /// Adds a parameter, unless its value is `None`.
    pub fn with<'a>(mut self, name: &str, value: impl Into<Option<&'a str>>) -> Question {
        if let Some(value) = value.into() {
            Serializer::new(&mut *self.query).append_pair(name, value);
        }
        self
    }

    fn parameter(&self, name: &str) -> Option<String> {
        let mut pairs = form_urlencoded::parse(self.query.as_bytes());
        pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    }
}

impl Client {
    pub fn open(settings: &ServiceSettings, files: &Path) -> Result<Client, String> {
        let mut targets = Vec::new();
        for (key, text) in [
            ("user-path", Some(&settings.user_path)),
            ("vhost-path", Some(&settings.vhost_path)),
            ("resource-path", Some(&settings.resource_path)),
            ("topic-path", settings.topic_path.as_ref()),
        ] {
            if let Some(text) = text {
                targets.push(target(key, text, settings.plaintext)?);
            }
        }
        let method = settings.http_method.as_deref().unwrap_or("post").to_ascii_lowercase();
        if method != "post" && method != "get" {
            return Err(format!("http-method is {method:?}; it must be get or post"));
        }
        let limit = settings.timeout.as_deref().unwrap_or("10s");
        let limit = settings::duration("timeout", limit, 1..=60)?;
        let uses_tls = targets.iter().any(|target| target.url.scheme() == "https");
        let network = Network::open(settings.tls_ca.as_deref(), files, uses_tls, limit)?;
        Ok(Client {
            targets,
            uses_post: method == "post",
            http: HttpClient::new(network),
            outage: Outage::new(ProviderKind::Service, limit),
            turns: Semaphore::new(CONNECTIONS_MAX),
            requests: AtomicU64::new(1),
            denial_logged_at: Mutex::default(),
        })
    }

    /// The longest time that one request takes.
    pub fn timeout(&self) -> Duration {
        self.outage.timeout
    }

    /// Whether the circuit breaker is open.
    pub fn is_down(&self) -> bool {
        self.outage.is_open()
    }

    /// Waits until no login or other request waits for a connection, or for one `timeout`.
    pub async fn await_free_connection(&self) {
        let deadline = Instant::now() + self.timeout();
        while self.turns.available_permits() == 0 && Instant::now() < deadline {
            sleep(FREE_CONNECTION_CHECK_INTERVAL).await;
        }
    }

    /// Sends one request, and logs a denial.
    pub async fn ask(&self, question: &Question) -> Result<Verdict, LoginError> {
        let _place = self.outage.admit_login()?;
        let began = Instant::now();
        let verdict = self.fetch_verdict(question).await.map_err(unavailable);
        self.outage.record(began, &verdict);
        verdict.inspect(|verdict| self.log_denial(question, verdict))
    }

    /// Without a `topic-path`, no topic is allowed.
    async fn fetch_verdict(&self, question: &Question) -> Result<Verdict, String> {
        let Some(target) = self.targets.get(question.endpoint as usize) else {
            return Ok(Verdict::Deny { reason: String::new() });
        };
        let verdict = match timeout(self.timeout(), self.exchange(target, question)).await {
            Ok(Ok((status, body))) => parse_verdict(question, status, &body),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no answer within {:?}", self.timeout())),
        };
        verdict.map_err(|cause| format!("{}: {cause}", target.shown()))
    }

    async fn exchange(
        &self,
        target: &Target,
        question: &Question,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        let _turn = self.turns.acquire().await?;
        self.http.send(self.request(target, question)?, RESPONSE_BYTES_MAX).await
    }

    fn request(
        &self,
        Target { url, authorization }: &Target,
        question: &Question,
    ) -> Result<Request<Full<Bytes>>, HttpError> {
        let uri = &url[..Position::AfterQuery];
        let query = question.query.as_str();
        let (mut request, body) = if self.uses_post {
            (Request::post(uri).header(CONTENT_TYPE, "application/x-www-form-urlencoded"), query)
        } else {
            let separator = if url.query().is_some() { '&' } else { '?' };
            (Request::get(format!("{uri}{separator}{query}")), "")
        };
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization.as_str());
        }
        if self.requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(CLOSING_INTERVAL) {
            request = request.header(CONNECTION, "close");
        }
        Ok(request.header(USER_AGENT, "bellwether").body(Full::from(body.to_owned()))?)
    }

    /// The name of a refused login is not logged, because people type their password there.
    fn log_denial(&self, question: &Question, verdict: &Verdict) {
        let explanation = verdict.explanation();
        let mut logged_at = self.denial_logged_at.lock();
        if explanation.is_empty() || logged_at.is_some_and(|at| at.elapsed() < DENIAL_LOG_INTERVAL)
        {
            return;
        }
        *logged_at = Some(Instant::now());
        let user = question.parameter("username").filter(|_| question.endpoint != Endpoint::User);
        let url = self.targets.get(question.endpoint as usize).map(Target::shown);
        info!(url, ?user, "the login service has refused a request{explanation}");
    }
}

fn target(key: &str, text: &str, allows_plaintext: bool) -> Result<Target, String> {
    let mut url = Url::parse(text).map_err(|error| format!("{key} is not a URL: {error}"))?;
    let authorization = take_login(&mut url);
    let url = parse_url(key, if authorization.is_some() { url.as_str() } else { text })?;
    match url.scheme() {
        "https" => Ok(Target { url, authorization }),
        "http" if allows_plaintext || is_loopback(&url) => Ok(Target { url, authorization }),
        "http" => Err(format!("{key} is not encrypted; use https://, or set plaintext = true")),
        _ => Err(format!("{key} must start with https:// or http://")),
    }
}

/// Removes the user and the password from `url`, and returns their `Authorization` header.
fn take_login(url: &mut Url) -> Option<Zeroizing<String>> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    let login =
        Zeroizing::new(format!("{}:{}", url.username(), url.password().unwrap_or_default()));
    let decoded = Zeroizing::new(Vec::from_iter(percent_decode_str(&login)));
    url.set_username("").and(url.set_password(None)).ok()?;
    Some(Zeroizing::new(format!("Basic {}", BASE64_STANDARD.encode(&*decoded))))
}

fn parse_verdict(question: &Question, status: StatusCode, body: &[u8]) -> Result<Verdict, String> {
    let is_temporary = TEMPORARY_STATUSES.contains(&status);
    match status {
        StatusCode::OK | StatusCode::CREATED => {}
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Ok(Verdict::Forbidden(status)),
        _ if status.is_client_error() && !is_temporary => return Ok(Verdict::Rejected(status)),
        _ => return Err(format!("the answer has status {status}")),
    }
    let text = String::from_utf8_lossy(body);
    let (word, rest) = text.trim().split_once(char::is_whitespace).unwrap_or((text.trim(), ""));
    match word.to_lowercase().as_str() {
        "deny" => Ok(Verdict::Deny { reason: reason(question, rest.trim()) }),
        "allow" if rest.is_empty() || question.endpoint == Endpoint::User => {
            let tags = Vec::from_iter(rest.split_whitespace()).join(" ");
            Ok(Verdict::Allow { tags: tags.to_lowercase() })
        }
        _ => Err("the answer is neither allow nor deny".to_owned()),
    }
}

/// A denial's reason on one line, without the password that it may quote.
fn reason(question: &Question, text: &str) -> String {
    let password = question.parameter("password").filter(|it| !it.is_empty()).map(Zeroizing::new);
    let hidden = password.map(|password| text.replace(password.as_str(), "***"));
    excerpt(hidden.as_deref().unwrap_or(text), REASON_CHARACTERS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(endpoint: Endpoint, status: u16, body: &str) -> Result<Verdict, String> {
        let question = Question::new(endpoint).with("password", "se&same");
        parse_verdict(&question, StatusCode::from_u16(status).unwrap(), body.as_bytes())
    }

    #[test]
    fn only_allow_and_deny_are_verdicts_under_a_good_status() {
        let of_user = |body| parse(Endpoint::User, 200, body);
        assert_eq!(of_user(" Allow  a B\r\n"), Ok(Verdict::Allow { tags: "a b".to_owned() }));
        let reason = "Token *** has expired".to_owned();
        assert_eq!(of_user("deny Token se&same\nhas expired"), Ok(Verdict::Deny { reason }));
        for body in ["", "allowance", "<html>allow"] {
            assert!(of_user(body).is_err(), "{body}");
        }
        assert!(parse(Endpoint::Topic, 200, "allow nothing").is_err());
    }

    #[test]
    fn status_refuses_unless_it_is_temporary() {
        let of = |status| parse(Endpoint::User, status, "allow");
        assert_eq!(of(403), Ok(Verdict::Forbidden(StatusCode::FORBIDDEN)));
        assert_eq!(of(404), Ok(Verdict::Rejected(StatusCode::NOT_FOUND)));
        assert!([302, 408, 429, 503].into_iter().all(|status| of(status).is_err()));
    }

    #[test]
    fn login_in_a_url_becomes_basic_authentication() {
        let target = target("user-path", "https://ann:p%40ss@example.com/user", false).unwrap();
        assert_eq!(target.url.as_str(), "https://example.com/user");
        assert_eq!(target.authorization.unwrap().as_str(), "Basic YW5uOnBAc3M=");
    }
}
