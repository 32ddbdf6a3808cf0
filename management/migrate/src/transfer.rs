//! A transfer: one turn of one queue. It takes messages from the source, sends them to the target
//! and acks them as their confirms arrive.
//!
//! A transfer ends by cancelling its consumer and finishing the messages that it has, so that it
//! requeues nothing. A requeue would count against the source's delivery limit.

use std::time::Duration;

use bellwether_amqp::{Method, ReplyCode, Table};
use bellwether_client::PublishError;
use tokio::time::{Instant, MissedTickBehavior};

use crate::convert::{Converted, Copying, convert};
use crate::job::{Context, Job};
use crate::source::{Connection, Delivery, Event, SourceError};
use crate::stream::{Copied, END_SILENCE};
use crate::target::{Problem, Room, Target};
use crate::window::{Entry, Window};

pub(crate) const NOT_DELIVERING: &str =
    "the source delivers nothing; it is overloaded, or has another single active consumer";
const TARGET_FULL: &str =
    "the target queue is at its length limit; raise the limit or start its consumers";
const GAP_ADVICE: &str = "which may hold compressed messages that AMQP 0-9-1 cannot deliver; name the \
    source's stream port with --from-stream-port, or give 0 there to leave such messages behind";

/// How often timers are checked, and a full target queue is asked for its room.
const TICK: Duration = Duration::from_millis(50);
/// How often the source queue's length is read.
const COUNT_INTERVAL: Duration = Duration::from_millis(500);
/// The length of a turn while other queues wait for a connection.
pub(crate) const TURN: Duration = Duration::from_secs(10);
/// A stall is reported after this long.
pub(crate) const STALL_WARNING: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Intake {
    Open,
    /// The turn is over, and the consumer is about to be cancelled.
    Closing,
    /// No more messages arrive.
    Closed,
}

/// What a transfer has learned about its source queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Observed {
    Messages,
    /// It delivered nothing, and its leader counted no messages.
    Empty,
    Nothing,
}

pub(crate) struct Transfer<'t, 'a, T: Target> {
    context: &'t Context<'t>,
    connection: &'t mut Connection,
    job: &'t mut Job<'a, T>,
    window: Window<T>,
    intake: Intake,
    /// AMQP allows one request at a time on a channel.
    awaits_reply: bool,
    /// The source's ready messages: its last count, less the deliveries since.
    ready: u64,
    count_due: Instant,
    /// The last count was 0, and came from the queue's leader.
    is_counted_empty: bool,
    began: Instant,
    progressed_at: Instant,
    /// When messages were last acked, which gave the source credit.
    active_at: Instant,
    delivered: u64,
    /// The source offset that follows a stream's last delivery.
    next_offset: u64,
    /// The source offset of an earlier turn's last copy, until the source has delivered anything.
    unchecked_offset: Option<u64>,
    has_warned: bool,
    /// Why the transfer ends early, once the messages before the cause are finished.
    problem: Option<Problem>,
    /// Acks can no longer be sent.
    is_source_lost: bool,
}

impl<'t, 'a, T: Target> Transfer<'t, 'a, T> {
    pub fn new(
        context: &'t Context<'t>,
        connection: &'t mut Connection,
        job: &'t mut Job<'a, T>,
        room: Room,
    ) -> Self {
        let (now, ready) = (Instant::now(), job.progress(context).waiting);
        let last_offset = job.target.copied().and_then(|copied| copied.last);
        Transfer {
            context,
            connection,
            job,
            window: Window::new(room),
            intake: Intake::Open,
            awaits_reply: false,
            ready,
            count_due: now + COUNT_INTERVAL,
            is_counted_empty: false,
            began: now,
            progressed_at: now,
            active_at: now,
            delivered: 0,
            next_offset: last_offset.map_or(0, |last| last + 1),
            unchecked_offset: last_offset,
            has_warned: false,
            problem: None,
            is_source_lost: false,
        }
    }

    /// Limits the transfer to a message that the channel already holds.
    pub fn move_only(&mut self, delivery: Delivery) {
        self.intake = Intake::Closed;
        self.handle_delivery(delivery);
    }

    pub async fn run(mut self) -> Result<Observed, Problem> {
        if !self.job.is_polled && self.intake == Intake::Open {
            let (queue, prefetch) = (self.job.queue.source.as_str(), self.context.options.window);
            let arguments =
                self.job.target.copied().map_or_else(Table::default, Copied::consumer_arguments);
            self.connection.request_consume(queue, prefetch, arguments).await?;
            self.awaits_reply = true;
        }
        let moved = self.move_messages().await;
        self.update_progress();
        let closed = match self.is_source_lost {
            true => Ok(()),
            false => self.connection.close_channel().await,
        };
        moved?;
        self.problem.map_or(closed.map_err(Problem::from), Err)?;
        Ok(match (self.delivered, self.is_counted_empty) {
            (1.., _) => Observed::Messages,
            (0, true) => Observed::Empty,
            (0, false) => Observed::Nothing,
        })
    }

    async fn move_messages(&mut self) -> Result<(), Problem> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let taken = self.window.len();
            if let Err(why) = self.window.send(&mut self.job.target).await {
                // The unsent messages return to the source.
                self.ready += (taken - self.window.len()) as u64;
                self.stop_at_message(&why);
            }
            self.send_request();
            self.update_progress();
            if self.intake == Intake::Closed && self.window.is_empty() {
                return Ok(());
            }
            // A full window still reads replies. The count limits a source that ignores prefetch.
            let reads = self.window.has_bytes_left()
                && self.window.len() <= self.context.options.window.into();
            tokio::select! {
                biased;
                confirmed = self.window.confirmed() => self.handle_confirms(confirmed)?,
                _ = ticks.tick() => self.handle_tick().await?,
                event = self.connection.event(reads), if !self.is_source_lost => match event {
                    Ok(Event::Delivery(delivery)) => self.handle_delivery(delivery),
                    Ok(Event::Method(method)) => self.handle_method(&method),
                    Err(error) => self.lose_source(error),
                },
            }
        }
    }

    fn send_request(&mut self) {
        if self.awaits_reply {
            return;
        }
        let queue = self.job.queue;
        match (self.intake, self.job.is_polled) {
            (Intake::Open, true) if self.window.len() < self.context.options.window.into() => {
                let queue = queue.source.to_string();
                self.connection.send(&Method::BasicGet { queue, no_ack: false });
            }
            (Intake::Open, false) if Instant::now() >= self.count_due => {
                self.connection.request_counts(queue.source.as_str());
            }
            (Intake::Closing, false) => self.connection.request_cancel(),
            (Intake::Closing, true) => return self.intake = Intake::Closed,
            (Intake::Open | Intake::Closed, _) => return,
        }
        self.awaits_reply = true;
    }

    fn handle_method(&mut self, method: &Method) {
        match method {
            Method::BasicConsumeOk { .. } => {}
            Method::QueueDeclareOk { message_count, consumer_count, .. } => {
                // This channel's consumer has passed through the queue's log, and a false count
                // has no consumers.
                self.is_counted_empty = *message_count == 0 && *consumer_count > 0;
                self.ready = self.left_at_source((*message_count).into());
                self.count_due = Instant::now() + COUNT_INTERVAL;
                if self.ready == 0 && (!self.context.options.follow || self.context.is_contended())
                {
                    self.close_intake();
                }
            }
            Method::BasicGetEmpty => (self.ready, self.intake) = (0, Intake::Closed),
            Method::BasicCancelOk { .. } => self.intake = Intake::Closed,
            Method::BasicCancel { .. } => {
                let why = "the source cancelled the consumer".to_owned();
                self.problem.get_or_insert(Problem::Transient(why));
                self.intake = Intake::Closed;
            }
            other => self.lose_source(SourceError::unexpected(other)),
        }
        self.awaits_reply = false;
    }

    /// The messages still to come from a source that has `count`. A stream's count includes the
    /// copied ones, and lags.
    fn left_at_source(&mut self, count: u64) -> u64 {
        let Some(before) = self.job.target.copied() else { return count };
        self.job.is_at_end = self.window.is_empty() && self.active_at.elapsed() >= END_SILENCE;
        if self.job.is_at_end {
            if let Some(last) = self.unchecked_offset.filter(|last| (1..=*last).contains(&count)) {
                self.problem.get_or_insert(Copied::ends_before(last));
                self.close_intake();
            }
            if count > self.next_offset {
                self.report_undelivered_end(count);
            }
            0
        } else {
            count.saturating_sub(before.next_number + self.delivered).max(1)
        }
    }

    /// A stalled replica, compressed messages and a stored offset all look the same here, and
    /// the last is by far the most common.
    fn report_undelivered_end(&mut self, count: u64) {
        let mut text = format!(
            "stream {} has not delivered its offsets from {} to {}. RabbitMQ keeps consumers' stored \
             offsets there, which need no copy",
            self.job.queue.source,
            self.next_offset,
            count - 1
        );
        if self.minds_gaps() {
            text += ". If they hold messages, run the command again with --from-stream-port";
        }
        self.context.progress.warn(&text);
    }

    fn handle_delivery(&mut self, delivery: Delivery) {
        // With `basic.get`, the delivery is the reply.
        self.awaits_reply &= !self.job.is_polled;
        // The ack of a later message would cover the one that could not be moved.
        if self.problem.is_some() {
            return;
        }
        if self.ready == 1 {
            self.count_due = Instant::now();
        }
        let may_repeat = self.job.target.copied().is_some_and(|copied| copied.may_repeat);
        let (tag, redelivered) = (delivery.tag, delivery.redelivered || may_repeat);
        let (count, filter_property) = (self.delivered, self.job.queue.filter_property());
        let copying =
            self.job.target.copied().map(|copied| Copying { copied, count, filter_property });
        match convert(delivery, copying, self.connection.body_bytes_max) {
            Ok(message) => {
                if let Some(last) = self.unchecked_offset.take()
                    && message.source_offset().is_some_and(|offset| offset <= last)
                {
                    return self.check_last_copied(last, tag, &message);
                }
                if let Err(problem) = self.check_offset(&message) {
                    self.problem = Some(problem);
                    return self.close_intake();
                }
                self.window.push(tag, redelivered, message);
                self.ready = self.ready.saturating_sub(1);
                self.delivered += 1;
            }
            Err(why) => self.stop_at_message(&why),
        }
    }

    /// A source that was declared again has other messages at the offsets that were copied.
    fn check_last_copied(&mut self, last: u64, delivery_tag: u64, message: &Converted) {
        let differs = message.source_offset() != Some(last)
            || self.job.target.copied().is_some_and(|it| it.last_differs_from(&message.body));
        if differs {
            self.problem = Some(Copied::differs_at(last));
            return self.close_intake();
        }
        self.connection.send(&Method::BasicAck { delivery_tag, multiple: false });
        self.active_at = Instant::now();
    }

    /// RabbitMQ skips compressed batches over AMQP 0-9-1. A later run continues after the last
    /// copy, and so could not fill the gap.
    fn check_offset(&mut self, message: &Converted) -> Result<(), Problem> {
        let Some(offset) = message.source_offset() else { return Ok(()) };
        let expected = std::mem::replace(&mut self.next_offset, offset + 1);
        if offset <= expected || !self.minds_gaps() {
            return Ok(());
        }
        Err(Problem::Fatal(format!(
            "the source skips the offsets {expected} to {}, {GAP_ADVICE}",
            offset - 1
        )))
    }

    fn minds_gaps(&self) -> bool {
        self.job.queue.stream.as_ref().is_some_and(|stream| !stream.accepts_gaps)
    }

    /// Counts `first` and the confirms that have arrived after it, and acks them together.
    fn handle_confirms(&mut self, first: Result<Entry, PublishError>) -> Result<(), Problem> {
        let (mut next, mut last_tag) = (Some(first), None);
        while let Some(Ok(entry)) = next {
            let mut progress = self.job.progress(self.context);
            progress.moved += 1;
            progress.bytes += entry.body_bytes as u64;
            progress.redelivered += u64::from(entry.redelivered);
            (next, last_tag) = (self.window.try_confirmed(), Some(entry.tag));
        }
        if let Some(delivery_tag) = last_tag.filter(|_| !self.is_source_lost) {
            self.connection.send(&Method::BasicAck { delivery_tag, multiple: true });
            self.job.wasted_turns = 0;
            self.context.progress.clear_warning();
        }
        (self.progressed_at, self.has_warned) = (Instant::now(), false);
        self.active_at = self.progressed_at;
        match next {
            Some(Err(error)) => Err(Problem::Fatal(format!("Bellwether refused: {error}"))),
            Some(Ok(_)) | None => Ok(()),
        }
    }

    async fn handle_tick(&mut self) -> Result<(), Problem> {
        let is_stopping = self.context.stop.is_cancelled();
        if is_stopping || (self.began.elapsed() >= TURN && self.context.is_contended()) {
            self.close_intake();
        }
        if self.window.needs_room() && is_stopping {
            self.ready += self.window.len() as u64;
            self.window.discard_unsent();
            self.problem.get_or_insert(Problem::Fatal(TARGET_FULL.to_owned()));
        } else if self.window.needs_room() {
            match self.connection.while_alive(self.job.target.room()).await {
                Ok(Ok(room)) => self.window.room = room,
                Ok(Err(Problem::Transient(why))) => self.context.progress.warn(&why),
                Ok(Err(fatal)) => return Err(fatal),
                Err(error) => self.lose_source(error),
            }
        }
        self.check_stall()
    }

    fn check_stall(&mut self) -> Result<(), Problem> {
        if self.context.options.follow && self.window.is_empty() && self.ready == 0 {
            self.progressed_at = Instant::now();
        }
        let why = || match (self.window.is_empty(), self.window.needs_room()) {
            (true, _) => NOT_DELIVERING.to_owned(),
            (false, true) => TARGET_FULL.to_owned(),
            (false, false) => {
                let reason = self.job.target.stall_reason().unwrap_or_default();
                format!("Bellwether confirms nothing: {reason}")
            }
        };
        if self.context.has_timed_out(self.progressed_at) {
            return Err(Problem::Fatal(self.context.timeout_text(&why())));
        }
        if !self.has_warned && self.progressed_at.elapsed() >= STALL_WARNING {
            let queue = &self.job.queue.source;
            self.context.progress.warn(&format!("queue {queue} is waiting: {}", why()));
            self.has_warned = true;
        }
        Ok(())
    }

    fn close_intake(&mut self) {
        if self.intake == Intake::Open {
            self.intake = Intake::Closing;
        }
    }

    fn stop_at_message(&mut self, why: &str) {
        self.problem = Some(Problem::Fatal(format!(
            "the first message of the source queue cannot be moved: {why}. Run the command again \
             once Bellwether accepts that message, or once it is removed"
        )));
        self.close_intake();
    }

    /// Keeps waiting for the messages that were sent, which the source will deliver again.
    fn lose_source(&mut self, error: SourceError) {
        // Only a quorum queue with a single active consumer says this, and none is auto-delete.
        if error.is_refusal(ReplyCode::ResourceLocked) && std::mem::take(&mut self.job.is_polled) {
            let why =
                format!("queue {} refuses basic.get, and needs a consumer", self.job.queue.source);
            self.problem.get_or_insert(Problem::Transient(why));
        }
        let has_taken = !self.window.is_empty() || self.connection.is_receiving();
        self.job.wasted_turns += u32::from(has_taken && !self.job.queue.is_stream());
        self.window.discard_unsent();
        self.problem.get_or_insert(error.into());
        (self.intake, self.is_source_lost) = (Intake::Closed, true);
    }

    fn update_progress(&self) {
        let mut progress = self.job.progress(self.context);
        progress.waiting = self.ready + self.window.len() as u64;
        progress.unconfirmed = self.window.unconfirmed() as u64;
    }
}
