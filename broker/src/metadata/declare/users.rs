//! User metadata: caches the user documents, publishes them as a snapshot, and applies
//! administrators' changes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_coordinator::coordinator::{Coordinator, Path, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::RecordError;
use bellwether_coordinator::users::{LoginRecord, UserChange, UserError, UserRecord};
use bellwether_protocol::client::PutOutcome;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_protocol::scram::{ITERATIONS, RANDOM_BYTES};
use rand::Rng;
use tokio::time::Instant;

use super::queues::raced;
use super::writes::{Decision, REQUEST_TIMEOUT};
use crate::auth::{Deletions, User, Users, being_deleted, log_user_changes};
use crate::metadata::{Catalog, Shared};

/// The cached contents of `/users`, `/login` and `/vhost-deletions`: all that decides who may stay
/// connected.
#[derive(Debug)]
pub(crate) struct UserEntries {
    /// Incremented on every change.
    version: u64,
    by_name: HashMap<UserName, Arc<User>>,
    /// Users whose documents cannot be parsed. They cannot log in.
    unreadable: BTreeSet<UserName>,
    /// Random for this process until the cluster's value has been read.
    decoys: [u8; 32],
    pub deletions: Deletions,
}

impl Default for UserEntries {
    fn default() -> UserEntries {
        let (by_name, unreadable) = (HashMap::new(), BTreeSet::new());
        UserEntries {
            version: 0,
            by_name,
            unreadable,
            decoys: rand::rng().random(),
            deletions: Deletions::default(),
        }
    }
}

impl UserEntries {
    /// Applies a user's document, or its absence.
    ///
    /// # Errors
    /// The document cannot be parsed. The user is removed, because the old entry might keep
    /// permissions that were just revoked.
    pub fn apply_user(&mut self, name: UserName, bytes: Option<&[u8]>) -> Result<(), RecordError> {
        let record = bytes.map(UserRecord::parse).transpose();
        self.unreadable.remove(&name);
        match record {
            Ok(Some(record)) => {
                let same = self.by_name.get(&name).is_some_and(|before| before.record == record);
                if !same {
                    self.by_name.insert(name.clone(), Arc::new(User::new(name, record)));
                    self.version += 1;
                }
                Ok(())
            }
            Ok(None) => {
                self.version += u64::from(self.by_name.remove(&name).is_some());
                Ok(())
            }
            Err(error) => {
                self.version += u64::from(self.by_name.remove(&name).is_some());
                self.unreadable.insert(name);
                Err(error)
            }
        }
    }

    /// Applies the login parameters that all brokers share.
    ///
    /// # Errors
    /// The document cannot be parsed. The previous parameters stay in effect.
    pub fn apply_login(&mut self, bytes: Option<&[u8]>) -> Result<(), RecordError> {
        if let Some(record) = bytes.map(LoginRecord::parse).transpose()?
            && record.decoys != self.decoys
        {
            self.decoys = record.decoys;
            self.version += 1;
        }
        Ok(())
    }

    /// Applies the marker of a virtual host's deletion, or its absence.
    pub fn apply_deletion(&mut self, host: VirtualHost, running: bool) {
        self.version += u64::from(self.deletions.set_running(host, running, self.version + 1));
    }

    /// The users that have permissions in the virtual host.
    pub fn with_permissions(&self, host: &VirtualHost) -> impl Iterator<Item = &UserName> {
        let users = self.by_name.values().filter(|user| user.record.grants.contains_key(host));
        users.map(|user| &user.name)
    }

    /// The virtual hosts that permissions name or that are being deleted, with repetitions.
    pub fn hosts(&self) -> impl Iterator<Item = &VirtualHost> {
        let named = self.by_name.values().flat_map(|user| user.record.grants.keys());
        named.chain(self.deletions.running())
    }

    /// The paths of all cached documents.
    pub fn paths(&self) -> impl Iterator<Item = Path> {
        let users = self.by_name.keys().chain(&self.unreadable).map(paths::user);
        users.chain(self.deletions.running().map(paths::virtual_host_deletion))
    }
}

/// The snapshot used before the first read.
pub(crate) fn empty_users() -> Users {
    Users::new(0, HashMap::new(), rand::rng().random())
}

/// Publishes a new snapshot if the users changed, and notifies the connections.
pub(crate) fn publish_users(shared: &Shared) {
    let entered = {
        let tree = shared.tree();
        let UserEntries { version, by_name, decoys, deletions, .. } = &tree.users;
        if *version == shared.users.load().version {
            return;
        }
        Users::new(*version, by_name.clone(), *decoys)
            .with(deletions.clone(), shared.verified_passwords.clone())
    };
    // The initial load is not logged as a change.
    if shared.complete.load(Ordering::Acquire) {
        log_user_changes(&shared.users.load(), &entered);
    }
    shared.users.store(Arc::new(entered));
    shared.notify_changed();
}

impl Catalog {
    /// The cluster's users, according to this broker's cache.
    ///
    /// # Errors
    /// The cache is not fully loaded, so a login can be neither accepted nor definitely refused.
    // Returning an empty list before the first read would refuse everyone with a final error, and
    // admitting everyone instead would leave the broker open at every start.
    pub fn users(&self) -> Result<Arc<Users>, ErrorBody> {
        if self.is_complete() {
            return Ok(self.shared.users.load_full());
        }
        let text = "this broker has just started and has not loaded the users yet; try again, or use another broker";
        Err(ErrorBody::not_done(ErrorCode::LoginUnavailable, text))
    }

    /// A counter that changes whenever the users change.
    #[must_use]
    pub fn users_version(&self) -> u64 {
        self.shared.users.load().version
    }

    /// Whether the deletion of a virtual host has begun and not finished.
    #[must_use]
    pub fn is_being_deleted(&self, host: &VirtualHost) -> bool {
        self.shared.users.load().deletions.is_running(host)
    }

    /// Whether a virtual host is being deleted, or was after [`Catalog::users_version`] was `since`.
    #[must_use]
    pub fn was_deleted_since(&self, host: &VirtualHost, since: u64) -> bool {
        self.shared.users.load().deletions.affects(host, since)
    }

    /// Applies a change to a user. With `keep_administrator`, refuses a change that would leave no
    /// administrator.
    ///
    /// # Errors
    /// The change is invalid, or the coordinator is unreachable.
    pub async fn change_user(
        &self,
        user: &UserName,
        change: &UserChange,
        keep_administrator: bool,
    ) -> Result<(), ErrorBody> {
        self.put_user(user, change, keep_administrator, false).await.map(drop)
    }

    /// Like [`Catalog::change_user`], and reports what changed, or in a dry run what would.
    ///
    /// # Errors
    /// The change is invalid, a live broker is too old for it, or the coordinator is unreachable.
    pub async fn put_user(
        &self,
        user: &UserName,
        change: &UserChange,
        keep_administrator: bool,
        dry_run: bool,
    ) -> Result<PutOutcome, ErrorBody> {
        self.check_user_change(change)?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let path = &paths::user(user);
        let read = |session: Arc<dyn Coordinator>| async move {
            session.sync().await?;
            session.read(path).await
        };
        let is_gone = |error: &UserError| {
            *change == UserChange::Delete && matches!(error, UserError::NoSuchUser(_))
        };
        let mut sent = false;
        let outcome = loop {
            let present = self.read_with_retry(deadline, read).await?;
            let write = match change.step(user, present.as_ref()) {
                Ok(Some(write)) => write,
                Ok(None) => break PutOutcome::Unchanged,
                // An earlier attempt at this delete was applied.
                Err(error) if sent && is_gone(&error) => break PutOutcome::Updated,
                // An import checks a grant before it has created the user.
                Err(UserError::NoSuchUser(_))
                    if dry_run && matches!(change, UserChange::Grant(_)) =>
                {
                    break PutOutcome::Created;
                }
                Err(error) => return Err(refused(error)),
            };
            if is_extended(&write) || change.has_extended_pattern() {
                let what = "users with RabbitMQ's password hashes, tags or patterns";
                self.allow_rabbitmq_metadata(what, dry_run, deadline).await?;
            }
            let mut writes = vec![write];
            if keep_administrator && change.removes_administrator(present.as_ref()) {
                // Check in the same write, so that two administrators cannot remove each other
                // concurrently.
                writes.push(self.another_administrator(user, deadline).await?);
            }
            let done = |session: Arc<dyn Coordinator>| async move {
                let step = change.step(user, session.read(path).await?.as_ref());
                Ok(step.map_or_else(|error| is_gone(&error), |write| write.is_none()))
            };
            if dry_run || self.decide(writes, deadline, done).await? == Decision::Done {
                break change.outcome(present.as_ref());
            }
            self.create_parents(std::slice::from_ref(path)).await?;
            sent = true;
            if Instant::now() >= deadline {
                return Err(raced());
            }
        };
        self.refresh_paths(vec![path.clone()], deadline).await;
        Ok(outcome)
    }

    fn check_user_change(&self, change: &UserChange) -> Result<(), ErrorBody> {
        change.check().map_err(refused)?;
        if change.scram_keys().is_some_and(|keys| !keys.has_default_parameters()) {
            let text = format!(
                "a user's key must be derived with {ITERATIONS} iterations and a salt of \
                 {RANDOM_BYTES} bytes: other parameters would reveal that the user exists"
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        let granted = match change {
            UserChange::SetPermissions(host, Some(_)) => Some(host),
            UserChange::Grant(grant) => Some(&grant.virtual_host),
            _ => None,
        };
        match granted.filter(|host| self.is_being_deleted(host)) {
            Some(host) => Err(being_deleted(host, ErrorCode::NotAllowed)),
            None => Ok(()),
        }
    }

    /// A version check on an administrator other than `user`: the first cached one that is still an
    /// administrator in the coordinator.
    async fn another_administrator(
        &self,
        user: &UserName,
        deadline: Instant,
    ) -> Result<Write, ErrorBody> {
        let mut known: Vec<UserName> = self.users()?.administrators().cloned().collect();
        known.sort_unstable();
        for other in known.iter().filter(|other| *other != user) {
            let path = paths::user(other);
            let read = |session: Arc<dyn Coordinator>| {
                let path = path.clone();
                async move { session.read(&path).await }
            };
            let Some(document) = self.read_with_retry(deadline, read).await? else { continue };
            let record = UserRecord::parse(&document.bytes).ok();
            if record.is_some_and(|record| record.is_administrator()) {
                return Ok(Write::Check { path, version: document.version });
            }
        }
        Err(refused(UserError::LastAdministrator(user.clone())))
    }
}

/// Whether the write stores a user whom a broker of release 0.1.0 would deny all access.
fn is_extended(write: &Write) -> bool {
    match write {
        Write::Create { bytes, .. } | Write::Set { bytes, .. } => {
            UserRecord::parse(bytes).is_ok_and(|record| record.is_extended())
        }
        Write::Delete { .. } | Write::Check { .. } => false,
    }
}

pub(super) fn refused(error: UserError) -> ErrorBody {
    let code = match error {
        UserError::NoSuchUser(_) => ErrorCode::NoSuchUser,
        UserError::Exists(_) => ErrorCode::UserExists,
        UserError::Pattern(_) | UserError::Invalid(_) => ErrorCode::InvalidOption,
        UserError::LastAdministrator(_) => ErrorCode::NotAllowed,
        UserError::Unreadable(_) => ErrorCode::Internal,
    };
    ErrorBody::not_done(code, error.to_string())
}
