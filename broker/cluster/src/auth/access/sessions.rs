//! Who may see, take over and delete MQTT sessions and retained messages, and what is allowed on
//! the topic log that stores them. That stream holds every user's data, so no pattern covers it.

use bellwether_protocol::client::stats::StatsRequest;
use bellwether_protocol::client::{
    AmqpRequest, RecoveryRequest, Request, SessionsRequest, UserTag,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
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
    /// there, and replacing it needs `configure`. The check applies to the session of another
    /// user, and to every session if a login service decides.
    ///
    /// # Errors
    /// [`ErrorCode::AccessRefused`], or the login service is unavailable.
    pub fn may_use_session_queue(
        &self,
        queue: &str,
        is_replaced: bool,
        is_foreign: bool,
    ) -> Result<(), ErrorBody> {
        if !is_foreign && self.service().is_none() {
            return Ok(());
        }
        let operation = if is_replaced { Operation::Configure } else { Operation::Read };
        self.check_permission(operation, Resource::Queue(queue))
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
