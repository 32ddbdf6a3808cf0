//! What differs for a stream. Reading removes nothing from the source, so each copied message
//! carries its offset there, and the target's last message says where a turn continues.

use std::time::Duration;

use bellwether_amqp::{Field, Table};
use bellwether_client::{Client, HeaderValue, QueueName};
use bellwether_protocol::ids::Offset;

use crate::target::Problem;

/// The consumer argument that names a position, and the header that holds a delivery's offset.
pub(crate) const STREAM_OFFSET: &str = "x-stream-offset";

/// The header of a copied message that holds its offset at the source.
pub(crate) const SOURCE_OFFSET: &str = "x-source-offset";

/// Every run publishes under this name, and numbers each message by its offset in the target. A
/// message of a killed run that is committed late is therefore not stored twice.
pub(crate) const PRODUCER: &str = "bellwether-migrate";

/// AMQP does not announce a stream's end. A source that answers, but has delivered nothing for this
/// long, has reached it.
pub(crate) const END_SILENCE: Duration = Duration::from_secs(3);

/// How far a stream has been copied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Copied {
    /// The messages that the target has ever stored.
    pub messages: u64,
    /// The source offset of the last of them, if the target retains it.
    last: Option<u64>,
}

impl Copied {
    /// Reads the target's last message.
    pub async fn find(client: &Client, stream: &QueueName) -> Result<Copied, Problem> {
        let messages = client.describe_stream(stream).await?.end;
        let last = match messages.checked_sub(1) {
            Some(offset) => client.peek(stream, Offset(offset)).await?,
            None => None,
        };
        let Some(last) = last else { return Ok(Copied { messages, last: None }) };
        let headers = last.headers().map_err(|error| Problem::Fatal(error.to_string()))?;
        match headers.0.get(SOURCE_OFFSET) {
            Some(HeaderValue::UInt(offset)) => Ok(Copied { messages, last: Some(*offset) }),
            _ => Err(Problem::Fatal(format!(
                "the last message of stream {stream} was not copied from the source, so it is \
                 unknown where to continue; copy a stream before its publishers move"
            ))),
        }
    }

    /// The arguments of a consumer that reads the rest.
    pub fn consumer_arguments(self) -> Table {
        let next = self.last.map(|last| Field::I64(last.saturating_add(1).cast_signed()));
        [(STREAM_OFFSET, next.unwrap_or_else(|| Field::text("first")))].into_iter().collect()
    }
}

/// Whether these arguments, as JSON, declare a stream.
pub(crate) fn is_declared_by(arguments: &str) -> bool {
    use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};
    serde_json::from_str::<serde_json::Value>(arguments)
        .is_ok_and(|all| all[QUEUE_TYPE_ARGUMENT] == STREAM_TYPE)
}
