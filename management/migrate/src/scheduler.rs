//! The scheduler: a fixed number of workers, each with one connection to the source, give the
//! queues turns. A queue is with one worker at a time, which keeps its order.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use bellwether_client::Client;
use bellwether_protocol::message::MESSAGE_BYTES_MAX;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::job::{Context, Job, Options, StaleConsumer};
use crate::plan::Plan;
use crate::progress::{Progress, QueueState};
use crate::source::{CONNECTION_NAME, Connection, Emptiness, Source, SourceCounts, SourceError};
use crate::stream::{Carried, carry_over, copy_turn};
use crate::target::{NativeTarget, Problem, Room, Target};
use crate::transfer::{NOT_DELIVERING, Observed, STALL_WARNING, Transfer};

/// The pause before a queue is tried again after a failure, or is checked again for new messages.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Each wasted turn counts against the source's delivery limit, which is 20 by default in RabbitMQ.
const WASTED_TURNS_MAX: u32 = 5;

/// A source with live publishers is never found empty twice.
const RECHECKS_MAX: u32 = 10;

/// How a turn ended.
enum Turn {
    /// The source queue had no messages.
    Empty,
    Transferred,
    Interrupted,
}

/// What a turn starts with.
struct Start {
    bytes_max: usize,
    room: Room,
    other_consumers: u32,
    /// What the check of a count of 0 has found, if the turn follows one.
    checked: Option<Emptiness>,
}

/// Moves the queues of `plan` until all are done or failed, or until `stop` is cancelled and the
/// messages in flight are confirmed and acked. `progress` holds the results. Dropping the future
/// loses no message.
pub async fn run(
    (source, client): (&Source, &Client),
    plan: &Plan,
    options: Options,
    progress: &Progress,
    stop: &CancellationToken,
) {
    let context = Context { source, options, progress, stop, unfinished: Cell::default() };
    let job = |(index, queue)| Job::new(index, queue, NativeTarget::new(client, queue));
    let finished = run_jobs(&context, plan.queues.iter().enumerate().map(job).collect()).await;
    // Only a queue makes dead letters.
    if plan.queues.len() > 1 && plan.queues.iter().any(|queue| !queue.is_stream()) {
        recheck(&context, finished).await;
    }
    for (index, queue) in plan.queues.iter().enumerate() {
        for warning in queue.warnings(client).await {
            progress.warn(&warning);
        }
        let Some(stream) = &queue.stream else { continue };
        let is_copied = progress.queue(index).state == QueueState::Done;
        for tracked in &stream.tracked {
            let carried = match is_copied {
                true => carry_over(client, (queue, stream), tracked).await,
                false => Carried::Failed("the stream was not copied to its end".to_owned()),
            };
            progress.queue(index).carried.push(carried);
        }
    }
}

/// Moves what has reached a queue after it was done, such as a dead letter of a queue that was still
/// being moved. One round can miss a message that changes its queue, so two in a row must be empty.
async fn recheck<T: Target>(context: &Context<'_>, mut finished: VecDeque<Job<'_, T>>) {
    let moved = || context.progress.queues().iter().map(|queue| queue.moved).sum::<u64>();
    // A device that has woken up meanwhile would fail its session.
    finished.retain(|job| job.queue.session.is_none());
    let mut empty_rounds = 0;
    for _ in 0..RECHECKS_MAX {
        if empty_rounds == 2 || context.stop.is_cancelled() {
            return;
        }
        for job in &mut finished {
            job.progress(context).state = QueueState::Unfinished;
            (job.is_at_end, job.stalled_since) = (false, None);
        }
        let moved_before = moved();
        finished = run_jobs(context, finished).await;
        empty_rounds = if moved() == moved_before { empty_rounds + 1 } else { 0 };
    }
}

/// Returns the jobs that are done.
pub(crate) async fn run_jobs<'a, T: Target>(
    context: &Context<'_>,
    jobs: VecDeque<Job<'a, T>>,
) -> VecDeque<Job<'a, T>> {
    context.unfinished.set(jobs.len());
    let workers = context.options.concurrency.min(jobs.len());
    let jobs = RefCell::new(jobs);
    let done = futures::future::join_all((0..workers).map(|_| work(context, &jobs))).await;
    done.into_iter().flatten().collect()
}

/// Ends when no job waits. Every unfinished job then has a worker of its own. Returns the jobs that
/// this worker has completed.
async fn work<'a, T: Target>(
    context: &Context<'_>,
    jobs: &RefCell<VecDeque<Job<'a, T>>>,
) -> Vec<Job<'a, T>> {
    let mut connection = None;
    let mut done = Vec::new();
    while !context.stop.is_cancelled() {
        let Some(mut job) = jobs.borrow_mut().pop_front() else { break };
        let (began, moved_before) = (Instant::now(), job.progress(context).moved);
        let turn = take_turn(context, &mut connection, &mut job).await;
        job.target.detach();
        if let Some(failed) = connection.take_if(|_| turn.is_err()) {
            failed.abandon();
        }
        if job.progress(context).moved > moved_before {
            job.stalled_since = None;
        } else {
            job.stalled_since.get_or_insert(began);
        }
        match conclude(context, &mut job, turn) {
            QueueState::Unfinished => jobs.borrow_mut().push_back(job),
            state => {
                if let QueueState::Failed(why) = &state {
                    context.progress.warn(&format!("queue {} stopped: {why}", job.queue.source));
                }
                let is_done = state == QueueState::Done;
                job.progress(context).state = state;
                context.unfinished.set(context.unfinished.get() - 1);
                if is_done {
                    done.push(job);
                }
            }
        }
    }
    if let Some(connection) = connection {
        connection.close().await;
    }
    done
}

async fn take_turn<T: Target>(
    context: &Context<'_>,
    connection: &mut Option<Connection>,
    job: &mut Job<'_, T>,
) -> Result<Turn, Problem> {
    let prepared = context.stop.run_until_cancelled(prepare(context, connection, job)).await;
    let Some(prepared) = prepared else { return Ok(Turn::Interrupted) };
    let (Some(start), Some(connection)) = (prepared?, connection) else { return Ok(Turn::Empty) };
    if job.target.copied().is_some_and(|copied| copied.may_repeat) {
        context.progress.warn(&format!(
            "stream {}: its retention has removed any earlier copies, so the source is copied from \
             its start, and messages that an earlier run has copied are repeated",
            job.queue.target
        ));
    }
    let port = job.queue.stream.as_ref().and_then(|stream| stream.port);
    if let Some(from) = port.zip(job.target.copied()) {
        connection.while_alive(copy_turn(context, job, from, start.bytes_max)).await??;
        if job.is_at_end && context.options.follow {
            job.due = Instant::now() + RETRY_INTERVAL;
        }
        return Ok(Turn::Transferred);
    }
    connection.body_bytes_max = start.bytes_max;
    let mut transfer = Transfer::new(context, connection, job, start.room);
    let must_show_emptiness = matches!(start.checked, Some(Emptiness::Unknown));
    if let Some(Emptiness::NotEmpty(delivery)) = start.checked {
        transfer.move_only(delivery);
    }
    let transferred = transfer.run().await;
    job.stale_consumer = transferred.is_err().then(|| StaleConsumer {
        others: start.other_consumers,
        gone_by: Instant::now() + 3 * context.source.heartbeat(),
    });
    match transferred? {
        Observed::Empty if must_show_emptiness => Ok(Turn::Empty),
        Observed::Nothing if must_show_emptiness => {
            Err(unconfirmed_count(job, "its leader does not answer"))
        }
        Observed::Messages | Observed::Empty | Observed::Nothing => Ok(Turn::Transferred),
    }
}

/// Readies both sides before any message is taken. `None` if there is nothing to move.
async fn prepare<T: Target>(
    context: &Context<'_>,
    connection: &mut Option<Connection>,
    job: &mut Job<'_, T>,
) -> Result<Option<Start>, Problem> {
    let connection = match connection {
        Some(connection) => connection,
        None => connection.insert(connect(context, job.due).await?),
    };
    if job.due > Instant::now() {
        connection.while_alive(sleep_until(job.due)).await?;
    }
    if job.is_at_end && !context.options.follow {
        return Ok(None);
    }
    let counts = match connection.counts(job.queue.source.as_str()).await {
        // The session has expired at the source, or has had a clean start.
        Err(error) if job.queue.session.is_some() && error.is_missing_queue() => {
            job.progress(context).waiting = 0;
            return Ok(None);
        }
        counts => counts?,
    };
    job.progress(context).waiting = counts.messages;
    check_stale_consumer(job, counts)?;
    // A false count has neither messages nor consumers.
    if counts.messages > 0 || counts.consumers > 0 {
        job.stale_consumer = None;
    }
    // Its device is still connected to the source, and would not get what is moved.
    if job.queue.session.is_some() && counts.consumers > 0 {
        return match context.options.follow {
            true => Ok(None),
            false => Err(Problem::Fatal("its device is still connected to the source".to_owned())),
        };
    }
    let stays = context.options.follow && !context.is_contended() && !job.is_polled;
    // RabbitMQ updates the count of a stream only every few seconds.
    let seems_empty = counts.messages == 0 && !stays && !job.queue.is_stream();
    // With `follow` a false count only delays the queue until its next turn.
    if seems_empty && context.options.follow {
        return Ok(None);
    }
    let checked = match seems_empty {
        true => Some(check_empty(context, connection, job).await?),
        false => None,
    };
    if matches!(checked, Some(Emptiness::Empty)) {
        return Ok(None);
    }
    let bytes_max = connection.while_alive(job.target.attach()).await??;
    let room = connection.while_alive(job.target.room()).await??;
    Ok(Some(Start { bytes_max, room, other_consumers: counts.consumers, checked }))
}

/// Fails while the source has the consumer of a broken connection. Its unacked messages come before
/// the ready ones, and are missing from the count.
fn check_stale_consumer<T>(job: &Job<'_, T>, counts: SourceCounts) -> Result<(), Problem> {
    let lingers =
        |stale: StaleConsumer| counts.consumers > stale.others && Instant::now() < stale.gone_by;
    if job.stale_consumer.is_some_and(lingers) {
        let why = "the source still has the consumer of a broken connection";
        return Err(Problem::Transient(why.to_owned()));
    }
    Ok(())
}

/// Checks a count of 0, on which the exit code rests, and readies the job for what it finds.
async fn check_empty<T>(
    context: &Context<'_>,
    connection: &mut Connection,
    job: &mut Job<'_, T>,
) -> Result<Emptiness, Problem> {
    connection.body_bytes_max = MESSAGE_BYTES_MAX;
    let limit = context.options.stall_timeout.max(STALL_WARNING);
    let (queue, may_be_held) = (job.queue.source.as_str(), job.stale_consumer.is_some());
    let check = async {
        let found = connection.check_empty(queue).await?;
        // A false count has also hidden the consumer of a broken connection.
        let recount = if may_be_held { Some(connection.counts(queue).await?) } else { None };
        Ok::<_, SourceError>((found, recount))
    };
    let (found, recount) = match timeout(limit, check).await {
        Ok(Ok(answers)) => answers,
        Ok(Err(error)) if job.queue.session.is_some() && error.is_missing_queue() => {
            (Emptiness::Empty, None)
        }
        Ok(Err(error)) if error.is_transient() => return Err(unconfirmed_count(job, error)),
        Ok(Err(error)) => return Err(error.into()),
        Err(_elapsed) => return Err(unconfirmed_count(job, "it does not answer a basic.get")),
    };
    if let Some(counts) = recount {
        check_stale_consumer(job, counts)?;
        job.stale_consumer = None;
        if counts.messages > 0 && matches!(found, Emptiness::Empty) {
            let why = "the source has requeued the messages of a broken connection";
            return Err(Problem::Transient(why.to_owned()));
        }
    }
    match found {
        Emptiness::Empty => {}
        Emptiness::NotEmpty(_) => job.progress(context).waiting = 1,
        // Only a consumer can ask such a queue, and none is auto-delete.
        Emptiness::Unknown => {
            job.is_polled = false;
            connection.open_channel().await?;
        }
    }
    Ok(found)
}

fn unconfirmed_count<T>(job: &Job<'_, T>, why: impl std::fmt::Display) -> Problem {
    Problem::Transient(format!(
        "queue {} may have messages although the source counts none, so check that it has a \
         leader there: {why}",
        job.queue.source
    ))
}

async fn connect(context: &Context<'_>, due: Instant) -> Result<Connection, Problem> {
    sleep_until(due).await;
    let connected = context.source.connect_as(CONNECTION_NAME).await;
    if connected.as_ref().is_err_and(|error| error.is_transient()) {
        // The worker pauses too, or a long list of queues would flood a source that is starting.
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(connected?)
}

/// Decides what becomes of a job after a turn.
fn conclude<T>(
    context: &Context<'_>,
    job: &mut Job<'_, T>,
    turn: Result<Turn, Problem>,
) -> QueueState {
    let timed_out = job.stalled_since.is_some_and(|since| context.has_timed_out(since));
    match turn {
        Ok(Turn::Empty) if !context.options.follow => return QueueState::Done,
        Ok(Turn::Empty) => job.due = Instant::now() + RETRY_INTERVAL,
        Ok(Turn::Transferred) if timed_out && job.progress(context).waiting > 0 => {
            return QueueState::Failed(context.timeout_text(NOT_DELIVERING));
        }
        Ok(Turn::Transferred | Turn::Interrupted) => {}
        Err(Problem::Fatal(why)) => return QueueState::Failed(why),
        Err(Problem::Transient(why)) if timed_out => {
            return QueueState::Failed(context.timeout_text(&why));
        }
        Err(Problem::Transient(why)) if job.wasted_turns >= WASTED_TURNS_MAX => {
            return QueueState::Failed(format!(
                "the same messages were interrupted {WASTED_TURNS_MAX} times, and more attempts \
                 could exceed the source's delivery limit: {why}"
            ));
        }
        Err(Problem::Transient(why)) => {
            context.progress.warn(&format!("{why}; retrying"));
            job.due = Instant::now() + RETRY_INTERVAL;
        }
    }
    QueueState::Unfinished
}
