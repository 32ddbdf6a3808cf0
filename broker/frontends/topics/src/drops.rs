//! Refusals for full sessions. Under an operator's `reject-publish`, a publisher must not get a
//! confirm for a message that a session has dropped (guarantee G20).
//!
//! The log stores the message for the other sessions, and every hub finds the drop when it applies
//! that record. The publisher's broker therefore withholds the confirm until its own hub has read
//! that far. No session ever exceeds its cap.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bellwether_cluster::metadata::DroppedPositions;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_shard::shard::input::{PublishOrigin, QueuePublish};
use bellwether_topics::Content;
use tokio::sync::watch;
use tokio::time::timeout;

use super::hub::Hub;
use super::{TopicLog, lock};

/// The most drops that a hub remembers. It then forgets the older half.
const DROPS_MAX: usize = 65_536;

/// How long a confirm waits for the hub. The publish is then refused.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The messages that a hub has lately seen dropped.
#[derive(Default)]
pub(super) struct Drops {
    record: Mutex<Record>,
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

#[derive(Default)]
struct Record {
    /// The last drop of each fingerprint.
    drops: HashMap<u64, LastDrop>,
    forgotten_up_to: Option<Instant>,
}

struct LastDrop {
    at: Instant,
    /// The sessions have since taken an equal message.
    is_superseded: bool,
}

impl Drops {
    pub fn add(&self, content: &Content, now: Instant) {
        let record = &mut *lock(&self.record);
        if record.drops.len() >= DROPS_MAX {
            let mut times = Vec::from_iter(record.drops.values().map(|it| it.at));
            let (_, median, _) = times.select_nth_unstable(DROPS_MAX / 2);
            record.drops.retain(|_, it| it.at > *median);
            record.forgotten_up_to = Some(*median);
        }
        record.drops.insert(fingerprint(content), LastDrop { at: now, is_superseded: false });
    }

    /// Notes a message that no session has dropped.
    pub fn note_taken(&self, content: &Content) {
        let drops = &mut lock(&self.record).drops;
        if !drops.is_empty()
            && let Some(last) = drops.get_mut(&fingerprint(content))
        {
            last.is_superseded = true;
        }
    }

    /// Notes that the hub has applied the records below `offset`.
    pub fn advance(&self, offset: u64) {
        self.applied.send_replace(offset);
    }

    /// The indexes of the messages that may have been dropped. Equal messages cannot be told apart,
    /// so the drop of one counts for all that were in flight. The log confirms a resend without a new
    /// record, so an earlier drop counts too, unless it is superseded.
    fn positions_in(&self, fingerprints: &[u64], sent_at: Instant) -> Vec<u64> {
        let record = lock(&self.record);
        let may_be_dropped = |fingerprint: &u64| {
            let last = record.drops.get(fingerprint);
            last.is_some_and(|it| !it.is_superseded || it.at >= sent_at)
                || record.forgotten_up_to >= Some(sent_at)
        };
        let dropped = (0..).zip(fingerprints).filter(|(_, it)| may_be_dropped(it));
        dropped.map(|(position, _)| position).collect()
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
        sent_at: publish.created_at,
        dropped,
        publisher: Arc::clone(&publish.origin),
    });
}

/// One publish on its way. The publishers' credit bounds their number.
#[derive(Clone)]
struct Watched {
    log: watch::Receiver<Option<TopicLog>>,
    fingerprints: Arc<[u64]>,
    sent_at: Instant,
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
            let positions = hub.drops.positions_in(&self.fingerprints, self.sent_at);
            Some(!self.dropped.get_or_init(|| positions).is_empty())
        };
        let text = match timeout(CHECK_TIMEOUT, is_dropped).await {
            Ok(Some(false)) => return Ok(()),
            Ok(Some(true)) => {
                "an MQTT session is at its operator policy's length limit, and has not taken the \
                 message; other subscribers have it"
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

fn fingerprint(content: &Content) -> u64 {
    let mut hasher = DefaultHasher::new();
    (content.routing_key.as_str(), &content.headers, &content.body).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::topic_log::exchange_name;

    use super::*;

    fn numbered(number: usize) -> Content {
        Content {
            exchange: exchange_name(),
            routing_key: "orders".parse().unwrap(),
            headers: None,
            properties: Default::default(),
            body: number.to_string().into(),
            address: None,
        }
    }

    #[test]
    fn drop_counts_only_against_its_message_until_it_is_forgotten() {
        let start = Instant::now();
        let at = |number: usize| start + Duration::from_millis(number as u64);
        let drops = Drops::default();
        let includes =
            |number, sent| drops.positions_in(&[fingerprint(&numbered(number))], at(sent)) == [0];
        drops.add(&numbered(1), at(1));
        assert!(includes(1, 2), "a resend gets the original's refusal");
        drops.note_taken(&numbered(1));
        assert_eq!([includes(1, 0), includes(1, 2), includes(0, 0)], [true, false, false]);

        for number in 2..=DROPS_MAX + 1 {
            drops.add(&numbered(number), at(number));
        }
        assert!(lock(&drops.record).drops.len() <= DROPS_MAX / 2);
        assert_eq!([includes(1, 0), includes(0, DROPS_MAX)], [true, false]);
    }
}
