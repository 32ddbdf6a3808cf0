//! Storing and deleting parameters. The `links` module validates and runs those of links.

use std::cmp::Ordering;

use bellwether_coordinator::coordinator::{Document, Path, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    LinkTerms, ParametersRecord, ShovelProgress, StoredParameter,
};
use bellwether_protocol::client::{Component, PutOutcome};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use serde_json::Value;
use tokio::time::Instant;

use super::Declarations;
use super::exchanges::unreadable;
use super::policies::NextWrite;
use super::queues::create;
use crate::cache::refresh::REQUEST_TIMEOUT;

/// All parameters of a virtual host share one document, and ZooKeeper's limit is 1 MB.
const DOCUMENT_BYTES_MAX: usize = 512 * 1024;

/// A change to one parameter. It has no `Debug`, because a value may hold passwords.
pub enum ParameterChange {
    Put {
        value: Value,
        owner: Option<String>,
        /// From a backup. It applies only to a shovel that does not exist yet.
        progress: Option<ShovelProgress>,
        terms: LinkTerms,
    },
    /// Also starts stopped links.
    Restart,
    /// Gives a shovel's progress to `runner`, if the shovel still has this revision.
    Claim { revision: u64, runner: u64 },
    /// Fails with `Stale` if another runner has claimed the progress.
    Advance(ShovelProgress),
    /// With a revision, a parameter that has been replaced since stays.
    Delete { revision: Option<u64> },
}

struct Edit<'a> {
    component: &'a str,
    name: &'a str,
    change: ParameterChange,
    /// Chosen once, so that a repeated attempt recognizes its own write.
    revision: u64,
}

impl Declarations {
    /// Restarting or deleting a parameter that does not exist changes nothing.
    pub async fn change_parameter(
        &self,
        host: &VirtualHost,
        (component, name): (Component, &str),
        change: ParameterChange,
        dry_run: bool,
    ) -> Result<PutOutcome, ErrorBody> {
        let at_start = self.host_at_start(host);
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let edit = Edit { component: component.name(), name, change, revision: rand::random() };
        let path = &paths::parameters(host);
        let to_write = |present: Option<&Document>| edit.to_write(path, present);
        if component == Component::OperatorPolicy {
            let restage = |staged: &mut ParametersRecord| Ok(edit.apply(&mut staged.parameters));
            return self
                .change_operator_policy(at_start, &to_write, &restage, dry_run, deadline)
                .await;
        }
        self.change_host_document(at_start, path, &to_write, dry_run, deadline).await
    }
}

impl Edit<'_> {
    fn to_write(&self, path: &Path, present: Option<&Document>) -> NextWrite {
        let parsed = present.map(|document| ParametersRecord::parse(&document.bytes)).transpose();
        let mut record = parsed.map_err(|error| unreadable(&error))?.unwrap_or_default();
        if self.is_superseded(&record.parameters) {
            return Err(ErrorBody::not_done(ErrorCode::Stale, "the shovel has another runner"));
        }
        let Some(outcome) = self.apply(&mut record.parameters) else { return Ok(None) };
        let bytes = record.to_bytes();
        if bytes.len() > DOCUMENT_BYTES_MAX && matches!(self.change, ParameterChange::Put { .. }) {
            let text = format!(
                "the shovels and upstreams of a virtual host may take {DOCUMENT_BYTES_MAX} bytes \
                 together; delete some, or use another virtual host"
            );
            return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
        }
        let write = match present {
            None => create(path, bytes),
            Some(document) => Write::Set { path: path.clone(), bytes, version: document.version },
        };
        Ok(Some((write, outcome)))
    }

    /// Whether this edit advances a progress that another runner has claimed.
    fn is_superseded(&self, all: &[StoredParameter]) -> bool {
        let ParameterChange::Advance(new) = &self.change else { return false };
        let Some(stored) = all.iter().find(|stored| self.compare(stored).is_eq()) else {
            return false;
        };
        let claimed_by = stored.progress.and_then(|progress| progress.runner);
        claimed_by.is_some() && claimed_by != new.runner
    }

    /// How `stored` sorts relative to the edited parameter: by component, then by name.
    fn compare(&self, stored: &StoredParameter) -> Ordering {
        (stored.component.as_str(), stored.name.as_str()).cmp(&(self.component, self.name))
    }

    /// Applies the edit to the sorted list `all`. Returns `None` if there is nothing to change.
    fn apply(&self, all: &mut Vec<StoredParameter>) -> Option<PutOutcome> {
        let index = match all.binary_search_by(|stored| self.compare(stored)) {
            Ok(index) => index,
            Err(index) => {
                let created = self.to_stored()?;
                all.insert(index, created);
                return Some(PutOutcome::Created);
            }
        };
        let stored = &mut all[index];
        match &self.change {
            ParameterChange::Put { value, owner, terms, .. } => {
                // The target must still recognize what this shovel has sent it (G19).
                let terms = LinkTerms { copy_id: stored.terms.copy_id, ..*terms };
                let is_same_link = stored.value == *value
                    && stored.owner == *owner
                    && LinkTerms { is_stopped: terms.is_stopped, ..stored.terms } == terms;
                if is_same_link && stored.terms.is_stopped == terms.is_stopped {
                    return None;
                }
                let mut replacement = self.to_stored()?;
                replacement.progress =
                    if is_same_link { stored.progress } else { inherited(stored, &replacement) };
                replacement.terms = terms;
                *stored = replacement;
            }
            ParameterChange::Restart => {
                if stored.revision == self.revision {
                    return None;
                }
                stored.revision = self.revision;
                stored.terms.is_stopped = false;
            }
            ParameterChange::Claim { revision, runner } => {
                if stored.revision != *revision {
                    return None;
                }
                let progress = stored.progress.get_or_insert_default();
                if progress.runner == Some(*runner) {
                    return None;
                }
                progress.runner = Some(*runner);
            }
            ParameterChange::Advance(new) => {
                let old = stored.progress?;
                if old.runner != new.runner || old == *new {
                    return None;
                }
                stored.progress = Some(*new);
            }
            ParameterChange::Delete { revision } => {
                let was_replaced = revision.is_some_and(|expected| expected != stored.revision);
                if was_replaced {
                    return None;
                }
                all.remove(index);
            }
        }
        Some(PutOutcome::Updated)
    }

    /// The parameter that a `Put` stores, or `None` for any other change.
    fn to_stored(&self) -> Option<StoredParameter> {
        let ParameterChange::Put { value, owner, progress, terms } = &self.change else {
            return None;
        };
        Some(StoredParameter {
            counts_backlog: false,
            component: self.component.to_owned(),
            name: self.name.to_owned(),
            value: value.clone(),
            owner: owner.clone(),
            revision: self.revision,
            progress: *progress,
            terms: *terms,
            unknown: Default::default(),
        })
    }
}

/// A redefined shovel counts afresh, and keeps its position in the same stream. Other addresses may
/// or may not lead to that stream, so only offset 0 is sure to miss nothing there (G19).
fn inherited(old: &StoredParameter, new: &StoredParameter) -> Option<ShovelProgress> {
    let progress = old.progress?;
    let offset = progress.stream_offset?;
    let old = old.masked_value();
    let new = new.masked_value();
    if old["src-queue"] != new["src-queue"] {
        return None;
    }
    let has_same_address = old["src-uri"] == new["src-uri"];
    let offset = if has_same_address { offset } else { 0 };
    Some(ShovelProgress { runner: None, remaining: None, stream_offset: Some(offset), ..progress })
}

#[cfg(test)]
mod tests {
    use super::*;

    const REVISION: u64 = 1;
    const OTHER_REVISION: u64 = 0;
    const FIRST_RUNNER: u64 = 7;
    const SECOND_RUNNER: u64 = 8;
    const OFFSET: i64 = 40;

    fn edit(change: ParameterChange) -> Edit<'static> {
        Edit { component: "shovel", name: "s", change, revision: REVISION }
    }

    fn define(uri: &str, queue: &str) -> Edit<'static> {
        let value = serde_json::json!({ "src-uri": uri, "src-queue": queue });
        edit(ParameterChange::Put {
            value,
            owner: None,
            progress: None,
            terms: LinkTerms::default(),
        })
    }

    fn advance(runner: u64) -> Edit<'static> {
        edit(ParameterChange::Advance(ShovelProgress {
            runner: Some(runner),
            remaining: Some(3),
            stream_offset: Some(OFFSET),
            stream_checksum: Some(5),
        }))
    }

    fn advanced_by(runner: u64) -> Vec<StoredParameter> {
        let mut all = Vec::new();
        let claim = edit(ParameterChange::Claim { revision: REVISION, runner });
        for step in [define("amqp://ann:iris@east", "log"), claim, advance(runner)] {
            assert!(step.apply(&mut all).is_some());
            assert_eq!(step.apply(&mut all), None, "a repeat must recognize its own write");
        }
        all
    }

    #[test]
    fn a_claim_keeps_the_progress_and_excludes_the_earlier_runner() {
        let mut all = advanced_by(FIRST_RUNNER);
        assert_eq!(
            edit(ParameterChange::Claim { revision: OTHER_REVISION, runner: SECOND_RUNNER })
                .apply(&mut all),
            None
        );
        edit(ParameterChange::Claim { revision: REVISION, runner: SECOND_RUNNER }).apply(&mut all);
        assert_eq!(all, advanced_by(SECOND_RUNNER));
        assert!(
            advance(FIRST_RUNNER).is_superseded(&all)
                && !advance(SECOND_RUNNER).is_superseded(&all)
        );
    }

    #[test]
    fn a_redefined_shovel_counts_afresh_and_keeps_its_position_only_in_the_same_stream() {
        for (uri, queue, stream_offset) in [
            ("amqp://ann:rose@east", "log", Some(OFFSET)),
            ("amqp://ann:iris@west", "log", Some(0)),
            ("amqp://ann:iris@east", "other", None),
        ] {
            let mut all = advanced_by(FIRST_RUNNER);
            define(uri, queue).apply(&mut all);
            assert_eq!(advance(FIRST_RUNNER).apply(&mut all), None);
            let stream_checksum = stream_offset.and(Some(5));
            let expected =
                ShovelProgress { stream_offset, stream_checksum, ..ShovelProgress::default() };
            assert_eq!(all[0].progress.unwrap_or_default(), expected);
        }
    }

    #[test]
    fn a_restart_or_an_equal_put_starts_a_stopped_shovel_with_its_progress() {
        for start in [edit(ParameterChange::Restart), define("amqp://ann:iris@east", "log")] {
            let mut all = advanced_by(FIRST_RUNNER);
            (all[0].terms.is_stopped, all[0].revision) = (true, OTHER_REVISION);
            assert_eq!(start.apply(&mut all), Some(PutOutcome::Updated));
            assert_eq!(all, advanced_by(FIRST_RUNNER));
        }
    }

    #[test]
    fn a_finished_shovel_does_not_delete_its_replacement() {
        let mut all = Vec::new();
        let mut apply = |change, revision| {
            Edit { component: "shovel", name: "s", change, revision }.apply(&mut all)
        };
        let put = |value: &str| ParameterChange::Put {
            value: value.into(),
            owner: None,
            progress: None,
            terms: LinkTerms::default(),
        };
        let finish = |revision| ParameterChange::Delete { revision: Some(revision) };
        const ORIGINAL: u64 = 1;
        const REPLACEMENT: u64 = 2;
        const NEVER_STORED: u64 = 3;
        assert_eq!(apply(put("original"), ORIGINAL), Some(PutOutcome::Created));
        assert_eq!(apply(put("original"), NEVER_STORED), None);
        assert_eq!(apply(put("replacement"), REPLACEMENT), Some(PutOutcome::Updated));
        assert_eq!(apply(finish(ORIGINAL), NEVER_STORED), None);
        assert_eq!(apply(finish(REPLACEMENT), NEVER_STORED), Some(PutOutcome::Updated));
        assert!(all.is_empty());
    }
}
