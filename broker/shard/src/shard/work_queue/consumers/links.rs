//! The consumers of shovels and federation links.
//!
//! A backup reads a link's source and target at different times. Once its pause is quiet, no link
//! may therefore remove a message, or the message could be in neither saved queue.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::Consumers;
use crate::shard::input::ConsumerKey;
use crate::shard::log::ReplicatedLog;
use crate::shard::relayed::Relayed;

/// How long a pause waits for the acks of the messages that links hold.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct LinkConsumers {
    /// By the link's id.
    pub attached: BTreeMap<u64, ConsumerKey>,
    /// Whether their flow control reflects a pause.
    pub is_paused: bool,
    /// Until when they may ack during the pause.
    drain_until: Option<Instant>,
}

impl Consumers {
    /// Whether another runner of this consumer's link is attached. The messages that it holds must
    /// not be overtaken (guarantee G19).
    pub fn has_rival_of(&self, relayed: Option<&Relayed>) -> bool {
        relayed.and_then(Relayed::link).is_some_and(|link| self.links.attached.contains_key(&link))
    }

    /// Returns whether the links are quiet. Call it before each request for a pause is answered.
    pub fn drain_links(&mut self, log: &ReplicatedLog, now: Instant) -> bool {
        let links = &mut self.links;
        if !log.is_paused() {
            links.drain_until = Some(now + DRAIN_TIMEOUT);
        }
        let mut states =
            links.attached.values().filter_map(|key| log.machine().consumer_state(key.0));
        links.drain_until.take_if(|until| *until <= now || states.all(|state| state.held == 0));
        links.drain_until.is_none()
    }

    /// Fails for a link's consumer while a pause is quiet.
    pub fn check_link_may_settle(
        &self,
        log: &ReplicatedLog,
        key: ConsumerKey,
    ) -> Result<(), ErrorBody> {
        let is_link = self.links.attached.values().any(|link| *link == key);
        if !is_link || !log.is_paused() || self.links.drain_until.is_some() {
            return Ok(());
        }
        let text = format!("a backup or restore has paused queue {}", log.name());
        Err(ErrorBody::not_done(ErrorCode::InUse, text))
    }

    /// Stops dispatch to the links when a pause has begun, and resumes it when the pause has ended.
    pub(super) fn follow_pause(&mut self, log: &mut ReplicatedLog) {
        if !self.links.attached.is_empty() && self.links.is_paused != log.is_paused() {
            self.links.is_paused = log.is_paused();
            for key in self.links.attached.values() {
                self.update_flow_control(log, *key);
            }
        }
    }
}
