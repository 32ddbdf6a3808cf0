//! The attacks on the port of the stream protocol.

use std::sync::LazyLock;

use anyhow::Result;
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::stream::{
    Batch, ClientFrame, Code, Compression, Connection, Entry, Error, Publish, Published, Request,
    UNPACKED_BYTES_MAX,
};
use bellwether_protocol::stream::StreamPosition;
use bytes::BytesMut;

use super::attacks::SLOW;
use super::devices::{MESSAGE_BYTES, flood, send_half};
use super::gateways::{BODY_BYTES, send_and_wait};

const STREAM: &str = "siege-stream";

static OVERSIZED: LazyLock<Batch> = LazyLock::new(|| {
    Batch::pack(Compression::Lz4, &[vec![0; 4 * UNPACKED_BYTES_MAX as usize].into()])
});

#[derive(Clone, Copy, Debug)]
pub enum StreamAttack {
    /// Announces a frame of 4 GiB.
    Bomb,
    /// Sends a batch that unpacks far beyond the limit.
    PackedBomb,
    /// Sends half of a publish.
    HalfFrames,
    /// Sends endless requests and reads no response.
    NeverReads,
    /// Gives all its credit to a stream that it publishes to, and reads nothing.
    NeverConsumes,
}

impl StreamAttack {
    pub fn name(self) -> &'static str {
        match self {
            StreamAttack::Bomb => "Stream: announced bombs",
            StreamAttack::PackedBomb => "Stream: compressed bombs",
            StreamAttack::HalfFrames => "Stream: half frames",
            StreamAttack::NeverReads => "Stream: asks, never reads",
            StreamAttack::NeverConsumes => "Stream: never consumes",
        }
    }

    /// Packs the bomb, which could otherwise take the attackers most of the measurement.
    pub fn prepare(self) {
        if matches!(self, StreamAttack::PackedBomb) {
            LazyLock::force(&OVERSIZED);
        }
    }

    /// Attacks on one connection until the broker closes it.
    pub async fn once(self, port: &Endpoint) -> Result<()> {
        match self {
            StreamAttack::Bomb => send_and_wait(&port.address, &[0xFF; 4]).await,
            StreamAttack::PackedBomb => {
                tokio::time::sleep(SLOW).await;
                let entry = Entry::Batch(OVERSIZED.clone());
                let published = Published { id: 0, filter_value: String::new(), entry };
                publisher(port).await?.publish(0, &[published]).await
            }
            StreamAttack::HalfFrames => {
                let mut connection = publisher(port).await?;
                connection.send(&publish(BODY_BYTES));
                send_half(connection.transport()).await
            }
            StreamAttack::NeverReads => {
                let request = Request::CommandVersions { versions: Vec::new() };
                let mut frame = BytesMut::new();
                ClientFrame::Request { correlation: 0, request }.encode(&mut frame);
                flood(Connection::open(port).await?.transport(), &frame).await
            }
            StreamAttack::NeverConsumes => never_consume(publisher(port).await?).await,
        }
    }
}

async fn publisher(port: &Endpoint) -> Result<Connection> {
    let mut connection = Connection::open(port).await?;
    let arguments = vec![("max-length-bytes".to_owned(), "100000000".to_owned())];
    if let Err(error) = connection.call(Request::Create { stream: STREAM.into(), arguments }).await
        && error.downcast_ref::<Error>().is_none_or(|error| error.code != Code::STREAM_EXISTS)
    {
        return Err(error);
    }
    connection.declare_publisher(0, "", STREAM).await?;
    Ok(connection)
}

fn publish(bytes: usize) -> ClientFrame {
    ClientFrame::Publish(Publish::new(0, &[Published::message(0, vec![1; bytes])]))
}

async fn never_consume(mut connection: Connection) -> Result<()> {
    connection.subscribe(0, STREAM, StreamPosition::First, u16::MAX, &[]).await?;
    loop {
        connection.send(&publish(MESSAGE_BYTES));
        connection.transport().flush().await?;
        tokio::time::sleep(SLOW).await;
    }
}
