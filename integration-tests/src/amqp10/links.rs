//! The client's links: their handles, their credit, and the messages that are arriving.

use std::collections::HashMap;

use anyhow::{Context, Result, ensure};
use bellwether_amqp10::message::Message;
use bellwether_amqp10::{Attach, Flow, Role, Transfer};
use bytes::BytesMut;

use super::Delivery;

#[derive(Debug, Default)]
pub(super) struct Links {
    /// Indexed by the client's handle, which is never used again.
    pub all: Vec<Link>,
    /// The client's handle for each of the broker's.
    pub handles: HashMap<u32, u32>,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    name: String,
    role: Role,
    pub delivery_count: u32,
    /// The delivery count at which the credit is used up.
    pub limit: u32,
    pub has_sent_detach: bool,
    /// The first frame of an incomplete message, and its payload so far.
    partial: Option<(Transfer, BytesMut)>,
}

impl Links {
    pub fn add(&mut self, attach: &Attach) -> u32 {
        let count = attach.initial_delivery_count.unwrap_or(0);
        let (name, role) = (attach.name.clone(), attach.role);
        self.all.push(Link { name, role, delivery_count: count, limit: count, ..Link::default() });
        self.all.len() as u32 - 1
    }

    pub fn get(&mut self, handle: u32) -> &mut Link {
        &mut self.all[handle as usize]
    }

    pub fn own_handle(&self, remote: u32) -> Result<u32> {
        self.handles.get(&remote).copied().context("the broker used an unattached handle")
    }

    pub fn handle_attach(&mut self, attach: &mut Attach) -> Result<()> {
        let is_answered = |link: &Link| link.name == attach.name && link.role != attach.role;
        let handle = self.all.iter().rposition(is_answered).context("an unknown link")? as u32;
        ensure!(self.handles.insert(attach.handle, handle).is_none(), "the handle is in use");
        attach.handle = handle;
        if attach.role == Role::Sender {
            let link = self.get(handle);
            link.delivery_count = attach.initial_delivery_count.context("no delivery count")?;
            link.limit = link.delivery_count;
        }
        Ok(())
    }

    pub fn handle_flow(&mut self, flow: &mut Flow) -> Result<()> {
        flow.handle = flow.handle.map(|remote| self.own_handle(remote)).transpose()?;
        let Some(handle) = flow.handle else { return Ok(()) };
        let link = self.get(handle);
        let count = flow.delivery_count.context("a link's flow has no delivery count")?;
        match link.role {
            Role::Sender => link.limit = count.wrapping_add(flow.link_credit.unwrap_or(0)),
            Role::Receiver => link.delivery_count = count,
        }
        Ok(())
    }

    pub fn handle_transfer(&mut self, transfer: Transfer, part: &[u8]) -> Result<Option<Delivery>> {
        let handle = self.own_handle(transfer.handle)?;
        let link = self.get(handle);
        if link.partial.is_none() {
            link.delivery_count = link.delivery_count.wrapping_add(1);
        }
        let Transfer { more, aborted, .. } = transfer;
        let (first, mut payload) = link.partial.take().unwrap_or((transfer, BytesMut::new()));
        if aborted {
            return Ok(None);
        }
        payload.extend_from_slice(part);
        if more {
            link.partial = Some((first, payload));
            return Ok(None);
        }
        let payload = payload.freeze();
        Ok(Some(Delivery {
            handle,
            id: first.delivery_id.context("a first transfer has no delivery id")?,
            settled: first.settled == Some(true),
            message: Box::new(Message::decode(&payload)?),
            payload,
        }))
    }
}
