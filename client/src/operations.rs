//! Cluster administration: status, settings, draining and retiring brokers, and queue recovery.

use std::time::Duration;

use bellwether_protocol::client::stats::{BlockedTransfer, BrokerConditions};
use bellwether_protocol::client::{
    AffectedQueues, ClusterStatus, Drain, ElectionReport, HealthReport, MoveProgress, PlannedMove,
    QueueCondition, QueueSummary, QuotaUsage, Recover, ReplicaStatus, Request, Response,
    SalvageReport, SalvageRequest, Stuck,
};
use bellwether_protocol::error::BrokerAddress;
use bellwether_protocol::ids::{BrokerId, ClusterId, Epoch, Offset};
use bellwether_protocol::names::QueueName;

use crate::client::Client;
use crate::cluster::Target;
use crate::error::{DrainError, QueryError, RecoverError, SettingError, unexpected};

/// # Administration: the cluster
impl Client {
    /// Returns the status of the brokers and queues, as seen by one broker.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn cluster_status(&self) -> Result<ClusterStatus, QueryError> {
        match self.call(Request::ClusterStatus).await? {
            Response::Cluster(status) => Ok(status),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Returns each live broker's rack and degradation, and the racks whose loss would stop `queue`,
    /// or any queue. Each rack names up to `limit` queues.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn broker_conditions(
        &self,
        queue: Option<&str>,
        limit: u32,
    ) -> Result<BrokerConditions, QueryError> {
        let queue = queue.map(QueueName::new).transpose()?;
        match self.call(Request::BrokerConditions { queue, limit }).await? {
            Response::BrokerConditions(conditions) => Ok(*conditions),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Sets what to drain from a broker, whether or not it is live. `None` cancels the drain.
    /// Returns once the request is recorded; [`Client::cluster_status`] shows the progress.
    ///
    /// # Errors
    /// Returns [`DrainError`].
    pub async fn drain(&self, broker: BrokerId, drain: Option<Drain>) -> Result<(), DrainError> {
        match self.call(Request::Drain { broker, drain }).await? {
            Response::Done => Ok(()),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Clears a queue's taint, recording that the data loss from an unclean leader election has
    /// been handled. `epoch` must match the epoch in the taint.
    ///
    /// # Errors
    /// Returns [`RecoverError`].
    pub async fn clear_taint(&self, queue: &str, epoch: Epoch) -> Result<(), RecoverError> {
        let queue = QueueName::new(queue)?;
        match self.call(Request::ClearTaint { queue, epoch }).await? {
            Response::Done => Ok(()),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Decommissions a broker, whether or not it is live, by moving everything off it. Once the
    /// broker is down, the cluster no longer waits for any data on its disk. [`Client::drain`] with
    /// `None` cancels the retirement.
    ///
    /// # Errors
    /// Returns [`DrainError`].
    pub async fn retire(&self, broker: BrokerId) -> Result<(), DrainError> {
        match self.call(Request::Retire { broker }).await? {
            Response::Done => Ok(()),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Returns the first moves of the rebalance plan, and whether more follow. This call is
    /// read-only; the cluster rebalances automatically.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn rebalance_plan(&self) -> Result<(Vec<PlannedMove>, bool), QueryError> {
        match self.call(Request::Plan).await? {
            Response::Plan { moves, more } => Ok((moves, more)),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Lists queues with a replica or leadership that no broker can take over, naming up to `limit`
    /// of each kind. `suppose` previews the result of draining a broker.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn stuck(
        &self,
        suppose: Option<(BrokerId, Drain)>,
        limit: u32,
    ) -> Result<Stuck, QueryError> {
        match self.call(Request::Stuck { suppose, limit }).await? {
            Response::Stuck(stuck) => Ok(stuck),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Returns the number of queues, exchanges and bindings in the cluster, with the responding
    /// broker's quotas.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn count_objects(&self) -> Result<Vec<QuotaUsage>, QueryError> {
        match self.call(Request::CountObjects).await? {
            Response::Counted(numbers) => Ok(numbers),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Returns the cluster-wide settings, sorted by key. Keys and values use the configuration
    /// file's syntax.
    ///
    /// # Errors
    /// Returns [`SettingError`].
    pub async fn settings(&self) -> Result<Vec<(String, String)>, SettingError> {
        match self.call(Request::ListSettings).await? {
            Response::Settings(settings) => Ok(settings),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Changes a cluster-wide setting, or unsets it if `value` is `None`. Returns once the change
    /// is recorded; each broker applies it shortly after being notified.
    ///
    /// # Errors
    /// Returns [`SettingError`].
    pub async fn change_setting(
        &self,
        key: impl Into<String>,
        value: Option<&str>,
    ) -> Result<(), SettingError> {
        let value = value.map(str::to_owned);
        match self.call(Request::ChangeSetting { key: key.into(), value }).await? {
            Response::Done => Ok(()),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Returns the cluster id reported by the responding broker.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn cluster_id(&self) -> Result<ClusterId, QueryError> {
        Ok(self.call_at(Request::ListExchanges, Target::Anywhere).await?.link.welcome().cluster)
    }

    /// Returns a queue's condition and its cause, from the coordinator or from a broker's cached
    /// metadata.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn queue_condition(
        &self,
        queue: impl AsRef<str>,
    ) -> Result<QueueCondition, QueryError> {
        let queue = QueueName::new(queue)?;
        match self.call(Request::QueueCondition { queue }).await? {
            Response::Condition(condition) => Ok(*condition),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Returns the status of one broker's replica of a queue. `count` also counts the messages up
    /// to the end of its log, and `below` separately counts those below that offset.
    ///
    /// # Errors
    /// Returns [`QueryError`], including when the broker does not respond within the timeout. No
    /// other broker is tried.
    pub async fn replica_status(
        &self,
        broker: &BrokerAddress,
        queue: impl AsRef<str>,
        count: bool,
        below: Option<Offset>,
        timeout: Duration,
    ) -> Result<ReplicaStatus, QueryError> {
        let queue = QueueName::new(queue)?;
        let request = Request::ReplicaStatus { queue, count, below };
        match self.cluster.call_broker(broker, request, timeout).await? {
            Response::Replica(status) => Ok(*status),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Returns the problems that need an operator, as known to one broker, naming up to `limit`
    /// queues of each kind.
    ///
    /// # Errors
    /// Returns [`QueryError`], including when the broker does not respond within the timeout. No
    /// other broker is tried.
    pub async fn health_report(
        &self,
        broker: &BrokerAddress,
        limit: u32,
        timeout: Duration,
    ) -> Result<HealthReport, QueryError> {
        match self.cluster.call_broker(broker, Request::Attention { limit }, timeout).await? {
            Response::Attention(attention) => Ok(*attention),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Lists up to `limit` queues that do not take the dead letters, delayed messages or moved
    /// messages of the queues that one broker leads.
    ///
    /// # Errors
    /// As for [`Self::health_report`].
    pub async fn blocked_transfers(
        &self,
        broker: &BrokerAddress,
        limit: u32,
        timeout: Duration,
    ) -> Result<Vec<BlockedTransfer>, QueryError> {
        match self.cluster.call_broker(broker, Request::BlockedTransfers { limit }, timeout).await?
        {
            Response::BlockedTransfers(list) => Ok(list),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Names up to `limit` queues whose replicas overrun their share of one broker's memory for
    /// indexes. Those that the broker leads refuse publishes.
    ///
    /// # Errors
    /// As for [`Self::health_report`].
    pub async fn index_overruns(
        &self,
        broker: &BrokerAddress,
        limit: u32,
        timeout: Duration,
    ) -> Result<AffectedQueues, QueryError> {
        match self.cluster.call_broker(broker, Request::IndexOverruns { limit }, timeout).await? {
            Response::IndexOverruns(queues) => Ok(queues),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Asks the broker that is the controller how far its replica moves have come.
    ///
    /// # Errors
    /// As for [`Self::health_report`].
    pub async fn move_progress(
        &self,
        controller: &BrokerAddress,
        timeout: Duration,
    ) -> Result<MoveProgress, QueryError> {
        match self.cluster.call_broker(controller, Request::MoveProgress, timeout).await? {
            Response::MoveProgress(progress) => Ok(progress),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Lists recent leader elections, newest first, for one queue or for the whole virtual host.
    ///
    /// # Errors
    /// Returns [`QueryError`].
    pub async fn elections(
        &self,
        queue: Option<&str>,
        limit: u32,
    ) -> Result<Vec<ElectionReport>, QueryError> {
        let queue = queue.map(QueueName::new).transpose()?;
        match self.call(Request::Elections { queue, limit }).await? {
            Response::Elections(elections) => Ok(elections),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Forces an unclean leader election: makes one broker's replica the leader without the in-sync
    /// replicas. Confirmed messages missing from that replica are lost. Check
    /// [`Client::queue_condition`] and [`Client::replica_status`] first, and get an operator's
    /// approval.
    ///
    /// # Errors
    /// Returns [`RecoverError`]. Its `outcome` tells whether the operation definitely had no
    /// effect.
    pub async fn recover(
        &self,
        broker: &BrokerAddress,
        order: Recover,
    ) -> Result<QueueSummary, RecoverError> {
        let timeout = self.cluster.config.deadline;
        match self.cluster.call_broker(broker, Request::Recover(order), timeout).await? {
            Response::Recovered(queue) => Ok(*queue),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Previews the salvage of a queue that has no whole replica, or performs the `accepted`
    /// preview. Send it to a broker whose replica [is damaged](crate::admin::ReplicaDetail::is_damaged), and
    /// to the leader if there is one. It reads the queue on all brokers, so `timeout` must allow
    /// for the queue's size.
    ///
    /// # Errors
    /// Returns [`RecoverError`]. A salvage that has failed can be repeated.
    pub async fn salvage(
        &self,
        broker: &BrokerAddress,
        queue: &QueueName,
        accepted: Option<SalvageReport>,
        timeout: Duration,
    ) -> Result<SalvageReport, RecoverError> {
        let request = Request::Salvage(Box::new(SalvageRequest { queue: queue.clone(), accepted }));
        match self.cluster.call_broker(broker, request, timeout).await? {
            Response::Salvaged(report) => Ok(*report),
            other => Err(unexpected(&other).into()),
        }
    }
}
