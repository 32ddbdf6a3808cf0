//! The types for administering a cluster: users, policies, placement, recovery and reports. An
//! application needs none of them.
//!
//! The calls are methods of [`Client`](crate::Client), under its "Administration" headings.

pub use crate::browse::{BrowsedMessage, Browser};
pub use crate::consumer::Mover;
pub use crate::dry_run::DryRunAnswer;
pub use crate::error::{
    DrainError, ManageError, MoveError, MoveFailure, PauseError, PlaceError, PolicyError,
    RecoverError, SettingError, UpgradeError, UserError,
};
pub use crate::groups::{Group, Groups};
pub use crate::message_state::{Hold, MessageState};
pub use crate::scheduled::Selection;
pub use crate::search::{MessageFilter, Search, SearchPage};
pub use crate::upgrade::FinalizedUpgrade;
pub use bellwether_protocol::client::{
    AbsentBroker, Account, AccountUpdate, AffectedQueues, AmqpDeclaration, ApplyTo, Backlog,
    BalanceReport, Basis, BrokerStatus, BrokerUsage, ClusterStatus, CommittedNote, Component,
    CursorSummary, Drain, DryRun, ElectionReport, ExchangeDetails, ExchangeSummary, FollowerHealth,
    Grant, HealthReport, InvalidBasis, LiveBroker, MoveDetail, MoveKind, MoveProgress,
    MovedMessage, Parameter, Permissions, Placement, PlacementChange, PlannedMove, Policy,
    PolicyBatch, PolicyDetails, PolicyOptions, Put, PutOutcome, QueueCondition, QuotaKind,
    QuotaUsage, Recover, ReplicaDetail, ReplicaRole, ReplicaStatus, Resigned, RetainedMessage,
    SalvageReport, ScheduledMessage, ScheduledPage, SessionSummary, StoppedReplica, StreamReport,
    Stuck, StuckQueues, TaintCleared, TaintNote, TopicPage, TopicPermission, TopicQuery,
    TopicTotals, TopologyQuery, UserSummary, UserTag, VirtualHostOptions, VirtualHostSummary,
    limit, tag,
};
pub use bellwether_protocol::error::BrokerAddress;
pub use bellwether_protocol::error::ErrorBody;
pub use bellwether_protocol::frame::{FrameError, Problem};
pub use bellwether_protocol::ids::{
    BrokerIncarnation, ClusterId, Epoch, Incarnation, Member, Offset, QueueId, StoreId,
};
pub use bellwether_protocol::ids::{ConsumerHandle, OffsetRange};
pub use bellwether_protocol::names::{CursorName, ParameterName, PolicyName, UserName};
pub use bellwether_protocol::scram::{Credentials, InvalidPassword, Password};
pub use bellwether_protocol::scram::{SaltedPassword, ScramError};
pub use bellwether_protocol::secret::{
    HashAlgorithm, InvalidSecret, OldPassword, PasswordHash, Secret,
};
#[doc(no_inline)]
pub use uuid::Uuid;
