//! [`ShardPort`], through which publishers and peer connections reach the shards' mailboxes.

use async_trait::async_trait;
use bellwether_protocol::ids::QueueId;

use super::Shards;
use super::input::ShardInput;

#[async_trait]
impl ShardPort for Shards {
    fn shards(&self) -> usize {
        self.count()
    }

    fn shard_of(&self, queue: QueueId) -> usize {
        self.index_of(queue)
    }

    async fn send(&self, shard: usize, input: ShardInput) {
        self.handles[shard].send(input).await;
    }

    fn try_send(&self, shard: usize, input: ShardInput) -> Result<(), Box<ShardInput>> {
        self.handles[shard].try_send(input).map_err(Box::new)
    }

    async fn wait_for_capacity(&self, shard: usize) {
        // The permit is dropped at once; it only shows that there was capacity. A stopped shard
        // returns immediately.
        if self.handles[shard].sender.reserve().await.is_err() {
            tracing::debug!("a shard has stopped");
        }
    }
}

/// The mailboxes of this broker's shards.
#[async_trait]
pub trait ShardPort: Send + Sync {
    /// The number of shards.
    fn shards(&self) -> usize;

    /// The index of the shard that owns `queue`, less than [`ShardPort::shards`].
    fn shard_of(&self, queue: QueueId) -> usize;

    /// Sends `input`, waiting for mailbox capacity. The input is dropped if the shard has stopped.
    async fn send(&self, shard: usize, input: ShardInput);

    /// Sends `input`, or returns it if the mailbox is full.
    fn try_send(&self, shard: usize, input: ShardInput) -> Result<(), Box<ShardInput>>;

    /// Waits until the mailbox has capacity or the shard has stopped.
    async fn wait_for_capacity(&self, shard: usize);
}
