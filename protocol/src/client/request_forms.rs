//! The requests that have two forms on the wire. Each is sent in the plain form if that can express
//! it.

use super::{
    AttachConsumerWith, Binding, ConsumerHistory, ConsumerTerms, ExchangeKind, ExchangeOptions,
    QueueBinding, Request,
};
use crate::frame::FrameError;
use crate::names::ExchangeName;
use crate::wire::Field::{Inline, Plain};
use crate::wire::{Emit, Items, Wire};

pub(super) fn put_declare_exchange(
    emit: Emit<'_>,
    [plain, full]: [u8; 2],
    exchange: &ExchangeName,
    options: &ExchangeOptions,
) {
    if options.is_plain() {
        emit(plain, &[Plain(exchange), Plain(&options.kind)]);
    } else {
        emit(full, &[Plain(exchange), Plain(options)]);
    }
}

pub(super) fn take_plain_exchange(items: &mut Items<'_>) -> Result<Request, FrameError> {
    Ok(Request::DeclareExchange {
        exchange: items.next("DeclareExchange.exchange")?,
        options: items.next::<ExchangeKind>("DeclareExchange.kind")?.into(),
    })
}

pub(super) fn put_binding(emit: Emit<'_>, [plain, full]: [u8; 2], binding: &Binding) {
    let Binding { exchange, routing_key, .. } = binding;
    match binding.plain_queue() {
        Some(queue) => emit(plain, &[Plain(exchange), Plain(queue), Plain(routing_key)]),
        None => emit(full, &[Inline(binding)]),
    }
}

pub(super) fn take_plain_bind(items: &mut Items<'_>) -> Result<Request, FrameError> {
    take_plain_binding(items).map(Request::Bind)
}

pub(super) fn take_plain_unbind(items: &mut Items<'_>) -> Result<Request, FrameError> {
    take_plain_binding(items).map(Request::Unbind)
}

fn take_plain_binding(items: &mut Items<'_>) -> Result<Binding, FrameError> {
    let QueueBinding { exchange, queue, routing_key } = items.fields()?;
    Ok(Binding::of_queue(exchange, queue, routing_key))
}

pub(super) fn put_attach(
    emit: Emit<'_>,
    [plain, full]: [u8; 2],
    attach: &AttachConsumerWith,
    history: &ConsumerHistory,
) {
    let AttachConsumerWith { consumer, queue, prefetch, prefetch_bytes, claim, priority, terms } =
        attach;
    if *terms != ConsumerTerms::default() {
        return emit(full, &[Inline(attach), Plain(history)]);
    }
    let fields: [&dyn Wire; 7] =
        [consumer, queue, prefetch, prefetch_bytes, claim, priority, history];
    emit(plain, &fields.map(Plain));
}

pub(super) fn take_plain_attach(items: &mut Items<'_>) -> Result<Request, FrameError> {
    let consumer = items.next("AttachConsumer.consumer")?;
    let queue = items.next("AttachConsumer.queue")?;
    let prefetch = items.next("AttachConsumer.prefetch")?;
    let prefetch_bytes = items.next("AttachConsumer.prefetch_bytes")?;
    let claim = items.next_or_default("AttachConsumer.claim")?;
    let priority = items.next_or_default("AttachConsumer.priority")?;
    let Some(history) = items.next_or_default("AttachConsumer.history")? else {
        return Ok(Request::AttachConsumer {
            consumer,
            queue,
            prefetch,
            prefetch_bytes,
            claim,
            priority,
        });
    };
    let terms = ConsumerTerms::default();
    let attach =
        AttachConsumerWith { consumer, queue, prefetch, prefetch_bytes, claim, priority, terms };
    Ok(Request::AttachConsumerWithHistory(attach, history))
}

pub(super) fn take_attach_with(items: &mut Items<'_>) -> Result<Request, FrameError> {
    let attach = items.fields()?;
    Ok(match items.next_or_default("AttachConsumerWith.history")? {
        Some(history) => Request::AttachConsumerWithHistory(attach, history),
        None => Request::AttachConsumerWith(attach),
    })
}
