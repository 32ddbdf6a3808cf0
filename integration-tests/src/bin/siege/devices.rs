//! The attacks on the MQTT, STOMP and WebSocket ports.

use anyhow::{Result, ensure};
use bellwether_integration_tests::amqp::{Endpoint, Transport};
use bellwether_integration_tests::mqtt::{self, Connect, Publish};
use bellwether_integration_tests::stomp;
use bytes::{BufMut, BytesMut};

use super::attacks::{FEED, SLOW};
use super::gateways::{BODY_BYTES, Gateways, send_and_wait};

/// The size of the messages that attackers publish, each two a second.
pub const MESSAGE_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, Debug)]
pub enum DeviceAttack {
    /// Announces a CONNECT of 256 MiB.
    MqttBomb,
    /// Sends half of a PUBLISH.
    MqttHalfPackets,
    /// Sends endless pings and reads no reply.
    MqttNeverReads,
    /// Publishes to its own subscription and reads nothing.
    MqttNeverConsumes,
    /// Leaves one persistent session after another behind, each with a message.
    MqttSessions,
    /// Retains messages on ever new topics.
    MqttRetained,
    /// Sends a CONNECT whose headers never end.
    StompEndlessHeaders,
    /// Sends half of a SEND.
    StompHalfBodies,
    /// Asks for endless receipts and reads none.
    StompNeverReads,
    /// Subscribes to a full queue and to a topic that it publishes to, and reads nothing.
    StompNeverConsumes,
    /// Sends half of an upgrade request.
    WebSocketHalfUpgrade,
    /// Logs in over MQTT, announces a frame of 8 MiB and sends a part of it.
    WebSocketHalfFrames,
    /// Logs in over MQTT, sends endless WebSocket pings and reads no reply.
    WebSocketNeverReads,
}

impl DeviceAttack {
    pub fn name(self) -> &'static str {
        match self {
            DeviceAttack::MqttBomb => "MQTT: announced bombs",
            DeviceAttack::MqttHalfPackets => "MQTT: half packets",
            DeviceAttack::MqttNeverReads => "MQTT: pings, never reads",
            DeviceAttack::MqttNeverConsumes => "MQTT: consumes, never reads",
            DeviceAttack::MqttSessions => "MQTT: abandons sessions",
            DeviceAttack::MqttRetained => "MQTT: retains without end",
            DeviceAttack::StompEndlessHeaders => "STOMP: endless headers",
            DeviceAttack::StompHalfBodies => "STOMP: half bodies",
            DeviceAttack::StompNeverReads => "STOMP: asks, never reads",
            DeviceAttack::StompNeverConsumes => "STOMP: consumes, never reads",
            DeviceAttack::WebSocketHalfUpgrade => "WebSocket: half upgrades",
            DeviceAttack::WebSocketHalfFrames => "WebSocket: half frames",
            DeviceAttack::WebSocketNeverReads => "WebSocket: never reads",
        }
    }

    /// Attacks on one connection until the broker closes it.
    pub async fn once(self, ports: &Gateways) -> Result<()> {
        let name = format!("siege-{:x}", rand::random::<u64>());
        let clean = Connect::clean(&name);
        let mqtt = mqtt::Connection::open(&ports.mqtt, &clean);
        let stomp = stomp::Connection::open(&ports.stomp);
        match self {
            DeviceAttack::MqttBomb => {
                send_and_wait(&ports.mqtt.address, &[0x10, 0xFF, 0xFF, 0xFF, 0x7F]).await
            }
            DeviceAttack::MqttHalfPackets => {
                let mut connection = mqtt.await?;
                connection.send(&Publish::new(&name, vec![0; BODY_BYTES], 0));
                send_half(connection.transport()).await
            }
            DeviceAttack::MqttNeverReads => flood(mqtt.await?.transport(), &[0xC0, 0]).await,
            DeviceAttack::MqttNeverConsumes => never_consume_mqtt(mqtt.await?, &name).await,
            DeviceAttack::MqttSessions => abandon_session(&ports.mqtt, &name).await,
            DeviceAttack::MqttRetained => {
                tokio::time::sleep(SLOW).await;
                mqtt.await?.publish(message(&name).retained()).await
            }
            DeviceAttack::StompEndlessHeaders => {
                let mut transport = Transport::connect(&ports.stomp.address).await?;
                transport.output().put_slice(b"CONNECT\n");
                flood(&mut transport, b"name:value\n").await
            }
            DeviceAttack::StompHalfBodies => {
                let mut connection = stomp.await?;
                connection.send("SEND", &[("destination", "/topic/siege")], &vec![0; BODY_BYTES]);
                send_half(connection.transport()).await
            }
            DeviceAttack::StompNeverReads => {
                let frames = b"BEGIN\ntransaction:t\n\n\0ABORT\ntransaction:t\nreceipt:r\n\n\0";
                flood(stomp.await?.transport(), frames).await
            }
            DeviceAttack::StompNeverConsumes => never_consume_stomp(stomp.await?, &name).await,
            DeviceAttack::WebSocketHalfUpgrade => {
                send_and_wait(&ports.websocket, b"GET /ws HTTP/1.1\r\nupgrade: webs").await
            }
            DeviceAttack::WebSocketHalfFrames => {
                let mut transport = open_websocket(ports, &clean).await?;
                transport.output().put_slice(&[0x82, 0xFF]);
                transport.output().put_u64(8 << 20);
                transport.output().put_u32(0);
                Publish::new(&name, vec![0; BODY_BYTES], 0).encode(false, transport.output());
                send_half(&mut transport).await
            }
            DeviceAttack::WebSocketNeverReads => {
                flood(&mut open_websocket(ports, &clean).await?, &masked(0x89, &[0; 125])).await
            }
        }
    }
}

fn message(topic: &str) -> Publish {
    Publish::new(topic, vec![0; MESSAGE_BYTES], 1)
}

pub async fn send_half(transport: &mut Transport) -> Result<()> {
    transport.output().truncate(BODY_BYTES / 2);
    transport.receive().await
}

pub async fn flood(transport: &mut Transport, bytes: &[u8]) -> Result<()> {
    let many = bytes.repeat(500);
    loop {
        transport.output().put_slice(&many);
        transport.flush().await?;
    }
}

async fn never_consume_mqtt(mut connection: mqtt::Connection, topic: &str) -> Result<()> {
    connection.subscribe(topic, 1).await?;
    loop {
        let id = connection.next_id();
        connection.send(&Publish { id, ..message(topic) });
        connection.transport().flush().await?;
        tokio::time::sleep(SLOW).await;
    }
}

async fn abandon_session(endpoint: &Endpoint, name: &str) -> Result<()> {
    tokio::time::sleep(SLOW).await;
    let mut connection = mqtt::Connection::open(endpoint, &Connect::persistent(name)).await?;
    connection.subscribe(name, 1).await?;
    connection.publish(message(name)).await
}

async fn never_consume_stomp(mut connection: stomp::Connection, name: &str) -> Result<()> {
    let (topic, queue) = (format!("/topic/{name}"), format!("/amq/queue/{FEED}"));
    for destination in [topic.as_str(), queue.as_str()] {
        let headers = [("destination", destination), ("id", destination), ("ack", "client")];
        connection.send("SUBSCRIBE", &headers, b"");
    }
    loop {
        connection.send("SEND", &[("destination", topic.as_str())], &vec![0; MESSAGE_BYTES]);
        connection.transport().flush().await?;
        tokio::time::sleep(SLOW).await;
    }
}

/// Upgrades a connection and logs in over MQTT.
async fn open_websocket(ports: &Gateways, connect: &Connect) -> Result<Transport> {
    let mut transport = Transport::connect(&ports.websocket).await?;
    let request = format!(
        "GET /ws HTTP/1.1\r\nhost: {}\r\nupgrade: websocket\r\nconnection: upgrade\r\n\
         sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\nsec-websocket-version: 13\r\n\
         sec-websocket-protocol: mqtt\r\n\r\n",
        ports.websocket
    );
    transport.output().put_slice(request.as_bytes());
    transport.receive().await?;
    ensure!(transport.input().starts_with(b"HTTP/1.1 101"), "the upgrade was refused");
    let mut packet = BytesMut::new();
    connect.encode(&ports.mqtt, &mut packet);
    transport.output().put_slice(&masked(0x82, &packet));
    transport.receive().await?;
    Ok(transport)
}

/// A WebSocket frame of at most 125 bytes, with a mask of zeros.
fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
    [&[first, 0x80 | payload.len() as u8, 0, 0, 0, 0][..], payload].concat()
}
