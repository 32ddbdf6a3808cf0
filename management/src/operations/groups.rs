//! Message groups: the JSON form of a queue's groups.

use bellwether_client::admin::{Group, Groups};
use serde_json::{Value, json};

use super::text::hex;

/// The number of groups, the longest ones and those that wait for a retry.
#[must_use]
pub fn to_json(groups: &Groups) -> Value {
    json!({
        "group_by": groups.group_by,
        "groups": groups.count,
        "retrying_groups": groups.retrying_count,
        "longest": groups.longest.iter().map(group_json).collect::<Value>(),
        "retrying": groups.retrying.iter().map(group_json).collect::<Value>(),
    })
}

/// A key that is not UTF-8 is in `key_hex`, because a JSON string would alter it.
fn group_json(group: &Group) -> Value {
    let mut value = json!({
        "key": null,
        "messages": group.messages,
        "head_offset": group.head,
        "retry_at_ms": group.retry_at_ms,
    });
    if let Some(key) = &group.key {
        match std::str::from_utf8(key) {
            Ok(text) => value["key"] = text.into(),
            Err(_) => value["key_hex"] = hex(key).into(),
        }
    }
    value
}
