//! An HTTP/1.1 connection to a provider. The caller sets the timeout.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio_util::task::AbortOnDropHandle;
use url::Url;

use crate::network::{Network, Socket};

pub(crate) type HttpError = Box<dyn std::error::Error + Send + Sync>;

pub(crate) struct HttpConnection {
    sender: SendRequest<Full<Bytes>>,
    /// An error of this task also fails the request.
    _task: AbortOnDropHandle<hyper::Result<()>>,
}

impl HttpConnection {
    pub async fn open(network: &Network, url: &Url) -> Result<HttpConnection, HttpError> {
        let uses_tls = url.scheme() != "http";
        let socket = network.connect(url, if uses_tls { 443 } else { 80 }).await?;
        let socket: Box<dyn Socket> =
            if uses_tls { network.secure(url, socket).await? } else { Box::new(socket) };
        let (sender, connection) = handshake(TokioIo::new(socket)).await?;
        Ok(HttpConnection { sender, _task: AbortOnDropHandle::new(tokio::spawn(connection)) })
    }

    pub async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
        response_bytes_max: usize,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        self.sender.ready().await?;
        let (head, body) = self.sender.send_request(request).await?.into_parts();
        Ok((head.status, Limited::new(body, response_bytes_max).collect().await?.to_bytes()))
    }
}
