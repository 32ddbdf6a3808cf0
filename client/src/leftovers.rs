//! The requests of `bellwether set-aside` and `bellwether cluster drop-orphaned-logs`.

use std::time::Duration;

use bellwether_protocol::client::{
    DeliveredRun, Leftovers, LeftoversRequest, LeftoversResponse, Request, Response, SetAsidePage,
};
use bellwether_protocol::error::BrokerAddress;
use bellwether_protocol::ids::Offset;
use bellwether_protocol::names::QueueName;
use bellwether_protocol::saved::SavedRun;

use crate::browse::{self, BrowsedMessage};
use crate::client::Client;
use crate::error::{CallError, QueryError, RecoverError, unexpected};

/// Sends each [`LeftoversRequest`] to one broker.
#[derive(Clone, Debug)]
pub struct BrokerLeftovers {
    client: Client,
    broker: BrokerAddress,
    timeout: Duration,
}

impl BrokerLeftovers {
    /// A handle whose requests each get `timeout`.
    #[must_use]
    pub fn new(client: &Client, broker: &BrokerAddress, timeout: Duration) -> BrokerLeftovers {
        BrokerLeftovers { client: client.clone(), broker: broker.clone(), timeout }
    }

    /// See [`LeftoversRequest::List`].
    pub async fn list(&self, queue: Option<QueueName>) -> Result<Leftovers, QueryError> {
        match self.call(LeftoversRequest::List(queue)).await? {
            LeftoversResponse::Listed(leftovers) => Ok(leftovers),
            other => Err(mismatch(other).into()),
        }
    }

    /// See [`LeftoversRequest::Read`].
    pub async fn read(&self, file: &str, from: (u64, Offset)) -> Result<SetAsidePage, QueryError> {
        match self.call(LeftoversRequest::Read { file: file.to_owned(), from }).await? {
            LeftoversResponse::Page(page) => Ok(page),
            other => Err(mismatch(other).into()),
        }
    }

    /// Sends one of the requests that give up data.
    pub async fn give_up(&self, request: LeftoversRequest) -> Result<(), RecoverError> {
        match self.call(request).await? {
            LeftoversResponse::Done => Ok(()),
            other => Err(mismatch(other).into()),
        }
    }

    async fn call(&self, request: LeftoversRequest) -> Result<LeftoversResponse, CallError> {
        let request = Request::Leftovers(Box::new(request));
        match self.client.cluster.call_broker(&self.broker, request, self.timeout).await? {
            Response::Leftovers(response) => Ok(*response),
            other => Err(unexpected(&other)),
        }
    }
}

/// The messages of a run, as a browser would return them.
#[must_use]
pub fn messages_of(mut run: SavedRun) -> Vec<BrowsedMessage> {
    let mut all = Vec::new();
    while let Some((routing_key, messages)) = run.messages.split_by_key(&run.routing_key) {
        let first = run.first.plus(all.len() as u64);
        all.extend(browse::messages_of(DeliveredRun {
            first,
            redelivered: false,
            returns: run.state.returns,
            time_ms: run.time_ms,
            exchange: run.exchange.clone(),
            routing_key,
            messages,
        }));
    }
    all
}

fn mismatch(response: LeftoversResponse) -> CallError {
    unexpected(&Response::Leftovers(Box::new(response)))
}
