//! User management: accounts, passwords, tags and permissions.

use std::time::Duration;

use bellwether_protocol::client::{
    Account, AccountUpdate, Permissions, Put, Request, Response, UserSummary, UserTag,
};
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_protocol::scram::{Credentials, Password, RANDOM_BYTES};

use crate::client::Client;
use crate::error::{CallError, ManageError, QueryError, UserError, unexpected};

/// # Administration: users
impl Client {
    /// Creates a user with no permissions. The password is never sent: the broker receives only
    /// SCRAM credentials that can verify it.
    ///
    /// # Errors
    /// Returns [`UserError`].
    pub async fn add_user(
        &self,
        user: &UserName,
        password: &Password,
        tags: Vec<UserTag>,
    ) -> Result<(), UserError> {
        let (user, credentials) = (user.clone(), derive(password, rand::random()).await?);
        self.done(Request::AddUser { user, credentials, tags }).await
    }

    /// Changes a user's password and closes the connections whose login no longer holds.
    ///
    /// # Errors
    /// Returns [`UserError`].
    pub async fn set_password(
        &self,
        user: &UserName,
        password: &Password,
    ) -> Result<(), UserError> {
        let (user, credentials) = (user.clone(), derive(password, rand::random()).await?);
        self.done(Request::SetPassword { user, credentials }).await
    }

    /// Changes a user's password, and keeps the current one valid for `keep_old`. The connections
    /// that still use the old password then close. A password that was kept earlier ends at once,
    /// unless `password` is the current one: that only sets the time that is left.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn rotate_password(
        &self,
        user: &UserName,
        password: &Password,
        keep_old: Duration,
    ) -> Result<(), ManageError> {
        // A SCRAM challenge names one salt, so both passwords need the same.
        let salt = self.account(user, false).await?.and_then(|account| account.salt);
        let salt = salt.and_then(|salt| salt[..].try_into().ok()).unwrap_or_else(rand::random);
        let mut update = AccountUpdate::new(user.clone());
        update.secret = Some(derive(password, salt).await?.into());
        update.keep_old_ms = Some(u64::try_from(keep_old.as_millis()).unwrap_or(u64::MAX));
        self.put(Put::Account(update)).await.map(drop)
    }

    /// Deletes a user and closes that user's connections. `force` allows deleting the last
    /// administrator.
    ///
    /// # Errors
    /// Returns [`UserError`].
    pub async fn delete_user(&self, user: &UserName, force: bool) -> Result<(), UserError> {
        // Not retried: after a lost response, a retry would report "no such user".
        match self.call_once(Request::DeleteUser { user: user.clone(), force }).await? {
            Response::Done => Ok(()),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Replaces a user's tags, including for open connections. `force` allows leaving the cluster
    /// without an administrator.
    ///
    /// # Errors
    /// Returns [`UserError`].
    pub async fn set_tags(
        &self,
        user: &UserName,
        tags: Vec<UserTag>,
        force: bool,
    ) -> Result<(), UserError> {
        self.done(Request::SetTags { user: user.clone(), tags, force }).await
    }

    /// Exports every user's SCRAM credentials for backup, sorted by name. Keep the result secret,
    /// because it allows offline password guessing.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn credentials(&self) -> Result<Vec<(UserName, Credentials)>, QueryError> {
        let keys = |account: Account| Some((account.user, account.secret?.scram?));
        Ok(self.all_accounts(true).await?.into_iter().filter_map(keys).collect())
    }

    /// Creates a user, with no permissions, from credentials exported by [`Client::credentials`].
    ///
    /// # Errors
    /// Returns [`UserError`].
    pub async fn restore_user(
        &self,
        user: &UserName,
        credentials: Credentials,
        tags: Vec<UserTag>,
    ) -> Result<(), UserError> {
        self.done(Request::AddUser { user: user.clone(), credentials, tags }).await
    }

    /// Restores a user's password from credentials exported by [`Client::credentials`], and closes
    /// the connections that used the current one.
    ///
    /// # Errors
    /// Returns [`UserError`].
    pub async fn restore_password(
        &self,
        user: &UserName,
        credentials: Credentials,
    ) -> Result<(), UserError> {
        self.done(Request::SetPassword { user: user.clone(), credentials }).await
    }

    /// Lists all users, sorted by name.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn users(&self) -> Result<Vec<UserSummary>, QueryError> {
        Ok(self.all_accounts(false).await?.into_iter().map(summary).collect())
    }

    /// Sets a user's permissions in a virtual host, including for open connections. `None` revokes
    /// them all.
    ///
    /// # Errors
    /// Returns [`UserError`].
    pub async fn set_permissions(
        &self,
        user: &UserName,
        virtual_host: &VirtualHost,
        permissions: Option<Permissions>,
    ) -> Result<(), UserError> {
        let (user, virtual_host) = (user.clone(), virtual_host.clone());
        self.done(Request::SetPermissions { user, virtual_host, permissions }).await
    }

    async fn done(&self, request: Request) -> Result<(), UserError> {
        match self.call(request).await? {
            Response::Done => Ok(()),
            other => Err(unexpected(&other).into()),
        }
    }
}

async fn derive(password: &Password, salt: [u8; RANDOM_BYTES]) -> Result<Credentials, CallError> {
    let password = password.clone();
    let derived = tokio::task::spawn_blocking(move || Credentials::derive(&password, salt));
    derived.await.map_err(|error| CallError::Unknown(error.to_string()))
}

fn summary(Account { user, tags, grants, .. }: Account) -> UserSummary {
    let has_tag = |tag: &UserTag| tags.iter().any(|name| name == tag.name());
    UserSummary {
        user,
        tags: UserTag::ALL.into_iter().filter(has_tag).collect(),
        permissions: grants.into_iter().map(|one| (one.virtual_host, one.permissions)).collect(),
    }
}
