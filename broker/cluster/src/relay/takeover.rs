//! Both ends of a new leader's question to each broker: have your consumers of this queue returned?
//! The leader's takeover waits for the answers (guarantee G13).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bellwether_protocol::client::{RelayRequest, Request};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, QueueId};
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::shard::RELAY_WAIT_MAX;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{sleep, timeout};

use super::connection::Closure;
use super::subscription::Shared;
use super::{Relay, retry};

/// The delay before a broker is asked again after its connection has failed.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// This broker's running subscriptions, by queue and address.
#[derive(Default)]
pub(super) struct Subscriptions(Mutex<ByQueue>);

type ByQueue = BTreeMap<(QueueId, usize), Weak<Shared>>;

impl Subscriptions {
    pub fn insert(&self, shared: &Arc<Shared>) {
        self.lock().insert((shared.queue, Arc::as_ptr(shared).addr()), Arc::downgrade(shared));
    }

    pub fn remove(&self, shared: &Arc<Shared>) {
        self.lock().remove(&(shared.queue, Arc::as_ptr(shared).addr()));
    }

    fn of(&self, queue: QueueId) -> Vec<Arc<Shared>> {
        let all = self.lock();
        all.range((queue, 0)..=(queue, usize::MAX)).filter_map(|(_, one)| one.upgrade()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, ByQueue> {
        self.0.lock()
    }
}

impl Relay {
    /// Waits until this broker's consumers of `queue` have attached to its new leader or ended.
    ///
    /// # Errors
    /// That took longer than the leader waits.
    pub async fn reattached(
        &self,
        queue: QueueId,
        leader: BrokerIncarnation,
        epoch: Epoch,
    ) -> Result<(), ErrorBody> {
        let all = async {
            for subscription in self.inner.subscriptions.of(queue) {
                subscription.wait(|state| state.is_known_to(leader, epoch).then_some(())).await;
            }
        };
        timeout(RELAY_WAIT_MAX, all).await.map_err(|_elapsed| retry::no_leader())
    }

    /// Asks `broker` for [`Relay::reattached`]. Returns `true` if it answers or has stopped, and
    /// `false` if it has lost its session or stays silent.
    pub async fn await_consumers(
        &self,
        broker: BrokerIncarnation,
        queue: QueueId,
        leader: BrokerIncarnation,
        epoch: Epoch,
    ) -> bool {
        let request = Request::Relay(RelayRequest::AwaitConsumers { queue, leader, epoch });
        let attempts = async {
            loop {
                // The request covers all virtual hosts, so any connection will do.
                let connection = self.inner.connections.to(broker, &VirtualHost::default());
                if connection.call(request.clone()).await.is_ok() {
                    return true;
                }
                let is_live = self.inner.leaders.cluster.is_live(broker);
                match connection.closure() {
                    Some(Closure::Refused | Closure::Replaced(_)) => return true,
                    _ if !is_live => return false,
                    Some(Closure::Broken | Closure::Unreachable) | None => sleep(RETRY_DELAY).await,
                }
            }
        };
        timeout(RELAY_WAIT_MAX, attempts).await.unwrap_or(false)
    }
}
