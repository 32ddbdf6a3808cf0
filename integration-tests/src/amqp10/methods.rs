//! Calls that wait for the broker's answer. If the broker detaches the link instead, the error
//! downcasts to [`bellwether_amqp10::Error`].

use anyhow::{Context, Result};
use bellwether_amqp10::message::{Body, Message};
use bellwether_amqp10::{
    Attach, DeliveryState, Performative, Role, SenderSettleMode, Source, Target, TargetKind,
    Transfer, Value,
};

use super::connection::{FIRST_NUMBER, ended};
use super::{Connection, Delivery, Event};

/// The `attach` of a sender. An empty address is the anonymous terminus.
#[must_use]
pub fn sender(address: &str) -> Attach {
    let address = (!address.is_empty()).then(|| address.to_owned());
    Attach {
        role: Role::Sender,
        source: Some(Source::default()),
        target: Some(TargetKind::Node(Target { address, ..Target::default() })),
        initial_delivery_count: Some(FIRST_NUMBER),
        ..Attach::default()
    }
}

/// The `attach` of a receiver that settles its messages.
#[must_use]
pub fn receiver(address: &str) -> Attach {
    Attach {
        role: Role::Receiver,
        snd_settle_mode: SenderSettleMode::Unsettled,
        source: Some(Source { address: Some(address.to_owned()), ..Source::default() }),
        target: Some(TargetKind::Node(Target::default())),
        ..Attach::default()
    }
}

impl Connection {
    /// Gives the link a handle, and a name if it has none. Returns the broker's answer.
    pub async fn attach(&mut self, mut attach: Attach) -> Result<Attach> {
        if attach.name.is_empty() {
            attach.name = format!("link-{}", self.links.all.len());
        }
        let handle = self.links.add(&attach);
        self.send(&Performative::Attach(Box::new(Attach { handle, ..attach })));
        let answer = self.wait_on(handle, |event| {
            let Event::Attach(answer) = event else { return None };
            let has_node = match answer.role {
                Role::Sender => answer.source.is_some(),
                Role::Receiver => answer.target.is_some(),
            };
            (answer.handle == handle && has_node).then(|| Attach::clone(answer))
        });
        answer.await
    }

    /// Attaches a sender, and returns its handle once it has credit.
    pub async fn sender(&mut self, address: &str) -> Result<u32> {
        let handle = self.attach(sender(address)).await?.handle;
        self.wait_for_credit(handle).await?;
        Ok(handle)
    }

    /// Attaches a receiver, and returns its handle.
    pub async fn receiver(&mut self, address: &str, credit: u32) -> Result<u32> {
        let handle = self.attach(receiver(address)).await?.handle;
        self.flow(handle, credit, false);
        Ok(handle)
    }

    pub async fn detach(&mut self, handle: u32) -> Result<()> {
        self.send_detach(handle);
        let answer = self.wait_for(|event| {
            let Event::Detach(detach) = event else { return None };
            (detach.handle == handle).then(|| detach.error.clone())
        });
        answer.await?.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Sends one message, and waits for its outcome.
    pub async fn publish(&mut self, handle: u32, payload: &[u8]) -> Result<DeliveryState> {
        self.wait_for_credit(handle).await?;
        let id = self.transfer(handle, payload);
        self.outcome(handle, id).await
    }

    /// Removes the disposition that covers `id`, and so the outcome of its whole range.
    pub async fn outcome(&mut self, handle: u32, id: u32) -> Result<DeliveryState> {
        let outcome = self.wait_on(handle, |event| {
            let Event::Disposition(found) = event else { return None };
            let ids = found.first..=found.last.unwrap_or(found.first);
            found.state.clone().filter(|_| found.role == Role::Receiver && ids.contains(&id))
        });
        outcome.await
    }

    pub async fn receive(&mut self, handle: u32) -> Result<Delivery> {
        self.wait_on(handle, |event| delivery_on(handle, event)).await
    }

    /// Returns the ready messages, up to `credit`, and leaves the link without credit.
    pub async fn drain(&mut self, handle: u32, credit: u32) -> Result<Vec<Delivery>> {
        self.flow(handle, credit, true);
        let mut deliveries = Vec::new();
        while self.credit(handle) > 0 {
            let next = self.wait_on(handle, |event| match event {
                Event::Flow(flow) if flow.handle == Some(handle) => Some(None),
                other => delivery_on(handle, other).map(Some),
            });
            deliveries.extend(next.await?);
        }
        Ok(deliveries)
    }

    /// Sends a management request over a new link pair. Returns the status and the body.
    pub async fn manage(&mut self, method: &str, path: &str, body: Value) -> Result<(u16, Value)> {
        let paired = |attach: Attach| Attach {
            name: "management".to_owned(),
            snd_settle_mode: SenderSettleMode::Settled,
            ..attach
        };
        let requests = self.attach(paired(sender("/management"))).await?.handle;
        let responses = self.attach(paired(receiver("/management"))).await?.handle;
        self.flow(responses, 1, false);
        self.wait_for_credit(requests).await?;
        let mut request = Message { body: Body::Value(body), ..Message::default() };
        request.metadata.properties.subject = Some(method.to_owned());
        request.metadata.properties.to = Some(path.to_owned());
        let settled = Transfer { handle: requests, settled: Some(true), ..Transfer::default() };
        self.transfer_as(settled, &request.encode());
        let Message { metadata, body } = *self.receive(responses).await?.message;
        self.detach(requests).await?;
        self.detach(responses).await?;
        let Body::Value(body) = body else { anyhow::bail!("the response has no value") };
        Ok((metadata.properties.subject.context("the response has no status")?.parse()?, body))
    }

    pub async fn wait_for_credit(&mut self, handle: u32) -> Result<()> {
        while self.credit(handle) == 0 {
            self.wait_on(handle, |event| matches!(event, Event::Flow(_)).then_some(())).await?;
        }
        Ok(())
    }

    async fn wait_on<T>(&mut self, handle: u32, pick: impl Fn(&Event) -> Option<T>) -> Result<T> {
        let found = self.wait_for(|event| match event {
            Event::Detach(detach) if detach.handle == handle => {
                Some(Err(ended(detach.error.clone())))
            }
            other => pick(other).map(Ok),
        });
        found.await?
    }
}

fn delivery_on(handle: u32, event: &Event) -> Option<Delivery> {
    let Event::Delivery(delivery) = event else { return None };
    (delivery.handle == handle).then(|| delivery.clone())
}
