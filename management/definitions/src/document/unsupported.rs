//! Parameters and limits, most of which have no equivalent. Only names are reported, because values
//! can contain passwords.

use bellwether_client::{Component, ParameterName};
use bellwether_protocol::names::NAME_BYTES_MAX;
use serde_json::Value;

use super::{Reader, Row, insert_once};
use crate::json::{Fields, Invalid};
use crate::report::{Kind, Object};

const LIMITS: &str = "limits apply to the whole cluster here: see `bellwether cluster limits`";

impl Reader {
    pub(super) fn read_parameter(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let component = row.fields.required("component")?;
        if let Some(component) = Component::from_name(component) {
            let Ok(name) = ParameterName::new(&row.object.name) else {
                let object = Object { kind: Kind::Other(component.name()), ..row.object };
                self.note(object.skipped("its name is empty, too long or has control characters"));
                return Ok(());
            };
            let parameters = &mut self.host(&row.host).parameters;
            return insert_once(parameters, (component, name), row.value["value"].clone());
        }
        let (kind, why) = match component {
            "operator_policy" => {
                ("operator policy", "its limits do not apply; put them in a policy")
            }
            "vhost-limits" => ("vhost limit", LIMITS),
            other => {
                self.note(row.object.skipped(format!("the component {other:?} is not supported")));
                return Ok(());
            }
        };
        self.note(Object { kind: Kind::Other(kind), ..row.object }.skipped(why));
        Ok(())
    }

    pub(super) fn read_global_parameter(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        // Every export has RabbitMQ's own bookkeeping.
        let is_internal =
            ["internal_cluster_id", "imported_definition_hash_value"].contains(&&*row.object.name);
        if let ("cluster_name", Some(Value::String(name))) =
            (&*row.object.name, row.fields.get("value"))
            && (1..=NAME_BYTES_MAX).contains(&name.len())
            && !name.contains(char::is_control)
        {
            self.document.cluster_name = Some(name.clone());
        } else if !is_internal && !row.fields.get("value").is_none_or(is_empty) {
            self.note(row.object.skipped("global parameters are not supported"));
        }
        Ok(())
    }

    /// Notes the `limits` of a user or a virtual host.
    pub(super) fn note_limits(&mut self, object: Object, fields: Fields<'_>) {
        let Some(limits) = fields.get("limits").filter(|limits| !is_empty(limits)) else { return };
        let limits = limits.to_string();
        self.note(object.remark(format!("its limits {limits:.200} are left out; {LIMITS}")));
    }
}

fn is_empty(value: &Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(|it| it.is_empty())
}
