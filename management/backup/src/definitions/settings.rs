//! The cluster-wide settings of a restore: the order in which brokers accept them, and their effect
//! on the quotas.

use std::collections::BTreeMap;

use bellwether_client::admin::{QuotaKind, QuotaUsage};
use bellwether_cluster::config::Quotas;
use bellwether_cluster::config::reload::MIN_RACKS;

use crate::SettingRules;

/// A key and its value.
pub type Setting = (String, String);

/// Sorts `settings` so that each is valid after those before it, given the `existing` ones. For
/// example, `disk-free-min` cannot rise above `disk-free-warn`. Returns the reason for each setting
/// that is valid in no position.
pub fn sort_by_dependency(
    settings: &mut Vec<Setting>,
    existing: &BTreeMap<String, String>,
    rules: &dyn SettingRules,
) -> Vec<String> {
    let mut applied = existing.clone();
    applied.retain(|key, _| rules.is_changeable(key));
    let mut left = std::mem::take(settings);
    loop {
        let (before, mut reasons) = (left.len(), Vec::new());
        for (key, value) in std::mem::take(&mut left) {
            match rules.check(applied.clone(), &key, &value) {
                Ok(()) => {
                    applied.insert(key.clone(), value.clone());
                    settings.push((key, value));
                }
                Err(why) => {
                    reasons.push(format!("setting {key:?}: {why}"));
                    left.push((key, value));
                }
            }
        }
        if left.len() == before {
            return reasons;
        }
    }
}

/// Whether the setting takes a quota below its default. Such a setting is restored last: lowering a
/// quota deletes nothing, so a backup may hold more objects than its own quota allows.
pub fn lowers_quota((key, value): &Setting) -> bool {
    let default = default_quotas().into_iter().find(|(of, _)| of.setting() == key);
    default.is_some_and(|(_, default)| value.parse().is_ok_and(|value: u64| value < default))
}

/// The settings that may be in force while objects and messages are restored. A cluster can hold
/// more objects and larger messages than its present limits allow.
pub fn without_lowered_limits(
    all: &BTreeMap<String, String>,
    rules: &dyn SettingRules,
) -> BTreeMap<String, String> {
    let limits_size = |key: &str| ["message-bytes-max", "frame-bytes-max"].contains(&key);
    let mut early: Vec<Setting> = all.clone().into_iter().collect();
    early.retain(|setting| !lowers_quota(setting) && !limits_size(&setting.0));
    early.retain(|(key, _)| key != MIN_RACKS);
    // This leaves out those that are valid only with the others, and so come with them.
    sort_by_dependency(&mut early, &BTreeMap::new(), rules);
    early.into_iter().collect()
}

/// The quota while the objects are restored, after the new `settings` that raise it.
pub fn quota_during_restore(quota: QuotaUsage, settings: &[Setting]) -> QuotaUsage {
    // A new setting has no cluster-wide value yet. Any limit but the default is therefore the
    // broker's own, which takes precedence.
    let is_default = default_quotas().contains(&(quota.of, quota.most));
    let setting = settings.iter().find(|(key, _)| is_default && key == quota.of.setting());
    let raised = setting.and_then(|(_, value)| value.parse().ok()).unwrap_or(0);
    QuotaUsage { most: quota.most.max(raised), ..quota }
}

fn default_quotas() -> [(QuotaKind, u64); 5] {
    let Quotas {
        queues_max,
        deleted_queues_max,
        exchanges_max,
        bindings_max,
        bindings_per_queue_max,
    } = Quotas::default();
    [
        (QuotaKind::Queues, queues_max),
        (QuotaKind::DeletedQueues, deleted_queues_max),
        (QuotaKind::Exchanges, exchanges_max),
        (QuotaKind::Bindings, bindings_max),
        (QuotaKind::BindingsOfQueue, bindings_per_queue_max),
    ]
    .map(|(of, most)| (of, most as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_raises_a_default_quota_but_not_a_brokers_own() {
        let during = |most, value: &str| {
            let quota = QuotaUsage { of: QuotaKind::Queues, used: 0, most };
            quota_during_restore(quota, &[("queues-max".to_owned(), value.to_owned())]).most
        };
        assert_eq!(during(100_000, "200000"), 200_000);
        assert_eq!(during(100_000, "5"), 100_000);
        assert_eq!(during(10, "200000"), 10);
    }
}
