//! Executes the requests that concern the cluster rather than one connection: declarations,
//! listings and administration.

use bellwether_admission::{Admission, AdmittedRequest};
use bellwether_cluster::auth::Rights;
use bellwether_cluster::metadata::Catalog;
use bellwether_cluster::stats::Scan;
use bellwether_coordinator::users::UserChange;
use bellwether_protocol::client::{
    BacklogRequest, Binding, Destination, Drain, ExchangeSummary, QueueBinding, Request, Response,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::shard::input::ShardInput;

use super::shard_requests::{ask_shard, find_led_queue};
use super::{Service, operator_requests};

pub(super) async fn execute(
    service: &Service,
    host: &VirtualHost,
    admitted: AdmittedRequest,
) -> Result<Response, ErrorBody> {
    for exchange in admitted.needed_exchanges() {
        service.topology.store_built_in(host, exchange).await?;
    }
    let admission = admitted.admission().clone();
    admitted.execute(|request| dispatch(service, host, &admission, request)).await
}

async fn dispatch(
    service: &Service,
    host: &VirtualHost,
    admission: &Admission,
    request: Request,
) -> Result<Response, ErrorBody> {
    let rights: &Rights = admission.rights();
    let catalog = &service.catalog;
    let declarations = &service.declarations;
    let topology = &service.topology;
    if request.rules().needs_catalog && !catalog.is_complete() {
        return Err(catalog_not_loaded());
    }
    let done = |()| Response::Done;
    match request {
        Request::DeclareExchange { exchange, options } => {
            topology.declare_exchange(host, &exchange, options).await.map(done)
        }
        Request::DeleteExchange { exchange, if_unused } => {
            topology.delete_exchange(host, &exchange, if_unused).await.map(done)
        }
        Request::ListExchanges => {
            let exchanges = exchanges(catalog, host, rights).into_iter();
            Ok(Response::Exchanges(exchanges.map(|one| (one.name, one.options.kind)).collect()))
        }
        Request::DescribeExchanges => {
            Ok(Response::ExchangeSummaries(exchanges(catalog, host, rights)))
        }
        Request::DeclareQueue { queue, options } => {
            topology.declare_queue(host, &queue, options).await
        }
        Request::DeleteQueue { queue, if_unused, if_empty } => {
            delete_queue(service, host, &queue, if_unused, if_empty).await
        }
        Request::PurgeQueue { queue } => purge_queue(service, host, &queue).await,
        Request::UpdateQueue { queue, values, earlier_values } => {
            let update = topology.update_queue(host, &queue, &values, earlier_values.as_deref());
            Box::pin(update).await.map(done)
        }
        Request::PauseQueue { queue, paused } => {
            Box::pin(pause_queue(service, host, &queue, paused)).await
        }
        Request::Backlog(request) => ask_about_backlog(service, host, request).await,
        Request::Sessions(request) => {
            let answer =
                service.topics()?.answer(host, *request, service.frame_limits().frame_bytes_max);
            Ok(Response::Sessions(Box::new(Box::pin(answer).await?)))
        }
        Request::Backup(request) => {
            let response = Box::pin(super::backup::execute(service, host, *request)).await?;
            Ok(Response::Backup(Box::new(response)))
        }
        Request::Partitions(request) => {
            Box::pin(super::partitions::execute(service, admission, *request)).await
        }
        Request::Salvage(request) => {
            let report = Box::pin(service.salvager()?.execute(host, *request)).await?;
            Ok(Response::Salvaged(Box::new(report)))
        }
        Request::Leftovers(request) => {
            let result = Box::pin(service.salvager()?.leftovers().execute(host, *request)).await?;
            Ok(Response::Leftovers(Box::new(result)))
        }
        Request::Recovery(request) => {
            let result = Box::pin(service.salvager()?.leftovers().recover(host, request)).await?;
            Ok(Response::Recovery(Box::new(result)))
        }
        Request::ReadRemnant(_) if !service.serves_relay => Err(super::relay::not_a_relay()),
        Request::ReadRemnant(request) => {
            Box::pin(service.salvager()?.read_remnant(request)).await.map(Response::Remnant)
        }
        Request::Browse(browse) => super::browse::browse(service, host, browse).await,
        Request::ListQueues { after, limit } => {
            let shown = |name: &QueueName| rights.can_see(name.as_str());
            Ok(Response::Queues(catalog.queues(host, after, limit, shown).await))
        }
        Request::DescribeQueue { queue } => describe_queue(service, host, &queue).await,
        Request::Bind(binding) => topology.bind(host, &binding).await.map(done),
        Request::Unbind(binding) => topology.unbind(host, &[binding]).await.map(done),
        Request::ScanBindings { query, after } => {
            let scan = Scan::new(catalog, host, rights, &query)?;
            let run = Box::pin(scan.bindings(after.map(|binding| *binding))).await;
            Ok(Response::ScannedBindings(Box::new(run)))
        }
        Request::ScanExchanges { query, after } => {
            let scan = Scan::new(catalog, host, rights, &query)?;
            Ok(Response::ScannedExchanges(Box::new(Box::pin(scan.exchanges(after)).await)))
        }
        Request::ListAllBindings { destination } => {
            Ok(Response::AllBindings(bindings(catalog, host, rights, destination.as_ref())))
        }
        Request::ListBindings { queue } => {
            let queue = queue.map(Destination::Queue);
            let plain = bindings(catalog, host, rights, queue.as_ref()).into_iter();
            Ok(Response::Bindings(plain.filter_map(queue_binding).collect()))
        }
        Request::ListDefinitions { after, limit } => Ok(Response::Definitions(
            catalog.definitions(host, after.as_ref(), limit, |name| rights.can_see(name)),
        )),
        Request::Amqp(request) => {
            super::amqp_declarations::execute(topology, host, rights, request).await
        }
        Request::Accounts(request) => {
            Box::pin(super::accounts::execute(service, host, rights, request))
                .await
                .map(Response::Accounts)
        }
        Request::DryRun(dry_run) => super::dry_run::execute(service, host, dry_run).await,
        Request::Stats(request) => {
            let answer = service.statistics()?.answer_client(host, rights, request);
            Box::pin(answer).await.map(Response::Stats)
        }
        Request::CountObjects => Ok(Response::Counted(catalog.quota_usage())),
        Request::ListPolicies => Ok(Response::Policies(catalog.policies(host))),
        Request::SetPolicy(policy) => {
            declarations.set_policy(host, policy).await?;
            service.topology.propagate().await;
            Ok(Response::Done)
        }
        Request::DeletePolicy { policy } => {
            declarations.delete_policy(host, &policy).await?;
            service.topology.propagate().await;
            Ok(Response::Done)
        }
        Request::ListSettings => {
            let settings = declarations.cluster_settings().await?;
            Ok(Response::Settings(settings.into_iter().collect()))
        }
        Request::ChangeSetting { key, value } => change_setting(service, key, value).await,
        Request::Drain { broker, drain } => {
            declarations.drain(broker, drain, false).await.map(done)
        }
        Request::Retire { broker } => {
            declarations.drain(broker, Some(Drain::Copies), true).await.map(done)
        }
        Request::FinalizeUpgrade => declarations.finalize_upgrade().await,
        Request::ClearTaint { queue, epoch } => {
            declarations.clear_taint(host, &queue, epoch, rights.user_name()).await.map(done)
        }
        Request::MoveProgress => Ok(Response::MoveProgress(service.balancer()?.progress())),
        Request::Plan => {
            let (moves, more) = Box::pin(service.balancer()?.planned_moves()).await?;
            Ok(Response::Plan { moves, more })
        }
        Request::Balance { preview } => {
            let report = match service.serves_relay {
                true => Box::pin(service.balancer()?.local_report(preview)).await?,
                false => Box::pin(service.balancer()?.report(preview)).await?,
            };
            Ok(Response::Balance(Box::new(report)))
        }
        Request::PlaceQueue { queue, change } => {
            let placing = service.balancer()?.place_queue(host, &queue, &change);
            Box::pin(placing).await.map(Response::Placement)
        }
        Request::ReportLoad { .. } if !service.serves_relay => Err(super::relay::not_a_relay()),
        Request::ReportLoad { short_of_space } => {
            Box::pin(service.balancer()?.own_load(short_of_space)).await.map(Response::Load)
        }
        Request::Stuck { suppose, limit } => {
            catalog.placements().stuck(suppose, limit).await.map(Response::Stuck)
        }
        Request::AddUser { .. }
        | Request::SetPassword { .. }
        | Request::DeleteUser { .. }
        | Request::ListUsers
        | Request::SetTags { .. }
        | Request::ListCredentials
        | Request::SetPermissions { .. } => execute_user_request(service, request).await,
        Request::ClusterStatus => Ok(Response::Cluster(catalog.status())),
        Request::QueueCondition { .. }
        | Request::ReplicaStatus { .. }
        | Request::Elections { .. }
        | Request::BrokerConditions { .. }
        | Request::Recover(_)
        | Request::BlockedTransfers { .. }
        | Request::IndexOverruns { .. }
        | Request::Attention { .. } => operator_requests::execute(service, host, request).await,
        Request::AttachProducer { .. }
        | Request::DetachProducer { .. }
        | Request::AttachConsumer { .. }
        | Request::DeclareExclusive
        | Request::BrokerStop { .. }
        | Request::DeclareEphemeral { .. }
        | Request::DeleteEphemeral { .. }
        | Request::Relay(_)
        | Request::AttachConsumerWith(_)
        | Request::AttachReader(_)
        | Request::AttachConsumerWithHistory(..)
        | Request::Pull { .. }
        | Request::Extend(_)
        | Request::Release(_)
        | Request::Take { .. }
        | Request::DetachConsumer { .. } => {
            let text = "internal error: a connection-level request reached the cluster request \
                        handler; please report this";
            Err(ErrorBody::not_done(ErrorCode::Internal, text))
        }
    }
}

/// Only the queue's leader deletes it, unless the queue is stopped.
async fn delete_queue(
    service: &Service,
    host: &VirtualHost,
    queue: &QueueName,
    if_unused: bool,
    if_empty: bool,
) -> Result<Response, ErrorBody> {
    if let Err(error) = find_led_queue(service, host, queue).await
        && error.code != ErrorCode::QueueStopped
    {
        return Err(error);
    }
    service.topology.delete_led_queue(host, queue, if_unused, if_empty).await?;
    Ok(Response::Done)
}

async fn purge_queue(
    service: &Service,
    host: &VirtualHost,
    name: &QueueName,
) -> Result<Response, ErrorBody> {
    let purge = |queue, reply| ShardInput::Purge { queue, reply };
    let (_, messages) = ask_shard(service, host, name, Outcome::Unknown, purge).await?;
    Ok(Response::Purged { messages })
}

/// The leader answers, so that it has the change by then. Its possible successors load it too.
async fn pause_queue(
    service: &Service,
    host: &VirtualHost,
    name: &QueueName,
    paused: bool,
) -> Result<Response, ErrorBody> {
    let queue = find_led_queue(service, host, name).await?;
    service.declarations.set_paused(queue, paused).await?;
    service.topology.propagate().await;
    Ok(Response::Done)
}

async fn ask_about_backlog(
    service: &Service,
    host: &VirtualHost,
    request: BacklogRequest,
) -> Result<Response, ErrorBody> {
    let late_outcome = if request.is_change() { Outcome::Unknown } else { Outcome::NotDone };
    let name = request.queue().clone();
    let ask = |queue, reply| ShardInput::Backlog { queue, request: Box::new(request), reply };
    let (_, response) = ask_shard(service, host, &name, late_outcome, ask).await?;
    Ok(Response::Backlog(response))
}

async fn describe_queue(
    service: &Service,
    host: &VirtualHost,
    name: &QueueName,
) -> Result<Response, ErrorBody> {
    let describe = |queue, reply| ShardInput::Describe { queue, reply };
    let (id, counts) = ask_shard(service, host, name, Outcome::NotDone, describe).await?;
    let Some(summary) = service.catalog.summary(id) else {
        return Err(service.catalog.not_leader(id, name));
    };
    Ok(Response::Queue { summary: Box::new(summary), counts: Box::new(counts) })
}

/// Sets a cluster setting, or unsets it if `value` is `None`.
async fn change_setting(
    service: &Service,
    key: String,
    value: Option<String>,
) -> Result<Response, ErrorBody> {
    let declarations = &service.declarations;
    if let Err(why) = service.settings.validate(&key, value.as_deref()) {
        // Any stored setting can be unset, including one that only a later version knows.
        let unsets_stored =
            value.is_none() && declarations.cluster_settings().await?.contains_key(&key);
        if !unsets_stored {
            return Err(ErrorBody::not_done(ErrorCode::SettingRefused, why));
        }
    }
    let changes_routes = service.catalog.check_route_change(&key, value.as_deref())?;
    let concerns_sessions = key.starts_with("mqtt-") && !changes_routes;
    let config = service.catalog.broker_config();
    declarations.change_setting(key, value).await?;
    if concerns_sessions {
        service.catalog.await_reload(&config).await;
        service.catalog.await_session_limits().await;
    }
    if changes_routes {
        service.topology.propagate().await;
    }
    Ok(Response::Done)
}

/// The exchanges that are visible to the user.
fn exchanges(catalog: &Catalog, host: &VirtualHost, rights: &Rights) -> Vec<ExchangeSummary> {
    let mut exchanges = catalog.exchanges(host);
    exchanges.retain(|one| one.name.is_default() || rights.can_see(one.name.as_str()));
    exchanges
}

/// The bindings whose source and destination are both visible to the user.
fn bindings(
    catalog: &Catalog,
    host: &VirtualHost,
    rights: &Rights,
    end: Option<&Destination>,
) -> Vec<Binding> {
    let mut bindings = catalog.bindings(host, end);
    bindings.retain(|binding| {
        rights.can_see(binding.destination.name()) && rights.can_see(binding.exchange.as_str())
    });
    bindings
}

/// Converts a binding to the original listing format, which has only queue bindings without
/// arguments.
fn queue_binding(binding: Binding) -> Option<QueueBinding> {
    let Binding { exchange, destination, routing_key, arguments } = binding;
    let queue = destination.queue().filter(|_| arguments.is_empty())?.clone();
    Some(QueueBinding { exchange, queue, routing_key })
}

fn catalog_not_loaded() -> ErrorBody {
    let text = "this broker has just started and has not yet loaded the catalog from the coordinator; try again";
    ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text)
}

/// Executes a user management request. The caller has already checked the administrator tag.
async fn execute_user_request(service: &Service, request: Request) -> Result<Response, ErrorBody> {
    let catalog = &service.catalog;
    let declarations = &service.declarations;
    let mut keep_administrator = true;
    let (user, change) = match request {
        Request::AddUser { user, credentials, tags } => {
            (user, UserChange::Add { credentials, tags: tags.into_iter().collect() })
        }
        Request::SetPassword { user, credentials } => (user, UserChange::SetPassword(credentials)),
        Request::DeleteUser { user, force } => {
            keep_administrator = !force;
            (user, UserChange::Delete)
        }
        Request::SetTags { user, tags, force } => {
            keep_administrator = !force;
            (user, UserChange::SetTags(tags.into_iter().collect()))
        }
        Request::ListCredentials => {
            return Ok(Response::Credentials(catalog.users()?.all_credentials()));
        }
        Request::SetPermissions { user, virtual_host, permissions } => {
            (user, UserChange::SetPermissions(virtual_host, permissions))
        }
        _ => return Ok(Response::Users(catalog.users()?.list())),
    };
    declarations.change_user(&user, &change, keep_administrator).await?;
    // The user may log in through another broker right after the answer.
    service.topology.propagate().await;
    Ok(Response::Done)
}
