//! `attach`: checks what the client asks for, opens the link's node, and answers with what is in
//! effect. A refusal is an answer without the broker's terminus, followed by a `detach` (2.6.3).

use std::task::Waker;

use bellwether_amqp10::condition::{
    INVALID_FIELD, NOT_FOUND, NOT_IMPLEMENTED, RESOURCE_LIMIT_EXCEEDED,
};
use bellwether_amqp10::{
    Address, Attach, DeliveryState, Error, Flow, Map, Modified, Performative, ReceiverSettleMode,
    Role, SenderSettleMode, Source, StreamFilters, Symbol, Target, TargetKind, Value,
};
use futures::FutureExt;
use futures::future::{self, BoxFuture};

use super::nodes::{self, Node, Opened, Reading, Wanted};
use super::requests::REQUEST_BYTES_MAX;
use crate::context::Context;
use bellwether_frontends_common::topology::Client;

/// The capability of a dynamic source for direct reply-to.
const VOLATILE_QUEUE: &str = "rabbitmq:volatile-queue";
/// The capabilities with which a JMS client asks for a topic in place of a queue.
const TOPIC: &str = "topic";
const TEMPORARY_TOPIC: &str = "temporary-topic";
/// The capabilities of a terminus that are confirmed if the client names them.
const CAPABILITIES: [&str; 5] =
    ["queue", "temporary-queue", TOPIC, TEMPORARY_TOPIC, VOLATILE_QUEUE];
const OUTCOMES: [&str; 4] =
    ["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"];
const PRIORITY: &str = "rabbitmq:priority";
/// The longest name or address. Some clients build a name from a container id and both addresses.
const NAME_BYTES_MAX: usize = 4_096;

type Opening = BoxFuture<'static, Result<Opened, Error>>;

pub(super) struct Attaching {
    pub opening: Option<Opening>,
    pub terms: Terms,
    /// The client's latest `flow`, which takes effect once the link is attached.
    pub flow: Option<Flow>,
    answer: Attach,
}

/// What the client's `attach` says about transfers.
pub(super) struct Terms {
    pub handle: u32,
    pub is_settled: bool,
    pub initial_delivery_count: u32,
    /// The largest message that the client accepts.
    pub message_bytes_max: u64,
}

impl Attaching {
    pub fn new(
        attach: &Attach,
        permitted: Result<(), Error>,
        waker: &Waker,
        cx: &Context,
    ) -> Attaching {
        let mut answer = answer(attach, cx.payload_bytes_max());
        let opening = permitted.and_then(|()| check_not_recovering(attach)).and_then(|()| {
            match attach.role {
                Role::Sender => open_target(attach, &mut answer, cx.connection.client.clone()),
                Role::Receiver => open_source(attach, &mut answer, waker, cx),
            }
        });
        let terms = Terms {
            handle: attach.handle,
            is_settled: attach.snd_settle_mode == SenderSettleMode::Settled,
            initial_delivery_count: attach.initial_delivery_count.unwrap_or(0),
            message_bytes_max: attach.max_message_size.filter(|max| *max > 0).unwrap_or(u64::MAX),
        };
        let opening = opening.unwrap_or_else(|error| future::err(error).boxed());
        Attaching { opening: Some(opening), terms, flow: None, answer }
    }

    pub fn keep_flow(&mut self, flow: &Flow) {
        let earlier = self.flow.take().unwrap_or_default();
        self.flow = Some(Flow {
            link_credit: flow.link_credit.or(earlier.link_credit),
            echo: flow.echo || earlier.echo,
            properties: Map::default(),
            ..*flow
        });
    }

    pub fn acceptance(&self, opened: &Opened) -> Performative {
        let mut answer = self.answer.clone();
        match (&opened.node, &mut answer.source, &mut answer.target) {
            (Node::Source(node), Some(source), _) => {
                source.distribution_mode =
                    Some(if node.is_stream() { "copy" } else { "move" }.into());
                if source.dynamic && !is_topic(&source.capabilities) {
                    source.address = opened.dynamic_address();
                }
            }
            (Node::Target(_), _, Some(TargetKind::Node(target)))
                if target.dynamic && !is_topic(&target.capabilities) =>
            {
                target.address = opened.dynamic_address();
            }
            (Node::Management(_), ..) => {
                answer.max_message_size =
                    answer.max_message_size.map(|max| max.min(REQUEST_BYTES_MAX as u64));
                answer.properties = Map::of_symbols([("paired", Value::Bool(true))])
            }
            (Node::Source(_) | Node::Target(_), ..) => {}
        }
        Performative::Attach(Box::new(answer))
    }

    pub fn refusal(&self) -> Performative {
        let mut answer = self.answer.clone();
        match answer.role {
            Role::Sender => answer.source = None,
            Role::Receiver => answer.target = None,
        }
        Performative::Attach(Box::new(answer))
    }

    /// Lets the opening finish, because it may be declaring a queue, and then undoes it.
    pub fn abandon(self, client: Client) -> Option<BoxFuture<'static, ()>> {
        let opening = self.opening?;
        Some(Box::pin(async move {
            match opening.await {
                Ok(opened) => opened.close(client).await,
                Err(error) => tracing::debug!(%error, "an abandoned AMQP 1.0 link was refused"),
            }
        }))
    }
}

/// The outcome of a delivery that ends without one.
pub(crate) fn default_outcome() -> DeliveryState {
    DeliveryState::Modified(Modified { delivery_failed: true, ..Modified::default() })
}

/// Bounds the texts that a link keeps, and that even its refusal repeats.
pub(super) fn check_lengths(attach: &Attach) -> Result<(), Error> {
    let source = attach.source.as_ref().and_then(|source| source.address.as_ref());
    let target = match &attach.target {
        Some(TargetKind::Node(target)) => target.address.as_ref(),
        Some(TargetKind::Coordinator(_)) | None => None,
    };
    let mut texts = [Some(&attach.name), source, target].into_iter().flatten();
    if texts.any(|text| text.len() > NAME_BYTES_MAX) {
        let text = format!("a link's name and addresses may each have {NAME_BYTES_MAX} bytes");
        return Err(Error::new(RESOURCE_LIMIT_EXCEEDED, text));
    }
    Ok(())
}

/// The answer as far as it does not depend on the node. No terminus outlives its link.
fn answer(attach: &Attach, message_bytes_max: u64) -> Attach {
    let broker_sends = attach.role == Role::Receiver;
    let confirmed = |asked: &[Symbol]| -> Vec<Symbol> {
        CAPABILITIES.into_iter().map(Symbol::from).filter(|known| asked.contains(known)).collect()
    };
    let source = attach.source.as_ref().map(|source| Source {
        address: source.address.clone(),
        expiry_policy: Some("link-detach".into()),
        dynamic: source.dynamic,
        default_outcome: broker_sends.then(default_outcome),
        outcomes: OUTCOMES.map(Symbol::from).into(),
        capabilities: confirmed(&source.capabilities),
        ..Source::default()
    });
    let target = match &attach.target {
        Some(TargetKind::Node(target)) => Some(TargetKind::Node(Target {
            address: target.address.clone(),
            expiry_policy: Some("link-detach".into()),
            dynamic: target.dynamic,
            capabilities: confirmed(&target.capabilities),
            ..Target::default()
        })),
        Some(TargetKind::Coordinator(_)) | None => None,
    };
    Attach {
        name: attach.name.clone(),
        handle: attach.handle,
        role: if broker_sends { Role::Sender } else { Role::Receiver },
        snd_settle_mode: attach.snd_settle_mode,
        source,
        target,
        initial_delivery_count: broker_sends.then_some(0),
        max_message_size: (!broker_sends).then_some(message_bytes_max),
        ..Attach::default()
    }
}

fn check_not_recovering(attach: &Attach) -> Result<(), Error> {
    if attach.unsettled.is_empty() && !attach.incomplete_unsettled {
        return Ok(());
    }
    Err(Error::new(NOT_IMPLEMENTED, "link recovery is not supported; attach a new link"))
}

fn open_target(attach: &Attach, answer: &mut Attach, client: Client) -> Result<Opening, Error> {
    if matches!(attach.target, Some(TargetKind::Coordinator(_))) {
        return Err(Error::new(NOT_IMPLEMENTED, "transactions are not supported over AMQP 1.0"));
    }
    let Some(TargetKind::Node(target)) = &mut answer.target else {
        return Err(Error::new(INVALID_FIELD, "a sender needs a target"));
    };
    let wanted = wanted(&mut target.address, target.dynamic, &target.capabilities)?;
    Ok(nodes::open_target(client, wanted).boxed())
}

fn open_source(
    attach: &Attach,
    answer: &mut Attach,
    waker: &Waker,
    cx: &Context,
) -> Result<Opening, Error> {
    let (Some(source), Some(in_effect)) = (&attach.source, &mut answer.source) else {
        return Err(Error::new(
            NOT_FOUND,
            "a receiver needs a source, because none outlives its link",
        ));
    };
    // The mode has no effect on a settled link, where RabbitMQ's Go and .NET clients ask for it.
    let is_settled = attach.snd_settle_mode == SenderSettleMode::Settled;
    if attach.rcv_settle_mode == ReceiverSettleMode::Second && !is_settled {
        return Err(Error::new(
            NOT_IMPLEMENTED,
            "rcv-settle-mode second is not supported; use first",
        ));
    }
    answer.rcv_settle_mode = attach.rcv_settle_mode;
    let wanted = wanted(&mut in_effect.address, source.dynamic, &source.capabilities)?;
    if matches!(wanted, Wanted::Address(Address::Exchange { .. })) {
        check_subscription(source)?;
    }
    let mut filters = StreamFilters::of(&source.filter)?;
    in_effect.filter = std::mem::take(&mut filters.applied);
    let browses = source.distribution_mode.as_ref().is_some_and(|mode| mode.as_str() == "copy");
    let reading = Reading {
        filters,
        needs_stream: browses || source.filter.0.iter().any(|(_, filter)| *filter != Value::Null),
        is_volatile: source.capabilities.contains(&VOLATILE_QUEUE.into()),
        priority: priority(&attach.properties)?,
        waker: waker.clone(),
        requeues: cx.requeues.clone(),
    };
    Ok(nodes::open_source(cx.connection.client.clone(), wanted, reading).boxed())
}

/// Gives a temporary topic its `address`. It is only a routing key, so nothing is declared for it.
fn wanted(
    address: &mut Option<String>,
    is_dynamic: bool,
    capabilities: &[Symbol],
) -> Result<Wanted, Error> {
    let is_topic = is_topic(capabilities);
    if is_dynamic && !is_topic {
        return Ok(Wanted::Dynamic);
    }
    if is_dynamic {
        *address = Some(format!("/topic/temporary.{:032x}", rand::random::<u128>()));
    }
    match address.as_deref() {
        None | Some("") => Ok(Wanted::Anonymous),
        Some(address) => Address::parse_as(address, is_topic).map(Wanted::Address),
    }
}

fn is_topic(capabilities: &[Symbol]) -> bool {
    capabilities.iter().any(|one| [TOPIC, TEMPORARY_TOPIC].contains(&one.as_str()))
}

/// A subscription belongs to one link and ends with it. A client that counts on more would miss
/// messages, or handle them twice. RabbitMQ's own addresses ignore these fields, as they do there.
fn check_subscription(source: &Source) -> Result<(), Error> {
    let is_rabbitmq_address = source.address.as_ref().is_some_and(|it| it.starts_with('/'));
    let is_lasting = source.expiry_policy.as_ref().is_some_and(|it| it.as_str() == "never");
    let is_shared = source.capabilities.contains(&"shared".into());
    if !is_rabbitmq_address && (is_lasting || is_shared) {
        let text = "durable and shared subscriptions are not supported; bind a queue to amq.topic, \
                    and receive from that queue";
        return Err(Error::new(NOT_IMPLEMENTED, text));
    }
    Ok(())
}

fn priority(properties: &Map) -> Result<i16, Error> {
    match properties.get(PRIORITY).map_or(Some(0), Value::as_integer) {
        Some(priority) => Ok(priority.clamp(i16::MIN.into(), i16::MAX.into()) as i16),
        None => Err(Error::new(INVALID_FIELD, format!("{PRIORITY} must be an integer"))),
    }
}
