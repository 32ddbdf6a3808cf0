//! The arguments of the exchanges and bindings that federation links make upstream.

use bellwether_protocol::federation::{
    BOUND_FROM, DOWNSTREAM_HOST, DOWNSTREAM_NAME, Downstream, MAX_HOPS, UPSTREAM_TYPE,
};
use bellwether_protocol::hash_exchange::TYPE_ARGUMENT;
use bellwether_protocol::headers::HeaderValue;
use serde_json::{Map, Value};

use super::field_json;
use crate::{Field, Table};

/// The downstream of an `x-federation-upstream` exchange, from its stored arguments.
#[must_use]
pub fn downstream_of(stored: &Map<String, Value>) -> Option<Downstream> {
    let text = |name: &str| stored.get(name).and_then(Value::as_str);
    (text(TYPE_ARGUMENT) == Some(UPSTREAM_TYPE)).then(|| Downstream {
        max_hops: stored.get(MAX_HOPS).and_then(Value::as_u64).unwrap_or(1),
        cluster: text(DOWNSTREAM_NAME).unwrap_or_default().to_owned(),
        virtual_host: text(DOWNSTREAM_HOST).map(str::to_owned),
    })
}

/// For a binding that a link made, the links that it could still cross then, including that one.
#[must_use]
pub fn binding_hops(arguments: &Table) -> Option<u16> {
    match arguments.get(BOUND_FROM)? {
        Field::Array(path) => {
            let Field::Table(latest) = path.first()? else { return None };
            latest.get("hops")?.as_integer()?.try_into().ok()
        }
        stored => stored.as_str()?.split_once(':')?.0.parse().ok(),
    }
}

/// `x-bound-from` as it is stored: `<hops>:<checksum>`, because a binding cannot hold tables. The
/// checksum keeps bindings apart that came by different paths, so that one unbind removes only one.
pub(super) fn stored_path(arguments: &Table) -> Option<(String, HeaderValue)> {
    let (hops, path) = (binding_hops(arguments)?, arguments.get(BOUND_FROM)?);
    let checksum = || crc32c::crc32c(field_json(path).to_string().as_bytes());
    let text = path.as_str().map_or_else(|| format!("{hops}:{:08x}", checksum()), str::to_owned);
    Some((BOUND_FROM.to_owned(), HeaderValue::Text(text)))
}
