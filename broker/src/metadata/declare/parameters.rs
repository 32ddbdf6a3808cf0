//! Storing and deleting parameters. The `links` module validates and runs them.

use bellwether_coordinator::coordinator::{Document, Path, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{FEATURE_LEVEL_LINKS, ParametersRecord, StoredParameter};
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
pub(crate) enum ParameterChange {
    Put {
        value: Value,
        owner: Option<String>,
    },
    Restart,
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
    pub(crate) async fn change_parameter(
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

    /// `None` if there is nothing to change.
    fn apply(&self, all: &mut Vec<StoredParameter>) -> Option<PutOutcome> {
        let at = all.binary_search_by(|it| (&*it.component, &*it.name).cmp(&self.key));
        match (&self.change, at) {
            (ParameterChange::Put { value, owner }, _) => {
                let stored = StoredParameter {
                    component: self.key.0.to_owned(),
                    name: self.key.1.to_owned(),
                    value: value.clone(),
                    owner: owner.clone(),
                    revision: self.revision,
                    unknown: Default::default(),
                };
                match at {
                    Ok(at) if all[at].value == *value && all[at].owner == *owner => return None,
                    Ok(at) => all[at] = stored,
                    Err(at) => all.insert(at, stored),
                }
            }
            (ParameterChange::Restart, Ok(at)) if all[at].revision != self.revision => {
                all[at].revision = self.revision;
            }
            (ParameterChange::Delete { revision }, Ok(at))
                if revision.is_none_or(|it| it == all[at].revision) =>
            {
                all.remove(at);
            }
            (ParameterChange::Restart | ParameterChange::Delete { .. }, _) => return None,
        }
        Some(if at.is_ok() { PutOutcome::Updated } else { PutOutcome::Created })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_shovel_does_not_delete_its_replacement() {
        let mut all = Vec::new();
        let mut apply =
            |change, revision| Edit { key: ("shovel", "s"), change, revision }.apply(&mut all);
        let put = |value: u8| ParameterChange::Put { value: value.into(), owner: None };
        let finish = |revision| ParameterChange::Delete { revision: Some(revision) };
        assert_eq!(apply(put(1), 1), Some(PutOutcome::Created));
        assert_eq!(apply(put(1), 2), None);
        assert_eq!(apply(put(2), 3), Some(PutOutcome::Updated));
        assert_eq!(apply(finish(1), 4), None);
        assert_eq!(apply(finish(3), 5), Some(PutOutcome::Updated));
        assert!(all.is_empty());
    }
}
