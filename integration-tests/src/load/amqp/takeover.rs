//! An owner that consumes, and a rival on another broker that tries to profit from a failover (G13).
//!
//! Each cycle uses a new queue. In one kind of cycle, the owner is an exclusive consumer that holds
//! as many messages as the length limit allows; the rival counts, publishes, purges, deletes and
//! consumes. In the other, the owner is the single active consumer and the rival its standby.
//!
//! A fault on the owner's own broker may cost the owner its place. The owner therefore keeps asking
//! the queue's leader for its counts, and [`may_be_gone`] judges its longest wait. A slow failover
//! alone excuses nothing.

use std::time::Duration;

use anyhow::{Result, bail};
use bellwether_amqp::{BasicProperties, Field, Method, Table};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Client, RECONNECT_DELAY};
use crate::amqp::{Closed, Connection, Event, Route, Scope};
use crate::recorder::Impairment;

const CYCLE: Duration = Duration::from_secs(4);
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// A broker that is frozen or cut off for this long cannot be reached (G13).
const UNREACHABLE_AFTER: Duration = Duration::from_millis(1_500);
/// A new leader waits this long for any other broker (G13).
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The queue's length limit, and the number of messages that the exclusive owner holds.
const HELD: u32 = 2;
/// The queue of a cycle that a fault has ended expires after this time.
const EXPIRES_MS: i64 = 30_000;

/// What the rival got away with, if anything.
type Finding = Option<String>;

pub(super) async fn run(mut client: Client, prefix: String, has_standby: bool) -> Result<()> {
    let stop = client.stop.clone();
    for number in 1.. {
        let queue = format!("{prefix}-{number}");
        match stop.run_until_cancelled(cycle(&mut client, &queue, has_standby)).await {
            None => break,
            Some(Ok(None)) => {}
            Some(Ok(Some(what))) => client.report("consumer_forgotten", &queue, what),
            Some(Err(error)) => client.recorder.note(&format!("{queue} was given up: {error:#}")),
        }
        sleep(RECONNECT_DELAY).await;
    }
    Ok(())
}

async fn cycle(client: &mut Client, queue: &str, has_standby: bool) -> Result<Finding> {
    let owners_broker = client.next_endpoint();
    let mut owner = Connection::open(&owners_broker).await?;
    let mut rival = Connection::open(&client.next_endpoint()).await?;
    let mut arguments = vec![("x-expires", Field::I64(EXPIRES_MS))];
    arguments.extend(match has_standby {
        true => vec![("x-single-active-consumer", Field::Bool(true))],
        false => vec![
            ("x-max-length", Field::I64(HELD.into())),
            ("x-overflow", Field::text("reject-publish")),
        ],
    });
    owner.declare_queue(queue, arguments.into_iter().collect()).await?;
    rival.select_confirms().await?;
    for _ in 0..HELD {
        rival
            .publish_confirmed(&Route::new("", queue), &BasicProperties::default(), b"held")
            .await?;
    }
    let prefetch_count = u16::try_from(HELD)?;
    owner.call(&Method::BasicQos { prefetch_size: 0, prefetch_count, global: false }).await?;
    // The standby's owner acks automatically, so that no held message shows who was active.
    let started = Instant::now();
    owner.call(&consume(queue, !has_standby, has_standby)).await?;
    for _ in 0..HELD {
        owner.expect_message().await?;
    }
    if has_standby {
        rival.call(&consume(queue, false, true)).await?;
    }
    let done = CancellationToken::new();
    let attempts = async {
        let _done = done.clone().drop_guard();
        try_until(started + CYCLE, &mut rival, queue, has_standby).await
    };
    let asking = keep_asking(&mut owner, queue, started, &done);
    let (finding, stall) = tokio::try_join!(attempts, asking)?;
    let impairment = client.recorder.impairment(&owners_broker.address, started.into_std());
    if finding.is_none() {
        owner.delete_queue(queue).await?;
    } else if may_be_gone(impairment, stall) {
        bail!("its consumer may count as gone: stall {stall:?}, impairment {impairment:?}");
    }
    Ok(finding)
}

/// Whether G13 lets a leader give up a consumer, given what was done to the consumer's broker and
/// the longest time for which that broker did not reach the leader.
fn may_be_gone(impairment: Option<Impairment>, stall: Duration) -> bool {
    match impairment {
        // A partitioned broker that leads the queue answers by itself, so no stall shows.
        Some(Impairment::Partitioned) => true,
        Some(Impairment::Delayed) => stall >= UNREACHABLE_AFTER,
        None => stall >= SILENCE_MAX,
    }
}

/// Asks for the counts until one request has begun after `done`. Returns the longest wait.
async fn keep_asking(
    owner: &mut Connection,
    queue: &str,
    mut answered_at: Instant,
    done: &CancellationToken,
) -> Result<Duration> {
    let mut stall = Duration::ZERO;
    loop {
        let is_last = done.is_cancelled();
        // A wrongly deleted queue is a finding of the rival's, so that error is an answer too.
        let is_deleted = match owner.queue_status(queue).await {
            Err(error) if error.downcast_ref::<Closed>().is_some_and(|one| one.code == 404) => true,
            answer => answer.map(|_| false)?,
        };
        stall = stall.max(std::mem::replace(&mut answered_at, Instant::now()).elapsed());
        if is_last || is_deleted {
            return Ok(stall);
        }
        sleep(STEP_INTERVAL).await;
    }
}

/// Repeats the rival's operations until `end` or the first finding.
async fn try_until(
    end: Instant,
    rival: &mut Connection,
    queue: &str,
    is_standby: bool,
) -> Result<Finding> {
    for step in 0_u64.. {
        let finding = match step % 4 {
            _ if Instant::now() >= end => break,
            _ if is_standby => publish(rival, queue).await?,
            0 => count(rival, queue).await?,
            1 => publish_and_purge(rival, queue).await?,
            2 => expect_refusal(rival, &delete_if_unused(queue), 406).await?,
            _ => expect_refusal(rival, &consume(queue, true, false), 403).await?,
        };
        if finding.is_some() {
            return Ok(finding);
        }
        sleep(STEP_INTERVAL).await;
    }
    Ok(None)
}

async fn count(rival: &mut Connection, queue: &str) -> Result<Finding> {
    let status = rival.queue_status(queue).await?;
    Ok(((status.messages, status.consumers) != (0, 1))
        .then(|| format!("one consumer holds all messages, but the counts are {status:?}")))
}

async fn publish(rival: &mut Connection, queue: &str) -> Result<Finding> {
    rival.publish(&Route::new("", queue), &BasicProperties::default(), b"new");
    Ok(match rival.expect_event().await? {
        Event::Method(Method::BasicAck { .. }) => None,
        Event::Method(Method::BasicNack { .. }) => {
            Some("a publish was refused although no message was ready".to_owned())
        }
        Event::Message(_) => Some("a standby replaced the single active consumer".to_owned()),
        Event::Method(other) => bail!("expected a confirm, got {other:?}"),
    })
}

async fn publish_and_purge(rival: &mut Connection, queue: &str) -> Result<Finding> {
    if let Some(finding) = publish(rival, queue).await? {
        return Ok(Some(finding));
    }
    match rival.call(&Method::QueuePurge { queue: queue.to_owned(), nowait: false }).await? {
        Event::Method(Method::QueuePurgeOk { message_count }) => Ok((message_count > 1)
            .then(|| format!("a purge removed {message_count} messages, but one was ready"))),
        other => bail!("expected queue.purge-ok, got {other:?}"),
    }
}

async fn expect_refusal(rival: &mut Connection, method: &Method, code: u16) -> Result<Finding> {
    let Err(error) = rival.call(method).await else {
        return Ok(Some(format!("{} succeeded beside an exclusive consumer", method.name())));
    };
    let closed = error.downcast_ref::<Closed>();
    if closed.is_none_or(|closed| (closed.scope, closed.code) != (Scope::Channel, code)) {
        return Err(error);
    }
    rival.open_channel().await?;
    rival.select_confirms().await.map(|()| None)
}

fn delete_if_unused(queue: &str) -> Method {
    Method::QueueDelete { queue: queue.to_owned(), if_unused: true, if_empty: false, nowait: false }
}

fn consume(queue: &str, exclusive: bool, no_ack: bool) -> Method {
    Method::BasicConsume {
        queue: queue.to_owned(),
        consumer_tag: String::new(),
        no_local: false,
        no_ack,
        exclusive,
        nowait: false,
        arguments: Table::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorder::Recorder;

    /// Judges a consumer on the broker `owner`, while the broker `frozen` is frozen.
    fn is_excused(frozen: &str, stall_ms: u64) -> bool {
        let (recorder, started) = (Recorder::new(None).unwrap(), Instant::now().into_std());
        recorder.impaired(frozen.to_owned(), Impairment::Delayed);
        recorder.impairment_ended(Impairment::Delayed);
        may_be_gone(recorder.impairment("owner", started), Duration::from_millis(stall_ms))
    }

    #[test]
    fn finding_stands_after_a_slow_failover_or_a_short_freeze() {
        assert!(!is_excused("leader", 9_900));
        assert!(!is_excused("owner", 1_000));
    }

    #[test]
    fn consumer_may_be_gone_if_its_broker_is_unreachable_or_silent_for_ten_seconds() {
        assert!(is_excused("owner", 1_500));
        assert!(is_excused("leader", 10_000));
        assert!(may_be_gone(Some(Impairment::Partitioned), Duration::ZERO));
    }
}
