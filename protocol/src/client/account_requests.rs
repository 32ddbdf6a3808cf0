//! Requests about accounts, virtual hosts, policy details and parameters, and their responses. They
//! use the request kinds 46 to 49, 78 and 100 to 106, and the response kinds 46, 78 and 100 to 104.

use bytes::BytesMut;

use super::wire::unknown;
use super::{
    Account, AccountUpdate, Component, Grant, LoginData, Parameter, PolicyDetails, PutOutcome,
    VirtualHostOptions, VirtualHostSummary,
};
use crate::frame::FrameError;
use crate::names::{ParameterName, QueueName, UserName, VirtualHost};
use crate::wire::{Items, put_variant, wire_struct};

const LIST_PARAMETERS: u8 = 46;
const PUT_PARAMETER: u8 = 47;
const DELETE_PARAMETER: u8 = 48;
const RESTART_LINKS: u8 = 49;
const RENEW_TOKEN: u8 = 78;
const LIST_ACCOUNTS: u8 = 100;
const GET_ACCOUNT: u8 = 101;
const PUT: u8 = 102;
const LIST_VIRTUAL_HOSTS: u8 = 103;
const DELETE_VIRTUAL_HOST: u8 = 104;
const LIST_POLICY_DETAILS: u8 = 105;
const GET_VIRTUAL_HOST: u8 = 106;
/// A broker that cannot stop a link must refuse this put, and would skip a mere trailing field.
const PUT_STOPPED_PARAMETER: u8 = 139;

const PARAMETERS: u8 = 46;
const TOKEN_RENEWED: u8 = 78;
const ACCOUNTS: u8 = 100;
const OUTCOME: u8 = 101;
const VIRTUAL_HOSTS: u8 = 102;
const DELETION: u8 = 103;
const POLICY_DETAILS: u8 = 104;

/// An object to create or update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Put {
    /// A user.
    Account(AccountUpdate),
    /// A user's permissions in one virtual host.
    Grant(UserName, Grant),
    /// A virtual host. Without options, one that exists keeps those that it has.
    VirtualHost(VirtualHost, Option<VirtualHostOptions>),
    /// A policy in the connection's virtual host.
    Policy(PolicyDetails),
    /// Several policies and operator policies in the connection's virtual host, as one change.
    Policies(PolicyBatch),
}

/// Policies and operator policies to create or replace together. The others stay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PolicyBatch {
    /// The policies.
    pub policies: Vec<PolicyDetails>,
    /// The name of each operator policy, and its value as JSON. They require an administrator.
    pub operator_policies: Vec<(ParameterName, String)>,
    /// Only stages the batch: it applies to these queues alone, which need not exist yet, and no
    /// limit drops their messages. The next batch without this field ends that. Requires an
    /// administrator.
    pub staged_for: Option<Vec<QueueName>>,
}

impl PolicyBatch {
    /// The [ignored option](super::stats::IgnoredOption) of a queue for which a batch is staged.
    pub const IGNORED_WHILE_STAGED: &str = "limits that drop messages";
}

wire_struct!(PolicyBatch { policies, operator_policies, staged_for });

/// A request about accounts, virtual hosts or policy details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccountRequest {
    /// Lists a page of accounts by name. An empty page marks the end.
    ListAccounts {
        /// The last name of the previous page.
        after: Option<UserName>,
        /// Include the password verifiers.
        secrets: bool,
    },
    /// Lists one account, or none if it does not exist.
    GetAccount {
        /// The name. `None` is the connection's own user.
        user: Option<UserName>,
        /// Include the password verifiers.
        secrets: bool,
    },
    /// Creates or updates an object.
    Put {
        /// The object.
        put: Box<Put>,
        /// Only report what would happen. The user of a grant need not exist.
        dry_run: bool,
    },
    /// Lists a page of the virtual hosts that the user may see, by name. An empty page marks the
    /// end.
    ListVirtualHosts {
        /// The last name of the previous page.
        after: Option<VirtualHost>,
    },
    /// Lists one virtual host, or none if it does not exist or the user may not see it.
    GetVirtualHost(VirtualHost),
    /// Begins or continues to delete a virtual host with everything in it.
    DeleteVirtualHost(VirtualHost),
    /// Lists the policies of the connection's virtual host, by name.
    ListPolicyDetails,
    /// Lists the parameters with the limits and operator policies of the connection's virtual host.
    ListLimits,
    /// Lists the parameters that define the links of the connection's virtual host.
    ListParameters {
        /// Include the passwords.
        secrets: bool,
    },
    /// Creates or replaces a parameter.
    PutParameter {
        /// The parameter.
        parameter: Box<Parameter>,
        /// Only report what would happen.
        dry_run: bool,
    },
    /// Deletes a parameter, which ends its links.
    DeleteParameter(Component, ParameterName),
    /// Restarts the links of a shovel or an upstream.
    RestartLinks(Component, ParameterName),
    /// Replaces the connection's token with another of the same user.
    RenewToken(LoginData),
}

/// The response to an [`AccountRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccountResponse {
    /// Accounts, sorted by name.
    Accounts(Vec<Account>),
    /// What a put did.
    Outcome(PutOutcome),
    /// Virtual hosts, sorted by name.
    VirtualHosts(Vec<VirtualHostSummary>),
    /// The progress of a virtual host's deletion.
    Deletion {
        /// Whether the virtual host existed when the request arrived.
        existed: bool,
        /// If false, repeat the request.
        finished: bool,
    },
    /// Policies, sorted by name.
    PolicyDetails(Vec<PolicyDetails>),
    /// Parameters, sorted by component and name.
    Parameters(Vec<Parameter>),
    /// The connection now has the rights of its new token.
    TokenRenewed {
        /// The time until the token expires.
        valid_ms: u64,
    },
}

pub(super) fn put_account_request(out: &mut BytesMut, request: &AccountRequest) {
    match request {
        AccountRequest::ListAccounts { after, secrets } => {
            put_variant(out, LIST_ACCOUNTS, &[after, secrets]);
        }
        AccountRequest::GetAccount { user, secrets } => {
            put_variant(out, GET_ACCOUNT, &[user, secrets]);
        }
        AccountRequest::Put { put, dry_run } => match &**put {
            // A broker that cannot keep an old password must refuse, and would skip trailing fields.
            Put::Account(update)
                if update.keep_old_ms.is_some() || update.old_password.is_some() =>
            {
                put_variant(out, PUT, &[dry_run, &6u8, update]);
            }
            // An account with limits has a variant number of its own.
            Put::Account(update) if !update.limits.is_empty() => {
                put_variant(out, PUT, &[dry_run, &5u8, update]);
            }
            Put::Account(update) => put_variant(out, PUT, &[dry_run, &1u8, update]),
            Put::Grant(user, grant) => put_variant(out, PUT, &[dry_run, &2u8, user, grant]),
            Put::VirtualHost(name, options) => {
                put_variant(out, PUT, &[dry_run, &3u8, name, options]);
            }
            Put::Policy(policy) => put_variant(out, PUT, &[dry_run, &4u8, policy]),
            Put::Policies(batch) => put_variant(out, PUT, &[dry_run, &7u8, batch]),
        },
        AccountRequest::ListVirtualHosts { after } => {
            put_variant(out, LIST_VIRTUAL_HOSTS, &[after]);
        }
        AccountRequest::GetVirtualHost(name) => put_variant(out, GET_VIRTUAL_HOST, &[name]),
        AccountRequest::DeleteVirtualHost(name) => put_variant(out, DELETE_VIRTUAL_HOST, &[name]),
        AccountRequest::RenewToken(token) => put_variant(out, RENEW_TOKEN, &[token]),
        AccountRequest::ListPolicyDetails => put_variant(out, LIST_POLICY_DETAILS, &[]),
        AccountRequest::ListLimits => put_variant(out, LIST_PARAMETERS, &[&false, &true]),
        AccountRequest::ListParameters { secrets } => put_variant(out, LIST_PARAMETERS, &[secrets]),
        AccountRequest::PutParameter { parameter, dry_run } => {
            let kind = if parameter.is_stopped { PUT_STOPPED_PARAMETER } else { PUT_PARAMETER };
            put_variant(out, kind, &[parameter, dry_run]);
        }
        AccountRequest::DeleteParameter(component, name) => {
            put_variant(out, DELETE_PARAMETER, &[component, name]);
        }
        AccountRequest::RestartLinks(component, name) => {
            put_variant(out, RESTART_LINKS, &[component, name]);
        }
    }
}

pub(super) fn take_account_request(
    items: &mut Items<'_>,
    kind: u8,
) -> Result<AccountRequest, FrameError> {
    Ok(match kind {
        LIST_ACCOUNTS => AccountRequest::ListAccounts {
            after: items.next("ListAccounts.after")?,
            secrets: items.next("ListAccounts.secrets")?,
        },
        GET_ACCOUNT => AccountRequest::GetAccount {
            user: items.next("GetAccount.user")?,
            secrets: items.next("GetAccount.secrets")?,
        },
        PUT => {
            let dry_run = items.next("Put.dry_run")?;
            AccountRequest::Put { put: Box::new(take_put(items)?), dry_run }
        }
        LIST_VIRTUAL_HOSTS => {
            AccountRequest::ListVirtualHosts { after: items.next("ListVirtualHosts.after")? }
        }
        GET_VIRTUAL_HOST => AccountRequest::GetVirtualHost(items.next("GetVirtualHost.name")?),
        DELETE_VIRTUAL_HOST => {
            AccountRequest::DeleteVirtualHost(items.next("DeleteVirtualHost.name")?)
        }
        RENEW_TOKEN => AccountRequest::RenewToken(items.next("RenewToken.token")?),
        LIST_POLICY_DETAILS => AccountRequest::ListPolicyDetails,
        LIST_PARAMETERS => {
            let secrets = items.next("ListParameters.secrets")?;
            match items.next_or_default("ListParameters.limits")? {
                true => AccountRequest::ListLimits,
                false => AccountRequest::ListParameters { secrets },
            }
        }
        PUT_PARAMETER | PUT_STOPPED_PARAMETER => AccountRequest::PutParameter {
            parameter: items.next("PutParameter.parameter")?,
            dry_run: items.next("PutParameter.dry_run")?,
        },
        DELETE_PARAMETER => AccountRequest::DeleteParameter(
            items.next("DeleteParameter.component")?,
            items.next("DeleteParameter.name")?,
        ),
        RESTART_LINKS => AccountRequest::RestartLinks(
            items.next("RestartLinks.component")?,
            items.next("RestartLinks.name")?,
        ),
        kind => return Err(unknown("request", kind)),
    })
}

fn take_put(items: &mut Items<'_>) -> Result<Put, FrameError> {
    Ok(match items.next("Put.object")? {
        1 | 5 | 6 => Put::Account(items.next("Put.account")?),
        2 => Put::Grant(items.next("Put.user")?, items.next("Put.grant")?),
        3 => Put::VirtualHost(items.next("Put.virtual_host")?, items.next("Put.options")?),
        4 => Put::Policy(items.next("Put.policy")?),
        7 => Put::Policies(items.next("Put.policies")?),
        object => return Err(unknown("object to put", object)),
    })
}

pub(super) fn put_account_response(out: &mut BytesMut, response: &AccountResponse) {
    match response {
        AccountResponse::Accounts(accounts) => put_variant(out, ACCOUNTS, &[accounts]),
        AccountResponse::Outcome(outcome) => put_variant(out, OUTCOME, &[outcome]),
        AccountResponse::VirtualHosts(hosts) => put_variant(out, VIRTUAL_HOSTS, &[hosts]),
        AccountResponse::Deletion { existed, finished } => {
            put_variant(out, DELETION, &[existed, finished]);
        }
        AccountResponse::PolicyDetails(policies) => put_variant(out, POLICY_DETAILS, &[policies]),
        AccountResponse::TokenRenewed { valid_ms } => put_variant(out, TOKEN_RENEWED, &[valid_ms]),
        AccountResponse::Parameters(parameters) => put_variant(out, PARAMETERS, &[parameters]),
    }
}

pub(super) fn take_account_response(
    items: &mut Items<'_>,
    kind: u8,
) -> Result<AccountResponse, FrameError> {
    Ok(match kind {
        ACCOUNTS => AccountResponse::Accounts(items.next("Accounts.accounts")?),
        OUTCOME => AccountResponse::Outcome(items.next("PutOutcome.outcome")?),
        VIRTUAL_HOSTS => AccountResponse::VirtualHosts(items.next("VirtualHosts.hosts")?),
        DELETION => AccountResponse::Deletion {
            existed: items.next("VirtualHostDeletion.existed")?,
            finished: items.next("VirtualHostDeletion.finished")?,
        },
        POLICY_DETAILS => AccountResponse::PolicyDetails(items.next("PolicyDetails.policies")?),
        TOKEN_RENEWED => {
            AccountResponse::TokenRenewed { valid_ms: items.next("TokenRenewed.valid_ms")? }
        }
        PARAMETERS => AccountResponse::Parameters(items.next("Parameters.parameters")?),
        kind => return Err(unknown("response", kind)),
    })
}
