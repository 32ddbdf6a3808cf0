//! Authorization by tags: policies, accounts, virtual hosts and impersonation.

use bellwether_protocol::client::{AccountRequest, Component, Put, UserTag, tag};
use bellwether_protocol::error::ErrorBody;

use super::Rights;
use crate::auth::User;

impl Rights {
    /// The logged-in user.
    #[must_use]
    pub fn user(&self) -> Option<&User> {
        self.user.as_deref()
    }

    /// Whether the user may publish with another user's name as `user_id`.
    #[must_use]
    pub fn may_impersonate(&self) -> bool {
        self.user().is_some_and(|user| user.has_any_tag(&[tag::IMPERSONATOR]))
    }

    pub(super) fn check_account_request(&self, request: &AccountRequest) -> Result<(), ErrorBody> {
        let administrator = |to| self.require_tag(&[UserTag::Administrator], to);
        match request {
            AccountRequest::GetAccount { user, secrets: false }
                if user.is_none() || user.as_ref() == self.user_name() =>
            {
                Ok(())
            }
            AccountRequest::GetAccount { .. } | AccountRequest::ListAccounts { .. } => {
                administrator("view or change users")
            }
            AccountRequest::Put { put, .. } => match &**put {
                Put::Account(_) | Put::Grant(..) => administrator("view or change users"),
                Put::VirtualHost(..) => administrator("add virtual hosts"),
                Put::Policies(batch) if !batch.operator_policies.is_empty() => {
                    self.may_change_parameter(Component::OperatorPolicy)
                }
                // Staging lifts an operator's caps.
                Put::Policies(batch) if batch.staged_for.is_some() => {
                    self.require_administrator("stage policies")
                }
                Put::Policy(_) | Put::Policies(_) => self.may_change_policies(),
            },
            AccountRequest::DeleteVirtualHost(_) => administrator("delete virtual hosts"),
            AccountRequest::ListPolicyDetails | AccountRequest::ListLimits => {
                self.may_view_policies()
            }
            AccountRequest::ListParameters { secrets: true } => {
                administrator("read the passwords of links")
            }
            AccountRequest::ListParameters { secrets: false } => self.may_view_links(),
            AccountRequest::PutParameter { parameter, .. } => {
                self.may_change_parameter(parameter.component)
            }
            AccountRequest::DeleteParameter(component, _)
            | AccountRequest::RestartLinks(component, _) => self.may_change_parameter(*component),
            AccountRequest::RenewToken(_) => Ok(()),
            // These show only the virtual hosts that the user may see.
            AccountRequest::ListVirtualHosts { .. } | AccountRequest::GetVirtualHost(_) => Ok(()),
        }
    }

    fn may_change_parameter(&self, component: Component) -> Result<(), ErrorBody> {
        if !component.is_link() {
            return self.require_administrator("change limits or operator policies");
        }
        if self.has_tag_here(&[tag::POLICYMAKER]) {
            return Ok(());
        }
        self.require_administrator("change links where it is no policymaker")
    }

    pub(crate) fn may_view_links(&self) -> Result<(), ErrorBody> {
        if self.has_tag_here(&[tag::POLICYMAKER]) {
            return Ok(());
        }
        self.require_tag(&[UserTag::Administrator, UserTag::Monitoring], "view links")
    }

    pub fn require_administrator(&self, to: &str) -> Result<(), ErrorBody> {
        self.require_tag(&[UserTag::Administrator], to)
    }

    pub(super) fn may_change_policies(&self) -> Result<(), ErrorBody> {
        if self.has_tag_here(&[tag::POLICYMAKER]) {
            return Ok(());
        }
        self.require_tag(&[UserTag::Administrator], "change policies")
    }

    pub(super) fn may_view_policies(&self) -> Result<(), ErrorBody> {
        self.require_management("view the policies of a virtual host")
    }

    /// Whether listings show the user how exchanges were declared over AMQP.
    pub(crate) fn sees_declarations(&self) -> bool {
        self.sees_cluster() || self.has_tag_here(&tag::HTTP)
    }

    /// Requires a tag that allows the HTTP API, which shows definitions and policies.
    pub(super) fn require_management(&self, to: &str) -> Result<(), ErrorBody> {
        if self.has_tag_here(&tag::HTTP) {
            return Ok(());
        }
        self.require_tag(&[UserTag::Administrator, UserTag::Monitoring], to)
    }

    /// Whether the user has one of `tags`, and permissions in this virtual host.
    pub(super) fn has_tag_here(&self, tags: &[&str]) -> bool {
        let user = self.user();
        user.is_some_and(|user| user.has_any_tag(tags) && user.is_member_of(&self.host))
    }
}
