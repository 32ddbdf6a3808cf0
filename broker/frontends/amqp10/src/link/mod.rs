//! A link, from the client's `attach` to the last `detach`. Whatever a link waits for is a future
//! of its own, so a queue without a leader holds up no other link.
//!
//! ```text
//! Attaching ──> Publisher | Consumer | Requests | Responses ──> Detaching
//! ```

mod attach;
mod consumer;
mod credit;
mod declare;
mod detach;
mod drain_limit;
mod inflow;
mod listing;
mod nodes;
mod outflow;
mod publisher;
mod requests;
mod routing;

use std::task::Waker;

use attach::Attaching;
pub(super) use attach::default_outcome;
use bellwether_amqp10::condition::{RESOURCE_LIMIT_EXCEEDED, TRANSFER_LIMIT_EXCEEDED};
use bellwether_amqp10::{Attach, Error, Flow, Role, Transfer};
use bellwether_protocol::names::QueueName;
use bytes::Bytes;
use consumer::Consumer;
use detach::Leaving;
use inflow::Inflow;
use nodes::Node;
use outflow::Outflow;
use publisher::Publisher;
use requests::Requests;

use super::channel::Channel;
use super::context::{Context, LinkId, Share, Slot, take_result};
use super::farewell::Farewell;
use bellwether_frontends_common::Answered;
use bellwether_frontends_common::topology::Client;

/// The refused links that a client may leave attached before its connection is closed.
const REFUSED_LINKS_MAX: u64 = 1_024;

pub(super) struct Link {
    pub name: String,
    listed_address: String,
    id: LinkId,
    state: State,
    leaving: Option<Box<Leaving>>,
    waker: Waker,
    /// A queue that was declared for this link, and ends with it.
    temporary: Option<QueueName>,
    _counted: Share,
}

enum State {
    Attaching(Box<Attaching>),
    Publisher(Publisher),
    Consumer(Consumer),
    /// The two links of a pair to `/management`.
    Requests(Requests),
    Responses(Outflow),
    Detaching(Farewell),
    /// Its session or its connection is ending.
    Released,
}

impl Link {
    /// An error closes the connection. A link that is only refused fails at its first turn.
    pub fn attach(slot: Slot, attach: Attach, cx: &mut Context) -> Result<Link, Error> {
        attach::check_lengths(&attach)?;
        let limits = &cx.connection.config.limits;
        let (links, max, kind) = match attach.role {
            Role::Sender => (&cx.senders, limits.producers_per_connection_max as u64, "producers"),
            Role::Receiver => {
                (&cx.receivers, limits.consumers_per_connection_max as u64, "consumers")
            }
        };
        let too_many = || {
            let text = format!("a connection may have {max} {kind} ({kind}-per-connection-max)");
            Error::new(RESOURCE_LIMIT_EXCEEDED, text)
        };
        if links.get() + cx.cleanups.len() as u64 >= 2 * max + REFUSED_LINKS_MAX {
            return Err(too_many());
        }
        let permitted = match attach.role {
            Role::Sender if links.get() < max => Ok(()),
            Role::Sender => Err(too_many()),
            Role::Receiver => {
                let fits = cx.connection.client.admission.one_more(kind, links.get() as usize);
                fits.map_err(|refusal| Error::new(RESOURCE_LIMIT_EXCEEDED, refusal.error.message))
            }
        };
        let counted = links.share(1);
        let waker = cx.waker(slot);
        let attaching = Attaching::new(&attach, permitted, &waker, cx);
        Ok(Link {
            listed_address: listing::address(&attach),
            name: attach.name,
            id: cx.new_link_id(slot),
            state: State::Attaching(Box::new(attaching)),
            leaving: None,
            waker,
            temporary: None,
            _counted: counted,
        })
    }

    pub fn consumer(&self) -> Option<&Consumer> {
        let State::Consumer(consumer) = &self.state else { return None };
        Some(consumer)
    }

    pub fn consumer_mut(&mut self) -> Option<&mut Consumer> {
        let State::Consumer(consumer) = &mut self.state else { return None };
        Some(consumer)
    }

    pub fn publisher_mut(&mut self) -> Option<&mut Publisher> {
        let State::Publisher(publisher) = &mut self.state else { return None };
        Some(publisher)
    }

    pub fn responses(&mut self) -> Option<&mut Outflow> {
        let State::Responses(outflow) = &mut self.state else { return None };
        Some(outflow)
    }

    /// Whether it is a consumer, or may become one.
    pub fn may_consume(&self) -> bool {
        matches!(self.state, State::Attaching(_) | State::Consumer(_))
    }

    /// Whether it may be declaring a queue.
    pub fn is_busy(&self) -> bool {
        matches!(self.state, State::Attaching(_))
            || matches!(&self.state, State::Requests(requests) if requests.is_busy())
    }

    /// Whether its next transfer begins a publish.
    pub fn awaits_new_message(&self) -> bool {
        matches!(&self.state, State::Publisher(publisher) if !publisher.inflow.has_partial())
    }

    /// Whether the client has said that it settles all its messages itself.
    pub fn sends_settled(&self) -> bool {
        matches!(&self.state, State::Publisher(publisher) if publisher.inflow.is_settled)
    }

    pub fn handle_flow(&mut self, flow: &Flow, channel: &mut Channel, cx: &mut Context) {
        match &mut self.state {
            State::Attaching(attaching) => attaching.keep_flow(flow),
            State::Publisher(Publisher { inflow, .. })
            | State::Requests(Requests { inflow, .. }) => {
                inflow.handle_flow(flow, channel, cx);
            }
            State::Consumer(consumer) => consumer.handle_flow(flow, channel, cx),
            State::Responses(outflow) => outflow.handle_flow(flow, channel, cx),
            State::Detaching(_) | State::Released => {}
        }
    }

    pub fn handle_transfer(
        &mut self,
        transfer: &Transfer,
        payload: Bytes,
        channel: &mut Channel,
        cx: &mut Context,
    ) -> Result<(), Error> {
        if self.is_leaving() {
            return Ok(());
        }
        match &mut self.state {
            State::Publisher(publisher) => {
                publisher.handle_transfer(transfer, payload, channel, cx)
            }
            State::Requests(requests) => requests.handle_transfer(transfer, payload, cx)?,
            State::Attaching(_) | State::Consumer(_) | State::Responses(_) => {
                return Err(Error::new(TRANSFER_LIMIT_EXCEEDED, "the link has no credit to send"));
            }
            // The client sent this before it saw the broker's `detach`.
            State::Detaching(_) | State::Released => {}
        }
        Ok(())
    }

    /// Does what is due, other than deliveries. Returns a management response if one is ready.
    pub fn advance(
        &mut self,
        channel: &mut Channel,
        cx: &mut Context,
    ) -> Result<Option<Bytes>, Error> {
        match &mut self.state {
            State::Attaching(_) => self.finish_attach(channel, cx)?,
            State::Publisher(publisher) => publisher.advance(&self.waker, channel, cx)?,
            State::Requests(requests) => return requests.advance(&self.waker, channel, cx),
            State::Detaching(farewell) => farewell.advance(channel, cx),
            State::Consumer(_) | State::Responses(_) | State::Released => {}
        }
        Ok(None)
    }

    /// Writes the next messages, and returns whether there may be more.
    pub fn deliver(&mut self, channel: &mut Channel, cx: &mut Context) -> Result<bool, Error> {
        self.resume(channel, cx)?;
        if let Some(outflow) = self.responses() {
            outflow.finish_drain(true, channel, cx);
        }
        self.consumer_mut().map_or(Ok(false), |consumer| consumer.deliver(channel, cx))
    }

    /// Writes the messages that waited for credit or for the session's window.
    pub fn resume(&mut self, channel: &mut Channel, cx: &mut Context) -> Result<(), Error> {
        if let State::Responses(outflow) | State::Consumer(Consumer { outflow, .. }) =
            &mut self.state
        {
            outflow.resume(channel, cx);
        }
        self.responses().map_or(Ok(()), |outflow| outflow.check_size())
    }

    pub fn settle_publish(&mut self, answered: &Answered, channel: &mut Channel, cx: &mut Context) {
        if self.id == LinkId(answered.ticket.link)
            && let Some(publisher) = self.publisher_mut()
        {
            publisher.settle(answered, channel, cx);
        }
    }

    /// A dynamic target needs no permission until it is sent to, and each message is checked too.
    pub fn check_permissions(&mut self, client: &Client) -> Result<(), Error> {
        if let (State::Publisher(publisher), None) = (&mut self.state, &self.temporary) {
            publisher.check_permissions(client);
            self.waker.wake_by_ref();
        }
        self.consumer().map_or(Ok(()), |consumer| consumer.source.check_permissions(client))
    }

    fn finish_attach(&mut self, channel: &mut Channel, cx: &mut Context) -> Result<(), Error> {
        let State::Attaching(attaching) = &mut self.state else { return Ok(()) };
        let Some(opened) = take_result(&mut attaching.opening, &self.waker) else { return Ok(()) };
        let opened = opened?;
        channel.send(&attaching.acceptance(&opened), cx);
        let flow = attaching.flow.take();
        let connection = &cx.connection;
        let inflow = || Inflow::new(&attaching.terms, connection);
        let outflow = || Outflow::new(&attaching.terms, connection);
        if self.listed_address.is_empty() {
            self.listed_address = opened.dynamic_address().unwrap_or_default();
        }
        self.temporary = opened.temporary;
        self.state = match opened.node {
            Node::Target(target) => State::Publisher(Publisher::new(self.id, target, inflow())),
            Node::Source(source) => State::Consumer(Consumer::new(
                self.id.slot(),
                &self.name,
                source,
                outflow(),
                connection,
            )),
            Node::Management(Role::Sender) => {
                State::Requests(Requests::new(self.id.slot(), inflow()))
            }
            Node::Management(Role::Receiver) => State::Responses(outflow()),
        };
        // The permissions may have changed meanwhile.
        self.check_permissions(&connection.client)?;
        if let Some(flow) = flow {
            self.handle_flow(&flow, channel, cx);
        }
        cx.touch(self.id.slot());
        Ok(())
    }
}
