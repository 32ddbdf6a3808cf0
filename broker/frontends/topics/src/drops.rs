//! Refusals for full sessions. Under an operator's `reject-publish`, a publisher must not get a
//! confirm for a message that a session has dropped (guarantee G20).
//!
//! The log stores the message for the other sessions, and every hub finds the drop when it applies
//! that record. The publisher's broker therefore withholds the confirm until its own hub has read
//! that far. No session ever exceeds its cap.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_cluster::metadata::DroppedPositions;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_shard::shard::input::{PublishOrigin, QueuePublish};
use bellwether_topics::Content;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::TopicLog;
use super::drop_record::{DropRecord, Sent, fingerprint};
use super::hub::Hub;

/// How long a confirm waits for the hub. The publish is then refused.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// What a hub knows about the drops in its log.
#[derive(Default)]
pub(super) struct Drops {
    record: Mutex<DropRecord>,
    /// The record has the drops of all messages below this offset.
    applied: watch::Sender<u64>,
    last_end: tokio::sync::Mutex<Option<LogEnd>>,
}

/// Every message that was confirmed before `asked_at` is below `offset`.
#[derive(Clone, Copy)]
struct LogEnd {
    asked_at: Instant,
    offset: u64,
}

impl Drops {
    /// Notes a message that the hub has applied.
    pub fn note(&self, content: &Content, is_dropped: bool) {
        if is_dropped {
            self.record.lock().note_dropped(content, Instant::now());
        } else {
            self.record.lock().note_taken(content);
        }
    }

    /// Notes that the hub has applied the records below `offset`.
    pub fn advance(&self, offset: u64) {
        self.applied.send_replace(offset);
    }

    /// The indexes of the messages to refuse. Of equal messages, those are the last ones.
    fn claim(&self, fingerprints: &[u64], sent: Sent) -> Vec<u64> {
        let mut record = self.record.lock();
        let mut positions = Vec::new();
        for (position, fingerprint) in fingerprints.iter().enumerate().rev() {
            if record.claim(*fingerprint, sent) {
                positions.push(position as u64);
            }
        }
        positions.reverse();
        positions
    }
}

/// Replaces the receiver of the publish's outcome.
pub(super) fn watch(
    log: watch::Receiver<Option<TopicLog>>,
    publish: &mut QueuePublish,
    dropped: DroppedPositions,
) {
    let contents = Content::all_of(&publish.exchange, &publish.routing_key, &publish.messages);
    publish.origin = Arc::new(Watched {
        log,
        fingerprints: contents.map(|content| fingerprint(&content)).collect(),
        sent: Sent { at: publish.created_at, is_resend: publish.resent },
        dropped,
        publisher: Arc::clone(&publish.origin),
    });
}

/// One publish on its way. The publishers' credit bounds their number.
#[derive(Clone)]
struct Watched {
    log: watch::Receiver<Option<TopicLog>>,
    fingerprints: Arc<[u64]>,
    sent: Sent,
    dropped: DroppedPositions,
    publisher: Arc<dyn PublishOrigin>,
}

impl PublishOrigin for Watched {
    fn outcomes(&self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        for (token, result) in outcomes {
            if result.is_err() {
                self.publisher.outcomes(vec![(token, result)]);
                continue;
            }
            let (mut watched, committed_at) = (self.clone(), Instant::now());
            tokio::spawn(async move {
                let result = watched.check(committed_at).await;
                watched.publisher.outcomes(vec![(token, result)]);
            });
        }
    }
}

impl Watched {
    async fn check(&mut self, committed_at: Instant) -> Result<(), ErrorBody> {
        let is_dropped = async {
            let hub = self.log.wait_for(Option::is_some).await.ok()?.clone()?.hub;
            tokio::select! {
                biased;
                read = read_up_to(&hub, committed_at) => read?,
                _hub_has_failed = self.log.changed() => return None,
            }
            let dropped =
                self.dropped.get_or_init(|| hub.drops.claim(&self.fingerprints, self.sent));
            Some(!dropped.is_empty())
        };
        let text = match timeout(CHECK_TIMEOUT, is_dropped).await {
            Ok(Some(false)) => return Ok(()),
            Ok(Some(true)) => {
                "an MQTT session is at its operator policy's length limit, and has not taken the \
                 message; other subscribers have it. A retry must be a new publish, with a new \
                 sequence number"
            }
            Ok(None) | Err(_) => {
                "this broker cannot tell whether every MQTT session had room for the message"
            }
        };
        // Native clients resend after any other unknown outcome, and would be confirmed as duplicates.
        Err(ErrorBody::unknown(ErrorCode::Rerouted, text))
    }
}

/// Waits until the hub has applied all that the log's leader had confirmed at `time`.
async fn read_up_to(hub: &Hub, time: Instant) -> Option<()> {
    let end = end_after(hub, time).await.ok()?;
    hub.drops.applied.subscribe().wait_for(|applied| *applied >= end).await.ok().map(drop)
}

/// Asks the leader, which has applied whatever it has confirmed. Callers share a request.
/// A command in the log could not replace it: after a failover, commands wait behind the resent
/// messages, which wait for this answer.
async fn end_after(hub: &Hub, time: Instant) -> Result<u64, ErrorBody> {
    let mut last_end = hub.drops.last_end.lock().await;
    if let Some(end) = last_end.filter(|end| end.asked_at >= time) {
        return Ok(end.offset);
    }
    let asked_at = Instant::now();
    let counts = hub.service.relay.request_counts(&hub.host, hub.queue, false, false).await?;
    *last_end = Some(LogEnd { asked_at, offset: counts.stream_end });
    Ok(counts.stream_end)
}
