//! Reply queues: only the declaring connection may consume from them, and they are deleted when
//! it closes.

use bellwether_protocol::client::Response;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::QueueName;
use bellwether_shard::names::reply;
use bellwether_shard::shard::input::{ConsumerSink, ShardInput};
use bellwether_telemetry::memory::Pool;
use tokio::io::{AsyncRead, AsyncWrite};

use super::session::Session;

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// Declares a reply queue. The shard is notified before the client learns the name, and
    /// therefore before anyone can publish to it.
    pub(super) async fn declare_reply_queue(&mut self) -> Result<Response, ErrorBody> {
        if self.service.stop_notice.is_announced() {
            return Err(super::shutting_down());
        }
        self.admission.one_more("reply queues", self.reply_queues.len())?;
        if self.service.metrics.memory.is_full(Pool::Outboxes) {
            let text = "cannot create a reply queue: this broker's memory for client outboxes is \
                        full; retry shortly, or use another broker";
            return Err(ErrorBody::not_done(ErrorCode::ConnectionLimit, text));
        }
        let queue = self.service.topology.new_reply_queue_id(&self.host).await;
        let shard = self.service.shards.shard_of(queue);
        self.service.shards.send(shard, ShardInput::OpenReplyQueue { queue }).await;
        self.reply_queues.insert(queue, None);
        Ok(Response::Exclusive { queue: reply::name(queue) })
    }

    /// Resolves the name of one of this connection's reply queues. Returns `None` if the name
    /// is that of a regular queue.
    ///
    /// # Errors
    /// The name is reserved for reply queues, but this connection owns no such queue.
    pub(super) fn find_owned_reply_queue(
        &self,
        name: &QueueName,
    ) -> Result<Option<QueueId>, ErrorBody> {
        if !reply::is_reserved(name.as_str()) {
            return Ok(None);
        }
        let queue = reply::named(&self.host, name.as_str());
        if let Some(queue) = queue.filter(|queue| self.reply_queues.contains_key(queue)) {
            return Ok(Some(queue));
        }
        let text = format!(
            "this connection has no reply queue {name}: a reply queue can be used only by the \
             connection that declared it, and is deleted when that connection closes"
        );
        Err(ErrorBody::not_done(ErrorCode::NoSuchQueue, text))
    }

    /// Deletes a reply queue and closes its consumers.
    pub(super) async fn delete_reply_queue(&mut self, queue: QueueId) {
        self.reply_queues.remove(&queue);
        for outlet in self.consumers.values().filter(|outlet| outlet.queue() == Some(queue)) {
            let text = format!("reply queue {} was deleted", reply::name(queue));
            outlet.closed(ErrorBody::not_done(ErrorCode::NoSuchQueue, text));
        }
        self.close_reply_queues(vec![queue]).await;
    }

    /// Deletes all reply queues of this connection when it closes.
    pub(super) async fn close_all_reply_queues(&mut self) {
        let queues = std::mem::take(&mut self.reply_queues);
        self.close_reply_queues(queues.into_keys().collect()).await;
    }

    async fn close_reply_queues(&mut self, queues: Vec<QueueId>) {
        let shards = &self.service.shards;
        let mut by_shard: Vec<Vec<QueueId>> = (0..shards.shards()).map(|_| Vec::new()).collect();
        for queue in queues {
            by_shard[shards.shard_of(queue)].push(queue);
        }
        for (shard, queues) in by_shard.into_iter().enumerate().filter(|(_, all)| !all.is_empty()) {
            shards.send(shard, ShardInput::EndReplyQueues { queues }).await;
        }
    }
}
