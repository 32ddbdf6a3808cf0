//! How the benchmark's clients connect and what they send.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use bellwether_integration_tests::amqp::{Endpoint, Transport};
use bellwether_integration_tests::mqtt::{Connect, Connection, Publish};
use bytes::{Buf, BufMut};
use tokio::net::TcpSocket;

/// The unacknowledged messages that a subscriber accepts, on every system.
pub const RECEIVE_MAXIMUM: u16 = 100;
/// The clients of one process that connect at a time.
pub const CONNECTING_MAX: usize = 64;
const RECEIVE_MAXIMUM_PROPERTY: u8 = 0x21;
const SESSION_EXPIRY_SECONDS: u32 = 3_600;
const PAYLOAD_BYTES: usize = 100;
/// Enough for a full window of messages.
const READ_BYTES: usize = 16 * 1024;
/// One source address has fewer than 30,000 ports, and finding a free one slows down at half that.
const SOURCE_ADDRESSES: usize = 64;

/// Connects over MQTT 5 from one of several loopback addresses.
pub async fn connect(
    endpoint: &Endpoint,
    role: &str,
    number: usize,
    is_persistent: bool,
) -> Result<Connection> {
    let id = format!("{role}-{number}");
    let mut connect = match is_persistent {
        true => Connect::persistent(&id).v5(SESSION_EXPIRY_SECONDS),
        false => Connect::clean(&id).v5(0),
    };
    connect.properties.put_u8(RECEIVE_MAXIMUM_PROPERTY);
    connect.properties.put_u16(RECEIVE_MAXIMUM);
    connect.keep_alive_seconds = 3_600;
    let socket = TcpSocket::new_v4()?;
    let source = Ipv4Addr::new(127, 0, 1, 1 + (number % SOURCE_ADDRESSES) as u8);
    socket.bind(SocketAddr::from((source, 0)))?;
    let socket = socket.connect(endpoint.address.parse()?).await?;
    Connection::over(Transport::new(socket, READ_BYTES)?, endpoint, &connect).await
}

/// Buffers a QoS 1 message that carries `number`, and returns its packet id.
pub fn send(connection: &mut Connection, topic: &str, number: u64) -> u16 {
    let mut payload = vec![0; PAYLOAD_BYTES];
    payload[..8].copy_from_slice(&number.to_be_bytes());
    let id = connection.next_id();
    connection.send(&Publish { id, ..Publish::new(topic, payload, 1) });
    id
}

pub fn number_of(message: &Publish) -> Result<u64> {
    Ok((&message.payload[..]).try_get_u64()?)
}
