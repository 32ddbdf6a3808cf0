//! Access to the log's state for the shard's tests, which set up situations that take too long to
//! reach through inputs.

use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::ids::{BrokerIncarnation, Offset};

use super::ReplicatedLog;
use crate::cluster_time::Timeline;
use crate::shard::lease::LeaseGrants;

impl ReplicatedLog {
    /// Moves the log clock `ms` past the last record.
    pub fn skip_time(&mut self, ms: u64) {
        self.clock.advance_to(Timeline::new(Instant::now(), self.machine.time_ms() + ms));
    }

    pub fn set_commit_recorded_at(&mut self, at: Instant) {
        self.commit_recorded_at = Some(at);
    }

    pub fn apply_ticket(&mut self) -> &mut Option<u64> {
        &mut self.applying_from_disk
    }

    pub fn stream_ticket(&mut self, follower: BrokerIncarnation) -> &mut Option<u64> {
        self.term.as_mut().unwrap().followers.read_ticket(&follower).unwrap()
    }

    pub fn lease_grants(&self, follower: BrokerIncarnation) -> Arc<LeaseGrants> {
        self.term().followers.lease_grants(&follower).unwrap()
    }

    pub fn follower_count(&self) -> usize {
        self.term().followers.count()
    }

    pub fn set_snapshot_served(&mut self, at: Offset) {
        self.term.as_mut().unwrap().followers.snapshot_served(at);
    }

    pub fn corruption(&self) -> Option<&str> {
        self.corruption.description()
    }
}
