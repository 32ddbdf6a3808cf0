//! An operator policy: caps on the options of the queues whose names match a pattern. It is stored
//! as a parameter, in RabbitMQ's form.

use bellwether_coordinator::users::rabbitmq_pattern;
use bellwether_options::{integer, read_operator_definition};
use bellwether_protocol::client::ApplyTo;
use serde_json::{Map, Value, json};

/// A valid operator policy.
#[derive(Debug, PartialEq)]
pub(crate) struct OperatorPolicy {
    /// In RabbitMQ's syntax.
    pattern: String,
    pub native_pattern: String,
    pub apply_to: ApplyTo,
    pub priority: i64,
    pub definition: Map<String, Value>,
}

impl OperatorPolicy {
    /// Reads a parameter's value, or says what is wrong with it.
    pub fn parse(value: &Value) -> Result<OperatorPolicy, String> {
        let pattern = value["pattern"].as_str().ok_or("\"pattern\" must be a string")?;
        let priority = match &value["priority"] {
            Value::Null => 0,
            given => integer(given).ok_or("\"priority\" must be an integer")?,
        };
        Ok(OperatorPolicy {
            pattern: pattern.to_owned(),
            native_pattern: rabbitmq_pattern::to_native(pattern)?,
            apply_to: apply_to(value.get("apply-to").unwrap_or(&value["apply_to"]))?,
            priority,
            definition: read_operator_definition(&value["definition"])?,
        })
    }

    /// The value to store.
    pub fn to_json(&self) -> Value {
        json!({
            "pattern": self.pattern, "apply-to": self.apply_to.name(),
            "priority": self.priority, "definition": self.definition,
        })
    }
}

fn apply_to(value: &Value) -> Result<ApplyTo, &'static str> {
    // Go clients send an empty string for a field that was not set.
    if value.is_null() || value == "" {
        return Ok(ApplyTo::Queues);
    }
    let named = value.as_str().and_then(ApplyTo::from_name);
    named
        .filter(|named| *named != ApplyTo::Exchanges)
        .ok_or("\"apply-to\" must be queues, classic_queues, quorum_queues or streams")
}
