//! Message groups on the leader: finds each message's group, enforces the limits on groups, and
//! reports them. The queue state machine keeps their order (guarantee G14).

use bellwether_log::GroupId;
use bellwether_protocol::client::{BACKLOG_ENTRIES_MAX, BacklogResponse};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::groups::{
    GROUP_BY_ARGUMENT, GROUP_KEY_BYTES_MAX, GroupBy, check_group_key,
};
use bellwether_protocol::names::{ProducerName, RoutingKey};
use bytes::Bytes;

use crate::shard::input::QueuePublish;
use crate::shard::log::ReplicatedLog;

pub(super) fn group_of(group_by: &GroupBy, key: &RoutingKey, headers: Option<&Bytes>) -> GroupId {
    group_by.key(key.as_str(), headers).map_or(GroupId::NONE, |key| GroupId::of(&key))
}

/// Refuses group keys that are too long. Messages from another queue are exempt: no client could
/// be told, and they would block the ones behind them.
pub(super) fn check_keys(log: &ReplicatedLog, publish: &QueuePublish) -> Result<(), ErrorBody> {
    let Some(group_by) = &log.definition().behavior.group_by else { return Ok(()) };
    if publish.producer.as_ref().is_some_and(ProducerName::is_of_transfers) {
        return Ok(());
    }
    let headers = publish.messages.iter().filter_map(|message| message.headers);
    let mut large = headers.filter(|headers| headers.len() > GROUP_KEY_BYTES_MAX);
    large.try_for_each(|all| check_group_key(log.name(), group_by.key("", Some(&all)).as_deref()))
}

/// Why a grouped queue cannot take these messages, if it cannot.
pub(super) fn overflow(log: &ReplicatedLog, publish: &QueuePublish) -> Option<String> {
    let group_by = log.definition().behavior.group_by.as_ref()?;
    let mut keys = publish.messages.keys();
    log.machine().groups_overflow(publish.messages.iter().map(|message| {
        let key = keys.next();
        group_of(group_by, key.as_ref().unwrap_or(&publish.routing_key), message.headers.as_ref())
    }))
}

pub(super) fn describe(log: &ReplicatedLog, limit: u32) -> Result<BacklogResponse, ErrorBody> {
    let Some(group_by) = &log.definition().behavior.group_by else {
        let text = format!(
            "queue {} has no groups: it was declared without {GROUP_BY_ARGUMENT}",
            log.name()
        );
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    };
    let mut report = log.machine().describe_groups(limit.min(BACKLOG_ENTRIES_MAX) as usize);
    report.group_by = group_by.to_string();
    Ok(BacklogResponse::Groups(report))
}
