//! Parameters, which define shovels, federation upstreams, limits and operator policies.

use bellwether_protocol::client::{
    AccountRequest, AccountResponse, Component, Parameter, PutOutcome,
};
use bellwether_protocol::names::ParameterName;

use crate::accounts::unexpected_account;
use crate::client::Client;
use crate::error::ManageError;

/// # Administration: links and parameters
impl Client {
    /// Lists the parameters of links, sorted by component and name. `secrets` asks for the
    /// passwords, which only an administrator gets, over TLS or loopback. For anyone else they stay
    /// [masked](Parameter::is_masked).
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn parameters(&self, secrets: bool) -> Result<Vec<Parameter>, ManageError> {
        let masked =
            self.list_parameters(AccountRequest::ListParameters { secrets: false }).await?;
        if !secrets || !masked.iter().any(|parameter| parameter.is_masked) {
            return Ok(masked);
        }
        match self.list_parameters(AccountRequest::ListParameters { secrets: true }).await {
            Err(ManageError::AccessRefused { .. }) => Ok(masked),
            listed => listed,
        }
    }

    /// Lists the parameters with the virtual host's limits and operator policies.
    ///
    /// # Errors
    /// Returns [`ManageError`].
    pub async fn limit_parameters(&self) -> Result<Vec<Parameter>, ManageError> {
        self.list_parameters(AccountRequest::ListLimits).await
    }

    /// Creates or replaces a parameter. Idempotent. A link requires a policymaker, and any other
    /// parameter an administrator.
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

    /// Restarts a shovel, or all links of an upstream, and starts them if they are stopped. Returns
    /// whether the parameter exists.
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

    async fn list_parameters(
        &self,
        request: AccountRequest,
    ) -> Result<Vec<Parameter>, ManageError> {
        match self.call_accounts(request).await? {
            AccountResponse::Parameters(parameters) => Ok(parameters),
            other => Err(unexpected_account(other)),
        }
    }

    async fn change_parameter(&self, request: AccountRequest) -> Result<PutOutcome, ManageError> {
        match self.call_accounts(request).await? {
            AccountResponse::Outcome(outcome) => Ok(outcome),
            other => Err(unexpected_account(other)),
        }
    }
}
