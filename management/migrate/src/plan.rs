//! Planning: selects the queues and checks both sides, without taking a message.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_amqp::{Field, ReplyCode};
use bellwether_client::admin::{Backlog, DryRun, DryRunAnswer, ManageError};
use bellwether_client::{Client, Destination, ProducerError, QueryError, QueueName, QueueSummary};
use bellwether_definitions::{is_mqtt_session, persistent_client_ids};
use bellwether_protocol::delayed_exchange::DELAY_QUEUE_PREFIX;
use futures::{StreamExt, TryStreamExt};

use crate::sessions;
use crate::source::{CONNECTION_NAME, Connection, Source, SourceCounts, SourceError};
use crate::stream::{self, Lineage, StreamOptions, StreamPlan, Tracked, TrackedKind};
use crate::target::Problem;

/// Target queues that are checked at once.
const CONCURRENT_CHECKS: usize = 16;

/// The start of the `cluster_name` that Bellwether announces over AMQP.
const CLUSTER_PREFIX: &str = "bellwether-";

/// A source queue, and the queue to move its messages to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapping {
    pub source: QueueName,
    pub target: QueueName,
}

/// The queues to move.
#[derive(Debug, Default)]
pub struct Plan {
    pub queues: Vec<QueuePlan>,
    /// Queues that were not named, and are excluded or cannot be moved, each with the reason.
    pub skipped: Vec<(QueueName, String)>,
    /// The source is a Bellwether cluster, whose queues can hold messages that AMQP does not count.
    pub is_from_bellwether: bool,
}

#[derive(Clone, Debug)]
pub struct QueuePlan {
    pub source: QueueName,
    pub target: QueueName,
    /// Ready messages at the source.
    pub waiting: u64,
    /// Consumers at the source, which compete for the messages.
    pub consumers: u32,
    /// Set if both sides are streams.
    pub stream: Option<StreamPlan>,
    /// The client id, if the target is an MQTT session.
    pub session: Option<String>,
    /// The source is auto-delete, or presumably so because the target is.
    pub(crate) auto_delete: bool,
    /// The target's byte limit counts only bodies.
    pub(crate) counts_bodies_only: bool,
    /// For a target with a length limit, the messages that it had dropped before the migration.
    pub(crate) dropped_before: Option<u64>,
}

/// Why nothing can be moved.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error("queue {0} is named twice; each source needs a target of its own")]
    Repeated(QueueName),
    #[error(
        "the source is this cluster and virtual host, and queue {0} would be both a source and a \
         target; choose another source, virtual host or target queue"
    )]
    Loop(QueueName),
    #[error(
        "no queue of virtual host {0} can be moved from the source; restore the definitions first"
    )]
    NoQueues(String),
    #[error("{0}")]
    Streams(String),
    /// One line for each queue that failed a check.
    #[error("{}", .0.join("\n"))]
    Refused(Vec<String>),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error(transparent)]
    Producer(#[from] ProducerError),
    #[error("cannot list the MQTT sessions: {0}")]
    Sessions(#[from] ManageError),
}

/// Bellwether's queues, and for those with an AMQP declaration whether they are streams.
type Targets<'a> = (&'a BTreeMap<QueueName, QueueSummary>, &'a BTreeMap<QueueName, bool>);

/// What a name stands for at the source.
enum Found {
    Queue { counts: SourceCounts, auto_delete: bool },
    Unmovable(&'static str),
    Refused(String),
}

/// Checks the `named` queues, or if there are none, every queue that exists on both sides and is
/// not excluded.
///
/// # Errors
/// If either side is unreachable, or a queue fails a check.
pub async fn plan(
    source: &Source,
    client: &Client,
    named: &[Mapping],
    is_excluded: impl Fn(&QueueName) -> bool,
    streams: &StreamOptions,
) -> Result<Plan, PlanError> {
    let targets = client.queues().await?.into_iter().map(|queue| (queue.name.clone(), queue));
    let targets: BTreeMap<QueueName, QueueSummary> = targets.collect();
    let namesake = |name: &QueueName| Mapping { source: name.clone(), target: name.clone() };
    let stays =
        |name: &&QueueName| is_excluded(name) || is_delay_queue(name) || is_mqtt_session(name);
    let (mut mappings, left): (Vec<Mapping>, Vec<&QueueName>) = match named {
        [] => (
            targets.keys().filter(|name| !stays(name)).map(namesake).collect(),
            targets.keys().filter(stays).collect(),
        ),
        named => (named.to_vec(), Vec::new()),
    };
    let client_ids = select_sessions(client, named, &mut mappings, &is_excluded).await?;
    let declarations = client.amqp_declarations().await?.into_iter();
    let declared: BTreeMap<QueueName, bool> = declarations
        .filter_map(|(name, how)| {
            Some((Destination::queue(&name)?.clone(), stream::is_declared_by(&how.arguments)))
        })
        .collect();
    let own_name = format!("{CLUSTER_PREFIX}{}", client.cluster_id().await?);
    let mut connection = source.connect_as(CONNECTION_NAME).await?;
    let is_same_place = connection.server.cluster_name() == Some(&own_name)
        && source.virtual_host() == client.virtual_host().as_str();
    let cluster_name = connection.server.cluster_name().map(str::to_owned);
    let found = async {
        check_mappings(&mappings, is_same_place)?;
        let (mut plan, refusals) =
            find_sources(&mut connection, mappings, (&targets, &declared), named.is_empty())
                .await?;
        for name in left {
            plan.skipped.push((name.clone(), why_left(&mut connection, name).await?));
        }
        for client_id in &client_ids {
            sessions::add_to_plan(&mut connection, client_id, &mut plan).await?;
        }
        Ok::<_, PlanError>((plan, refusals))
    }
    .await;
    connection.close().await;
    let (mut plan, mut refusals) = found?;
    plan.is_from_bellwether =
        cluster_name.as_ref().is_some_and(|it| it.starts_with(CLUSTER_PREFIX));
    refusals.extend(check_targets(client, &mut plan.queues, (&targets, &declared)).await?);
    if !refusals.is_empty() {
        return Err(PlanError::Refused(refusals));
    }
    let Some(first) = plan.queues.first() else {
        return Err(PlanError::NoQueues(client.virtual_host().to_string()));
    };
    // Shows that the user may import, and that the brokers can.
    drop(client.producer().import_into(first.target.as_str()).start().await?);
    let is_stream = |queue: &QueuePlan| declared.get(&queue.target) == Some(&true);
    plan_streams((source, cluster_name.as_deref()), &mut plan.queues, is_stream, streams)
        .await
        .map_err(|problem| PlanError::Streams(problem.to_string()))?;
    Ok(plan)
}

/// The client ids of the MQTT sessions to fill. It removes their queues from `mappings`.
async fn select_sessions(
    client: &Client,
    named: &[Mapping],
    mappings: &mut Vec<Mapping>,
    is_excluded: impl Fn(&QueueName) -> bool,
) -> Result<BTreeSet<String>, ManageError> {
    if !named.is_empty() && !named.iter().any(|it| is_mqtt_session(&it.target)) {
        return Ok(BTreeSet::new());
    }
    let mut client_ids = persistent_client_ids(client).await?;
    client_ids.retain(|client_id| {
        let Some(queue) = sessions::queue_of(client_id, 1) else { return false };
        if named.is_empty() {
            return !is_excluded(&queue);
        }
        mappings.extract_if(.., |it| it.source == queue && it.target == queue).count() > 0
    });
    Ok(client_ids)
}

/// Chooses how the streams are read, and reads the values of the named consumers and publishers.
async fn plan_streams(
    (source, cluster_name): (&Source, Option<&str>),
    queues: &mut [QueuePlan],
    is_stream: impl Fn(&QueuePlan) -> bool,
    options: &StreamOptions,
) -> Result<(), Problem> {
    let has_streams = queues.iter().any(&is_stream);
    if !has_streams && !options.saved_offsets.is_empty() {
        return Err(Problem::Fatal("--saved-offset needs a stream, and none is selected".into()));
    }
    let port = match has_streams {
        true => stream::find_port(source, options.port, cluster_name).await?,
        false => None,
    };
    for queue in queues.iter_mut().filter(|queue| is_stream(queue)) {
        let lineage = Lineage::of(source.virtual_host(), &queue.source, &queue.target);
        let filter_property = options.filter_property.clone();
        let tracked = options.saved_offsets.iter().copied().map(Tracked::saved_offset).collect();
        let accepts_gaps = options.port == Some(0);
        queue.stream = Some(StreamPlan { port, tracked, accepts_gaps, filter_property, lineage });
    }
    if options.consumers.is_empty() && options.publishers.is_empty() {
        return Ok(());
    }
    if let Some(port) = port {
        stream::read_tracking(source, (port, options), queues).await?;
    } else if has_streams {
        let why = "stored offsets and publishing ids are read over the stream protocol; name the \
                   source's port for it with --from-stream-port";
        return Err(Problem::Fatal(why.to_owned()));
    }
    check_names(queues, TrackedKind::StoredOffset, &options.consumers)?;
    check_names(queues, TrackedKind::PublishingId, &options.publishers)
}

fn check_names(queues: &[QueuePlan], kind: TrackedKind, names: &[String]) -> Result<(), Problem> {
    let tracked = queues.iter().flat_map(|queue| &queue.stream).flat_map(|plan| &plan.tracked);
    let is_found = |name: &&String| tracked.clone().any(|it| it.kind == kind && it.name == **name);
    let Some(name) = names.iter().find(|name| !is_found(name)) else { return Ok(()) };
    Err(Problem::Fatal(format!(
        "no selected stream of the source has a {kind} for the name {name}; `rabbitmq-streams \
         list_stream_tracking STREAM` lists the names"
    )))
}

/// A delayed exchange's queue cannot be drained: its messages leave only by being routed.
fn is_delay_queue(name: &QueueName) -> bool {
    name.as_str().starts_with(DELAY_QUEUE_PREFIX)
}

/// The reason for leaving a delay queue, an MQTT session or an excluded queue at the source.
async fn why_left(connection: &mut Connection, name: &QueueName) -> Result<String, SourceError> {
    if is_delay_queue(name) {
        return Ok("the messages that wait in a delayed exchange cannot be moved".to_owned());
    }
    if is_mqtt_session(name) {
        return Ok(
            "no MQTT device reads this queue here; delete it, and import the definitions again"
                .to_owned(),
        );
    }
    match connection.counts(name.as_str()).await {
        Ok(counts) => Ok(format!("it is excluded, with {} waiting at the source", counts.messages)),
        // A queue is often excluded because the source refuses it.
        Err(SourceError::ChannelClosed { .. }) => Ok("it is excluded".to_owned()),
        Err(error) => Err(error),
    }
}

fn check_mappings(mappings: &[Mapping], is_same_place: bool) -> Result<(), PlanError> {
    let (mut sources, mut targets) = (BTreeSet::new(), BTreeSet::new());
    for Mapping { source, target } in mappings {
        for (seen, name) in [(&mut sources, source), (&mut targets, target)] {
            if !seen.insert(name) {
                return Err(PlanError::Repeated(name.clone()));
            }
        }
    }
    match sources.intersection(&targets).next() {
        Some(name) if is_same_place => Err(PlanError::Loop((*name).clone())),
        _ => Ok(()),
    }
}

/// Returns the queues that exist on both sides, and a refusal for each that must and does not.
async fn find_sources(
    connection: &mut Connection,
    mappings: Vec<Mapping>,
    (targets, declared): Targets<'_>,
    may_skip: bool,
) -> Result<(Plan, Vec<String>), PlanError> {
    let (mut plan, mut refusals) = (Plan::default(), Vec::new());
    for Mapping { source, target } in mappings {
        let Some(summary) = targets.get(&target) else {
            refusals.push(format!(
                "queue {target}: it does not exist in Bellwether; declare it, or restore the \
                 definitions first"
            ));
            continue;
        };
        let is_stream = declared.get(&target) == Some(&true);
        match find_source(connection, source.as_str(), summary.lifetime.auto_delete, is_stream)
            .await?
        {
            Found::Queue { counts, auto_delete } => {
                plan.queues
                    .push(QueuePlan { auto_delete, ..QueuePlan::new(source, target, counts) });
            }
            Found::Unmovable(why) if may_skip => plan.skipped.push((source, why.to_owned())),
            Found::Unmovable(why) => refusals.push(format!("queue {source}: {why}")),
            Found::Refused(why) => refusals.push(format!("queue {source}: {why}")),
        }
    }
    Ok((plan, refusals))
}

async fn find_source(
    connection: &mut Connection,
    queue: &str,
    is_target_auto_delete: bool,
    is_target_stream: bool,
) -> Result<Found, SourceError> {
    let inspected = async {
        let counts = connection.counts(queue).await?;
        let declared = match is_target_auto_delete {
            true => Some(true),
            false => connection.is_auto_delete(queue).await?,
        };
        let may_be_stream =
            (connection.server.has_streams() || is_target_stream) && declared != Some(true);
        // In doubt, a queue is read in the way that cannot delete it.
        let auto_delete = declared.unwrap_or(!is_target_stream);
        Ok(match (may_be_stream && is_stream(connection, queue).await?, is_target_stream) {
            (true, false) => Found::Unmovable("it is a stream, and its target is not"),
            (false, true) => Found::Unmovable("its target is a stream, and it is not"),
            _ => Found::Queue { counts, auto_delete },
        })
    };
    inspected.await.or_else(|error: SourceError| match error {
        _ if error.is_missing_queue() => Ok(Found::Unmovable("it does not exist at the source")),
        _ if error.is_refusal(ReplyCode::ResourceLocked) => {
            Ok(Found::Unmovable("it is exclusive to another connection at the source"))
        }
        SourceError::ChannelClosed { .. } => Ok(Found::Refused(error.to_string())),
        _ => Err(error),
    })
}

/// Only a stream accepts a consumer with `x-stream-offset`, so no other queue delivers anything.
/// RabbitMQ checks the read permission first.
async fn is_stream(connection: &mut Connection, queue: &str) -> Result<bool, SourceError> {
    let arguments = [(stream::STREAM_OFFSET, Field::text("next"))].into_iter().collect();
    connection.open_channel().await?;
    connection.request_consume(queue, 1, arguments).await?;
    match connection.reply().await {
        Ok(_) => connection.close_channel().await.map(|()| true),
        Err(error) if error.is_refusal(ReplyCode::PreconditionFailed) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Completes the plans with what concerns length limits, and returns the refusals.
async fn check_targets(
    client: &Client,
    queues: &mut [QueuePlan],
    (targets, declared): Targets<'_>,
) -> Result<Vec<String>, QueryError> {
    let checks = queues.iter_mut().filter(|queue| queue.session.is_none()).map(|queue| {
        queue.counts_bodies_only = declared.contains_key(&queue.target);
        let summary = &targets[&queue.target];
        let is_stream = declared.get(&queue.target) == Some(&true);
        check_target(client, queue, summary, is_stream)
    });
    let checks = futures::stream::iter(checks).buffered(CONCURRENT_CHECKS);
    Ok(checks.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}

async fn check_target(
    client: &Client,
    queue: &mut QueuePlan,
    summary: &QueueSummary,
    is_stream: bool,
) -> Result<Option<String>, QueryError> {
    let (name, in_sync, min_isr) = (&summary.name, summary.in_sync.len(), summary.min_isr);
    if in_sync < min_isr.into() {
        return Ok(Some(format!(
            "queue {name}: it cannot confirm messages with {in_sync} in-sync replicas and min_isr \
             {min_isr}"
        )));
    }
    // The source does not tell the sizes of its messages.
    let (messages, bytes, body_bytes, size_limit_needed) = (queue.waiting, 0, 0, 0);
    let backlog = Backlog { queue: name.clone(), messages, bytes, body_bytes, size_limit_needed };
    if let DryRunAnswer::Refused(why) = client.dry_run(DryRun::Publish(backlog)).await? {
        return Ok(Some(format!("queue {name}: {why}")));
    }
    if summary.limits.max_length.or(summary.limits.max_bytes).is_some() && !is_stream {
        queue.dropped_before = Some(client.describe(name).await?.counts.dropped);
    }
    Ok(None)
}

impl QueuePlan {
    /// Whether it is read with `basic.get`. The end of a consumer would delete an auto-delete queue
    /// with its remaining messages, and a waiting consumer would compete with a session's device.
    pub(crate) fn is_polled(&self) -> bool {
        self.auto_delete || self.session.is_some()
    }

    pub(crate) fn new(source: QueueName, target: QueueName, counts: SourceCounts) -> QueuePlan {
        QueuePlan {
            source,
            target,
            waiting: counts.messages,
            consumers: counts.consumers,
            stream: None,
            session: None,
            auto_delete: false,
            counts_bodies_only: false,
            dropped_before: None,
        }
    }

    pub(crate) fn is_stream(&self) -> bool {
        self.stream.is_some()
    }

    pub(crate) fn filter_property(&self) -> Option<&str> {
        self.stream.as_ref()?.filter_property.as_deref()
    }

    /// What the operator must know about the target after a run.
    pub(crate) async fn warnings(&self, client: &Client) -> Vec<String> {
        let Some(plan) = &self.stream else {
            return Vec::from_iter(self.overflow_warning(client).await);
        };
        let found = stream::warnings(client, &self.target, plan.lineage).await;
        found.unwrap_or_else(|error| vec![format!("cannot check stream {}: {error}", self.target)])
    }

    /// Reports messages that the target has dropped since the plan, as other publishers can cause.
    async fn overflow_warning(&self, client: &Client) -> Option<String> {
        let (name, before) = (&self.target, self.dropped_before?);
        match client.describe(name).await.map(|now| now.counts.dropped.saturating_sub(before)) {
            Ok(0) => None,
            Ok(count) => Some(format!("queue {name} dropped {count} messages at its length limit")),
            Err(error) => Some(format!("cannot check queue {name} for dropped messages: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(pairs: &[(&str, &str)], is_same_place: bool) -> Result<(), PlanError> {
        let mapping = |(source, target): &(&str, &str)| Mapping {
            source: source.parse().unwrap(),
            target: target.parse().unwrap(),
        };
        check_mappings(&pairs.iter().map(mapping).collect::<Vec<_>>(), is_same_place)
    }

    #[test]
    fn a_cycle_within_one_virtual_host_is_refused() {
        for cycle in [&[("a", "a")][..], &[("a", "b"), ("b", "a")]] {
            assert!(matches!(checked(cycle, true), Err(PlanError::Loop(_))));
            assert!(checked(cycle, false).is_ok());
        }
        assert!(checked(&[("a", "b")], true).is_ok());
    }

    #[test]
    fn a_queue_may_be_named_once_on_each_side() {
        for twice in [[("a", "b"), ("a", "c")], [("a", "c"), ("b", "c")]] {
            assert!(matches!(checked(&twice, false), Err(PlanError::Repeated(_))));
        }
    }
}
