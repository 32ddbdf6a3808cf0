//! Answers an operator's requests about this broker's set-aside messages and orphaned logs.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bellwether_journal::disk::Disk;
use bellwether_protocol::client::{
    LEFTOVERS_LISTED_MAX, Leftovers, LeftoversRequest, LeftoversResponse,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, VirtualHost};
use bellwether_shard::publish::ShardPort;
use bellwether_shard::shard::input::{LeftoverStep, ShardInput};
use bellwether_shard::shard::set_aside::{file, read_page};
use tokio::sync::oneshot;

use crate::metadata::Catalog;

const SHARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles [`LeftoversRequest`]s.
pub struct LeftoverRequests<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) shards: &'a dyn ShardPort,
    pub(super) disk: &'a Arc<dyn Disk>,
}

impl LeftoverRequests<'_> {
    pub async fn execute(
        self,
        host: &VirtualHost,
        request: LeftoversRequest,
    ) -> Result<LeftoversResponse, ErrorBody> {
        match request {
            LeftoversRequest::List(queue) => {
                return self.list(host, queue).await.map(LeftoversResponse::Listed);
            }
            LeftoversRequest::Read { file, from } => {
                let page = self.on_disk(move |disk| read_page(disk, &file, from)).await?;
                return Ok(LeftoversResponse::Page(page));
            }
            LeftoversRequest::DiscardFile(name) => {
                self.on_disk(move |disk| file::discard(disk, &name)).await?;
            }
            LeftoversRequest::DiscardWaiting(id) => {
                let shard = self.shards.shard_of(id);
                self.ask(shard, |reply| LeftoverStep::DiscardWaiting(id, reply)).await??;
            }
            LeftoversRequest::DropOrphan(id) => {
                let shard = self.shards.shard_of(id);
                self.ask(shard, |reply| LeftoverStep::DropOrphan(id, reply)).await??;
            }
        }
        Ok(LeftoversResponse::Done)
    }

    async fn list(
        &self,
        host: &VirtualHost,
        only: Option<QueueName>,
    ) -> Result<Leftovers, ErrorBody> {
        let mut all = Leftovers::default();
        for shard in 0..self.shards.shards() {
            let of_shard = self.ask(shard, LeftoverStep::List).await?;
            all.waiting.extend(of_shard.waiting);
            all.orphans.extend(of_shard.orphans);
        }
        all.files = self.on_disk(file::list).await?;
        if let Some(name) = only {
            let by_id = name.as_str().parse().ok().map(QueueId);
            let wanted = self.catalog.queue_named(host, &name).or(by_id);
            all.files.retain(|file| Some(file.id) == wanted);
            all.waiting.retain(|replica| Some(replica.id) == wanted);
            all.orphans.retain(|(id, _)| Some(*id) == wanted);
        }
        all.files.truncate(LEFTOVERS_LISTED_MAX);
        all.waiting.truncate(LEFTOVERS_LISTED_MAX);
        all.orphans.truncate(LEFTOVERS_LISTED_MAX);
        for file in &mut all.files {
            file.queue = self.catalog.qualified_queue_name(file.id);
        }
        Ok(all)
    }

    async fn ask<T>(
        &self,
        shard: usize,
        step: impl FnOnce(oneshot::Sender<T>) -> LeftoverStep,
    ) -> Result<T, ErrorBody> {
        let (reply, answer) = oneshot::channel();
        self.shards.send(shard, ShardInput::Leftovers(step(reply))).await;
        match tokio::time::timeout(SHARD_TIMEOUT, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => {
                Err(ErrorBody::unknown(ErrorCode::ShuttingDown, "the broker is stopping"))
            }
            Err(_) => Err(ErrorBody::unknown(ErrorCode::TimedOut, "a shard did not respond")),
        }
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ErrorBody> {
        let disk = Arc::clone(self.disk);
        let joined = tokio::task::spawn_blocking(move || work(&*disk)).await;
        joined.map_err(io::Error::other).and_then(|result| result).map_err(|error| {
            let text = format!("broker {} cannot use a set-aside file: {error}", self.catalog.me());
            ErrorBody::not_done(ErrorCode::CopyUnusable, text)
        })
    }
}
