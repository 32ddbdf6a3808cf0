//! Dry runs: whether this broker would refuse a declaration, or a backlog published to a queue.

use bellwether_protocol::client::{Backlog, DryRun, QueueCounts, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::shard::input::ShardInput;

use super::Service;
use super::amqp_declarations::to_record;
use super::shard_requests::ask_shard;

pub(super) async fn execute(
    service: &Service,
    host: &VirtualHost,
    dry_run: DryRun,
) -> Result<Response, ErrorBody> {
    let declarations = &service.declarations;
    let mut quotas = Vec::new();
    match dry_run {
        DryRun::DeclareQueue { queue, options, amqp } => {
            let amqp = amqp.as_ref().map(to_record).transpose()?;
            declarations.dry_run_queue(host, &queue, options, amqp.as_ref())?;
        }
        DryRun::DeclareExchange { exchange, options, amqp } => {
            let amqp = amqp.as_ref().map(to_record).transpose()?;
            declarations.dry_run_exchange(&exchange, &options, amqp.as_ref())?;
        }
        DryRun::Bind(binding) => quotas.push(declarations.dry_run_binding(&binding)?),
        DryRun::SetPolicy(policy) => declarations.dry_run_policy(policy)?,
        DryRun::ChangeSetting { key } => {
            let refused = |why| ErrorBody::not_done(ErrorCode::SettingRefused, why);
            service.settings.validate(&key, None).map_err(refused)?;
        }
        DryRun::Publish(backlog) => check_backlog(service, host, &backlog).await?,
    }
    Ok(Response::Counted(quotas))
}

async fn check_backlog(
    service: &Service,
    host: &VirtualHost,
    backlog: &Backlog,
) -> Result<(), ErrorBody> {
    let describe = |queue, reply| ShardInput::Describe { queue, reply };
    let (id, counts) = ask_shard(service, host, &backlog.queue, Outcome::NotDone, describe).await?;
    let (needed, limit) = (backlog.size_limit_needed, service.limits.message_bytes_max);
    if needed > limit {
        let text = format!(
            "its largest message needs a message-bytes-max of {needed}, and the limit is {limit}: \
             raise it"
        );
        return Err(ErrorBody::not_done(ErrorCode::MessageTooLarge, text));
    }
    let catalog = &service.catalog;
    let queue =
        catalog.effective_queue(id).ok_or_else(|| catalog.not_leader(id, &backlog.queue))?;
    // A queue that was declared over AMQP counts only bodies.
    let bytes = if queue.amqp.is_some() { backlog.body_bytes } else { backlog.bytes };
    let QueueCounts { ready, bytes: held_bytes, consumers, .. } = counts;
    for (option, limit, total) in [
        ("max_length", queue.limits.max_length, ready.saturating_add(backlog.messages)),
        ("max_bytes", queue.limits.max_bytes, held_bytes.saturating_add(bytes)),
    ] {
        // Consumers make room while the messages arrive.
        let is_exceeded = |limit: &u64| total > *limit && backlog.messages > 0 && consumers == 0;
        if let Some(limit) = limit.filter(is_exceeded) {
            let text = format!(
                "the queue would need a {option} of {total}, and its limit is {limit}: raise the \
                 limit, or start its consumers first"
            );
            return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
        }
    }
    Ok(())
}
