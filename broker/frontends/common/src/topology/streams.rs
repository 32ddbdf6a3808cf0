//! Partitioned streams, groups and stored offsets, for a client that tracks its own position.

use std::sync::Arc;

use bellwether_amqp::{Exception, Table, arguments_json, queue_options};
use bellwether_cluster::relay::{Membership, OnStoreFailure, Store, SubscribeOptions};
use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_protocol::client::StreamReport;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, POSITION_MAX, QueueId};
use bellwether_protocol::names::{CursorName, ExchangeName, QueueName, RoutingKey};
use bellwether_protocol::partitions::{GroupMember, Partition, next_rank};
use bellwether_protocol::stream::{CURSORS_MAX, ReadTerms, StreamPosition};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::names::QueueKind;

use super::{Client, PartitionedDeclaration, Partitions};

impl Client {
    /// Creates a partitioned stream whose partitions have these queue `arguments`. Returns `false`
    /// if it existed.
    pub async fn declare_partitioned(
        &self,
        name: &ExchangeName,
        partitions: Vec<Partition>,
        arguments: &Table,
    ) -> Result<bool, ErrorBody> {
        let invalid = |error: Exception| ErrorBody::not_done(ErrorCode::InvalidOption, error.text);
        let options =
            queue_options(name.as_str(), &self.host, false, arguments).map_err(invalid)?;
        let arguments = arguments_json(arguments).map_err(invalid)?;
        let declaration = AmqpDeclaration { durable: true, arguments, ..Default::default() };
        let wanted =
            PartitionedDeclaration { name: name.clone(), partitions, options, declaration };
        self.service.topology.retry(|| self.partitioned().declare(&wanted)).await
    }

    pub async fn delete_partitioned(&self, name: &ExchangeName) -> Result<(), ErrorBody> {
        self.service.topology.retry(|| self.partitioned().delete(name)).await
    }

    /// The partitions in order. It fails while one is missing.
    pub async fn partitions(&self, name: &ExchangeName) -> Result<Vec<Partition>, ErrorBody> {
        let found = self.partitioned().find(name).await?;
        found.check_complete()?;
        Ok(found.partitions)
    }

    /// The streams to which the exchange `name` routes `key`, as it would over AMQP.
    pub async fn routed_streams(
        &self,
        name: &ExchangeName,
        key: RoutingKey,
    ) -> Result<Vec<QueueName>, ErrorBody> {
        match self.partitions(name).await {
            // An exchange needs no ordered partitions to route.
            Err(ErrorBody { code: ErrorCode::NoSuchExchange, .. }) | Ok(_) => {}
            Err(error) => return Err(error),
        }
        let catalog = &self.service.catalog;
        let queues = catalog.route_keys(&self.host, name, &[key], None)?.queues.into_iter();
        let streams = queues.filter(|id| QueueKind::of(*id).is_stream() && !is_topic_log_id(*id));
        let mut names = Vec::from_iter(streams.filter_map(|id| catalog.queue_name(id)));
        names.sort_unstable();
        Ok(names)
    }

    /// Stores the offset of the last processed message in the background. Its cursor is one higher.
    pub fn store_offset(
        &self,
        stream: (QueueId, &QueueName),
        name: CursorName,
        offset: u64,
        on_failure: &OnStoreFailure,
    ) -> Result<(), ErrorBody> {
        self.admission.consume_queue(stream.1)?;
        // Clients with signed offsets store -1 before their first message.
        let next = offset.wrapping_add(1);
        if next > POSITION_MAX {
            let text = format!("a stored offset must be below {POSITION_MAX}");
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        let relay = &self.service.relay;
        let sent_ms =
            self.service.cluster_time.agreed().map(|it| it.time_ms(relay.earliest_send()));
        let store = Store { offset: Offset(next), sent_ms, on_failure: Arc::clone(on_failure) };
        relay.store_offset(&self.host, stream, name, store)
    }

    /// The stored offset, after the stores that any broker has received.
    pub async fn query_offset(
        &self,
        stream: (QueueId, &QueueName),
        name: &CursorName,
    ) -> Result<Option<u64>, ErrorBody> {
        let relay = &self.service.relay;
        if !relay.flush_offsets(stream.0).await {
            // The stores may be waiting for a leader, and must not be overtaken once there is one.
            self.describe_stream(stream, None).await?;
            relay.flush_offsets(stream.0).await;
        }
        let cursors = self.describe_stream(stream, Some(name)).await?.cursors;
        let found = cursors.iter().find(|cursor| cursor.name == *name);
        if found.is_some_and(|cursor| cursor.replays) {
            relay.announce_replay(stream.0, self.application(), name.clone()).await;
        }
        Ok(found.and_then(|cursor| cursor.offset.checked_sub(1)))
    }

    /// Whether this application has just queried a cursor that is still at offset 0.
    pub async fn has_queried_replay(
        &self,
        stream: (QueueId, &QueueName),
    ) -> Result<bool, ErrorBody> {
        let relay = &self.service.relay;
        let mut names = relay.expected_replays(stream.0, &self.application());
        if names.is_empty() {
            return Ok(false);
        }
        names.truncate(CURSORS_MAX);
        let report = relay.describe_stream(&self.host, stream, names.clone()).await?;
        Ok(report.cursors.iter().any(|cursor| cursor.replays && names.contains(&cursor.name)))
    }

    /// What the connections of one application have in common.
    fn application(&self) -> String {
        let user = self.admission.user().map_or("", |user| user.name.as_str());
        match self.admission.client_address().map(|address| address.to_canonical()) {
            Some(address) if !address.is_loopback() => format!("{user}@{address}"),
            Some(_) | None => user.to_owned(),
        }
    }

    /// A stream's committed offsets, and `cursor` if it has that.
    pub async fn describe_stream(
        &self,
        stream: (QueueId, &QueueName),
        cursor: Option<&CursorName>,
    ) -> Result<StreamReport, ErrorBody> {
        self.admission.consume_queue(stream.1)?;
        self.service
            .relay
            .describe_stream(&self.host, stream, Vec::from_iter(cursor.cloned()))
            .await
    }

    /// Joins a group as a single active consumer. Such clients open a connection for each partition
    /// or broker, so they are ranked by when they subscribe.
    pub async fn join_group(
        &self,
        stream: (QueueId, &QueueName),
        name: CursorName,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> Result<Membership, ErrorBody> {
        self.admission.consume_queue(stream.1)?;
        let member = GroupMember { rank: (next_rank(), self.rank), chooses_offset: true };
        let terms = ReadTerms {
            reader: rand::random(),
            start: StreamPosition::First,
            cursor: Some(name),
            member: Some(member),
            ..ReadTerms::default()
        };
        let options = SubscribeOptions {
            prefetch: 1,
            priority: 0,
            exclusive: false,
            pulls: false,
            uses_credit: false,
            link: None,
        };
        let read = (options, Some(Box::new(terms)));
        let budget = Arc::clone(&self.inbox_budget);
        let joined = self.service.relay.subscribe_or_read(&self.host, stream.0, read, budget, wake);
        joined.await.map(Membership::new)
    }

    fn partitioned(&self) -> Partitions<'_> {
        self.service.topology.partitions(&self.admission)
    }
}
