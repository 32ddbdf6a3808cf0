//! Requests about accounts, virtual hosts, policy details and parameters, and their responses.

use super::rules::Permission::Compound;
use super::rules::Source::Memory;
use super::rules::{Rules, needs};
use super::{
    Account, AccountUpdate, Component, Grant, LoginData, Parameter, PolicyDetails, PutOutcome,
    VirtualHostOptions, VirtualHostSummary,
};
use crate::frame::FrameError;
use crate::names::{ParameterName, QueueName, UserName, VirtualHost};
use crate::wire::Field::Plain;
use crate::wire::{Emit, Items, wire_struct, wire_table};

wire_table! {
    /// An object to create or update.
    pub enum Put("object to put") {
        /// A user.
        Account(account: AccountUpdate) = 1 | 5 | 6, put: put_account;
        /// A user's permissions in one virtual host.
        Grant(user: UserName, grant: Grant) = 2;
        /// A virtual host. Without options, one that exists keeps those that it has.
        VirtualHost(virtual_host: VirtualHost, options: Option<VirtualHostOptions>) = 3;
        /// A policy in the connection's virtual host.
        Policy(policy: PolicyDetails) = 4;
        /// Several policies and operator policies in the connection's virtual host, as one change.
        Policies(policies: PolicyBatch) = 7;
    }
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

wire_table! {
    /// A request about accounts, virtual hosts or policy details.
    pub enum AccountRequest("request") -> Rules {
        /// Lists a page of accounts by name. An empty page marks the end.
        ListAccounts {
            /// The last name of the previous page.
            after: Option<UserName>,
            /// Include the password verifiers.
            secrets: bool,
        } = 100 => needs(Compound).lookup_if(!secrets, Memory);
        /// Lists one account, or none if it does not exist.
        GetAccount {
            /// The name. `None` is the connection's own user.
            user: Option<UserName>,
            /// Include the password verifiers.
            secrets: bool,
        } = 101 => needs(Compound).lookup_if(!secrets, Memory);
        /// Creates or updates an object.
        Put {
            /// Only report what would happen. The user of a grant need not exist.
            dry_run: bool,
            /// The object.
            put: Box<Put> [inline],
        } = 102 => needs(Compound);
        /// Lists a page of the virtual hosts that the user may see, by name. An empty page marks
        /// the end.
        ListVirtualHosts {
            /// The last name of the previous page.
            after: Option<VirtualHost>,
        } = 103 => needs(Compound).lookup(Memory);
        /// Lists one virtual host, or none if it does not exist or the user may not see it.
        GetVirtualHost(name: VirtualHost) = 106 => needs(Compound).lookup(Memory);
        /// Begins or continues to delete a virtual host with everything in it.
        DeleteVirtualHost(name: VirtualHost) = 104 => needs(Compound);
        /// Lists the policies of the connection's virtual host, by name.
        ListPolicyDetails = 105 => needs(Compound).lookup(Memory);
        /// Lists the parameters with the limits and operator policies of the connection's virtual
        /// host.
        ListLimits as 46, put: put_list_limits => needs(Compound).lookup(Memory);
        /// Lists the parameters that define the links of the connection's virtual host.
        ListParameters {
            /// Include the passwords.
            secrets: bool,
        } = 46, take: take_list_parameters => needs(Compound).lookup_if(!secrets, Memory);
        /// Creates or replaces a parameter.
        PutParameter {
            /// The parameter.
            parameter: Box<Parameter>,
            /// Only report what would happen.
            dry_run: bool,
        } = 47 | 139, put: put_parameter => needs(Compound);
        /// Deletes a parameter, which ends its links.
        DeleteParameter(component: Component, name: ParameterName) = 48 => needs(Compound);
        /// Restarts the links of a shovel or an upstream.
        RestartLinks(component: Component, name: ParameterName) = 49 => needs(Compound);
        /// Replaces the connection's token with another of the same user.
        RenewToken(token: LoginData) = 78 => needs(Compound);
    }
}

wire_table! {
    /// The response to an [`AccountRequest`].
    pub enum AccountResponse("response") {
        /// Accounts, sorted by name.
        Accounts(accounts: Vec<Account>) = 100;
        /// What a put did.
        Outcome(outcome: PutOutcome) = 101;
        /// Virtual hosts, sorted by name.
        VirtualHosts(hosts: Vec<VirtualHostSummary>) = 102;
        /// The progress of a virtual host's deletion.
        Deletion {
            /// Whether the virtual host existed when the request arrived.
            existed: bool,
            /// If false, repeat the request.
            finished: bool,
        } = 103;
        /// Policies, sorted by name.
        PolicyDetails(policies: Vec<PolicyDetails>) = 104;
        /// Parameters, sorted by component and name.
        Parameters(parameters: Vec<Parameter>) = 46;
        /// The connection now has the rights of its new token.
        TokenRenewed {
            /// The time until the token expires.
            valid_ms: u64,
        } = 78;
    }
}

/// A broker that cannot honour a field would skip it, so each such form has a kind of its own.
fn put_account(emit: Emit<'_>, [plain, limited, keeping]: [u8; 3], update: &AccountUpdate) {
    let keeps_password = update.keep_old_ms.is_some() || update.old_password.is_some();
    let kind = match (keeps_password, update.limits.is_empty()) {
        (true, _) => keeping,
        (false, false) => limited,
        (false, true) => plain,
    };
    emit(kind, &[Plain(update)]);
}

fn put_parameter(
    emit: Emit<'_>,
    [running, stopped]: [u8; 2],
    parameter: &Parameter,
    dry_run: &bool,
) {
    let kind = if parameter.is_stopped { stopped } else { running };
    emit(kind, &[Plain(parameter), Plain(dry_run)]);
}

fn put_list_limits(emit: Emit<'_>, [kind]: [u8; 1]) {
    emit(kind, &[Plain(&false), Plain(&true)]);
}

fn take_list_parameters(items: &mut Items<'_>) -> Result<AccountRequest, FrameError> {
    let secrets = items.next("ListParameters.secrets")?;
    Ok(match items.next_or_default("ListParameters.limits")? {
        true => AccountRequest::ListLimits,
        false => AccountRequest::ListParameters { secrets },
    })
}
