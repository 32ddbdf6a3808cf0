//! The stream's service: owns the readers, cursors and retention of one leader term, and routes
//! requests to them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::Batch;
use bellwether_protocol::client::{
    BacklogRequest, BacklogResponse, BackupResponse, BackupStep, RESTORE_HOLDER, RelayCounts,
    StreamReport,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerIncarnation, Offset};
use bellwether_protocol::names::CursorName;
use bellwether_protocol::names::QueueName;
use bellwether_protocol::peer::ReaderReport;
use bellwether_protocol::stream::CURSORS_MAX;
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_queue::LeaderOptions;

use super::attach::Attaches;
use super::cursors::Cursors;
use super::reader::Reader;
use super::remote_readers::RemoteReaders;
use super::restore::prepare;
use super::retention::Retention;
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerKey;
use crate::shard::log::{
    DeleteRequest, Fault, Presence, ReplicatedLog, SettleId, TakeoverEnd, UnknownSettle, Waiter,
};
use crate::shard::request::{Reply, Request, send_reply};
use crate::shard::service::{ConsumerSample, Service};

const WHY_NO_PURGE: &str = "only its retention removes messages; lower that with `bellwether \
    policy set --streams`, or delete the stream";

/// How long a conditional delete waits for the followers to report that their readers have left. A
/// client that closes its reader and then deletes the stream can be faster than that report.
const DETACH_REPORT_WAIT: Duration = Duration::from_millis(250);

/// The attached readers, including standbys.
pub(super) type Readers = BTreeMap<ConsumerKey, Reader>;

/// A stream's state on its leader.
#[derive(Default)]
pub(super) struct Stream {
    readers: Readers,
    attaches: Attaches,
    cursors: Cursors,
    retention: Retention,
    remote: RemoteReaders,
    /// A conditional delete, and when it stops waiting for the followers.
    held_delete: Option<(DeleteRequest, Instant)>,
    /// A drain waits for the lease or the takeover.
    has_unplaced_drains: bool,
}

/// Whether the next offsets go to other messages than those of the restore that set the cursors.
fn ends_saved_offsets(step: &BackupStep) -> bool {
    match step {
        BackupStep::Resume(holder) => *holder == RESTORE_HOLDER,
        // An empty page only asks for the progress.
        BackupStep::Import { keeps_offsets, page, .. } => !keeps_offsets && page.count() > 0,
        _ => false,
    }
}

impl Service for Stream {
    fn start_serving(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        let epoch = log.term().epoch();
        log.machine_mut().start_leading(epoch, LeaderOptions::DEFAULT);
        self.cursors = Cursors::inherited(log, ctx.time_ms);
        log.process_held_publishes(ctx);
    }

    fn on_takeover_ended(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        _: TakeoverEnd,
    ) {
        self.resume(log, ctx);
    }

    fn resume(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        log.process_held_publishes(ctx);
    }

    fn prepare_handover(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        if log.is_serving() && log.may_append() {
            self.cursors.store(log, ctx, &mut self.readers);
            let attached = log.loggable_consumers(self.presence());
            if let Some(record) = attached.and_then(|attached| log.machine().seal(attached)) {
                log.append(ctx, &record);
            }
        }
    }

    /// A restored cursor beyond the end would skip the new messages that take those offsets (G17).
    fn end_restore(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        let end = log.machine().stream_offsets().end;
        if self.cursors.is_any_beyond(end) {
            // A reader that has attached meanwhile waits at its cursor, and must not resume there.
            self.close_all(&log.not_leader(ctx));
            self.cursors.lower_to(end);
            self.cursors.store(log, ctx, &mut self.readers);
        }
    }

    /// A reader repeats its unconfirmed settles at the next leader, so they need no answer.
    fn stop(mut self: Box<Self>, _: &QueueName, _: Vec<UnknownSettle>, error: &ErrorBody) {
        self.close_all(error);
    }

    fn on_definition(
        &mut self,
        log: &mut ReplicatedLog,
        _: Instant,
        (was, _): (&QueueDefinition, Version),
    ) {
        let limits = |of: &QueueDefinition| (of.limits.max_bytes, of.behavior.max_age_ms);
        if limits(was) != limits(log.definition()) {
            self.retention.on_limits_changed();
        }
    }

    fn handle(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        request: Request,
    ) -> Result<(), Fault> {
        match request {
            Request::AttachReader(attach, relayed, terms) => {
                self.attaches.add(log, ctx, attach, relayed, *terms);
            }
            Request::Settle(settle) => {
                let Some(reader) = self.readers.get_mut(&settle.consumer) else { return Ok(()) };
                reader.settle(log, ctx, &settle);
                // A cancelled reader is closing, and waits for its confirm.
                if let Some(name) = reader.cursor() {
                    self.cursors.note_change(name, reader.is_cancelled());
                    self.cursors.on_settle(name, settle.consumer, ctx.now);
                    self.cursors.leave_if_done(&mut self.readers, settle.consumer);
                }
            }
            Request::Regulate { consumer, flow, reply } => match self.readers.get_mut(&consumer) {
                Some(reader) => {
                    match reader.regulate(flow) {
                        Ok(()) if flow.drains => reader.start_drain(reply),
                        regulated => send_reply(reply, regulated),
                    }
                    self.cursors.leave_if_done(&mut self.readers, consumer);
                }
                None => send_reply(reply, self.attaches.regulate(consumer, flow)),
            },
            Request::Drained(consumer) => {
                self.readers.get_mut(&consumer).into_iter().for_each(Reader::on_outbox_drained);
            }
            Request::Detach(consumer) | Request::Close { consumer, .. } => {
                self.attaches.remove(consumer);
                self.cursors.leave(&self.readers, consumer);
                self.readers.remove(&consumer);
                log.uncount_return(consumer);
            }
            Request::Counts { reply, .. } => {
                let (ready, consumers) = (log.machine().retained(), self.consumer_count());
                // Nobody counts a topic log's readers, and confirms may be waiting for its end.
                let known = match log.check_leads(ctx) {
                    Ok(()) if !is_topic_log_id(log.id()) => log.check_takeover_is_over(),
                    leads => leads,
                };
                let stream_end = log.machine().stream_offsets().end.0;
                let counts = RelayCounts { ready, consumers, has_demand: false, stream_end };
                send_reply(reply, known.map(|()| counts));
            }
            Request::Backlog(request, reply) => self.answer_operator(log, ctx, *request, reply),
            Request::Backup(input) => match input.step {
                BackupStep::PrepareStream { first, cursors } => {
                    let done =
                        prepare(log, ctx, (&mut self.cursors, &mut self.readers), first, cursors);
                    log.reply_to_backup(ctx, input.reply, done.map(|()| BackupResponse::Done));
                }
                _ => {
                    let may_end = log.is_restoring() && log.check_serves_backups(ctx).is_ok();
                    if may_end && ends_saved_offsets(&input.step) {
                        self.end_restore(log, ctx);
                    }
                    log.answer_backup(ctx, *input, true);
                }
            },
            Request::Purge(_) => request.refuse(|| unsupported(log, WHY_NO_PURGE)),
            Request::Attach(..)
            | Request::Pull { .. }
            | Request::Extend(_)
            | Request::Release(_)
            | Request::Take(_)
            | Request::TransferFinished(_) => request.refuse(|| {
                unsupported(
                    log,
                    "its messages cannot be consumed or moved; read it from a position",
                )
            }),
        }
        Ok(())
    }

    fn on_reader_report(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        from: BrokerIncarnation,
        report: ReaderReport,
    ) {
        self.remote.on_report(log, ctx, from, report);
    }

    fn confirm_settles(&mut self, settles: Vec<SettleId>) {
        for (key, number) in settles {
            if let Some(reader) = self.readers.get(&key) {
                reader.sink().settled(number);
            }
        }
    }

    fn append_pending(&mut self, _: &mut ReplicatedLog, _: &mut ShardContext) {}

    fn process_waiting(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        self.remote.review(log, ctx);
        let due =
            self.held_delete.take_if(|(_, until)| ctx.now >= *until || !self.remote.has_readers());
        if let Some((request, _)) = due {
            self.decide_delete(log, ctx, request);
        }
    }

    fn maintain(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault> {
        self.attaches.process(log, ctx, &mut self.readers, &mut self.cursors)?;
        log.log_consumers(ctx, self.presence());
        self.remote.grant(log, ctx);
        self.cursors.maintain(log, ctx, &mut self.readers);
        self.retention.trim(log, ctx)
    }

    /// A connection holds deliveries back while the lease is invalid, so that needs no check here.
    fn deliver(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault> {
        if !log.is_open() {
            return Ok(());
        }
        self.remote.expedite_commits(ctx);
        self.has_unplaced_drains = false;
        for reader in self.readers.values_mut() {
            reader.announce_activation(log);
            advance(reader, &mut self.cursors, |reader| reader.deliver(log, ctx))?;
            if reader.has_unplaced_drain() && knows_all_confirmed(log, ctx.now) {
                reader.place_drain(log);
            }
            reader.answer_drain();
            self.has_unplaced_drains |= reader.has_unplaced_drain();
        }
        Ok(())
    }

    fn wants_ticks(&self, _: &ReplicatedLog) -> bool {
        !self.attaches.is_empty()
            || self.remote.has_unanswered()
            || self.held_delete.is_some()
            || self.has_unplaced_drains
    }

    fn next_deadline(&self, log: &ReplicatedLog) -> Option<Instant> {
        let deadlines =
            [self.cursors.next_at(log), self.retention.next_at(log), self.remote.next_at()];
        deadlines.into_iter().flatten().min()
    }

    fn redeem_ticket(&mut self, purpose: &ReadPurpose) -> bool {
        match *purpose {
            ReadPurpose::Deliver { consumer, ticket } => match self.readers.get_mut(&consumer) {
                Some(reader) => reader.redeem_ticket(ticket),
                None => self.attaches.redeem_ticket(consumer, ticket),
            },
            ReadPurpose::Transfer { ticket } => self.retention.redeem_ticket(ticket),
            _ => false,
        }
    }

    fn suspend_read(&mut self, purpose: &ReadPurpose) {
        if let ReadPurpose::Deliver { consumer, ticket } = *purpose
            && let Some(reader) = self.readers.get_mut(&consumer)
        {
            reader.suspend_read(ticket);
        }
    }

    /// A read that is to be retried starts again at the end of the turn.
    fn on_read(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        purpose: &ReadPurpose,
        batches: Option<&[Batch]>,
    ) -> Result<(), Fault> {
        let Some(batches) = batches else { return Ok(()) };
        let ReadPurpose::Deliver { consumer, .. } = *purpose else {
            return self.retention.on_read(batches);
        };
        match self.readers.get_mut(&consumer) {
            Some(reader) => {
                advance(reader, &mut self.cursors, |reader| reader.send(log, ctx, batches))
            }
            None => self.attaches.on_read(consumer, batches),
        }
    }

    fn on_isolated(&mut self, _: &ReplicatedLog, _: Instant) {}

    fn has_clients(&self) -> bool {
        !self.readers.is_empty() || !self.attaches.is_empty()
    }

    fn redirect_clients(
        &mut self,
        _: &mut ReplicatedLog,
        _: &mut ShardContext,
        _: Vec<UnknownSettle>,
        error: &ErrorBody,
    ) {
        self.close_all(error);
    }

    fn prepare_delete(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        request: DeleteRequest,
    ) {
        if request.if_unused && self.remote.has_readers() && self.held_delete.is_none() {
            self.held_delete = Some((request, ctx.now + DETACH_REPORT_WAIT));
        } else {
            self.decide_delete(log, ctx, request);
        }
    }

    fn on_deleted(&mut self, error: &ErrorBody) {
        self.close_all(error);
    }

    fn consumer_count(&self) -> u32 {
        let local =
            self.readers.values().filter(|reader| reader.counts_as_consumer()).count() as u32;
        local.saturating_add(self.remote.count())
    }

    fn consumer_samples(&self, log: &ReplicatedLog) -> Vec<ConsumerSample> {
        self.readers.values().filter_map(|reader| reader.sample(log)).collect()
    }
}

impl Stream {
    fn presence(&self) -> Presence {
        self.remote.add_to(self.attaches.presence(&self.readers))
    }

    fn decide_delete(
        &self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        request: DeleteRequest,
    ) {
        let has_readers = self.readers.values().any(|reader| !reader.is_cancelled())
            || !self.attaches.is_empty()
            || self.remote.has_readers();
        log.prepare_delete(ctx, request, |log, request| {
            let has_messages =
                log.machine().has_messages() || log.machine().has_uncommitted_messages();
            let what = match request {
                DeleteRequest { if_unused: true, .. } if has_readers => "readers",
                DeleteRequest { if_empty: true, .. } if has_messages => "messages",
                _ => return Ok(()),
            };
            Err(ErrorBody::not_done(ErrorCode::InUse, format!("stream {} has {what}", log.name())))
        });
    }

    fn close_all(&mut self, error: &ErrorBody) {
        self.attaches.refuse(error);
        if let Some((request, _)) = self.held_delete.take() {
            send_reply(request.reply, Err(error.clone()));
        }
        for (key, reader) in &self.readers {
            self.cursors.leave(&self.readers, *key);
            reader.sink().closed(error.clone());
        }
        self.readers.clear();
    }

    fn describe<'a>(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        cursors: impl Iterator<Item = &'a CursorName>,
    ) -> BacklogResponse {
        let (mut report, offsets) = (StreamReport::default(), log.machine().stream_offsets());
        (report.first, report.end) = (offsets.first.0, offsets.end.0);
        (report.bytes, report.readers) = (ctx.logs.live_bytes(log.id()), self.consumer_count());
        report.cursors = cursors.filter_map(|name| self.cursors.summary(log, name)).collect();
        BacklogResponse::Stream(report)
    }

    fn answer_operator(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        request: BacklogRequest,
        reply: Reply<BacklogResponse>,
    ) {
        if let Err(error) = log.check_leads(ctx) {
            return send_reply(reply, Err(error));
        }
        match request {
            BacklogRequest::DescribeStream { .. } => {
                send_reply(reply, Ok(self.describe(log, ctx, log.machine().cursors().keys())));
            }
            BacklogRequest::DescribeCursors { cursors, .. } => {
                let names = cursors.iter().take(CURSORS_MAX);
                send_reply(reply, Ok(self.describe(log, ctx, names)));
            }
            BacklogRequest::StoreOffsets { id, .. } if id != log.id() => {
                let text = format!("stream {} was deleted and redeclared", log.name());
                send_reply(reply, Err(ErrorBody::not_done(ErrorCode::NoSuchQueue, text)));
            }
            BacklogRequest::StoreOffsets { offsets, sent_ms, .. } => {
                let sent_ms = sent_ms.unwrap_or_default();
                match self.cursors.store_offsets(log, ctx, &mut self.readers, offsets, &sent_ms) {
                    Ok((refused, end)) => {
                        log.wait_for_commit(ctx, end, Waiter::Change { messages: refused, reply });
                    }
                    Err(error) => send_reply(reply, Err(error)),
                }
            }
            BacklogRequest::SetCursor { cursor, offset, .. } => {
                let outcome = check_cursor_offset(log, offset)
                    .and_then(|()| self.cursors.set(log, ctx, &mut self.readers, (cursor, offset)));
                match outcome {
                    Ok((existed, end)) => {
                        log.wait_for_commit(
                            ctx,
                            end,
                            Waiter::Change { messages: existed.into(), reply },
                        );
                    }
                    Err(error) => send_reply(reply, Err(error)),
                }
            }
            BacklogRequest::RedriveKept { .. } => {
                send_reply(reply, Err(unsupported(log, "it has no dead letters")));
            }
            BacklogRequest::RemoveMessages { .. } => {
                send_reply(reply, Err(unsupported(log, "only retention removes its messages")));
            }
            BacklogRequest::ListScheduled { .. }
            | BacklogRequest::ChangeScheduled { .. }
            | BacklogRequest::DescribeGroups { .. } => {
                send_reply(reply, Err(unsupported(log, "it has no scheduled messages or groups")));
            }
        }
    }
}

/// Lets a reader `act`, and notes if that has moved its cursor past messages that it skipped.
fn advance(
    reader: &mut Reader,
    cursors: &mut Cursors,
    act: impl FnOnce(&mut Reader) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let before = reader.cursor().map(|_| reader.passed());
    act(reader)?;
    if let Some(name) = reader.cursor().filter(|_| before != Some(reader.passed())) {
        cursors.note_change(name, false);
    }
    Ok(())
}

/// Whether every confirmed message is applied here. A deposed leader's successor may have more.
fn knows_all_confirmed(log: &ReplicatedLog, now: Instant) -> bool {
    log.may_dispatch(now)
        && log.term().lease().is_valid(now)
        && log.replica().log().high_watermark <= log.machine().applied()
}

/// A cursor beyond the end would show no lag, and its reader would skip the next messages. The
/// topic log's cursor has no reader.
fn check_cursor_offset(log: &ReplicatedLog, offset: Option<Offset>) -> Result<(), ErrorBody> {
    let end = log.machine().stream_offsets().end;
    let Some(offset) = offset.filter(|offset| *offset > end && !is_topic_log_id(log.id())) else {
        return Ok(());
    };
    let text = format!(
        "offset {offset} is beyond the end of stream {}; give an offset up to {end}, or `next`",
        log.name()
    );
    Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
}

fn unsupported(log: &ReplicatedLog, why: &str) -> ErrorBody {
    ErrorBody::not_done(ErrorCode::InvalidOption, format!("{} is a stream: {why}", log.name()))
}
