//! A relay connection's allowance: the bytes that the other broker may deliver on it. It extends this
//! broker's delivery permits to that leader, where the deliveries without room wait on disk. The
//! connection is always read, so small deliveries and answers pass the large ones that wait.

use std::time::Duration;

use bellwether_protocol::client::RelayRequest;
use bellwether_protocol::ids::RequestId;
use bellwether_telemetry::memory::{DeliverySize, Memory};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::RelayConnection;

/// The id of every `Allow`, which no other request has. Its answer says that a delivery waits.
pub(super) const REQUEST_ID: RequestId = RequestId(0);

/// Other leaders and this broker's own shards deliver into the same room.
const HEADROOM_DIVISOR: u64 = 4;

/// A smaller window would be renewed for every answer.
const WINDOW_BYTES_MIN: u64 = 64 * 1024;

/// An idle connection keeps its window, however the memory is used meanwhile.
const WINDOW_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// How often free memory is looked for while a delivery waits.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);

pub(super) struct Allowance<'a> {
    connection: &'a RelayConnection,
    memory: &'a Memory,
    grant: Mutex<Grant>,
    /// Notified when a delivery waits for this broker's memory.
    blocked: Notify,
}

#[derive(Default)]
struct Grant {
    received: u64,
    /// The totals last sent, by [`DeliverySize`]. 0 allows nothing.
    totals: Option<[u64; 2]>,
    /// A delivery has had to wait under these totals.
    is_used_up: bool,
}

impl<'a> Allowance<'a> {
    /// Queues the first allowance.
    pub fn new(connection: &'a RelayConnection, memory: &'a Memory) -> Allowance<'a> {
        let allowance =
            Allowance { connection, memory, grant: Mutex::default(), blocked: Notify::new() };
        allowance.review(|_| ());
        allowance
    }

    /// Called after each frame, with the bytes that the connection has received in all.
    pub fn on_frame(&self, received: u64, is_answer: bool) {
        let is_blocked = self.review(|grant| {
            grant.received = received;
            grant.is_used_up |= is_answer;
        });
        if is_blocked {
            self.blocked.notify_one();
        }
    }

    /// Renews a used-up allowance once there is room. No frame may come until then.
    pub async fn renew_when_free(&self) -> std::convert::Infallible {
        loop {
            self.blocked.notified().await;
            while self.review(|_| ()) {
                self.memory.note_waiting_delivery();
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Sends new totals if they are due. Returns whether a delivery waits for memory.
    fn review(&self, change: impl FnOnce(&mut Grant)) -> bool {
        let windows = DeliverySize::ALL.map(|size| window(self.memory.headroom_for_relayed(size)));
        let mut grant = self.grant.lock();
        change(&mut grant);
        if let Some([large_total, small_total]) = grant.update(windows) {
            self.connection.send_allowance(RelayRequest::Allow { large_total, small_total });
        }
        grant.is_used_up && windows.contains(&0)
    }
}

impl Grant {
    /// The new totals, if a window has closed or half of one can be renewed.
    fn update(&mut self, windows: [u64; 2]) -> Option<[u64; 2]> {
        let is_due = |(total, window): (u64, u64)| match window {
            0 => total > 0,
            _ => total <= self.received + window / 2,
        };
        if self.totals.is_some_and(|totals| !totals.into_iter().zip(windows).any(is_due)) {
            return None;
        }
        let total = |window| if window == 0 { 0 } else { self.received + window };
        self.totals = Some(windows.map(total));
        self.is_used_up = false;
        self.totals
    }
}

fn window(headroom: u64) -> u64 {
    match headroom {
        0 => 0,
        _ => (headroom / HEADROOM_DIVISOR).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX),
    }
}

#[cfg(test)]
mod tests {
    use bellwether_telemetry::memory::{Pool, PoolLimits};

    use super::super::Item;
    use super::*;

    const MIB: u64 = 1 << 20;

    fn sent(connection: &RelayConnection) -> Vec<[u64; 2]> {
        let totals = |item| match item {
            Item::Allowance(request) => match *request {
                RelayRequest::Allow { large_total, small_total } => [large_total, small_total],
                other => panic!("{other:?}"),
            },
            Item::Request(..) | Item::Poll(..) => panic!("only allowances were queued"),
        };
        connection.state().take_queue().into_iter().map(totals).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn large_deliveries_are_stopped_at_their_ceiling_and_resume_once_there_is_room() {
        let (connection, memory) = (RelayConnection::default(), Memory::default());
        // The ceilings are 20 and 25 MiB.
        memory.set_limits(PoolLimits::split(100 * MIB, MIB, MIB));
        let allowance = Allowance::new(&connection, &memory);
        assert_eq!(sent(&connection), [[5 * MIB, 25 * MIB / 4]]);
        allowance.on_frame(2 * MIB, false);
        assert!(sent(&connection).is_empty());

        memory.held(Pool::Outboxes).set(21 * MIB);
        allowance.on_frame(21 * MIB, false);
        assert_eq!(sent(&connection), [[0, 22 * MIB]]);
        allowance.on_frame(21 * MIB, true);
        let renewing = || tokio::time::timeout(RETRY_INTERVAL * 5, allowance.renew_when_free());
        let freeing = async {
            tokio::time::sleep(RETRY_INTERVAL * 2).await;
            assert!(sent(&connection).is_empty());
            memory.held(Pool::Outboxes).set(16 * MIB);
        };
        let (_elapsed, ()) = tokio::join!(renewing(), freeing);
        assert_eq!(sent(&connection), [[22 * MIB, 21 * MIB + 9 * MIB / 4]]);
    }
}
