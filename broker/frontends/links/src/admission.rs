//! The checks before a parameter is stored, and the listing of the stored ones.

use std::sync::Arc;

use bellwether_cluster::auth::{Access, ResourceKind, Rights, User};
use bellwether_cluster::metadata::{Catalog, ParameterChange};
use bellwether_coordinator::records::{LinkTerms, ShovelProgress, StoredParameter};
use bellwether_protocol::client::stats::LinkKind;
use bellwether_protocol::client::{Component, Parameter};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, ParameterName, RoutingKey, UserName, VirtualHost};
use bellwether_shovel::{Kind, Link, ShovelSource, ShovelTarget, Uri};
use serde_json::{Value, json};

use super::{plan, shovel, upstream};

/// The longest definition, as JSON.
const VALUE_BYTES_MAX: usize = 16 * 1024;

/// The deepest definition. The stored document, a backup and an AMQP table each add levels to it,
/// and their parsers have limits.
const VALUE_DEPTH_MAX: usize = 8;

pub fn list_parameters(catalog: &Catalog, host: &VirtualHost, secrets: bool) -> Vec<Parameter> {
    let record = catalog.parameters(host);
    record.parameters.iter().filter_map(|stored| listed(stored, secrets)).collect()
}

/// Returns `None` for a parameter that this version cannot show, such as one of a later component.
fn listed(stored: &StoredParameter, secrets: bool) -> Option<Parameter> {
    let component = Component::from_name(&stored.component)?;
    let name = ParameterName::new(&stored.name).ok()?;
    let value = if secrets { stored.value.clone() } else { stored.masked_value() };
    let mut parameter = Parameter::new(component, name, value.to_string());
    parameter.owner = stored.owner.as_ref().map(UserName::new).transpose().ok()?;
    parameter.is_masked = value != stored.value;
    parameter.is_confined = stored.terms.is_confined;
    parameter.uses_own_host = stored.terms.uses_own_host.then_some(true);
    parameter.is_stopped = stored.terms.is_stopped;
    parameter.progress = saved_progress(stored);
    Some(parameter)
}

/// Validates a put by a caller whose tag has been checked.
pub fn admit(
    catalog: &Catalog,
    host: &VirtualHost,
    rights: &Rights,
    parameter: &Parameter,
) -> Result<ParameterChange, ErrorBody> {
    let name = parameter.name.as_str();
    let value = read_value(&parameter.value)?;
    let mut terms = LinkTerms {
        uses_own_host: uses_own_host(catalog, host, parameter, &value),
        is_confined: is_confined(rights, parameter),
        copy_id: None,
        is_stopped: parameter.is_stopped,
    };
    let link = match parameter.component {
        Component::Shovel => shovel::parse(host, name, &value, terms).map(Some),
        Component::Upstream => {
            upstream::parse(host, name, &value, terms, LinkKind::Queue, "").map(Some)
        }
        _ => upstream::check_set(host, name, &value).map(|()| None),
    };
    let Some(link) = link.map_err(invalid)? else {
        // The upstream's owner would lend its right to impersonate to the set's author.
        let mut members = value.as_array().into_iter().flatten();
        if members.any(|member| member["trust-user-id"] == true) && !rights.may_impersonate() {
            rights.require_administrator("set trust-user-id in an upstream set")?;
        }
        return Ok(ParameterChange::Put {
            value,
            owner: None,
            progress: None,
            terms: LinkTerms::default(),
        });
    };
    plan::check_hosts(&link, &catalog.broker_config().link_hosts).map_err(invalid)?;
    if plan::uris(&link).any(Uri::reads_files) {
        rights.require_administrator("make a link read certificates or keys on the brokers")?;
    }
    if let Kind::Shovel(shovel) = &link.kind
        && shovel::is_one_time_copy(shovel)
    {
        terms.copy_id = Some(rand::random());
    }
    let users = catalog.users()?;
    let owner = if terms.is_confined { None } else { owner(rights, parameter)? };
    if let Some(name) = owner
        && !parameter.is_imported
    {
        let user =
            users.get(name).ok_or_else(|| invalid(format!("the owner {name} is no user")))?;
        check_local_ends(user, &link)?;
    }
    let progress = parameter.progress.as_deref().map(read_progress).transpose()?;
    Ok(ParameterChange::Put { value, owner: owner.map(ToString::to_string), progress, terms })
}

/// An upstream that release 0.1.3 stored keeps reading `/`, also when a tool puts it again.
fn uses_own_host(catalog: &Catalog, host: &VirtualHost, put: &Parameter, value: &Value) -> bool {
    if put.component != Component::Upstream || !upstream::depends_on_default_host(host, value) {
        return false;
    }
    let reads_root = catalog.parameters(host).parameters.iter().any(|stored| {
        stored.component == put.component.name()
            && stored.name == put.name.as_str()
            && !stored.terms.uses_own_host
            && upstream::depends_on_default_host(host, &stored.value)
    });
    put.uses_own_host.unwrap_or(!reads_root)
}

fn is_confined(rights: &Rights, put: &Parameter) -> bool {
    put.is_confined
        && put.owner.is_none()
        && rights.require_administrator("import a link without an owner").is_ok()
}

/// A source queue may be a stream in which the shovel has stored no position yet. Unless its start
/// is a fixed offset, only 0 is then sure to skip nothing (G19).
fn saved_progress(stored: &StoredParameter) -> Option<String> {
    let ShovelProgress { remaining, stream_offset, stream_checksum, .. } =
        stored.progress.unwrap_or_default();
    let reads_queue = stored.value["src-queue"].is_string();
    let has_fixed_start = stored.value["src-consumer-args"]["x-stream-offset"].is_number();
    let mut offset = stream_offset;
    if offset.is_none() && reads_queue && !has_fixed_start {
        offset = Some(0);
    }
    if remaining.is_none() && offset.is_none() {
        return None;
    }
    let saved = json!({
        "remaining": remaining, "stream_offset": offset, "stream_checksum": stream_checksum,
    });
    Some(saved.to_string())
}

fn read_progress(text: &str) -> Result<ShovelProgress, ErrorBody> {
    let why = "the progress is not as a backup writes it; remove it to start the shovel afresh";
    let progress = serde_json::from_str(text).map_err(|_| invalid(why))?;
    Ok(ShovelProgress { runner: None, ..progress })
}

fn read_value(text: &str) -> Result<Value, ErrorBody> {
    if text.len() > VALUE_BYTES_MAX {
        return Err(invalid(format!("the value is longer than {VALUE_BYTES_MAX} bytes")));
    }
    let value: Value = text.parse().map_err(|error| invalid(format!("invalid JSON: {error}")))?;
    if depth(&value) > VALUE_DEPTH_MAX {
        return Err(invalid(format!("the value nests more than {VALUE_DEPTH_MAX} levels")));
    }
    Ok(value)
}

/// The levels of nesting. A scalar, an empty object and an empty array have none.
fn depth(value: &Value) -> usize {
    let deepest_child = match value {
        Value::Object(fields) => fields.values().map(depth).max(),
        Value::Array(items) => items.iter().map(depth).max(),
        _ => None,
    };
    deepest_child.map_or(0, |levels| levels + 1)
}

/// An outside identity expires, and must not stand for the stored user of the same name.
fn owner<'a>(
    rights: &'a Rights,
    parameter: &'a Parameter,
) -> Result<Option<&'a UserName>, ErrorBody> {
    let is_stored = rights.outside().is_none();
    match &parameter.owner {
        Some(owner) if is_stored && Some(owner) == rights.user_name() => Ok(Some(owner)),
        Some(owner) => {
            rights.require_administrator("choose a link's owner")?;
            Ok(Some(owner))
        }
        None if is_stored => Ok(rights.user_name()),
        None => Err(invalid(
            "a link outlives a login through an identity provider; an administrator must name a \
             stored user as its owner, with --owner or \"owner\"",
        )),
    }
}

/// Refuses early what the link's connections would be refused.
fn check_local_ends(owner: &Arc<User>, link: &Link) -> Result<(), ErrorBody> {
    let Kind::Shovel(shovel) = &link.kind else {
        return local_access(owner, &link.source).map(drop);
    };
    for access in local_access(owner, &link.source)? {
        let (kind, name) = match &shovel.from {
            ShovelSource::Queue(queue) => (ResourceKind::Queue, &queue.name),
            ShovelSource::Exchange { name, .. } => (ResourceKind::Exchange, name),
        };
        access.rights().may_read_named(kind, name)?;
    }
    for mut access in local_access(owner, &shovel.target)? {
        match &shovel.to {
            ShovelTarget::Queue(queue) => {
                let key = RoutingKey::new(&queue.name).map_err(invalid)?;
                access.may_publish(&ExchangeName::default(), &key)?;
            }
            ShovelTarget::Exchange { name: Some(name), .. } if !name.is_empty() => {
                access.rights().may_write(ResourceKind::Exchange, name)?;
            }
            ShovelTarget::Exchange { .. } => {}
        }
    }
    Ok(())
}

/// The owner's access to the virtual host of each URI without a host.
fn local_access(owner: &Arc<User>, uris: &[Uri]) -> Result<Vec<Access>, ErrorBody> {
    let mut accesses = Vec::new();
    for uri in uris {
        let is_remote = uri.address().is_some();
        if is_remote {
            continue;
        }
        let Some(name) = uri.virtual_host() else { continue };
        let host = VirtualHost::new(name).map_err(invalid)?;
        if !owner.may_access_vhost(&host) {
            let text = format!("user {} has no permission in virtual host {host}", owner.name);
            return Err(ErrorBody::not_done(ErrorCode::AccessRefused, text));
        }
        accesses.push(Access::new(Some(Arc::clone(owner)), host));
    }
    Ok(accesses)
}

fn invalid(why: impl ToString) -> ErrorBody {
    ErrorBody::not_done(ErrorCode::InvalidOption, why.to_string())
}
