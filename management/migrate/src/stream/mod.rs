//! What differs for a stream. Reading removes nothing from the source, so each copy says where it
//! comes from, and the target's last copy says where a turn continues.
//!
//! A stream is read over the stream protocol, which yields the stored bytes. If the source has no
//! such port, it is read over AMQP 0-9-1 like a queue.

mod connection;
mod copy;
mod offsets;
mod position;
mod tracking;

use std::time::Duration;

use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};

pub(crate) use connection::find_port;
pub(crate) use copy::copy_turn;
pub(crate) use offsets::{begin_at, warnings};
pub(crate) use position::{Copied, Lineage};
pub use tracking::{Carried, Tracked, TrackedKind};
pub(crate) use tracking::{carry_over, read_tracking};

/// The consumer argument that names a position, and the header that holds a delivery's offset.
pub(crate) const STREAM_OFFSET: &str = "x-stream-offset";

/// AMQP 0-9-1 does not tell a stream's end. A source that answers, but has delivered nothing for
/// this long, has reached it.
pub(crate) const END_SILENCE: Duration = Duration::from_secs(3);

/// How streams are copied.
#[derive(Clone, Debug, Default)]
pub struct StreamOptions {
    /// The source's port for the stream protocol. `None` tries the usual one, and 0 none.
    pub port: Option<u16>,
    /// The application property that holds a message's filter value.
    pub filter_property: Option<String>,
    /// The consumers whose stored offsets are carried over.
    pub consumers: Vec<String>,
    /// Offsets of the source that readers have saved themselves, to translate.
    pub saved_offsets: Vec<u64>,
    /// The publishers whose last publishing ids are carried over.
    pub publishers: Vec<String>,
}

/// How one stream is copied.
#[derive(Clone, Debug)]
pub struct StreamPlan {
    /// The source's port for the stream protocol. `None` if the stream is read over AMQP 0-9-1.
    pub port: Option<u16>,
    /// What the source stored for the named consumers and publishers, before the copy began.
    pub tracked: Vec<Tracked>,
    /// AMQP 0-9-1 was asked for, with the messages that it cannot deliver left behind.
    pub(crate) accepts_gaps: bool,
    pub(crate) filter_property: Option<String>,
    pub(crate) lineage: Lineage,
}

/// Whether these arguments, as JSON, declare a stream.
pub(crate) fn is_declared_by(arguments: &str) -> bool {
    serde_json::from_str::<serde_json::Value>(arguments)
        .is_ok_and(|all| all[QUEUE_TYPE_ARGUMENT] == STREAM_TYPE)
}
