//! Requests about accounts, virtual hosts, policy details and parameters. The caller has checked
//! the tags.

use std::ops::Bound;
use std::pin::pin;
use std::time::Duration;

use bellwether_cluster::auth::{Rights, Users};
use bellwether_cluster::metadata::{Catalog, DeletionStep, ParameterChange};
use bellwether_coordinator::users::UserChange;
use bellwether_protocol::client::{
    Account, AccountRequest, AccountResponse, Component, Put, PutOutcome, VirtualHostSummary,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, UserName, VirtualHost};
use bellwether_shard::names::QueueKind;
use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout_at};

use super::Service;
use super::frame_size::account_size;
use bellwether_frontends_links as links;

/// A page of accounts ends once it has about this many bytes.
const PAGE_BYTES: usize = 256 * 1024;

/// Virtual hosts per page.
const PAGE_HOSTS: usize = 128;

/// How long one request works on the deletion of a virtual host before it reports its progress.
const DELETION_TIME: Duration = Duration::from_secs(5);

/// The pause before a deletion looks again at what is left.
const DELETION_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Queues that one deletion of a virtual host deletes at once.
const QUEUE_DELETES_MAX: usize = 16;

pub(super) async fn execute(
    service: &Service,
    host: &VirtualHost,
    rights: &Rights,
    request: AccountRequest,
) -> Result<AccountResponse, ErrorBody> {
    let catalog = &service.catalog;
    // This also refuses every request until the catalog is loaded.
    let users = catalog.users()?;
    Ok(match request {
        AccountRequest::ListAccounts { after, secrets } => {
            AccountResponse::Accounts(account_page(&users, after.as_ref(), secrets))
        }
        AccountRequest::GetAccount { user, secrets } => {
            let found = user.as_ref().or(rights.user_name()).and_then(|name| users.get(name));
            let account = found.map(|found| {
                let mut account = found.account(secrets);
                let keys = found.record.secret.scram.as_ref().filter(|_| user.is_some());
                account.salt = keys.map(|keys| keys.salt.clone().into());
                account
            });
            AccountResponse::Accounts(account.into_iter().collect())
        }
        AccountRequest::Put { put, dry_run } => {
            AccountResponse::Outcome(execute_put(service, host, *put, dry_run).await?)
        }
        AccountRequest::ListVirtualHosts { after } => {
            let names = catalog.virtual_host_names();
            let from = after.map_or(Bound::Unbounded, Bound::Excluded);
            let names = names.range((from, Bound::Unbounded));
            let visible = names.filter_map(|name| describe(catalog, rights, name));
            AccountResponse::VirtualHosts(visible.take(PAGE_HOSTS).collect())
        }
        AccountRequest::GetVirtualHost(name) => {
            let found = describe(catalog, rights, &name);
            let found = found.filter(|_| catalog.virtual_host_exists(&name));
            AccountResponse::VirtualHosts(found.into_iter().collect())
        }
        AccountRequest::DeleteVirtualHost(name) => delete_virtual_host(service, &name).await?,
        AccountRequest::RenewToken(_) => {
            let text = "a token is renewed only by the connection that logged in with it";
            return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
        }
        AccountRequest::ListPolicyDetails => {
            AccountResponse::PolicyDetails(catalog.policy_details(host))
        }
        AccountRequest::ListParameters { secrets } => {
            // An older client cannot decode the other components.
            let mut all = links::list_parameters(catalog, host, secrets);
            all.retain(|parameter| parameter.component.is_link());
            AccountResponse::Parameters(all)
        }
        AccountRequest::ListLimits => {
            let mut all = links::list_parameters(catalog, host, false);
            all.retain(|parameter| !parameter.component.is_link());
            AccountResponse::Parameters(all)
        }
        AccountRequest::PutParameter { parameter, dry_run } if !parameter.component.is_link() => {
            let outcome =
                service.declarations.put_limit_parameter(host, &parameter, dry_run).await?;
            propagated(service, parameter.component, outcome, dry_run).await
        }
        AccountRequest::PutParameter { parameter, dry_run } => {
            let change = links::admit(catalog, host, rights, &parameter)?;
            let key = (parameter.component, parameter.name.as_str());
            change_parameter(service, host, key, change, dry_run).await?
        }
        AccountRequest::DeleteParameter(component, name) => {
            let change = ParameterChange::Delete { revision: None };
            change_parameter(service, host, (component, name.as_str()), change, false).await?
        }
        AccountRequest::RestartLinks(component, name) => {
            let key = (component, name.as_str());
            change_parameter(service, host, key, ParameterChange::Restart, false).await?
        }
    })
}

fn account_page(users: &Users, after: Option<&UserName>, secrets: bool) -> Vec<Account> {
    let names = users.names_after(after);
    let accounts = names.iter().filter_map(|name| Some(users.get(name)?.account(secrets)));
    let mut bytes = 0;
    let has_room = |account: &Account| {
        let before = bytes;
        bytes += account_size(account);
        before < PAGE_BYTES
    };
    accounts.take_while(has_room).collect()
}

fn describe(catalog: &Catalog, rights: &Rights, host: &VirtualHost) -> Option<VirtualHostSummary> {
    let rights = rights.in_host(host)?;
    Some(catalog.describe_virtual_host(host, |queue| rights.can_see(queue.as_str())))
}

/// Waits for the other brokers, so that a login or a connection through any of them finds the
/// result.
async fn execute_put(
    service: &Service,
    host: &VirtualHost,
    put: Put,
    dry_run: bool,
) -> Result<PutOutcome, ErrorBody> {
    let declarations = &service.declarations;
    // The retry of a policy's write finds no change, but a broker may still route without it (G29).
    let affects_routes = matches!(put, Put::Policy(_) | Put::Policies(_));
    let caps_sessions = matches!(&put, Put::Policies(it) if !it.operator_policies.is_empty());
    let outcome = match put {
        Put::Account(update) => declarations.put_account(update, dry_run).await?,
        Put::Grant(user, grant) => {
            declarations.put_user(&user, &UserChange::Grant(grant), true, dry_run).await?
        }
        Put::VirtualHost(name, options) => {
            declarations.put_virtual_host(&name, options.as_ref(), dry_run).await?
        }
        Put::Policy(policy) => declarations.put_policy(host, policy, dry_run).await?,
        Put::Policies(batch) => declarations.put_policies(host, batch, dry_run).await?,
    };
    if !dry_run && (affects_routes || outcome != PutOutcome::Unchanged) {
        service.topology.propagate().await;
        if caps_sessions {
            service.catalog.await_session_limits().await;
        }
    }
    Ok(outcome)
}

async fn change_parameter(
    service: &Service,
    host: &VirtualHost,
    key: (Component, &str),
    change: ParameterChange,
    dry_run: bool,
) -> Result<AccountResponse, ErrorBody> {
    let outcome = service.declarations.change_parameter(host, key, change, dry_run).await?;
    let (component, _) = key;
    Ok(propagated(service, component, outcome, dry_run).await)
}

async fn propagated(
    service: &Service,
    component: Component,
    outcome: PutOutcome,
    dry_run: bool,
) -> AccountResponse {
    if !dry_run && outcome != PutOutcome::Unchanged {
        service.topology.propagate().await;
        if component == Component::OperatorPolicy {
            service.catalog.await_session_limits().await;
        }
    }
    AccountResponse::Outcome(outcome)
}

async fn delete_virtual_host(
    service: &Service,
    host: &VirtualHost,
) -> Result<AccountResponse, ErrorBody> {
    if !service.declarations.begin_virtual_host_deletion(host).await? {
        return Ok(AccountResponse::Deletion { existed: false, finished: true });
    }
    // Every broker must see the marker before it is removed, or its connections would stay open.
    service.topology.propagate().await;
    // The deletion has begun, so no failure means "not done" any more (G11).
    let partial = |error| ErrorBody { outcome: Outcome::Unknown, ..error };
    let finished = work_on_deletion(service, host).await.map_err(partial)?;
    if finished {
        service.topology.propagate().await;
    }
    Ok(AccountResponse::Deletion { existed: true, finished })
}

/// Returns whether the deletion is finished. Fails if it made no progress in [`DELETION_TIME`].
async fn work_on_deletion(service: &Service, host: &VirtualHost) -> Result<bool, ErrorBody> {
    let deadline = Instant::now() + DELETION_TIME;
    let mut deleted = 0;
    loop {
        let obstacle = match service.declarations.continue_virtual_host_deletion(host).await? {
            DeletionStep::Finished => return Ok(true),
            DeletionStep::Repeat => "it keeps being changed".to_owned(),
            DeletionStep::DeleteQueues(queues) => {
                delete_queues(service, host, queues, deadline, &mut deleted).await
            }
        };
        if Instant::now() >= deadline {
            let text = format!(
                "virtual host {host} is closed but not yet deleted, because {obstacle}; delete it \
                 again to continue"
            );
            return (deleted > 0)
                .then_some(false)
                .ok_or(ErrorBody::unknown(ErrorCode::InUse, text));
        }
        sleep(DELETION_RETRY_DELAY).await;
    }
}

/// Deletes queues until `deadline`, and counts them in `deleted`. Returns why some may be left.
async fn delete_queues(
    service: &Service,
    host: &VirtualHost,
    mut queues: Vec<(QueueName, QueueId)>,
    deadline: Instant,
    deleted: &mut usize,
) -> String {
    // An ephemeral queue is deleted when its connection has closed.
    queues.retain(|(_, id)| !QueueKind::of(*id).is_ephemeral());
    // A queue without a leader takes its slot until the deadline, so it must not block others.
    queues.sort_by_cached_key(|(_, id)| service.catalog.leader_address(*id).is_none());
    let mut obstacle = match queues.first() {
        Some((name, _)) => format!("queue {name} has no working leader"),
        None => "a connection with an ephemeral queue has not closed".to_owned(),
    };
    let delete = |(name, id): (QueueName, QueueId)| async move {
        let result = match &service.relay {
            Some(_) => service.topology.delete_by_id(host, id, false, false).await.map(drop),
            None => super::relay::delete(service, host, id, false, false).await.map(drop),
        };
        result.map_err(|error| format!("queue {name} cannot be deleted: {}", error.message))
    };
    let mut results = pin!(stream::iter(queues).map(delete).buffer_unordered(QUEUE_DELETES_MAX));
    while let Ok(Some(result)) = timeout_at(deadline, results.next()).await {
        match result {
            Ok(()) => *deleted += 1,
            Err(why) => obstacle = why,
        }
    }
    obstacle
}
