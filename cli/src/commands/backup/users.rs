//! Backup and restore of users: their tags, their permissions in every virtual host, and their
//! password hashes as the coordinator stores them. Plaintext passwords are never stored.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::{Client, UserName, UserTag};
use bellwether_coordinator::records::UnknownFields;
use bellwether_coordinator::users::{Pattern, UserRecord};
use serde_json::Value;

use crate::outcome::Failure;

/// Each user's coordinator record, by user name.
pub type Users = BTreeMap<String, Value>;

/// The action that restores one user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserAction {
    Create(UserName, UserRecord),
    /// The user matches the backup except for missing permissions, as after an interrupted restore.
    GrantPermissions(UserName, UserRecord),
    /// The user exists and differs. Holds the current record, then the backup's.
    Replace(UserName, Box<UserRecord>, UserRecord),
}

/// Reads all users of the cluster.
pub async fn read(client: &Client) -> Result<BTreeMap<UserName, UserRecord>, Failure> {
    let credentials: BTreeMap<_, _> = client.credentials().await?.into_iter().collect();
    let mut users = BTreeMap::new();
    for summary in client.users().await? {
        // Skip a user that was created or deleted between the two requests.
        let Some(credentials) = credentials.get(&summary.user).cloned() else { continue };
        let record = UserRecord {
            entry_fields: Default::default(),
            credentials,
            tags: summary.tags.into_iter().collect(),
            permissions: summary.permissions.into_iter().collect(),
            unknown: UnknownFields::new(),
        };
        users.insert(summary.user, record);
    }
    Ok(users)
}

/// Converts users to their backup representation.
pub fn to_json(users: &BTreeMap<UserName, UserRecord>) -> Result<Users, Failure> {
    let one = |(name, record): (&UserName, &UserRecord)| {
        Ok((name.to_string(), serde_json::from_slice(&record.to_bytes())?))
    };
    users.iter().map(one).collect::<Result<_, serde_json::Error>>().map_err(Failure::not_done)
}

/// Plans an action for each user that is missing or differs from the backup.
///
/// # Errors
/// A user record in the backup cannot be parsed. Restoring only part of it would create a different
/// user.
pub fn plan(
    wanted: &Users,
    found: &BTreeMap<UserName, UserRecord>,
) -> Result<Vec<UserAction>, String> {
    let mut plan = Vec::new();
    for (name, json) in wanted {
        let unreadable = |why: String| format!("cannot parse user {name} in the backup: {why}");
        let user = UserName::new(name).map_err(|error| unreadable(error.to_string()))?;
        let record = UserRecord::parse(json.to_string().as_bytes())
            .map_err(|error| unreadable(error.to_string()))?;
        let before = plan.len();
        let refusal = check_record(&record);
        match found.get(&user) {
            None => plan.push(UserAction::Create(user, record)),
            Some(there) if is_same(there, &record) => {}
            Some(there) if only_lacks_permissions(there, &record) => {
                plan.push(UserAction::GrantPermissions(user, record));
            }
            Some(there) => {
                plan.push(UserAction::Replace(user, Box::new(there.clone()), record));
            }
        }
        if plan.len() > before {
            refusal.map_err(|why| format!("cannot restore user {name}: {why}"))?;
        }
    }
    Ok(plan)
}

/// Refuses what a broker would.
fn check_record(record: &UserRecord) -> Result<(), String> {
    if !record.credentials.has_default_parameters() {
        return Err("its salt length or iteration count is not one that brokers accept".to_owned());
    }
    let patterns =
        record.permissions.values().flat_map(|one| [&one.configure, &one.write, &one.read]);
    patterns
        .map(|pattern| Pattern::new(pattern))
        .try_for_each(|parsed| parsed.map(drop))
        .map_err(|error| error.to_string())
}

/// Sorts `actions` so that an administrator loses its tag only after others have gained theirs. The
/// current user `me` comes last, because a new password closes its connection.
///
/// # Errors
/// A broker would refuse an action in any order.
pub fn order(
    actions: &mut [UserAction],
    found: &BTreeMap<UserName, UserRecord>,
    me: Option<&UserName>,
) -> Result<(), String> {
    actions.sort_by_key(|action| (Some(action.user()) == me, action.demotes()));
    let mut administrators: BTreeSet<&UserName> =
        found.iter().filter(|(_, user)| is_administrator(user)).map(|(name, _)| name).collect();
    for action in &*actions {
        let (UserAction::Create(name, wanted)
        | UserAction::GrantPermissions(name, wanted)
        | UserAction::Replace(name, _, wanted)) = action;
        if is_administrator(wanted) {
            administrators.insert(name);
        } else if administrators.remove(name) && administrators.is_empty() {
            return Err(format!(
                "user {name} is the last administrator, but is none in the backup"
            ));
        }
        let resets_password =
            found.get(name).is_some_and(|there| there.credentials != wanted.credentials);
        if Some(name) == me && action.demotes() && resets_password {
            return Err(format!(
                "user {name} cannot replace both its own password and its administrator tag; \
                 restore as another administrator"
            ));
        }
    }
    Ok(())
}

fn is_administrator(user: &UserRecord) -> bool {
    user.tags.contains(&UserTag::Administrator)
}

fn is_same(one: &UserRecord, other: &UserRecord) -> bool {
    let parts =
        |user: &UserRecord| (user.credentials.clone(), user.tags.clone(), user.permissions.clone());
    parts(one) == parts(other)
}

/// Whether `there` equals `wanted` except for permissions that it lacks.
fn only_lacks_permissions(there: &UserRecord, wanted: &UserRecord) -> bool {
    let mut permissions = there.permissions.iter();
    there.credentials == wanted.credentials
        && there.tags == wanted.tags
        && permissions.all(|(host, permissions)| wanted.permissions.get(host) == Some(permissions))
}

impl UserAction {
    /// Describes the conflict, for the error shown without `--replace`.
    pub fn difference(&self) -> Option<String> {
        let UserAction::Replace(name, there, wanted) = self else { return None };
        let mut what = Vec::new();
        if there.credentials != wanted.credentials {
            what.push("a different password");
        }
        if there.tags != wanted.tags {
            what.push("different tags");
        }
        if there.permissions != wanted.permissions {
            what.push("different permissions");
        }
        Some(format!("user {name} has {} here than in the backup", what.join(", ")))
    }

    /// Applies the action. Every step is idempotent, so an interrupted restore can be rerun.
    pub async fn apply(&self, client: &Client) -> Result<(), Failure> {
        let (name, wanted) = match self {
            UserAction::Create(name, wanted) => {
                let (credentials, tags) = (wanted.credentials.clone(), tags(wanted));
                client.restore_user(name, credentials, tags).await?;
                (name, wanted)
            }
            UserAction::GrantPermissions(name, wanted) => (name, wanted),
            UserAction::Replace(name, there, wanted) => {
                let kept: BTreeSet<_> = wanted.permissions.keys().collect();
                for host in there.permissions.keys().filter(|host| !kept.contains(host)) {
                    client.set_permissions(name, host, None).await?;
                }
                (name, wanted)
            }
        };
        for (host, permissions) in &wanted.permissions {
            client.set_permissions(name, host, Some(permissions.clone())).await?;
        }
        // The tags and the password come last: for the current user, they may end its right to
        // change users and close this connection.
        if let UserAction::Replace(name, there, wanted) = self {
            if there.tags != wanted.tags {
                client.set_tags(name, tags(wanted), false).await?;
            }
            if there.credentials != wanted.credentials {
                client.restore_password(name, wanted.credentials.clone()).await?;
            }
        }
        Ok(())
    }

    /// Whether the action takes the administrator tag away.
    fn demotes(&self) -> bool {
        matches!(self, UserAction::Replace(_, there, wanted) if is_administrator(there) && !is_administrator(wanted))
    }

    /// The user that the action applies to.
    fn user(&self) -> &UserName {
        match self {
            UserAction::Create(name, _)
            | UserAction::GrantPermissions(name, _)
            | UserAction::Replace(name, ..) => name,
        }
    }
}

fn tags(record: &UserRecord) -> Vec<UserTag> {
    record.tags.iter().copied().collect()
}

#[cfg(test)]
mod tests {
    use bellwether_client::{Credentials, Password, Permissions, VirtualHost};
    use bellwether_protocol::scram::{ITERATIONS, RANDOM_BYTES};

    use super::*;

    fn record(password: &str, write: &str) -> UserRecord {
        let salt = [7; RANDOM_BYTES];
        let salted = Password::new(password).unwrap().salted(&salt, 4096).unwrap();
        let permissions =
            Permissions { configure: String::new(), write: write.into(), read: String::new() };
        UserRecord {
            entry_fields: Default::default(),
            credentials: Credentials::of(&salted, salt.to_vec(), ITERATIONS),
            tags: [UserTag::Monitoring].into(),
            permissions: [(VirtualHost::default(), permissions)].into(),
            unknown: UnknownFields::new(),
        }
    }

    fn users(records: &[(&str, UserRecord)]) -> BTreeMap<UserName, UserRecord> {
        records
            .iter()
            .map(|(name, record)| (UserName::new(name).unwrap(), record.clone()))
            .collect()
    }

    #[test]
    fn what_is_there_is_left_alone_what_is_missing_is_made_and_what_differs_is_named() {
        let ours = users(&[("a", record("one", "x")), ("b", record("one", "x"))]);
        let wanted = to_json(&ours).unwrap();
        assert!(!serde_json::to_string(&wanted).unwrap().contains("\"one\""));
        assert_eq!(plan(&wanted, &ours), Ok(Vec::new()));
        let missing = plan(&wanted, &users(&[("a", record("one", "x"))])).unwrap();
        assert!(matches!(&missing[..], [UserAction::Create(name, _)] if name.as_str() == "b"));
        let there = users(&[("a", record("two", "y")), ("b", record("one", "x"))]);
        let different = plan(&wanted, &there).unwrap();
        let text = different[0].difference().unwrap();
        for part in ["user a", "a different password", "different permissions"] {
            assert!(text.contains(part), "{text}");
        }
        assert!(!text.contains("tags"), "{text}");
    }

    /// It was "different" at the second run of a restore that was interrupted between the two steps, and everything was refused.
    #[test]
    fn a_user_that_was_made_and_not_yet_permitted_is_no_other_user() {
        let ours = users(&[("a", record("one", "x"))]);
        let wanted = to_json(&ours).unwrap();
        let mut half = ours.clone();
        for record in half.values_mut() {
            record.permissions.clear();
        }
        let plan_of = |there| plan(&wanted, there).unwrap();
        let again = plan_of(&half);
        assert!(
            matches!(&again[..], [UserAction::GrantPermissions(name, _)] if name.as_str() == "a")
        );
        assert_eq!(again[0].difference(), None);
        // With a permission that the backup does not know it is another one.
        let more = users(&[("a", record("one", "y"))]);
        assert!(plan_of(&more)[0].difference().is_some());
    }

    #[test]
    fn an_administrator_is_demoted_after_its_successor_is_created_and_never_as_the_last() {
        let plain = record("one", "x");
        let administrator = UserRecord { tags: [UserTag::Administrator].into(), ..plain.clone() };
        let found = users(&[("a", administrator.clone())]);
        let ordered = |wanted: &[(&str, UserRecord)]| {
            let mut actions = plan(&to_json(&users(wanted)).unwrap(), &found)?;
            order(&mut actions, &found, None)?;
            Ok::<_, String>(
                actions.iter().map(|action| action.user().to_string()).collect::<Vec<_>>(),
            )
        };
        assert_eq!(ordered(&[("a", plain.clone()), ("b", administrator)]).unwrap(), ["b", "a"]);
        assert!(ordered(&[("a", plain)]).unwrap_err().contains("last administrator"));
        assert!(
            ordered(&[("b", record("one", "("))]).unwrap_err().contains("cannot restore user b")
        );
    }

    #[test]
    fn half_a_user_is_none() {
        let mut wanted = to_json(&users(&[("a", record("one", "x"))])).unwrap();
        wanted.get_mut("a").unwrap()["tags"] = serde_json::json!(["root"]);
        let error = plan(&wanted, &BTreeMap::new()).unwrap_err();
        assert!(error.contains("user a") && error.contains("root"), "{error}");
    }
}
