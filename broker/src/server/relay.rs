//! Wires relay connections: to other brokers through the peer port, and to this broker through an
//! in-memory pipe.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bellwether_cluster::listener::Duplex;
use bellwether_cluster::peers::Peers;
use bellwether_cluster::relay::local::{self, DeliveryReceiver, DeliverySender};
use bellwether_cluster::relay::{Relay, RelayDialer};
use bellwether_frontends_native::{self as native, Service};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, QueueId};
use bellwether_shard::inline_task::InlineTask;
use bellwether_shard::publish::ShardPort;
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::ports::RelayPort;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The capacity of the pipe to a local leader, in each direction.
const PIPE_BYTES: usize = 256 * 1024;

type Accept = Arc<dyn Fn(Box<dyn Duplex>, Option<DeliverySender>) + Send + Sync>;

/// Opens relay connections.
pub(super) struct Dialer {
    me: BrokerId,
    peers: Arc<Peers>,
    session_timeout: Duration,
    accept: OnceLock<Accept>,
}

impl Dialer {
    pub fn new(me: BrokerId, peers: Arc<Peers>, session_timeout: Duration) -> Arc<Dialer> {
        Arc::new(Dialer { me, peers, session_timeout, accept: OnceLock::new() })
    }

    /// Serves relay connections from now on. The returned service must be kept until `stop`: the
    /// callbacks refer to it weakly, because it holds the relay and the peers that hold them.
    pub fn serve(
        &self,
        service: Service,
        tracker: &TaskTracker,
        stop: &CancellationToken,
    ) -> Arc<Service> {
        let service = Arc::new(service);
        let (weak, tracker, stop) = (Arc::downgrade(&service), tracker.clone(), stop.clone());
        let accept: Accept = Arc::new(move |stream, deliveries| {
            if let Some(service) = weak.upgrade() {
                // An HTTP caller's session blocks its thread while a login service checks it.
                let may_block = service.login.has_login_service();
                let serving = native::serve_relay(stream, deliveries, service, stop.clone());
                if may_block {
                    tracker.spawn(serving);
                } else {
                    tracker.spawn(InlineTask::new(serving));
                }
            }
        });
        self.accept.get_or_init(|| Arc::clone(&accept));
        self.peers.on_relay(move |stream| accept(stream, None));
        service
    }

    fn dial_myself(&self, deliveries: Option<DeliverySender>) -> io::Result<Box<dyn Duplex>> {
        let accept =
            self.accept.get().ok_or_else(|| io::Error::other("this broker is starting"))?;
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        accept(Box::new(far), deliveries);
        Ok(Box::new(near))
    }
}

#[async_trait]
impl RelayDialer for Dialer {
    fn origin(&self) -> Option<BrokerId> {
        Some(self.me)
    }

    fn may_be_running(&self, broker: BrokerIncarnation) -> bool {
        self.peers.may_be_running(broker, self.session_timeout)
    }

    async fn dial(&self, to: BrokerIncarnation) -> io::Result<Box<dyn Duplex>> {
        match to.broker == self.me {
            true => self.dial_myself(None),
            false => self.peers.dial_relay(to).await,
        }
    }

    async fn dial_for_deliveries(
        &self,
        to: BrokerIncarnation,
    ) -> io::Result<(Box<dyn Duplex>, Option<DeliveryReceiver>)> {
        if to.broker != self.me {
            return Ok((self.dial(to).await?, None));
        }
        let (sender, receiver) = local::channel();
        Ok((self.dial_myself(Some(sender))?, Some(receiver)))
    }
}

/// Carries a shard's questions to the relay, and the answers back.
pub(super) struct ShardRelay {
    pub relay: Relay,
    pub shards: Arc<dyn ShardPort>,
    pub runtime: tokio::runtime::Handle,
    pub stop: CancellationToken,
}

impl RelayPort for ShardRelay {
    fn await_consumers(
        &self,
        broker: BrokerIncarnation,
        queue: QueueId,
        leader: BrokerIncarnation,
        epoch: Epoch,
    ) {
        let (relay, shards) = (self.relay.clone(), Arc::clone(&self.shards));
        self.runtime.spawn(self.stop.clone().run_until_cancelled_owned(async move {
            let answered = relay.await_consumers(broker, queue, leader, epoch).await;
            let input = ShardInput::ConsumersAwaited { queue, epoch, broker, answered };
            shards.send(shards.shard_of(queue), input).await;
        }));
    }
}
