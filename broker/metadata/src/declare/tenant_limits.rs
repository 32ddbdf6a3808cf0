//! Validating and storing a virtual host's limits and operator policies. They share a document with
//! its links, but not the limit on its size, so a tenant's shovels cannot keep them out.

use bellwether_coordinator::coordinator::{Document, Path};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{
    LinkTerms, OPERATOR_POLICIES_MAX, ParametersRecord, StoredParameter, UnknownFields,
};
use bellwether_options::{key, read_limits};
use bellwether_protocol::client::{Component, Parameter, PutOutcome, limit};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use serde_json::Value;
use tokio::time::Instant;

use super::Declarations;
use super::exchanges::unreadable;
use super::policies::{NextWrite, NextWrites, read, replace};
use super::virtual_host_deletion::HostAtStart;
use crate::cache::operator_policy::OperatorPolicy;
use crate::cache::refresh::REQUEST_TIMEOUT;

/// The longest value, as JSON. With the links, the document stays below ZooKeeper's limit of 1 MB.
const VALUE_BYTES_MAX: usize = 3 * 1024;

pub(super) enum Change {
    Limits(Vec<limit::Change>),
    OperatorPolicy(Value),
}

impl Declarations {
    /// Sets an operator policy, or changes the limits that the parameter names.
    ///
    /// # Errors
    /// The value is invalid, or the coordinator is unreachable.
    pub async fn put_limit_parameter(
        &self,
        host: &VirtualHost,
        parameter: &Parameter,
        dry_run: bool,
    ) -> Result<PutOutcome, ErrorBody> {
        let change = Change::parse(parameter)
            .map_err(|why| ErrorBody::not_done(ErrorCode::InvalidOption, why))?;
        let at_start = self.host_at_start(host);
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let path = &paths::parameters(host);
        let to_write = |present: Option<&Document>| change.to_write(parameter, path, present);
        if parameter.component != Component::OperatorPolicy {
            return self.change_host_document(at_start, path, &to_write, dry_run, deadline).await;
        }
        let restage = |staged: &mut ParametersRecord| change.apply(parameter, staged);
        self.change_operator_policy(at_start, &to_write, &restage, dry_run, deadline).await
    }

    /// Changes the parameters, and also the operator policies that an unfinished import has staged.
    /// Its queues would otherwise ignore the change.
    pub(super) async fn change_operator_policy(
        &self,
        at_start: HostAtStart<'_>,
        to_write: &(dyn Fn(Option<&Document>) -> NextWrite + Sync),
        restage: &(dyn Fn(&mut ParametersRecord) -> Result<Option<PutOutcome>, ErrorBody> + Sync),
        dry_run: bool,
        deadline: Instant,
    ) -> Result<PutOutcome, ErrorBody> {
        let paths = [paths::parameters(at_start.host), paths::policies(at_start.host)];
        let to_writes = |present: &[Option<Document>]| -> NextWrites {
            let (write, outcome) = to_write(present[0].as_ref())?.unzip();
            let mut writes = Vec::from_iter(write);
            let mut record = read(present[1].as_ref()).map_err(|error| unreadable(&error))?;
            if let Some(staged) = &mut record.staged
                && restage(&mut staged.parameters)?.is_some()
            {
                writes.push(replace(&paths[1], present[1].as_ref(), record.to_bytes()));
            }
            Ok((!writes.is_empty()).then(|| (writes, outcome.unwrap_or(PutOutcome::Updated))))
        };
        self.change_host_documents(at_start, &paths, &to_writes, dry_run, deadline).await
    }
}

impl Change {
    pub fn parse(parameter: &Parameter) -> Result<Change, String> {
        if parameter.value.len() > VALUE_BYTES_MAX {
            return Err(format!("the value is longer than {VALUE_BYTES_MAX} bytes"));
        }
        let value: Value =
            parameter.value.parse().map_err(|error| format!("invalid JSON: {error}"))?;
        if parameter.component == Component::OperatorPolicy {
            return Ok(Change::OperatorPolicy(OperatorPolicy::parse(&value)?.to_json()));
        }
        if parameter.name.as_str() != limit::PARAMETER {
            return Err(format!("the parameter must be named '{}'", limit::PARAMETER));
        }
        read_limits(&value, limit::OF_VIRTUAL_HOST).map(Change::Limits)
    }

    /// The parameter's next value. `None` deletes it.
    fn applied_to(&self, before: Option<&Value>) -> Option<Value> {
        let changes = match self {
            Change::OperatorPolicy(value) => return Some(value.clone()),
            Change::Limits(changes) => changes,
        };
        let mut limits = before.and_then(Value::as_object).cloned().unwrap_or_default();
        for (name, max) in changes {
            match max {
                Some(max) => limits.insert(name.clone(), Value::from(*max)),
                None => limits.remove(name),
            };
        }
        (!limits.is_empty()).then_some(Value::Object(limits))
    }

    fn to_write(&self, put: &Parameter, path: &Path, present: Option<&Document>) -> NextWrite {
        let parsed = present.map(|document| ParametersRecord::parse(&document.bytes)).transpose();
        let mut record = parsed.map_err(|error| unreadable(&error))?.unwrap_or_default();
        let outcome = self.apply(put, &mut record)?;
        Ok(outcome.map(|outcome| (replace(path, present, record.to_bytes()), outcome)))
    }

    /// `None` if the record already has the change.
    pub fn apply(
        &self,
        put: &Parameter,
        record: &mut ParametersRecord,
    ) -> Result<Option<PutOutcome>, ErrorBody> {
        let is_full = record.of(put.component).count() >= OPERATOR_POLICIES_MAX;
        let all = &mut record.parameters;
        let key = (put.component.name(), put.name.as_str());
        let at = all.binary_search_by(|one| (one.component.as_str(), one.name.as_str()).cmp(&key));
        match (at, self.applied_to(at.ok().map(|index| &all[index].value))) {
            (Ok(index), Some(value)) => {
                let known = &mut all[index];
                let counts_backlog = has_byte_limit(&value);
                if known.value == value && known.counts_backlog == counts_backlog {
                    return Ok(None);
                }
                known.value = value;
                known.counts_backlog = counts_backlog;
            }
            (Ok(index), None) => drop(all.remove(index)),
            (Err(_), None) => return Ok(None),
            (Err(_), Some(_)) if is_full => {
                let text = format!(
                    "this virtual host has the maximum of {OPERATOR_POLICIES_MAX} operator policies; delete \
                     some, or use one pattern for several names"
                );
                return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
            }
            (Err(index), Some(value)) => all.insert(index, stored(put, value)),
        }
        Ok(Some(if at.is_ok() { PutOutcome::Updated } else { PutOutcome::Created }))
    }
}

fn has_byte_limit(value: &Value) -> bool {
    !value["definition"][key::MAX_BYTES].is_null()
}

fn stored(put: &Parameter, value: Value) -> StoredParameter {
    StoredParameter {
        component: put.component.name().to_owned(),
        name: put.name.to_string(),
        counts_backlog: has_byte_limit(&value),
        value,
        owner: None,
        revision: rand::random(),
        progress: None,
        terms: LinkTerms::default(),
        unknown: UnknownFields::new(),
    }
}

#[cfg(test)]
mod tests;
