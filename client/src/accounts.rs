//! Accounts, grants, virtual hosts and policy details: the superset of users and policies that
//! RabbitMQ's management API needs.

use bellwether_protocol::client::{
    Account, AccountRequest, AccountResponse, PolicyDetails, Put, PutOutcome, Request, Response,
    VirtualHostSummary,
};
use bellwether_protocol::names::{UserName, VirtualHost};
use bellwether_protocol::scram::{Credentials, Password};
use bellwether_protocol::secret::Secret;

use crate::client::Client;
use crate::error::{CallError, ManageError, unexpected};

/// # Administration: virtual hosts and accounts
impl Client {
    /// Creates or updates a user, a grant, a virtual host or a policy. Idempotent. Requires an
    /// administrator, or for a policy a policymaker.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn put(&self, put: Put) -> Result<PutOutcome, ManageError> {
        self.put_with(put, false).await
    }

    /// Reports what [`Client::put`] would do, and changes nothing. The user of a grant need not
    /// exist yet.
    ///
    /// # Errors
    /// Returns the [`ManageError`] that the put would.
    pub async fn check_put(&self, put: Put) -> Result<PutOutcome, ManageError> {
        self.put_with(put, true).await
    }

    /// Lists all accounts, sorted by name. Requires an administrator. `secrets` includes the
    /// password verifiers, which brokers send only over TLS or loopback.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn accounts(&self, secrets: bool) -> Result<Vec<Account>, ManageError> {
        Ok(self.all_accounts(secrets).await?)
    }

    /// Reads all pages of accounts.
    pub(crate) async fn all_accounts(&self, secrets: bool) -> Result<Vec<Account>, CallError> {
        let mut all: Vec<Account> = Vec::new();
        loop {
            let after = all.last().map(|account| account.user.clone());
            let request = Request::Accounts(AccountRequest::ListAccounts { after, secrets });
            let page = match self.call(request).await? {
                Response::Accounts(AccountResponse::Accounts(page)) => page,
                other => return Err(unexpected(&other)),
            };
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// One account, as in [`Client::accounts`], or `None` if it does not exist.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn account(
        &self,
        user: &UserName,
        secrets: bool,
    ) -> Result<Option<Account>, ManageError> {
        let request = AccountRequest::GetAccount { user: Some(user.clone()), secrets };
        Ok(self.account_page(request).await?.pop())
    }

    /// The account that this client is logged in with, or `None` if it is anonymous.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn whoami(&self) -> Result<Option<Account>, ManageError> {
        let request = AccountRequest::GetAccount { user: None, secrets: false };
        Ok(self.account_page(request).await?.pop())
    }

    /// The secret to put so that a user has `password`: the `present` one if it matches, so that
    /// the put changes nothing, and otherwise new SCRAM keys. Runs on a blocking thread.
    ///
    /// # Errors
    /// [`ManageError::Invalid`] if the password is not allowed.
    pub async fn secret_for(
        password: &str,
        present: Option<Secret>,
    ) -> Result<Secret, ManageError> {
        let text = password.to_owned();
        let derived = tokio::task::spawn_blocking(move || {
            if let Some(present) = present.filter(|secret| secret.verify_password(&text)) {
                return Ok(present);
            }
            let password = Password::new(&text)
                .map_err(|error| ManageError::Invalid { message: error.to_string() })?;
            Ok(Credentials::derive(&password, rand::random()).into())
        });
        derived.await.map_err(|error| CallError::Unknown(error.to_string()))?
    }

    /// Lists the virtual hosts that the user may see, sorted by name: all for an administrator or
    /// a monitoring user, and otherwise those in which it has permissions.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn virtual_hosts(&self) -> Result<Vec<VirtualHostSummary>, ManageError> {
        let mut all: Vec<VirtualHostSummary> = Vec::new();
        loop {
            let after = all.last().map(|host| host.name.clone());
            let page = self.virtual_host_page(AccountRequest::ListVirtualHosts { after }).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// One virtual host, or `None` if it does not exist or the user may not see it.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn find_virtual_host(
        &self,
        name: &VirtualHost,
    ) -> Result<Option<VirtualHostSummary>, ManageError> {
        Ok(self.virtual_host_page(AccountRequest::GetVirtualHost(name.clone())).await?.pop())
    }

    /// Deletes a virtual host with its queues, messages, exchanges, bindings, policies and
    /// permissions, and returns whether it existed. Requires an administrator. The default virtual
    /// host cannot be deleted.
    ///
    /// Brokers close the connections to that virtual host, so call this on a client of another one.
    ///
    /// # Errors
    /// Returns [`ManageError`]. If the deletion has begun, the virtual host stays closed, and
    /// another call continues it.
    pub async fn delete_virtual_host(&self, name: &VirtualHost) -> Result<bool, ManageError> {
        let mut begun = false;
        loop {
            match self.call_accounts(AccountRequest::DeleteVirtualHost(name.clone())).await {
                Ok(AccountResponse::Deletion { existed, finished: true }) => {
                    return Ok(existed || begun);
                }
                Ok(AccountResponse::Deletion { finished: false, .. }) => begun = true,
                Ok(other) => return Err(unexpected_account(other)),
                Err(error) if begun => {
                    let message = format!("virtual host {name} is partly deleted: {error}");
                    return Err(ManageError::Unknown { message });
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Lists the virtual host's policies with their details, sorted by name.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn policy_details(&self) -> Result<Vec<PolicyDetails>, ManageError> {
        match self.call_accounts(AccountRequest::ListPolicyDetails).await? {
            AccountResponse::PolicyDetails(policies) => Ok(policies),
            other => Err(unexpected_account(other)),
        }
    }

    async fn put_with(&self, put: Put, dry_run: bool) -> Result<PutOutcome, ManageError> {
        match self.call_accounts(AccountRequest::Put { put: Box::new(put), dry_run }).await? {
            AccountResponse::Outcome(outcome) => Ok(outcome),
            other => Err(unexpected_account(other)),
        }
    }

    async fn account_page(&self, request: AccountRequest) -> Result<Vec<Account>, ManageError> {
        match self.call_accounts(request).await? {
            AccountResponse::Accounts(accounts) => Ok(accounts),
            other => Err(unexpected_account(other)),
        }
    }

    async fn virtual_host_page(
        &self,
        request: AccountRequest,
    ) -> Result<Vec<VirtualHostSummary>, ManageError> {
        match self.call_accounts(request).await? {
            AccountResponse::VirtualHosts(hosts) => Ok(hosts),
            other => Err(unexpected_account(other)),
        }
    }

    pub(crate) async fn call_accounts(
        &self,
        request: AccountRequest,
    ) -> Result<AccountResponse, ManageError> {
        match self.call(Request::Accounts(request)).await? {
            Response::Accounts(response) => Ok(response),
            other => Err(unexpected(&other).into()),
        }
    }
}

pub(crate) fn unexpected_account(response: AccountResponse) -> ManageError {
    unexpected(&Response::Accounts(response)).into()
}
