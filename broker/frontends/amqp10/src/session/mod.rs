//! A session: passes the frames of one channel to its links. An error of a link detaches only that
//! link, and a frame for an unknown handle ends only the session.

mod ending;

use std::collections::BTreeMap;

use bellwether_amqp10::condition::{
    FRAMING_ERROR, HANDLE_IN_USE, ILLEGAL_STATE, PRECONDITION_FAILED, UNATTACHED_HANDLE,
};
use bellwether_amqp10::{
    Attach, Begin, DeliveryState, Disposition, Error, Flow, Performative, Role,
};
use ending::Leaving;

use super::HANDLE_MAX;
use super::channel::Channel;
use super::context::{Context, Slot};
use super::farewell::Farewell;
use super::linger::Unfinished;
use super::link::{Link, default_outcome};
use bellwether_frontends_common::Answered;

pub(super) struct Session {
    channel: Channel,
    links: BTreeMap<u32, Box<Link>>,
    leaving: Option<Box<Leaving>>,
    /// Set once the session has ended, and has no links.
    farewell: Option<Farewell>,
}

impl Session {
    pub fn begin(number: u16, begin: &Begin, cx: &mut Context) -> Session {
        Session {
            channel: Channel::begin(number, begin, cx),
            links: BTreeMap::new(),
            leaving: None,
            farewell: None,
        }
    }

    pub fn links(&self) -> impl Iterator<Item = &Link> {
        self.links.values().map(Box::as_ref)
    }

    /// A frame waits if it would discard earlier transfers, or if its message lacks memory.
    pub fn must_postpone(&self, performative: &Performative, cx: &mut Context) -> bool {
        let link = |handle: u32| self.links.get(&handle).map(Box::as_ref);
        match performative {
            Performative::Attach(attach) => self.links().any(|link| {
                link.is_replaced_by(attach) && link.unfinished() == Unfinished::Transfers
            }),
            Performative::Begin(_) => {
                self.leaving.is_some() && self.unfinished() == Unfinished::Transfers
            }
            Performative::Transfer(transfer, _) => link(transfer.handle).is_some_and(|link| {
                link.awaits_new_message()
                    && !cx.alarm.admits(transfer, link.sends_settled(), &mut cx.connection)
            }),
            Performative::Open(_)
            | Performative::Detach(_)
            | Performative::End(_)
            | Performative::Flow(_)
            | Performative::Disposition(_)
            | Performative::Close(_) => false,
        }
    }

    /// An error closes the connection.
    pub fn handle(&mut self, performative: Performative, cx: &mut Context) -> Result<(), Error> {
        match performative {
            Performative::Open(_) | Performative::Begin(_) | Performative::Close(_) => {
                return Err(Error::new(ILLEGAL_STATE, "the connection is already open"));
            }
            _ if self.leaving.is_some() => {}
            Performative::End(_) => self.handle_end(cx),
            // The client sent this before it saw the broker's `end`.
            _ if self.farewell.is_some() => {}
            Performative::Attach(attach) => self.attach(*attach, cx)?,
            Performative::Flow(flow) => self.handle_flow(&flow, cx),
            Performative::Transfer(transfer, payload) => {
                self.channel.count_incoming_transfer(cx);
                self.pass_to_link(transfer.handle, cx, |link, channel, cx| {
                    link.handle_transfer(&transfer, payload, channel, cx)
                });
            }
            Performative::Disposition(disposition) => self.handle_disposition(disposition, cx),
            Performative::Detach(detach) => {
                self.pass_to_link(detach.handle, cx, |link, channel, cx| {
                    link.handle_detach(detach.closed, channel, cx);
                    Ok(())
                });
            }
        }
        Ok(())
    }

    /// Does what is due on a link, other than deliveries.
    pub fn advance(&mut self, handle: u32, cx: &mut Context) {
        if let Some(farewell) = &mut self.farewell {
            return farewell.advance(&mut self.channel, cx);
        }
        while let Some(response) = self.with_link(handle, cx, Link::advance).flatten() {
            self.respond(handle, &response, cx);
        }
        self.flush(cx);
        if let Some(link) = self.links.get_mut(&handle) {
            link.leave_if_finished(&mut self.channel, cx);
            if link.is_over() {
                self.links.remove(&handle);
            }
        }
        self.leave_if_finished(cx);
    }

    /// Writes a link's next messages, and returns whether there were any.
    pub fn deliver(&mut self, handle: u32, cx: &mut Context) -> bool {
        self.with_link(handle, cx, Link::deliver).unwrap_or(false)
    }

    pub fn settle_publish(&mut self, handle: u32, answered: &Answered, cx: &mut Context) {
        if let Some(link) = self.links.get_mut(&handle) {
            link.settle_publish(answered, &mut self.channel, cx);
        }
    }

    pub fn flush(&mut self, cx: &mut Context) {
        self.channel.flush(cx);
    }

    /// Sends a management response on the link that is paired with the link of the request.
    pub fn respond(&mut self, handle: u32, response: &[u8], cx: &mut Context) {
        cx.touch(self.slot(handle));
        let Some(requests) = self.links.get(&handle) else { return };
        let name = requests.name.clone();
        let is_leaving = requests.is_leaving() || self.leaving.is_some();
        let mut named = self.links.values_mut().filter(|link| link.name == name);
        let sent = match named.find_map(|link| link.responses()) {
            Some(outflow) => outflow.send_response(response, &mut self.channel, cx),
            None if is_leaving => Ok(()),
            None => Err(Error::new(
                PRECONDITION_FAILED,
                "attach a receiver of the same name to /management",
            )),
        };
        self.with_link(handle, cx, |_, _, _| sent);
    }

    pub fn check_permissions(&mut self, cx: &mut Context) {
        for link in self.links.values_mut() {
            if let Err(error) = link.check_permissions(&cx.connection.client) {
                link.fail(error, &mut self.channel, cx);
            }
        }
    }

    /// Applies the consumer timeouts only if `has_read`.
    pub fn check_consumers(&mut self, has_read: bool, cx: &mut Context) {
        let oldest = self.channel.unsettled.oldest();
        for (handle, link) in &mut self.links {
            let held_since = oldest.get(handle).copied().filter(|_| has_read);
            if let Some(consumer) = link.consumer_mut()
                && let Err(error) = consumer.check(held_since, &self.channel, &cx.connection)
            {
                link.fail(error, &mut self.channel, cx);
            }
        }
    }

    fn attach(&mut self, attach: Attach, cx: &mut Context) -> Result<(), Error> {
        let handle = attach.handle;
        if handle > HANDLE_MAX {
            let text = format!("handle {handle} exceeds the handle-max of {HANDLE_MAX}");
            return Err(Error::new(FRAMING_ERROR, text));
        }
        self.links.retain(|_, link| {
            !(link.is_replaced_by(&attach) && link.vacate(&mut self.channel, cx))
        });
        if let Some(earlier) = self.links.get_mut(&handle)
            && !earlier.vacate(&mut self.channel, cx)
        {
            return Err(Error::new(HANDLE_IN_USE, format!("handle {handle} already has a link")));
        }
        let slot = self.slot(handle);
        self.links.insert(handle, Box::new(Link::attach(slot, attach, cx)?));
        // Most links are ready at once, and the client's next frame may count on that.
        self.advance(handle, cx);
        Ok(())
    }

    fn handle_flow(&mut self, flow: &Flow, cx: &mut Context) {
        let was_closed = self.channel.window() == 0;
        self.channel.update_window(flow);
        match flow.handle {
            Some(handle) => self.pass_to_link(handle, cx, |link, channel, cx| {
                link.handle_flow(flow, channel, cx);
                Ok(())
            }),
            None if flow.echo => self.channel.send_flow(Flow::default(), cx),
            None => {}
        }
        if was_closed && self.channel.window() > 0 {
            if let Some(handle) = self.channel.interrupted.take() {
                self.with_link(handle, cx, Link::resume);
            }
            for handle in self.links.keys() {
                cx.touch(self.slot(*handle));
            }
        }
    }

    fn handle_disposition(&mut self, disposition: Disposition, cx: &mut Context) {
        // The broker settles the client's deliveries first, so it keeps no state for them.
        if disposition.role == Role::Sender {
            return;
        }
        let outcome = match &disposition.state {
            None | Some(DeliveryState::Received(_)) if !disposition.settled => return,
            None | Some(DeliveryState::Received(_)) => &default_outcome(),
            Some(state) => state,
        };
        let last = disposition.last.unwrap_or(disposition.first);
        let mut is_applied = true;
        for run in self.channel.unsettled.remove(disposition.first, last) {
            let settled = self.with_link(run.handle, cx, |link, _, cx| match link.consumer_mut() {
                Some(consumer) => consumer.settle(run.messages, outcome, cx),
                None => Ok(()),
            });
            is_applied &= settled.is_some();
        }
        if is_applied && !disposition.settled {
            let mut answer = Disposition { role: Role::Sender, settled: true, ..disposition };
            // The details may exceed the client's own frame size.
            if let Some(DeliveryState::Modified(modified)) = &mut answer.state {
                modified.message_annotations.0.clear();
            } else if let Some(DeliveryState::Rejected(rejected)) = &mut answer.state {
                rejected.error = None;
            }
            self.channel.send(&Performative::Disposition(answer), cx);
        }
    }

    /// Handles a frame that names a link, which must be attached.
    fn pass_to_link(
        &mut self,
        handle: u32,
        cx: &mut Context,
        action: impl FnOnce(&mut Link, &mut Channel, &mut Context) -> Result<(), Error>,
    ) {
        if self.links.contains_key(&handle) {
            self.with_link(handle, cx, action);
            return cx.touch(self.slot(handle));
        }
        let error = Error::new(UNATTACHED_HANDLE, format!("handle {handle} has no link"));
        let client = &cx.connection.client;
        client.service.link_failed(&error.to_string(), client);
        self.end(Some(error), cx);
    }

    /// Runs `action` if the link exists, and detaches the link if it fails.
    fn with_link<T>(
        &mut self,
        handle: u32,
        cx: &mut Context,
        action: impl FnOnce(&mut Link, &mut Channel, &mut Context) -> Result<T, Error>,
    ) -> Option<T> {
        let link = self.links.get_mut(&handle)?;
        let result = action(link, &mut self.channel, cx);
        result.map_err(|error| link.fail(error, &mut self.channel, cx)).ok()
    }

    fn slot(&self, handle: u32) -> Slot {
        Slot { channel: self.channel.number, handle }
    }
}
