//! The permissions and tags that each native request needs.

use bellwether_amqp::options::Update;
use bellwether_protocol::client::stats::StatsRequest;
use bellwether_protocol::client::{
    AmqpRequest, AttachConsumerWith, Browse, Destination, LeftoversRequest, RecoveryRequest,
    Request, UserTag,
};
use bellwether_protocol::error::ErrorBody;

use super::{Operation, Resource, Rights};

impl Rights {
    /// Checks that the user may make this request.
    ///
    /// # Errors
    /// `AccessRefused`, naming the missing permission.
    pub fn check(&self, request: &Request) -> Result<(), ErrorBody> {
        use Operation::{Configure, Read, Write};
        if let Some(decided) = self.check_topic_log(request) {
            return decided;
        }
        match request {
            Request::Amqp(request) if creates_standard_exchange(request) && self.is_member() => {
                Ok(())
            }
            Request::DeclareExchange { exchange, options }
            | Request::Amqp(AmqpRequest::DeclareExchange { exchange, options, .. }) => {
                self.check_permission(Configure, Resource::Exchange(exchange.as_str()))?;
                // Unroutable messages go to the alternate exchange, so this needs the same
                // permissions as a binding.
                let Some(alternate) = &options.alternate else { return Ok(()) };
                self.check_permission(Read, Resource::Exchange(exchange.as_str()))?;
                self.check_permission(Write, Resource::Exchange(alternate.as_str()))
            }
            Request::DryRun(dry_run) => self.check_dry_run(dry_run),
            Request::DeleteExchange { exchange, .. } => {
                self.check_permission(Configure, Resource::Exchange(exchange.as_str()))
            }
            Request::DeclareQueue { queue, options }
            | Request::Amqp(AmqpRequest::DeclareQueue { queue, options, .. })
            | Request::DeclareEphemeral { queue: Some(queue), options } => {
                self.may_declare_queue(queue, &options.dead_letters)
            }
            Request::UpdateQueue { queue, values, .. } => {
                // The execution refuses values that cannot be parsed.
                let route = Update::parse(values).map(|update| update.dead_letters());
                self.may_declare_queue(queue, &route.unwrap_or_default())
            }
            Request::DeleteQueue { queue, .. } | Request::PauseQueue { queue, .. } => {
                self.check_permission(Configure, Resource::Queue(queue.as_str()))
            }
            Request::PurgeQueue { queue } | Request::Browse(Browse { queue, .. }) => {
                self.may_read(queue)
            }
            Request::AttachConsumer { queue, .. }
            | Request::AttachConsumerWithHistory(AttachConsumerWith { queue, .. }, _)
            | Request::AttachConsumerWith(AttachConsumerWith { queue, .. }) => self.may_read(queue),
            // Each exchange, stream and binding is admitted as a request of its own.
            Request::Partitions(_) => Ok(()),
            Request::AttachReader(attach) => self.may_read(&attach.stream),
            Request::Backlog(request) => self.may_read(request.queue()),
            Request::DescribeQueue { queue } if self.can_see(queue.as_str()) => Ok(()),
            Request::DescribeQueue { queue } => self.may_read(queue),
            Request::Bind(binding) | Request::Unbind(binding) => {
                if matches!(request, Request::Bind(_)) {
                    self.check_event_binding(&binding.exchange)?;
                }
                let end = match &binding.destination {
                    Destination::Queue(queue) => Resource::Queue(queue.as_str()),
                    Destination::Exchange(exchange) => Resource::Exchange(exchange.as_str()),
                };
                self.check_permission(Write, end)?;
                self.check_permission(Read, Resource::Exchange(binding.exchange.as_str()))?;
                self.check_topic(Read, &binding.exchange, &binding.routing_key)
            }
            // Counting reads the replica's whole log.
            Request::ReplicaStatus { count: true, .. } => self.require_tag(
                &[UserTag::Administrator, UserTag::Monitoring],
                "count the messages of a replica",
            ),
            // Diagnostics for one queue need only access to that queue. Cluster-wide ones need a
            // tag.
            Request::QueueCondition { queue }
            | Request::Stats(
                StatsRequest::Queue { queue } | StatsRequest::QueueDayHistory { queue },
            )
            | Request::ReplicaStatus { queue, count: false, .. }
            | Request::Recovery(RecoveryRequest::Evidence(queue))
            | Request::BrokerConditions { queue: Some(queue), .. }
            | Request::Elections { queue: Some(queue), .. } => match self.can_see(queue.as_str()) {
                true => Ok(()),
                false => self.may_read(queue),
            },
            Request::Recover(_)
            | Request::ClearTaint { .. }
            | Request::Salvage(_)
            | Request::ReadRemnant(_) => {
                self.require_tag(&[UserTag::Administrator], "recover queues with data loss")
            }
            Request::Leftovers(request) if matches!(**request, LeftoversRequest::List(_)) => {
                self.require_tag(&[UserTag::Administrator, UserTag::Monitoring], "view the cluster")
            }
            Request::Leftovers(_)
            | Request::Recovery(
                RecoveryRequest::Identities { .. } | RecoveryRequest::ForgetFiles(_),
            ) => self.require_tag(&[UserTag::Administrator], "read or discard set-aside data"),
            // A restore chooses routing keys and target queues.
            Request::Backup(request) if request.step.is_of_restore() => {
                self.require_tag(&[UserTag::Administrator], "restore the state of messages")
            }
            // An administrator could grant itself the permission, but the backup would then save
            // that grant.
            Request::Backup(_)
                if self.user().is_some_and(|user| user.has_tag(UserTag::Administrator)) =>
            {
                Ok(())
            }
            Request::Backup(request) => self.may_read(&request.queue),
            // An importer chooses any routing key, and dead letters are routed by that key.
            Request::Amqp(AmqpRequest::AttachImporter { .. }) => {
                self.require_tag(&[UserTag::Administrator], "import messages")
            }
            Request::Stats(StatsRequest::Shed(request)) if !request.dry_run => {
                self.require_tag(&[UserTag::Administrator], "rebalance connections")
            }
            Request::ChangeSetting { .. } => {
                self.require_tag(&[UserTag::Administrator], "change cluster settings")
            }
            Request::PlaceQueue { change, .. } if !change.is_empty() => {
                self.require_tag(&[UserTag::Administrator], "move queues between brokers")
            }
            Request::ClusterStatus
            | Request::Plan
            | Request::Balance { .. }
            | Request::PlaceQueue { .. }
            | Request::ReportLoad { .. }
            | Request::MoveProgress
            | Request::BrokerConditions { queue: None, .. }
            | Request::Stuck { .. }
            | Request::Elections { queue: None, .. }
            | Request::CountObjects
            | Request::Stats(StatsRequest::PortLoads | StatsRequest::Shed(_))
            | Request::BlockedTransfers { .. }
            | Request::IndexOverruns { .. }
            | Request::Attention { .. } => {
                self.require_tag(&[UserTag::Administrator, UserTag::Monitoring], "view the cluster")
            }
            Request::SetPolicy(_) | Request::DeletePolicy { .. } => self.may_change_policies(),
            Request::ListPolicies => self.may_view_policies(),
            Request::Sessions(request) => self.check_sessions_request(request),
            Request::Accounts(request) => self.check_account_request(request),
            // The listings are filtered by visibility.
            Request::ListDefinitions { .. }
            | Request::Amqp(AmqpRequest::ListDeclarations { .. }) => {
                self.require_management("read all definitions of a virtual host, as a backup does")
            }
            Request::ListSettings => self.require_tag(
                &[UserTag::Administrator, UserTag::Monitoring],
                "view cluster settings",
            ),
            Request::FinalizeUpgrade => {
                self.require_tag(&[UserTag::Administrator], "finalize an upgrade")
            }
            Request::Drain { .. } | Request::Retire { .. } => {
                self.require_tag(&[UserTag::Administrator], "drain brokers")
            }
            Request::AddUser { .. }
            | Request::SetPassword { .. }
            | Request::DeleteUser { .. }
            | Request::ListUsers
            | Request::SetTags { .. }
            | Request::ListCredentials
            | Request::SetPermissions { .. } => {
                self.require_tag(&[UserTag::Administrator], "view or change users")
            }
            // Listings are filtered by visibility, producers are checked when they publish, and the
            // other requests concern something that the connection already attached or owns. A
            // server-named queue is checked once it has a name, and only relay connections accept
            // relay requests.
            Request::DeclareExclusive
            | Request::BrokerStop { .. }
            | Request::DeclareEphemeral { queue: None, .. }
            | Request::DeleteEphemeral { .. }
            | Request::Relay(_)
            | Request::Stats(_)
            | Request::ListExchanges
            | Request::DescribeExchanges
            | Request::ListQueues { .. }
            | Request::ListBindings { .. }
            | Request::ListAllBindings { .. }
            | Request::ScanBindings { .. }
            | Request::ScanExchanges { .. }
            | Request::AttachProducer { .. }
            | Request::DetachProducer { .. }
            | Request::Pull { .. }
            | Request::Extend(_)
            | Request::Release(_)
            | Request::Take { .. }
            | Request::DetachConsumer { .. } => Ok(()),
        }
    }
}

/// Whether the request only stores a standard exchange. Every virtual host has those from the
/// start, so using one needs no configure permission.
fn creates_standard_exchange(request: &AmqpRequest) -> bool {
    let AmqpRequest::DeclareExchange { exchange, options, declaration } = request else {
        return false;
    };
    declaration.durable
        && declaration.arguments == "{}"
        && bellwether_amqp::built_in_exchange(exchange.as_str()).as_ref() == Some(options)
}
