//! Requests to the login service. Redirects are not followed.
//!
//! *Invariant:* no error quotes a query or a response, because either may hold a password.

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Request, StatusCode};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use url::form_urlencoded::Serializer;
use url::{Origin, Position, Url};
use zeroize::Zeroizing;

use super::unavailable;
use crate::http::{HttpConnection, HttpError};
use crate::network::{Network, is_loopback, parse_url};
use crate::outage::Outage;
use crate::settings::{self, ServiceSettings};
use crate::{LoginError, ProviderKind};

/// Concurrent requests, and idle connections.
const CONNECTIONS_MAX: usize = 128;
/// A connection that has been idle for longer is not reused. Many servers close theirs after 5 s.
const IDLE_TIME_MAX: Duration = Duration::from_secs(4);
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
    Allow { tags: String },
    Deny,
}

pub(super) struct Client {
    /// In the order of [`Endpoint`].
    urls: Vec<Url>,
    uses_post: bool,
    network: Network,
    outage: Outage,
    turns: Semaphore,
    idle: Mutex<Vec<IdleConnection>>,
}

struct IdleConnection {
    origin: Origin,
    since: Instant,
    connection: HttpConnection,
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
}

impl Client {
    pub fn open(settings: &ServiceSettings, files: &Path) -> Result<Client, String> {
        let mut urls = Vec::new();
        for (key, text) in [
            ("user-path", Some(&settings.user_path)),
            ("vhost-path", Some(&settings.vhost_path)),
            ("resource-path", Some(&settings.resource_path)),
            ("topic-path", settings.topic_path.as_ref()),
        ] {
            if let Some(text) = text {
                urls.push(checked_url(key, text, settings.plaintext)?);
            }
        }
        let method = settings.http_method.as_deref().unwrap_or("post").to_ascii_lowercase();
        if method != "post" && method != "get" {
            return Err(format!("http-method is {method:?}; it must be get or post"));
        }
        let limit = settings.timeout.as_deref().unwrap_or("10s");
        let limit = settings::duration("timeout", limit, 1..=60)?;
        let uses_tls = urls.iter().any(|url| url.scheme() == "https");
        Ok(Client {
            urls,
            uses_post: method == "post",
            network: Network::open(settings.tls_ca.as_deref(), files, uses_tls, limit)?,
            outage: Outage::new(ProviderKind::Service, limit),
            turns: Semaphore::new(CONNECTIONS_MAX),
            idle: Mutex::default(),
        })
    }

    /// The longest time that [`Client::ask`] takes.
    pub fn timeout(&self) -> Duration {
        self.network.timeout
    }

    /// Without a `topic-path`, no topic is allowed.
    pub async fn ask(&self, question: &Question) -> Result<Verdict, LoginError> {
        let Some(url) = self.urls.get(question.endpoint as usize) else { return Ok(Verdict::Deny) };
        let _place = self.outage.admit_login()?;
        let began = Instant::now();
        let verdict = match timeout(self.timeout(), self.exchange(url, question)).await {
            Ok(Ok((status, body))) => parse_verdict(question.endpoint, status, &body),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no answer within {:?}", self.timeout())),
        };
        let shown = &url[..Position::AfterPath];
        let verdict = verdict.map_err(|cause| unavailable(format!("{shown}: {cause}")));
        self.outage.record(began, &verdict);
        verdict
    }

    async fn exchange(
        &self,
        url: &Url,
        question: &Question,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        let _turn = self.turns.acquire().await?;
        // The service may just have closed an idle connection, so a failure there is retried.
        if let Some(reused) = self.take_idle(url)
            && let Ok(response) = self.send(reused, url, question).await
        {
            return Ok(response);
        }
        self.send(HttpConnection::open(&self.network, url).await?, url, question).await
    }

    async fn send(
        &self,
        mut connection: HttpConnection,
        url: &Url,
        question: &Question,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        let response = connection.send(self.request(url, question)?, RESPONSE_BYTES_MAX).await?;
        let mut idle = self.idle();
        if idle.len() < CONNECTIONS_MAX {
            idle.push(IdleConnection { origin: url.origin(), since: Instant::now(), connection });
        }
        Ok(response)
    }

    fn request(&self, url: &Url, question: &Question) -> Result<Request<Full<Bytes>>, HttpError> {
        let target = &url[Position::BeforePath..Position::AfterQuery];
        let query = question.query.as_str();
        let (request, body) = if self.uses_post {
            (Request::post(target).header(CONTENT_TYPE, "application/x-www-form-urlencoded"), query)
        } else {
            let separator = if url.query().is_some() { '&' } else { '?' };
            (Request::get(format!("{target}{separator}{query}")), "")
        };
        let request = request.header(HOST, url.authority()).header(USER_AGENT, "bellwether");
        Ok(request.body(Full::from(body.to_owned()))?)
    }

    fn take_idle(&self, url: &Url) -> Option<HttpConnection> {
        let origin = url.origin();
        let mut idle = self.idle();
        idle.retain(|one| one.since.elapsed() < IDLE_TIME_MAX);
        let newest = idle.iter().rposition(|one| one.origin == origin)?;
        Some(idle.remove(newest).connection)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<IdleConnection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn checked_url(key: &str, text: &str, allows_plaintext: bool) -> Result<Url, String> {
    let url = parse_url(key, text)?;
    match url.scheme() {
        "https" => Ok(url),
        "http" if allows_plaintext || is_loopback(&url) => Ok(url),
        "http" => Err(format!("{key} is not encrypted; use https://, or set plaintext = true")),
        _ => Err(format!("{key} must start with https:// or http://")),
    }
}

fn parse_verdict(endpoint: Endpoint, status: StatusCode, body: &[u8]) -> Result<Verdict, String> {
    if status != StatusCode::OK && status != StatusCode::CREATED {
        return Err(format!("the answer has status {status}"));
    }
    let text = String::from_utf8_lossy(body).to_lowercase();
    match Vec::from_iter(text.split_whitespace()).as_slice() {
        ["deny", ..] => Ok(Verdict::Deny),
        ["allow", tags @ ..] if tags.is_empty() || endpoint == Endpoint::User => {
            Ok(Verdict::Allow { tags: tags.join(" ") })
        }
        _ => Err("the answer is neither allow nor deny".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_allow_and_deny_with_a_good_status_are_verdicts() {
        let parse = |body: &str| parse_verdict(Endpoint::User, StatusCode::OK, body.as_bytes());
        assert_eq!(parse(" Allow  a B\r\n"), Ok(Verdict::Allow { tags: "a b".to_owned() }));
        assert_eq!(parse("deny unknown device"), Ok(Verdict::Deny));
        for body in ["", "allowance", "<html>allow"] {
            assert!(parse(body).is_err(), "{body}");
        }
        assert!(parse_verdict(Endpoint::Topic, StatusCode::OK, b"allow nothing").is_err());
        assert!(parse_verdict(Endpoint::User, StatusCode::FOUND, b"allow").is_err());
    }
}
