//! The periodic checks of a connection: heartbeats, a client that does not read, a changed user,
//! unreachable leaders and lost exclusive queues.

use std::sync::Arc;
use std::time::Duration;

use bellwether_amqp::{Exception, ReplyCode, encode_heartbeat};
use bytes::BytesMut;

use super::Connection;
use crate::amqp::errors::{Failure, exception};
use crate::publish::RETRY_TIMEOUT;

/// The longest time between two checks. A connection that is quiet for as long frees its buffers.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a client without heartbeats may leave its output unread. A blocking client reads
/// nothing while it processes a message, so this equals RabbitMQ's consumer timeout.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(30 * 60);

impl Connection {
    pub(super) fn check_health(&mut self) -> Result<(), Exception> {
        let (now, heartbeat) = (self.cx.now, self.heartbeat);
        // Retries wake the connection, so stuck publishes need not wait for the next check.
        self.cx.client.service.check_leaders_reachable(self.cx.outbound.queues_with_unsent())?;
        if now < self.next_check {
            return Ok(());
        }
        let interval =
            if heartbeat.is_zero() { CHECK_INTERVAL } else { CHECK_INTERVAL.min(heartbeat / 4) };
        if now > self.next_check + interval {
            // This process was paused, and the client's heartbeats are waiting in the socket.
            self.cx.paused_at = now;
        }
        self.next_check = now + interval;
        let consumed = self.channels.values().flat_map(|channel| channel.consumed_queues());
        self.cx.client.service.check_leaders_reachable(consumed)?;
        let since = |at| now.saturating_duration_since(at);
        let forced = |text: String| Err(Exception::new(ReplyCode::ConnectionForced, text));
        if !heartbeat.is_zero() && since(self.socket.read_at.max(self.cx.paused_at)) > heartbeat * 2
        {
            return forced(format!(
                "missed heartbeats from client, timeout: {}s",
                heartbeat.as_secs()
            ));
        }
        if self.socket.is_broken
            && self.cx.paused_at == now
            && since(self.socket.read_at) > RETRY_TIMEOUT
        {
            return forced("the socket is closed".to_owned());
        }
        if !self.cx.output.is_empty() {
            if since(*self.unread_since.get_or_insert(now).max(&mut self.socket.wrote_at))
                > UNREAD_TIMEOUT
            {
                return forced(format!(
                    "the client read nothing for {} s",
                    UNREAD_TIMEOUT.as_secs()
                ));
            }
            return self.cx.client.check_owned_queues();
        }
        self.unread_since = None;
        if since(self.socket.wrote_at) >= CHECK_INTERVAL / 2 {
            self.cx.output = BytesMut::new();
        }
        if since(self.socket.read_at) >= CHECK_INTERVAL / 2 {
            self.socket.shrink();
            self.cx.routes.clear();
        }
        if !heartbeat.is_zero() && since(self.socket.wrote_at) + interval > heartbeat / 2 {
            encode_heartbeat(&mut self.cx.output);
        }
        self.cx.client.check_owned_queues()
    }

    /// Applies changes to the connection's user. Costs one atomic load if nothing has changed.
    pub(super) fn apply_user_changes(&mut self) -> Result<(), Failure> {
        let catalog = &self.cx.client.service.catalog;
        let version = catalog.users_version();
        if version == self.users_version {
            return Ok(());
        }
        let (host, since) =
            (&self.cx.client.host, std::mem::replace(&mut self.users_version, version));
        if catalog.was_deleted_since(host, since) {
            let text = format!("vhost '{host}' is deleted");
            return Err(Exception::new(ReplyCode::ConnectionForced, text).into());
        }
        let Some(before) = self.cx.access.user() else { return Ok(()) };
        let users = catalog.users().map_err(exception)?;
        let current = users.get(&before.name).filter(|user| user.is_same_login(before));
        let Some(user) = current.filter(|user| user.may_access_vhost(&self.cx.client.host)) else {
            let text =
                "the user was deleted, its password was changed, or it lost access to the vhost";
            return Err(Exception::new(ReplyCode::ConnectionForced, text).into());
        };
        if Arc::ptr_eq(user, before) {
            return Ok(());
        }
        self.cx.access.replace(Arc::clone(user));
        self.cx.client.rights = Arc::clone(self.cx.access.rights());
        self.cx.routes.clear();
        let checked =
            self.channels.values().try_for_each(|channel| channel.check_permissions(&self.cx));
        Ok(checked.map_err(|refusal| Exception::new(ReplyCode::ConnectionForced, refusal.text))?)
    }
}
