//! User administration: turns a requested change and the user's current document into a versioned
//! write.

use std::collections::BTreeSet;

use bellwether_protocol::client::{
    AccountUpdate, Grant, Permissions, PutOutcome, TopicPermission, UserTag, limit,
};
use bellwether_protocol::names::{NAME_BYTES_MAX, UserName, VirtualHost};
use bellwether_protocol::scram::Credentials;
use bellwether_protocol::secret::PasswordHash;

use super::old_password;
use super::{InvalidPattern, PATTERN_BYTES_MAX, Pattern, UserRecord};
use crate::coordinator::{Conflict, Coordinator, Document, ReadError, Write, WriteError};
use crate::paths;
use crate::records::RecordError;

/// Maximum virtual hosts in one user's permissions.
const HOSTS_MAX: usize = 1_000;

/// Maximum topic permissions of one user.
const TOPICS_MAX: usize = 1_000;

/// Maximum size of a user's document, well below the coordinator's limit.
const RECORD_BYTES_MAX: usize = 700_000;

/// Maximum tags of a user or a virtual host.
const TAGS_MAX: usize = 32;

/// Maximum attempts of [`apply`] when the same user is changed concurrently.
const CAS_ATTEMPTS_MAX: usize = 20;

/// A change to one user.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a request holds only a few changes")]
pub enum UserChange {
    Add {
        credentials: Credentials,
        tags: BTreeSet<UserTag>,
    },
    SetPassword(Credentials),
    /// Sets a password, and keeps the current one valid before `until_ms`. The current password
    /// itself only moves the end of the one that is already kept.
    RotatePassword {
        keys: Credentials,
        until_ms: u64,
    },
    /// Removes the old password if it has expired at `now_ms`.
    ExpireOldPassword {
        now_ms: u64,
    },
    /// Replaces all tags.
    SetTags(BTreeSet<UserTag>),
    Delete,
    /// `None` revokes all permissions in the virtual host.
    SetPermissions(VirtualHost, Option<Permissions>),
    /// Removes the permissions and topic permissions in a virtual host that is being deleted.
    ForgetHost(VirtualHost),
    /// Creates or updates the user.
    Put(AccountUpdate),
    /// Replaces the permissions in one virtual host.
    Grant(Grant),
    /// Adds SCRAM keys for the password behind `hash`. Changes nothing if the user has keys or
    /// another password by now.
    AddScramKeys {
        hash: PasswordHash,
        keys: Credentials,
    },
}

/// Why a user was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserError {
    #[error("there is no user {0}; `bellwether user list` shows the existing users")]
    NoSuchUser(UserName),
    /// No administrator would be left to create another.
    #[error(
        "user {0} is the last administrator: without it, users, settings and brokers cannot be \
         managed through a broker. Tag another user first (`bellwether user tags NAME \
         administrator`), or pass --force and create the next one with `bellwether user add \
         --zookeeper ENSEMBLE NAME --tag administrator`"
    )]
    LastAdministrator(UserName),
    #[error("user {0} already exists; change its password, or delete it first")]
    Exists(UserName),
    #[error(transparent)]
    Pattern(#[from] InvalidPattern),
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Unreadable(#[from] RecordError),
}

impl UserChange {
    /// Validates the change on its own.
    ///
    /// # Errors
    /// If a pattern is invalid or the credentials are out of bounds.
    pub fn check(&self) -> Result<(), UserError> {
        if let Some(keys) = self.scram_keys() {
            keys.check().map_err(|error| UserError::Invalid(error.to_string()))?;
        }
        match self {
            UserChange::SetPermissions(_, Some(permissions)) => check_patterns(permissions),
            UserChange::Grant(grant) => {
                let mut originals = grant.rabbitmq.iter().flat_map(patterns);
                if originals.any(|pattern| pattern.len() > PATTERN_BYTES_MAX) {
                    let text = format!("a pattern is longer than {PATTERN_BYTES_MAX} bytes");
                    return Err(UserError::Invalid(text));
                }
                check_patterns(&grant.permissions)
            }
            UserChange::Put(update) => {
                if update.set_topics.len().max(update.clear_topics.len()) > TOPICS_MAX {
                    return Err(too_many_topics());
                }
                old_password::check_restored(update)?;
                update.set_topics.iter().try_for_each(check_topic)?;
                update.limits.iter().try_for_each(check_limit)?;
                check_tags(update.tags.as_deref().unwrap_or_default()).map_err(UserError::Invalid)
            }
            UserChange::Add { .. }
            | UserChange::SetPassword(_)
            | UserChange::RotatePassword { .. }
            | UserChange::ExpireOldPassword { .. }
            | UserChange::AddScramKeys { .. }
            | UserChange::SetPermissions(_, None)
            | UserChange::ForgetHost(_)
            | UserChange::SetTags(_)
            | UserChange::Delete => Ok(()),
        }
    }

    /// The SCRAM keys that the change stores.
    #[must_use]
    pub fn scram_keys(&self) -> Option<&Credentials> {
        match self {
            UserChange::Add { credentials: keys, .. }
            | UserChange::SetPassword(keys)
            | UserChange::RotatePassword { keys, .. }
            | UserChange::AddScramKeys { keys, .. } => Some(keys),
            UserChange::Put(update) => update.secret.as_ref()?.scram.as_ref(),
            UserChange::SetPermissions(..)
            | UserChange::Grant(_)
            | UserChange::ExpireOldPassword { .. }
            | UserChange::ForgetHost(_)
            | UserChange::SetTags(_)
            | UserChange::Delete => None,
        }
    }

    /// Whether the change deletes an administrator or removes its tag.
    #[must_use]
    pub fn removes_administrator(&self, present: Option<&Document>) -> bool {
        // These leave the tags alone, and the record may have a thousand grants to parse.
        if matches!(self, UserChange::Grant(_) | UserChange::SetPermissions(..)) {
            return false;
        }
        let record = present.and_then(|document| UserRecord::parse(&document.bytes).ok());
        record.is_some_and(|record| self.demotes(&record))
    }

    /// Whether the change deletes this administrator or removes its tag.
    #[must_use]
    pub fn demotes(&self, record: &UserRecord) -> bool {
        record.is_administrator()
            && (*self == UserChange::Delete || !self.applied_to(record.clone()).is_administrator())
    }

    /// The write that applies this change to `present`, or `None` if it is already applied.
    ///
    /// # Errors
    /// [`UserError`] if the change cannot be applied.
    pub fn step(
        &self,
        user: &UserName,
        present: Option<&Document>,
    ) -> Result<Option<Write>, UserError> {
        Ok(self.step_with_outcome(user, present)?.map(|(write, _)| write))
    }

    /// Like [`UserChange::step`], with what the write does to the user, or to its grant.
    ///
    /// # Errors
    /// [`UserError`] if the change cannot be applied.
    pub fn step_with_outcome(
        &self,
        user: &UserName,
        present: Option<&Document>,
    ) -> Result<Option<(Write, PutOutcome)>, UserError> {
        let path = paths::user(user);
        let Some(document) = present else {
            let creates = matches!(
                self,
                UserChange::Add { .. } | UserChange::Put(AccountUpdate { must_exist: false, .. })
            );
            if !creates {
                return Err(UserError::NoSuchUser(user.clone()));
            }
            let bytes = self.applied_to(UserRecord::default()).to_bytes();
            return Ok(Some((
                Write::Create { path, bytes, ephemeral: false },
                PutOutcome::Created,
            )));
        };
        if *self == UserChange::Delete {
            // Delete before parsing, so that an unreadable user can be deleted.
            let write = Write::Delete { path, version: Some(document.version) };
            return Ok(Some((write, PutOutcome::Updated)));
        }
        let before = UserRecord::parse(&document.bytes)?;
        if let UserChange::Add { credentials, .. } = self {
            // Salts are random, so equal credentials mean that this is a retry of the same change.
            let is_retry = before.secret.scram.as_ref() == Some(credentials);
            return if is_retry { Ok(None) } else { Err(UserError::Exists(user.clone())) };
        }
        if let UserChange::RotatePassword { keys, .. } = self {
            old_password::check_salt(&before, keys)?;
        }
        let record = self.applied_to(before.clone());
        let bytes = record.to_bytes();
        let grows = bytes.len() > document.bytes.len();
        if grows && record.topics.len() > TOPICS_MAX {
            return Err(too_many_topics());
        }
        if record.grants.len() > HOSTS_MAX || (grows && bytes.len() > RECORD_BYTES_MAX) {
            return Err(UserError::Invalid(format!(
                "a user may have permissions in at most {HOSTS_MAX} virtual hosts, with at most \
                 {RECORD_BYTES_MAX} bytes in all"
            )));
        }
        let adds_grant =
            matches!(self, UserChange::Grant(_)) && record.grants.len() > before.grants.len();
        let outcome = if adds_grant { PutOutcome::Created } else { PutOutcome::Updated };
        let write = Write::Set { path, bytes, version: document.version };
        Ok((record != before).then_some((write, outcome)))
    }

    pub(super) fn applied_to(&self, mut record: UserRecord) -> UserRecord {
        let names = |tags: &BTreeSet<UserTag>| tags.iter().map(|tag| tag.name().into()).collect();
        match self {
            UserChange::Add { credentials, tags } => {
                (record.secret, record.tags) = (credentials.clone().into(), names(tags));
            }
            UserChange::SetPassword(credentials) => {
                record.secret = credentials.clone().into();
                record.old_password = None;
            }
            UserChange::RotatePassword { keys, until_ms } => {
                old_password::rotate(&mut record, keys, *until_ms);
            }
            UserChange::ExpireOldPassword { now_ms } => {
                record.old_password.take_if(|old| !old.is_valid_at(*now_ms));
            }
            UserChange::SetTags(tags) => record.tags = names(tags),
            UserChange::SetPermissions(host, Some(permissions)) => {
                record.grants.insert(host.clone(), Grant::new(host.clone(), permissions.clone()));
            }
            UserChange::SetPermissions(host, None) => drop(record.grants.remove(host)),
            UserChange::ForgetHost(host) => {
                record.grants.remove(host);
                record.topics.retain(|(of, _), _| of != host);
            }
            UserChange::Grant(grant) => {
                record.grants.insert(grant.virtual_host.clone(), grant.clone());
            }
            UserChange::Put(update) => update_account(&mut record, update),
            UserChange::AddScramKeys { hash, keys } => {
                if record.secret.hash.as_ref() == Some(hash) {
                    record.secret.scram.get_or_insert_with(|| keys.clone());
                }
            }
            UserChange::Delete => {}
        }
        record
    }
}

fn update_account(record: &mut UserRecord, update: &AccountUpdate) {
    // A second import of the same hash keeps the SCRAM keys that were derived since the first.
    if let Some(secret) = update.secret.as_ref().filter(|new| !new.is_same_password(&record.secret))
    {
        record.secret = secret.clone();
        record.old_password.clone_from(&update.old_password);
    }
    if let Some(tags) = &update.tags {
        let mut seen = BTreeSet::new();
        record.tags = tags.iter().filter(|tag| seen.insert(*tag)).cloned().collect();
    }
    record.loopback_only = update.loopback_only.unwrap_or(record.loopback_only);
    record.topics.retain(|key, _| !update.clear_topics.contains(key));
    record.topics.extend(update.set_topics.iter().map(|topic| (topic.key(), topic.clone())));
    for (name, max) in &update.limits {
        match max {
            Some(max) => record.limits.insert(name.clone(), *max),
            None => record.limits.remove(name),
        };
    }
}

fn check_limit((name, _): &limit::Change) -> Result<(), UserError> {
    if limit::OF_USER.contains(&name.as_str()) {
        return Ok(());
    }
    let known = limit::OF_USER.join(" or ");
    Err(UserError::Invalid(format!("a user has no limit '{name:.80}'; use {known}")))
}

fn too_many_topics() -> UserError {
    UserError::Invalid(format!("a user may have at most {TOPICS_MAX} topic permissions"))
}

fn check_topic(topic: &TopicPermission) -> Result<(), UserError> {
    if topic.exchange.is_default() {
        return Err(UserError::Invalid("the default exchange has no topics".to_owned()));
    }
    Ok([&topic.write, &topic.read].into_iter().try_for_each(|text| Pattern::new(text).map(drop))?)
}

/// The distinct patterns. They are usually equal, and compiling one is costly.
fn patterns(permissions: &Permissions) -> BTreeSet<&String> {
    [&permissions.configure, &permissions.write, &permissions.read].into()
}

fn check_patterns(permissions: &Permissions) -> Result<(), UserError> {
    Ok(patterns(permissions).into_iter().try_for_each(|text| Pattern::new(text).map(drop))?)
}

/// Validates the tags of a user or a virtual host.
///
/// # Errors
/// There are too many, or one is empty, too long or has control characters.
pub fn check_tags(tags: &[String]) -> Result<(), String> {
    let is_valid =
        |tag: &String| (1..=NAME_BYTES_MAX).contains(&tag.len()) && !tag.contains(char::is_control);
    if tags.len() <= TAGS_MAX && tags.iter().all(is_valid) {
        return Ok(());
    }
    Err(format!(
        "at most {TAGS_MAX} tags are allowed, each with 1 to {NAME_BYTES_MAX} bytes and no control \
         characters"
    ))
}

/// Why a change made directly on the ensemble failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error(transparent)]
    User(#[from] UserError),
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The change may have been applied.
    #[error("the connection to the ensemble was lost: {0}")]
    Undecided(String),
    #[error("not done: {0}")]
    Refused(String),
}

/// Applies a change directly through `session`.
///
/// # Errors
/// [`ApplyError`] if the change failed or its outcome is unknown.
pub async fn apply(
    session: &dyn Coordinator,
    user: &UserName,
    change: &UserChange,
) -> Result<(), ApplyError> {
    change.check()?;
    for _ in 0..CAS_ATTEMPTS_MAX {
        session.sync().await?;
        let present = session.read(&paths::user(user)).await?;
        let Some(write) = change.step(user, present.as_ref())? else { return Ok(()) };
        match session.write(vec![write]).await {
            Ok(_) => return Ok(()),
            Err(WriteError::Refused { conflict: Conflict::Missing, .. }) => {
                match session.make_parents(&paths::users()).await {
                    Ok(()) | Err(WriteError::Undecided(_)) => {}
                    Err(error) => return Err(ApplyError::Refused(error.to_string())),
                }
            }
            // Lost a race with another writer: retry.
            Err(WriteError::Refused { .. }) => {}
            Err(WriteError::Invalid(why)) => return Err(ApplyError::Refused(why)),
            Err(error) => return Err(ApplyError::Undecided(error.to_string())),
        }
    }
    Err(ApplyError::Refused("the user kept being changed concurrently; try again".to_owned()))
}

#[cfg(test)]
mod tests;
