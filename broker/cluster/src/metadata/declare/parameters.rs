//! Storing and deleting parameters. The `links` module validates and runs them.

use bellwether_coordinator::coordinator::{Document, Path, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    FEATURE_LEVEL_LINKS, ParametersRecord, ShovelProgress, StoredParameter,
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
use crate::metadata::cache::refresh::REQUEST_TIMEOUT;

/// All parameters of a virtual host share one document, and ZooKeeper's limit is 1 MB.
const DOCUMENT_BYTES_MAX: usize = 512 * 1024;

const FEATURE: &str = "shovels and federation";

/// A change to one parameter. It has no `Debug`, because a value may hold passwords.
pub enum ParameterChange {
    Put {
        value: Value,
        owner: Option<String>,
        /// From a backup. It applies only to a shovel that does not exist yet.
        progress: Option<ShovelProgress>,
    },
    Restart,
    /// Gives a shovel's progress to `runner`, if the shovel still has this revision.
    Claim {
        revision: u64,
        runner: u64,
    },
    /// Fails with `Stale` if another runner has claimed the progress.
    Advance(ShovelProgress),
    /// With a revision, a parameter that has been replaced since stays.
    Delete {
        revision: Option<u64>,
    },
}

struct Edit<'a> {
    /// The component and the name.
    key: (&'a str, &'a str),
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
        let (at_start, deadline) = (self.host_at_start(host), Instant::now() + REQUEST_TIMEOUT);
        if dry_run {
            self.catalog.check_live_feature_level(FEATURE_LEVEL_LINKS, FEATURE)?;
        } else if matches!(change, ParameterChange::Put { .. }) {
            self.require_feature_level(FEATURE_LEVEL_LINKS, FEATURE, deadline).await?;
        }
        let edit = Edit { key: (component.name(), name), change, revision: rand::random() };
        let path = &paths::parameters(host);
        let to_write = |present: Option<&Document>| edit.to_write(path, present);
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

    fn is_superseded(&self, all: &[StoredParameter]) -> bool {
        let ParameterChange::Advance(new) = &self.change else { return false };
        let stored = all.iter().find(|it| (&*it.component, &*it.name) == self.key);
        stored.and_then(|it| it.progress?.runner).is_some_and(|runner| Some(runner) != new.runner)
    }

    /// `None` if there is nothing to change.
    fn apply(&self, all: &mut Vec<StoredParameter>) -> Option<PutOutcome> {
        let at = all.binary_search_by(|it| (&*it.component, &*it.name).cmp(&self.key));
        match (&self.change, at) {
            (ParameterChange::Put { value, owner, progress }, _) => {
                let stored = StoredParameter {
                    component: self.key.0.to_owned(),
                    name: self.key.1.to_owned(),
                    value: value.clone(),
                    owner: owner.clone(),
                    revision: self.revision,
                    progress: *progress,
                    unknown: Default::default(),
                };
                match at {
                    Ok(at) if all[at].value == *value && all[at].owner == *owner => return None,
                    Ok(at) => {
                        all[at] =
                            StoredParameter { progress: inherited(&all[at], &stored), ..stored }
                    }
                    Err(at) => all.insert(at, stored),
                }
            }
            (ParameterChange::Restart, Ok(at)) if all[at].revision != self.revision => {
                all[at].revision = self.revision;
            }
            (ParameterChange::Claim { revision, runner }, Ok(at))
                if all[at].revision == *revision =>
            {
                if all[at].progress.get_or_insert_default().runner.replace(*runner) == Some(*runner)
                {
                    return None;
                }
            }
            (ParameterChange::Advance(new), Ok(at))
                if all[at].progress.is_some_and(|old| old.runner == new.runner && old != *new) =>
            {
                all[at].progress = Some(*new);
            }
            (ParameterChange::Delete { revision }, Ok(at))
                if revision.is_none_or(|it| it == all[at].revision) =>
            {
                all.remove(at);
            }
            (
                ParameterChange::Restart
                | ParameterChange::Claim { .. }
                | ParameterChange::Advance(_)
                | ParameterChange::Delete { .. },
                _,
            ) => return None,
        }
        Some(if at.is_ok() { PutOutcome::Updated } else { PutOutcome::Created })
    }
}

/// A redefined shovel counts afresh, and keeps its position in the same stream. Other addresses may
/// or may not lead to that stream, so only offset 0 is sure to miss nothing there (G19).
fn inherited(old: &StoredParameter, new: &StoredParameter) -> Option<ShovelProgress> {
    let progress = old.progress?;
    let offset = progress.stream_offset?;
    let (old, new) = (old.masked_value(), new.masked_value());
    let stream_offset = Some(if old["src-uri"] == new["src-uri"] { offset } else { 0 });
    (old["src-queue"] == new["src-queue"]).then_some(ShovelProgress {
        runner: None,
        remaining: None,
        stream_offset,
        ..progress
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edit(change: ParameterChange) -> Edit<'static> {
        Edit { key: ("shovel", "s"), change, revision: 1 }
    }

    fn define(uri: &str, queue: &str) -> Edit<'static> {
        let value = serde_json::json!({ "src-uri": uri, "src-queue": queue });
        edit(ParameterChange::Put { value, owner: None, progress: None })
    }

    fn advance(runner: u64) -> Edit<'static> {
        let (runner, remaining, stream_offset) = (Some(runner), Some(3), Some(40));
        edit(ParameterChange::Advance(ShovelProgress {
            runner,
            remaining,
            stream_offset,
            stream_checksum: Some(5),
        }))
    }

    fn advanced_by(runner: u64) -> Vec<StoredParameter> {
        let (mut all, claim) = (Vec::new(), edit(ParameterChange::Claim { revision: 1, runner }));
        for step in [define("amqp://ann:iris@east", "log"), claim, advance(runner)] {
            assert!(step.apply(&mut all).is_some());
            assert_eq!(step.apply(&mut all), None, "a repeat must recognize its own write");
        }
        all
    }

    #[test]
    fn a_claim_keeps_the_progress_and_excludes_the_earlier_runner() {
        let mut all = advanced_by(7);
        assert_eq!(edit(ParameterChange::Claim { revision: 0, runner: 8 }).apply(&mut all), None);
        edit(ParameterChange::Claim { revision: 1, runner: 8 }).apply(&mut all);
        assert_eq!(all, advanced_by(8));
        assert!(advance(7).is_superseded(&all) && !advance(8).is_superseded(&all));
    }

    #[test]
    fn a_redefined_shovel_counts_afresh_and_keeps_its_position_only_in_the_same_stream() {
        for (uri, queue, stream_offset) in [
            ("amqp://ann:rose@east", "log", Some(40)),
            ("amqp://ann:iris@west", "log", Some(0)),
            ("amqp://ann:iris@east", "other", None),
        ] {
            let mut all = advanced_by(7);
            define(uri, queue).apply(&mut all);
            assert_eq!(advance(7).apply(&mut all), None);
            let stream_checksum = stream_offset.and(Some(5));
            let expected =
                ShovelProgress { stream_offset, stream_checksum, ..ShovelProgress::default() };
            assert_eq!(all[0].progress.unwrap_or_default(), expected);
        }
    }

    #[test]
    fn a_finished_shovel_does_not_delete_its_replacement() {
        let mut all = Vec::new();
        let mut apply =
            |change, revision| Edit { key: ("shovel", "s"), change, revision }.apply(&mut all);
        let put =
            |value: u8| ParameterChange::Put { value: value.into(), owner: None, progress: None };
        let finish = |revision| ParameterChange::Delete { revision: Some(revision) };
        assert_eq!(apply(put(1), 1), Some(PutOutcome::Created));
        assert_eq!(apply(put(1), 2), None);
        assert_eq!(apply(put(2), 3), Some(PutOutcome::Updated));
        assert_eq!(apply(finish(1), 4), None);
        assert_eq!(apply(finish(3), 5), Some(PutOutcome::Updated));
        assert!(all.is_empty());
    }
}
