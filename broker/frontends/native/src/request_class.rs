//! The class of each native request: who may send it, what it needs, and how it is paced.

use bellwether_protocol::client::stats::StatsRequest;
use bellwether_protocol::client::{
    AccountRequest, AmqpRequest, BacklogRequest, BackupStep, Request, SessionsRequest,
};

#[derive(Clone, Copy)]
pub(super) struct Class {
    /// Set for a lookup, which `lookups` paces.
    pub lookup: Option<Source>,
    /// Whether the answer comes from the catalog, which lacks objects until it has loaded.
    pub needs_catalog: bool,
    /// Whether another broker may send it on a relay connection.
    pub is_for_relays: bool,
}

/// Where a lookup's answer comes from. Each source is limited separately, so a slow one does not
/// block the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Memory,
    Shards,
    Coordinator,
    Statistics,
}

const PLAIN: Class = Class { lookup: None, needs_catalog: false, is_for_relays: false };

/// This match has no wildcard, so that a new request does not compile until it has a class.
pub(super) fn classify(request: &Request) -> Class {
    match request {
        // It asks ZooKeeper's servers.
        Request::BrokerConditions { queue: None, limit: 1.. } => {
            lookup(Source::Coordinator).needing_catalog()
        }
        Request::ListExchanges
        | Request::DescribeExchanges
        | Request::ScanExchanges { .. }
        | Request::ListQueues { .. }
        | Request::ListDefinitions { .. }
        | Request::ListBindings { .. }
        | Request::ListAllBindings { .. }
        | Request::ScanBindings { .. }
        | Request::Amqp(AmqpRequest::ListDeclarations { .. })
        | Request::ListPolicies
        | Request::ClusterStatus
        | Request::BrokerConditions { queue: None, .. } => lookup(Source::Memory).needing_catalog(),
        Request::ListUsers
        | Request::Elections { .. }
        | Request::BrokerConditions { queue: Some(_), .. } => lookup(Source::Memory),
        Request::Browse(_) | Request::BlockedTransfers { .. } | Request::IndexOverruns { .. } => {
            lookup(Source::Shards)
        }
        Request::Attention { .. } => lookup(Source::Shards).needing_catalog(),
        Request::QueueCondition { .. } | Request::ListSettings => lookup(Source::Coordinator),
        Request::Plan => lookup(Source::Coordinator).needing_catalog(),
        Request::Balance { .. } => lookup(Source::Coordinator).needing_catalog().for_relays(),
        Request::Stats(request) => of_statistics(request).needing_catalog().for_relays(),
        Request::Backup(request) => of_backup(&request.step).needing_catalog(),
        Request::Sessions(request) => of_sessions(request).needing_catalog(),
        Request::Accounts(request) => of_accounts(request),
        Request::Backlog(request) => of_backlog(request),
        Request::Partitions(_)
        | Request::DryRun(_)
        | Request::PlaceQueue { .. }
        | Request::Stuck { .. } => PLAIN.needing_catalog(),
        Request::Relay(_)
        | Request::ReadRemnant(_)
        | Request::ReportLoad { .. }
        | Request::DescribeQueue { .. }
        | Request::Pull { .. }
        | Request::DetachConsumer { .. } => PLAIN.for_relays(),
        Request::DeclareExchange { .. }
        | Request::DeleteExchange { .. }
        | Request::DeclareQueue { .. }
        | Request::DeleteQueue { .. }
        | Request::PurgeQueue { .. }
        | Request::PauseQueue { .. }
        | Request::UpdateQueue { .. }
        | Request::DeclareExclusive
        | Request::BrokerStop { .. }
        | Request::DeclareEphemeral { .. }
        | Request::DeleteEphemeral { .. }
        | Request::Bind(_)
        | Request::Unbind(_)
        | Request::Amqp(
            AmqpRequest::DeclareExchange { .. }
            | AmqpRequest::DeclareQueue { .. }
            | AmqpRequest::AttachImporter { .. },
        )
        | Request::AttachProducer { .. }
        | Request::DetachProducer { .. }
        | Request::AttachConsumer { .. }
        | Request::AttachConsumerWith(_)
        | Request::AttachConsumerWithHistory(..)
        | Request::AttachReader(_)
        | Request::Extend(_)
        | Request::Release(_)
        | Request::Take { .. }
        | Request::CountObjects
        | Request::SetPolicy(_)
        | Request::DeletePolicy { .. }
        | Request::ChangeSetting { .. }
        | Request::AddUser { .. }
        | Request::SetPassword { .. }
        | Request::SetTags { .. }
        | Request::SetPermissions { .. }
        | Request::DeleteUser { .. }
        | Request::ListCredentials
        | Request::Drain { .. }
        | Request::Retire { .. }
        | Request::MoveProgress
        | Request::FinalizeUpgrade
        | Request::ReplicaStatus { .. }
        | Request::ClearTaint { .. }
        | Request::Recover(_)
        | Request::Recovery(_)
        | Request::Salvage(_)
        | Request::Leftovers(_) => PLAIN,
    }
}

impl Class {
    fn needing_catalog(self) -> Class {
        Class { needs_catalog: true, ..self }
    }

    fn for_relays(self) -> Class {
        Class { is_for_relays: true, ..self }
    }
}

fn lookup(source: Source) -> Class {
    Class { lookup: Some(source), ..PLAIN }
}

fn of_statistics(request: &StatsRequest) -> Class {
    match request {
        // These change something.
        StatsRequest::CloseConnection { .. } => PLAIN,
        StatsRequest::Shed(request) if !request.dry_run => PLAIN,
        _ => lookup(Source::Statistics),
    }
}

/// An import is no read, but its pages need the same limits.
fn of_backup(step: &BackupStep) -> Class {
    match step {
        BackupStep::Outline
        | BackupStep::BeginCut(_)
        | BackupStep::EndCut(_)
        | BackupStep::Export { .. }
        | BackupStep::ExportCut { .. }
        | BackupStep::Import { .. }
        | BackupStep::ExportKeys { .. }
        | BackupStep::ImportKeys { .. } => lookup(Source::Shards),
        BackupStep::Pause(_)
        | BackupStep::Renew(_)
        | BackupStep::Resume(_)
        | BackupStep::PrepareStream { .. } => PLAIN,
    }
}

fn of_sessions(request: &SessionsRequest) -> Class {
    match request {
        SessionsRequest::Totals => lookup(Source::Memory),
        SessionsRequest::Sessions(_) | SessionsRequest::Retained(_) => lookup(Source::Statistics),
        SessionsRequest::DeleteSession(_)
        | SessionsRequest::DeleteOffline { .. }
        | SessionsRequest::DeleteRetained(_)
        | SessionsRequest::Export { .. }
        | SessionsRequest::Append(_)
        | SessionsRequest::Import(_) => PLAIN,
    }
}

fn of_accounts(request: &AccountRequest) -> Class {
    match request {
        AccountRequest::ListAccounts { secrets: false, .. }
        | AccountRequest::GetAccount { secrets: false, .. }
        | AccountRequest::ListParameters { secrets: false }
        | AccountRequest::ListVirtualHosts { .. }
        | AccountRequest::GetVirtualHost(_)
        | AccountRequest::ListLimits
        | AccountRequest::ListPolicyDetails => lookup(Source::Memory),
        AccountRequest::ListAccounts { secrets: true, .. }
        | AccountRequest::GetAccount { secrets: true, .. }
        | AccountRequest::ListParameters { secrets: true }
        | AccountRequest::Put { .. }
        | AccountRequest::PutParameter { .. }
        | AccountRequest::DeleteParameter(..)
        | AccountRequest::DeleteVirtualHost(_)
        | AccountRequest::RestartLinks(..)
        | AccountRequest::RenewToken(_) => PLAIN,
    }
}

fn of_backlog(request: &BacklogRequest) -> Class {
    let class = if request.is_change() { PLAIN } else { lookup(Source::Shards) };
    match request {
        BacklogRequest::DescribeStream { .. }
        | BacklogRequest::DescribeCursors { .. }
        | BacklogRequest::StoreOffsets { .. } => class.for_relays(),
        BacklogRequest::DescribeGroups { .. }
        | BacklogRequest::ListScheduled { .. }
        | BacklogRequest::ChangeScheduled { .. }
        | BacklogRequest::RemoveMessages { .. }
        | BacklogRequest::RedriveKept { .. }
        | BacklogRequest::SetCursor { .. } => class,
    }
}
