//! The check after the commit, for a publish that the leader has not decided at its append: while
//! a hub loads, near a shared limit, and for a resend whose answer is forgotten.
//!
//! The confirm waits until this broker's hub has applied the publish. A message is then refused if
//! one of its own sessions has dropped anything meanwhile, which may have been another message.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Seq, SeqRange};
use bellwether_shard::shard::full_sessions::{contents_of, refusal, refused_ranges};
use bellwether_shard::shard::input::{PublishOrigin, QueuePublish};
use bellwether_topics::{Content, NodeId};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::TopicLog;
use crate::hub::Hub;

/// How long a confirm waits for the hub. The publish is then refused.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// How far a hub has read.
#[derive(Default)]
pub(super) struct Progress {
    applied: watch::Sender<u64>,
    last_end: tokio::sync::Mutex<Option<LogEnd>>,
}

/// Every message that was confirmed before `asked_at` is below `offset`.
#[derive(Clone, Copy)]
struct LogEnd {
    asked_at: Instant,
    offset: u64,
}

/// One publish on its way. The publishers' credit bounds their number.
#[derive(Clone)]
struct Watched {
    log: watch::Receiver<Option<TopicLog>>,
    runtime: Handle,
    first: Seq,
    contents: Arc<[Content]>,
    /// A hub, and an offset that it had reached before the messages were appended.
    sent_after: Option<(NodeId, u64)>,
    publisher: Arc<dyn PublishOrigin>,
}

impl Progress {
    pub fn advance(&self, offset: u64) {
        self.applied.send_replace(offset);
    }

    pub async fn await_applied(&self, offset: u64) {
        let mut applied = self.applied.subscribe();
        applied.wait_for(|applied| *applied >= offset).await.expect("`self` holds the sender");
    }
}

/// Replaces the receiver of the publish's outcome.
pub(crate) fn after_commit(
    log: watch::Receiver<Option<TopicLog>>,
    runtime: Handle,
    publish: &mut QueuePublish,
    is_resend: bool,
    escapes_sparkplug: bool,
) {
    let position = |hub: &Hub| (hub.node, *hub.full_sessions.progress.applied.borrow());
    let sent_after = log.borrow().as_ref().filter(|_| !is_resend).map(|log| position(&log.hub));
    publish.origin = Arc::new(Watched {
        log,
        runtime,
        first: publish.first,
        contents: contents_of(publish, escapes_sparkplug).into(),
        sent_after,
        publisher: Arc::clone(&publish.origin),
    });
}

impl PublishOrigin for Watched {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        for (token, result) in outcomes {
            if result.is_err() {
                self.publisher.outcomes(vec![(token, result)]);
            } else {
                self.runtime.spawn(self.clone().answer(token, Instant::now()));
            }
        }
    }
}

impl Watched {
    async fn answer(mut self, token: u64, committed_at: Instant) {
        let result = match timeout(CHECK_TIMEOUT, self.refused(committed_at)).await {
            Ok(Some(refused)) if refused.is_empty() => Ok(()),
            Ok(Some(refused)) => {
                self.publisher.duplicates(token, refused);
                Err(refusal())
            }
            Ok(None) | Err(_) => {
                let text = "the broker cannot tell whether every MQTT session had room for the \
                            message";
                Err(ErrorBody::unknown(ErrorCode::Rerouted, text))
            }
        };
        self.publisher.outcomes(vec![(token, result)]);
    }

    async fn refused(&mut self, committed_at: Instant) -> Option<Vec<SeqRange>> {
        let hub = self.log.wait_for(Option::is_some).await.ok()?.clone()?.hub;
        tokio::select! {
            biased;
            read = read_up_to(&hub, committed_at) => read?,
            _hub_has_failed = self.log.changed() => return None,
        }
        let from = self.sent_after.filter(|(node, _)| *node == hub.node).map(|(_, offset)| offset);
        let is_refused: Vec<bool> = {
            let machine = hub.machine();
            self.contents.iter().map(|it| machine.has_recipient_dropped(it, from)).collect()
        };
        // A hub that has failed meanwhile has an empty state.
        let is_current = self.log.has_changed().is_ok_and(|has_changed| !has_changed);
        is_current.then(|| refused_ranges(self.first, &is_refused))
    }
}

/// Waits until the hub has applied all that the log's leader had confirmed at `time`.
async fn read_up_to(hub: &Hub, time: Instant) -> Option<()> {
    let end = end_after(hub, time).await.ok()?;
    let mut applied = hub.full_sessions.progress.applied.subscribe();
    applied.wait_for(|applied| *applied >= end).await.ok().map(drop)
}

/// Asks the leader, which has applied whatever it has confirmed. Callers share a request.
/// A command in the log could not replace it: after a failover, commands wait behind the resent
/// messages, which wait for this answer.
async fn end_after(hub: &Hub, time: Instant) -> Result<u64, ErrorBody> {
    let mut last_end = hub.full_sessions.progress.last_end.lock().await;
    if let Some(end) = last_end.filter(|end| end.asked_at >= time) {
        return Ok(end.offset);
    }
    let asked_at = Instant::now();
    let counts = hub.service.relay.request_counts(&hub.host, hub.queue, false, false).await?;
    *last_end = Some(LogEnd { asked_at, offset: counts.stream_end });
    Ok(counts.stream_end)
}
