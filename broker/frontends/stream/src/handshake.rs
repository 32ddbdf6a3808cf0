//! The handshake: properties, the login, `Tune` and `Open`.

use std::sync::Arc;
use std::time::Duration;

use bellwether_amqp::{Field, Table};
use bellwether_frontends_common::client_properties::{RABBITMQ_VERSION, describe_client};
use bellwether_frontends_common::login::{Refusal, RefusalKind, parse_plain};
use bellwether_frontends_common::{Admitted, Arrival, Authenticated, CONNECT_BYTES_MAX, Protocol};
use bellwether_protocol::client::stats::ClientProtocol;
use bellwether_protocol::names::VirtualHost;
use bellwether_stream::{Answer, ClientFrame, Code, Error, Properties, Request, ServerFrame};
use bytes::BytesMut;
use futures::future::{BoxFuture, FutureExt};
use tokio::sync::Semaphore;

use crate::metadata::Directory;
use crate::session::{Session, Tuning, close_frame};

/// The interval that the broker proposes, as RabbitMQ does. The client's choice applies.
const HEARTBEAT_SECONDS: u32 = 60;
/// A handshake needs five frames, and may include heartbeats.
const FRAMES_MAX: usize = 64;
/// A few bytes can stand for megabytes, so decompression gets only a share of the CPUs.
const CPUS_PER_DECOMPRESSOR: usize = 4;

/// Serves the stream protocol.
pub struct Server {
    /// A permit for each large batch that may be decompressed at one time.
    decompressors: Arc<Semaphore>,
}

struct Handshake {
    arrival: Arrival,
    directory: Directory,
    properties: Properties,
    tuning: Tuning,
    authenticated: Option<Authenticated>,
    admitted: Option<Admitted>,
    output: BytesMut,
}

impl Default for Server {
    fn default() -> Server {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        Server { decompressors: Arc::new(Semaphore::new(cpus.div_ceil(CPUS_PER_DECOMPRESSOR))) }
    }
}

impl Protocol for Server {
    /// A limit or a stop passes, so the client gets no `Close`.
    fn refusal(&self, _reason: &str) -> BytesMut {
        BytesMut::new()
    }

    #[inline(never)]
    fn handshake(
        self: Arc<Self>,
        arrival: Arrival,
    ) -> BoxFuture<'static, Option<BoxFuture<'static, ()>>> {
        let mut handshake = Handshake {
            directory: Directory::new(&arrival),
            properties: Properties::new(),
            tuning: Tuning {
                frame_max: arrival.config.limits.frame_bytes_max as u32,
                heartbeat: Duration::from_secs(HEARTBEAT_SECONDS.into()),
            },
            authenticated: None,
            admitted: None,
            output: BytesMut::new(),
            arrival,
        };
        Box::pin(async move {
            match handshake.run().await {
                Ok(admitted) => Some(Box::new(handshake.open(admitted, &self)).run().boxed()),
                Err(error) => {
                    // Clients report a refused request best if nothing follows its response.
                    if handshake.output.is_empty() && error.code != Code::INTERNAL_ERROR {
                        close_frame(error.clone()).encode(&mut handshake.output);
                    }
                    handshake.arrival.refuse(&error.text, &handshake.output).await;
                    None
                }
            }
        })
    }
}

impl Handshake {
    async fn run(&mut self) -> Result<Admitted, Error> {
        for _ in 0..FRAMES_MAX {
            match self.read_frame().await? {
                ClientFrame::Request { correlation, request } => {
                    self.respond(correlation, request).await?;
                }
                ClientFrame::Tune { frame_max, heartbeat_seconds } => {
                    if frame_max > 0 {
                        self.tuning.frame_max = self.tuning.frame_max.min(frame_max);
                    }
                    self.tuning.heartbeat = Duration::from_secs(heartbeat_seconds.into());
                }
                ClientFrame::Heartbeat => {}
                _ => break,
            }
            if let Some(admitted) = self.admitted.take() {
                return Ok(admitted);
            }
            self.arrival.write(self.output.split()).await.map_err(interrupted)?;
        }
        Err(not_open())
    }

    async fn read_frame(&mut self) -> Result<ClientFrame, Error> {
        loop {
            match ClientFrame::decode(&mut self.arrival.socket.input, CONNECT_BYTES_MAX)? {
                Some(frame) => return Ok(frame),
                None => self.arrival.read().await.map_err(interrupted)?,
            }
        }
    }

    async fn respond(&mut self, correlation: u32, request: Request) -> Result<(), Error> {
        let key = request.key();
        let was_authenticated = self.authenticated.is_some();
        let result = match request {
            Request::PeerProperties { properties } => {
                self.properties = properties;
                Ok(Answer::Properties(server_properties(&self.arrival)))
            }
            Request::SaslHandshake => Ok(Answer::Names(mechanisms(&self.arrival))),
            Request::SaslAuthenticate { mechanism, response } if !was_authenticated => {
                self.authenticate(&mechanism, &response).await
            }
            Request::Open { virtual_host } => self.admit(&virtual_host).await,
            _ => Err(not_open()),
        };
        let response = result.clone().map_err(|error| error.code);
        ServerFrame::response(key, correlation, response).encode(&mut self.output);
        if self.authenticated.is_some() && !was_authenticated {
            let frame_max = self.tuning.frame_max;
            let tune = ServerFrame::Tune { frame_max, heartbeat_seconds: HEARTBEAT_SECONDS };
            tune.encode(&mut self.output);
        }
        result.map(drop)
    }

    async fn authenticate(&mut self, mechanism: &str, response: &[u8]) -> Result<Answer, Error> {
        let arrival = &mut self.arrival;
        let checked = match (mechanism, parse_plain(response)) {
            ("EXTERNAL", _) => arrival.authenticate(None).await,
            ("PLAIN", Some((name, password))) => {
                arrival.authenticate(Some((&name, &password))).await
            }
            ("PLAIN", None) => {
                Err(arrival.authenticator().refuse(None, "the PLAIN response is malformed"))
            }
            _ => {
                let text = format!("login mechanism {mechanism:.40} is neither PLAIN nor EXTERNAL");
                return Err(Error::new(Code::UNKNOWN_MECHANISM, text));
            }
        };
        self.authenticated = Some(checked.map_err(|it| refused(Code::AUTHENTICATION_FAILED, it))?);
        Ok(Answer::Empty)
    }

    async fn admit(&mut self, host: &str) -> Result<Answer, Error> {
        let code = Code::VIRTUAL_HOST_REFUSED;
        let authenticated = self.authenticated.take().ok_or_else(not_open)?;
        let host = VirtualHost::new(host).map_err(|error| Error::new(code, error.to_string()))?;
        let admitted = self.arrival.admit(authenticated, host, None).await;
        let admitted = admitted.map_err(|refusal| refused(code, refusal))?;
        self.admitted = Some(admitted);
        Ok(Answer::Properties(self.directory.own_properties()))
    }

    fn open(self, admitted: Admitted, server: &Server) -> Session {
        let Handshake { arrival, directory, properties, tuning, output, .. } = self;
        let fields = properties.into_iter().map(|(name, value)| (name, Field::text(&value)));
        let mut connection = arrival.open(admitted, |stats| {
            stats.set_protocol(ClientProtocol::Stream);
            stats.frame_max = tuning.frame_max;
            stats.heartbeat_ms = u32::try_from(tuning.heartbeat.as_millis()).unwrap_or(u32::MAX);
            describe_client(&Table(fields.collect()), stats);
        });
        connection.output = output;
        Session::new(connection, directory, tuning, Arc::clone(&server.decompressors))
    }
}

/// Clients enable filters, groups and super streams by RabbitMQ's version.
fn server_properties(arrival: &Arrival) -> Properties {
    let product = if arrival.config.amqp.announces_own_name { "Bellwether" } else { "RabbitMQ" };
    let cluster = format!("bellwether-{}", arrival.service.catalog.cluster());
    let properties = [
        ("product", product),
        ("version", RABBITMQ_VERSION),
        ("bellwether:product", "Bellwether"),
        ("bellwether:version", env!("CARGO_PKG_VERSION")),
        ("cluster_name", &cluster),
        ("platform", "Rust"),
    ];
    properties.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

fn mechanisms(arrival: &Arrival) -> Vec<String> {
    let mut offered = vec!["PLAIN".to_owned()];
    if arrival.authenticator().has_certificate_user() {
        offered.push("EXTERNAL".to_owned());
    }
    offered
}

/// Clients do not retry after `permanent`.
fn refused(permanent: Code, refusal: Refusal) -> Error {
    let code = match refusal.kind {
        RefusalKind::Credentials | RefusalKind::NotAuthorized | RefusalKind::Limit => permanent,
        RefusalKind::Unavailable | RefusalKind::Disconnected => Code::INTERNAL_ERROR,
        RefusalKind::TooLarge => Code::FRAME_TOO_LARGE,
    };
    Error::new(code, refusal.text)
}

fn interrupted(refusal: Refusal) -> Error {
    refused(Code::INTERNAL_ERROR, refusal)
}

fn not_open() -> Error {
    Error::new(Code::ACCESS_REFUSED, "log in and open a virtual host first")
}
