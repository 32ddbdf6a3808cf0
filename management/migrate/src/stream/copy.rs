//! One turn of a stream that is read over the stream protocol.
//!
//! The subscription starts at the last copied message, so a source that no longer has it, or has
//! another message there, is noticed. The turn ends at the chunk that was the newest when the turn
//! began. A source that does not deliver that chunk has stalled, and the turn fails.

use std::collections::VecDeque;
use std::time::Duration;

use bellwether_protocol::stream::StreamPosition;
use bellwether_stream::{Answer, Chunk, ClientFrame, Request, ServerFrame};
use bytes::Bytes;
use tokio::time::{Instant, MissedTickBehavior};

use super::connection::{ANSWER_TIMEOUT, SUBSCRIPTION, StreamConnection, check, lost, unanswered};
use super::{Copied, END_SILENCE};
use crate::convert::{convert_stored, placeholder};
use crate::job::{Context, Job};
use crate::target::{Problem, Room, Target};
use crate::transfer::{STALL_WARNING, TURN};
use crate::window::{Entry, Window};

/// How often the source is asked for the stream's end, and timers are checked.
const TICK: Duration = Duration::from_millis(250);
/// This many answers without a chunk between them take [`END_SILENCE`].
const SILENT_ANSWERS: u32 = (END_SILENCE.as_millis() / TICK.as_millis()) as u32;
/// A copy is never stored twice, so the option `window` does not apply.
const UNCONFIRMED_MAX: usize = 10_000;

struct Copier<'t, 'a, T: Target> {
    context: &'t Context<'t>,
    job: &'t mut Job<'a, T>,
    connection: StreamConnection,
    window: Window<T>,
    copied: Copied,
    bytes_max: usize,
    /// The rest of the last chunk, with the messages' offsets.
    unsent: VecDeque<(u64, Bytes)>,
    /// The source offset after the last copy. Placeholders fill a gap from there on, which keeps
    /// the copies' numbers in step with the source's offsets.
    gap_start: Option<u64>,
    /// The copies that this turn has made.
    count: u64,
    /// The offset after the last chunk, or 0 before the first.
    received_end: u64,
    /// The offset that `received_end` must reach, and the newest such figure.
    goal: Option<u64>,
    source_end: u64,
    has_credit: bool,
    silent_answers: u32,
    /// When the request for the stream's end was sent, or the source last sent something after it.
    awaited_since: Option<Instant>,
    began: Instant,
    progressed_at: Instant,
    /// Why the turn ends early, once the messages before the cause are confirmed.
    problem: Option<Problem>,
}

pub(crate) async fn copy_turn<T: Target>(
    context: &Context<'_>,
    job: &mut Job<'_, T>,
    (port, copied): (u16, Copied),
    bytes_max: usize,
) -> Result<(), Problem> {
    let start = copied.last.map_or(StreamPosition::First, StreamPosition::Offset);
    let subscribe =
        StreamConnection::subscribe(context.source, port, job.queue.source.as_str(), start);
    let Some(connection) = context.stop.run_until_cancelled(subscribe).await else { return Ok(()) };
    let copier = Copier {
        context,
        job,
        connection: connection?,
        window: Window::new(Room::UNLIMITED),
        copied,
        bytes_max,
        unsent: VecDeque::new(),
        gap_start: copied.last.map(|last| last + 1),
        count: 0,
        received_end: 0,
        goal: None,
        source_end: 0,
        has_credit: true,
        silent_answers: 0,
        awaited_since: None,
        began: Instant::now(),
        progressed_at: Instant::now(),
        problem: None,
    };
    copier.run().await
}

impl<T: Target> Copier<'_, '_, T> {
    async fn run(mut self) -> Result<(), Problem> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if let Err(problem) = self.send().await {
                self.end_early(problem);
            }
            self.update_progress();
            let is_over = self.is_over();
            if is_over && self.window.is_empty() {
                self.job.is_at_end = self.problem.is_none() && self.is_at_end();
                return self.problem.map_or(Ok(()), Err);
            }
            let outcome = tokio::select! {
                biased;
                confirmed = self.window.confirmed() => {
                    let refused = |error| Problem::Fatal(format!("Bellwether refused: {error}"));
                    self.count_confirm(confirmed.map_err(refused)?);
                    Ok(())
                }
                frame = self.connection.next(), if !is_over => {
                    frame.and_then(|frame| self.handle_frame(frame))
                }
                _ = ticks.tick() => {
                    self.check_stall()?;
                    if is_over { Ok(()) } else { self.ask_for_end().await }
                }
            };
            if let Err(problem) = outcome {
                self.end_early(problem);
            }
        }
    }

    /// Sends what the window takes, and then asks for the next chunk.
    async fn send(&mut self) -> Result<(), Problem> {
        while !self.is_interrupted()
            && self.window.has_bytes_left()
            && self.window.len() < UNCONFIRMED_MAX
            && let Some((offset, payload)) = self.take_next()
        {
            let stopped = |why: String| {
                Problem::Fatal(format!("the message at offset {offset} cannot be copied: {why}"))
            };
            let origin = self.copied.origin(self.count, offset);
            let message = match payload {
                Some(payload) => convert_stored(payload, self.job.queue, &origin, self.bytes_max),
                None => Ok(placeholder(&origin)),
            };
            self.window.push(offset, false, message.map_err(stopped)?);
            self.window.send(&mut self.job.target).await.map_err(stopped)?;
            self.count += 1;
        }
        if self.unsent.is_empty() && !self.has_credit && !self.is_over() {
            let credit = ClientFrame::Credit { subscription: SUBSCRIPTION, chunks: 1 };
            self.connection.send(&credit).await?;
            self.has_credit = true;
        }
        Ok(())
    }

    /// The next offset to copy, with its message unless it is in a gap.
    fn take_next(&mut self) -> Option<(u64, Option<Bytes>)> {
        let (next_message, _) = self.unsent.front()?;
        let next = match self.gap_start.filter(|start| start < next_message) {
            Some(offset) => (offset, None),
            None => self.unsent.pop_front().map(|(offset, payload)| (offset, Some(payload)))?,
        };
        self.gap_start = Some(next.0 + 1);
        Some(next)
    }

    fn handle_frame(&mut self, frame: ServerFrame) -> Result<(), Problem> {
        match frame {
            ServerFrame::Deliver(chunk) => {
                self.awaited_since = self.awaited_since.map(|_| Instant::now());
                self.check_last_copied(&chunk)?;
                self.handle_chunk(chunk);
                Ok(())
            }
            ServerFrame::Response { code, answer: Answer::Statistics(figures), .. } => {
                check(code, "the stream's statistics")?;
                self.handle_statistics(&figures)
            }
            _ => Err(lost("the subscription has ended")),
        }
    }

    fn check_last_copied(&self, Chunk { header, messages }: &Chunk) -> Result<(), Problem> {
        let Some(last) = self.copied.last else { return Ok(()) };
        let index = last.checked_sub(header.first_offset);
        // A chunk without messages holds stored offsets, so a message was not copied from it.
        if index == Some(0) && messages.is_empty() && self.copied.last_differs_from(&[]) {
            return Err(Copied::differs_at(last));
        }
        let Some(payload) = index.and_then(|index| messages.get(index as usize)) else {
            return Ok(());
        };
        let origin = self.copied.origin(0, last);
        match convert_stored(payload.clone(), self.job.queue, &origin, self.bytes_max) {
            Ok(message) if !self.copied.last_differs_from(&message.body) => Ok(()),
            Ok(_) | Err(_) => Err(Copied::differs_at(last)),
        }
    }

    fn handle_chunk(&mut self, Chunk { header, messages }: Chunk) {
        let next = self.copied.last.map_or(0, |last| last + 1);
        if self.received_end == 0 && next > 0 && header.first_offset > next {
            self.gap_start = None;
            self.context.progress.warn(&format!(
                "stream {}: the source no longer has the offsets {next} to {}; any messages there \
                 were removed before they were copied",
                self.job.queue.source,
                header.first_offset - 1
            ));
        }
        // A chunk without messages holds stored offsets, and takes one offset itself.
        self.received_end = header.first_offset + messages.len().max(1) as u64;
        let numbered = (header.first_offset..).zip(messages);
        self.unsent.extend(numbered.filter(|(offset, _)| *offset >= next));
        (self.has_credit, self.silent_answers) = (false, 0);
    }

    fn handle_statistics(&mut self, figures: &[(String, i64)]) -> Result<(), Problem> {
        let figure = |name: &str| figures.iter().find(|(key, _)| key == name).map(|(_, it)| *it);
        let Some(newest_chunk) = figure("committed_chunk_id") else {
            return Err(Problem::Fatal("the source does not tell the stream's end".to_owned()));
        };
        // An empty stream has -1.
        let end = u64::try_from(newest_chunk.saturating_add(1)).unwrap_or(0);
        // Retention has left nothing to deliver.
        if figure("first_chunk_id").is_some_and(|first| first < 0) {
            self.received_end = self.received_end.max(end);
        }
        // Only a wait for a committed chunk counts as silence.
        if self.received_end >= self.source_end && end > self.source_end {
            self.silent_answers = 0;
        }
        self.source_end = end;
        self.goal.get_or_insert(self.source_end);
        self.awaited_since = None;
        self.silent_answers += u32::from(self.has_credit);
        let lacks_last = |last: &u64| self.received_end.max(self.source_end) <= *last;
        match self.copied.last.filter(lacks_last) {
            Some(last) if self.is_silent() => Err(Copied::ends_before(last)),
            None if self.is_silent() && self.received_end < self.source_end => {
                let end = self.source_end - 1;
                Err(Problem::Transient(format!(
                    "the source has committed offset {end}, but does not deliver it"
                )))
            }
            _ => Ok(()),
        }
    }

    async fn ask_for_end(&mut self) -> Result<(), Problem> {
        match self.awaited_since {
            Some(since) if since.elapsed() >= ANSWER_TIMEOUT => Err(unanswered()),
            Some(_) => Ok(()),
            None => {
                self.awaited_since = Some(Instant::now());
                let stream = self.job.queue.source.to_string();
                self.connection.request(Request::StreamStats { stream }).await
            }
        }
    }

    fn count_confirm(&mut self, confirmed: Entry) {
        if !confirmed.is_placeholder {
            let mut progress = self.job.progress(self.context);
            progress.moved += 1;
            progress.redelivered += u64::from(self.copied.may_repeat);
            progress.bytes += confirmed.body_bytes as u64;
        }
        self.progressed_at = Instant::now();
        self.context.progress.clear_warning();
    }

    fn check_stall(&mut self) -> Result<(), Problem> {
        if self.window.is_empty() {
            self.progressed_at = Instant::now();
            return Ok(());
        }
        let reason = self.job.target.stall_reason().unwrap_or_default();
        let why = format!("Bellwether confirms nothing: {reason}");
        if self.context.has_timed_out(self.progressed_at) {
            return Err(Problem::Fatal(self.context.timeout_text(&why)));
        }
        if self.progressed_at.elapsed() >= STALL_WARNING {
            self.context.progress.warn(&why);
        }
        Ok(())
    }

    fn end_early(&mut self, problem: Problem) {
        self.problem.get_or_insert(problem);
    }

    fn is_silent(&self) -> bool {
        self.silent_answers >= SILENT_ANSWERS
    }

    fn is_at_end(&self) -> bool {
        let past_last = self.copied.last.map_or(0, |last| last + 1);
        let is_reached = self.goal.is_some_and(|goal| self.received_end >= goal.max(past_last));
        self.unsent.is_empty() && is_reached
    }

    fn is_interrupted(&self) -> bool {
        let must_yield = self.context.is_contended() && self.began.elapsed() >= TURN;
        self.problem.is_some() || self.context.stop.is_cancelled() || must_yield
    }

    fn is_over(&self) -> bool {
        let stays = self.context.options.follow && !self.context.is_contended();
        self.is_interrupted() || self.is_at_end() && !stays
    }

    fn update_progress(&self) {
        let is_caught_up = self.is_at_end() && !self.context.options.follow;
        let past_last = self.copied.last.map_or(0, |last| last + 1);
        let unread = match is_caught_up {
            true => 0,
            false => self.source_end.saturating_sub(self.received_end.max(past_last)),
        };
        let in_hand = self.unsent.len() + self.window.len();
        self.job.progress(self.context).waiting = unread + in_hand as u64;
    }
}
