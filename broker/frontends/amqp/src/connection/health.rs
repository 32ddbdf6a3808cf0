//! The periodic checks of an AMQP connection: a faulty client, unreachable leaders, changed
//! consumer timeouts and lost exclusive queues. A check also sends heartbeats and frees buffers.

use bellwether_amqp::{Exception, ReplyCode, encode_heartbeat};

use super::Connection;
use bellwether_frontends_common::upkeep::{Fault, QUIET_AFTER, UNREAD_TIMEOUT};

impl Connection {
    pub(super) fn check_health(&mut self) -> Result<(), Exception> {
        // Retries wake the connection, so stuck publishes need not wait for the next check.
        self.cx.client.service.check_leaders_reachable(self.cx.outbound.queues_with_unsent())?;
        if !self.cx.health.begin_check(self.cx.now) {
            return Ok(());
        }
        let consumed = self.channels.values().flat_map(|channel| channel.consumed_queues());
        self.cx.client.service.check_leaders_reachable(consumed)?;
        self.refresh_consumer_timeouts();
        self.check_client()?;
        self.check_close_answers()?;
        if self.cx.output.is_empty() {
            self.shrink_if_quiet();
            self.send_heartbeat_if_due();
        }
        self.cx.client.check_owned_queues()
    }

    fn refresh_consumer_timeouts(&mut self) {
        for (number, channel) in &mut self.channels {
            if let Some(at) = channel.refresh_timeouts(&self.cx) {
                let due = self.timed.entry(*number).or_insert(at);
                *due = at.min(*due);
            }
        }
    }

    fn check_client(&mut self) -> Result<(), Exception> {
        let now = self.cx.now;
        let has_output = !self.cx.output.is_empty();
        let is_reading = self.cx.health.paused_at() != now;
        let text = match self.cx.health.find_fault(now, &self.socket, has_output) {
            None => return Ok(()),
            // A socket that is being read reports its own end, after the client's last publishes.
            Some(Fault::SocketBroken) if is_reading => return Ok(()),
            Some(Fault::SocketBroken) => "the socket is closed".to_owned(),
            Some(Fault::Silent) => {
                format!("missed heartbeats from client, timeout: {}s", self.heartbeat.as_secs())
            }
            Some(Fault::NotReading) => {
                format!("the client read nothing for {} s", UNREAD_TIMEOUT.as_secs())
            }
        };
        Err(Exception::new(ReplyCode::ConnectionForced, text))
    }

    /// A blocking client answers only between messages, so it has as long as for reading.
    fn check_close_answers(&self) -> Result<(), Exception> {
        let oldest = self.channels.values().filter_map(|channel| channel.closing_since()).min();
        if oldest.is_none_or(|at| self.cx.now < at.max(self.cx.health.paused_at()) + UNREAD_TIMEOUT)
        {
            return Ok(());
        }
        let text = format!("no channel.close-ok arrived within {} s", UNREAD_TIMEOUT.as_secs());
        Err(Exception::new(ReplyCode::ConnectionForced, text))
    }

    fn shrink_if_quiet(&mut self) {
        self.cx.client.admission.shrink();
        self.cx.routes.shrink();
        if self.cx.now >= self.socket.wrote_at + QUIET_AFTER {
            self.cx.free_output();
            self.cx.unwritten.shrink();
        }
        if self.cx.now >= self.socket.read_at + QUIET_AFTER {
            self.socket.shrink();
        }
    }

    /// The client expects a frame in every half of the heartbeat timeout.
    fn send_heartbeat_if_due(&mut self) {
        if self.heartbeat.is_zero() {
            return;
        }
        let silence = self.cx.now.saturating_duration_since(self.socket.wrote_at);
        let silence_at_next_check = silence + self.cx.health.interval();
        if silence_at_next_check > self.heartbeat / 2 {
            encode_heartbeat(&mut self.cx.output);
        }
    }
}
