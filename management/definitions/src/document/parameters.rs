//! Parameters and the limits of virtual hosts. Only names are reported, because values can contain
//! passwords.

use bellwether_client::VirtualHost;
use bellwether_client::admin::{Component, ParameterName, limit};
use bellwether_protocol::names::NAME_BYTES_MAX;
use serde_json::{Value, json};

use super::{Reader, Row, insert_once};
use crate::json::Invalid;
use crate::limits;
use crate::report::{Kind, Object};

impl Reader {
    pub(super) fn read_parameter(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let named = row.fields.required("component")?;
        let Some(component) = Component::from_name(named) else {
            self.note(row.object.skipped(format!("the component {named:?} is not supported")));
            return Ok(());
        };
        if component == Component::VirtualHostLimits {
            return self.read_limits(&row.host, row.fields.get("value"));
        }
        let Ok(name) = ParameterName::new(&row.object.name) else {
            let object = Object { kind: Kind::Other(component.name()), ..row.object };
            self.note(object.skipped("its name is empty, too long or has control characters"));
            return Ok(());
        };
        let parameters = &mut self.host(&row.host).parameters;
        insert_once(parameters, (component, name), row.value["value"].clone())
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

    /// Reads limits of a virtual host. RabbitMQ exports them with the virtual host and again as a
    /// parameter. The parameter is read last, and wins.
    pub(super) fn read_limits(
        &mut self,
        host: &VirtualHost,
        value: Option<&Value>,
    ) -> Result<(), Invalid> {
        let changes = limits::parse(value.unwrap_or(&Value::Null), limit::OF_VIRTUAL_HOST)?;
        if !changes.is_empty() {
            let key = (Component::VirtualHostLimits, ParameterName::new(limit::PARAMETER)?);
            limits::write(changes, self.host(host).parameters.entry(key).or_insert(json!({})));
        }
        Ok(())
    }
}

fn is_empty(value: &Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(|it| it.is_empty())
}
