//! The periodic checks of a connection: a silent client, one that does not read, unreachable
//! leaders and lost exclusive queues. A quiet connection also frees its buffers.

use std::time::{Duration, Instant};

use bellwether_shard::publish::RETRY_TIMEOUT;

use super::{Connection, Ending};

/// The longest time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A check that is later than this shows that the process was paused.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// How long a client may leave its output unread, as over AMQP.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(30 * 60);

pub(super) struct Health {
    pub next_check: Instant,
    /// Whether the broker is reading from the socket.
    pub reads: bool,
    /// The last time at which it was not.
    pub paused_at: Instant,
    silence_limit: Duration,
    /// When a check last found the output empty.
    drained_at: Instant,
}

impl Health {
    pub fn new(now: Instant) -> Health {
        let (next_check, silence_limit) = (now + CHECK_INTERVAL, Duration::ZERO);
        Health { next_check, reads: false, paused_at: now, silence_limit, drained_at: now }
    }
}

impl Connection {
    /// Ends the connection once the client has sent nothing for `limit`, unless that is zero. Time
    /// in which the broker does not read is not counted.
    pub fn set_silence_limit(&mut self, limit: Duration) {
        (self.health.silence_limit, self.health.next_check) = (limit, self.now);
    }

    pub(super) fn check_health(&mut self) -> Result<(), Ending> {
        let (now, health, socket) = (self.now, &mut self.health, &self.socket);
        if now < health.next_check {
            return Ok(());
        }
        if now > health.next_check + PAUSE_MIN {
            health.paused_at = now;
        }
        health.next_check = now + CHECK_INTERVAL;
        if !health.silence_limit.is_zero() {
            let silent_at = socket.read_at.max(health.paused_at) + health.silence_limit;
            if silent_at <= now {
                return Err(Ending::Silent);
            }
            health.next_check = health.next_check.min(silent_at);
        }
        if socket.is_broken && now > socket.read_at + RETRY_TIMEOUT {
            return Err(Ending::Disconnected);
        }
        if self.output.is_empty() {
            health.drained_at = now;
        } else if now > health.drained_at.max(socket.wrote_at) + UNREAD_TIMEOUT {
            return Err(Ending::Limit(format!("the client read nothing for {UNREAD_TIMEOUT:?}")));
        }
        self.shrink_if_quiet();
        let awaited = self.publishing.window.awaited().map_or(&[][..], |route| &route.queues);
        (self.client.service.check_leaders_reachable(awaited.iter().copied()))
            .and_then(|()| self.client.check_owned_queues())
            .map_err(|reason| Ending::Unavailable(reason.text))
    }

    fn shrink_if_quiet(&mut self) {
        if self.output.is_empty() {
            self.free_output();
        }
        if self.now >= self.socket.read_at + CHECK_INTERVAL / 2 && self.socket.input.is_empty() {
            self.socket.shrink();
            self.publishing.window.shrink();
            self.publishing.last_route = None;
        }
    }
}
