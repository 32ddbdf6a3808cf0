//! An HTTP/1.1 client for a provider's servers. Redirects are not followed, and the caller sets the
//! timeout.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use url::Url;

use crate::network::{Network, Socket};

/// A server that takes few connections reads no new one while idle ones stay open.
const IDLE_CONNECTIONS_MAX: usize = 8;

/// Many servers close an idle connection after 5 s.
const IDLE_TIME_MAX: Duration = Duration::from_secs(4);

pub(crate) type HttpError = Box<dyn std::error::Error + Send + Sync>;

pub(crate) struct HttpClient(Client<Connector, Full<Bytes>>);

impl HttpClient {
    pub fn new(network: Network) -> HttpClient {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new());
        builder.pool_idle_timeout(IDLE_TIME_MAX).pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);
        HttpClient(builder.build(Connector(Arc::new(network))))
    }

    /// The request must be safe to repeat.
    pub async fn send(
        &self,
        request: Request<Full<Bytes>>,
        response_bytes_max: usize,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        let response = match self.0.request(request.clone()).await {
            // The server may just have closed an idle connection.
            Err(error) if !error.is_connect() => self.0.request(request).await,
            response => response,
        };
        let (head, body) = response.map_err(with_cause)?.into_parts();
        Ok((head.status, Limited::new(body, response_bytes_max).collect().await?.to_bytes()))
    }
}

/// The client's own error names only the step that has failed.
fn with_cause(error: hyper_util::client::legacy::Error) -> HttpError {
    std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string).into()
}

#[derive(Clone)]
struct Connector(Arc<Network>);

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Socket>>;
    type Error = HttpError;
    type Future = BoxFuture<'static, Result<Self::Response, HttpError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), HttpError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let network = Arc::clone(&self.0);
        Box::pin(async move {
            let url = Url::parse(&uri.to_string())?;
            Ok(TokioIo::new(tokio::time::timeout(network.timeout, open(&network, &url)).await??))
        })
    }
}

impl Connection for Box<dyn Socket> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// One connection that is not reused.
pub(crate) async fn send_once(
    network: &Network,
    url: &Url,
    request: Request<Full<Bytes>>,
    response_bytes_max: usize,
) -> Result<(StatusCode, Bytes), HttpError> {
    let socket = TokioIo::new(open(network, url).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(socket).await?;
    // An error of this task also fails the request.
    let _task = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok((head.status, Limited::new(body, response_bytes_max).collect().await?.to_bytes()))
}

async fn open(network: &Network, url: &Url) -> Result<Box<dyn Socket>, HttpError> {
    let uses_tls = url.scheme() != "http";
    let socket = network.connect(url, if uses_tls { 443 } else { 80 }).await?;
    Ok(if uses_tls { network.secure(url, socket).await? } else { Box::new(socket) })
}
