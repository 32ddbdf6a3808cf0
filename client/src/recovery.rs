//! The requests with which `bellwether recover`, `set-aside` and `cluster retire` gather evidence
//! and give up files.

use std::time::Duration;

use bellwether_protocol::client::{
    IdentityPage, RecoveryRequest, RecoveryResponse, ReplicaEvidence, Request, Response,
};
use bellwether_protocol::error::BrokerAddress;
use bellwether_protocol::ids::{BrokerId, Epoch, Offset, QueueId};
use bellwether_protocol::names::QueueName;

use crate::client::Client;
use crate::error::{CallError, QueryError, RecoverError, unexpected};

/// Sends each [`RecoveryRequest`] to one broker.
#[derive(Clone, Debug)]
pub struct BrokerRecovery {
    client: Client,
    broker: BrokerAddress,
    timeout: Duration,
}

impl BrokerRecovery {
    /// A handle whose requests each get `timeout`.
    #[must_use]
    pub fn new(client: &Client, broker: &BrokerAddress, timeout: Duration) -> BrokerRecovery {
        BrokerRecovery { client: client.clone(), broker: broker.clone(), timeout }
    }

    /// See [`RecoveryRequest::Evidence`]. `None` if the broker has no replica.
    pub async fn evidence(&self, queue: &QueueName) -> Result<Option<ReplicaEvidence>, QueryError> {
        match self.call(RecoveryRequest::Evidence(queue.clone())).await? {
            RecoveryResponse::Evidence(evidence) => Ok(evidence),
            other => Err(mismatch(other).into()),
        }
    }

    /// See [`RecoveryRequest::Identities`].
    pub async fn identities(
        &self,
        queue: QueueId,
        after: Epoch,
        from: (Offset, u64),
    ) -> Result<IdentityPage, QueryError> {
        match self.call(RecoveryRequest::Identities { queue, after, from }).await? {
            RecoveryResponse::Identities(page) => Ok(page),
            other => Err(mismatch(other).into()),
        }
    }

    /// See [`RecoveryRequest::ForgetFiles`].
    pub async fn forget_files(&self, of: BrokerId) -> Result<(), RecoverError> {
        match self.call(RecoveryRequest::ForgetFiles(of)).await? {
            RecoveryResponse::Done => Ok(()),
            other => Err(mismatch(other).into()),
        }
    }

    async fn call(&self, request: RecoveryRequest) -> Result<RecoveryResponse, CallError> {
        let request = Request::Recovery(request);
        match self.client.cluster.call_broker(&self.broker, request, self.timeout).await? {
            Response::Recovery(response) => Ok(*response),
            other => Err(unexpected(&other)),
        }
    }
}

fn mismatch(response: RecoveryResponse) -> CallError {
    unexpected(&Response::Recovery(Box::new(response)))
}
