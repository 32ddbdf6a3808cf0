//! Parameters, which define shovels and federation upstreams.

use bellwether_protocol::client::{
    AccountRequest, AccountResponse, Component, Parameter, PutOutcome,
};
use bellwether_protocol::names::ParameterName;

use crate::accounts::unexpected_account;
use crate::client::Client;
use crate::error::ManageError;

impl Client {
    /// Lists the virtual host's parameters, sorted by component and name. `secrets` asks for the
    /// passwords, which only an administrator gets, over TLS or loopback. For anyone else they stay
    /// [masked](Parameter::is_masked).
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn parameters(&self, secrets: bool) -> Result<Vec<Parameter>, ManageError> {
        let masked = self.list_parameters(false).await?;
        if !secrets || !masked.iter().any(|parameter| parameter.is_masked) {
            return Ok(masked);
        }
        match self.list_parameters(true).await {
            Err(ManageError::AccessRefused { .. }) => Ok(masked),
            listed => listed,
        }
    }

    /// Creates or replaces a parameter. Idempotent. Requires a policymaker.
    ///
    /// # Errors
    /// [`ManageError::Invalid`] names a mistake in the definition.
    pub async fn put_parameter(&self, parameter: Parameter) -> Result<PutOutcome, ManageError> {
        let parameter = Box::new(parameter);
        self.change_parameter(AccountRequest::PutParameter { parameter, dry_run: false }).await
    }

    /// Reports what [`Client::put_parameter`] would do, and changes nothing.
    ///
    /// # Errors
    /// Returns the [`ManageError`] that the put would.
    pub async fn check_parameter(&self, parameter: Parameter) -> Result<PutOutcome, ManageError> {
        let parameter = Box::new(parameter);
        self.change_parameter(AccountRequest::PutParameter { parameter, dry_run: true }).await
    }

    /// Deletes a parameter, which ends its links. Returns whether it existed.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn delete_parameter(
        &self,
        component: Component,
        name: ParameterName,
    ) -> Result<bool, ManageError> {
        let request = AccountRequest::DeleteParameter(component, name);
        Ok(self.change_parameter(request).await? != PutOutcome::Unchanged)
    }

    /// Restarts a shovel, or all links of an upstream. Returns whether the parameter exists.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn restart_links(
        &self,
        component: Component,
        name: ParameterName,
    ) -> Result<bool, ManageError> {
        let request = AccountRequest::RestartLinks(component, name);
        Ok(self.change_parameter(request).await? != PutOutcome::Unchanged)
    }

    async fn list_parameters(&self, secrets: bool) -> Result<Vec<Parameter>, ManageError> {
        match self.call_accounts(AccountRequest::ListParameters { secrets }).await {
            Ok(AccountResponse::Parameters(parameters)) => Ok(parameters),
            Ok(other) => Err(unexpected_account(other)),
            // A cluster with an older broker cannot have any.
            Err(ManageError::Unsupported { .. }) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    async fn change_parameter(&self, request: AccountRequest) -> Result<PutOutcome, ManageError> {
        match self.call_accounts(request).await? {
            AccountResponse::Outcome(outcome) => Ok(outcome),
            other => Err(unexpected_account(other)),
        }
    }
}
