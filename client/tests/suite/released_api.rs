//! Released API: a program written against the public API of the released client and protocol.
//!
//! This file stops compiling if a released item is removed or renamed, if a client method changes
//! its signature, or if an exhaustive type that the client exposes gains a variant or a field. Fix
//! the library in that case, not this file. Frame types, such as `Request` and `Publish`, may grow,
//! so only their names are checked. Only the test at the end runs, and it needs no broker.
#![allow(deprecated, reason = "released names must keep compiling")]
#![allow(dead_code, unused_imports, reason = "these items only have to compile")]

use std::path::Path;
use std::time::Duration;

use bellwether_client::{
    AbsentBroker, Argument, Arguments, Attention, BindError, Binding, BrokerAddress, BrokerId,
    BrokerLife, BrokerStatus, BrowsedMessage, Browser, CORRELATION_ID, Client, ClientBuilder,
    ClusterId, ClusterStatus, CommittedNote, ConnectError, ConsumeError, Consumer, ConsumerBuilder,
    CopyHealth, CopyRole, CopyStatus, Credentials, DeadLetters, DeclareError, Declared,
    DeleteError, Delivery, Described, Destination, Drain, DrainError, ElectionReport, Epoch,
    ErrorCode, ExchangeKind, ExchangeName, ExchangeOptions, ExchangeSummary, FlushError,
    HeaderValue, Headers, Incarnation, InvalidArguments, InvalidMessage, InvalidName,
    InvalidPassword, Lifetime, LiveBroker, MatchMode, Member, Message, MoveError, MoveFailure,
    Moved, Mover, Number, NumberOf, Offset, Outcome, Overflow, Password, Permissions, PlannedMove,
    Policy, PolicyError, PolicyName, PolicyOptions, Producer, ProducerBuilder, ProducerError,
    PublishError, Puller, PurgeError, QueryError, QueueClass, QueueCondition, QueueCounts, QueueId,
    QueueLimits, QueueName, QueueOptions, QueueSummary, REPLY_TO, Real, Receipt, Recover,
    RecoverError, ReplicaStatus, Reply, ReplyError, RequestError, Resigned, RetryDelays,
    RoutingKey, SettingError, SettleError, Settled, StoppedCopy, StoreId, Stuck, StuckQueues,
    TaintCleared, TaintNote, TlsOptions, Troubled, UserError, UserName, UserSummary, UserTag,
    VirtualHost, Withheld, X_MATCH,
};
use bellwether_protocol::headers::InvalidHeaders;
use bytes::Bytes;

/// Every public item of the protocol crate, by its released path.
mod protocol_paths {
    mod root {
        use bellwether_protocol::{CodecError, Frame, FrameCodec, FrameError, Limits, negotiate};
    }

    mod arguments {
        use bellwether_protocol::arguments::{
            ARGUMENTS_BYTES_MAX, ARGUMENTS_MAX, Argument, Arguments, InvalidArguments, MatchMode,
            Real, X_MATCH,
        };
    }

    mod client {
        use bellwether_protocol::client::{
            ACK_TIMEOUT_MS, AbsentBroker, AttachConsumerWith, Attention, BROWSE_BYTES_MAX,
            BROWSE_MESSAGES_MAX, Binding, BrokerFrame, BrokerStatus, Browse, Browsed,
            CLAIM_MESSAGES_MAX, Claim, ClientFrame, ClusterStatus, CommittedNote, ConsumerAttached,
            ConsumerTerms, CopyHealth, CopyRole, CopyStatus, DeadLetters, Deliver, DeliveredRun,
            Destination, Drain, EXTERNAL, ElectionReport, ExchangeKind, ExchangeOptions,
            ExchangeSummary, Extend, Hello, Lifetime, LiveBroker, LoginData, LoginStart,
            MOVE_MESSAGES_MAX, Moved, Number, NumberOf, Overflow, PLAIN, Permissions, PlannedMove,
            Policy, PolicyOptions, Publish, QueueBinding, QueueClass, QueueCondition, QueueCounts,
            QueueLimits, QueueOptions, QueueSummary, ROUTE_UNCERTAIN, Recover, ReplicaStatus,
            Request, Resigned, Response, RetryDelays, SETTLE_RANGES_MAX, Settle, Settlement,
            StoppedCopy, Stuck, StuckQueues, TaintCleared, TaintNote, Troubled, UserSummary,
            UserTag, VERSIONS, Welcome, Withheld,
        };
    }

    mod codec {
        use bellwether_protocol::codec::{CodecError, FrameCodec};
    }

    mod error {
        use bellwether_protocol::error::{
            BrokenInvariant, BrokerAddress, ErrorBody, ErrorCode, Outcome,
        };
    }

    mod frame {
        use bellwether_protocol::frame::{
            FRAME_OVERHEAD_BYTES, Frame, FrameError, HANDSHAKE_FRAME_BYTES_MAX, LENGTH_BYTES,
            Limits, PEER_FRAME_BYTES_MAX, Problem, negotiate,
        };
    }

    mod headers {
        use bellwether_protocol::headers::{HeaderValue, Headers, InvalidHeaders};
    }

    mod ids {
        use bellwether_protocol::ids::{
            BrokerId, BrokerLife, ClusterId, ConsumerHandle, Epoch, Incarnation, Member, Offset,
            OffsetRange, POSITION_MAX, ProducerHandle, QueueId, RequestId, Seq, SeqRange, StoreId,
        };
    }

    mod message {
        use bellwether_protocol::message::{
            ASKING_MESSAGES_MAX, HEADER_NAME_BYTES_MAX, HEADERS_BYTES_MAX, HEADERS_DEPTH_MAX,
            MESSAGE_BYTES_MAX, Message, MessageBlock, MessageBlockBuilder, PRIORITY_MAX,
            Properties, TTL_MS_MAX,
        };
    }

    mod names {
        use bellwether_protocol::names::{
            ExchangeName, InvalidName, NAME_BYTES_MAX, PolicyName, ProducerName, QueueName,
            RoutingKey, UserName, VirtualHost,
        };
    }

    mod peer {
        use bellwether_protocol::peer::{
            AppendRun, CHUNK_BYTES_MAX, Forward, ForwardResult, NoPosition, PeerFrame, PeerHello,
            Position, Purpose, Subscription, VERSIONS,
        };
    }

    mod scram {
        use bellwether_protocol::scram::{
            Asked, Challenge, ClientFirst, Credentials, Expected, ITERATIONS, ITERATIONS_MAX,
            ITERATIONS_MIN, InvalidPassword, MECHANISM, MESSAGE_BYTES_MAX, Password, Pending,
            RANDOM_BYTES, SALT_BYTES_MAX, SaltedPassword, ScramError, read_plain,
        };
    }
}

mod bind_error_methods {
    use super::*;

    fn outcome(this: &BindError) -> Outcome {
        BindError::outcome(this)
    }
}

mod browsed_message_methods {
    use super::*;

    fn body(this: &BrowsedMessage) -> &Bytes {
        BrowsedMessage::body(this)
    }

    fn headers(this: &BrowsedMessage) -> Result<Headers, InvalidHeaders> {
        BrowsedMessage::headers(this)
    }

    fn encoded_headers(this: &BrowsedMessage) -> Option<&Bytes> {
        BrowsedMessage::encoded_headers(this)
    }

    fn offset(this: &BrowsedMessage) -> u64 {
        BrowsedMessage::offset(this)
    }

    fn redelivered(this: &BrowsedMessage) -> bool {
        BrowsedMessage::redelivered(this)
    }

    fn returns(this: &BrowsedMessage) -> u32 {
        BrowsedMessage::returns(this)
    }

    fn time_ms(this: &BrowsedMessage) -> u64 {
        BrowsedMessage::time_ms(this)
    }

    fn exchange(this: &BrowsedMessage) -> &str {
        BrowsedMessage::exchange(this)
    }

    fn routing_key(this: &BrowsedMessage) -> &str {
        BrowsedMessage::routing_key(this)
    }
}

mod browser_methods {
    use super::*;

    fn starting_at(this: Browser, offset: u64) -> Browser {
        Browser::starting_at(this, offset)
    }

    fn page_messages(this: Browser, messages: u32) -> Browser {
        Browser::page_messages(this, messages)
    }

    fn queue_id(this: &Browser) -> Option<QueueId> {
        Browser::queue_id(this)
    }

    fn until(this: &Browser) -> Option<u64> {
        Browser::until(this)
    }

    fn next_offset(this: &Browser) -> u64 {
        Browser::next_offset(this)
    }

    async fn next_page(this: &mut Browser) -> Result<Option<Vec<BrowsedMessage>>, QueryError> {
        Browser::next_page(this).await
    }
}

mod client_methods {
    use super::*;

    fn browse(this: &Client, queue: impl AsRef<str>) -> Result<Browser, QueryError> {
        Client::browse(this, queue)
    }

    async fn request(
        this: &Client,
        queue: impl AsRef<str>,
        message: impl Into<Message>,
        deadline: Duration,
    ) -> Result<Reply, RequestError> {
        Client::request(this, queue, message, deadline).await
    }

    async fn exclusive(this: &Client) -> Result<Consumer, ConsumeError> {
        Client::exclusive(this).await
    }

    async fn connect<A: AsRef<str>>(
        brokers: impl IntoIterator<Item = A>,
    ) -> Result<Client, ConnectError> {
        Client::connect(brokers).await
    }

    fn builder() -> ClientBuilder {
        Client::builder()
    }

    async fn declare(this: &Client, queue: impl AsRef<str>) -> Result<Declared, DeclareError> {
        Client::declare(this, queue).await
    }

    async fn declare_with(
        this: &Client,
        queue: impl AsRef<str>,
        options: QueueOptions,
    ) -> Result<Declared, DeclareError> {
        Client::declare_with(this, queue, options).await
    }

    async fn delete(this: &Client, queue: impl AsRef<str>) -> Result<(), DeleteError> {
        Client::delete(this, queue).await
    }

    async fn delete_with(
        this: &Client,
        queue: impl AsRef<str>,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<(), DeleteError> {
        Client::delete_with(this, queue, if_unused, if_empty).await
    }

    async fn purge(this: &Client, queue: impl AsRef<str>) -> Result<u64, PurgeError> {
        Client::purge(this, queue).await
    }

    async fn describe(this: &Client, queue: impl AsRef<str>) -> Result<Described, QueryError> {
        Client::describe(this, queue).await
    }

    async fn queues(this: &Client) -> Result<Vec<QueueSummary>, QueryError> {
        Client::queues(this).await
    }

    async fn definitions(this: &Client) -> Result<Vec<(QueueName, QueueOptions)>, QueryError> {
        Client::definitions(this).await
    }

    async fn queues_after(
        this: &Client,
        after: impl AsRef<str>,
        limit: u32,
    ) -> Result<Vec<QueueSummary>, QueryError> {
        Client::queues_after(this, after, limit).await
    }

    async fn declare_exchange(
        this: &Client,
        exchange: impl AsRef<str>,
        options: impl Into<ExchangeOptions>,
    ) -> Result<(), DeclareError> {
        Client::declare_exchange(this, exchange, options).await
    }

    async fn delete_exchange(this: &Client, exchange: impl AsRef<str>) -> Result<(), DeleteError> {
        Client::delete_exchange(this, exchange).await
    }

    async fn delete_exchange_with(
        this: &Client,
        exchange: impl AsRef<str>,
        if_unused: bool,
    ) -> Result<(), DeleteError> {
        Client::delete_exchange_with(this, exchange, if_unused).await
    }

    async fn bind(
        this: &Client,
        exchange: impl AsRef<str>,
        queue: impl AsRef<str>,
        routing_key: impl AsRef<str>,
    ) -> Result<(), BindError> {
        Client::bind(this, exchange, queue, routing_key).await
    }

    async fn bind_with(this: &Client, binding: Binding) -> Result<(), BindError> {
        Client::bind_with(this, binding).await
    }

    async fn bind_exchange(
        this: &Client,
        source: impl AsRef<str>,
        destination: impl AsRef<str>,
        routing_key: impl AsRef<str>,
    ) -> Result<(), BindError> {
        Client::bind_exchange(this, source, destination, routing_key).await
    }

    async fn unbind(
        this: &Client,
        exchange: impl AsRef<str>,
        queue: impl AsRef<str>,
        routing_key: impl AsRef<str>,
    ) -> Result<(), BindError> {
        Client::unbind(this, exchange, queue, routing_key).await
    }

    async fn unbind_with(this: &Client, binding: Binding) -> Result<(), BindError> {
        Client::unbind_with(this, binding).await
    }

    fn virtual_host(this: &Client) -> &VirtualHost {
        Client::virtual_host(this)
    }

    fn producer(this: &Client) -> ProducerBuilder {
        Client::producer(this)
    }

    fn consumer(this: &Client, queue: impl Into<String>) -> ConsumerBuilder {
        Client::consumer(this, queue)
    }

    async fn close(this: Client) -> Result<(), FlushError> {
        Client::close(this).await
    }

    async fn cluster_status(this: &Client) -> Result<ClusterStatus, QueryError> {
        Client::cluster_status(this).await
    }

    async fn drain(
        this: &Client,
        broker: BrokerId,
        drain: Option<Drain>,
    ) -> Result<(), DrainError> {
        Client::drain(this, broker, drain).await
    }

    async fn clear_taint(this: &Client, queue: &str, epoch: Epoch) -> Result<(), RecoverError> {
        Client::clear_taint(this, queue, epoch).await
    }

    async fn retire(this: &Client, broker: BrokerId) -> Result<(), DrainError> {
        Client::retire(this, broker).await
    }

    async fn plan(this: &Client) -> Result<(Vec<PlannedMove>, bool), QueryError> {
        Client::plan(this).await
    }

    async fn stuck(
        this: &Client,
        suppose: Option<(BrokerId, Drain)>,
        limit: u32,
    ) -> Result<Stuck, QueryError> {
        Client::stuck(this, suppose, limit).await
    }

    async fn count_objects(this: &Client) -> Result<Vec<Number>, QueryError> {
        Client::count_objects(this).await
    }

    async fn settings(this: &Client) -> Result<Vec<(String, String)>, SettingError> {
        Client::settings(this).await
    }

    async fn change_setting(
        this: &Client,
        key: impl Into<String>,
        value: Option<&str>,
    ) -> Result<(), SettingError> {
        Client::change_setting(this, key, value).await
    }

    async fn cluster_id(this: &Client) -> Result<ClusterId, QueryError> {
        Client::cluster_id(this).await
    }

    async fn queue_condition(
        this: &Client,
        queue: impl AsRef<str>,
    ) -> Result<QueueCondition, QueryError> {
        Client::queue_condition(this, queue).await
    }

    async fn replica_status(
        this: &Client,
        broker: &BrokerAddress,
        queue: impl AsRef<str>,
        count: bool,
        below: Option<Offset>,
        patience: Duration,
    ) -> Result<ReplicaStatus, QueryError> {
        Client::replica_status(this, broker, queue, count, below, patience).await
    }

    async fn attention(
        this: &Client,
        broker: &BrokerAddress,
        limit: u32,
        patience: Duration,
    ) -> Result<Attention, QueryError> {
        Client::attention(this, broker, limit, patience).await
    }

    async fn elections(
        this: &Client,
        queue: Option<&str>,
        limit: u32,
    ) -> Result<Vec<ElectionReport>, QueryError> {
        Client::elections(this, queue, limit).await
    }

    async fn recover(
        this: &Client,
        broker: &BrokerAddress,
        order: Recover,
    ) -> Result<QueueSummary, RecoverError> {
        Client::recover(this, broker, order).await
    }

    async fn set_policy(this: &Client, policy: Policy) -> Result<(), PolicyError> {
        Client::set_policy(this, policy).await
    }

    async fn delete_policy(this: &Client, policy: impl AsRef<str>) -> Result<(), PolicyError> {
        Client::delete_policy(this, policy).await
    }

    async fn policies(this: &Client) -> Result<Vec<Policy>, QueryError> {
        Client::policies(this).await
    }

    async fn exchanges(this: &Client) -> Result<Vec<ExchangeSummary>, QueryError> {
        Client::exchanges(this).await
    }

    async fn bindings(this: &Client, queue: Option<&str>) -> Result<Vec<Binding>, QueryError> {
        Client::bindings(this, queue).await
    }

    async fn bindings_to(
        this: &Client,
        destination: Option<Destination>,
    ) -> Result<Vec<Binding>, QueryError> {
        Client::bindings_to(this, destination).await
    }

    async fn add_user(
        this: &Client,
        user: &UserName,
        password: &Password,
        tags: Vec<UserTag>,
    ) -> Result<(), UserError> {
        Client::add_user(this, user, password, tags).await
    }

    async fn set_password(
        this: &Client,
        user: &UserName,
        password: &Password,
    ) -> Result<(), UserError> {
        Client::set_password(this, user, password).await
    }

    async fn delete_user(this: &Client, user: &UserName, force: bool) -> Result<(), UserError> {
        Client::delete_user(this, user, force).await
    }

    async fn set_tags(
        this: &Client,
        user: &UserName,
        tags: Vec<UserTag>,
        force: bool,
    ) -> Result<(), UserError> {
        Client::set_tags(this, user, tags, force).await
    }

    async fn credentials(this: &Client) -> Result<Vec<(UserName, Credentials)>, QueryError> {
        Client::credentials(this).await
    }

    async fn restore_user(
        this: &Client,
        user: &UserName,
        credentials: Credentials,
        tags: Vec<UserTag>,
    ) -> Result<(), UserError> {
        Client::restore_user(this, user, credentials, tags).await
    }

    async fn restore_password(
        this: &Client,
        user: &UserName,
        credentials: Credentials,
    ) -> Result<(), UserError> {
        Client::restore_password(this, user, credentials).await
    }

    async fn users(this: &Client) -> Result<Vec<UserSummary>, QueryError> {
        Client::users(this).await
    }

    async fn set_permissions(
        this: &Client,
        user: &UserName,
        virtual_host: &VirtualHost,
        permissions: Option<Permissions>,
    ) -> Result<(), UserError> {
        Client::set_permissions(this, user, virtual_host, permissions).await
    }
}

mod client_builder_methods {
    use super::*;

    fn name(this: ClientBuilder, name: impl Into<String>) -> ClientBuilder {
        ClientBuilder::name(this, name)
    }

    fn virtual_host(this: ClientBuilder, virtual_host: impl Into<String>) -> ClientBuilder {
        ClientBuilder::virtual_host(this, virtual_host)
    }

    fn deadline(this: ClientBuilder, deadline: Duration) -> ClientBuilder {
        ClientBuilder::deadline(this, deadline)
    }

    fn heartbeat(this: ClientBuilder, heartbeat: Duration) -> ClientBuilder {
        ClientBuilder::heartbeat(this, heartbeat)
    }

    fn tls(this: ClientBuilder, tls: TlsOptions) -> ClientBuilder {
        ClientBuilder::tls(this, tls)
    }

    fn login(
        this: ClientBuilder,
        user: impl Into<String>,
        password: impl Into<String>,
    ) -> ClientBuilder {
        ClientBuilder::login(this, user, password)
    }

    fn login_by_certificate(this: ClientBuilder) -> ClientBuilder {
        ClientBuilder::login_by_certificate(this)
    }

    async fn connect<A: AsRef<str>>(
        this: ClientBuilder,
        brokers: impl IntoIterator<Item = A>,
    ) -> Result<Client, ConnectError> {
        ClientBuilder::connect(this, brokers).await
    }
}

mod connect_error_methods {
    use super::*;

    fn outcome(this: &ConnectError) -> Outcome {
        ConnectError::outcome(this)
    }
}

mod consume_error_methods {
    use super::*;

    fn outcome(this: &ConsumeError) -> Outcome {
        ConsumeError::outcome(this)
    }
}

mod consumer_methods {
    use super::*;

    async fn next(this: &mut Consumer) -> Option<Result<Delivery, ConsumeError>> {
        Consumer::next(this).await
    }

    fn queue(this: &Consumer) -> &str {
        Consumer::queue(this)
    }

    fn ack_up_to(this: &Consumer, delivery: &Delivery) -> Settled {
        Consumer::ack_up_to(this, delivery)
    }

    fn ack_all(this: &Consumer, deliveries: impl IntoIterator<Item = Delivery>) -> Settled {
        Consumer::ack_all(this, deliveries)
    }

    fn reject_all(this: &Consumer, deliveries: impl IntoIterator<Item = Delivery>) -> Settled {
        Consumer::reject_all(this, deliveries)
    }

    fn return_all(this: &Consumer, deliveries: impl IntoIterator<Item = Delivery>) -> Settled {
        Consumer::return_all(this, deliveries)
    }

    fn move_all(
        this: &Consumer,
        deliveries: impl IntoIterator<Item = Delivery>,
        to: impl AsRef<str>,
    ) -> Result<Settled, InvalidName> {
        Consumer::move_all(this, deliveries, to)
    }

    async fn extend_all(
        this: &Consumer,
        deliveries: impl IntoIterator<Item = &Delivery>,
        time: Duration,
    ) -> Result<(), SettleError> {
        Consumer::extend_all(this, deliveries, time).await
    }

    async fn close(this: Consumer) {
        Consumer::close(this).await
    }
}

mod consumer_builder_methods {
    use super::*;

    fn prefetch(this: ConsumerBuilder, messages: u32) -> ConsumerBuilder {
        ConsumerBuilder::prefetch(this, messages)
    }

    fn prefetch_bytes(this: ConsumerBuilder, bytes: u64) -> ConsumerBuilder {
        ConsumerBuilder::prefetch_bytes(this, bytes)
    }

    fn priority(this: ConsumerBuilder, priority: i16) -> ConsumerBuilder {
        ConsumerBuilder::priority(this, priority)
    }

    fn ack_timeout(this: ConsumerBuilder, time: Duration) -> ConsumerBuilder {
        ConsumerBuilder::ack_timeout(this, time)
    }

    fn moving(this: ConsumerBuilder) -> ConsumerBuilder {
        ConsumerBuilder::moving(this)
    }

    async fn puller(this: ConsumerBuilder) -> Result<Puller, ConsumeError> {
        ConsumerBuilder::puller(this).await
    }

    async fn mover(this: ConsumerBuilder) -> Result<Mover, ConsumeError> {
        ConsumerBuilder::mover(this).await
    }

    async fn start(this: ConsumerBuilder) -> Result<Consumer, ConsumeError> {
        ConsumerBuilder::start(this).await
    }
}

mod declare_error_methods {
    use super::*;

    fn outcome(this: &DeclareError) -> Outcome {
        DeclareError::outcome(this)
    }
}

mod delete_error_methods {
    use super::*;

    fn outcome(this: &DeleteError) -> Outcome {
        DeleteError::outcome(this)
    }
}

mod delivery_methods {
    use super::*;

    fn reply_to(this: &Delivery) -> Option<String> {
        Delivery::reply_to(this)
    }

    async fn reply(this: &Delivery, message: impl Into<Message>) -> Result<(), ReplyError> {
        Delivery::reply(this, message).await
    }

    fn body(this: &Delivery) -> &Bytes {
        Delivery::body(this)
    }

    fn headers(this: &Delivery) -> Result<Headers, InvalidHeaders> {
        Delivery::headers(this)
    }

    fn offset(this: &Delivery) -> u64 {
        Delivery::offset(this)
    }

    fn epoch(this: &Delivery) -> u64 {
        Delivery::epoch(this)
    }

    fn redelivered(this: &Delivery) -> bool {
        Delivery::redelivered(this)
    }

    fn returns(this: &Delivery) -> u32 {
        Delivery::returns(this)
    }

    fn time_ms(this: &Delivery) -> u64 {
        Delivery::time_ms(this)
    }

    fn exchange(this: &Delivery) -> &str {
        Delivery::exchange(this)
    }

    fn routing_key(this: &Delivery) -> &str {
        Delivery::routing_key(this)
    }

    fn ack(this: Delivery) -> Settled {
        Delivery::ack(this)
    }

    fn reject(this: Delivery) -> Settled {
        Delivery::reject(this)
    }

    fn return_(this: Delivery) -> Settled {
        Delivery::return_(this)
    }

    async fn extend(this: &Delivery, time: Duration) -> Result<(), SettleError> {
        Delivery::extend(this, time).await
    }
}

mod drain_error_methods {
    use super::*;

    fn outcome(this: &DrainError) -> Outcome {
        DrainError::outcome(this)
    }
}

mod flush_error_methods {
    use super::*;

    fn outcome(this: &FlushError) -> Outcome {
        FlushError::outcome(this)
    }
}

mod message_methods {
    use super::*;

    fn new(body: impl Into<Bytes>) -> Message {
        Message::new(body)
    }

    fn with_body(this: Message, body: impl Into<Bytes>) -> Message {
        Message::with_body(this, body)
    }

    fn with_ttl(this: Message, ttl: Duration) -> Result<Message, InvalidMessage> {
        Message::with_ttl(this, ttl)
    }

    fn with_priority(this: Message, priority: u8) -> Result<Message, InvalidMessage> {
        Message::with_priority(this, priority)
    }

    fn to_exchange(this: Message, exchange: impl AsRef<str>) -> Result<Message, InvalidMessage> {
        Message::to_exchange(this, exchange)
    }

    fn with_key(this: Message, routing_key: impl AsRef<str>) -> Result<Message, InvalidMessage> {
        Message::with_key(this, routing_key)
    }

    fn with_header(
        this: Message,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<Message, InvalidMessage> {
        Message::with_header(this, name, value)
    }

    fn with_encoded_headers(this: Message, headers: Bytes) -> Result<Message, InvalidMessage> {
        Message::with_encoded_headers(this, headers)
    }

    fn with_headers(this: Message, headers: Headers) -> Result<Message, InvalidMessage> {
        Message::with_headers(this, headers)
    }

    fn size(this: &Message) -> usize {
        Message::size(this)
    }
}

mod move_error_methods {
    use super::*;

    fn outcome(this: &MoveError) -> Outcome {
        MoveError::outcome(this)
    }
}

mod move_failure_methods {
    use super::*;

    fn outcome(this: &MoveFailure) -> Outcome {
        MoveFailure::outcome(this)
    }
}

mod mover_methods {
    use super::*;

    async fn move_to(
        this: &mut Mover,
        offsets: impl IntoIterator<Item = u64>,
        to: impl AsRef<str>,
    ) -> Result<u64, MoveError> {
        Mover::move_to(this, offsets, to).await
    }

    async fn close(this: Mover) {
        Mover::close(this).await
    }
}

mod policy_error_methods {
    use super::*;

    fn outcome(this: &PolicyError) -> Outcome {
        PolicyError::outcome(this)
    }
}

mod producer_methods {
    use super::*;

    async fn send(this: &Producer, message: impl Into<Message>) -> Result<Receipt, PublishError> {
        Producer::send(this, message).await
    }

    async fn send_and_confirm(
        this: &Producer,
        message: impl Into<Message>,
    ) -> Result<(), PublishError> {
        Producer::send_and_confirm(this, message).await
    }

    async fn flush(this: &Producer) -> Result<(), FlushError> {
        Producer::flush(this).await
    }

    async fn close(this: Producer) -> Result<(), FlushError> {
        Producer::close(this).await
    }

    fn withheld(this: &Producer) -> Option<Withheld> {
        Producer::withheld(this)
    }

    fn obstacle(this: &Producer) -> Option<String> {
        Producer::obstacle(this)
    }

    fn name(this: &Producer) -> &str {
        Producer::name(this)
    }
}

mod producer_builder_methods {
    use super::*;

    fn exchange(this: ProducerBuilder, exchange: impl Into<String>) -> ProducerBuilder {
        ProducerBuilder::exchange(this, exchange)
    }

    fn routing_key(this: ProducerBuilder, routing_key: impl Into<String>) -> ProducerBuilder {
        ProducerBuilder::routing_key(this, routing_key)
    }

    fn to_queue(this: ProducerBuilder, queue: impl Into<String>) -> ProducerBuilder {
        ProducerBuilder::to_queue(this, queue)
    }

    fn named(this: ProducerBuilder, name: impl Into<String>, next: u64) -> ProducerBuilder {
        ProducerBuilder::named(this, name, next)
    }

    fn window(this: ProducerBuilder, messages: usize) -> ProducerBuilder {
        ProducerBuilder::window(this, messages)
    }

    fn window_bytes(this: ProducerBuilder, bytes: usize) -> ProducerBuilder {
        ProducerBuilder::window_bytes(this, bytes)
    }

    fn deadline(this: ProducerBuilder, deadline: Duration) -> ProducerBuilder {
        ProducerBuilder::deadline(this, deadline)
    }

    fn fail_fast(this: ProducerBuilder) -> ProducerBuilder {
        ProducerBuilder::fail_fast(this)
    }

    fn mandatory(this: ProducerBuilder) -> ProducerBuilder {
        ProducerBuilder::mandatory(this)
    }

    async fn start(this: ProducerBuilder) -> Result<Producer, ProducerError> {
        ProducerBuilder::start(this).await
    }
}

mod producer_error_methods {
    use super::*;

    fn outcome(this: &ProducerError) -> Outcome {
        ProducerError::outcome(this)
    }
}

mod publish_error_methods {
    use super::*;

    fn outcome(this: &PublishError) -> Outcome {
        PublishError::outcome(this)
    }
}

mod puller_methods {
    use super::*;

    async fn get(
        this: &mut Puller,
        most: u32,
        wait: Duration,
    ) -> Result<Vec<Delivery>, ConsumeError> {
        Puller::get(this, most, wait).await
    }

    async fn close(this: Puller) {
        Puller::close(this).await
    }
}

mod purge_error_methods {
    use super::*;

    fn outcome(this: &PurgeError) -> Outcome {
        PurgeError::outcome(this)
    }
}

mod query_error_methods {
    use super::*;

    fn outcome(this: &QueryError) -> Outcome {
        QueryError::outcome(this)
    }
}

mod receipt_methods {
    use super::*;

    async fn queues(this: Receipt) -> Result<Option<u32>, PublishError> {
        Receipt::queues(this).await
    }

    fn sequence(this: &Receipt) -> u64 {
        Receipt::sequence(this)
    }
}

mod recover_error_methods {
    use super::*;

    fn outcome(this: &RecoverError) -> Outcome {
        RecoverError::outcome(this)
    }
}

mod reply_methods {
    use super::*;

    fn body(this: &Reply) -> &Bytes {
        Reply::body(this)
    }

    fn headers(this: &Reply) -> Result<Headers, InvalidHeaders> {
        Reply::headers(this)
    }
}

mod reply_error_methods {
    use super::*;

    fn outcome(this: &ReplyError) -> Outcome {
        ReplyError::outcome(this)
    }

    fn is_worth_retrying(this: &ReplyError) -> bool {
        ReplyError::is_worth_retrying(this)
    }
}

mod request_error_methods {
    use super::*;

    fn outcome(this: &RequestError) -> Outcome {
        RequestError::outcome(this)
    }
}

mod setting_error_methods {
    use super::*;

    fn outcome(this: &SettingError) -> Outcome {
        SettingError::outcome(this)
    }
}

mod settle_error_methods {
    use super::*;

    fn outcome(this: &SettleError) -> Outcome {
        SettleError::outcome(this)
    }
}

mod settled_methods {
    use super::*;

    fn epoch(this: &Settled) -> Option<u64> {
        Settled::epoch(this)
    }
}

mod tls_options_methods {
    use super::*;

    fn new() -> TlsOptions {
        TlsOptions::new()
    }

    fn ca_file(this: TlsOptions, path: impl AsRef<Path>) -> TlsOptions {
        TlsOptions::ca_file(this, path)
    }

    fn crl_file(this: TlsOptions, path: impl AsRef<Path>) -> TlsOptions {
        TlsOptions::crl_file(this, path)
    }

    fn certificate(
        this: TlsOptions,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> TlsOptions {
        TlsOptions::certificate(this, certificate, key)
    }

    fn server_name(this: TlsOptions, name: impl Into<String>) -> TlsOptions {
        TlsOptions::server_name(this, name)
    }
}

mod user_error_methods {
    use super::*;

    fn outcome(this: &UserError) -> Outcome {
        UserError::outcome(this)
    }
}

/// Every exhaustive enum and struct that the client exports, matched without a wildcard.
mod exhaustive_types {
    use super::*;

    fn headers(value: Headers) {
        let Headers(_) = value;
    }

    fn absent_broker(value: AbsentBroker) {
        let AbsentBroker { broker: _, copies: _, drain: _ } = value;
    }

    fn argument(value: Argument) {
        match value {
            Argument::Present
            | Argument::Bool(_)
            | Argument::Number(_)
            | Argument::Real(_)
            | Argument::Text(_) => {}
        }
    }

    fn attention(value: Attention) {
        let Attention {
            broker: _,
            store_failed: _,
            disk_full: _,
            stopped: _,
            stopped_count: _,
            without_leader: _,
            tainted: _,
            below_min_isr: _,
            under_replicated: _,
            disk_low: _,
            damage: _,
            disk_stalled: _,
            journal_starved: _,
            memory_above_limit: _,
            certificate_refused: _,
            certificate_ends: _,
        } = value;
    }

    fn binding(value: Binding) {
        let Binding { exchange: _, destination: _, routing_key: _, arguments: _ } = value;
    }

    fn broker_address(value: BrokerAddress) {
        let BrokerAddress { broker: _, address: _ } = value;
    }

    fn broker_id(value: BrokerId) {
        let BrokerId(_) = value;
    }

    fn broker_life(value: BrokerLife) {
        let BrokerLife { broker: _, incarnation: _ } = value;
    }

    fn broker_status(value: BrokerStatus) {
        let BrokerStatus { address: _, incarnation: _, version: _, leads: _, copies: _, drain: _ } =
            value;
    }

    fn cluster_id(value: ClusterId) {
        let ClusterId(_) = value;
    }

    fn cluster_status(value: ClusterStatus) {
        let ClusterStatus {
            cluster: _,
            brokers: _,
            coordinator_connected: _,
            session_timeout_ms: _,
            queues: _,
            queues_without_leader: _,
            queues_under_replicated: _,
            absent: _,
            controller: _,
            tombstones: _,
        } = value;
    }

    fn committed_note(value: CommittedNote) {
        let CommittedNote { end: _, enqueued: _, settled: _, at_ms: _, term: _ } = value;
    }

    fn copy_health(value: CopyHealth) {
        let CopyHealth { member: _, in_sync: _, gone: _, durable: _ } = value;
    }

    fn copy_role(value: CopyRole) {
        match value {
            CopyRole::Waits
            | CopyRole::Follows
            | CopyRole::Stands
            | CopyRole::Leads
            | CopyRole::Serves
            | CopyRole::Fetches
            | CopyRole::Stopped => {}
        }
    }

    fn copy_status(value: CopyStatus) {
        let CopyStatus {
            member: _,
            role: _,
            why: _,
            starved: _,
            last_epoch: _,
            log_start: _,
            log_end: _,
            durable: _,
            high_watermark: _,
            heard_committed: _,
            enqueued: _,
            counted: _,
            last_message_ms: _,
            others: _,
            epoch_start: _,
            enqueued_below: _,
        } = value;
    }

    fn credentials(value: Credentials) {
        let Credentials { salt: _, iterations: _, stored_key: _, server_key: _ } = value;
    }

    fn dead_letters(value: DeadLetters) {
        let DeadLetters { exchange: _, routing_key: _ } = value;
    }

    fn declared(value: Declared) {
        let Declared { created: _, queue: _, warning: _ } = value;
    }

    fn described(value: Described) {
        let Described { queue: _, counts: _ } = value;
    }

    fn destination(value: Destination) {
        match value {
            Destination::Queue(_) | Destination::Exchange(_) => {}
        }
    }

    fn drain(value: Drain) {
        match value {
            Drain::Leaderships | Drain::Copies => {}
        }
    }

    fn election_report(value: ElectionReport) {
        let ElectionReport {
            virtual_host: _,
            queue: _,
            epoch: _,
            at_ms: _,
            from: _,
            to: _,
            trigger: _,
            why: _,
            took_ms: _,
        } = value;
    }

    fn epoch(value: Epoch) {
        let Epoch(_) = value;
    }

    fn error_code(value: ErrorCode) {
        match value {
            ErrorCode::MalformedFrame
            | ErrorCode::FrameTooLarge
            | ErrorCode::UnsupportedVersion
            | ErrorCode::UnexpectedFrame
            | ErrorCode::HeartbeatMissed
            | ErrorCode::ShuttingDown
            | ErrorCode::ConnectionLimit
            | ErrorCode::LoginRefused
            | ErrorCode::LoginRequired
            | ErrorCode::LoginUnavailable
            | ErrorCode::FrameTimeout
            | ErrorCode::TooManyConnections
            | ErrorCode::TooManyHandshakes
            | ErrorCode::BrokerLimit
            | ErrorCode::InvalidName
            | ErrorCode::InvalidOption
            | ErrorCode::NoSuchQueue
            | ErrorCode::NoSuchExchange
            | ErrorCode::OptionsDiffer
            | ErrorCode::InUse
            | ErrorCode::NotAllowed
            | ErrorCode::TooFewBrokers
            | ErrorCode::AccessRefused
            | ErrorCode::NoSuchUser
            | ErrorCode::UserExists
            | ErrorCode::LimitReached
            | ErrorCode::MessageTooLarge
            | ErrorCode::NoSuchProducer
            | ErrorCode::ProducerForgotten
            | ErrorCode::OutOfSequence
            | ErrorCode::DiskFull
            | ErrorCode::Unconfirmed
            | ErrorCode::CreditExceeded
            | ErrorCode::Unroutable
            | ErrorCode::Rerouted
            | ErrorCode::QueueFull
            | ErrorCode::NoSuchConsumer
            | ErrorCode::Stale
            | ErrorCode::Unsettled
            | ErrorCode::NotLeader
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::CoordinatorUnavailable
            | ErrorCode::QueueStopped
            | ErrorCode::TimedOut
            | ErrorCode::SettingRefused
            | ErrorCode::Internal
            | ErrorCode::Changed
            | ErrorCode::InSyncCopyLives
            | ErrorCode::CopyUnusable
            | ErrorCode::NothingToRecover
            | ErrorCode::TlsExpected
            | ErrorCode::TlsUnexpected
            | ErrorCode::WrongCertificate
            | ErrorCode::Other(_) => {}
        }
    }

    fn exchange_kind(value: ExchangeKind) {
        match value {
            ExchangeKind::Direct
            | ExchangeKind::Fanout
            | ExchangeKind::Topic
            | ExchangeKind::Headers => {}
        }
    }

    fn exchange_options(value: ExchangeOptions) {
        let ExchangeOptions { kind: _, internal: _, auto_delete: _, alternate: _ } = value;
    }

    fn exchange_summary(value: ExchangeSummary) {
        let ExchangeSummary { name: _, options: _, bindings: _, policy: _, given_alternate: _ } =
            value;
    }

    fn flush_error(value: FlushError) {
        let FlushError { failed: _, first: _ } = value;
    }

    fn header_value(value: HeaderValue) {
        match value {
            HeaderValue::Nil
            | HeaderValue::Bool(_)
            | HeaderValue::UInt(_)
            | HeaderValue::Int(_)
            | HeaderValue::Float(_)
            | HeaderValue::Text(_)
            | HeaderValue::Binary(_)
            | HeaderValue::List(_)
            | HeaderValue::Map(_) => {}
        }
    }

    fn incarnation(value: Incarnation) {
        let Incarnation(_) = value;
    }

    fn invalid_arguments(value: InvalidArguments) {
        match value {
            InvalidArguments::Match { found: _ }
            | InvalidArguments::Nothing { mode: _ }
            | InvalidArguments::Value { name: _, found: _ }
            | InvalidArguments::Name { bytes: _ }
            | InvalidArguments::TooMany { count: _ }
            | InvalidArguments::TooLong { bytes: _ } => {}
        }
    }

    fn invalid_name(value: InvalidName) {
        match value {
            InvalidName::Empty { what: _ }
            | InvalidName::TooLong { what: _, bytes: _ }
            | InvalidName::ControlCharacter { what: _, name: _ } => {}
        }
    }

    fn invalid_password(value: InvalidPassword) {
        match value {
            InvalidPassword::Empty
            | InvalidPassword::TooLong { bytes: _ }
            | InvalidPassword::Forbidden => {}
        }
    }

    fn lifetime(value: Lifetime) {
        let Lifetime { expires_ms: _, auto_delete: _ } = value;
    }

    fn live_broker(value: LiveBroker) {
        let LiveBroker { life: _, address: _ } = value;
    }

    fn match_mode(value: MatchMode) {
        match value {
            MatchMode::All | MatchMode::Any | MatchMode::AllWithX | MatchMode::AnyWithX => {}
        }
    }

    fn member(value: Member) {
        let Member { broker: _, store: _ } = value;
    }

    fn move_error(value: MoveError) {
        let MoveError { moved: _, why: _ } = value;
    }

    fn moved(value: Moved) {
        match value {
            Moved::Leadership | Moved::Copy => {}
        }
    }

    fn number(value: Number) {
        let Number { of: _, used: _, most: _ } = value;
    }

    fn number_of(value: NumberOf) {
        match value {
            NumberOf::Queues
            | NumberOf::DeletedQueues
            | NumberOf::Exchanges
            | NumberOf::Bindings
            | NumberOf::BindingsOfQueue
            | NumberOf::Other(_) => {}
        }
    }

    fn offset(value: Offset) {
        let Offset(_) = value;
    }

    fn outcome(value: Outcome) {
        match value {
            Outcome::NotDone | Outcome::Unknown => {}
        }
    }

    fn overflow(value: Overflow) {
        match value {
            Overflow::DropHead | Overflow::RejectPublish => {}
        }
    }

    fn permissions(value: Permissions) {
        let Permissions { configure: _, write: _, read: _ } = value;
    }

    fn planned_move(value: PlannedMove) {
        let PlannedMove { virtual_host: _, queue: _, what: _, from: _, to: _ } = value;
    }

    fn policy(value: Policy) {
        let Policy { name: _, pattern: _, priority: _, options: _ } = value;
    }

    fn policy_options(value: PolicyOptions) {
        let PolicyOptions { limits: _, dead_letters: _, expires_ms: _, alternate: _ } = value;
    }

    fn queue_class(value: QueueClass) {
        match value {
            QueueClass::Bulk | QueueClass::Standard | QueueClass::Vital => {}
        }
    }

    fn queue_condition(value: QueueCondition) {
        let QueueCondition {
            queue: _,
            version: _,
            fresh: _,
            leader: _,
            isr: _,
            replicas_wanted: _,
            min_isr_wanted: _,
            live: _,
            resigned: _,
            committed: _,
            taint: _,
            drained: _,
        } = value;
    }

    fn queue_counts(value: QueueCounts) {
        let QueueCounts {
            enqueued: _,
            ready: _,
            delivered: _,
            settled: _,
            purged: _,
            consumers: _,
            bytes: _,
            high_watermark: _,
            log_end: _,
            expired: _,
            undeliverable: _,
            dropped: _,
            dead_lettered: _,
            dead_letters_waiting: _,
            delayed: _,
        } = value;
    }

    fn queue_id(value: QueueId) {
        let QueueId(_) = value;
    }

    fn queue_limits(value: QueueLimits) {
        let QueueLimits {
            message_ttl_ms: _,
            delivery_limit: _,
            max_length: _,
            max_bytes: _,
            overflow: _,
            max_priority: _,
            retries: _,
        } = value;
    }

    fn queue_options(value: QueueOptions) {
        let QueueOptions {
            replicas: _,
            min_isr: _,
            strict: _,
            class: _,
            single_active_consumer: _,
            limits: _,
            dead_letters: _,
            lifetime: _,
        } = value;
    }

    fn queue_summary(value: QueueSummary) {
        let QueueSummary {
            name: _,
            id: _,
            replicas: _,
            in_sync: _,
            min_isr: _,
            leader: _,
            epoch: _,
            class: _,
            tainted: _,
            single_active_consumer: _,
            limits: _,
            dead_letters: _,
            lifetime: _,
            policy: _,
        } = value;
    }

    fn recover(value: Recover) {
        let Recover {
            queue: _,
            version: _,
            last_epoch: _,
            log_end: _,
            given_up: _,
            lost: _,
            more: _,
        } = value;
    }

    fn replica_status(value: ReplicaStatus) {
        let ReplicaStatus { broker: _, copy: _ } = value;
    }

    fn resigned(value: Resigned) {
        let Resigned { by: _, why: _ } = value;
    }

    fn retry_delays(value: RetryDelays) {
        let RetryDelays { first_ms: _, factor_percent: _, jitter_percent: _, most_ms: _ } = value;
    }

    fn stopped_copy(value: StoppedCopy) {
        let StoppedCopy { virtual_host: _, queue: _, why: _ } = value;
    }

    fn store_id(value: StoreId) {
        let StoreId(_) = value;
    }

    fn stuck(value: Stuck) {
        let Stuck { takers: _, queues: _ } = value;
    }

    fn stuck_queues(value: StuckQueues) {
        let StuckQueues { what: _, missing: _, copies: _, queues: _ } = value;
    }

    fn taint_cleared(value: TaintCleared) {
        let TaintCleared { at_ms: _, by: _ } = value;
    }

    fn taint_note(value: TaintNote) {
        let TaintNote { epoch: _, by: _, at_ms: _, end: _, lost: _, more: _, cleared: _ } = value;
    }

    fn troubled(value: Troubled) {
        let Troubled { count: _, first: _ } = value;
    }

    fn user_summary(value: UserSummary) {
        let UserSummary { user: _, tags: _, permissions: _ } = value;
    }

    fn user_tag(value: UserTag) {
        match value {
            UserTag::Administrator | UserTag::Monitoring => {}
        }
    }

    fn withheld(value: Withheld) {
        match value {
            Withheld::Memory | Withheld::Other(_) => {}
        }
    }
}

#[test]
fn deprecated_alias_returns_the_same_value_as_the_new_name() {
    let broker = BrokerId(1);
    assert_eq!(Attention::calm(broker), bellwether_client::HealthReport::healthy(broker));
}
