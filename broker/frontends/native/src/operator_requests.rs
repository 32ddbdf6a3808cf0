//! Operator requests: a queue's condition, the local replica's status, recent elections, health
//! issues, and unclean leader election.

use bellwether_admission::retyped_built_ins;
use bellwether_log::{Batch, Record};
use bellwether_protocol::client::{
    HealthReport, ReplicaDetail, ReplicaRole, ReplicaStatus, Request, Response,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_queue::ClockOffsets;
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::ports::SnapshotBatches;
use bellwether_telemetry::metrics::Gauge;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Service;
use super::session::CATALOG_REFRESH_TIMEOUT;
use super::shard_requests::{SHARD_REPLY_TIMEOUT, shard_timeout};

/// The most stopped replicas listed in one response. Each carries a few hundred bytes of text.
const STOPPED_REPLICAS_MAX: u32 = 1_000;

pub(super) async fn execute(
    service: &Service,
    host: &VirtualHost,
    request: Request,
) -> Result<Response, ErrorBody> {
    let catalog = &service.catalog;
    let declarations = &service.declarations;
    match request {
        Request::QueueCondition { queue } => {
            refresh_if_unknown(service, host, &queue).await;
            let condition = catalog.condition(host, &queue).await?;
            Ok(Response::Condition(Box::new(condition)))
        }
        Request::ReplicaStatus { queue, count, below } => {
            refresh_if_unknown(service, host, &queue).await;
            let copy = replica_status(service, host, &queue, count, below).await?;
            Ok(Response::Replica(Box::new(ReplicaStatus { broker: catalog.me(), copy })))
        }
        Request::Elections { queue, limit } => {
            let elections = catalog.elections(host, queue.as_ref(), limit)?;
            Ok(Response::Elections(elections))
        }
        Request::BrokerConditions { queue, limit } => {
            if let Some(queue) = &queue {
                refresh_if_unknown(service, host, queue).await;
            }
            let mut conditions = catalog.broker_conditions(host, queue.as_ref(), limit)?;
            if queue.is_none() {
                conditions.retyped_exchanges = retyped_built_ins(catalog);
                if let Some(relay) = &service.relay {
                    conditions.left_behind = relay.peers_left_behind();
                    // One that has registered again has not said so.
                    conditions
                        .left_behind
                        .retain(|left| conditions.brokers.iter().all(|(id, _)| id != left));
                }
                // A health probe names no queues, and must not wait for a silent server.
                if let Some(connector) = service.connector.as_ref().filter(|_| limit > 0) {
                    conditions.racks.coordinator_servers = connector.server_states().await;
                    conditions.racks.coordinator_members = connector.members();
                }
            }
            Ok(Response::BrokerConditions(Box::new(conditions)))
        }
        Request::Recover(recover) => {
            let queue = declarations.recover(host, recover).await?;
            Ok(Response::Recovered(Box::new(queue)))
        }
        Request::IndexOverruns { limit } => {
            super::index_overruns::list(service, limit).await.map(Response::IndexOverruns)
        }
        Request::BlockedTransfers { limit } => {
            super::blocked_transfers::list(service, limit).await.map(Response::BlockedTransfers)
        }
        Request::Attention { limit } => {
            let attention = attention(service, limit.min(STOPPED_REPLICAS_MAX)).await?;
            Ok(Response::Attention(Box::new(attention)))
        }
        _ => {
            let text = "internal error: a non-operator request reached the operator request \
                        handler; please report this";
            Err(ErrorBody::not_done(ErrorCode::Internal, text))
        }
    }
}

/// Refreshes the catalog if the queue is unknown, because it may have just been declared.
async fn refresh_if_unknown(service: &Service, host: &VirtualHost, queue: &QueueName) {
    if service.catalog.queue_named(host, queue).is_none() {
        service.catalog.try_catch_up(CATALOG_REFRESH_TIMEOUT).await;
    }
}

async fn replica_status(
    service: &Service,
    host: &VirtualHost,
    name: &QueueName,
    count: bool,
    below: Option<Offset>,
) -> Result<Option<ReplicaDetail>, ErrorBody> {
    let Some(queue) = service.catalog.queue_named(host, name) else {
        // The catalog returns the appropriate error if the queue is missing or its existence is
        // uncertain.
        service.catalog.condition(host, name).await?;
        return Ok(None);
    };
    let deadline = Instant::now() + SHARD_REPLY_TIMEOUT;
    let ask = |reply| ShardInput::ReplicaStatus { queue, reply };
    let Some((mut status, applied, offsets)) =
        ask_shard(service, name, queue, deadline, ask).await?
    else {
        return Ok(None);
    };
    let is_read = !matches!(status.role, ReplicaRole::Stopped | ReplicaRole::Fetches);
    // The applied part of the log has only a total count, so an offset inside it cannot be
    // answered.
    let below = below.filter(|below| applied <= *below);
    status.enqueued_below = below.filter(|_| count && is_read).map(|_| status.enqueued);
    if count && is_read && !status.counted {
        let part = OffsetRange::new(applied, status.log_end);
        let tail = UnappliedTail { offsets, ..UnappliedTail::default() };
        let tail = count_tail(service, name, queue, part, below, deadline, tail).await?;
        status.enqueued += tail.messages;
        status.enqueued_below = status.enqueued_below.map(|counted| counted + tail.below);
        status.counted = true;
        status.last_message_ms = tail.last_ms.or(status.last_message_ms);
    }
    Ok(Some(status))
}

/// Message counts for the end of a log that is not known to be committed and has not been applied.
#[derive(Default)]
struct UnappliedTail {
    messages: u64,
    /// How many of those messages are below the requested offset.
    below: u64,
    last_ms: Option<u64>,
    offsets: ClockOffsets,
}

impl UnappliedTail {
    fn add(&mut self, batch: &Batch, below: Option<Offset>) {
        if !batch.kind().holds_messages() {
            if let Ok(Record::Clock(offset)) = batch.record() {
                self.offsets.apply(offset);
            }
            return;
        }
        self.messages += u64::from(batch.count());
        let cut = below.unwrap_or_default().clamp(batch.base(), batch.end());
        self.below += OffsetRange::new(batch.base(), cut).count();
        if let Ok(Record::Enqueue(enqueue)) = batch.record() {
            self.last_ms = Some(self.offsets.timestamp_ms(enqueue.time_ms));
        }
    }
}

async fn count_tail(
    service: &Service,
    name: &QueueName,
    queue: QueueId,
    part: OffsetRange,
    below: Option<Offset>,
    deadline: Instant,
    mut tail: UnappliedTail,
) -> Result<UnappliedTail, ErrorBody> {
    let (mut next, end) = (part.first, part.end);
    while next < end {
        let ranges = vec![OffsetRange::new(next, end)];
        let ask = |reply| ShardInput::SnapshotMore { queue, ranges, reply };
        let batches = match ask_shard(service, name, queue, deadline, ask).await??.0 {
            SnapshotBatches::Ready(batches) => batches,
            SnapshotBatches::OnDisk(request) => {
                let read = tokio::task::spawn_blocking(move || request.run()).await;
                let broken = |error: String| ErrorBody::not_done(ErrorCode::CopyUnusable, error);
                read.map_err(|error| broken(error.to_string()))?
                    .map_err(|error| broken(error.to_string()))?
            }
        };
        let Some(last) = batches.last() else { break };
        next = last.end();
        batches.iter().for_each(|batch| tail.add(batch, below));
    }
    Ok(tail)
}

async fn attention(service: &Service, limit: u32) -> Result<HealthReport, ErrorBody> {
    let mut attention = service.catalog.health_issues(limit);
    let metrics = &service.metrics;
    let is_set = |gauge: &Gauge| gauge.get() > 0;
    attention.store_failed = is_set(&metrics.journal_failed);
    attention.disk_full = is_set(&metrics.disk_full);
    attention.disk_low = is_set(&metrics.disk_low);
    attention.damage = metrics.damage_found.get().max(metrics.damaged_copies.get());
    attention.disk_stalled = is_set(&metrics.disk_stalled);
    attention.journal_starved = is_set(&metrics.journal_starved);
    attention.memory_above_limit = is_set(&metrics.memory_above_limit);
    attention.certificate_refused = is_set(&metrics.tls_reload_failed);
    attention.certificate_ends = bellwether_cluster::config::tls::imminent_expiry(metrics);
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    for shard in 0..service.shards.shards() {
        let (reply, answered) = oneshot::channel();
        service.shards.send(shard, ShardInput::StoppedReplicas { limit, reply }).await;
        let answer = tokio::time::timeout(SHARD_REPLY_TIMEOUT, answered).await;
        let (count, stopped) = answer
            .map_err(|_| {
                ErrorBody::not_done(ErrorCode::TimedOut, "a shard of this broker did not respond")
            })?
            .map_err(|_| super::shutting_down())?;
        attention.stopped_count += count;
        attention.stopped.extend(stopped);
    }
    attention.stopped.truncate(limit);
    Ok(attention)
}

async fn ask_shard<T>(
    service: &Service,
    name: &QueueName,
    queue: QueueId,
    deadline: Instant,
    ask: impl FnOnce(oneshot::Sender<T>) -> ShardInput,
) -> Result<T, ErrorBody> {
    let (reply, answered) = oneshot::channel();
    service.shards.send(service.shards.shard_of(queue), ask(reply)).await;
    match tokio::time::timeout_at(deadline, answered).await {
        Ok(answer) => answer.map_err(|_stopped| super::shutting_down()),
        Err(_elapsed) => Err(shard_timeout(name, Outcome::NotDone)),
    }
}

#[cfg(test)]
mod tests {
    use bellwether_log::Enqueue;
    use bellwether_protocol::ids::Epoch;
    use bellwether_protocol::message::MessageBlock;
    use bellwether_protocol::names::ExchangeName;
    use bytes::Bytes;

    use super::*;

    /// Three messages take offsets 5 to 8, an epoch start 8 to 9, two more 9 to 11.
    #[test]
    fn messages_below_an_offset_are_counted_separately_even_within_a_batch() {
        let queue = QueueId(uuid::Uuid::from_u128(7));
        let enqueue = |base, count: u32| {
            let message = [0x92, 0xc0, 0xc4, 0x01, b'x'];
            let messages = Bytes::from(message.repeat(count as usize));
            let record = Record::Enqueue(Enqueue {
                time_ms: 40 + u64::from(count),
                producer: None,
                exchange: ExchangeName::new("").unwrap(),
                routing_key: "q".parse().unwrap(),
                messages: MessageBlock::validate(messages, count).unwrap(),
                attributes: Vec::new(),
                screening: None,
                steps: None,
            });
            Batch::encode(queue, Epoch(1), Offset(base), &record)
        };
        let leader = bellwether_protocol::ids::BrokerIncarnation {
            broker: bellwether_protocol::ids::BrokerId(1),
            incarnation: bellwether_protocol::ids::Incarnation(1),
        };
        let start = Record::EpochStart { leader, time_ms: 1 };
        let start = Batch::encode(queue, Epoch(1), Offset(8), &start);
        let log = [enqueue(5, 3), start, enqueue(9, 2)];
        let counted = |below: Option<u64>| {
            let mut tail = UnappliedTail::default();
            log.iter().for_each(|batch| tail.add(batch, below.map(Offset)));
            (tail.messages, tail.below, tail.last_ms)
        };
        let below: Vec<_> = [4, 5, 7, 8, 9, 10, 20].map(|at| counted(Some(at)).1).to_vec();
        assert_eq!(below, [0, 0, 2, 3, 3, 4, 5]);
        assert_eq!(counted(None), (5, 0, Some(42)));
    }
}
