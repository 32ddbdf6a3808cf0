//! The cached user documents, and the snapshot of them that logins and permission checks read.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bellwether_coordinator::coordinator::Path;
use bellwether_coordinator::paths;
use bellwether_coordinator::records::RecordError;
use bellwether_coordinator::users::{LoginRecord, UserRecord};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{UserName, VirtualHost};
use rand::RngExt;
use sha2::{Digest, Sha256};

use super::{Catalog, Shared};
use crate::users::{Deletions, PatternCache, User, Users, log_user_changes};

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
    patterns: PatternCache,
    /// The last user that was applied, with a hash of its document. The writer of a change and the
    /// watch both read it, and it may hold a thousand grants.
    last_applied: Option<(UserName, [u8; 32])>,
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
            patterns: PatternCache::default(),
            last_applied: None,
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
        let applied: Option<(_, [u8; 32])> =
            bytes.map(|bytes| (name.clone(), Sha256::digest(bytes).into()));
        if applied.is_some() && applied == self.last_applied {
            return Ok(());
        }
        let record = bytes.map(UserRecord::parse).transpose();
        self.last_applied = applied.filter(|_| record.is_ok());
        self.unreadable.remove(&name);
        match record {
            Ok(Some(record)) => {
                let same = self.by_name.get(&name).is_some_and(|before| before.record == record);
                if !same {
                    let user = User::with_patterns(name.clone(), record, &mut self.patterns);
                    self.by_name.insert(name, Arc::new(user));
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

    /// Makes the connections of users with topic permissions check their rights again.
    pub fn recheck_topic_permissions(&mut self) {
        for user in self.by_name.values_mut().filter(|user| !user.record.topics.is_empty()) {
            let (name, record) = (user.name.clone(), user.record.clone());
            *user = Arc::new(User::with_patterns(name, record, &mut self.patterns));
            self.version += 1;
        }
    }

    /// Applies the marker of a virtual host's deletion, or its absence.
    pub fn apply_deletion(&mut self, host: VirtualHost, running: bool) {
        self.version += u64::from(self.deletions.set_running(host, running, self.version + 1));
    }

    /// The users that have permissions in the virtual host.
    pub fn with_permissions(&self, host: &VirtualHost) -> impl Iterator<Item = &UserName> {
        let users = self.by_name.values().filter(move |user| {
            user.record.grants.contains_key(host)
                || user.record.topics.keys().any(|(of, _)| of == host)
        });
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
pub(super) fn empty_users() -> Users {
    Users::new(0, HashMap::new(), rand::rng().random())
}

/// Publishes a new snapshot if the users changed, and notifies the connections.
pub(super) fn publish_users(shared: &Shared) {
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

    /// Checks that a permission which the cached users lack has not been granted meanwhile. Whatever
    /// is removed for a missing permission depends on this (G29).
    ///
    /// # Errors
    /// This broker may have missed a change of the users.
    pub fn check_users_are_current(&self) -> Result<(), ErrorBody> {
        // A broker that a change has skipped is either still trying to load it, or in a hold.
        let is_routing = self.routing_gate().is_open(Instant::now());
        if self.is_up_to_date() && !self.is_stuck_reading() && is_routing {
            return Ok(());
        }
        let text = "this broker may lack a new permission, because it has not read ZooKeeper \
                    lately; try again, or use another broker";
        Err(ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text))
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
}
