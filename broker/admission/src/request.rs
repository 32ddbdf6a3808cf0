//! The rules for requests: declaring, binding, browsing, deleting and administering. Every protocol
//! states these as a native [`Request`].

use std::fmt::Display;

use bellwether_cluster::auth::ResourceKind;
use bellwether_cluster::metadata::events::ACTOR;
use bellwether_protocol::client::{
    AmqpDeclaration, AmqpRequest, Binding, Destination, DryRun, ExchangeOptions, QueueOptions,
    Request,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, QueueName};

use crate::audit_event::{AuditEvent, audit_event_for};
use crate::{Admission, Refusal, no_permission};

/// A request that has passed every rule.
pub struct AdmittedRequest {
    request: Request,
    admission: Admission,
}

/// The proof for a request that its handler has taken out to match on it by value.
pub struct RequestPermit(Admission);

impl RequestPermit {
    /// Puts the request back.
    #[must_use]
    pub fn rejoin(self, request: Request) -> AdmittedRequest {
        AdmittedRequest { request, admission: self.0 }
    }
}

impl AdmittedRequest {
    #[must_use]
    pub fn into_parts(self) -> (Request, RequestPermit) {
        (self.request, RequestPermit(self.admission))
    }

    #[must_use]
    pub fn request(&self) -> &Request {
        &self.request
    }

    /// The admission as it was when the request arrived.
    #[must_use]
    pub fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Executes the request, and audits the outcome of a change.
    pub async fn execute<T, F>(self, execute: impl FnOnce(Request) -> F) -> Result<T, ErrorBody>
    where
        F: Future<Output = Result<T, ErrorBody>>,
    {
        let event = audit_event_for(&self.request);
        let actor = self.admission.rights().user().map(|user| user.name.clone());
        let result = ACTOR.scope(actor, execute(self.request)).await;
        if let Some(event) = event {
            self.admission.log_outcome(&event, result.as_ref().err());
        }
        result
    }

    /// The exchanges that the request needs to exist.
    #[must_use]
    pub fn needed_exchanges(&self) -> Vec<&ExchangeName> {
        if matches!(self.request, Request::DryRun(_)) {
            return Vec::new();
        }
        match effect(&self.request) {
            Effect::DeclareQueue(_, options) => Vec::from_iter(&options.dead_letters.exchange),
            Effect::DeclareExchange(_, options, _) => Vec::from_iter(&options.alternate),
            Effect::Bind(binding) => match &binding.destination {
                Destination::Queue(_) => vec![&binding.exchange],
                Destination::Exchange(end) => vec![&binding.exchange, end],
            },
            Effect::DeleteExchange(_) | Effect::UseQueue(..) | Effect::Other => Vec::new(),
        }
    }
}

impl Admission {
    /// Admits a request.
    pub fn request(&self, request: Request) -> Result<AdmittedRequest, Refusal> {
        let checked = self.rights().check(&request).map_err(no_permission);
        match checked.and_then(|()| self.check_effect(effect(&request))) {
            Ok(()) => Ok(AdmittedRequest { request, admission: self.clone() }),
            Err(refusal) => Err(self.refuse(&refused_event(&request), refusal)),
        }
    }

    /// The request's queue, if this broker's cache shows it as another connection's. That queue may
    /// just have ended, so a caller that can wait catches up first.
    #[must_use]
    pub fn locked_queue<'a>(&self, request: &'a Request) -> Option<&'a QueueName> {
        effect(request).used_queue().filter(|name| self.check_owner_by_name(name).is_err())
    }

    /// Admits a declaration as far as it only compares options. To create the object, it must also
    /// pass [`Admission::request`].
    pub fn redeclare(
        &self,
        kind: ResourceKind,
        name: &str,
        request: &Request,
    ) -> Result<(), Refusal> {
        let checked = self.rights().may_redeclare(kind, name, &self.rights().check(request));
        checked.map_err(|error| self.refuse(&refused_event(request), no_permission(error)))
    }

    /// Admits a queue whose name the broker has generated.
    pub fn server_named_queue(
        &self,
        name: &QueueName,
        options: &QueueOptions,
    ) -> Result<AdmittedRequest, Refusal> {
        let request = Request::DeclareQueue { queue: name.clone(), options: options.clone() };
        self.permit("declare queue", &"", self.rights().check(&request))?;
        Ok(AdmittedRequest { request, admission: self.clone() })
    }

    /// Admits the question whether a queue or exchange exists.
    pub fn passive_declare(&self, name: &str) -> Result<(), Refusal> {
        if self.rights().may_check_existence(name) {
            return Ok(());
        }
        let text = format!("the user has no permission on '{name}' in vhost '{}'", self.host());
        self.permit("look up", &name, Err(ErrorBody::not_done(ErrorCode::AccessRefused, text)))
    }

    fn check_effect(&self, effect: Effect<'_>) -> Result<(), Refusal> {
        if let Some(queue) = effect.used_queue() {
            self.check_owner_by_name(queue)?;
        }
        match effect {
            Effect::DeclareQueue(name, _) => self.check_queue_name(name),
            Effect::DeclareExchange(name, options, amqp) => {
                self.check_exchange_name(name, options, amqp)
            }
            Effect::DeleteExchange(name) => self.check_exchange_deletion(name),
            Effect::Bind(_) | Effect::UseQueue(..) | Effect::Other => Ok(()),
        }
    }
}

/// What a request does, as far as names and ownership are concerned.
#[derive(Clone, Copy)]
enum Effect<'a> {
    DeclareQueue(&'a QueueName, &'a QueueOptions),
    DeclareExchange(&'a ExchangeName, &'a ExchangeOptions, Option<&'a AmqpDeclaration>),
    DeleteExchange(&'a ExchangeName),
    Bind(&'a Binding),
    /// It reads or removes a queue's messages. The text names the action in the audit log.
    UseQueue(&'static str, &'a QueueName),
    /// Permissions and tags alone decide.
    Other,
}

impl<'a> Effect<'a> {
    fn used_queue(self) -> Option<&'a QueueName> {
        match self {
            Effect::Bind(binding) => binding.destination.queue(),
            Effect::UseQueue(_, queue) => Some(queue),
            Effect::DeclareQueue(..)
            | Effect::DeclareExchange(..)
            | Effect::DeleteExchange(_)
            | Effect::Other => None,
        }
    }
}

/// A refusal is audited for every request, also for those whose success is not.
fn refused_event(request: &Request) -> AuditEvent {
    let (action, object): (_, &dyn Display) = match effect(request) {
        Effect::DeclareQueue(name, _) => ("declare queue", name),
        Effect::DeclareExchange(name, ..) => ("declare exchange", name),
        Effect::DeleteExchange(name) => ("delete exchange", name),
        Effect::Bind(binding) => ("change a binding of", &binding.exchange),
        Effect::UseQueue(action, name) => (action, name),
        Effect::Other => ("request", &""),
    };
    audit_event_for(request).unwrap_or_else(|| AuditEvent::new(action, object))
}

fn effect(request: &Request) -> Effect<'_> {
    match request {
        Request::DeclareQueue { queue, options }
        | Request::Amqp(AmqpRequest::DeclareQueue { queue, options, .. })
        | Request::DryRun(DryRun::DeclareQueue { queue, options, .. })
        | Request::DeclareEphemeral { queue: Some(queue), options } => {
            Effect::DeclareQueue(queue, options)
        }
        Request::DeclareExchange { exchange, options } => {
            Effect::DeclareExchange(exchange, options, None)
        }
        Request::Amqp(AmqpRequest::DeclareExchange { exchange, options, declaration }) => {
            Effect::DeclareExchange(exchange, options, Some(declaration))
        }
        Request::DryRun(DryRun::DeclareExchange { exchange, options, amqp }) => {
            Effect::DeclareExchange(exchange, options, amqp.as_ref())
        }
        Request::DeleteExchange { exchange, .. } => Effect::DeleteExchange(exchange),
        Request::Bind(binding) | Request::Unbind(binding) => Effect::Bind(binding),
        _ => match request.rules().used_queue {
            Some((action, queue)) => Effect::UseQueue(action, queue),
            None => Effect::Other,
        },
    }
}
