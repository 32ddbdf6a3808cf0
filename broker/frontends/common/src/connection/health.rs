//! The periodic checks of a connection: a faulty client, unreachable leaders and lost exclusive
//! queues. A quiet connection also frees its buffers.

use std::time::Duration;

use bellwether_amqp::Exception;

use super::{Connection, Ending};
use crate::upkeep::{Fault, QUIET_AFTER, UNREAD_TIMEOUT};

impl Connection {
    /// Ends the connection once the client has sent nothing for `limit`, unless that is zero. Time
    /// in which the broker does not read is not counted.
    pub fn set_silence_limit(&mut self, limit: Duration) {
        self.health.set_silence_limit(limit);
        self.health.set_next_check(self.now);
    }

    pub(super) fn check_health(&mut self) -> Result<(), Ending> {
        if !self.health.begin_check(self.now) {
            return Ok(());
        }
        self.health.check_at_silence_deadline(&self.socket);
        let has_output = !self.output.is_empty();
        if let Some(fault) = self.health.find_fault(self.now, &self.socket, has_output) {
            return Err(ending_for(fault));
        }
        self.shrink_if_quiet();
        self.check_queues().map_err(|reason| Ending::Unavailable(reason.text))
    }

    fn shrink_if_quiet(&mut self) {
        self.client.admission.shrink();
        if self.output.is_empty() {
            self.output_memory.free(&mut self.output);
        }
        if self.now >= self.socket.read_at + QUIET_AFTER && self.socket.input.is_empty() {
            self.socket.shrink();
            self.publishing.window.shrink();
            self.publishing.unordered.shrink();
            self.publishing.last_route = None;
        }
    }

    /// Fails if the oldest publish cannot reach its leader, or if the exclusive queues are lost.
    fn check_queues(&self) -> Result<(), Exception> {
        if let Some(route) = self.publishing.window.awaited() {
            self.client.service.check_leaders_reachable(route.queues.iter().copied())?;
        }
        self.client.service.check_leaders_reachable(self.publishing.unordered.awaited())?;
        self.client.check_owned_queues()
    }
}

fn ending_for(fault: Fault) -> Ending {
    match fault {
        Fault::Silent => Ending::Silent,
        Fault::SocketBroken => Ending::Disconnected,
        Fault::NotReading => {
            Ending::Limit(format!("the client read nothing for {UNREAD_TIMEOUT:?}"))
        }
    }
}
