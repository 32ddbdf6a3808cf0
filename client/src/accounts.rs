//! Accounts, grants, virtual hosts and policy details: the superset of users and policies that
//! RabbitMQ's management API needs.

use bellwether_protocol::client::{
    Account, AccountRequest, AccountResponse, PolicyDetails, Put, PutOutcome, Request, Response,
    VirtualHostSummary,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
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
        let restricted = match &put {
            Put::Account(update) if !update.set_topics.is_empty() => Some(update.user.clone()),
            _ => None,
        };
        let outcome = self.put_with(put, false).await?;
        // An older broker skips the fields that it does not know.
        if let Some(user) = restricted
            && self.account(&user, false).await?.is_some_and(|stored| stored.topics.is_empty())
        {
            let text = "this broker does not support topic permissions; upgrade all brokers first";
            return Err(CallError::Refused(ErrorBody::not_done(ErrorCode::NotAllowed, text)).into());
        }
        Ok(outcome)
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
        self.accounts_if_supported(secrets).await?.ok_or_else(too_old)
    }

    /// Reads all pages of accounts. `None` if the broker is too old.
    pub(crate) async fn accounts_if_supported(
        &self,
        secrets: bool,
    ) -> Result<Option<Vec<Account>>, CallError> {
        let mut all: Vec<Account> = Vec::new();
        loop {
            let after = all.last().map(|account| account.user.clone());
            let request = Request::Accounts(AccountRequest::ListAccounts { after, secrets });
            let page = match self.call_if_supported(request).await? {
                Some(Response::Accounts(AccountResponse::Accounts(page))) => page,
                Some(other) => return Err(unexpected(&other)),
                None => return Ok(None),
            };
            if page.is_empty() {
                return Ok(Some(all));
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
        match self.call_if_supported(Request::Accounts(request)).await? {
            Some(Response::Accounts(response)) => Ok(response),
            Some(other) => Err(unexpected(&other).into()),
            None => Err(too_old()),
        }
    }
}

fn too_old() -> ManageError {
    let message = "the broker is too old for this request; upgrade all brokers".to_owned();
    ManageError::Unsupported { message }
}

pub(crate) fn unexpected_account(response: AccountResponse) -> ManageError {
    unexpected(&Response::Accounts(response)).into()
}
