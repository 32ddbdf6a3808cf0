//! The Rust client for Bellwether, a highly available message broker.
//!
//! [`Client`] connects to any broker in a cluster and discovers the others. [`Producer`] publishes
//! messages, [`Consumer`] is a stream of [`Delivery`]s, and [`Worker`] runs a handler for each of
//! them. All of them handle failover automatically: they find the new leader and resend whatever
//! was unconfirmed. Brokers deduplicate resent messages. Delivery to consumers is at-least-once.
//!
//! Every operation has one of three outcomes:
//!
//! - *done*: it succeeded.
//! - *not done*: it failed and definitely had no effect.
//! - *unknown*: the connection or the leader was lost partway, so it may have taken effect.
//!
//! An error's `outcome()` method distinguishes the last two. Dropping a future makes its outcome
//! unknown, unless the method says that it is cancel safe.
//!
//! Connections, producers and consumers have background tasks on the Tokio runtime that started
//! them. If it shuts down, the producers and consumers fail with that cause, and the client
//! connects again on the runtime of its next call.
//!
//! ```no_run
//! use bellwether_client::{Client, Verdict};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(["127.0.0.1:7400", "127.0.0.1:7401", "127.0.0.1:7402"]).await?;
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
#![warn(missing_docs)]

mod accounts;
mod admin;
mod amqp;
mod backoff;
#[doc(hidden)]
pub mod backup;
mod balance;
mod browse;
mod client;
mod cluster;
mod config;
mod consumer;
mod deduplication;
#[doc(hidden)]
pub mod dialer;
mod dry_run;
mod error;
mod groups;
#[doc(hidden)]
pub mod leftovers;
mod link;
mod lock;
mod login;
mod message;
pub(crate) mod owned_queue;
mod parameters;
mod pause;
mod policies;
mod producer;
mod properties;
mod property_setters;
mod received;
#[doc(hidden)]
pub mod recovery;
mod removal;
mod rpc;
mod runtime;
mod scheduled;
mod search;
mod sessions;
pub mod stats;
mod stream;
mod tls;
mod token;
mod topology;
mod typed;
mod upgrade;
mod users;

pub use bellwether_protocol::arguments::{
    Argument, Arguments, InvalidArguments, MatchMode, Real, X_MATCH,
};
pub use bellwether_protocol::client::SalvageReport;
pub use bellwether_protocol::client::{
    AbsentBroker, AffectedQueues, AmqpDeclaration, Attention, Backlog, Binding, BrokerStatus,
    ClusterStatus, CommittedNote, CopyHealth, CopyRole, CopyStatus, DeadLetters, Destination,
    Drain, DryRun, ElectionReport, ExchangeKind, ExchangeOptions, ExchangeSummary, FollowerHealth,
    HealthReport, Lifetime, LiveBroker, MoveKind, MoveProgress, Moved, Number, NumberOf, Overflow,
    Permissions, PlannedMove, Policy, PolicyOptions, QueueClass, QueueCondition, QueueCounts,
    QueueLimits, QueueOptions, QueueSummary, QuotaKind, QuotaUsage, Recover, ReplicaDetail,
    ReplicaRole, ReplicaStatus, Resigned, RetryDelays, StoppedCopy, StoppedReplica, Stuck,
    StuckQueues, TaintCleared, TaintNote, Troubled, UserSummary, UserTag, Withheld,
};
pub use bellwether_protocol::client::{
    Account, AccountUpdate, ApplyTo, Component, Grant, Parameter, PolicyDetails, Put, PutOutcome,
    TopicPermission, VirtualHostOptions, VirtualHostSummary, limit, tag,
};
pub use bellwether_protocol::client::{
    BalanceReport, BrokerUsage, MoveDetail, Placement, PlacementChange,
};
pub use bellwether_protocol::client::{Basis, InvalidBasis};
pub use bellwether_protocol::client::{
    CursorSummary, RetainedMessage, ScheduledMessage, ScheduledPage, SessionSummary, StreamReport,
    TopicPage, TopicQuery, TopicTotals,
};
pub use bellwether_protocol::client::{ExchangeDetails, TopologyQuery};
pub use bellwether_protocol::error::BrokerAddress;
pub use bellwether_protocol::groups::{GroupBy, InvalidGroupBy};
pub use bellwether_protocol::headers::{HeaderValue, Headers};
pub use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, BrokerLife, ClusterId, Epoch, Incarnation, Member, Offset,
    QueueId, StoreId,
};
pub use bellwether_protocol::names::{
    CursorName, ExchangeName, ParameterName, PolicyName, QueueName, RoutingKey, UserName,
    VirtualHost,
};
pub use bellwether_protocol::partitions::{Partition, PartitionedStream};
pub use bellwether_protocol::scram::{Credentials, InvalidPassword, Password};
pub use bellwether_protocol::secret::{HashAlgorithm, InvalidSecret, PasswordHash, Secret};
pub use bellwether_protocol::stream::{InvalidPosition, StreamPosition};
pub use browse::{BrowsedMessage, Browser};
pub use client::{Client, ClientBuilder, Declared, Described, EphemeralQueue};
pub use consumer::{
    Consumer, ConsumerBuilder, Delivery, Mover, Puller, Settled, Verdict, Worker, WorkerSummary,
};
pub use deduplication::Deduplication;
pub use dry_run::DryRunAnswer;
pub use error::{
    BindError, ConnectError, ConsumeError, DeclareError, DeleteError, DrainError, ErrorCode,
    FlushError, InvalidName, ManageError, MoveError, MoveFailure, Outcome, PauseError, PlaceError,
    PolicyError, ProducerError, PublishError, PurgeError, QueryError, RecoverError, SettingError,
    SettleError, UpgradeError, UserError,
};
pub use groups::{Group, Groups};
pub use message::{InvalidMessage, Message};
pub use producer::{Confirmation, Producer, ProducerBuilder, Receipt};
pub use properties::MessageProperties;
pub use rpc::{CORRELATION_ID, REPLY_TO, Reply, ReplyError, RequestError};
pub use scheduled::Selection;
pub use search::{MessageFilter, Search, SearchPage};
pub use stream::{
    PartitionMessage, PartitionedProducer, PartitionedReader, ReadError, Reader, ReaderBuilder,
    StreamMessage, StreamOptions,
};
pub use tls::TlsOptions;
pub use typed::{DecodeError, EncodeError, JSON, MSGPACK};
pub use upgrade::FinalizedUpgrade;
