//! Lookups: read-only requests whose responses may be large. Each connection runs one at a time. A
//! broker-wide rate limit and concurrency limits keep the CPU available for messages and the
//! coordinator for elections, and responses are built only while there is memory for them.

use std::collections::VecDeque;

use bellwether_admission::AdmittedRequest;
use bellwether_cluster::listener::admission::TokenBucket;
use bellwether_protocol::client::stats::StatsRequest;
use bellwether_protocol::client::{Request, Source};
use bellwether_protocol::ids::RequestId;
use bellwether_protocol::names::VirtualHost;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Duration, Instant};

use super::Service;
use super::execute::execute;
use super::frame_size::estimated_size;
use super::outbox::Outbox;
use super::requests::answer;

/// Queued lookups at which a connection stops being read. Lookups are fast, so a short queue is
/// enough.
const WAITING_MAX: usize = 16;

/// Sustained rate of lookups answered from memory, with a burst of a quarter of this. Clients that
/// poll without pause can use only a small fraction of one CPU.
const LOOKUPS_PER_SECOND: u32 = 4_000;

/// The typical cost of a lookup. A slower one is charged an extra token per multiple of this.
const TYPICAL_LOOKUP_TIME: Duration = Duration::from_micros(20);

/// A response is charged one extra token per this many bytes.
const BYTES_PER_LOOKUP: usize = 16 * 1024;

/// Concurrent lookups served by shards, across all clients. Each response may take 1 MiB before it
/// is counted in a pool.
const SHARD_LOOKUPS_MAX: usize = 4;

/// Concurrent lookups served by the coordinator, across all clients. This is a small share of the
/// requests allowed in flight to it, which elections and ISR changes also need.
const COORDINATOR_LOOKUPS_MAX: usize = 8;

/// Concurrent statistics requests, across all clients. Each may wait for other brokers.
const STATISTICS_MAX: usize = 16;

/// Sustained rate of statistics requests for one queue, with a burst of a quarter of this.
const STATISTICS_PER_SECOND: u32 = 2_000;

/// The extra tokens for statistics that visit all queues or all connections.
const STATISTICS_LISTING_COST: usize = 19;

/// Broker-wide limits on lookups. Waiters are served in FIFO order.
pub(super) struct LookupLimiter {
    memory: Mutex<TokenBucket>,
    shards: Semaphore,
    coordinator: Semaphore,
    statistics: Semaphore,
    statistics_pace: Mutex<TokenBucket>,
    /// Held by the one lookup that is waiting for response memory.
    room: Mutex<()>,
}

impl Default for LookupLimiter {
    fn default() -> LookupLimiter {
        LookupLimiter {
            memory: Mutex::new(TokenBucket::new(LOOKUPS_PER_SECOND)),
            shards: Semaphore::new(SHARD_LOOKUPS_MAX),
            coordinator: Semaphore::new(COORDINATOR_LOOKUPS_MAX),
            statistics: Semaphore::new(STATISTICS_MAX),
            statistics_pace: Mutex::new(TokenBucket::new(STATISTICS_PER_SECOND)),
            room: Mutex::default(),
        }
    }
}

/// The queued lookups of one connection.
#[derive(Default)]
pub(super) struct LookupQueue {
    waiting: VecDeque<Lookup>,
    running: bool,
}

/// A lookup, with the permissions in effect when it was received.
pub(super) struct Lookup {
    pub id: RequestId,
    pub admitted: AdmittedRequest,
}

impl LookupQueue {
    /// The number of queued lookups, excluding the running one.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Whether the queue is long enough that reading from the client must pause.
    pub fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }

    pub fn add(&mut self, lookup: Lookup) {
        self.waiting.push_back(lookup);
    }

    /// Whether a lookup is queued and none is running.
    pub fn can_start_next(&self) -> bool {
        !self.running && !self.waiting.is_empty()
    }

    /// Dequeues the next lookup, unless one is running.
    pub fn start_next(&mut self) -> Option<Lookup> {
        if self.running {
            return None;
        }
        let next = self.waiting.pop_front();
        self.running = next.is_some();
        next
    }

    /// Marks the running lookup as answered.
    pub fn finish(&mut self) {
        self.running = false;
    }
}

impl Lookup {
    pub async fn answer(self, service: &Service, host: &VirtualHost, outbox: &Outbox) {
        let turns = &service.lookups;
        match self.admitted.request().rules().lookup {
            Some(Source::Shards) => {
                self.answer_with_permit(&turns.shards, service, host, outbox).await
            }
            Some(Source::Coordinator) => {
                self.answer_with_permit(&turns.coordinator, service, host, outbox).await
            }
            Some(Source::Statistics) => {
                turns.pace_statistics(self.admitted.request()).await;
                self.answer_with_permit(&turns.statistics, service, host, outbox).await
            }
            Some(Source::Memory) | None => self.answer_from_memory(service, host, outbox).await,
        }
    }

    async fn answer_from_memory(self, service: &Service, host: &VirtualHost, outbox: &Outbox) {
        let Lookup { id, admitted } = self;
        // Hold the lock until the response is counted, so that the next lookup sees the remaining
        // memory.
        let mut pace = service.lookups.memory.lock().await;
        if let Some(at) = pace.acquire() {
            tokio::time::sleep_until(at).await;
        }
        service.lookups.room(service).await;
        let began = Instant::now();
        let answer = answer(id, execute(service, host, admitted).await);
        let took = began.elapsed().as_micros() / TYPICAL_LOOKUP_TIME.as_micros();
        pace.charge(
            estimated_size(&answer) / BYTES_PER_LOOKUP
                + usize::try_from(took).unwrap_or(usize::MAX),
        );
        outbox.push(answer);
    }

    async fn answer_with_permit(
        self,
        turns: &Semaphore,
        service: &Service,
        host: &VirtualHost,
        outbox: &Outbox,
    ) {
        let Lookup { id, admitted } = self;
        let _turn = turns.acquire().await.expect("the semaphore is never closed");
        service.lookups.room(service).await;
        outbox.push(answer(id, execute(service, host, admitted).await));
    }
}

impl LookupLimiter {
    /// Waits until the rate limit allows this statistics request.
    async fn pace_statistics(&self, request: &Request) {
        let mut pace = self.statistics_pace.lock().await;
        if let Some(at) = pace.acquire() {
            tokio::time::sleep_until(at).await;
        }
        if !matches!(request, Request::Stats(StatsRequest::Queue { .. })) {
            pace.charge(STATISTICS_LISTING_COST);
        }
    }

    /// Waits until the response pool has capacity.
    async fn room(&self, service: &Service) {
        let _only_one_waits = self.room.lock().await;
        service.metrics.memory.wait_for_response_capacity().await;
    }
}
