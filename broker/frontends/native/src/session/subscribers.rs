//! Native publishes that reach MQTT and STOMP topic subscribers. A topic log delivers at once, so
//! the subscribers' copy of a scheduled message waits in the delay queue of `amq.topic` (G15).

use std::ops::Range;

use bellwether_admission::Admission;
use bellwether_cluster::metadata::Catalog;
use bellwether_protocol::client::Publish;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{RoutingKey, VirtualHost};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_routing::Targets;
use bellwether_shard::publish::CachedRoute;

/// Consecutive messages of a frame: their number and their queues.
type Runs = Vec<(u32, Targets)>;

/// Whether a route may include the virtual host's topic log.
pub(super) fn may_reach(catalog: &Catalog, host: &VirtualHost, route: &CachedRoute) -> bool {
    match route {
        CachedRoute::To(targets) | CachedRoute::InRuns(targets, _) => has_topic_log(targets),
        CachedRoute::ByHeaders => catalog.topic_log(host).is_some(),
    }
}

/// Reduces the queues of a frame's `messages` to those that the publisher may reach.
pub(super) fn restrict(
    admission: &Admission,
    publish: &Publish,
    messages: Range<u32>,
    targets: &mut Targets,
) -> Result<(), ErrorBody> {
    let keys = std::slice::from_ref(&publish.routing_key);
    let messages = publish.messages.iter().skip(messages.start as usize).take(messages.len());
    let headers = messages.map(|message| message.headers);
    Ok(admission.restrict(&publish.exchange, keys, headers, &mut targets.queues)?)
}

/// Whether any of the messages would reach no queue and no subscriber, and is not to be retained.
pub(super) fn is_unwanted(
    catalog: &Catalog,
    to: &Targets,
    key: &RoutingKey,
    publish: &Publish,
) -> bool {
    let mut messages = publish.messages.iter();
    lacks_queue(to)
        && messages.any(|message| catalog.is_unwanted(&to.queues, [key], message.headers.as_ref()))
}

/// Whether a route has no queue besides the topic log.
pub(super) fn lacks_queue(to: &Targets) -> bool {
    to.queues.iter().all(|queue| is_topic_log_id(*queue))
}

/// Whether these messages must wait for the creation of the delay queue.
pub(super) fn awaits_delay_queue(
    catalog: &Catalog,
    host: &VirtualHost,
    messages: &MessageBlock,
    route: &CachedRoute,
) -> bool {
    !messages.is_plain()
        && may_reach(catalog, host, route)
        && messages.has_schedules()
        && matches!(catalog.subscriber_delay_queue(host), Ok(None))
}

/// Routes a frame's scheduled messages to the delay queue in place of the topic log.
pub(super) fn delay(
    catalog: &Catalog,
    host: &VirtualHost,
    publish: &Publish,
    runs: Runs,
) -> Result<Runs, ErrorBody> {
    let found = catalog
        .subscriber_delay_queue(host)
        .and_then(|queue| queue.ok_or_else(|| not_created("delay queue")));
    replace_topic_log(&publish.messages, runs, |log| match &found {
        Ok(queue) => Ok(Some(*queue)),
        // An application that schedules only for its queues goes on working.
        Err(_) if reaches_nobody(catalog, log, publish) => Ok(None),
        Err(error) => Err(error.clone()),
    })
}

/// Whether the topic log would neither deliver nor retain any of the scheduled messages.
fn reaches_nobody(catalog: &Catalog, log: QueueId, publish: &Publish) -> bool {
    let Publish { messages, routing_key, .. } = publish;
    let mut scheduled = messages.iter().zip(messages.schedules()).filter(|(_, at)| at.is_some());
    scheduled
        .all(|(message, _)| catalog.is_unwanted(&[log], [routing_key], message.headers.as_ref()))
}

pub(super) fn not_created(what: &str) -> ErrorBody {
    let text = format!(
        "the {what} for MQTT and STOMP subscribers could not be created; check the \
         coordinator and the limits on queues, and try again"
    );
    ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text)
}

/// The stamps stay, because a resent message has the same schedule and so the same route (G7).
fn replace_topic_log(
    messages: &MessageBlock,
    runs: Runs,
    replacement: impl Fn(QueueId) -> Result<Option<QueueId>, ErrorBody>,
) -> Result<Runs, ErrorBody> {
    let mut are_scheduled = messages.schedules().map(|schedule| schedule.is_some());
    let mut replaced = Runs::new();
    for (count, targets) in runs {
        let run: Vec<bool> = are_scheduled.by_ref().take(count as usize).collect();
        let log_at = targets.queues.iter().position(|queue| is_topic_log_id(*queue));
        for alike in run.chunk_by(|one, next| one == next) {
            let mut targets = targets.clone();
            if let Some(at) = log_at.filter(|_| alike[0]) {
                let log = targets.queues.remove(at);
                targets.queues.extend(replacement(log)?);
            }
            replaced.push((alike.len() as u32, targets));
        }
    }
    Ok(replaced)
}

fn has_topic_log(targets: &Targets) -> bool {
    targets.queues.iter().any(|queue| is_topic_log_id(*queue))
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::message::{Properties, Schedule};
    use bellwether_protocol::topic_log;
    use uuid::Uuid;

    use super::*;

    const ARCHIVE: QueueId = QueueId(Uuid::from_u128(1));
    const DELAY_QUEUE: QueueId = QueueId(Uuid::from_u128(2));

    #[test]
    fn only_the_scheduled_messages_of_a_frame_bypass_the_topic_log() {
        let log = topic_log::id(1);
        let later = Some(Schedule::After(1));
        let mut block = MessageBlock::builder();
        for schedule in [None, later, later, None, later] {
            block.push_scheduled(None, b"", Properties::default(), schedule);
        }
        let to = |queues: &[QueueId]| Targets { queues: queues.to_vec(), stamp: 7 };
        let runs = vec![(4, to(&[ARCHIVE, log])), (1, to(&[ARCHIVE]))];
        let replaced = replace_topic_log(&block.finish(), runs, |_| Ok(Some(DELAY_QUEUE)));
        let expected = [
            (1, to(&[ARCHIVE, log])),
            (2, to(&[ARCHIVE, DELAY_QUEUE])),
            (1, to(&[ARCHIVE, log])),
            (1, to(&[ARCHIVE])),
        ];
        assert_eq!(replaced.unwrap(), expected);
    }
}
