//! Tests of the AMQP port over loopback sockets, with sessions that only report their handshake.

mod login;
mod protocol;
mod transport;

use std::net::SocketAddr;

use bellwether_amqp::{Field, Frame, Method, PROTOCOL_HEADER, ReplyCode, decode_frame};
use bellwether_cluster::config::{Addresses, PortProtocol, ProtocolListener};
use bellwether_cluster::listener::admission::Admission;
use bellwether_cluster::listener::transport::Transport;
use bellwether_cluster::metadata::test_support::{TEST_TIMEOUT, TestBroker, host};
use bellwether_coordinator::users::{UserChange, apply};
use bellwether_protocol::client::Permissions;
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::UserName;
use bellwether_protocol::scram::{Credentials, ITERATIONS_MIN, Password};
use bellwether_telemetry::metrics::Metrics;
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::*;
use bellwether_frontends_common::port;

/// Admits every virtual host but "missing", and serves a connection until the client closes it.
struct RecordingSessions(mpsc::Sender<Opened>);

impl Sessions for RecordingSessions {
    fn admit<'a>(&'a self, host: &'a VirtualHost) -> BoxFuture<'a, Result<(), Exception>> {
        Box::pin(async move {
            match host.as_str() {
                "missing" => Err(Exception::new(ReplyCode::NotAllowed, "vhost missing not found")),
                _ => Ok(()),
            }
        })
    }

    fn count<'a>(
        &'a self,
        _way_in: WayIn,
        _access: Access,
        _origin: &'a Origin,
        _config: &'a BrokerConfig,
    ) -> BoxFuture<'a, Result<CountedConnection, Exception>> {
        Box::pin(async move { Ok(CountedConnection::default()) })
    }

    fn serve(
        self: Arc<Self>,
        mut socket: Box<dyn Duplex>,
        opened: Opened,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            assert!(self.0.try_send(opened).is_ok());
            while socket.read_u8().await.is_ok() {}
        })
    }
}

/// A broker with one AMQP port and the user alice, whose password is "pencil".
struct Server {
    address: SocketAddr,
    broker: TestBroker,
    gate: Gate,
    opened: mpsc::Receiver<Opened>,
    shutdown: CancellationToken,
    serving: JoinHandle<()>,
}

impl Server {
    async fn start(configure: impl FnOnce(&mut BrokerConfig)) -> Server {
        Server::with_transport(Transport::Plain, true, configure).await
    }

    async fn with_transport(
        transport: Transport,
        tls: bool,
        configure: impl FnOnce(&mut BrokerConfig),
    ) -> Server {
        let addresses = Addresses { client: String::new(), peer: String::new() };
        let mut config = BrokerConfig::new(BrokerId(1), "unused".into(), addresses);
        config.timing.handshake_timeout = Duration::from_mins(1);
        configure(&mut config);
        let (broker, metrics) = (TestBroker::new().await, Arc::<Metrics>::default());
        let gate = Gate {
            catalog: broker.catalog.clone(),
            login: Arc::new(Login::new(false)),
            admission: Admission::new(&config.limits, Arc::clone(&metrics), transport.has_tls()),
            transport,
            metrics,
            config: watch::channel(Arc::new(config)).1,
        };
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let ((sender, opened), shutdown) = (mpsc::channel(64), CancellationToken::new());
        let listener = ProtocolListener { protocol: PortProtocol::Amqp, socket, tls };
        let handler =
            handler(gate.clone(), Arc::new(RecordingSessions(sender)), None, shutdown.clone());
        let serving = tokio::spawn(port::serve(listener, gate.clone(), handler, shutdown.clone()));
        let server = Server { address, broker, gate, opened, shutdown, serving };
        server.add_user("alice", "pencil").await;
        server
    }

    async fn add_user(&self, name: &str, password: &str) {
        let credentials = credentials(password);
        self.change_user(name, UserChange::Add { credentials, tags: [].into() }).await;
        let all = || ".*".to_owned();
        let permissions = Permissions { configure: all(), write: all(), read: all() };
        self.change_user(name, UserChange::SetPermissions(host(), Some(permissions))).await;
    }

    async fn change_user(&self, name: &str, change: UserChange) {
        let before = self.broker.catalog.users_version();
        apply(&*self.broker.session, &UserName::new(name).unwrap(), &change).await.unwrap();
        self.broker.until("the user has changed", |catalog| catalog.users_version() > before).await;
    }

    async fn connect(&self) -> Client {
        Client::over(TcpStream::connect(self.address).await.unwrap())
    }

    /// Connects and logs in with PLAIN. Returns the client and the broker's answer.
    async fn log_in(&self, user: &str, password: &str) -> (Client, Option<Method>) {
        let mut client = self.connect().await;
        let answer = client.log_in("PLAIN", plain(user, password)).await;
        (client, answer)
    }

    /// A connection of alice that has received `connection.tune`.
    async fn logged_in(&self) -> Client {
        let (client, answer) = self.log_in("alice", "pencil").await;
        assert_tune(answer);
        client
    }

    async fn next_opened(&mut self) -> Opened {
        timeout(TEST_TIMEOUT, self.opened.recv()).await.unwrap().unwrap()
    }
}

struct Client {
    socket: Box<dyn Duplex>,
    buffer: BytesMut,
}

impl Client {
    fn over(socket: impl Duplex) -> Client {
        Client { socket: Box::new(socket), buffer: BytesMut::new() }
    }

    async fn write(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).await.unwrap();
        self.socket.flush().await.unwrap();
    }

    async fn send(&mut self, method: Method) {
        self.write(&frame(0, &method)).await;
    }

    /// The next method, or `None` once the broker has closed the socket.
    async fn next(&mut self) -> Option<Method> {
        loop {
            if let Some(Frame::Method { payload, .. }) = decode_frame(&mut self.buffer, 0).unwrap()
            {
                return Some(Method::decode(payload).unwrap());
            }
            let read = timeout(TEST_TIMEOUT, self.socket.read_buf(&mut self.buffer)).await;
            if !matches!(read.expect("the broker answers in time"), Ok(1..)) {
                return None;
            }
        }
    }

    /// Sends the protocol header and returns the server's properties and mechanisms.
    async fn start(&mut self) -> (Table, Bytes) {
        self.write(&PROTOCOL_HEADER).await;
        match self.next().await {
            Some(Method::ConnectionStart { server_properties, mechanisms, .. }) => {
                (server_properties, mechanisms)
            }
            other => panic!("{other:?}"),
        }
    }

    async fn log_in(&mut self, mechanism: &str, response: Bytes) -> Option<Method> {
        self.start().await;
        self.send(start_ok(client_properties(), mechanism, response)).await;
        self.next().await
    }

    /// Accepts the broker's limits and opens `host`.
    async fn open(&mut self, host: &str) -> Option<Method> {
        self.send(tune_ok(2047, 131_072)).await;
        self.send(Method::ConnectionOpen { virtual_host: host.to_owned() }).await;
        self.next().await
    }
}

fn credentials(password: &str) -> Credentials {
    let salt: [u8; 18] = rand::random();
    let salted = Password::new(password).unwrap().salted(&salt, ITERATIONS_MIN).unwrap();
    Credentials::of(&salted, salt.to_vec(), ITERATIONS_MIN)
}

fn frame(channel: u16, method: &Method) -> BytesMut {
    let mut bytes = BytesMut::new();
    method.encode(channel, &mut bytes);
    bytes
}

fn plain(user: &str, password: &str) -> Bytes {
    format!("\0{user}\0{password}").into()
}

fn client_properties() -> Table {
    let capabilities = vec![("authentication_failure_close".to_owned(), Field::Bool(true))];
    Table(vec![("capabilities".to_owned(), Field::Table(Table(capabilities)))])
}

fn start_ok(client_properties: Table, mechanism: &str, response: Bytes) -> Method {
    let (mechanism, locale) = (mechanism.to_owned(), "en_US".to_owned());
    Method::ConnectionStartOk { client_properties, mechanism, response, locale }
}

fn tune_ok(channel_max: u16, frame_max: u32) -> Method {
    Method::ConnectionTuneOk { channel_max, frame_max, heartbeat: 0 }
}

#[track_caller]
fn assert_tune(answer: Option<Method>) {
    let tune = Method::ConnectionTune { channel_max: 2047, frame_max: 131_072, heartbeat: 60 };
    assert_eq!(answer, Some(tune));
}

/// Asserts a `connection.close` with `code` whose text contains `part`, and returns the text.
#[track_caller]
fn assert_close(answer: Option<Method>, code: u16, part: &str) -> String {
    let Some(Method::ConnectionClose { reply_code, reply_text, .. }) = answer else {
        panic!("expected close {code}, got {answer:?}");
    };
    assert!(reply_code == code && reply_text.contains(part), "{reply_code} {reply_text}");
    reply_text
}

async fn eventually(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(TEST_TIMEOUT, waiting).await.expect(what);
}
