//! Requests and responses about accounts, virtual hosts and policy details.

use bellwether_protocol::client::*;
use bellwether_protocol::secret::{HashAlgorithm, PasswordHash, Secret};

use super::{name, permissions, policy};

fn secret() -> Secret {
    PasswordHash::of(HashAlgorithm::Md5, *b"salt", "pencil").into()
}

fn grant() -> Grant {
    Grant::converted(name("/"), permissions(), permissions())
}

fn options() -> VirtualHostOptions {
    let mut options = VirtualHostOptions::default();
    options.description = "d".into();
    options.tags = vec!["t".into()];
    options.default_queue_type = Some("quorum".into());
    options
}

fn details() -> PolicyDetails {
    let mut details = PolicyDetails::from(policy());
    details.apply_to = Some(ApplyTo::Queues);
    details.source = Some("{}".into());
    details
}

fn parameter() -> Parameter {
    let mut parameter = Parameter::new(Component::Shovel, name("s"), "{}".into());
    parameter.owner = Some(name("ann"));
    parameter
}

pub fn requests() -> Vec<(&'static str, Request)> {
    let put = |put| AccountRequest::Put { put: Box::new(put), dry_run: false };
    let mut stopped = parameter();
    stopped.is_stopped = true;
    let mut update = AccountUpdate::new(name("ann"));
    update.secret = Some(secret());
    update.tags = Some(vec![tag::MANAGEMENT.into()]);
    let mut limited = AccountUpdate::new(name("ann"));
    limited.limits = vec![("a".into(), Some(2))];
    let mut rotation = AccountUpdate::new(name("ann"));
    rotation.keep_old_ms = Some(9);
    let mut batch = PolicyBatch::default();
    batch.operator_policies = vec![(name("c"), "{}".into())];
    batch.staged_for = Some(vec![name("q")]);
    let requests = [
        ("PutAccountKeepingOld", put(Put::Account(rotation))),
        ("PutAccountWithLimits", put(Put::Account(limited))),
        ("ListLimits", AccountRequest::ListLimits),
        ("ListAccounts", AccountRequest::ListAccounts { after: Some(name("ann")), secrets: true }),
        ("GetAccount", AccountRequest::GetAccount { user: None, secrets: false }),
        ("PutAccount", put(Put::Account(update))),
        ("PutGrant", put(Put::Grant(name("ann"), grant()))),
        ("PutVirtualHost", put(Put::VirtualHost(name("v"), Some(options())))),
        ("PutPolicy", put(Put::Policy(details()))),
        ("PutPolicies", put(Put::Policies(batch))),
        ("ListVirtualHosts", AccountRequest::ListVirtualHosts { after: None }),
        ("DeleteVirtualHost", AccountRequest::DeleteVirtualHost(name("v"))),
        ("RenewToken", AccountRequest::RenewToken("t".to_owned().into())),
        ("ListPolicyDetails", AccountRequest::ListPolicyDetails),
        ("GetVirtualHost", AccountRequest::GetVirtualHost(name("v"))),
        ("ListParameters", AccountRequest::ListParameters { secrets: true }),
        (
            "PutParameter",
            AccountRequest::PutParameter { parameter: Box::new(parameter()), dry_run: false },
        ),
        (
            "PutStoppedParameter",
            AccountRequest::PutParameter { parameter: Box::new(stopped), dry_run: false },
        ),
        ("DeleteParameter", AccountRequest::DeleteParameter(Component::UpstreamSet, name("s"))),
        ("RestartLinks", AccountRequest::RestartLinks(Component::Upstream, name("s"))),
    ];
    requests.map(|(name, request)| (name, Request::Accounts(request))).into()
}

pub fn responses() -> Vec<(&'static str, Response)> {
    let mut account = Account::new(name("ann"));
    account.grants = vec![grant()];
    account.has_password = true;
    account.secret = Some(secret());
    let mut rotated = Account::new(name("ann"));
    rotated.old_password_until_ms = Some(9);
    let host = VirtualHostSummary::new(name("v"), options());
    let responses = [
        ("Accounts", AccountResponse::Accounts(vec![account])),
        ("AccountsWithOldPassword", AccountResponse::Accounts(vec![rotated])),
        ("PutOutcome", AccountResponse::Outcome(PutOutcome::Updated)),
        ("VirtualHosts", AccountResponse::VirtualHosts(vec![host])),
        ("TokenRenewed", AccountResponse::TokenRenewed { valid_ms: 9 }),
        ("VirtualHostDeletion", AccountResponse::Deletion { existed: true, finished: false }),
        ("PolicyDetails", AccountResponse::PolicyDetails(vec![details()])),
        ("Parameters", AccountResponse::Parameters(vec![parameter()])),
    ];
    responses.map(|(name, response)| (name, Response::Accounts(response))).into()
}
