//! Steps of moving messages between queues: finding a dead letter's origin, respecting the
//! destination's limit, and riding out a failover.

use std::time::Duration;

use bellwether_client::{
    Client, Described, HeaderValue, Headers, MoveError, Mover, Outcome, Overflow, QueryError,
    QueueName,
};
use tokio::time::Instant;

/// Why a message can be dead-lettered.
pub const REASONS: [&str; 4] = ["rejected", "expired", "delivery_limit", "maxlen"];
/// Maximum number of messages per move request. Matches the leader's forwarding batch size.
pub const BATCH_MAX: usize = 1000;
/// How long to wait for moved messages to arrive.
pub const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often arrival is polled.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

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

/// Moves `offsets`, and after an unknown outcome moves those that are still there, so that a
/// failover does not end the move. Returns how many were moved, and how many more may have been.
pub async fn move_with_retry(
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

/// Waits until the destination's enqueued count reaches `enqueued`. Its free capacity is only
/// accurate after that.
pub async fn wait_for_enqueued(
    client: &Client,
    to: &QueueName,
    enqueued: u64,
) -> Result<(), QueryError> {
    let until = Instant::now() + ARRIVAL_TIMEOUT;
    while client.describe(to).await?.counts.enqueued < enqueued && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// How many more messages the queue accepts. The excess must stay in the source queue, because a
/// refused transfer would block the transfers behind it.
pub fn free_capacity(queue: &Described) -> u64 {
    let (limits, counts) = (queue.queue.limits, &queue.counts);
    if limits.overflow != Overflow::RejectPublish {
        return u64::MAX;
    }
    if limits.max_bytes.is_some_and(|most| counts.bytes >= most) {
        return 0;
    }
    limits.max_length.map_or(BATCH_MAX as u64, |most| most.saturating_sub(counts.ready))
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
