//! Expected replays. The stream protocol cannot say that a cursor is at offset 0, so its client is
//! told that no offset is stored, and may then ask for new messages only. Its subscription need not
//! name the cursor, and may reach any broker, so all brokers remember the query for a while (G17).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bellwether_protocol::client::RelayRequest;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::CursorName;
use parking_lot::{Mutex, MutexGuard};

use super::Relay;

/// How long after its query a client may subscribe.
const EXPECTED_FOR: Duration = Duration::from_mins(1);

/// The most queries to remember. The oldest are evicted.
const EXPECTED_MAX: usize = 10_000;

/// How long a silent broker may delay the answer to a query.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Oldest first.
#[derive(Default)]
pub(super) struct ExpectedReplays(Mutex<VecDeque<Expected>>);

struct Expected {
    stream: QueueId,
    client: String,
    cursor: CursorName,
    queried_at: Instant,
}

impl Relay {
    /// Tells all brokers that `client` has queried a cursor at offset 0.
    pub async fn announce_replay(&self, queue: QueueId, client: String, cursor: CursorName) {
        self.expect_replay(queue, client.clone(), cursor.clone());
        let request = RelayRequest::ExpectReplay { queue, client, cursor };
        let others = self.inner.leaders.cluster.other_brokers();
        self.ask_each(&others, &request, ANNOUNCE_TIMEOUT).await;
    }

    /// Like [`Relay::announce_replay`], for this broker alone.
    pub fn expect_replay(&self, stream: QueueId, client: String, cursor: CursorName) {
        let mut all = self.current_replays();
        all.retain(|old| (old.stream, &old.client, &old.cursor) != (stream, &client, &cursor));
        if all.len() >= EXPECTED_MAX {
            all.pop_front();
        }
        all.push_back(Expected { stream, client, cursor, queried_at: Instant::now() });
    }

    /// The cursors that `client` has lately found at offset 0, newest first.
    #[must_use]
    pub fn expected_replays(&self, stream: QueueId, client: &str) -> Vec<CursorName> {
        let all = self.current_replays();
        let own = all.iter().rev().filter(|it| it.stream == stream && it.client == client);
        own.map(|it| it.cursor.clone()).collect()
    }

    fn current_replays(&self) -> MutexGuard<'_, VecDeque<Expected>> {
        let mut all = self.inner.replays.0.lock();
        while all.front().is_some_and(|oldest| oldest.queried_at.elapsed() > EXPECTED_FOR) {
            all.pop_front();
        }
        all
    }
}
