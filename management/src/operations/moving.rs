//! Moving messages between queues, for the command line and the HTTP API: finding a dead letter's
//! origin, respecting the destination's limit, and riding out a failover.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_client::admin::{BrowsedMessage, MoveError, MoveFailure, Mover};
use bellwether_client::{
    Client, Described, HeaderValue, Headers, Outcome, PurgeError, QueryError, QueueName,
};
use tokio::time::Instant;

use super::free_capacity::{Counting, FreeCapacity, Size, is_capped, refuses_overflow};
use super::kept;

/// Why a message can be dead-lettered.
pub const REASONS: [&str; 4] = ["rejected", "expired", "delivery_limit", "maxlen"];
/// Maximum number of messages per move request. Matches the leader's forwarding batch size.
pub const BATCH_MAX: usize = 1000;
/// How long to wait for moved messages to arrive.
pub const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often arrival is polled.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long other transfers of the source may hide that a batch has arrived.
const OTHER_TRANSFERS_WAIT: Duration = Duration::from_millis(500);

/// One dead-lettering event, as recorded in a message's headers.
#[derive(Debug, PartialEq, Eq)]
pub struct Death {
    pub queue: QueueName,
    pub reason: String,
}

impl Death {
    /// Reads the first or the most recent event. Returns `None` if the message is not a dead
    /// letter.
    pub fn of(headers: &Headers, first: bool) -> Option<Death> {
        let text = |value: Option<&HeaderValue>| match value {
            Some(HeaderValue::Text(text)) => Some(text.clone()),
            _ => None,
        };
        let (queue, reason) = if first {
            let named = |what: &str| text(headers.0.get(&format!("x-first-death-{what}")));
            (named("queue")?, named("reason")?)
        } else {
            let Some(HeaderValue::List(deaths)) = headers.0.get("x-death") else { return None };
            let Some(HeaderValue::Map(last)) = deaths.first() else { return None };
            (text(last.get("queue"))?, text(last.get("reason"))?)
        };
        Some(Death { queue: QueueName::new(queue).ok()?, reason })
    }
}

/// How the caller of a [`Transfer`] waits, paces it and words its errors.
pub trait Supervisor {
    type Error: From<QueryError> + From<MoveFailure> + From<PurgeError>;

    /// Awaits a question about `queue`. The caller may give up, because it changes nothing.
    fn ask<T>(
        &mut self,
        queue: &QueueName,
        question: impl Future<Output = Result<T, QueryError>>,
    ) -> impl Future<Output = Result<T, Self::Error>>;

    /// Awaits the move of one batch. If the caller gives up, the outcome is unknown (G11).
    fn commit<T>(
        &mut self,
        request: impl Future<Output = T>,
    ) -> impl Future<Output = Result<T, Self::Error>>;

    /// Runs after each batch, with the number of messages that it has moved.
    fn after_batch(&mut self, moved: u64) -> impl Future<Output = Result<(), Self::Error>>;

    /// The most messages in a batch, from 1 to [`BATCH_MAX`].
    fn batch_size(&self) -> usize;

    /// The error for a destination that accepts no more messages.
    fn full(destination: &Described) -> Self::Error;

    /// The error for a move that ends early for another reason.
    fn stopped(why: String) -> Self::Error;
}

/// What the operator has asked of a [`Transfer`].
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The most messages to move.
    pub max: Option<u64>,
    /// Lets a full destination drop its oldest messages.
    pub displace: bool,
    /// A full destination then ends the transfer. Otherwise the other destinations are still served.
    pub has_one_destination: bool,
}

/// A message to move, and where to.
#[derive(Debug)]
pub struct Chosen {
    offset: u64,
    size: Size,
    to: QueueName,
}

impl Chosen {
    #[must_use]
    pub fn new(message: &BrowsedMessage, to: QueueName) -> Chosen {
        let headers = message.encoded_headers().map_or(0, |headers| headers.len() as u64);
        let size = Size { body: message.body().len() as u64, headers };
        Chosen { offset: message.offset(), size, to }
    }
}

/// Message counts by outcome.
#[derive(Debug, Default)]
pub struct Tally {
    /// By destination.
    pub moved: BTreeMap<QueueName, u64>,
    /// Left in place because their destination does not exist, by destination.
    pub missing: BTreeMap<QueueName, u64>,
    /// Either moved or given to a consumer when the leader was lost.
    pub unknown: u64,
    /// The kept messages that a redrive has left in a dead-letter queue.
    pub kept_left: u64,
}

/// What a move does with the kept messages of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptChoice {
    Leave,
    /// See [`kept::are_given_up`].
    ReturnUnlessGivenUp,
    Return,
}

/// Moves chosen messages out of one queue.
pub struct Transfer<'a, S> {
    client: &'a Client,
    source: &'a QueueName,
    terms: Terms,
    pub mover: Mover,
    pub supervisor: S,
    /// How many more messages may be moved.
    left: u64,
    pub tally: Tally,
    /// How the limits of each capped destination count.
    counting: BTreeMap<QueueName, Counting>,
    /// The destinations that were full. They get nothing more, so that no message overtakes another.
    full: BTreeMap<QueueName, Described>,
}

impl<'a, S: Supervisor> Transfer<'a, S> {
    /// A transfer out of `source`, to which `mover` is attached.
    pub fn new(
        client: &'a Client,
        source: &'a QueueName,
        mover: Mover,
        terms: Terms,
        supervisor: S,
    ) -> Self {
        let left = terms.max.unwrap_or(u64::MAX);
        let (counting, full) = (BTreeMap::new(), BTreeMap::new());
        Transfer {
            client,
            source,
            terms,
            mover,
            supervisor,
            left,
            tally: Tally::default(),
            counting,
            full,
        }
    }

    pub fn has_reached_max(&self) -> bool {
        self.left == 0
    }

    /// Moves each message to its destination. Messages that a consumer holds are
    /// skipped, so reaching the maximum may take several rounds.
    pub async fn move_chosen(&mut self, mut chosen: Vec<Chosen>) -> Result<(), S::Error> {
        while self.left > 0 && !chosen.is_empty() {
            let mut by_queue: BTreeMap<QueueName, Vec<Chosen>> = BTreeMap::new();
            for one in chosen.drain(..at_most(chosen.len(), self.left)) {
                by_queue.entry(one.to.clone()).or_default().push(one);
            }
            for (queue, messages) in by_queue {
                self.move_within_limit(&messages, &queue).await?;
            }
        }
        Ok(())
    }

    /// Ends the transfer with the kept messages of its source. Fails if a destination was full.
    pub async fn finish(&mut self, kept: KeptChoice) -> Result<(), S::Error> {
        self.redrive_kept(self.source, kept).await?;
        self.full.values().next().map_or(Ok(()), |destination| Err(S::full(destination)))
    }

    /// Returns the kept messages of `queue` to it, oldest first. It takes only as many as there are
    /// at the start, because a consumer may reject them again at once.
    async fn redrive_kept(
        &mut self,
        queue: &QueueName,
        choice: KeptChoice,
    ) -> Result<(), S::Error> {
        if choice == KeptChoice::Leave {
            return Ok(());
        }
        let client = self.client;
        // Most queues have none, and need no statistics for a redrive.
        if self.supervisor.ask(queue, client.describe(queue)).await?.counts.dead_letters_waiting
            == 0
        {
            return Ok(());
        }
        let stats = self.supervisor.ask(queue, kept::stats(client, queue)).await?;
        let mut rest = stats.messages();
        // These were dead letters of other queues, whatever the topology says today.
        let has_found_dead_letters =
            !self.tally.moved.is_empty() || !self.tally.missing.is_empty() || !self.full.is_empty();
        if choice == KeptChoice::ReturnUnlessGivenUp
            && (has_found_dead_letters && kept::has_failures(stats)
                || self.supervisor.ask(queue, kept::are_given_up(client, queue, stats)).await?)
        {
            self.tally.kept_left = rest;
            return Ok(());
        }
        while rest > 0 && self.left > 0 {
            let described = self.supervisor.ask(queue, client.describe(queue)).await?;
            let room = room_for_kept(&described);
            if room == 0 {
                return Err(S::full(&described));
            }
            let max = rest.min(self.left).min(room).min(self.supervisor.batch_size() as u64);
            let moved = self.supervisor.commit(client.redrive_kept(queue, max)).await??;
            if moved == 0 {
                break;
            }
            *self.tally.moved.entry(queue.clone()).or_default() += moved;
            self.left = self.left.saturating_sub(moved);
            rest = rest.saturating_sub(moved);
            self.supervisor.after_batch(moved).await?;
            if room < u64::MAX {
                self.wait_for_enqueued(queue, described.counts.enqueued + moved).await?;
            }
        }
        Ok(())
    }

    async fn move_within_limit(
        &mut self,
        mut rest: &[Chosen],
        to: &QueueName,
    ) -> Result<(), S::Error> {
        while !rest.is_empty() && !self.full.contains_key(to) {
            let Some(destination) = self.describe(to).await? else {
                *self.tally.missing.entry(to.clone()).or_default() += rest.len() as u64;
                return Ok(());
            };
            let free = self.free_capacity(&destination).await?;
            let next = rest.iter().take(self.supervisor.batch_size());
            let size = match free {
                Some(free) => free.fitting(next.map(|one| one.size)),
                None => next.len(),
            };
            if size == 0 && self.terms.has_one_destination {
                return Err(S::full(&destination));
            } else if size == 0 {
                self.full.insert(to.clone(), destination);
                return Ok(());
            }
            let (batch, later) = rest.split_at(size);
            let offsets: Vec<u64> = batch.iter().map(|one| one.offset).collect();
            let moved = self.move_batch(&offsets, to).await?;
            self.supervisor.after_batch(moved).await?;
            if free.is_some() {
                self.wait_for_arrival(&destination, moved).await?;
            }
            rest = later;
        }
        Ok(())
    }

    /// `None` if the move need not respect a limit. The excess for a `reject-publish` queue always
    /// stays in the source, because a refused transfer would block the transfers behind it.
    async fn free_capacity(&mut self, queue: &Described) -> Result<Option<FreeCapacity>, S::Error> {
        if !is_capped(queue) || self.terms.displace && !refuses_overflow(queue) {
            return Ok(None);
        }
        let name = &queue.queue.name;
        if !self.counting.contains_key(name) {
            let detail = self.supervisor.ask(name, self.client.queue_detail(name)).await?;
            self.counting.insert(name.clone(), Counting::of(&detail.stats));
        }
        Ok(FreeCapacity::of(queue, self.counting[name]))
    }

    /// Waits until a batch of `moved` messages is in the queue that was `before`. Its free capacity
    /// is only accurate after that.
    async fn wait_for_arrival(&mut self, before: &Described, moved: u64) -> Result<(), S::Error> {
        let (to, began) = (&before.queue.name, Instant::now());
        while began.elapsed() < ARRIVAL_TIMEOUT {
            if self.supervisor.ask(self.source, in_transit(self.client, self.source)).await? == 0 {
                return Ok(());
            }
            // This count is the weaker sign, because publishers raise it too.
            if began.elapsed() >= OTHER_TRANSFERS_WAIT {
                let now = self.supervisor.ask(to, self.client.describe(to)).await?;
                if now.counts.enqueued >= before.counts.enqueued + moved {
                    return Ok(());
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if refuses_overflow(before) {
            return Ok(());
        }
        Err(S::stopped(format!(
            "the moved messages are still on their way to queue {to}, so its free capacity is \
             unknown, and any others were left in place; try again once they have arrived"
        )))
    }

    async fn move_batch(&mut self, offsets: &[u64], to: &QueueName) -> Result<u64, S::Error> {
        let count = offsets.len() as u64;
        let request = move_with_retry(&mut self.mover, offsets, to);
        let (moved, unknown, failure) = match self.supervisor.commit(request).await {
            Ok(Ok((moved, unknown))) => (moved, unknown, None),
            Ok(Err(error)) => {
                let is_unknown = error.why.outcome() == Outcome::Unknown;
                let unknown = if is_unknown { count.saturating_sub(error.moved) } else { 0 };
                (error.moved, unknown, Some(error.why.into()))
            }
            Err(abandoned) => (0, count, Some(abandoned)),
        };
        if moved > 0 {
            *self.tally.moved.entry(to.clone()).or_default() += moved;
        }
        self.tally.unknown += unknown;
        self.left = self.left.saturating_sub(moved + unknown);
        failure.map_or(Ok(moved), Err)
    }

    /// Waits until the destination's enqueued count reaches `enqueued`. Its free capacity is only
    /// accurate after that.
    async fn wait_for_enqueued(&mut self, to: &QueueName, enqueued: u64) -> Result<(), S::Error> {
        let until = Instant::now() + ARRIVAL_TIMEOUT;
        while self.supervisor.ask(to, self.client.describe(to)).await?.counts.enqueued < enqueued
            && Instant::now() < until
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// `None` if the queue does not exist.
    async fn describe(&mut self, queue: &QueueName) -> Result<Option<Described>, S::Error> {
        let client = self.client;
        let question = async move {
            match client.describe(queue).await {
                Err(QueryError::NoSuchQueue { .. }) => Ok(None),
                answer => answer.map(Some),
            }
        };
        self.supervisor.ask(queue, question).await
    }
}

/// The messages and dead letters of `source` that have yet to reach their targets.
pub async fn in_transit(client: &Client, source: &QueueName) -> Result<u64, QueryError> {
    match client.describe(source).await?.counts.pending_dead_letters() {
        0 => Ok(0),
        waiting => Ok(waiting.saturating_sub(kept::count(client, source).await?)),
    }
}

/// Moves `offsets`, and after an unknown outcome moves those that are still there, so that a
/// failover does not end the move. Returns how many were moved, and how many more may have been.
async fn move_with_retry(
    mover: &mut Mover,
    offsets: &[u64],
    to: &QueueName,
) -> Result<(u64, u64), MoveError> {
    let first = match mover.move_to(offsets.iter().copied(), to).await {
        Err(error) if error.why.outcome() == Outcome::Unknown => error,
        ended => return ended.map(|moved| (moved, 0)),
    };
    match mover.move_to(offsets.iter().copied(), to).await {
        Ok(more) => {
            let moved = first.moved + more;
            Ok((moved, (offsets.len() as u64).saturating_sub(moved)))
        }
        Err(second) => Err(MoveError { moved: first.moved + second.moved, why: first.why }),
    }
}

/// How many kept messages a `reject-publish` queue accepts. The leader checks every limit itself,
/// but waits for room before it says that there is none.
fn room_for_kept(queue: &Described) -> u64 {
    let (limits, counts) = (queue.queue.limits, &queue.counts);
    if !refuses_overflow(queue) {
        return u64::MAX;
    }
    if limits.max_bytes.is_some_and(|most| counts.bytes >= most) {
        return 0;
    }
    limits.max_length.map_or(BATCH_MAX as u64, |most| most.saturating_sub(counts.ready))
}

fn at_most(length: usize, limit: u64) -> usize {
    usize::try_from(limit).map_or(length, |limit| length.min(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> HeaderValue {
        HeaderValue::Text(text.to_owned())
    }

    fn death(queue: &str, reason: &str) -> HeaderValue {
        let fields = [("queue", text(queue)), ("reason", text(reason))];
        HeaderValue::Map(fields.map(|(name, value)| (name.to_owned(), value)).into())
    }

    #[test]
    fn a_dead_letter_goes_back_to_where_it_died_last_or_first() {
        let deaths = vec![death("later", "expired"), death("jobs", "rejected")];
        let headers = [
            ("x-death", HeaderValue::List(deaths)),
            ("x-first-death-queue", text("jobs")),
            ("x-first-death-reason", text("rejected")),
        ];
        let headers = Headers(headers.map(|(name, value)| (name.to_owned(), value)).into());
        let found = [false, true].map(|first| {
            let death = Death::of(&headers, first).unwrap();
            (death.queue.to_string(), death.reason)
        });
        assert_eq!(
            found,
            [
                ("later".to_owned(), "expired".to_owned()),
                ("jobs".to_owned(), "rejected".to_owned())
            ]
        );
        assert_eq!(Death::of(&Headers::default(), false), None, "it is none");
    }
}
