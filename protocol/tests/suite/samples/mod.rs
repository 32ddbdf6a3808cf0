//! One frame of each kind, request and answer, by the name under which golden.txt shows it.

mod accounts;
mod backup;
mod balance;
mod broker;
mod client;
mod leftovers;
mod partitions;
mod peer;
mod salvage;
mod sessions;
mod stats;
mod topology;

use std::sync::LazyLock;

use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::client::{
    DeadLetters, Overflow, Permissions, Policy, PolicyOptions, QueueLimits,
};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::*;
use bellwether_protocol::message::{MessageBlock, Properties};
use bellwether_protocol::names::*;
use bellwether_protocol::scram::{Credentials, Password};
use bytes::Bytes;
use uuid::Uuid;

pub use broker::broker_frames;
pub use client::client_frames;
pub use peer::peer_frames;

pub fn name<T: std::str::FromStr<Err = InvalidName>>(text: &str) -> T {
    text.parse().unwrap()
}

fn queue() -> QueueId {
    QueueId(Uuid::from_u128(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff))
}

fn cluster() -> ClusterId {
    ClusterId(Uuid::from_u128(0xc0c0_c0c0_c0c0_40c0_80c0_c0c0_c0c0_c0c0))
}

fn store() -> StoreId {
    StoreId(Uuid::from_u128(0x5151_5151_5151_4151_8151_5151_5151_5151))
}

fn life() -> BrokerIncarnation {
    BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(0x0123_4567_89ab_cdef) }
}

fn member() -> Member {
    Member { broker: BrokerId(2), store: store() }
}

fn address(broker: u32) -> BrokerAddress {
    BrokerAddress { broker: BrokerId(broker), address: format!("127.0.0.1:{}", 7670 + broker) }
}

fn arguments() -> Arguments {
    let text = |text: &str| HeaderValue::Text(text.to_owned());
    let headers =
        [("x-match", text("any")), ("format", text("pdf")), ("pages", HeaderValue::UInt(3))];
    let headers = headers.map(|(name, value)| (name.to_owned(), value));
    Arguments::try_from(Headers(headers.into())).unwrap()
}

fn messages() -> MessageBlock {
    let mut headers = Headers::default();
    headers.0.insert("trace".into(), HeaderValue::Text("t-1".into()));
    let headers = headers.encode().unwrap();
    MessageBlock::from_messages([
        (None, Bytes::from_static(b"hello")),
        (Some(headers), Bytes::from_static(b"world")),
    ])
}

/// One that is of use for half a minute.
fn expiring() -> MessageBlock {
    let mut block = MessageBlock::builder();
    block.push_with_properties(
        None,
        b"hello",
        Properties { ttl_ms: Some(30_000), ..Properties::default() },
    );
    block.finish()
}

fn not_leader() -> ErrorBody {
    ErrorBody {
        leader: Some(address(2)),
        ..ErrorBody::not_done(ErrorCode::NotLeader, "queue \"orders\" is led by broker 2")
    }
}

fn unconfirmed() -> ErrorBody {
    ErrorBody::unknown(ErrorCode::Unconfirmed, "the leader was lost")
}

/// Derived once: on purpose that takes its time.
static CREDENTIALS: LazyLock<Credentials> = LazyLock::new(|| {
    let salted = Password::new("pencil").unwrap().salted(b"0123456789abcdef", 4096).unwrap();
    Credentials::of(&salted, b"0123456789abcdef".to_vec(), 4096)
});

fn credentials() -> Credentials {
    CREDENTIALS.clone()
}

fn policy() -> Policy {
    let limits = QueueLimits {
        max_length: Some(1_000),
        overflow: Overflow::RejectPublish,
        ..QueueLimits::default()
    };
    let dead_letters = DeadLetters { exchange: Some(name("lost")), routing_key: None };
    let options =
        PolicyOptions { limits, dead_letters, expires_ms: Some(3_600_000), alternate: None };
    Policy { name: name("limits"), pattern: "orders-.*".into(), priority: 5, options }
}

fn permissions() -> Permissions {
    Permissions { configure: String::new(), write: "invoices".into(), read: "orders-.*".into() }
}
