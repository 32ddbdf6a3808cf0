//! A salvage's handle to the queue's replica on this broker.

use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::publish::ShardPort;
use bellwether_shard::shard::input::ShardInput;
use bellwether_shard::shard::salvage::{SalvageAnswer, SalvageStatus, SalvageStep};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// How often a change of the replica's condition is looked for, and for how long.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const WAIT_MAX: Duration = Duration::from_mins(1);

#[derive(Clone)]
pub(super) struct LocalReplica {
    shards: Arc<dyn ShardPort>,
    pub queue: QueueId,
}

impl LocalReplica {
    pub fn new(shards: Arc<dyn ShardPort>, queue: QueueId) -> LocalReplica {
        LocalReplica { shards, queue }
    }

    pub async fn ask(&self, step: SalvageStep) -> SalvageAnswer {
        let ((reply, answer), queue) = (oneshot::channel(), self.queue);
        let input = ShardInput::Salvage { queue, step, reply };
        self.shards.send(self.shards.shard_of(queue), input).await;
        let stopping = |_| ErrorBody::unknown(ErrorCode::ShuttingDown, "the broker is stopping");
        answer.await.map_err(stopping)?
    }

    /// Takes a step that needs the replica.
    pub async fn step(&self, step: SalvageStep) -> Result<SalvageStatus, ErrorBody> {
        let text = "the replica was removed during the salvage";
        self.ask(step).await?.ok_or_else(|| ErrorBody::not_done(ErrorCode::Changed, text))
    }

    /// Takes the damaged log out of use. A leader resigns first.
    pub async fn discard(&self) -> Result<(), ErrorBody> {
        self.step(SalvageStep::Discard).await?;
        self.wait_for("the replica to resign", |status| status.awaits_log).await
    }

    pub async fn wait_for(
        &self,
        what: &str,
        is_reached: impl Fn(&SalvageStatus) -> bool,
    ) -> Result<(), ErrorBody> {
        let deadline = Instant::now() + WAIT_MAX;
        while !is_reached(&self.step(SalvageStep::Inspect).await?) {
            if Instant::now() >= deadline {
                let text = format!(
                    "the salvage timed out waiting for {what}; check `bellwether queue explain`"
                );
                return Err(ErrorBody::unknown(ErrorCode::TimedOut, text));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
