//! Planning the shovels and upstreams of one virtual host.

use std::collections::BTreeMap;

use bellwether_client::{Client, Component, Parameter, ParameterName, PutOutcome};
use serde_json::Value;

use super::{Operation, Planner, Step, flagged};
use crate::cluster::Error;
use crate::parameter;
use crate::report::{Kind, Object};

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
        for ((component, name), value) in wanted {
            let object = Object::new(Kind::Other(component.name()), Some(host), &name);
            let current = found.iter().find(|it| it.component == component && it.name == name);
            let mut put = Parameter::new(component, name, value.to_string());
            (put.owner, put.is_imported) = (current.and_then(|it| it.owner.clone()), true);
            match client.check_parameter(put.clone()).await.map_err(Error::from) {
                Ok(PutOutcome::Created) => {
                    if component != Component::UpstreamSet && !self.has_full_access(host) {
                        let text = "it runs as the importing user, who needs permissions for it";
                        self.report.notes.push(object.clone().remark(text));
                    }
                    steps.push(self.create(object, Operation::Parameter(put)));
                }
                Ok(outcome) => {
                    let is_same = outcome == PutOutcome::Unchanged
                        || current.is_some_and(|it| parameter::value(it) == value);
                    let differences = flagged([("value", !is_same)]);
                    steps.extend(self.replace(object, &differences, Operation::Parameter(put)));
                }
                Err(Error::Refused(why)) => self.report.notes.push(object.skipped(why)),
                Err(error) => return Err(error),
            }
        }
        Ok(steps)
    }
}
