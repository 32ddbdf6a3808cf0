//! The attacks on the AMQP and HTTP ports.

use anyhow::Result;
use bellwether_amqp::{Method, PROTOCOL_HEADER, Table};
use bellwether_integration_tests::amqp::{Connection, Endpoint, Route};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::attacks::{FEED, SLOW};

/// The consumers of each connection that never reads.
pub const CONSUMERS: usize = 20;
/// The size of a body of which only half is sent.
pub const BODY_BYTES: usize = 512 * 1024;

/// The broker's ports for protocols other than the native one.
#[derive(Clone, Debug)]
pub struct Gateways {
    pub amqp: Endpoint,
    pub http: String,
    pub mqtt: Endpoint,
    pub stomp: Endpoint,
    pub stream: Endpoint,
    pub websocket: String,
}

#[derive(Clone, Copy, Debug)]
pub enum GatewayAttack {
    /// Sends the protocol header and never logs in.
    AmqpSilent,
    /// Publishes half of a message.
    AmqpHalfBodies,
    /// Sends endless methods and reads no reply.
    AmqpNeverReads,
    /// Starts many consumers of a full queue, without a prefetch limit, and reads nothing.
    AmqpNeverConsumes,
    /// Sends a request one byte at a time.
    HttpSlowLoris,
    /// Sends half of a request's body.
    HttpHalfBodies,
    /// Sends endless requests and reads no response.
    HttpNeverReads,
}

impl GatewayAttack {
    pub fn name(self) -> &'static str {
        match self {
            GatewayAttack::AmqpSilent => "AMQP: never logs in",
            GatewayAttack::AmqpHalfBodies => "AMQP: half bodies",
            GatewayAttack::AmqpNeverReads => "AMQP: asks, never reads",
            GatewayAttack::AmqpNeverConsumes => "AMQP: consumes, never reads",
            GatewayAttack::HttpSlowLoris => "HTTP: a byte at a time",
            GatewayAttack::HttpHalfBodies => "HTTP: half bodies",
            GatewayAttack::HttpNeverReads => "HTTP: asks, never reads",
        }
    }

    /// Attacks on one connection until the broker closes it.
    pub async fn once(self, Gateways { amqp, http, .. }: &Gateways) -> Result<()> {
        match self {
            GatewayAttack::AmqpSilent => send_and_wait(&amqp.address, &PROTOCOL_HEADER).await,
            GatewayAttack::AmqpHalfBodies => {
                let mut connection = Connection::open(amqp).await?;
                let (route, body) = (Route::to_queue(FEED), vec![0; BODY_BYTES]);
                connection.publish(&route, &Default::default(), &body);
                connection.transport().output().truncate(BODY_BYTES / 2);
                connection.event().await.map(drop)
            }
            GatewayAttack::AmqpNeverReads => {
                let mut connection = Connection::open(amqp).await?;
                let qos = Method::BasicQos { prefetch_size: 0, prefetch_count: 1, global: false };
                loop {
                    (0..100).for_each(|_| connection.send(&qos));
                    connection.transport().flush().await?;
                }
            }
            GatewayAttack::AmqpNeverConsumes => never_consume(Connection::open(amqp).await?).await,
            GatewayAttack::HttpSlowLoris => {
                let mut socket = TcpStream::connect(http).await?;
                for byte in b"GET / HTTP/1.1\r\nx: ".iter().chain(std::iter::repeat(&b'x')) {
                    socket.write_all(&[*byte]).await?;
                    tokio::time::sleep(SLOW).await;
                }
                Ok(())
            }
            GatewayAttack::HttpHalfBodies => {
                let head = format!(
                    "POST /api/session HTTP/1.1\r\nhost: {http}\r\n\
                     content-type: application/json\r\ncontent-length: {BODY_BYTES}\r\n\r\n"
                );
                send_and_wait(http, (head + &" ".repeat(BODY_BYTES / 2)).as_bytes()).await
            }
            GatewayAttack::HttpNeverReads => {
                let mut socket = TcpStream::connect(http).await?;
                let requests = format!("GET / HTTP/1.1\r\nhost: {http}\r\n\r\n").repeat(100);
                loop {
                    socket.write_all(requests.as_bytes()).await?;
                }
            }
        }
    }
}

pub async fn send_and_wait(address: &str, bytes: &[u8]) -> Result<()> {
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(bytes).await?;
    tokio::io::copy(&mut socket, &mut tokio::io::sink()).await?;
    Ok(())
}

async fn never_consume(mut connection: Connection) -> Result<()> {
    for number in 0..CONSUMERS {
        connection.send(&Method::BasicConsume {
            queue: FEED.to_owned(),
            consumer_tag: number.to_string(),
            no_local: false,
            no_ack: false,
            exclusive: false,
            nowait: true,
            arguments: Table::default(),
        });
    }
    loop {
        bellwether_amqp::encode_heartbeat(connection.transport().output());
        connection.transport().flush().await?;
        tokio::time::sleep(SLOW * 2).await;
    }
}
