//! A connection to the source's port for the stream protocol. It has no heartbeats: its users send
//! requests, and limit the wait for their answers.

use std::time::Duration;

use bellwether_protocol::stream::StreamPosition;
use bellwether_shovel::client::Socket;
use bellwether_stream::{Answer, ClientFrame, Code, Request, ServerFrame};
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::source::{CONNECTION_NAME, Source};
use crate::target::Problem;

/// The usual ports of AMQP and of the stream protocol, without and with TLS.
const USUAL_PORTS: [(u16, u16); 2] = [(5672, 5552), (5671, 5551)];
/// A source that owes an answer may be silent for this long.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// A chunk is sent whole, whatever frame size was agreed.
const FRAME_BYTES_MAX: usize = 256 * 1024 * 1024;
const READ_BYTES: usize = 256 * 1024;
pub(super) const SUBSCRIPTION: u8 = 0;

pub(super) struct StreamConnection {
    socket: Box<dyn Socket>,
    input: BytesMut,
    correlation: u32,
}

/// The port to read streams from, or `None` for AMQP 0-9-1. The usual port is used only if the
/// broker there has the `cluster_name` of the AMQP port, which is checked before the login.
pub(crate) async fn find_port(
    source: &Source,
    given: Option<u16>,
    cluster_name: Option<&str>,
) -> Result<Option<u16>, Problem> {
    let url = source.url();
    if let Some(port) = given {
        if port != 0 {
            StreamConnection::open(source, &url.host, port).await?;
        }
        return Ok(Some(port).filter(|port| *port != 0));
    }
    let usual = USUAL_PORTS.iter().find(|(amqp, _)| *amqp == url.port);
    let Some(&(_, port)) = usual else { return Ok(None) };
    match StreamConnection::greet(source, &url.host, port).await {
        Ok((mut connection, name)) if name.is_some() && name.as_deref() == cluster_name => {
            connection.log_in(source).await.map(|()| Some(port))
        }
        // The report says that the streams are read over AMQP 0-9-1, and how to name the port.
        Ok(_) | Err(_) => Ok(None),
    }
}

impl StreamConnection {
    pub async fn open(source: &Source, host: &str, port: u16) -> Result<StreamConnection, Problem> {
        let (mut connection, _) = StreamConnection::greet(source, host, port).await?;
        connection.log_in(source).await?;
        Ok(connection)
    }

    /// Subscribes with credit for one chunk, on another node if this one has no replica.
    pub async fn subscribe(
        source: &Source,
        port: u16,
        stream: &str,
        start: StreamPosition,
    ) -> Result<StreamConnection, Problem> {
        let request = Request::Subscribe {
            subscription: SUBSCRIPTION,
            stream: stream.to_owned(),
            start: Some(start),
            credit: 1,
            // The chunks of stored offsets too, so that the stream's last chunk always arrives.
            properties: vec![("chunk_selector".to_owned(), "all".to_owned())],
        };
        let mut connection = StreamConnection::open(source, &source.url().host, port).await?;
        let (mut code, _) = connection.call(request.clone()).await?;
        if code == Code::STREAM_UNAVAILABLE
            && let Some((host, port)) = connection.leader_of(stream).await?
        {
            connection = StreamConnection::open(source, &host, port).await?;
            (code, _) = connection.call(request).await?;
        }
        check(code, &format!("reading stream {stream}")).map(|()| connection)
    }

    /// Connects without a login, and returns the broker's `cluster_name`.
    async fn greet(
        source: &Source,
        host: &str,
        port: u16,
    ) -> Result<(StreamConnection, Option<String>), Problem> {
        let socket = source.socket_to(host, port).await?;
        let mut connection = StreamConnection { socket, input: BytesMut::new(), correlation: 0 };
        let properties = vec![("connection_name".to_owned(), CONNECTION_NAME.to_owned())];
        let Answer::Properties(own) =
            connection.ask(Request::PeerProperties { properties }, "the connection").await?
        else {
            return Ok((connection, None));
        };
        let name = own.into_iter().find(|(key, _)| key == "cluster_name");
        Ok((connection, name.map(|(_, name)| name)))
    }

    async fn log_in(&mut self, source: &Source) -> Result<(), Problem> {
        let (mechanism, response) = match source.plain_login() {
            Some((user, password)) => ("PLAIN", format!("\0{user}\0{password}").into()),
            None => ("EXTERNAL", Bytes::new()),
        };
        self.ask(Request::SaslHandshake, "the login").await?;
        let login = Request::SaslAuthenticate { mechanism: mechanism.to_owned(), response };
        self.ask(login, "the login").await?;
        let ServerFrame::Tune { frame_max, .. } = self.next_in_time().await? else {
            return Err(broken("it sent no Tune frame"));
        };
        self.send(&ClientFrame::Tune { frame_max, heartbeat_seconds: 0 }).await?;
        let open = Request::Open { virtual_host: source.virtual_host().to_owned() };
        self.ask(open, "the virtual host").await.map(drop)
    }

    async fn leader_of(&mut self, stream: &str) -> Result<Option<(String, u16)>, Problem> {
        let (_, answer) = self.call(Request::Metadata { streams: vec![stream.to_owned()] }).await?;
        let Answer::Metadata { brokers, streams } = answer else { return Ok(None) };
        let leader = streams.first().map(|stream| stream.leader);
        let leader = brokers.into_iter().find(|broker| Some(broker.reference) == leader);
        Ok(leader.and_then(|broker| Some((broker.host, broker.port.try_into().ok()?))))
    }

    /// Like [`StreamConnection::call`], but a refusal of `what` is an error.
    pub async fn ask(&mut self, request: Request, what: &str) -> Result<Answer, Problem> {
        let (code, answer) = self.call(request).await?;
        check(code, what).map(|()| answer)
    }

    /// Waits for a request's answer. Not for a connection that has subscribed.
    pub async fn call(&mut self, request: Request) -> Result<(Code, Answer), Problem> {
        self.request(request).await?;
        match self.next_in_time().await? {
            ServerFrame::Response { correlation, code, answer, .. }
                if correlation == self.correlation =>
            {
                Ok((code, answer))
            }
            _ => Err(broken("it sent another frame instead of an answer")),
        }
    }

    pub async fn request(&mut self, request: Request) -> Result<(), Problem> {
        self.correlation = self.correlation.wrapping_add(1);
        self.send(&ClientFrame::Request { correlation: self.correlation, request }).await
    }

    pub async fn send(&mut self, frame: &ClientFrame) -> Result<(), Problem> {
        let mut output = BytesMut::new();
        frame.encode(&mut output);
        self.socket.write_all(&output).await.map_err(lost)?;
        self.socket.flush().await.map_err(lost)
    }

    async fn next_in_time(&mut self) -> Result<ServerFrame, Problem> {
        tokio::time::timeout(ANSWER_TIMEOUT, self.next()).await.map_err(|_| unanswered())?
    }

    /// The next frame that is no heartbeat. Cancel-safe.
    pub async fn next(&mut self) -> Result<ServerFrame, Problem> {
        loop {
            let size = self.input.first_chunk().map_or(0, |size| u32::from_be_bytes(*size));
            if size as usize > FRAME_BYTES_MAX {
                return Err(broken(&format!("it announced a frame of {size} bytes")));
            }
            match ServerFrame::decode(&mut self.input).map_err(|error| broken(&error.text))? {
                Some(ServerFrame::Heartbeat) => {}
                Some(ServerFrame::Close { reason, .. }) => return Err(lost(reason)),
                Some(frame) => return Ok(frame),
                None => self.read().await?,
            }
        }
    }

    async fn read(&mut self) -> Result<(), Problem> {
        // Messages share the buffer, so each read would otherwise keep a new one alive.
        if self.input.capacity() - self.input.len() < READ_BYTES / 16 {
            self.input.reserve(READ_BYTES);
        }
        match self.socket.read_buf(&mut self.input).await.map_err(lost)? {
            0 => Err(lost("the socket was closed")),
            _ => Ok(()),
        }
    }
}

pub(super) fn check(code: Code, what: &str) -> Result<(), Problem> {
    let text = |why: &str| format!("the source's stream port refused {what}: {why}");
    match code {
        Code::OK => Ok(()),
        Code::STREAM_UNAVAILABLE | Code::INTERNAL_ERROR => {
            Err(Problem::Transient(text("the stream is unavailable")))
        }
        Code::NO_STREAM => Err(Problem::Fatal(text("the stream does not exist"))),
        Code::AUTHENTICATION_FAILED | Code::VIRTUAL_HOST_REFUSED | Code::ACCESS_REFUSED => {
            Err(Problem::Fatal(text("access is denied")))
        }
        Code(number) => Err(Problem::Fatal(text(&format!("code {number}")))),
    }
}

pub(super) fn unanswered() -> Problem {
    lost(format!("no answer within {ANSWER_TIMEOUT:?}"))
}

pub(super) fn lost(why: impl std::fmt::Display) -> Problem {
    Problem::Transient(format!("the connection to the source's stream port failed: {why}"))
}

fn broken(why: &str) -> Problem {
    Problem::Fatal(format!("cannot read the source's stream port: {why}"))
}
