//! The Rust client for Bellwether, a highly available message broker.
//!
//! | To | Use |
//! |---|---|
//! | Connect | [`Client::from_env`], [`Client::connect_url`], [`ClientBuilder`] |
//! | Declare queues and exchanges | [`Client::declare`], [`Client::declare_exchange`], [`Client::bind`] |
//! | Publish | [`Client::producer`], then a [`Producer`] and its clones |
//! | Build a message | [`Message`], [`Message::json`] |
//! | Handle messages | [`Client::consumer`], then a [`Worker`] or a stream of [`Delivery`]s |
//! | Ack and publish results exactly once | [`Step`], [`Worker::run_steps`], [`Delivery::finish`] |
//! | Make a request | [`Client::request`], [`Delivery::reply`] |
//! | Read a stream | [`Client::reader`] |
//! | Check its health | [`Client::state`], [`Client::events`], [`Client::counters`], [spans](#tracing) |
//! | Test without a cluster | [`Delivery::mock`], [`Client::mock`] |
//! | Shut down | [`Worker::until`], then [`Client::close`] |
//!
//! Tools for operators find their types in [`admin`] and [`stats`].
//!
//! ```no_run
//! use bellwether_client::{Client, Verdict};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect_url("bellwether://localhost:7400,localhost:7401").await?;
//! client.declare("orders").await?;
//!
//! let producer = client.producer().to_queue("orders").start().await?;
//! producer.send_and_confirm("42 apples").await?;
//!
//! let consumer = client.consumer("orders").start().await?;
//! let worker = consumer.worker().concurrency(16).until(tokio::signal::ctrl_c());
//! worker
//!     .run(async |delivery| {
//!         println!("{:?}", delivery.body());
//!         Verdict::Ack
//!     })
//!     .await?;
//! client.close().await?;
//! # Ok(()) }
//! ```
//!
//! # Failover and errors
//!
//! The client discovers all brokers from any one. Producers and consumers find each new leader, and
//! resend whatever was unconfirmed. Brokers deduplicate resent messages. Delivery to consumers is
//! at-least-once.
//!
//! Every operation has one of three outcomes:
//!
//! - *done*: it succeeded.
//! - *not done*: it failed and definitely had no effect.
//! - *unknown*: the connection or the leader was lost partway, so it may have taken effect.
//!
//! An error's `outcome()` method distinguishes the last two, and `is_worth_retrying()` says
//! whether a retry can help. Dropping a future makes its outcome unknown, unless the method says
//! that it is cancel safe.
//!
//! Connections, producers and consumers have background tasks on the Tokio runtime that started
//! them. If it shuts down, the producers and consumers fail with that cause, and the client
//! connects again on the runtime of its next call.
//!
//! # Tracing
//!
//! The filter `bellwether_client::messaging=debug` turns on two `tracing` spans, with
//! OpenTelemetry's messaging attributes. `send` lasts as long as a message's [`Receipt`], and
//! `process` surrounds each call of a [`Worker`]'s handler. A failed receipt, and a handler that does
//! not ack, set the span's status to an error and its `error.type`.
//!
//! With the feature `opentelemetry` and a layer of `tracing-opentelemetry` 0.34, `send` writes its
//! context into the headers `traceparent` and `tracestate`, unless the message has a `traceparent`.
//! `process` is linked to the span that it names, and joins its trace. Without the feature, set the
//! header with [`Message::with_header`], and read it with [`Delivery::text_header`].
//!
//! # Integration tests
//!
//! `bellwether dev -- cargo test` runs the tests beside a local cluster, which [`Client::from_env`]
//! finds. `bellwether dev --chaos -- cargo test` adds failovers.
#![warn(missing_docs)]

// Rustdoc lists the methods of `Client` in this order, so those for applications come first.
mod client;
mod declare;
mod monitor;
#[doc(hidden)]
pub mod settings;
mod stream;

mod accounts;
pub mod admin;
mod amqp;
mod backoff;
#[doc(hidden)]
pub mod backup;
mod balance;
mod browse;
mod cluster;
mod config;
mod consumer;
#[doc(hidden)]
pub mod dialer;
mod dry_run;
mod error;
mod groups;
mod kept;
#[doc(hidden)]
pub mod leftovers;
mod link;
mod login;
mod message;
mod message_state;
mod mock;
mod operations;
pub(crate) mod owned_queue;
mod parameters;
mod pause;
mod policies;
mod producer;
mod properties;
mod property_setters;
mod queue_arguments;
mod received;
#[doc(hidden)]
pub mod recovery;
mod removal;
mod retrying;
mod rpc;
mod runtime;
mod scheduled;
mod search;
mod sessions;
mod spans;
pub mod stats;
mod tls;
mod token;
mod topology;
mod typed;
mod update;
mod upgrade;
mod users;

#[doc(no_inline)]
pub use admin::{MessageFilter, Policy, PolicyName, PolicyOptions, Selection};
pub use bellwether_protocol::arguments::{
    Argument, Arguments, InvalidArguments, MatchMode, Real, X_MATCH,
};
pub use bellwether_protocol::client::{
    Binding, DeadLetters, Deduplication, Destination, ExchangeKind, ExchangeOptions, Lifetime,
    Overflow, QueueClass, QueueCounts, QueueLimits, QueueOptions, QueueSummary, RetryDelays,
    Withheld,
};
pub use bellwether_protocol::groups::{GroupBy, InvalidGroupBy};
pub use bellwether_protocol::headers::{HeaderValue, Headers, InvalidHeaders};
pub use bellwether_protocol::ids::BrokerId;
pub use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
pub use bellwether_protocol::partitions::{Partition, PartitionedStream};
pub use bellwether_protocol::stream::{InvalidPosition, StreamPosition};
#[doc(no_inline)]
pub use bytes::Bytes;
pub use client::{Client, ClientBuilder, Declared, Described, EphemeralQueue};
#[doc(hidden)]
pub use consumer::HandlerLimit;
pub use consumer::{
    Consumer, ConsumerBuilder, Delivery, HandlerError, MockOutcome, Puller, Settled, Step, Verdict,
    Worker, WorkerSummary,
};
pub use error::{
    BindError, ConnectError, ConsumeError, DeclareError, DeleteError, ErrorCode, FlushError,
    InvalidName, Outcome, ProducerError, PublishError, PurgeError, QueryError, SettleError,
    UpdateError,
};
pub use message::{InvalidMessage, Message};
pub use mock::MockBroker;
pub use monitor::{ConnectionState, Counters, Event, Events};
pub use producer::{Confirmation, Producer, ProducerBuilder, Receipt};
pub use properties::MessageProperties;
pub use rpc::{CORRELATION_ID, REPLY_TO, Reply, ReplyError, RequestError};
pub use stream::{
    PartitionMessage, PartitionedProducer, PartitionedReader, ReadError, Reader, ReaderBuilder,
    StreamMessage, StreamOptions,
};
pub use tls::TlsOptions;
pub use typed::{DecodeError, EncodeError, JSON, MSGPACK};
pub use update::QueueUpdate;
