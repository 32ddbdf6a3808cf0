//! Waiting for a larger share. A record that could take the state beyond its share is not applied
//! yet. Its node reads ahead to the log's next quota, takes that early, and then goes back.
//!
//! The log buffers the burst meanwhile, so no message is dropped for lack of a share (guarantee
//! G20). The wait and its end follow from the log alone, so all nodes take each quota at the same
//! record.

use super::Machine;
use crate::filter_tree::Target;
use crate::limits::{Resource, Size};
use crate::quota::UNLIMITED;
use crate::session::Entry;
use crate::store::Summary;
use crate::subscription::Options;
use crate::{Command, Content, LogError, Message, Quota, Record, Step};

/// What a record may add to a state whose share is too small for that.
#[derive(Clone, Copy, Debug)]
pub struct Shortage {
    pub(super) growth: Size,
}

impl Machine {
    /// Whether the next record must wait. Call this before each [`Machine::apply`].
    ///
    /// # Errors
    /// The record cannot be decoded.
    pub fn shortage(&self, record: &Record) -> Result<Option<Shortage>, LogError> {
        let any_growth = Size { memory: u64::MAX, disk: u64::MAX };
        let is_new = record.offset == self.state.offset && record.time_ms >= self.state.now_ms;
        if self.share_takes(any_growth) || !is_new || record.salvage_epoch().is_some() {
            return Ok(None);
        }
        let growth = match record.batch()? {
            Some(batch) => self.growth_by(batch.commands.iter().filter_map(published_by)),
            None => self.growth_by(std::iter::once(&record.content)),
        };
        Ok((!self.share_takes(growth)).then_some(Shortage { growth }))
    }

    /// Whether the record still has to wait.
    #[must_use]
    pub fn still_has(&self, shortage: Shortage) -> bool {
        !self.share_takes(shortage.growth)
    }

    /// Takes the quota of a record that is not applied yet, unless it has none or was taken before.
    /// During a shortage, pass the records in order, starting with the one that waits.
    ///
    /// # Errors
    /// The record cannot be decoded.
    pub fn take_quota_early(&mut self, record: &Record) -> Result<bool, LogError> {
        if record.offset < self.state.quotas_taken_below {
            return Ok(false);
        }
        let Some(batch) = record.batch()? else { return Ok(false) };
        for command in batch.commands {
            if let Command::SetQuota(quota) = command {
                self.state.quota = quota;
                self.state.quotas_taken_below = record.offset + 1;
            }
        }
        Ok(self.state.quotas_taken_below > record.offset)
    }

    /// Applies the quota of the record at `offset`, unless the state has a later one.
    pub(super) fn set_quota(&mut self, quota: Quota, offset: u64) {
        if offset >= self.state.quotas_taken_below {
            self.state.quota = quota;
        }
    }

    /// What the state can still grow by under `quota`. A log without a share reserves nothing.
    pub(super) fn unused_share(&self, quota: Quota, resource: Resource) -> u64 {
        let share = quota.of(resource).share;
        if share == UNLIMITED {
            return 0;
        }
        share.min(self.size_max(quota, resource)).saturating_sub(self.size()[resource])
    }

    fn share_takes(&self, growth: Size) -> bool {
        let quota = self.state.quota;
        Resource::ALL.into_iter().all(|resource| {
            let grown = self.size()[resource].saturating_add(growth[resource]);
            grown.min(self.size_max(quota, resource)) <= quota.of(resource).share
        })
    }

    /// Where growth is refused, whatever the share is.
    fn size_max(&self, quota: Quota, resource: Resource) -> u64 {
        quota.of(resource).working.min(self.limit(resource))
    }

    /// What these messages may add. They are matched only near the end of the share.
    fn growth_by<'a>(&self, contents: impl Iterator<Item = &'a Content> + Clone) -> Size {
        // An entry is smaller than its subscription.
        let entries_max = self.index.bytes;
        let mut bound = Size::default();
        for content in contents.clone() {
            bound += Size { memory: content.bytes() + entries_max, disk: content.bytes() };
        }
        if self.share_takes(bound) {
            return bound;
        }
        let mut growth = Size::default();
        for content in contents {
            growth += self.matched_growth(content);
        }
        growth
    }

    /// Counts only the matches that every node has.
    fn matched_growth(&self, content: &Content) -> Size {
        let message = Message::new(content.clone(), self.state.now_ms);
        let entry_bytes = |(target, options): &(Target, Options)| match target {
            Target::Session(id) if !self.state.sessions[id].is_persistent => 0,
            Target::Session(_) => Entry::bytes_with(None, options.id.as_slice()),
            Target::Group(filter) => Entry::bytes_with(Some(&**filter), &[0]),
        };
        let mut growth = Size::default();
        if message.qos > 0 {
            let matches = self.index.filters.matches(&message, self.dots());
            growth.memory = matches.iter().map(entry_bytes).sum();
        }
        if growth.memory > 0 || message.retain {
            growth += Summary::of(&message, None).size();
        }
        growth
    }
}

fn published_by(command: &Command) -> Option<&Content> {
    let Command::Session(_, Step::PublishOnce(_, content)) = command else { return None };
    Some(content)
}
