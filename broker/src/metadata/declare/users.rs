//! User metadata: caches the user documents, publishes them as a snapshot, and applies
//! administrators' changes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_coordinator::coordinator::{Coordinator, Path, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::RecordError;
use bellwether_coordinator::users::{LoginRecord, UserChange, UserError, UserRecord};
use bellwether_protocol::client::UserTag;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_protocol::scram::{ITERATIONS, RANDOM_BYTES};
use rand::Rng;
use tokio::time::Instant;

use super::queues::raced;
use super::writes::{Decision, REQUEST_TIMEOUT};
use crate::auth::{User, Users, log_user_changes};
use crate::metadata::{Catalog, Shared};

/// The cached contents of `/users` and `/login`.
#[derive(Debug)]
pub(crate) struct UserEntries {
    /// Incremented on every change.
    version: u64,
    by_name: HashMap<UserName, Arc<User>>,
    /// Users whose documents cannot be parsed. They cannot log in.
    unreadable: BTreeSet<UserName>,
    /// Random for this process until the cluster's value has been read.
    decoys: [u8; 32],
}

impl Default for UserEntries {
    fn default() -> UserEntries {
        let (by_name, unreadable) = (HashMap::new(), BTreeSet::new());
        UserEntries { version: 0, by_name, unreadable, decoys: rand::rng().random() }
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

    /// Whether any user has permissions in the virtual host.
    pub fn any_has_permissions(&self, host: &VirtualHost) -> bool {
        self.by_name.values().any(|user| user.record.permissions.contains_key(host))
    }

    /// The paths of all cached users.
    pub fn paths(&self) -> impl Iterator<Item = Path> {
        self.by_name.keys().chain(&self.unreadable).map(paths::user)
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
        let UserEntries { version, by_name, decoys, .. } = &tree.users;
        if *version == shared.users.load().version {
            return;
        }
        Users::new(*version, by_name.clone(), *decoys)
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

    /// Applies an administrator's change to a user. With `keep_administrator`, refuses a change
    /// that would leave no administrator.
    ///
    /// # Errors
    /// The change is invalid, or the coordinator is unreachable.
    pub async fn change_user(
        &self,
        user: &UserName,
        change: &UserChange,
        keep_administrator: bool,
    ) -> Result<(), ErrorBody> {
        change.check().map_err(refused)?;
        if let UserChange::Add { credentials, .. } | UserChange::SetPassword(credentials) = change
            && !credentials.has_default_parameters()
        {
            let text = format!(
                "a user's key must be derived with {ITERATIONS} iterations and a salt of \
                 {RANDOM_BYTES} bytes: other parameters would reveal that the user exists"
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let path = paths::user(user);
        let next = |session: Arc<dyn Coordinator>| {
            let path = path.clone();
            async move {
                session.sync().await?;
                let present = session.read(&path).await?;
                let ends = keep_administrator && change.removes_administrator(present.as_ref());
                Ok(change.step(user, present.as_ref()).map(|write| (write, ends)))
            }
        };
        let mut sent = false;
        loop {
            let (write, ends_administrator) = match self.read_with_retry(deadline, next).await? {
                Ok((Some(write), ends)) => (write, ends),
                Ok((None, _)) => break,
                // An earlier attempt at this delete was applied.
                Err(UserError::NoSuchUser(_)) if sent && *change == UserChange::Delete => break,
                Err(error) => return Err(refused(error)),
            };
            let done = |session: Arc<dyn Coordinator>| {
                let next = next(session);
                async move {
                    let gone = |error: &UserError| {
                        *change == UserChange::Delete && matches!(error, UserError::NoSuchUser(_))
                    };
                    Ok(match next.await? {
                        Ok((step, _)) => step.is_none(),
                        Err(error) => gone(&error),
                    })
                }
            };
            let mut writes = vec![write];
            if ends_administrator {
                // Check in the same write, so that two administrators cannot remove each other
                // concurrently.
                writes.push(self.another_administrator(user, deadline).await?);
            }
            match self.decide(writes, deadline, done).await? {
                Decision::Done => break,
                Decision::Refused { .. } => {
                    self.create_parents(std::slice::from_ref(&path)).await?
                }
            }
            sent = true;
            if Instant::now() >= deadline {
                return Err(raced());
            }
        }
        tracing::info!(%user, "an administrator changed a user");
        self.refresh_paths(vec![path], deadline).await;
        Ok(())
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
            if record.is_some_and(|record| record.tags.contains(&UserTag::Administrator)) {
                return Ok(Write::Check { path, version: document.version });
            }
        }
        Err(refused(UserError::LastAdministrator(user.clone())))
    }
}

fn refused(error: UserError) -> ErrorBody {
    let code = match error {
        UserError::NoSuchUser(_) => ErrorCode::NoSuchUser,
        UserError::Exists(_) => ErrorCode::UserExists,
        UserError::Pattern(_) | UserError::Invalid(_) => ErrorCode::InvalidOption,
        UserError::LastAdministrator(_) => ErrorCode::NotAllowed,
        UserError::Unreadable(_) => ErrorCode::Internal,
    };
    ErrorBody::not_done(code, error.to_string())
}
