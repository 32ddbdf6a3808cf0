//! Admits readers: waits until the replica may deliver, finds each one's position, and decides
//! whether it resumes from an earlier attachment.

use std::collections::BTreeMap;

use bellwether_log::{Batch, Cursor, Record};
use bellwether_protocol::client::Flow;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, POSITION_MAX};
use bellwether_protocol::peer::ReadGrant;
use bellwether_protocol::stream::{
    Lineage, ReadProgress, ReadTerms, ReaderAttached, StreamPosition,
};

use super::cursors::Cursors;
use super::divergence::shared_end;
use super::reader::{DeliveryTerm, Reader};
use super::seek::Seek;
use super::service::Readers;
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::input::{AttachConsumer, ConsumerKey};
use crate::shard::log::{Fault, Presence, ReplicatedLog};
use crate::shard::relayed::{Relayed, not_relayed_error};
use crate::shard::request::send_reply;

/// Maximum waiting attaches, and claim ranges among them. Further readers are told to try again.
const WAITING_MAX: usize = 4096;
const CLAIM_RANGES_MAX: usize = 1_000_000;

/// The readers that are not attached yet.
#[derive(Default)]
pub(super) struct Attaches(BTreeMap<ConsumerKey, Attach>);

struct Attach {
    request: AttachConsumer,
    relayed: Option<Relayed>,
    terms: ReadTerms,
    seek: Option<Seek>,
    /// The end of the record that must be committed before the seek is repeated.
    barrier: Option<Offset>,
    /// On a follower, the leader's state from after the reader arrived.
    grant: Option<ReadGrant>,
}

impl Attaches {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// These readers together with the attached ones.
    pub fn presence(&self, readers: &Readers) -> Presence {
        let waiting = || self.0.values().filter(|attach| attach.relayed.is_none());
        let natives = waiting().count() + readers.values().filter(|one| !one.is_relayed()).count();
        Presence {
            natives,
            returning: waiting().filter(|attach| attach.terms.progress.is_some()).count(),
            has_relayed: natives < self.0.len() + readers.len(),
            expects_more: false,
        }
    }

    /// Whether a reader waits under this key.
    pub fn is_waiting(&self, key: ConsumerKey) -> bool {
        self.0.contains_key(&key)
    }

    pub fn add(
        &mut self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        request: AttachConsumer,
        relayed: Option<Relayed>,
        terms: ReadTerms,
    ) {
        let ranges: usize = self.0.values().map(|waiting| waiting.claimed().len()).sum();
        let led_epoch = log.current_term().map(|term| term.epoch());
        let admitted = match terms.progress {
            _ if log.is_isolated(ctx) => Err(log.isolated_error(ctx)),
            _ if self.0.len() >= WAITING_MAX || ranges > CLAIM_RANGES_MAX => {
                Err(log.not_leader(ctx))
            }
            Some(progress) if progress.queue != log.id() => {
                let text = format!("stream {} was deleted and redeclared", log.name());
                Err(ErrorBody::not_done(ErrorCode::NoSuchQueue, text))
            }
            // This leader does not know yet that it was deposed.
            Some(progress) if led_epoch.is_some_and(|epoch| progress.epoch > epoch) => {
                Err(log.not_leader(ctx))
            }
            Some(_) | None => terms.filter.check(),
        };
        match admitted {
            Ok(()) => {
                _ = self.0.insert(
                    request.consumer,
                    Attach { request, relayed, terms, seek: None, barrier: None, grant: None },
                )
            }
            Err(error) => send_reply(request.reply, Err(error)),
        }
    }

    pub fn remove(&mut self, key: ConsumerKey) {
        self.0.remove(&key);
    }

    pub fn regulate(&mut self, key: ConsumerKey, flow: Flow) -> Result<(), ErrorBody> {
        let relayed = self.0.get_mut(&key).and_then(|attach| attach.relayed.as_mut());
        relayed.map(|relayed| relayed.regulate(flow)).ok_or_else(not_relayed_error)
    }

    pub fn refuse(&mut self, error: &ErrorBody) {
        for attach in std::mem::take(&mut self.0).into_values() {
            send_reply(attach.request.reply, Err(error.clone()));
        }
    }

    pub fn refuse_one(&mut self, key: ConsumerKey, error: ErrorBody) {
        if let Some(attach) = self.0.remove(&key) {
            send_reply(attach.request.reply, Err(error));
        }
    }

    /// Lets a reader attach to this follower, whose log is applied as far as `grant` requires.
    pub fn admit(&mut self, key: ConsumerKey, grant: ReadGrant) {
        if let Some(attach) = self.0.get_mut(&key) {
            attach.grant = Some(grant);
        }
    }

    pub fn redeem_ticket(&mut self, key: ConsumerKey, ticket: u64) -> bool {
        self.seek(key).is_some_and(|seek| seek.redeem_ticket(ticket))
    }

    pub fn on_read(&mut self, key: ConsumerKey, batches: &[Batch]) -> Result<(), Fault> {
        self.seek(key).map_or(Ok(()), |seek| seek.on_read(batches))
    }

    /// Attaches the readers whose position is known. Until a deposed leader's lease has ended, that
    /// leader could still send to a cursor's previous reader. Readers do not compete for messages,
    /// so none waits for the takeover.
    pub fn process(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        readers: &mut Readers,
        cursors: &mut Cursors,
    ) -> Result<(), Fault> {
        if self.is_empty()
            || !log.is_serving()
            || ctx.now < log.term().deliver_from()
            || !log.may_append()
        {
            return Ok(());
        }
        let term = DeliveryTerm { epoch: log.term().epoch(), lease: log.term().lease().clone() };
        for (key, mut attach) in std::mem::take(&mut self.0) {
            if log.must_log_consumer_first(ctx.now, attach.relayed.is_some()) {
                self.0.insert(key, attach);
                continue;
            }
            match attach.position(log, ctx, cursors)? {
                Some(next) => attach.complete(log, ctx, readers, cursors, next, &term),
                None => _ = self.0.insert(key, attach),
            }
        }
        Ok(())
    }

    /// Attaches a follower's admitted readers whose position is known. Returns those it refused.
    pub fn process_admitted(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        readers: &mut Readers,
        term: &DeliveryTerm,
    ) -> Result<Vec<ConsumerKey>, Fault> {
        let mut refused = Vec::new();
        let mut no_cursors = Cursors::default();
        for (key, mut attach) in std::mem::take(&mut self.0) {
            if attach.grant.is_none() {
                self.0.insert(key, attach);
                continue;
            }
            // The reader has seen a later leader, whose offsets may mean other messages (G16).
            if attach.terms.progress.is_some_and(|progress| progress.epoch > term.epoch) {
                send_reply(attach.request.reply, Err(log.not_leader(ctx)));
                refused.push(key);
                continue;
            }
            match attach.position(log, ctx, &no_cursors)? {
                Some(next) => attach.complete(log, ctx, readers, &mut no_cursors, next, term),
                None => _ = self.0.insert(key, attach),
            }
        }
        Ok(refused)
    }

    fn seek(&mut self, key: ConsumerKey) -> Option<&mut Seek> {
        self.0.get_mut(&key)?.seek.as_mut()
    }
}

impl Attach {
    fn claimed(&self) -> &[OffsetRange] {
        self.request.claim.as_ref().map_or(&[], |claim| &claim.ranges)
    }

    /// The epoch of the last unclean election, as the leader knows it.
    fn forced_epoch(&self, log: &ReplicatedLog) -> Epoch {
        self.grant.map_or(log.replica().last_forced_epoch(), |grant| grant.forced_epoch)
    }

    /// Where the reader starts unless it resumes. `None` while that is being searched for.
    fn position(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        cursors: &Cursors,
    ) -> Result<Option<Offset>, Fault> {
        if let Some(cursor) = self.cursor(cursors) {
            return Ok(Some(cursor.offset));
        }
        if let Some(progress) = self.terms.progress {
            let earlier = [self.reused_from(log, ctx, cursors), self.first_unacked()];
            return Ok(Some(earlier.into_iter().flatten().fold(progress.next, Offset::min)));
        }
        let OffsetRange { first, end } = log.machine().stream_offsets();
        let time_ms = match self.terms.start {
            StreamPosition::First => return Ok(Some(first)),
            StreamPosition::Last => return Ok(Some(Offset(end.0.saturating_sub(1)).max(first))),
            StreamPosition::Offset(at) => return Ok(Some(Offset(at.min(POSITION_MAX)).max(first))),
            StreamPosition::Time(unix_ms) => log.clock_offsets().log_time_ms(unix_ms),
            StreamPosition::Ago(ms) => {
                let now_ms = self.grant.map_or_else(|| log.next_time(ctx), |grant| grant.time_ms);
                now_ms.saturating_sub(ms)
            }
            _ => return Ok(Some(end)),
        };
        if self.barrier.is_some_and(|end| log.machine().applied() < end) {
            return Ok(None);
        }
        let consumer = self.request.consumer;
        let seek = self.seek.get_or_insert_with(|| Seek::new(log, time_ms));
        let found = seek.advance(log, ctx, |ticket| ReadPurpose::Deliver { consumer, ticket })?;
        // Earlier messages may still be uncommitted, or known only to a leader that has replaced
        // this one. The commit of an empty record rules out both.
        if found.is_some() && seek.found_ms().is_none() && self.barrier.is_none() {
            self.seek = None;
            self.barrier = Some(match self.grant {
                Some(grant) => grant.log_end,
                None => append_barrier(log, ctx),
            });
            // A follower may have applied that record already.
            return self.position(log, ctx, cursors);
        }
        Ok(found.map(|log_offset| log.machine().to_stream_offset(log_offset)))
    }

    fn cursor<'a>(&self, cursors: &'a Cursors) -> Option<&'a Cursor> {
        cursors.get(self.terms.cursor.as_ref()?)
    }

    /// The first message that a cursor's reader holds or has requeued. If the log has lost the
    /// cursor, the new one must not pass that message (G17).
    fn first_unacked(&self) -> Option<Offset> {
        let progress = self.terms.progress.filter(|_| self.terms.cursor.is_some())?;
        self.claimed().iter().map(|range| range.first).chain(progress.requeued).min()
    }

    /// The first stream offset that the reader has passed, and that may now mean another message.
    fn reused_from(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        cursors: &Cursors,
    ) -> Option<Offset> {
        let progress = self.terms.progress.as_ref()?;
        // A reader that waits for a future offset is beyond the log without any loss.
        let is_waiting = match &progress.lineage {
            Some(lineage) => lineage.awaited() == Some(progress.next),
            None => {
                self.terms.start == StreamPosition::Offset(progress.next.0)
                    || self.cursor(cursors).is_some_and(|cursor| cursor.offset >= progress.next)
            }
        };
        if is_waiting && progress.epoch >= self.forced_epoch(log) {
            return None;
        }
        let shared = shared_end(ctx.logs.epochs(log.id()).starts(), progress)?;
        Some(log.machine().to_stream_offset(shared)).filter(|end| *end < progress.next)
    }

    /// The progress to continue from. There is none if the offsets may have changed their meaning
    /// (G24), or if the cursor has had another reader or was reset.
    fn resumable(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        cursors: &Cursors,
    ) -> Option<ReadProgress> {
        let suits_cursor = match self.cursor(cursors) {
            Some(cursor) => cursor.was_read_by(self.terms.reader),
            None => self.first_unacked().is_none(),
        };
        self.terms.progress.filter(|progress| {
            progress.is_active
                && progress.epoch >= self.forced_epoch(log)
                && suits_cursor
                && self.reused_from(log, ctx, cursors).is_none()
        })
    }

    fn complete(
        self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        readers: &mut Readers,
        cursors: &mut Cursors,
        next: Offset,
        term: &DeliveryTerm,
    ) {
        let key = self.request.consumer;
        let resumed = self.resumable(log, ctx, cursors);
        let mut reader =
            Reader::new(&self.request, self.relayed, self.terms.clone(), next, term.clone());
        if let Some(progress) = resumed {
            reader.resume(progress, self.claimed(), self.cursor(cursors));
        }
        // A standby that was activated without learning of it is the cursor's reader too.
        let mut is_holder = resumed.is_some();
        if let Some(name) = reader.cursor() {
            if let Err(error) = cursors.make_room(log, ctx, name) {
                return send_reply(self.request.reply, Err(error));
            }
            is_holder |= cursors
                .get(name)
                .is_some_and(|cursor| cursor.is_held && cursor.was_read_by(reader.id()));
            // Its previous attachment is still here if only the reader saw the connection break.
            let replaced = cursors.active(name).filter(|_| is_holder);
            if let Some(old) = replaced {
                log.uncount_return(old);
            }
            if let Some(old) = replaced.and_then(|old| readers.remove(&old)) {
                old.sink()
                    .closed(ErrorBody::not_done(ErrorCode::Stale, "the reader has attached again"));
            }
        } else {
            reader.activate(reader.next(), Offset(0), &Cursor::default());
        }
        if self.relayed.is_none() && self.terms.progress.is_some() {
            log.count_return(key);
        }
        readers.insert(key, reader);
        cursors.join(log, ctx, readers, key, is_holder);
        let reader = &readers[&key];
        let awaited = Some(reader.next()).filter(|next| *next > log.machine().stream_offsets().end);
        let progress = ReadProgress {
            queue: log.id(),
            epoch: term.epoch,
            next: reader.next(),
            is_active: reader.is_active(),
            requeued: reader.requeued(),
            lineage: Some(Lineage::new(ctx.logs.epochs(log.id()).starts(), awaited)),
        };
        // A relayed reader does not say whether it is a link's.
        if reader.is_relayed()
            && let Some(starts) = log.link_epochs(ctx)
        {
            reader.sink().link_epochs(starts);
        }
        reader.sink().reader_attached(ReaderAttached { progress, has_resumed: resumed.is_some() });
        send_reply(self.request.reply, Ok(()));
    }
}

/// Appends an empty record, and returns its end.
pub(super) fn append_barrier(log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Offset {
    log.append(ctx, &Record::Cursors(Vec::new()))
}
