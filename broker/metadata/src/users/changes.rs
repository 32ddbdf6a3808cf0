//! User changes: the audit log's lines for the differences between two snapshots of the users.

use std::sync::Arc;

use bellwether_protocol::names::UserName;

use super::Users;

/// Logs every change to the users, whoever made it. Even a direct write to the ensemble leaves a
/// line on every broker.
pub fn log_user_changes(before: &Users, now: &Users) {
    for (user, what) in changes(before, now) {
        tracing::info!(target: "audit", audit = true, %user, what, "a user was changed in the coordinator");
    }
}

fn changes(before: &Users, now: &Users) -> Vec<(UserName, String)> {
    let names = before.names().chain(now.names().filter(|name| before.get(name).is_none()));
    let change = |name: &UserName| match (before.get(name), now.get(name)) {
        (Some(before), Some(now)) if Arc::ptr_eq(before, now) => None,
        (None, None) => None,
        (None, Some(_)) => Some("created".to_owned()),
        (Some(_), None) => Some("deleted or unreadable".to_owned()),
        (Some(before), Some(now)) => {
            let (before, now) = (&before.record, &now.record);
            let parts = [
                (!before.secret.is_same_password(&now.secret), "password"),
                (before.old_password != now.old_password, "old password"),
                (before.loopback_only != now.loopback_only, "loopback only"),
                (before.tags != now.tags, "tags"),
                (before.grants != now.grants, "permissions"),
                (before.topics != now.topics, "topic permissions"),
                (before.limits != now.limits, "limits"),
            ];
            let parts: Vec<&str> =
                parts.into_iter().filter(|(other, _)| *other).map(|(_, part)| part).collect();
            (!parts.is_empty()).then(|| format!("changed {}", parts.join(", ")))
        }
    };
    let changed = names.filter_map(|name| change(name).map(|what| (name.clone(), what)));
    let mut changed = Vec::from_iter(changed);
    changed.sort_unstable();
    changed
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use bellwether_coordinator::users::UserRecord;
    use bellwether_protocol::client::UserTag;
    use bellwether_protocol::scram::Credentials;

    use super::*;
    use crate::users::User;

    #[test]
    fn user_changes_are_derived_by_comparing_user_lists() {
        let user = |name: &str, tags: &[UserTag], password: &[u8]| {
            let record = UserRecord {
                secret: Credentials::decoy(password, name).into(),
                tags: tags.iter().map(|tag| tag.name().to_owned()).collect(),
                ..UserRecord::default()
            };
            let name = UserName::new(name).unwrap();
            Arc::new(User::new(name, record))
        };
        let users = |all: &[&Arc<User>]| {
            let by_name = all.iter().map(|user| (user.name.clone(), Arc::clone(user)));
            Users::new(1, by_name.collect::<HashMap<_, _>>(), [0; 32])
        };
        let (ann, bob) = (user("ann", &[], b"a"), user("bob", &[], b"b"));
        let cat = user("cat", &[], b"c");
        let bob_now = user("bob", &[UserTag::Administrator], b"other");
        let logged = changes(&users(&[&ann, &bob]), &users(&[&bob_now, &cat]));
        let logged: Vec<(&str, &str)> =
            logged.iter().map(|(name, what)| (name.as_str(), what.as_str())).collect();
        assert_eq!(
            logged,
            [
                ("ann", "deleted or unreadable"),
                ("bob", "changed password, tags"),
                ("cat", "created"),
            ]
        );
        assert_eq!(changes(&users(&[&ann, &bob]), &users(&[&ann, &bob])), []);
    }
}
