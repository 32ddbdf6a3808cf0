//! Backup and restore of users: their tags, their permissions in every virtual host, and their
//! password hashes as the coordinator stores them. Plaintext passwords are never stored.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::Client;
use bellwether_client::admin::{AccountUpdate, Put, UserName, limit};
use bellwether_coordinator::users::{UserChange, UserRecord};
use bellwether_definitions::steps::Step;
use bellwether_definitions::{Kind, Object};

use serde_json::Value;

use crate::Failure;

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
    let accounts = client.accounts(true).await?.into_iter();
    Ok(accounts.map(|account| (account.user.clone(), account.into())).collect())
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
        let refusal = check_record(&user, &record);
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
fn check_record(name: &UserName, record: &UserRecord) -> Result<(), String> {
    if record.secret.scram.as_ref().is_some_and(|keys| !keys.has_default_parameters()) {
        return Err("its salt length or iteration count is not one that brokers accept".to_owned());
    }
    let grants = record.grants.values().cloned().map(UserChange::Grant);
    let puts = [update(name, record), restrictions_update(name, record, record)];
    let mut changes = grants.chain(puts.map(UserChange::Put));
    changes.try_for_each(|change| change.check()).map_err(|error| error.to_string())
}

fn update(name: &UserName, record: &UserRecord) -> AccountUpdate {
    let mut update = AccountUpdate::new(name.clone());
    update.secret = Some(record.secret.clone());
    update.old_password.clone_from(&record.old_password);
    update.tags = Some(record.tags.clone());
    update.loopback_only = Some(record.loopback_only);
    update
}

/// The update that replaces the topic permissions and limits of `there` with those of `wanted`.
fn restrictions_update(name: &UserName, there: &UserRecord, wanted: &UserRecord) -> AccountUpdate {
    let mut update = AccountUpdate::new(name.clone());
    update.clear_topics = there.topics.keys().cloned().collect();
    update.set_topics = wanted.topics.values().cloned().collect();
    update.limits = limit_changes(there, wanted);
    update
}

fn limit_changes(there: &UserRecord, wanted: &UserRecord) -> Vec<limit::Change> {
    let names = BTreeSet::from_iter(there.limits.keys().chain(wanted.limits.keys()));
    names.into_iter().map(|name| (name.clone(), wanted.limits.get(name).copied())).collect()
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
        found.iter().filter(|(_, user)| user.is_administrator()).map(|(name, _)| name).collect();
    for action in &*actions {
        let (UserAction::Create(name, wanted)
        | UserAction::GrantPermissions(name, wanted)
        | UserAction::Replace(name, _, wanted)) = action;
        if wanted.is_administrator() {
            administrators.insert(name);
        } else if administrators.remove(name) && administrators.is_empty() {
            return Err(format!(
                "user {name} is the last administrator, but is none in the backup"
            ));
        }
        let resets_password =
            found.get(name).is_some_and(|there| !there.secret.is_same_password(&wanted.secret));
        if Some(name) == me && action.demotes() && resets_password {
            return Err(format!(
                "user {name} cannot replace both its own password and its administrator tag; \
                 restore as another administrator"
            ));
        }
    }
    Ok(())
}

fn is_same(one: &UserRecord, other: &UserRecord) -> bool {
    only_lacks_permissions(one, other)
        && one.grants == other.grants
        && one.topics == other.topics
        && one.limits == other.limits
}

/// Whether `there` equals `wanted` except for permissions that it lacks.
fn only_lacks_permissions(there: &UserRecord, wanted: &UserRecord) -> bool {
    there.secret.is_same_password(&wanted.secret)
        && has_same_tags(there, wanted)
        && there.loopback_only == wanted.loopback_only
        && there.grants.iter().all(|(host, grant)| wanted.grants.get(host) == Some(grant))
        && (there.topics == wanted.topics || there.topics.is_empty() && there.grants.is_empty())
        && (there.limits == wanted.limits || there.limits.is_empty() && there.grants.is_empty())
}

fn has_same_tags(one: &UserRecord, other: &UserRecord) -> bool {
    one.tags.iter().collect::<BTreeSet<_>>() == other.tags.iter().collect()
}

impl UserAction {
    /// Describes the conflict, for the error shown without `--replace`.
    pub fn difference(&self) -> Option<String> {
        let UserAction::Replace(name, there, wanted) = self else { return None };
        let parts = [
            (!there.secret.is_same_password(&wanted.secret), "a different password"),
            (!has_same_tags(there, wanted), "different tags"),
            (there.loopback_only != wanted.loopback_only, "a different loopback restriction"),
            (there.grants != wanted.grants, "different permissions"),
            (there.topics != wanted.topics, "different topic permissions"),
            (there.limits != wanted.limits, "different limits"),
        ];
        let what: Vec<&str> = parts.iter().filter(|part| part.0).map(|part| part.1).collect();
        Some(format!("user {name} has {} here than in the backup", what.join(", ")))
    }

    /// A step with which a broker can check the action.
    /// [`order`] has checked that an administrator remains.
    pub fn step_to_check(&self) -> Step {
        let (UserAction::Create(name, wanted)
        | UserAction::GrantPermissions(name, wanted)
        | UserAction::Replace(name, _, wanted)) = self;
        let mut update = update(name, wanted);
        update.force = true;
        update.limits = limit_changes(wanted, wanted);
        let object = Object::new(Kind::User, None, name);
        Step { object, operation: Put::Account(update).into() }
    }

    /// Applies the action. Every step is idempotent, so an interrupted restore can be rerun.
    pub async fn apply(&self, client: &Client) -> Result<(), Failure> {
        let (name, wanted) = match self {
            UserAction::Create(name, wanted) => {
                put_account(client, name, wanted).await?;
                (name, wanted)
            }
            UserAction::GrantPermissions(name, wanted) => (name, wanted),
            UserAction::Replace(name, there, wanted) => {
                for host in there.grants.keys().filter(|host| !wanted.grants.contains_key(host)) {
                    client.set_permissions(name, host, None).await?;
                }
                (name, wanted)
            }
        };
        // Restrictions come before the permissions that they restrict.
        let there = if let UserAction::Replace(_, there, _) = self { there } else { wanted };
        let restrictions = restrictions_update(name, there, wanted);
        if restrictions != AccountUpdate::new(name.clone()) {
            client.put(Put::Account(restrictions)).await?;
        }
        for (host, grant) in &wanted.grants {
            if grant.rabbitmq.is_some() {
                client.put(Put::Grant(name.clone(), grant.clone())).await?;
            } else {
                client.set_permissions(name, host, Some(grant.permissions.clone())).await?;
            }
        }
        // The tags and the password come last: for the current user, they may end its right to
        // change users and close this connection.
        if matches!(self, UserAction::Replace(..)) {
            put_account(client, name, wanted).await?;
        }
        Ok(())
    }

    /// Whether the action takes the administrator tag away.
    fn demotes(&self) -> bool {
        matches!(self, UserAction::Replace(_, there, wanted) if there.is_administrator() && !wanted.is_administrator())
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

async fn put_account(client: &Client, name: &UserName, record: &UserRecord) -> Result<(), Failure> {
    client.put(Put::Account(update(name, record))).await?;
    Ok(())
}

#[cfg(test)]
mod tests;
