//! Connection health: schedules a connection's periodic checks, and finds a client that is silent,
//! is gone or does not read.

use std::time::{Duration, Instant};

use bellwether_shard::publish::RETRY_TIMEOUT;

use crate::socket::Socket;

/// The longest time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The default for how late a check must be to show that this process was paused.
const PROCESS_PAUSE_MIN: Duration = Duration::from_secs(1);
/// A check frees a buffer that has been unused for this long, which is half of `CHECK_INTERVAL`.
pub const QUIET_AFTER: Duration = Duration::from_millis(2_500);
/// How long a client may leave its output unread. A blocking client reads nothing while it
/// processes a message, so this equals RabbitMQ's consumer timeout.
pub const UNREAD_TIMEOUT: Duration = Duration::from_mins(30);

/// What a check has found wrong with a client.
#[derive(Debug, PartialEq, Eq)]
pub enum Fault {
    /// The client has sent nothing within the silence limit.
    Silent,
    /// Writing has failed, and nothing has been read for `RETRY_TIMEOUT`.
    SocketBroken,
    /// The client has read none of its output for [`UNREAD_TIMEOUT`].
    NotReading,
}

pub struct Health {
    interval: Duration,
    /// A check that is later than this shows that this process was paused.
    process_pause_min: Duration,
    /// Zero if the client may be silent forever.
    silence_limit: Duration,
    next_check: Instant,
    paused_at: Instant,
    /// Since when every check has found unwritten output.
    unread_since: Option<Instant>,
}

impl Health {
    /// Checks at the default interval, without a silence limit.
    pub fn new(now: Instant) -> Health {
        Health {
            interval: CHECK_INTERVAL,
            process_pause_min: PROCESS_PAUSE_MIN,
            silence_limit: Duration::ZERO,
            next_check: now + CHECK_INTERVAL,
            paused_at: now,
            unread_since: None,
        }
    }

    /// Checks often enough for the caller to send its heartbeats from the checks. The client may be
    /// silent for twice the heartbeat `timeout`. Zero turns heartbeats off.
    pub fn with_heartbeats(now: Instant, timeout: Duration) -> Health {
        let interval =
            if timeout.is_zero() { CHECK_INTERVAL } else { CHECK_INTERVAL.min(timeout / 4) };
        Health {
            interval,
            process_pause_min: interval,
            silence_limit: timeout * 2,
            next_check: now,
            paused_at: now,
            unread_since: None,
        }
    }

    /// Sets how long the client may send nothing. Zero is no limit.
    pub fn set_silence_limit(&mut self, limit: Duration) {
        self.silence_limit = limit;
    }

    /// The usual time between two checks.
    pub fn interval(&self) -> Duration {
        self.interval
    }

    pub fn next_check(&self) -> Instant {
        self.next_check
    }

    pub fn set_next_check(&mut self, at: Instant) {
        self.next_check = at;
    }

    /// The last time at which the broker was not reading from the socket.
    pub fn paused_at(&self) -> Instant {
        self.paused_at
    }

    /// Notes that the broker was not reading until `now`. That time is not the client's silence.
    pub fn note_reading_paused(&mut self, now: Instant) {
        self.paused_at = now;
    }

    /// Returns whether a check is due, and if so schedules the next one.
    pub fn begin_check(&mut self, now: Instant) -> bool {
        if now < self.next_check {
            return false;
        }
        if now > self.next_check + self.process_pause_min {
            // This process was paused, and the client's heartbeats are waiting in the socket.
            self.note_reading_paused(now);
        }
        self.next_check = now + self.interval;
        true
    }

    /// Checks the client. Call it once after each [`Health::begin_check`] that returns `true`.
    pub fn find_fault(&mut self, now: Instant, socket: &Socket, has_output: bool) -> Option<Fault> {
        if has_output {
            self.unread_since.get_or_insert(now);
        } else {
            self.unread_since = None;
        }
        if self.silence_deadline(socket).is_some_and(|deadline| deadline <= now) {
            return Some(Fault::Silent);
        }
        if socket.is_broken && now > socket.read_at + RETRY_TIMEOUT {
            return Some(Fault::SocketBroken);
        }
        if let Some(unread_since) = self.unread_since
            && now > unread_since.max(socket.wrote_at) + UNREAD_TIMEOUT
        {
            return Some(Fault::NotReading);
        }
        None
    }

    /// Moves the next check forward to the end of the silence limit, if that comes first.
    pub fn check_at_silence_deadline(&mut self, socket: &Socket) {
        if let Some(deadline) = self.silence_deadline(socket) {
            self.next_check = self.next_check.min(deadline);
        }
    }

    fn silence_deadline(&self, socket: &Socket) -> Option<Instant> {
        if self.silence_limit.is_zero() {
            return None;
        }
        let silent_since = socket.read_at.max(self.paused_at);
        Some(silent_since + self.silence_limit)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    const HEARTBEAT: Duration = Duration::from_secs(4);

    fn idle_socket(now: Instant) -> Socket {
        Socket::new(Box::new(tokio::io::empty()), BytesMut::new(), now)
    }

    /// Runs every check on time, until one finds a fault.
    fn first_fault(health: &mut Health, socket: &Socket, has_output: bool) -> (Fault, Instant) {
        loop {
            let now = health.next_check();
            assert!(health.begin_check(now));
            if let Some(fault) = health.find_fault(now, socket, has_output) {
                return (fault, now);
            }
        }
    }

    #[test]
    fn a_pause_of_the_process_does_not_count_as_silence() {
        let opened_at = Instant::now();
        let socket = idle_socket(opened_at);
        let mut health = Health::with_heartbeats(opened_at, HEARTBEAT);
        let resumed_at = opened_at + HEARTBEAT * 10;
        let has_output = false;
        assert!(health.begin_check(resumed_at));
        assert_eq!(health.find_fault(resumed_at, &socket, has_output), None);
        let expected = (Fault::Silent, resumed_at + HEARTBEAT * 2);
        assert_eq!(first_fault(&mut health, &socket, has_output), expected);
    }

    #[test]
    fn a_client_that_never_reads_is_found_after_the_unread_timeout() {
        let opened_at = Instant::now();
        let socket = idle_socket(opened_at);
        let has_output = true;
        let (fault, found_at) = first_fault(&mut Health::new(opened_at), &socket, has_output);
        assert_eq!(fault, Fault::NotReading);
        assert_eq!(found_at - opened_at, UNREAD_TIMEOUT + CHECK_INTERVAL * 2);
    }
}
