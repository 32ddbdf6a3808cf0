//! The reply queue, and matching of replies to pending requests by correlation id.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bellwether_protocol::client::{Request, StopStep};
use bellwether_protocol::headers::HeaderValue;
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::lazy::Terminable;
use super::{CORRELATION_ID, Reply, RpcState};
use crate::cluster::Cluster;
use crate::consumer::{Consumer, ConsumerBuilder, Delivery};
use crate::error::ConsumeError;
use crate::link::Answer;
use crate::owned_queue::OwnedQueue;
use crate::runtime::spawn_guarded;

/// Pending requests by correlation id. Bounded by the application's open requests.
#[derive(Debug, Default)]
struct Waiters {
    open: HashMap<String, oneshot::Sender<Reply>>,
    lost: bool,
    /// The broker is stopping, so new requests need a queue on another broker.
    is_retired: bool,
}

impl Waiters {
    fn fail_all(&mut self) {
        self.lost = true;
        // Dropping the senders fails every pending request.
        self.open.clear();
    }
}

/// A client's reply queue. It lasts as long as its connection.
#[derive(Debug)]
pub(crate) struct ReplyQueue {
    queue: Arc<OwnedQueue>,
    waiters: Arc<Mutex<Waiters>>,
    _ends: DropGuard,
}

/// A request that awaits its reply.
pub(crate) struct PendingReply {
    id: String,
    reply: oneshot::Receiver<Reply>,
    waiters: Arc<Mutex<Waiters>>,
}

impl Terminable for ReplyQueue {
    /// Also checks the connection, which may close before the consumer notices. A request sent then
    /// would be processed and its reply lost.
    fn has_ended(&self) -> bool {
        let waiters = self.waiters.lock();
        self.queue.lost_error().is_some() || waiters.lost || waiters.is_retired
    }
}

impl ReplyQueue {
    /// Declares the reply queue and starts a consumer that does not keep the RPC state alive.
    pub async fn start(
        cluster: &Arc<Cluster>,
        rpc: Weak<RpcState>,
    ) -> Result<ReplyQueue, ConsumeError> {
        let queue = OwnedQueue::declare(cluster).await?;
        let (waiters, ended) = (Arc::<Mutex<Waiters>>::default(), CancellationToken::new());
        let _ends = ended.clone().drop_guard();
        let mut retiring = Box::pin(retire_at_stop(&queue, Arc::clone(&waiters), rpc));
        // The first poll sends the watch, so the broker has it before it answers the attach.
        if (&mut retiring).now_or_never().is_none() {
            tokio::spawn(ended.clone().run_until_cancelled_owned(retiring));
        }
        let consumer = ConsumerBuilder::for_owned(Arc::clone(cluster), Arc::clone(&queue));
        let consumer = consumer.start().await?;
        let receiving = receive_replies(consumer, Arc::clone(&waiters), ended);
        let aborted = Arc::clone(&waiters);
        spawn_guarded(receiving, move |_| aborted.lock().fail_all());
        Ok(ReplyQueue { queue, waiters, _ends })
    }

    pub fn queue(&self) -> &str {
        self.queue.name().as_str()
    }

    pub fn register(&self) -> PendingReply {
        let (answer, reply) = oneshot::channel();
        let mut waiters = self.waiters.lock();
        // Random, so that only a recipient of the request can know it.
        let id = format!("{:032x}", rand::random::<u128>());
        if !waiters.lost {
            waiters.open.insert(id.clone(), answer);
        }
        PendingReply { id, reply, waiters: Arc::clone(&self.waiters) }
    }
}

impl PendingReply {
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Waits for the reply. Returns `None` if it can no longer arrive.
    pub async fn reply(&mut self) -> Option<Reply> {
        (&mut self.reply).await.ok()
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        self.waiters.lock().open.remove(&self.id);
    }
}

/// Waits until the queue's broker begins to stop. The requests in flight then hold the last handles
/// to the queue, and the broker waits for its deletion.
fn retire_at_stop(
    queue: &OwnedQueue,
    waiters: Arc<Mutex<Waiters>>,
    rpc: Weak<RpcState>,
) -> impl Future<Output = ()> + use<> {
    let (link, name) = (Arc::clone(queue.link()), queue.name().clone());
    async move {
        let request = |step| Request::BrokerStop { queue: name.clone(), step };
        let answer = link.call_without_slot(request(StopStep::Watch)).await;
        if !matches!(answer, Answer::Response(_)) {
            return tracing::debug!(?answer, "the broker gives no notice of its stop");
        }
        waiters.lock().is_retired = true;
        link.send_and_forget(request(StopStep::Delay));
        if let Some(rpc) = rpc.upgrade() {
            rpc.replies.discard_ended().await;
        }
    }
}

async fn receive_replies(
    mut consumer: Consumer,
    waiters: Arc<Mutex<Waiters>>,
    ended: CancellationToken,
) {
    loop {
        let delivery = tokio::select! {
            delivery = consumer.next() => delivery,
            () = ended.cancelled() => return,
        };
        match delivery {
            Some(Ok(delivery)) => dispatch_reply(delivery, &waiters),
            Some(Err(error)) => {
                tracing::debug!(%error, "reply consumer failed");
                break;
            }
            None => break,
        }
    }
    waiters.lock().fail_all();
}

fn dispatch_reply(delivery: Delivery, waiters: &Mutex<Waiters>) {
    let headers = delivery.headers().unwrap_or_default();
    let waiting = match headers.0.get(CORRELATION_ID) {
        Some(HeaderValue::Text(id)) => waiters.lock().open.remove(id),
        _ => None,
    };
    let (body, headers) = (delivery.body().clone(), delivery.encoded_headers().cloned());
    // Always ack: the reply must not be redelivered, even if no request is waiting for it.
    drop(delivery.ack());
    if waiting.is_none_or(|waiting| waiting.send(Reply { body, headers }).is_err()) {
        tracing::debug!("dropped a reply that matches no pending request");
    }
}
