//! Request encoding: an array of the request kind followed by its fields.

use bytes::BytesMut;

use super::account_requests::{put_account_request, take_account_request};
use super::amqp::{put_amqp_request, take_amqp_request};
use super::backlog::{
    REDRIVE_KEPT, REMOVE_MESSAGES, STORE_OFFSETS, put_backlog_request, take_backlog_request,
};
use super::backup::BACKUP;
use super::balance::{BALANCE, PLACE_QUEUE, REPORT_LOAD};
use super::dry_run::{DRY_RUN, put_dry_run, take_dry_run};
use super::leftovers::LEFTOVERS;
use super::partitions::PARTITIONS;
use super::recovery::RECOVERY;
use super::relay_codec::{LAST_PUBLISHING_ID, put_relay_request, take_relay_request};
use super::salvage::{READ_REMNANT, SALVAGE};
use super::sessions::SESSIONS;
use super::stats::{put_stats_request, take_stats_request};
use super::topology::{SCAN_BINDINGS, SCAN_EXCHANGES};
use super::wire::{check_ranges, unknown};
use super::{
    AttachConsumerWith, Binding, Claim, ConsumerHistory, ConsumerTerms, DeadLetters, Drain,
    ExchangeKind, Extend, Overflow, QueueClass, QueueLimits, QueueOptions, Release, Request,
    RetryDelays, StopStep,
};
use crate::frame::FrameError;
use crate::ids::OffsetRange;
use crate::wire::{Items, Reader, Wire, put_struct_variant, put_variant, wire_enum, wire_struct};

wire_struct!(QueueOptions { replicas, min_isr, strict; class, single_active_consumer, limits, dead_letters, lifetime }
    not_sent { group_by, deduplication });
wire_struct!(DeadLetters { exchange, routing_key });
wire_struct!(QueueLimits { message_ttl_ms; delivery_limit, max_length, max_bytes, overflow, max_priority, retries });
wire_struct!(RetryDelays { first_ms, factor_percent, jitter_percent, most_ms });
wire_enum!(QueueClass "queue class" { Bulk = 1, Standard = 2, Vital = 3 });
wire_enum!(Drain "kind of drain" { Leaderships = 1, Copies = 2 });
wire_enum!(Overflow "overflow" { DropHead = 1, RejectPublish = 2 });
wire_enum!(StopStep "step of a stop" { Watch = 1, Delay = 2 });
wire_struct!(Claim { queue, epoch, ranges });

mod request_kind {
    pub(super) const DECLARE_EXCHANGE: u8 = 1;
    pub(super) const DELETE_EXCHANGE: u8 = 2;
    pub(super) const LIST_EXCHANGES: u8 = 3;
    pub(super) const DECLARE_QUEUE: u8 = 4;
    pub(super) const DELETE_QUEUE: u8 = 5;
    pub(super) const PURGE_QUEUE: u8 = 6;
    pub(super) const PAUSE_QUEUE: u8 = 214;
    pub(super) const UPDATE_QUEUE: u8 = 215;
    pub(super) const LIST_QUEUES: u8 = 7;
    pub(super) const DESCRIBE_QUEUE: u8 = 8;
    pub(super) const BIND: u8 = 9;
    pub(super) const UNBIND: u8 = 10;
    pub(super) const LIST_BINDINGS: u8 = 11;
    pub(super) const CLUSTER_STATUS: u8 = 12;
    pub(super) const ATTACH_PRODUCER: u8 = 13;
    pub(super) const DETACH_PRODUCER: u8 = 14;
    pub(super) const ATTACH_CONSUMER: u8 = 15;
    pub(super) const DETACH_CONSUMER: u8 = 16;
    pub(super) const DRAIN: u8 = 17;
    pub(super) const QUEUE_CONDITION: u8 = 18;
    pub(super) const REPLICA_STATUS: u8 = 19;
    pub(super) const ELECTIONS: u8 = 20;
    pub(super) const RECOVER: u8 = 21;
    pub(super) const ATTENTION: u8 = 22;
    pub(super) const ADD_USER: u8 = 23;
    pub(super) const SET_PASSWORD: u8 = 24;
    pub(super) const DELETE_USER: u8 = 25;
    pub(super) const LIST_USERS: u8 = 26;
    pub(super) const SET_PERMISSIONS: u8 = 27;
    pub(super) const SET_TAGS: u8 = 28;
    pub(super) const LIST_CREDENTIALS: u8 = 29;
    pub(super) const DECLARE_EXCHANGE_WITH: u8 = 70;
    pub(super) const DESCRIBE_EXCHANGES: u8 = 71;
    pub(super) const BIND_WITH: u8 = 72;
    pub(super) const UNBIND_WITH: u8 = 73;
    pub(super) const LIST_ALL_BINDINGS: u8 = 74;
    pub(super) const BROWSE: u8 = 50;
    pub(super) const COUNT_OBJECTS: u8 = 52;
    pub(super) const PLAN: u8 = 37;
    pub(super) const STUCK: u8 = 56;
    pub(super) const BROKER_CONDITIONS: u8 = 57;
    pub(super) const BLOCKED_TRANSFERS: u8 = 58;
    pub(super) const INDEX_OVERRUNS: u8 = 55;
    pub(super) const CLEAR_TAINT: u8 = 44;
    pub(super) const RETIRE: u8 = 45;
    pub(super) const FINALIZE_UPGRADE: u8 = 108;
    pub(super) const MOVE_PROGRESS: u8 = 125;
    pub(super) const LIST_SETTINGS: u8 = 30;
    pub(super) const CHANGE_SETTING: u8 = 31;
    pub(super) const LIST_DEFINITIONS: u8 = 32;
    pub(super) const DECLARE_EXCLUSIVE: u8 = 80;
    pub(super) const BROKER_STOP: u8 = 79;
    pub(super) const SET_POLICY: u8 = 81;
    pub(super) const DELETE_POLICY: u8 = 82;
    pub(super) const LIST_POLICIES: u8 = 83;
    pub(super) const ATTACH_CONSUMER_WITH: u8 = 84;
    pub(super) const PULL: u8 = 85;
    pub(super) const EXTEND: u8 = 86;
    pub(super) const TAKE: u8 = 87;
    pub(super) const RELEASE: u8 = 232;
    pub(super) const DECLARE_EPHEMERAL: u8 = 88;
    pub(super) const DELETE_EPHEMERAL: u8 = 89;
}

const ATTACH_READER: u8 = 65;

impl Wire for Request {
    fn put(&self, out: &mut BytesMut) {
        use request_kind as kind;
        match self {
            Request::DeclareExchange { exchange, options } if options.is_plain() => {
                put_variant(out, kind::DECLARE_EXCHANGE, &[exchange, &options.kind]);
            }
            Request::DeclareExchange { exchange, options } => {
                put_variant(out, kind::DECLARE_EXCHANGE_WITH, &[exchange, options]);
            }
            Request::DeleteExchange { exchange, if_unused } => {
                put_variant(out, kind::DELETE_EXCHANGE, &[exchange, if_unused]);
            }
            Request::ListExchanges => put_variant(out, kind::LIST_EXCHANGES, &[]),
            Request::DescribeExchanges => put_variant(out, kind::DESCRIBE_EXCHANGES, &[]),
            Request::DeclareQueue { queue, options } => {
                put_variant(out, kind::DECLARE_QUEUE, &[queue, options]);
            }
            Request::DeleteQueue { queue, if_unused, if_empty } => {
                put_variant(out, kind::DELETE_QUEUE, &[queue, if_unused, if_empty]);
            }
            Request::PurgeQueue { queue } => put_variant(out, kind::PURGE_QUEUE, &[queue]),
            Request::ListQueues { after, limit } => {
                put_variant(out, kind::LIST_QUEUES, &[after, limit]);
            }
            Request::DescribeQueue { queue } => put_variant(out, kind::DESCRIBE_QUEUE, &[queue]),
            Request::Bind(binding) => put_binding(out, (kind::BIND, kind::BIND_WITH), binding),
            Request::Unbind(binding) => {
                put_binding(out, (kind::UNBIND, kind::UNBIND_WITH), binding);
            }
            Request::ScanBindings { query, after } => {
                put_variant(out, SCAN_BINDINGS, &[query, after])
            }
            Request::ScanExchanges { query, after } => {
                put_variant(out, SCAN_EXCHANGES, &[query, after])
            }
            Request::ListAllBindings { destination } => {
                put_variant(out, kind::LIST_ALL_BINDINGS, &[destination]);
            }
            Request::ListBindings { queue } => put_variant(out, kind::LIST_BINDINGS, &[queue]),
            Request::ClusterStatus => put_variant(out, kind::CLUSTER_STATUS, &[]),
            Request::AddUser { user, credentials, tags } => {
                put_variant(out, kind::ADD_USER, &[user, credentials, tags]);
            }
            Request::SetPassword { user, credentials } => {
                put_variant(out, kind::SET_PASSWORD, &[user, credentials]);
            }
            Request::SetTags { user, tags, force } => {
                let fields: [&dyn Wire; 3] = [user, tags, force];
                put_variant(out, kind::SET_TAGS, &fields[..if *force { 3 } else { 2 }]);
            }
            Request::ListCredentials => put_variant(out, kind::LIST_CREDENTIALS, &[]),
            Request::CountObjects => put_variant(out, kind::COUNT_OBJECTS, &[]),
            Request::Browse(browse) => put_struct_variant(out, kind::BROWSE, browse),
            Request::DeleteUser { user, force } => {
                let fields: [&dyn Wire; 2] = [user, force];
                put_variant(out, kind::DELETE_USER, &fields[..if *force { 2 } else { 1 }]);
            }
            Request::ListUsers => put_variant(out, kind::LIST_USERS, &[]),
            Request::SetPermissions { user, virtual_host, permissions } => {
                put_variant(out, kind::SET_PERMISSIONS, &[user, virtual_host, permissions]);
            }
            Request::AttachProducer { producer, name, next, routes } => {
                let fields: [&dyn Wire; 4] = [producer, name, next, routes];
                put_variant(out, kind::ATTACH_PRODUCER, &fields[..if *routes { 4 } else { 3 }]);
            }
            Request::DetachProducer { producer } => {
                put_variant(out, kind::DETACH_PRODUCER, &[producer]);
            }
            Request::AttachConsumer {
                consumer,
                queue,
                prefetch,
                prefetch_bytes,
                claim,
                priority,
            } => {
                let fields: [&dyn Wire; 6] =
                    [consumer, queue, prefetch, prefetch_bytes, claim, priority];
                let known = if *priority == 0 { 5 } else { 6 };
                put_variant(out, kind::ATTACH_CONSUMER, &fields[..known]);
            }
            Request::AttachConsumerWith(attach) => {
                put_struct_variant(out, kind::ATTACH_CONSUMER_WITH, attach);
            }
            Request::AttachConsumerWithHistory(attach, history) => put_attach(out, attach, history),
            Request::Pull { consumer, messages, waits } => {
                put_variant(out, kind::PULL, &[consumer, messages, waits]);
            }
            Request::Extend(extend) => put_struct_variant(out, kind::EXTEND, extend),
            Request::Release(release) => put_struct_variant(out, kind::RELEASE, release),
            Request::Take { consumer, ranges, basis } => {
                let fields: [&dyn Wire; 3] = [consumer, ranges, basis];
                let known = if basis.is_some() { 3 } else { 2 };
                put_variant(out, kind::TAKE, &fields[..known]);
            }
            Request::UpdateQueue { queue, values, earlier_values } => {
                put_variant(out, kind::UPDATE_QUEUE, &[queue, values, earlier_values]);
            }
            Request::PauseQueue { queue, paused } => {
                put_variant(out, kind::PAUSE_QUEUE, &[queue, paused]);
            }
            Request::QueueCondition { queue } => put_variant(out, kind::QUEUE_CONDITION, &[queue]),
            Request::ReplicaStatus { queue, count, below } => {
                let fields: [&dyn Wire; 3] = [queue, count, below];
                let known = if below.is_some() { 3 } else { 2 };
                put_variant(out, kind::REPLICA_STATUS, &fields[..known]);
            }
            Request::Elections { queue, limit } => {
                put_variant(out, kind::ELECTIONS, &[queue, limit]);
            }
            Request::Recover(recover) => put_struct_variant(out, kind::RECOVER, recover),
            Request::Attention { limit } => put_variant(out, kind::ATTENTION, &[limit]),
            Request::ClearTaint { queue, epoch } => {
                put_variant(out, kind::CLEAR_TAINT, &[queue, epoch]);
            }
            Request::Drain { broker, drain } => put_variant(out, kind::DRAIN, &[broker, drain]),
            Request::Retire { broker } => put_variant(out, kind::RETIRE, &[broker]),
            Request::BrokerStop { queue, step } => {
                put_variant(out, kind::BROKER_STOP, &[queue, step])
            }
            Request::DeclareExclusive => put_variant(out, kind::DECLARE_EXCLUSIVE, &[]),
            Request::DeclareEphemeral { queue, options } => {
                put_variant(out, kind::DECLARE_EPHEMERAL, &[queue, options]);
            }
            Request::DeleteEphemeral { queue } => {
                put_variant(out, kind::DELETE_EPHEMERAL, &[queue])
            }
            Request::Accounts(request) => put_account_request(out, request),
            Request::Amqp(request) => put_amqp_request(out, request),
            Request::Sessions(request) => put_variant(out, SESSIONS, &[request]),
            Request::Backup(request) => put_struct_variant(out, BACKUP, &**request),
            Request::Partitions(step) => put_variant(out, PARTITIONS, &[step]),
            Request::Salvage(request) => put_struct_variant(out, SALVAGE, &**request),
            Request::Recovery(step) => put_variant(out, RECOVERY, &[step]),
            Request::Leftovers(step) => put_variant(out, LEFTOVERS, &[step]),
            Request::ReadRemnant(request) => put_struct_variant(out, READ_REMNANT, request),
            Request::Backlog(request) => put_backlog_request(out, request),
            Request::AttachReader(attach) => put_struct_variant(out, ATTACH_READER, &**attach),
            Request::DryRun(dry_run) => put_dry_run(out, dry_run),
            Request::Stats(request) => put_stats_request(out, request),
            Request::Relay(request) => put_relay_request(out, request),
            Request::SetPolicy(policy) => put_struct_variant(out, kind::SET_POLICY, policy),
            Request::DeletePolicy { policy } => put_variant(out, kind::DELETE_POLICY, &[policy]),
            Request::ListPolicies => put_variant(out, kind::LIST_POLICIES, &[]),
            Request::FinalizeUpgrade => put_variant(out, kind::FINALIZE_UPGRADE, &[]),
            Request::IndexOverruns { limit } => put_variant(out, kind::INDEX_OVERRUNS, &[limit]),
            Request::BlockedTransfers { limit } => {
                put_variant(out, kind::BLOCKED_TRANSFERS, &[limit])
            }
            Request::BrokerConditions { queue, limit } => {
                put_variant(out, kind::BROKER_CONDITIONS, &[queue, limit]);
            }
            Request::MoveProgress => put_variant(out, kind::MOVE_PROGRESS, &[]),
            Request::Balance { preview } => put_variant(out, BALANCE, &[preview]),
            Request::PlaceQueue { queue, change } => {
                put_variant(out, PLACE_QUEUE, &[queue, change])
            }
            Request::ReportLoad { short_of_space } => {
                put_variant(out, REPORT_LOAD, &[short_of_space])
            }
            Request::Plan => put_variant(out, kind::PLAN, &[]),
            Request::Stuck { suppose, limit } => {
                put_variant(out, kind::STUCK, &[suppose, limit]);
            }
            Request::ListSettings => put_variant(out, kind::LIST_SETTINGS, &[]),
            Request::ListDefinitions { after, limit } => {
                put_variant(out, kind::LIST_DEFINITIONS, &[after, limit]);
            }
            Request::ChangeSetting { key, value } => {
                put_variant(out, kind::CHANGE_SETTING, &[key, value]);
            }
            Request::DetachConsumer { consumer } => {
                put_variant(out, kind::DETACH_CONSUMER, &[consumer]);
            }
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let request = match items.next("request kind")? {
            kind @ 1..=8 => take_topology_request(&mut items, kind)?,
            kind @ (18..=22 | 55 | 57 | 58) => take_diagnostic_request(&mut items, kind)?,
            kind @ 23..=29 => take_user_request(&mut items, kind)?,
            kind @ (84..=87 | request_kind::RELEASE) => take_consumer_request(&mut items, kind)?,
            kind @ (75
            | 76
            | 112..=121
            | 130
            | 131
            | 188..=191
            | 212
            | 218
            | 219
            | 230
            | 231
            | 236) => Request::Stats(take_stats_request(&mut items, kind)?),
            kind @ (66
            | 90..=95
            | 107
            | 109
            | 111
            | 122..=124
            | 198
            | 206
            | LAST_PUBLISHING_ID
            | 227..=229
            | 233..=235
            | 237..=238) => Request::Relay(take_relay_request(&mut items, kind)?),
            SCAN_BINDINGS => Request::ScanBindings {
                query: items.next("ScanBindings.query")?,
                after: items.next("ScanBindings.after")?,
            },
            SCAN_EXCHANGES => Request::ScanExchanges {
                query: items.next("ScanExchanges.query")?,
                after: items.next("ScanExchanges.after")?,
            },
            REMOVE_MESSAGES => Request::Backlog(take_backlog_request(&mut items, REMOVE_MESSAGES)?),
            REDRIVE_KEPT => Request::Backlog(take_backlog_request(&mut items, REDRIVE_KEPT)?),
            SESSIONS => Request::Sessions(items.next("Sessions.operation")?),
            BACKUP => Request::Backup(Box::new(items.fields()?)),
            PARTITIONS => Request::Partitions(items.next("Partitions.step")?),
            STORE_OFFSETS => Request::Backlog(take_backlog_request(&mut items, STORE_OFFSETS)?),
            SALVAGE => Request::Salvage(Box::new(items.fields()?)),
            RECOVERY => Request::Recovery(items.next("Recovery.step")?),
            LEFTOVERS => Request::Leftovers(items.next("Leftovers.step")?),
            READ_REMNANT => Request::ReadRemnant(items.fields()?),
            kind @ 60..=64 => Request::Backlog(take_backlog_request(&mut items, kind)?),
            ATTACH_READER => {
                let mut attach: super::AttachReader = items.fields()?;
                attach.claim = check_claim(attach.claim)?;
                Request::AttachReader(Box::new(attach))
            }
            kind @ (96..=99 | 126 | 127) => Request::Amqp(take_amqp_request(&mut items, kind)?),
            kind @ (46..=49 | 78 | 100..=106 | 139) => {
                Request::Accounts(take_account_request(&mut items, kind)?)
            }
            DRY_RUN => Request::DryRun(take_dry_run(&mut items)?),
            kind => take_other_request(&mut items, kind)?,
        };
        items.end()?;
        Ok(request)
    }
}

/// Uses the original request kind if it can express the binding; otherwise a newer kind that old
/// brokers reject.
fn put_binding(out: &mut BytesMut, (plain, with): (u8, u8), binding: &Binding) {
    match binding.plain_queue() {
        Some(queue) => put_variant(out, plain, &[&binding.exchange, queue, &binding.routing_key]),
        None => put_struct_variant(out, with, binding),
    }
}

/// Decodes exchange and queue requests.
fn take_topology_request(items: &mut Items<'_>, kind: u8) -> Result<Request, FrameError> {
    use request_kind as kind;
    Ok(match kind {
        kind::DECLARE_EXCHANGE => Request::DeclareExchange {
            exchange: items.next("DeclareExchange.exchange")?,
            options: items.next::<ExchangeKind>("DeclareExchange.kind")?.into(),
        },
        kind::DELETE_EXCHANGE => Request::DeleteExchange {
            exchange: items.next("DeleteExchange.exchange")?,
            if_unused: items.next("DeleteExchange.if_unused")?,
        },
        kind::LIST_EXCHANGES => Request::ListExchanges,
        kind::DECLARE_QUEUE => Request::DeclareQueue {
            queue: items.next("DeclareQueue.queue")?,
            options: items.next("DeclareQueue.options")?,
        },
        kind::DELETE_QUEUE => Request::DeleteQueue {
            queue: items.next("DeleteQueue.queue")?,
            if_unused: items.next("DeleteQueue.if_unused")?,
            if_empty: items.next("DeleteQueue.if_empty")?,
        },
        kind::PURGE_QUEUE => Request::PurgeQueue { queue: items.next("PurgeQueue.queue")? },
        kind::LIST_QUEUES => Request::ListQueues {
            after: items.next("ListQueues.after")?,
            limit: items.next("ListQueues.limit")?,
        },
        kind::DESCRIBE_QUEUE => {
            Request::DescribeQueue { queue: items.next("DescribeQueue.queue")? }
        }
        kind => return Err(unknown("request", kind)),
    })
}

/// Decodes user management requests.
fn take_user_request(items: &mut Items<'_>, kind: u8) -> Result<Request, FrameError> {
    use request_kind as kind;
    Ok(match kind {
        kind::ADD_USER => Request::AddUser {
            user: items.next("AddUser.user")?,
            credentials: items.next("AddUser.credentials")?,
            tags: items.next("AddUser.tags")?,
        },
        kind::SET_PASSWORD => Request::SetPassword {
            user: items.next("SetPassword.user")?,
            credentials: items.next("SetPassword.credentials")?,
        },
        kind::SET_TAGS => Request::SetTags {
            user: items.next("SetTags.user")?,
            tags: items.next("SetTags.tags")?,
            force: items.next_or_default("SetTags.force")?,
        },
        kind::LIST_CREDENTIALS => Request::ListCredentials,
        kind::DELETE_USER => Request::DeleteUser {
            user: items.next("DeleteUser.user")?,
            force: items.next_or_default("DeleteUser.force")?,
        },
        kind::LIST_USERS => Request::ListUsers,
        kind::SET_PERMISSIONS => Request::SetPermissions {
            user: items.next("SetPermissions.user")?,
            virtual_host: items.next("SetPermissions.virtual_host")?,
            permissions: items.next("SetPermissions.permissions")?,
        },
        kind => return Err(unknown("request", kind)),
    })
}

/// Decodes the remaining requests, such as those for bindings, the cluster, producers and
/// consumers.
fn take_other_request(items: &mut Items<'_>, kind: u8) -> Result<Request, FrameError> {
    use request_kind as kind;
    Ok(match kind {
        kind::BIND => Request::Bind(Binding::of_queue(
            items.next("Bind.exchange")?,
            items.next("Bind.queue")?,
            items.next("Bind.routing_key")?,
        )),
        kind::UNBIND => Request::Unbind(Binding::of_queue(
            items.next("Unbind.exchange")?,
            items.next("Unbind.queue")?,
            items.next("Unbind.routing_key")?,
        )),
        kind::BIND_WITH => Request::Bind(items.fields()?),
        kind::UNBIND_WITH => Request::Unbind(items.fields()?),
        kind::LIST_ALL_BINDINGS => {
            Request::ListAllBindings { destination: items.next("ListAllBindings.destination")? }
        }
        kind::DESCRIBE_EXCHANGES => Request::DescribeExchanges,
        kind::DECLARE_EXCHANGE_WITH => Request::DeclareExchange {
            exchange: items.next("DeclareExchangeWith.exchange")?,
            options: items.next("DeclareExchangeWith.options")?,
        },
        kind::LIST_BINDINGS => Request::ListBindings { queue: items.next("ListBindings.queue")? },
        kind::CLUSTER_STATUS => Request::ClusterStatus,
        kind::ATTACH_PRODUCER => Request::AttachProducer {
            producer: items.next("AttachProducer.producer")?,
            name: items.next("AttachProducer.name")?,
            next: items.next("AttachProducer.next")?,
            routes: items.next_or_default("AttachProducer.routes")?,
        },
        kind::DETACH_PRODUCER => {
            Request::DetachProducer { producer: items.next("DetachProducer.producer")? }
        }
        kind::ATTACH_CONSUMER => take_plain_attach(items)?,
        kind::DRAIN => Request::Drain {
            broker: items.next("Drain.broker")?,
            drain: items.next("Drain.drain")?,
        },
        kind::UPDATE_QUEUE => Request::UpdateQueue {
            queue: items.next("UpdateQueue.queue")?,
            values: items.next("UpdateQueue.values")?,
            earlier_values: items.next("UpdateQueue.earlier_values")?,
        },
        kind::PAUSE_QUEUE => Request::PauseQueue {
            queue: items.next("PauseQueue.queue")?,
            paused: items.next("PauseQueue.paused")?,
        },
        kind::PLAN => Request::Plan,
        BALANCE => Request::Balance { preview: items.next("Balance.preview")? },
        PLACE_QUEUE => Request::PlaceQueue {
            queue: items.next("PlaceQueue.queue")?,
            change: items.next("PlaceQueue.change")?,
        },
        REPORT_LOAD => {
            Request::ReportLoad { short_of_space: items.next("ReportLoad.short_of_space")? }
        }
        kind::MOVE_PROGRESS => Request::MoveProgress,
        kind::FINALIZE_UPGRADE => Request::FinalizeUpgrade,
        kind::STUCK => Request::Stuck {
            suppose: items.next("Stuck.suppose")?,
            limit: items.next("Stuck.limit")?,
        },
        kind::RETIRE => Request::Retire { broker: items.next("Retire.broker")? },
        kind::CLEAR_TAINT => Request::ClearTaint {
            queue: items.next("ClearTaint.queue")?,
            epoch: items.next("ClearTaint.epoch")?,
        },
        kind::BROKER_STOP => Request::BrokerStop {
            queue: items.next("BrokerStop.queue")?,
            step: items.next("BrokerStop.step")?,
        },
        kind::DECLARE_EXCLUSIVE => Request::DeclareExclusive,
        kind::DECLARE_EPHEMERAL => Request::DeclareEphemeral {
            queue: items.next("DeclareEphemeral.queue")?,
            options: items.next("DeclareEphemeral.options")?,
        },
        kind::DELETE_EPHEMERAL => {
            Request::DeleteEphemeral { queue: items.next("DeleteEphemeral.queue")? }
        }
        kind::SET_POLICY => Request::SetPolicy(items.fields()?),
        kind::DELETE_POLICY => Request::DeletePolicy { policy: items.next("DeletePolicy.policy")? },
        kind::LIST_POLICIES => Request::ListPolicies,
        kind::COUNT_OBJECTS => Request::CountObjects,
        kind::BROWSE => Request::Browse(items.fields()?),
        kind::LIST_SETTINGS => Request::ListSettings,
        kind::LIST_DEFINITIONS => Request::ListDefinitions {
            after: items.next("ListDefinitions.after")?,
            limit: items.next("ListDefinitions.limit")?,
        },
        kind::CHANGE_SETTING => Request::ChangeSetting {
            key: items.next("ChangeSetting.key")?,
            value: items.next("ChangeSetting.value")?,
        },
        kind::DETACH_CONSUMER => {
            Request::DetachConsumer { consumer: items.next("DetachConsumer.consumer")? }
        }
        kind => return Err(unknown("request", kind)),
    })
}

/// Writes the oldest request kind that can carry the consumer's terms.
fn put_attach(out: &mut BytesMut, attach: &AttachConsumerWith, history: &ConsumerHistory) {
    let AttachConsumerWith { consumer, queue, prefetch, prefetch_bytes, claim, priority, terms } =
        attach;
    let mut fields: Vec<&dyn Wire> =
        vec![consumer, queue, prefetch, prefetch_bytes, claim, priority];
    let mut kind = request_kind::ATTACH_CONSUMER;
    if *terms != ConsumerTerms::default() {
        fields.push(terms);
        kind = request_kind::ATTACH_CONSUMER_WITH;
    }
    fields.push(history);
    put_variant(out, kind, &fields);
}

fn take_plain_attach(items: &mut Items<'_>) -> Result<Request, FrameError> {
    let consumer = items.next("AttachConsumer.consumer")?;
    let queue = items.next("AttachConsumer.queue")?;
    let prefetch = items.next("AttachConsumer.prefetch")?;
    let prefetch_bytes = items.next("AttachConsumer.prefetch_bytes")?;
    let claim = check_claim(items.next_or_default("AttachConsumer.claim")?)?;
    let priority = items.next_or_default("AttachConsumer.priority")?;
    let Some(history) = items.next_or_default("AttachConsumer.history")? else {
        return Ok(Request::AttachConsumer {
            consumer,
            queue,
            prefetch,
            prefetch_bytes,
            claim,
            priority,
        });
    };
    let terms = ConsumerTerms::default();
    let attach =
        AttachConsumerWith { consumer, queue, prefetch, prefetch_bytes, claim, priority, terms };
    Ok(Request::AttachConsumerWithHistory(attach, history))
}

/// Decodes requests for pull consumers, ack timeouts and moves.
fn take_consumer_request(items: &mut Items<'_>, kind: u8) -> Result<Request, FrameError> {
    use request_kind as kind;
    Ok(match kind {
        kind::ATTACH_CONSUMER_WITH => {
            let mut attach: AttachConsumerWith = items.fields()?;
            attach.claim = check_claim(attach.claim)?;
            match items.next_or_default("AttachConsumerWith.history")? {
                Some(history) => Request::AttachConsumerWithHistory(attach, history),
                None => Request::AttachConsumerWith(attach),
            }
        }
        kind::PULL => Request::Pull {
            consumer: items.next("Pull.consumer")?,
            messages: items.next("Pull.messages")?,
            waits: items.next("Pull.waits")?,
        },
        kind::EXTEND => {
            let extend: Extend = items.fields()?;
            check_ranges(&extend.ranges).map_err(|error| error.at("Extend.ranges"))?;
            Request::Extend(extend)
        }
        kind::RELEASE => {
            let release: Release = items.fields()?;
            if let Some(keep) = release.keep.as_ref().filter(|keep| !keep.is_empty()) {
                check_ranges(keep).map_err(|error| error.at("Release.keep"))?;
            }
            Request::Release(release)
        }
        kind::TAKE => {
            let consumer = items.next("Take.consumer")?;
            let ranges: Vec<OffsetRange> = items.next("Take.ranges")?;
            check_ranges(&ranges).map_err(|error| error.at("Take.ranges"))?;
            Request::Take { consumer, ranges, basis: items.next_or_default("Take.basis")? }
        }
        kind => return Err(unknown("request", kind)),
    })
}

pub(super) fn check_claim(claim: Option<Claim>) -> Result<Option<Claim>, FrameError> {
    if let Some(claim) = &claim {
        check_ranges(&claim.ranges).map_err(|error| error.at("Claim.ranges"))?;
    }
    Ok(claim)
}

/// Decodes diagnostic and recovery requests.
fn take_diagnostic_request(items: &mut Items<'_>, kind: u8) -> Result<Request, FrameError> {
    use request_kind as kind;
    Ok(match kind {
        kind::QUEUE_CONDITION => {
            Request::QueueCondition { queue: items.next("QueueCondition.queue")? }
        }
        kind::REPLICA_STATUS => Request::ReplicaStatus {
            queue: items.next("ReplicaStatus.queue")?,
            count: items.next("ReplicaStatus.count")?,
            below: items.next_or_default("ReplicaStatus.below")?,
        },
        kind::ELECTIONS => Request::Elections {
            queue: items.next("Elections.queue")?,
            limit: items.next("Elections.limit")?,
        },
        kind::RECOVER => Request::Recover(items.fields()?),
        kind::INDEX_OVERRUNS => {
            Request::IndexOverruns { limit: items.next("IndexOverruns.limit")? }
        }
        kind::BLOCKED_TRANSFERS => {
            Request::BlockedTransfers { limit: items.next("BlockedTransfers.limit")? }
        }
        kind::BROKER_CONDITIONS => Request::BrokerConditions {
            queue: items.next("BrokerConditions.queue")?,
            limit: items.next("BrokerConditions.limit")?,
        },
        kind::ATTENTION => Request::Attention { limit: items.next("Attention.limit")? },
        kind => return Err(unknown("request", kind)),
    })
}
