//! Reduced originals. Native headers hold a message's metadata twice: in its 0-9-1 form and as the
//! original. If they lack the space, the original omits the entries that a delivery can restore
//! from the 0-9-1 form with the same type and value. Only their order and encoding are lost.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_amqp::{BasicProperties, Field};
use bytes::{Bytes, BytesMut};

use super::sections::{Kind, Sections, put_map_section};
use super::values::value_of;
use super::{ANNOTATION_PREFIX, Metadata, from_basic, original};
use crate::{Map, Value};

/// What an original omits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reduction {
    /// Only annotations, so the bare message keeps its bytes.
    Annotations,
    /// Annotations and application properties.
    ApplicationProperties,
}

/// A long binary value that is UTF-8 converts to a text header, from which a delivery cannot
/// restore its type. If there is space for only one of the two forms, this says which is kept.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum LongBinaries {
    /// An AMQP 1.0 client has chosen the type.
    #[default]
    AreBinary,
    /// RabbitMQ's streams store long text headers as binary.
    AreText,
}

impl LongBinaries {
    /// Gives each such value one type in `metadata` and in its conversion `basic`.
    pub fn unify(self, metadata: &mut Metadata, basic: &mut BasicProperties) {
        let Some(headers) = &mut basic.headers else { return };
        let entries =
            metadata.annotations.0.iter_mut().chain(&mut metadata.application_properties.0);
        for (name, value) in entries {
            let (Some(name), Value::Binary(bytes)) = (name.as_str(), &*value) else { continue };
            let text = Field::LongString(bytes.clone());
            if headers.get(name) != Some(&text) {
                continue;
            }
            match self {
                LongBinaries::AreBinary => headers.set(name, Field::Bytes(bytes.clone())),
                LongBinaries::AreText => *value = value_of(&text),
            }
        }
    }
}

/// Removes what a broker has added to an earlier delivery of the message.
pub(super) fn remove_broker_annotations(annotations: &mut Map) {
    let names =
        ["x-exchange", "x-routing-key", "x-delivery-count", "x-stream-offset", "x-opt-deaths"];
    from_basic::remove(annotations, |name| {
        names.contains(&name)
            || name.starts_with("x-first-death-")
            || name.starts_with("x-last-death-")
    });
}

/// The reduced original of a message that converts to `basic`. `None` if it would add nothing.
pub(super) fn reduced_original(
    sections: &Sections<'_>,
    metadata: &Metadata,
    basic: &BasicProperties,
    reduction: Reduction,
) -> Option<Bytes> {
    let table = basic.headers.iter().flat_map(|table| &table.0);
    let headers: BTreeMap<&str, &Field> = table.map(|(name, it)| (name.as_str(), it)).collect();
    let is_header =
        |name: &str, value: &Value| headers.get(name).is_some_and(|it| value_of(it) == *value);
    let property_names: BTreeSet<&str> =
        metadata.application_properties.named().map(|(name, _)| name).collect();
    let annotations = section_without(Kind::Annotations, &metadata.annotations, |name, value| {
        is_header(name, value) && !property_names.contains(name)
    });
    let reduced = Sections { annotations: &annotations, ..*sections };
    if reduction == Reduction::Annotations {
        return Some(original::encode(&reduced));
    }
    let all = &metadata.application_properties;
    let properties = section_without(Kind::ApplicationProperties, all, |name, value| {
        let is_simple = !matches!(value, Value::List(_) | Value::Map(_));
        is_simple && !name.starts_with(ANNOTATION_PREFIX) && is_header(name, value)
    });
    let reduced = Sections { application_properties: &properties, ..reduced };
    let mut restored = Metadata::default();
    from_basic::update(&mut restored, &BasicProperties::default(), basic);
    let is_needed = restored.properties != metadata.properties
        || original::is_needed(&Sections { properties: &[], ..reduced });
    is_needed.then(|| original::encode(&reduced))
}

fn section_without(kind: Kind, map: &Map, is_omitted: impl Fn(&str, &Value) -> bool) -> BytesMut {
    let mut kept = map.clone();
    kept.0.retain(|(key, value)| !key.as_str().is_some_and(|name| is_omitted(name, value)));
    let mut section = BytesMut::new();
    put_map_section(&mut section, kind, &kept);
    section
}
