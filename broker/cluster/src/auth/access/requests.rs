//! The permissions and tags that each native request needs. Most requests name theirs in their row
//! of the protocol's table. Those whose row says `Compound` have their checks here.

use bellwether_options::Update;
use bellwether_protocol::client::{AmqpRequest, Destination, Permission, Request, UserTag};
use bellwether_protocol::error::{ErrorBody, ErrorCode};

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
            Request::SetPolicy(_) | Request::DeletePolicy { .. } => self.may_change_policies(),
            Request::ListPolicies => self.may_view_policies(),
            Request::Sessions(request) => self.check_sessions_request(request),
            Request::Accounts(request) => self.check_account_request(request),
            _ => self.require(request.rules().permission),
        }
    }

    fn require(&self, permission: Permission<'_>) -> Result<(), ErrorBody> {
        match permission {
            Permission::Open => Ok(()),
            Permission::Administrator(to) => self.require_tag(&[UserTag::Administrator], to),
            Permission::Monitoring(to) => {
                self.require_tag(&[UserTag::Administrator, UserTag::Monitoring], to)
            }
            Permission::Management(to) => self.require_management(to),
            Permission::SeeQueue(queue) if self.can_see(queue.as_str()) => Ok(()),
            Permission::SeeQueue(queue) | Permission::ReadQueue(queue) => self.may_read(queue),
            Permission::ConfigureQueue(queue) => {
                self.check_permission(Operation::Configure, Resource::Queue(queue.as_str()))
            }
            Permission::ConfigureExchange(exchange) => {
                self.check_permission(Operation::Configure, Resource::Exchange(exchange.as_str()))
            }
            Permission::Compound => {
                let text = "internal error: this request has no check of its permissions; please \
                            report this";
                Err(ErrorBody::not_done(ErrorCode::Internal, text))
            }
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
