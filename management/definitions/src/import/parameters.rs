//! Planning the shovels, upstreams, limits and operator policies of one virtual host.

use std::collections::BTreeMap;

use bellwether_client::admin::{Component, Parameter, ParameterName, PutOutcome, limit};
use bellwether_client::{Client, VirtualHost};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::{HostPlan, Operation, Planner, Step, flagged};
use crate::cluster::{Error, Snapshot};
use crate::report::{Kind, Object};
use crate::{limits, parameter};

impl Planner {
    /// Skips a parameter that the cluster would refuse, such as a shovel for AMQP 1.0.
    pub(super) async fn plan_parameters(
        &mut self,
        client: &Client,
        wanted: BTreeMap<(Component, ParameterName), Value>,
    ) -> Result<Vec<Step>, Error> {
        let host = client.virtual_host();
        let mut steps = Vec::new();
        let found = if wanted.is_empty() { Vec::new() } else { client.parameters(true).await? };
        // An import without a login, as by `serve --definitions`, gives its links full access.
        let confines = self.importer.is_some();
        for ((component, name), value) in wanted {
            let object = Object::new(kind_of(component), Some(host), &name);
            let current = found.iter().find(|it| it.component == component && it.name == name);
            let mut put = Parameter::new(component, name, value.to_string());
            (put.owner, put.is_imported) = (current.and_then(|it| it.owner.clone()), true);
            put.is_confined = current.map_or(confines, |it| it.is_confined);
            match client.check_parameter(put.clone()).await.map_err(Error::from) {
                Ok(PutOutcome::Created) => {
                    if confines && reaches_other_host(component, &value, host) {
                        let text = "it stays down, because a URI without a host or user leads to \
                                    another virtual host; name a user in it";
                        self.report.notes.push(object.clone().remark(text));
                    }
                    steps.push(self.create(object, Operation::Parameter(put)));
                }
                Ok(outcome) => {
                    let is_same = outcome == PutOutcome::Unchanged
                        || current.is_some_and(|it| parameter::value(it) == value);
                    self.report.depend_on(&current.map(|it| &it.value));
                    if component == Component::VirtualHostLimits && !is_same {
                        let present = limits::of_virtual_host(client).await?;
                        let present =
                            present.iter().filter_map(|(name, max)| Some((name, max.as_u64()?)));
                        let is_named = |name: &str| value.get(name).is_some();
                        self.note_kept_limits(object.clone(), present, is_named);
                    }
                    let differences = flagged([("value", !is_same)]);
                    steps.extend(self.replace(object, &differences, Operation::Parameter(put)));
                }
                Err(Error::Refused(why)) => self.report.notes.push(object.skipped(why)),
                Err(error) => return Err(error),
            }
        }
        Ok(steps)
    }

    /// Checks the new queues against the present `max-queues`. The file's own limit follows its
    /// queues, which may exceed it, unless it is needed to make room for them.
    pub(super) async fn plan_queue_limit(
        &mut self,
        client: &Client,
        plan: &mut HostPlan,
        found: &Snapshot,
    ) -> Result<(), Error> {
        let mut queues = Vec::new();
        for step in plan.declarations.iter().flatten() {
            if let Operation::Queue { name, .. } = &step.operation {
                queues.push(name.as_str());
            }
        }
        if queues.is_empty() {
            return Ok(());
        }
        queues.extend(found.queues.keys().map(|name| name.as_str()));
        let present = Value::Object(limits::of_virtual_host(client).await?);
        self.checks.has_queue_limit |= present.get(limit::QUEUES).is_some();
        let mut refusal = limits::queues_refusal(&present, queues.iter().copied());
        let mut steps = plan.parameters.iter().enumerate();
        let changed = steps.find_map(|(index, step)| Some((index, with_queue_limit(step)?)));
        if refusal.is_some()
            && let Some((index, wanted)) = changed
        {
            refusal = limits::queues_refusal(&wanted, queues.iter().copied());
            plan.puts.push(plan.parameters.remove(index));
        }
        self.checks.problems.extend(refusal.map(|why| format!("vhost {:?}: {why}", plan.name)));
        Ok(())
    }
}

fn kind_of(component: Component) -> Kind {
    Kind::Other(match component {
        Component::VirtualHostLimits => "vhost limit",
        Component::OperatorPolicy => "operator policy",
        link => link.name(),
    })
}

/// The limits that a step sets, if `max-queues` is among them.
fn with_queue_limit(step: &Step) -> Option<Value> {
    let Operation::Parameter(put) = &step.operation else { return None };
    let value = parameter::value(put);
    let is_named =
        put.component == Component::VirtualHostLimits && value.get(limit::QUEUES).is_some();
    is_named.then_some(value)
}

/// Whether a URI of the form `amqp:///VHOST` leaves `host`, which a confined link may not.
fn reaches_other_host(component: Component, value: &Value, host: &VirtualHost) -> bool {
    let default_host = if component == Component::Shovel { "/" } else { host.as_str() };
    let is_other = |uri: &Value| {
        let place = uri.as_str().and_then(|uri| uri.strip_prefix("amqp://")?.split('?').next());
        match place {
            Some("" | "/") => default_host != host.as_str(),
            Some(place) => place
                .strip_prefix('/')
                .is_some_and(|name| percent_decode_str(name).decode_utf8_lossy() != host.as_str()),
            None => false,
        }
    };
    ["uri", "src-uri", "dest-uri"].into_iter().any(|key| match &value[key] {
        Value::Array(uris) => uris.iter().any(is_other),
        uri => is_other(uri),
    })
}
