//! Who may see, take over and delete MQTT sessions and retained messages, and what is allowed on
//! the topic log that stores them. That stream holds every user's data, so no pattern covers it.

use bellwether_identity::ProviderKind;
use bellwether_protocol::client::stats::StatsRequest;
use bellwether_protocol::client::{
    AmqpRequest, RecoveryRequest, Request, SessionsRequest, UserTag,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, RoutingKey, UserName};
use bellwether_protocol::topic_log::{self, is_topic_log};

use super::{Operation, Resource, Rights};

const OPERATORS: [UserTag; 2] = [UserTag::Administrator, UserTag::Monitoring];

impl Rights {
    /// Checks that the user may resume or replace another user's MQTT session. Either one closes
    /// that session's connection, consumes or deletes its messages, and cancels or publishes its
    /// will. The user must therefore be able to do all that the session does. `read_keys` are the
    /// keys of its subscriptions and waiting messages.
    ///
    /// # Errors
    /// [`ErrorCode::AccessRefused`]. It names no topic, because those are the other user's.
    pub fn may_take_over_session(
        &self,
        read_keys: &[RoutingKey],
        will_key: Option<&RoutingKey>,
    ) -> Result<(), ErrorBody> {
        let exchange = ExchangeName::new(topic_log::EXCHANGE).expect("a valid exchange name");
        let may =
            |operation| self.check_permission(operation, Resource::Exchange(exchange.as_str()));
        let checked = may(Operation::Read)
            .or_else(|error| match error.code {
                ErrorCode::AccessRefused => may(Operation::Write),
                _ => Err(error),
            })
            .and_then(|()| read_keys.iter().try_for_each(|key| self.may_subscribe(&exchange, key)))
            .and_then(|()| will_key.map_or(Ok(()), |key| self.may_leave_will(&exchange, key)));
        if !checked.as_ref().is_err_and(|error| error.code == ErrorCode::AccessRefused) {
            return checked;
        }
        let text = format!(
            "another user's session has this client id, and taking it needs permission on \
             {exchange} to read its subscriptions and messages and to publish its will; use \
             another client id, or have an administrator run `bellwether session delete`"
        );
        Err(ErrorBody::not_done(ErrorCode::AccessRefused, text))
    }

    /// Checks the queue in which RabbitMQ would keep an existing session. Resuming it needs `read`
    /// there, and replacing it needs `configure`. A login service is always asked. Other users are
    /// checked only for the session of another user, `owner`, and only if the permissions of one of
    /// the two cover such queues.
    ///
    /// # Errors
    /// [`ErrorCode::AccessRefused`], or the login service is unavailable.
    pub fn may_use_session_queue(
        &self,
        queue: &str,
        is_replaced: bool,
        owner: Option<&str>,
    ) -> Result<(), ErrorBody> {
        let operation = if is_replaced { Operation::Configure } else { Operation::Read };
        let is_guarded = owner.is_some_and(|owner| {
            self.names_session_queues(operation) || self.is_guarded_for(owner, operation, queue)
        });
        if self.service().is_some() || is_guarded {
            return self.check_permission(operation, Resource::Queue(queue));
        }
        Ok(())
    }

    /// Whether `owner` has a permission on its session's queue, as it would need in RabbitMQ.
    fn is_guarded_for(&self, owner: &str, operation: Operation, queue: &str) -> bool {
        if owner.split_once(':').is_some_and(|(kind, _)| kind == ProviderKind::Service.name()) {
            return true;
        }
        let users = self.catalog.as_ref().and_then(|catalog| catalog.0.users().ok());
        let (Some(users), Ok(owner)) = (users, UserName::new(owner)) else { return false };
        let permitted = users.get(&owner).and_then(|owner| owner.permitted(&self.host));
        permitted.and_then(|it| operation.of(it)).is_some_and(|pattern| pattern.permits(queue))
    }

    /// Whether the user's permissions are written for RabbitMQ's session queues.
    fn names_session_queues(&self, operation: Operation) -> bool {
        const PREFIX: &str = "mqtt-";
        let Some(user) = self.user() else { return false };
        let pattern = user.permitted(&self.host).and_then(|permitted| operation.of(permitted));
        let scopes = user.outside().map(|outside| outside.identity.grants.scopes());
        let own_queue = topic_log::session_queue(user.name.as_str(), 1);
        pattern.is_some_and(|pattern| pattern.as_str().contains(PREFIX))
            || scopes.iter().flatten().any(|scope| scope.contains(PREFIX))
            || self.check_permission(operation, Resource::Queue(&own_queue)).is_ok()
    }

    pub(super) fn check_sessions_request(
        &self,
        request: &SessionsRequest,
    ) -> Result<(), ErrorBody> {
        match request {
            SessionsRequest::Totals | SessionsRequest::Sessions(_) => {
                self.require_tag(&OPERATORS, "view sessions")
            }
            SessionsRequest::Retained(_) => self.check_all_topics(Operation::Read),
            SessionsRequest::DeleteRetained(_) => {
                self.check_all_topics(Operation::Read)?;
                self.check_all_topics(Operation::Write)
            }
            SessionsRequest::DeleteSession(_) | SessionsRequest::DeleteOffline { .. } => {
                self.require_administrator("delete sessions")
            }
            SessionsRequest::Export { .. }
            | SessionsRequest::Append(_)
            | SessionsRequest::Import(_) => {
                self.require_administrator("back up or restore sessions")
            }
        }
    }

    /// Decides the requests for the topic log that a tag allows or that check no pattern. `None`
    /// for any other request.
    pub(super) fn check_topic_log(&self, request: &Request) -> Option<Result<(), ErrorBody>> {
        match request {
            Request::DescribeQueue { queue }
            | Request::QueueCondition { queue }
            | Request::Stats(
                StatsRequest::Queue { queue } | StatsRequest::QueueDayHistory { queue },
            )
            | Request::ReplicaStatus { queue, .. }
            | Request::Recovery(RecoveryRequest::Evidence(queue))
            | Request::BrokerConditions { queue: Some(queue), .. }
            | Request::Elections { queue: Some(queue), .. } => is_topic_log(queue.as_str())
                .then(|| self.require_tag(&OPERATORS, "view the topic log")),
            Request::DeleteQueue { queue, .. } => is_topic_log(queue.as_str())
                .then(|| self.require_administrator("delete the topic log")),
            Request::Amqp(AmqpRequest::AttachImporter { queue, .. }) => {
                refuse_topic_log(queue.as_str()).err().map(Err)
            }
            Request::Backup(request) => refuse_topic_log(request.queue.as_str()).err().map(Err),
            _ => None,
        }
    }

    /// A filter spans topics, so a user whose permissions cover only some is refused.
    fn check_all_topics(&self, operation: Operation) -> Result<(), ErrorBody> {
        let exchange = ExchangeName::new(topic_log::EXCHANGE).expect("a valid exchange name");
        self.check_permission(operation, Resource::Exchange(exchange.as_str()))?;
        let Some(user) = self.user_name().filter(|_| self.depends_on_key(&exchange)) else {
            return Ok(());
        };
        let text = format!(
            "user {user} may not list or delete retained messages, because it has topic \
             permissions for {exchange}; use an MQTT client or another user"
        );
        Err(ErrorBody::not_done(ErrorCode::AccessRefused, text))
    }
}

/// Fails for the topic log's name, for every user.
pub(super) fn refuse_topic_log(name: &str) -> Result<(), ErrorBody> {
    if !is_topic_log(name) {
        return Ok(());
    }
    let text = format!(
        "{} is reserved for MQTT and STOMP subscriptions; see `bellwether session list` and \
         `bellwether retained list`",
        topic_log::QUEUE
    );
    Err(ErrorBody::not_done(ErrorCode::AccessRefused, text))
}
