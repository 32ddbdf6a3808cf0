//! The JSON forms of exchanges and bindings.

use bellwether_protocol::client::{ExchangeKind, ExchangeOptions};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::arguments::{arguments_from_json, arguments_to_json};
use super::document;
use crate::records::{
    AmqpDeclaration, Binding, BindingsRecord, ExchangeRecord, PageTable, UnknownEntryFields,
    UnknownFields,
};

#[derive(Serialize, Deserialize)]
struct ExchangeJson {
    kind: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    internal: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    auto_delete: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    alternate: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    amqp: Option<AmqpDeclaration>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    used: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pages: Option<Uuid>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    bindings: Vec<BindingJson>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct BindingsJson {
    bindings: Vec<BindingJson>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pages: Option<PageTable>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exact_from: Option<usize>,
    #[serde(flatten)]
    unknown: UnknownFields,
}

#[derive(Serialize, Deserialize)]
struct BindingJson {
    exchange: String,
    routing_key: String,
    #[serde(default, skip_serializing_if = "serde_json::Map::is_empty")]
    arguments: UnknownFields,
    #[serde(flatten)]
    unknown: UnknownFields,
}

document!(ExchangeRecord as ExchangeJson, "exchange record");
document!(BindingsRecord as BindingsJson, "bindings record");

impl From<&ExchangeRecord> for ExchangeJson {
    fn from(record: &ExchangeRecord) -> Self {
        let ExchangeOptions { kind, internal, auto_delete, alternate } = &record.options;
        Self {
            kind: kind.name().to_owned(),
            internal: *internal,
            auto_delete: *auto_delete,
            alternate: alternate.as_ref().map(ToString::to_string),
            amqp: record.amqp.clone(),
            used: record.used,
            pages: record.pages.map(|id| id.0),
            bindings: bindings_json(&record.bindings, &record.entry_fields),
            unknown: record.unknown.clone(),
        }
    }
}

impl TryFrom<ExchangeJson> for ExchangeRecord {
    type Error = String;
    fn try_from(json: ExchangeJson) -> Result<Self, String> {
        let kind = ExchangeKind::named(&json.kind)
            .ok_or_else(|| format!("exchange kind {:?} is not known", json.kind))?;
        let alternate = json.alternate.map(exchange_name).transpose()?;
        let options = ExchangeOptions {
            kind,
            internal: json.internal,
            auto_delete: json.auto_delete,
            alternate,
        };
        let (bindings, entry_fields) = bindings(json.bindings)?;
        Ok(Self {
            options,
            amqp: json.amqp,
            used: json.used,
            pages: json.pages.map(QueueId),
            bindings,
            entry_fields,
            unknown: json.unknown,
        })
    }
}

impl From<&BindingsRecord> for BindingsJson {
    fn from(record: &BindingsRecord) -> Self {
        let bindings = bindings_json(&record.bindings, &record.entry_fields);
        Self {
            bindings,
            pages: record.pages.clone(),
            exact_from: record.exact_from,
            unknown: record.unknown.clone(),
        }
    }
}

impl TryFrom<BindingsJson> for BindingsRecord {
    type Error = String;
    fn try_from(json: BindingsJson) -> Result<Self, String> {
        if let Some(PageTable { open, versions, .. }) = &json.pages
            && (*open == 0 || !u8::try_from(versions.len()).is_ok_and(|pages| *open <= pages))
        {
            let pages = versions.len();
            return Err(format!("the open page is {open} of {pages}; pages are numbered 1 to 255"));
        }
        let (bindings, entry_fields) = bindings(json.bindings)?;
        Ok(Self {
            bindings,
            pages: json.pages,
            exact_from: json.exact_from,
            entry_fields,
            unknown: json.unknown,
        })
    }
}

fn bindings_json(bindings: &[Binding], later: &UnknownEntryFields<Binding>) -> Vec<BindingJson> {
    let json = |binding: &Binding| BindingJson {
        exchange: binding.exchange.to_string(),
        routing_key: binding.routing_key.to_string(),
        arguments: arguments_to_json(&binding.arguments),
        unknown: later.get(binding),
    };
    bindings.iter().map(json).collect()
}

fn bindings(json: Vec<BindingJson>) -> Result<(Vec<Binding>, UnknownEntryFields<Binding>), String> {
    let mut later = UnknownEntryFields::default();
    let binding = |json: BindingJson| {
        let binding = Binding {
            exchange: exchange_name(json.exchange)?,
            routing_key: RoutingKey::new(json.routing_key).map_err(|error| error.to_string())?,
            arguments: arguments_from_json(json.arguments)?,
        };
        later.insert(binding.clone(), json.unknown);
        Ok(binding)
    };
    let mut bindings = json.into_iter().map(binding).collect::<Result<Vec<_>, String>>()?;
    // Every broker caches the list, which has inherited the larger allocation of `json`.
    bindings.shrink_to_fit();
    Ok((bindings, later))
}

fn exchange_name(name: String) -> Result<ExchangeName, String> {
    ExchangeName::new(name).map_err(|error| error.to_string())
}
