//! Response encoding: an array of the response kind followed by its fields.

use bytes::BytesMut;

use super::account_requests::{put_account_response, take_account_response};
use super::backlog::{put_backlog_response, take_backlog_response};
use super::backup::BACKUP;
use super::balance::{BALANCE, PLACE_QUEUE, REPORT_LOAD};
use super::leftovers::LEFTOVERS;
use super::partitions::PARTITIONS;
use super::recovery::RECOVERY;
use super::relay_codec::{CHECK_PEER, LAST_PUBLISHING_ID};
use super::salvage::{READ_REMNANT, SALVAGE};
use super::sessions::SESSIONS;
use super::stats::{put_stats_response, take_stats_response};
use super::topology::{SCAN_BINDINGS, SCAN_EXCHANGES};
use super::wire::unknown;
use super::{
    AbsentBroker, BrokerStatus, ClusterStatus, ConsumerAttached, MoveKind, MoveProgress,
    PlannedMove, QueueCounts, QueueSummary, Response, Stuck, StuckQueues,
};
use crate::frame::FrameError;
use crate::wire::{Items, Reader, Wire, put_struct_variant, put_variant, wire_enum, wire_struct};

wire_struct!(QueueSummary { name, id, replicas, in_sync, min_isr, leader, epoch; class, tainted, single_active_consumer, limits, dead_letters, lifetime, policy, consumer_timeout_ms });
wire_struct!(QueueCounts {
    enqueued,
    ready,
    delivered,
    settled,
    purged,
    consumers,
    bytes,
    high_watermark,
    log_end;
    expired,
    undeliverable,
    dropped,
    dead_lettered,
    dead_letters_waiting,
    delayed,
    step_messages,
});
wire_struct!(ClusterStatus {
    cluster,
    brokers,
    coordinator_connected,
    session_timeout_ms,
    queues,
    queues_without_leader,
    queues_under_replicated,
    absent,
    controller;
    tombstones,
});
wire_struct!(BrokerStatus { address, incarnation, version, leads, copies, drain });
wire_struct!(AbsentBroker { broker, copies, drain });
wire_struct!(MoveProgress { done, running, waiting, elapsed_ms });
wire_struct!(PlannedMove { virtual_host, queue, what, from, to });
wire_struct!(Stuck { takers, queues });
wire_struct!(StuckQueues { what, missing, copies, queues });
wire_struct!(ConsumerAttached { epoch, queue, held, settled });

mod response_kind {
    pub(super) const DONE: u8 = 1;
    pub(super) const DECLARED: u8 = 2;
    pub(super) const PURGED: u8 = 3;
    pub(super) const EXCHANGES: u8 = 4;
    pub(super) const QUEUES: u8 = 5;
    pub(super) const QUEUE: u8 = 6;
    pub(super) const BINDINGS: u8 = 7;
    pub(super) const CLUSTER: u8 = 8;
    pub(super) const PRODUCER_ATTACHED: u8 = 9;
    pub(super) const CONSUMER_ATTACHED: u8 = 10;
    pub(super) const CONDITION: u8 = 18;
    pub(super) const REPLICA: u8 = 19;
    pub(super) const ELECTIONS: u8 = 20;
    pub(super) const RECOVERED: u8 = 21;
    pub(super) const ATTENTION: u8 = 22;
    pub(super) const USERS: u8 = 23;
    pub(super) const CREDENTIALS: u8 = 24;
    pub(super) const EXCHANGE_SUMMARIES: u8 = 71;
    pub(super) const ALL_BINDINGS: u8 = 74;
    pub(super) const BROWSED: u8 = 50;
    pub(super) const COUNTED: u8 = 52;
    pub(super) const UPGRADE_FINALIZED: u8 = 108;
    pub(super) const PLAN: u8 = 40;
    pub(super) const MOVE_PROGRESS: u8 = 125;
    pub(super) const STUCK: u8 = 56;
    pub(super) const BROKER_CONDITIONS: u8 = 57;
    pub(super) const BLOCKED_TRANSFERS: u8 = 58;
    pub(super) const INDEX_OVERRUNS: u8 = 55;
    pub(super) const EXCLUSIVE: u8 = 80;
    pub(super) const POLICIES: u8 = 83;
    pub(super) const SETTINGS: u8 = 30;
    pub(super) const DEFINITIONS: u8 = 31;
    pub(super) const PULLED: u8 = 85;
    pub(super) const TAKEN: u8 = 87;
    pub(super) const RELAY_COUNTS: u8 = 92;
    pub(super) const AMQP_DECLARATIONS: u8 = 96;
}

const READER_ATTACHED: u8 = 65;

impl Wire for Response {
    fn put(&self, out: &mut BytesMut) {
        use response_kind as kind;
        match self {
            Response::Done => put_variant(out, kind::DONE, &[]),
            Response::Declared { created, queue, warning } => {
                put_variant(out, kind::DECLARED, &[created, queue, warning]);
            }
            Response::Purged { messages } => put_variant(out, kind::PURGED, &[messages]),
            Response::Exchanges(exchanges) => put_variant(out, kind::EXCHANGES, &[exchanges]),
            Response::Queues(queues) => put_variant(out, kind::QUEUES, &[queues]),
            Response::Queue { summary, counts } => {
                put_variant(out, kind::QUEUE, &[summary, counts.as_ref()]);
            }
            Response::Bindings(bindings) => put_variant(out, kind::BINDINGS, &[bindings]),
            Response::Cluster(status) => put_struct_variant(out, kind::CLUSTER, status),
            Response::Definitions(queues) => put_variant(out, kind::DEFINITIONS, &[queues]),
            Response::Settings(settings) => put_variant(out, kind::SETTINGS, &[settings]),
            Response::Condition(condition) => {
                put_struct_variant(out, kind::CONDITION, &**condition);
            }
            Response::Replica(status) => put_struct_variant(out, kind::REPLICA, &**status),
            Response::Elections(elections) => put_variant(out, kind::ELECTIONS, &[elections]),
            Response::Recovered(queue) => put_variant(out, kind::RECOVERED, &[queue]),
            Response::Attention(attention) => {
                put_struct_variant(out, kind::ATTENTION, &**attention);
            }
            Response::Accounts(response) => put_account_response(out, response),
            Response::Users(users) => put_variant(out, kind::USERS, &[users]),
            Response::Credentials(users) => put_variant(out, kind::CREDENTIALS, &[users]),
            Response::Counted(numbers) => put_variant(out, kind::COUNTED, &[numbers]),
            Response::UpgradeFinalized { previous, format } => {
                put_variant(out, kind::UPGRADE_FINALIZED, &[previous, format]);
            }
            Response::IndexOverruns(queues) => put_variant(out, kind::INDEX_OVERRUNS, &[queues]),
            Response::BlockedTransfers(list) => put_variant(out, kind::BLOCKED_TRANSFERS, &[list]),
            Response::BrokerConditions(conditions) => {
                put_struct_variant(out, kind::BROKER_CONDITIONS, &**conditions);
            }
            Response::Balance(report) => put_variant(out, BALANCE, &[report]),
            Response::Placement(placement) => put_variant(out, PLACE_QUEUE, &[placement]),
            Response::Load(report) => put_variant(out, REPORT_LOAD, &[report]),
            Response::MoveProgress(moves) => put_struct_variant(out, kind::MOVE_PROGRESS, moves),
            Response::Browsed(browsed) => put_struct_variant(out, kind::BROWSED, browsed),
            Response::ProducerAttached { routes: false } => {
                put_variant(out, kind::PRODUCER_ATTACHED, &[]);
            }
            Response::ProducerAttached { routes } => {
                put_variant(out, kind::PRODUCER_ATTACHED, &[routes]);
            }
            Response::ExchangeSummaries(exchanges) => {
                put_variant(out, kind::EXCHANGE_SUMMARIES, &[exchanges]);
            }
            Response::ScannedBindings(run) => put_variant(out, SCAN_BINDINGS, &[run]),
            Response::ScannedExchanges(run) => put_variant(out, SCAN_EXCHANGES, &[run]),
            Response::AllBindings(bindings) => put_variant(out, kind::ALL_BINDINGS, &[bindings]),
            Response::Plan { moves, more } => put_variant(out, kind::PLAN, &[moves, more]),
            Response::Stuck(stuck) => put_struct_variant(out, kind::STUCK, stuck),
            Response::Exclusive { queue } => put_variant(out, kind::EXCLUSIVE, &[queue]),
            Response::Policies(policies) => put_variant(out, kind::POLICIES, &[policies]),
            Response::Sessions(response) => put_variant(out, SESSIONS, &[response]),
            Response::Backup(response) => put_variant(out, BACKUP, &[response]),
            Response::PartitionedStreams(streams) => put_variant(out, PARTITIONS, &[streams]),
            Response::Salvaged(report) => put_variant(out, SALVAGE, &[report]),
            Response::Recovery(result) => put_variant(out, RECOVERY, &[result]),
            Response::Leftovers(result) => put_variant(out, LEFTOVERS, &[result]),
            Response::Remnant(chunk) => put_variant(out, READ_REMNANT, &[chunk]),
            Response::Backlog(response) => put_backlog_response(out, response),
            Response::ReaderAttached(attached) => {
                put_struct_variant(out, READER_ATTACHED, attached);
            }
            Response::AmqpDeclarations(page) => put_variant(out, kind::AMQP_DECLARATIONS, &[page]),
            Response::Stats(response) => put_stats_response(out, response),
            Response::RelayCounts(counts) => put_struct_variant(out, kind::RELAY_COUNTS, counts),
            Response::PeerReport(report) => put_struct_variant(out, CHECK_PEER, report),
            Response::LastPublishingId(id) => put_variant(out, LAST_PUBLISHING_ID, &[id]),
            Response::Pulled { total, ready: None } => put_variant(out, kind::PULLED, &[total]),
            Response::Pulled { total, ready } => put_variant(out, kind::PULLED, &[total, ready]),
            Response::Taken { epoch, held } => put_variant(out, kind::TAKEN, &[epoch, held]),
            Response::ConsumerAttached(attached) => {
                put_struct_variant(out, kind::CONSUMER_ATTACHED, attached);
            }
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        use response_kind as kind;
        let mut items = Items::begin(reader)?;
        let response = match items.next("response kind")? {
            kind::DONE => Response::Done,
            kind::DECLARED => Response::Declared {
                created: items.next("Declared.created")?,
                queue: items.next("Declared.queue")?,
                warning: items.next("Declared.warning")?,
            },
            kind::PURGED => Response::Purged { messages: items.next("Purged.messages")? },
            kind::EXCHANGES => Response::Exchanges(items.next("Exchanges.exchanges")?),
            kind::QUEUES => Response::Queues(items.next("Queues.queues")?),
            kind::QUEUE => Response::Queue {
                summary: items.next("Queue.summary")?,
                counts: Box::new(items.next("Queue.counts")?),
            },
            kind::BINDINGS => Response::Bindings(items.next("Bindings.bindings")?),
            kind::CLUSTER => Response::Cluster(items.fields()?),
            kind::DEFINITIONS => Response::Definitions(items.next("Definitions.queues")?),
            kind::SETTINGS => Response::Settings(items.next("Settings.settings")?),
            kind::CONDITION => Response::Condition(Box::new(items.fields()?)),
            kind::REPLICA => Response::Replica(Box::new(items.fields()?)),
            kind::ELECTIONS => Response::Elections(items.next("Elections.elections")?),
            kind::RECOVERED => Response::Recovered(items.next("Recovered.queue")?),
            kind::ATTENTION => Response::Attention(Box::new(items.fields()?)),
            READER_ATTACHED => Response::ReaderAttached(items.fields()?),
            SESSIONS => Response::Sessions(items.next("Sessions.result")?),
            BACKUP => Response::Backup(items.next("Backup.result")?),
            PARTITIONS => Response::PartitionedStreams(items.next("PartitionedStreams.streams")?),
            SALVAGE => Response::Salvaged(items.next("Salvaged.report")?),
            RECOVERY => Response::Recovery(items.next("Recovery.result")?),
            LEFTOVERS => Response::Leftovers(items.next("Leftovers.result")?),
            READ_REMNANT => Response::Remnant(items.next("Remnant.chunk")?),
            kind @ 60..=63 => Response::Backlog(take_backlog_response(&mut items, kind)?),
            kind @ (46 | 78 | 100..=104) => {
                Response::Accounts(take_account_response(&mut items, kind)?)
            }
            kind::USERS => Response::Users(items.next("Users.users")?),
            kind::CREDENTIALS => Response::Credentials(items.next("Credentials.users")?),
            kind::COUNTED => Response::Counted(items.next("Counted.numbers")?),
            kind::UPGRADE_FINALIZED => Response::UpgradeFinalized {
                previous: items.next("UpgradeFinalized.previous")?,
                format: items.next("UpgradeFinalized.format")?,
            },
            kind::INDEX_OVERRUNS => Response::IndexOverruns(items.next("IndexOverruns.queues")?),
            kind::BLOCKED_TRANSFERS => {
                Response::BlockedTransfers(items.next("BlockedTransfers.transfers")?)
            }
            kind::BROKER_CONDITIONS => Response::BrokerConditions(Box::new(items.fields()?)),
            BALANCE => Response::Balance(items.next("BalanceReport.report")?),
            PLACE_QUEUE => Response::Placement(items.next("Placement.placement")?),
            REPORT_LOAD => Response::Load(items.next("LoadReport.report")?),
            kind::MOVE_PROGRESS => Response::MoveProgress(items.fields()?),
            kind::BROWSED => Response::Browsed(items.fields()?),
            kind::PRODUCER_ATTACHED => Response::ProducerAttached {
                routes: items.next_or_default("ProducerAttached.routes")?,
            },
            kind::EXCHANGE_SUMMARIES => {
                Response::ExchangeSummaries(items.next("ExchangeSummaries.exchanges")?)
            }
            SCAN_BINDINGS => Response::ScannedBindings(items.next("ScannedBindings")?),
            SCAN_EXCHANGES => Response::ScannedExchanges(items.next("ScannedExchanges")?),
            kind::ALL_BINDINGS => Response::AllBindings(items.next("AllBindings.bindings")?),
            kind::PLAN => {
                Response::Plan { moves: items.next("Plan.moves")?, more: items.next("Plan.more")? }
            }
            kind::STUCK => Response::Stuck(items.fields()?),
            kind::EXCLUSIVE => Response::Exclusive { queue: items.next("Exclusive.queue")? },
            kind::POLICIES => Response::Policies(items.next("Policies.policies")?),
            kind::TAKEN => Response::Taken {
                epoch: items.next("Taken.epoch")?,
                held: items.next("Taken.held")?,
            },
            kind::AMQP_DECLARATIONS => {
                Response::AmqpDeclarations(items.next("AmqpDeclarations.page")?)
            }
            kind @ (75 | 76 | 112..=121 | 130 | 131 | 188 | 190 | 212 | 218 | 219 | 230 | 231) => {
                Response::Stats(take_stats_response(&mut items, kind)?)
            }
            kind::RELAY_COUNTS => Response::RelayCounts(items.fields()?),
            CHECK_PEER => Response::PeerReport(items.fields()?),
            LAST_PUBLISHING_ID => Response::LastPublishingId(items.next("LastPublishingId.id")?),
            kind::PULLED => Response::Pulled {
                total: items.next("Pulled.total")?,
                ready: items.next_or_default("Pulled.ready")?,
            },
            kind::CONSUMER_ATTACHED => Response::ConsumerAttached(items.fields()?),
            kind => return Err(unknown("response", kind)),
        };
        items.end()?;
        Ok(response)
    }
}

wire_enum!(MoveKind "kind of move" { Leadership = 1, Copy = 2 });
