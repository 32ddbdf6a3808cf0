//! User management: accounts, passwords, tags and permissions.

use bellwether_protocol::client::{Account, Permissions, Request, Response, UserSummary, UserTag};
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_protocol::scram::{Credentials, Password};

use crate::client::Client;
use crate::error::{CallError, QueryError, UserError, unexpected};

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
        let (user, credentials) = (user.clone(), derive(password).await?);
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
        let (user, credentials) = (user.clone(), derive(password).await?);
        self.done(Request::SetPassword { user, credentials }).await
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

async fn derive(password: &Password) -> Result<Credentials, UserError> {
    let password = password.clone();
    let derived =
        tokio::task::spawn_blocking(move || Credentials::derive(&password, rand::random()));
    derived.await.map_err(|error| CallError::Unknown(error.to_string()).into())
}

fn summary(Account { user, tags, grants, .. }: Account) -> UserSummary {
    let has_tag = |tag: &UserTag| tags.iter().any(|name| name == tag.name());
    UserSummary {
        user,
        tags: UserTag::ALL.into_iter().filter(has_tag).collect(),
        permissions: grants.into_iter().map(|one| (one.virtual_host, one.permissions)).collect(),
    }
}
