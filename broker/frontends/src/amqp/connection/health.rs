//! The periodic checks of a connection: heartbeats, a client that does not read, unreachable
//! leaders, changed consumer timeouts and lost exclusive queues.

use std::time::Duration;

use bellwether_amqp::{Exception, ReplyCode, encode_heartbeat};
use bellwether_shard::publish::RETRY_TIMEOUT;

use super::Connection;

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
        for (number, channel) in &mut self.channels {
            if let Some(at) = channel.refresh_timeouts(&self.cx) {
                self.timed.entry(*number).and_modify(|due| *due = at.min(*due)).or_insert(at);
            }
        }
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
            self.free_output();
            self.cx.unwritten.shrink();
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
}
