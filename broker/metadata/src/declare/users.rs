//! Administrators' changes to users and their permissions.

use std::collections::BTreeSet;
use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::users::{UserChange, UserError, UserRecord};
use bellwether_protocol::client::{AccountUpdate, PutOutcome};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_protocol::scram::{ITERATIONS, RANDOM_BYTES};
use tokio::time::Instant;

use super::Declarations;
use super::blank_names::check_not_blank;
use super::queues::raced;
use super::writes::Decision;
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::users::being_deleted;
use crate::wall_clock::now_ms;

impl Declarations {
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

    /// Applies a client's update of an account, or in a dry run checks it.
    ///
    /// # Errors
    /// The update is invalid, or the coordinator is unreachable.
    pub async fn put_account(
        &self,
        update: AccountUpdate,
        dry_run: bool,
    ) -> Result<PutOutcome, ErrorBody> {
        let (user, keep_administrator) = (update.user.clone(), !update.force);
        let change = UserChange::of_update(update, now_ms()).map_err(refused)?;
        self.put_user(&user, &change, keep_administrator, dry_run).await
    }

    /// Like [`Declarations::change_user`], and reports what changed, or in a dry run what would.
    ///
    /// # Errors
    /// The change is invalid, or the coordinator is unreachable.
    pub async fn put_user(
        &self,
        user: &UserName,
        change: &UserChange,
        keep_administrator: bool,
        dry_run: bool,
    ) -> Result<PutOutcome, ErrorBody> {
        self.check_user_change(change)?;
        let hosts: Vec<_> =
            granted_hosts(change).into_iter().map(|host| self.host_at_start(host)).collect();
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
            let present = self.catalog.read_with_retry(deadline, read).await?;
            let (write, outcome) = match change.step_with_outcome(user, present.as_ref()) {
                Ok(Some(step)) => step,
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
            if present.is_none() {
                check_not_blank("user", user.as_str())?;
            }
            let events = self.catalog.user_events(user, present.as_ref(), &write);
            let mut writes = vec![write];
            writes.extend(hosts.iter().flat_map(|host| host.checks()));
            if keep_administrator && change.removes_administrator(present.as_ref()) {
                // Check in the same write, so that two administrators cannot remove each other
                // concurrently.
                writes.push(self.another_administrator(user, deadline).await?);
            }
            let done = |session: Arc<dyn Coordinator>| async move {
                let step = change.step(user, session.read(path).await?.as_ref());
                Ok(step.map_or_else(|error| is_gone(&error), |write| write.is_none()))
            };
            if dry_run {
                break outcome;
            }
            if self.writer.decide(writes, deadline, done).await? == Decision::Done {
                self.catalog.events().report_all(events);
                break outcome;
            }
            for host in &hosts {
                self.prepare_host_checks(*host, deadline).await?;
            }
            self.writer.create_parents(std::slice::from_ref(path)).await?;
            sent = true;
            if Instant::now() >= deadline {
                return Err(raced());
            }
        };
        self.catalog.refresh_paths(vec![path.clone()], deadline).await;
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
        match granted_hosts(change).into_iter().find(|host| self.catalog.is_being_deleted(host)) {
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
        let mut known: Vec<UserName> = self.catalog.users()?.administrators().cloned().collect();
        known.sort_unstable();
        for other in known.iter().filter(|other| *other != user) {
            let path = paths::user(other);
            let read = |session: Arc<dyn Coordinator>| {
                let path = path.clone();
                async move { session.read(&path).await }
            };
            let Some(document) = self.catalog.read_with_retry(deadline, read).await? else {
                continue;
            };
            let record = UserRecord::parse(&document.bytes).ok();
            if record.is_some_and(|record| record.is_administrator()) {
                return Ok(Write::Check { path, version: document.version });
            }
        }
        Err(refused(UserError::LastAdministrator(user.clone())))
    }
}

/// The virtual hosts in which the change stores permissions.
fn granted_hosts(change: &UserChange) -> BTreeSet<&VirtualHost> {
    match change {
        UserChange::SetPermissions(host, Some(_)) => [host].into(),
        UserChange::Grant(grant) => [&grant.virtual_host].into(),
        UserChange::Put(update) => update.set_topics.iter().map(|one| &one.virtual_host).collect(),
        UserChange::Add { .. }
        | UserChange::SetPassword(_)
        | UserChange::RotatePassword { .. }
        | UserChange::ExpireOldPassword { .. }
        | UserChange::SetTags(_)
        | UserChange::Delete
        | UserChange::SetPermissions(_, None)
        | UserChange::ForgetHost(_)
        | UserChange::AddScramKeys { .. } => BTreeSet::new(),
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
