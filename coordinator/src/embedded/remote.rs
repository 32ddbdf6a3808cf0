//! TCP client of an embedded coordinator in another process.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bellwether_net::Resolver;
use futures::{SinkExt, StreamExt};
use parking_lot::Mutex;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};
use tokio_util::sync::CancellationToken;

use super::frames::{self, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX, Request, Response, WireWrite};
use crate::coordinator::{Document, Path, ReadError, SessionInfo, Version, Write, WriteError};
use crate::session::{Attached, CHANGES_MAX, DialError, Dialer, Link};

/// Capacity of the writer's request queue: more than a session has outstanding, pings included.
const REQUESTS_MAX: usize = 1024;

/// Minimum timeout of a connection attempt, however short the session timeout.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct RemoteDialer {
    address: String,
    resolver: Resolver,
    requested_timeout: Duration,
    /// The session id and secret.
    session: Mutex<Option<(i64, u128)>>,
}

impl RemoteDialer {
    pub(crate) fn new(address: String, requested_timeout: Duration) -> Self {
        Self {
            address,
            resolver: Resolver::default(),
            requested_timeout,
            session: Mutex::new(None),
        }
    }

    async fn attach(&self, timeout: Duration) -> Result<Attached, DialError> {
        let unreachable =
            |error: io::Error| DialError::Unreachable(format!("{}: {error}", self.address));
        let stream = self.resolver.connect(&self.address, timeout).await.map_err(unreachable)?;
        let (reader, writer) = stream.into_split();
        let mut answers = FramedRead::new(reader, frames::codec(RESPONSE_BYTES_MAX));
        let mut requests = FramedWrite::new(writer, frames::codec(REQUEST_BYTES_MAX));
        let session = *self.session.lock();
        let timeout_ms = self.requested_timeout.as_millis().try_into().unwrap_or(u64::MAX);
        send(&mut requests, &Request::Hello { session, timeout_ms }).await.map_err(unreachable)?;
        let Some(first) = answers.next().await else {
            return Err(DialError::Unreachable(format!(
                "{}: it closed the connection",
                self.address
            )));
        };
        match parse(&first.map_err(unreachable)?).map_err(unreachable)? {
            Response::Welcome { session: id, secret, timeout_ms } => {
                *self.session.lock() = Some((id, secret));
                let timeout = Duration::from_millis(timeout_ms);
                let info = SessionInfo {
                    id,
                    timeout,
                    timeout_requested: self.requested_timeout,
                    chroot_bytes: 0,
                };
                let (link, changes) = RemoteLink::start(requests, answers, timeout);
                Ok(Attached { link, info, changes })
            }
            Response::Over => Err(DialError::Expired),
            other => {
                Err(DialError::Invalid(format!("{} answers hello with {other:?}", self.address)))
            }
        }
    }
}

#[async_trait]
impl Dialer for RemoteDialer {
    async fn dial(&self) -> Result<Attached, DialError> {
        let timeout = (self.requested_timeout / 4).max(CONNECT_TIMEOUT_MIN);
        match tokio::time::timeout(timeout, self.attach(timeout)).await {
            Ok(attached) => attached,
            Err(_) => Err(DialError::Unreachable(format!("{} does not answer", self.address))),
        }
    }

    fn servers(&self) -> String {
        self.address.clone()
    }
}

type Requests = FramedWrite<OwnedWriteHalf, LengthDelimitedCodec>;
type Responses = FramedRead<OwnedReadHalf, LengthDelimitedCodec>;
type PendingRequest = (Request, Option<oneshot::Sender<Response>>);

#[derive(Debug)]
struct RemoteLink {
    requests: mpsc::Sender<PendingRequest>,
    state: Arc<ConnectionState>,
}

/// State shared by the writer, the reader and the link.
#[derive(Debug)]
struct ConnectionState {
    /// The callers awaiting responses, in order, with `None` for pings. Bounded by the session's
    /// limit on outstanding requests.
    waiting: Mutex<VecDeque<Option<oneshot::Sender<Response>>>>,
    closed: CancellationToken,
    reason: Mutex<Option<String>>,
}

impl RemoteLink {
    fn start(
        requests: Requests,
        answers: Responses,
        timeout: Duration,
    ) -> (Arc<RemoteLink>, mpsc::Receiver<Path>) {
        let state = Arc::new(ConnectionState {
            waiting: Mutex::default(),
            closed: CancellationToken::new(),
            reason: Mutex::default(),
        });
        let (sender, asked) = mpsc::channel(REQUESTS_MAX);
        let (changed, changes) = mpsc::channel(CHANGES_MAX);
        tokio::spawn(run(
            Arc::clone(&state),
            write_all(Arc::clone(&state), requests, asked, timeout / 6),
        ));
        tokio::spawn(run(
            Arc::clone(&state),
            read_all(Arc::clone(&state), answers, changed, timeout * 2 / 5),
        ));
        (Arc::new(RemoteLink { requests: sender, state }), changes)
    }

    async fn call(&self, request: Request) -> Result<Response, ReadError> {
        let lost = || ReadError::Unavailable("the connection was lost".to_owned());
        let (answer, answered) = oneshot::channel();
        self.requests.try_send((request, Some(answer))).map_err(|_| lost())?;
        answered.await.map_err(|_| lost())
    }

    async fn call_expecting_done(&self, request: Request) -> Result<(), ReadError> {
        match self.call(request).await? {
            Response::Done => Ok(()),
            Response::Over => Err(ReadError::SessionOver),
            other => Err(self.protocol_error(&other)),
        }
    }

    /// Closes the connection after a response that does not match its request.
    fn protocol_error(&self, answer: &Response) -> ReadError {
        self.state.close(&format!("unexpected response: {answer:?}"));
        ReadError::Unavailable("a response did not match its request".to_owned())
    }
}

impl Drop for RemoteLink {
    fn drop(&mut self) {
        self.state.close("closed by the client");
    }
}

impl ConnectionState {
    fn close(&self, reason: &str) {
        self.reason.lock().get_or_insert_with(|| reason.to_owned());
        self.closed.cancel();
        self.waiting.lock().clear();
    }
}

/// Runs the read or write half of a connection. When one half ends, both do.
async fn run(line: Arc<ConnectionState>, half: impl Future<Output = io::Result<()>>) {
    let end = tokio::select! {
        end = half => end,
        () = line.closed.cancelled() => Ok(()),
    };
    line.close(
        &end.err().map_or_else(|| "closed by the server".to_owned(), |error| error.to_string()),
    );
}

async fn write_all(
    line: Arc<ConnectionState>,
    mut requests: Requests,
    mut asked: mpsc::Receiver<PendingRequest>,
    ping_every: Duration,
) -> io::Result<()> {
    let mut pings = tokio::time::interval(ping_every);
    loop {
        let (request, answer) = tokio::select! {
            request = asked.recv() => match request {
                Some(request) => request,
                None => return Ok(()),
            },
            _ = pings.tick() => (Request::Ping, None),
        };
        // Register before sending: the response may arrive before the send returns.
        line.waiting.lock().push_back(answer);
        if line.closed.is_cancelled() {
            line.waiting.lock().clear();
            return Ok(());
        }
        send(&mut requests, &request).await?;
    }
}

async fn read_all(
    line: Arc<ConnectionState>,
    mut answers: Responses,
    changed: mpsc::Sender<Path>,
    timeout: Duration,
) -> io::Result<()> {
    loop {
        let silent = |_| io::Error::new(io::ErrorKind::TimedOut, "the server stopped responding");
        let Some(answer) = tokio::time::timeout(timeout, answers.next()).await.map_err(silent)?
        else {
            return Ok(());
        };
        match parse(&answer?)? {
            Response::Changed(path) => changed
                .try_send(Path(path))
                .map_err(|_| io::Error::other("the watch notification queue overflowed"))?,
            answer => {
                let asked = line
                    .waiting
                    .lock()
                    .pop_front()
                    .ok_or_else(|| io::Error::other("a response without a request"))?;
                // The caller may have stopped waiting.
                if let Some(asked) = asked
                    && let Err(unwanted) = asked.send(answer)
                {
                    drop(unwanted);
                }
            }
        }
    }
}

#[async_trait]
impl Link for RemoteLink {
    async fn read_many(&self, paths: Vec<Path>) -> Result<Vec<Option<Document>>, ReadError> {
        let asked = paths.len();
        match self.call(Request::ReadMany(paths.into_iter().map(|path| path.0).collect())).await? {
            Response::Documents(documents) if documents.len() == asked => {
                Ok(documents.into_iter().map(|document| document.map(Document::from)).collect())
            }
            Response::Over => Err(ReadError::SessionOver),
            other => Err(self.protocol_error(&other)),
        }
    }

    async fn children(&self, path: Path) -> Result<Vec<String>, ReadError> {
        match self.call(Request::Children(path.0)).await? {
            Response::Children(children) => Ok(children),
            Response::Over => Err(ReadError::SessionOver),
            other => Err(self.protocol_error(&other)),
        }
    }

    async fn sync(&self) -> Result<(), ReadError> {
        self.call_expecting_done(Request::Sync).await
    }

    async fn write(&self, writes: Vec<Write>) -> Result<Vec<Option<Version>>, WriteError> {
        let undecided = |error: ReadError| WriteError::Undecided(error.to_string());
        match self
            .call(Request::Write(writes.into_iter().map(WireWrite::from).collect()))
            .await
            .map_err(undecided)?
        {
            Response::Written(versions) => {
                Ok(versions.into_iter().map(|version| version.map(Version)).collect())
            }
            Response::Refused { index, conflict } => {
                let index = usize::try_from(index).unwrap_or(usize::MAX);
                Err(WriteError::Refused { index, conflict: conflict.into() })
            }
            Response::Over => Err(WriteError::SessionOver),
            other => Err(undecided(self.protocol_error(&other))),
        }
    }

    async fn watch(&self, prefix: Path) -> Result<(), ReadError> {
        self.call_expecting_done(Request::Watch(prefix.0)).await
    }

    async fn lost(&self) -> String {
        self.state.closed.cancelled().await;
        self.state.reason.lock().clone().unwrap_or_default()
    }

    async fn close(&self) -> Result<(), ReadError> {
        self.call_expecting_done(Request::Close).await
    }

    fn disconnect(&self) {
        self.state.close("closed by the client");
    }
}

async fn send(requests: &mut Requests, request: &Request) -> io::Result<()> {
    let frame = frames::encode(request)?;
    requests.send(frame).await
}

fn parse(bytes: &[u8]) -> io::Result<Response> {
    frames::decode(bytes)
}
