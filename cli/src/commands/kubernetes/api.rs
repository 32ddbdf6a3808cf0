//! A client of the Kubernetes API for use in a pod. Every request is idempotent, so it is repeated
//! while the server is unavailable.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use bellwether_tls::Revocations;
use bellwether_tls::rustls::pki_types::ServerName;
use bellwether_tls::tokio_rustls::TlsConnector;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use super::objects::{List, Metadata};
use crate::outcome::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(3);
const ATTEMPTS_MAX: u32 = 10;
const RESPONSE_BYTES_MAX: usize = 16 << 20;

pub struct Api {
    host: String,
    /// `HOST:PORT`, with an IPv6 address in brackets.
    address: String,
    account: PathBuf,
    tls: TlsConnector,
}

impl Api {
    /// `account` is the directory with the service account's `token` and `ca.crt`.
    pub fn of_pod(account: PathBuf) -> Result<Api, Failure> {
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let address =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let config = bellwether_tls::roots(&account.join("ca.crt"))
            .and_then(|roots| bellwether_tls::client_config(roots, &Revocations::default(), None))
            .map_err(Failure::usage)?;
        Ok(Api { host, address, account, tls: config.into() })
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.find(path).await?.ok_or_else(|| missing(path))
    }

    /// `None` if the object does not exist.
    pub async fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Failure> {
        let Some(body) = self.call(Method::GET, path, String::new()).await? else {
            return Ok(None);
        };
        serde_json::from_slice(&body).map(Some).map_err(|error| {
            Failure::NotDone(format!("Kubernetes sent an unexpected answer for {path}: {error}"))
        })
    }

    /// The objects in the collection at `path` whose labels match `selector`.
    pub async fn list(&self, path: &str, selector: &str) -> Result<Vec<Metadata>, Failure> {
        let selector = utf8_percent_encode(selector, NON_ALPHANUMERIC);
        let list: List = self.get(&format!("{path}?labelSelector={selector}")).await?;
        Ok(list.items.into_iter().map(|item| item.metadata).collect())
    }

    pub async fn patch(&self, path: &str, changes: Value) -> Result<(), Failure> {
        let answer = self.call(Method::PATCH, path, changes.to_string()).await?;
        answer.map(drop).ok_or_else(|| missing(path))
    }

    /// Begins to delete an object after its pods. The `uid` protects a newer one of the same name.
    pub async fn delete(&self, path: &str, uid: &str) -> Result<(), Failure> {
        let options = json!({ "preconditions": { "uid": uid }, "propagationPolicy": "Foreground" });
        self.call(Method::DELETE, path, options.to_string()).await.map(drop)
    }

    /// Returns the response's body, or `None` if the object does not exist.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<Option<Bytes>, Failure> {
        let mut attempt = 1;
        loop {
            let sending = Box::pin(self.send(&method, path, body.clone()));
            let why = match tokio::time::timeout(REQUEST_TIMEOUT, sending).await {
                Ok(Ok((status, body))) if status.is_success() => return Ok(Some(body)),
                Ok(Ok((StatusCode::NOT_FOUND, _))) => return Ok(None),
                Ok(Ok((status, _))) if is_transient(status) => status.to_string(),
                Ok(Ok((status, body))) => {
                    let body = String::from_utf8_lossy(&body);
                    let text = format!("Kubernetes refused {method} {path} with {status}: {body}");
                    return Err(Failure::NotDone(text));
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no answer within {REQUEST_TIMEOUT:?}"),
            };
            if attempt == ATTEMPTS_MAX {
                let text = format!("{method} {path} failed at {}: {why}", self.address);
                let is_read = method == Method::GET;
                return Err(if is_read { Failure::NotDone(text) } else { Failure::Unknown(text) });
            }
            attempt += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn send(
        &self,
        method: &Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), Box<dyn Error + Send + Sync>> {
        // The kubelet replaces the token while a long job runs.
        let token = std::fs::read_to_string(self.account.join("token"))?;
        let socket = TcpStream::connect(&self.address).await?;
        let socket = self.tls.connect(ServerName::try_from(self.host.clone())?, socket).await?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(socket)).await?;
        // An error of the connection also fails the request.
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let content_type = if *method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, &self.address)
            .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
            .header(CONTENT_TYPE, content_type)
            .header(USER_AGENT, "bellwether")
            .body(Full::new(Bytes::from(body)))?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        Ok((head.status, Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes()))
    }
}

fn variable(name: &str) -> Result<String, Failure> {
    std::env::var(name).map_err(|_| {
        Failure::Usage(format!("{name} is not set: this command runs in the Helm chart's pods"))
    })
}

fn missing(path: &str) -> Failure {
    Failure::NotDone(format!("Kubernetes has no {path}"))
}

fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}
