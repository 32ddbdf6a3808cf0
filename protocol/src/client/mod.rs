//! The client protocol: frames, requests and responses. See docs/reference/protocol.md for the byte
//! layout.

mod account_requests;
mod accounts;
mod amqp;
mod backlog;
mod backup;
mod balance;
mod browse;
mod consuming;
mod deduplication;
mod diagnostics;
mod dry_run;
mod exchanges;
mod failure;
mod frames;
mod leftovers;
mod lifetime;
mod login;
mod move_progress;
mod parameters;
mod partitions;
mod policies;
mod queue_options;
mod quotas;
mod recovery;
mod relay;
mod relay_forms;
mod request;
mod request_forms;
mod response;
mod rules;
mod salvage;
mod sessions;
pub mod stats;
mod step;
mod topology;
mod wire;

pub use account_requests::{AccountRequest, AccountResponse, PolicyBatch, Put};
pub use accounts::{
    Account, AccountUpdate, ApplyTo, Grant, PolicyDetails, PutOutcome, TopicPermission,
    VirtualHostOptions, VirtualHostSummary, limit, tag,
};
pub use amqp::{AmqpDeclaration, AmqpRequest};
pub use backlog::{
    BACKLOG_ENTRIES_MAX, BacklogRequest, BacklogResponse, CHANGED_MESSAGES_MAX, CursorSummary,
    GroupSummary, GroupsReport, REMOVED_MESSAGES_MAX, ScheduledMessage, ScheduledPage,
    StreamReport,
};
pub use backup::{
    BACKUP_LEASE, BackupRequest, BackupResponse, BackupStep, CUT_HOLDERS, KeyPosition,
    QueueOutline, RESTORE_HOLDER, RESTORE_LEASE, ROUTING_HOLDERS, SavedCursor,
};
pub use balance::{
    BalanceReport, BrokerUsage, LoadReport, MoveDetail, Placement, PlacementChange, ReplicaLoad,
};
pub use browse::{
    BROWSE_BYTES_MAX, BROWSE_MESSAGES_MAX, Basis, Browse, Browsed, HeldRun, InvalidBasis,
    MessageStates,
};
pub use consuming::{
    ACK_TIMEOUT_MS, AttachConsumerWith, AttachReader, ConsumerHistory, ConsumerTerms, Extend,
    MOVE_MESSAGES_MAX, Release,
};
pub use deduplication::Deduplication;
pub use diagnostics::{
    AffectedQueues, CommittedNote, ElectionReport, FollowerHealth, HealthReport, LiveBroker,
    QueueCondition, Recover, ReplicaDetail, ReplicaRole, ReplicaStatus, Resigned, StoppedReplica,
    TaintCleared, TaintNote,
};
pub use dry_run::{Backlog, DryRun};
pub use exchanges::{
    Binding, Destination, ExchangeKind, ExchangeOptions, ExchangeSummary, QueueBinding,
};
pub use failure::{FAILURE_HEADER, Failure, RETRY_AFTER_MS_MAX};
pub use frames::{
    BrokerFrame, ClientFrame, Deliver, DeliveredRun, Hello, Publish, ROUTE_UNCERTAIN, Settle,
    Settlement, Welcome, Withheld,
};
pub use leftovers::{
    LEFTOVERS_LISTED_MAX, Leftovers, LeftoversRequest, LeftoversResponse, OfflineFiles,
    SetAsideFile, SetAsidePage, WaitingReplica,
};
pub use lifetime::Lifetime;
pub use login::{EXTERNAL, LoginData, LoginStart, PLAIN, Permissions, UserSummary, UserTag};
pub use move_progress::MoveProgress;
pub use parameters::{Component, Parameter};
pub use partitions::PartitionsRequest;
pub use policies::{Policy, PolicyOptions};
pub use queue_options::{
    DeadLetters, Overflow, QueueClass, QueueLimits, QueueOptions, RetryDelays,
};
pub use quotas::{QuotaKind, QuotaUsage};
pub use recovery::{
    IDENTITY_BYTES, IdentityPage, RecoveryRequest, RecoveryResponse, ReplicaEvidence, key_identity,
    origin_identity,
};
pub use relay::{
    AddedBinding, Announcement, BrokerRole, DocumentVersion, Flow, Modification, PeerReport,
    RelayAttach, RelayCounts, RelayRequest, RelayRequeue, RequeueCause,
};
pub use request::{Claim, Drain, Request, StopStep};
pub use response::{
    AbsentBroker, BrokerStatus, ClusterStatus, ConsumerAttached, MoveKind, PlannedMove,
    QueueCounts, QueueSummary, Response, Stuck, StuckQueues,
};
pub use rules::{Permission, Rules, Source};
pub use salvage::{
    DAMAGED_LOG, GAP_ROUTING_KEY, PLACEHOLDER_EXCHANGE, RemnantChunk, RemnantPart, RemnantRequest,
    SalvageReport, SalvageRequest,
};
pub use sessions::{
    MovedMessage, RetainedMessage, SessionSummary, SessionsRequest, SessionsResponse, SnapshotPart,
    TopicPage, TopicQuery, TopicTotals,
};
pub use step::{STEP_MESSAGES_MAX, STEP_TIMEOUT_MS_MAX, Step, StepPublish};
pub use topology::{ExchangeDetails, Scanned, TopologyQuery};
pub(crate) use wire::check_first_seq;
pub use wire::{CLAIM_MESSAGES_MAX, SETTLE_RANGES_MAX};

/// The client protocol versions that this build supports.
pub const VERSIONS: std::ops::RangeInclusive<u16> = 1..=1;
