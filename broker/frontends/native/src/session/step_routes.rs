//! Admits and routes the messages of a step. Once the step is committed nobody can be told of a
//! refusal, so everything that a target would refuse for good is refused here.

use bellwether_cluster::metadata::now_ms;
use bellwether_log::StepAddress;
use bellwether_protocol::client::{Publish, StepPublish};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::groups::GROUP_KEY_BYTES_MAX;
use bellwether_protocol::hidden_headers::mark_as_copies;
use bellwether_protocol::ids::{ProducerHandle, QueueId, Seq};
use bellwether_protocol::message::{DELAY_MS_MAX, MessageBlock};
use bellwether_protocol::names::RoutingKey;
use bellwether_routing::Targets;
use bellwether_shard::names::QueueKind;
use bellwether_shard::publish::CachedRoute;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Session, subscribers};

/// Maximum targets across the routes of one step, which take 1 MiB in its record.
const STEP_TARGETS_MAX: usize = 65_536;

/// A step's messages in order, in runs with the same address and targets.
pub(super) struct RoutedStep(Vec<(Publish, Vec<QueueId>)>);

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// An error that is worth retrying means that this broker cannot route the step at the moment.
    pub(super) fn route_step(
        &mut self,
        publishes: &[StepPublish],
    ) -> Result<RoutedStep, ErrorBody> {
        let mut routed = Vec::with_capacity(publishes.len());
        let mut target_count = 0;
        for whole in publishes {
            let mut rest = whole.messages.clone();
            while let Some((routing_key, messages)) = rest.split_by_key(&whole.routing_key) {
                let mut publish = as_publish(whole, routing_key, messages);
                for (count, Targets { queues, .. }) in self.route_part(whole, &mut publish)? {
                    let messages = publish.messages.split_to(count);
                    let run = as_publish(whole, publish.routing_key.clone(), messages);
                    self.check_targets(&run, &queues)?;
                    target_count += queues.len();
                    if target_count > STEP_TARGETS_MAX {
                        return Err(too_many_targets());
                    }
                    routed.push((run, queues));
                }
            }
        }
        Ok(RoutedStep(routed))
    }

    /// Counts the messages as published, and returns those that have a route.
    pub(super) fn count_step(&mut self, routed: RoutedStep) -> Vec<(StepAddress, MessageBlock)> {
        let (catalog, metrics) = (&self.service.catalog, &self.service.metrics);
        let mut parts = Vec::with_capacity(routed.0.len());
        for (publish, targets) in routed.0 {
            let count = publish.messages.count();
            self.publishing.count_step_publish(&publish, count, targets.len());
            metrics.published_messages.add(count.into());
            metrics.published_bytes.add(publish.messages.len() as u64);
            if targets.is_empty() {
                metrics.unroutable_messages.add(count.into());
                continue;
            }
            self.registration.as_ref().inspect(|listed| listed.published_to(&targets));
            let Publish { exchange, routing_key, messages, mandatory, .. } = publish;
            let is_mandatory = mandatory
                && !exchange.is_default()
                && targets.iter().any(|target| catalog.is_delay_queue(*target));
            parts.push((StepAddress { exchange, routing_key, targets, is_mandatory }, messages));
        }
        parts
    }

    /// Whether a message asks to be retained before the virtual host's first subscription.
    pub(super) fn step_awaits_topic_log(&self, publish: &StepPublish) -> bool {
        let (exchange, topology) = (&publish.exchange, &self.service.topology);
        !exchange.is_default()
            && self.service.catalog.leads_to_topics(&self.host, exchange)
            && publish.messages.iter().any(|message| {
                topology.cannot_retain_yet(&self.host, exchange, message.headers.as_ref())
            })
    }

    /// Whether a scheduled message may be for topic subscribers, who have no delay queue yet.
    pub(super) fn step_awaits_delay_queue(&self, publish: &StepPublish) -> bool {
        let (catalog, host) = (&self.service.catalog, &self.host);
        catalog.leads_to_topics(host, &publish.exchange)
            && subscribers::awaits_delay_queue(
                catalog,
                host,
                &publish.messages,
                &CachedRoute::ByHeaders,
            )
    }

    /// Admits the messages of `whole` that have one routing key. Returns their runs with their targets.
    fn route_part(
        &mut self,
        whole: &StepPublish,
        publish: &mut Publish,
    ) -> Result<Vec<(u32, Targets)>, ErrorBody> {
        let permit = self.admission.cached_address(&publish.exchange, &publish.routing_key)?;
        self.admission.block(&mut publish.messages)?;
        publish.messages.check_properties()?;
        if self.waits_for_routes() {
            let text = "this broker may lack the latest bindings";
            return Err(ErrorBody::not_done(ErrorCode::NotLeader, text));
        }
        if self.step_awaits_topic_log(whole) {
            return Err(subscribers::not_created("topic log"));
        }
        let (catalog, host) = (&self.service.catalog, &self.host);
        let Publish { exchange, routing_key, messages, .. } = &*publish;
        let look_up = || catalog.route_with_limit(host, exchange, routing_key);
        let routes = &mut self.publishing.routes;
        let route = routes.route(catalog.routing_version(), exchange, routing_key, look_up)?;
        let mut runs = match &route {
            CachedRoute::To(targets) | CachedRoute::InRuns(targets, _) => {
                vec![(messages.count(), Targets::clone(targets))]
            }
            CachedRoute::ByHeaders => {
                catalog.route_each(host, exchange, routing_key, messages, None)?
            }
        };
        let mut end = 0;
        for (count, to) in &mut runs {
            end += *count;
            if permit.spares_subscribers() {
                subscribers::restrict(&self.admission, publish, end - *count..end, to)?;
            }
            if publish.mandatory {
                self.check_is_wanted(publish, to)?;
            }
        }
        if !subscribers::may_reach(catalog, host, &route) {
            return Ok(runs);
        }
        mark_as_copies(&mut publish.messages);
        match publish.messages.has_schedules() {
            true => subscribers::delay(catalog, host, publish, runs),
            false => Ok(runs),
        }
    }

    fn check_is_wanted(&self, publish: &Publish, to: &Targets) -> Result<(), ErrorBody> {
        let (catalog, Publish { exchange, routing_key, .. }) = (&self.service.catalog, publish);
        if catalog.awaits_subscribers(&to.queues) {
            let text = "this broker has yet to read the topic subscriptions";
            return Err(ErrorBody::not_done(ErrorCode::NotLeader, text));
        }
        if !to.queues.is_empty() && !subscribers::is_unwanted(catalog, to, routing_key, publish) {
            return Ok(());
        }
        let text = format!(
            "exchange {exchange} routes the key {routing_key:?} to no queue, so the step was not \
             done; bind a queue, or let the step drop such messages"
        );
        Err(ErrorBody::not_done(ErrorCode::Unroutable, text))
    }

    fn check_targets(&self, publish: &Publish, queues: &[QueueId]) -> Result<(), ErrorBody> {
        let Publish { exchange, routing_key, messages, .. } = publish;
        let headers = messages.iter().filter_map(|message| message.headers);
        for large in headers.filter(|headers| headers.len() > GROUP_KEY_BYTES_MAX) {
            self.service.catalog.check_group_keys(queues, &large)?;
        }
        let schedules = (!messages.is_plain()).then(|| messages.schedules().flatten());
        let delays = schedules.into_iter().flatten().map(|schedule| schedule.delay_ms(now_ms()));
        let delay_ms = delays.max().unwrap_or(0);
        let mut kinds = queues.iter().map(|queue| QueueKind::of(*queue));
        let text = if kinds.clone().any(|kind| kind.is_reply()) {
            format!(
                "{routing_key} is a reply queue, which a step cannot reach; reply with a publish"
            )
        } else if delay_ms > DELAY_MS_MAX {
            format!(
                "a message is due in {delay_ms} ms; at most {DELAY_MS_MAX} are allowed (ten years)"
            )
        } else if delay_ms > 0 && exchange.is_default() && kinds.any(|kind| kind.is_stream()) {
            format!(
                "stream {routing_key} cannot hold scheduled messages; publish them through a \
                 delayed exchange"
            )
        } else {
            return Ok(());
        };
        Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
    }
}

/// Messages of `whole` in the form that the rules for publishes take. They have no producer.
fn as_publish(whole: &StepPublish, routing_key: RoutingKey, messages: MessageBlock) -> Publish {
    Publish {
        producer: ProducerHandle(0),
        first: Seq(1),
        resent: false,
        exchange: whole.exchange.clone(),
        routing_key,
        messages,
        mandatory: whole.mandatory,
        route: None,
        waited_ms: 0,
        expected_route: None,
        age_ms: None,
        is_retry: None,
    }
}

fn too_many_targets() -> ErrorBody {
    let text = format!(
        "the routes of a step may have {STEP_TARGETS_MAX} queues in all; publish fewer messages per \
         step, or through a queue that a second stage fans out"
    );
    ErrorBody::not_done(ErrorCode::LimitReached, text)
}
