//! Follower reads: an in-sync follower serves a stream's readers that have no cursor.
//!
//! The follower reports its readers to the leader, which counts them and answers with a *read
//! grant*. This is Raft's read index with a lease; see `docs/internals/streams.md`.
//!
//! *Invariants:*
//! - Readers see only the applied log, which is committed (guarantee G4).
//! - A reader attaches only under a grant that was requested after it arrived.
//! - No reader outlasts its session, so each meets the check for reused offsets in every new epoch
//!   (G24).

mod roster;
mod session;

use std::time::Instant;

use bellwether_log::Batch;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_protocol::peer::ReadGrant;
use bellwether_protocol::stream::ReadTerms;
use bellwether_replication::Event;
use roster::Roster;
use session::Session;

use super::attach::Attaches;
use super::service::Readers;
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::input::{AttachConsumer, ConsumerKey};
use crate::shard::log::{Fault, ReplicatedLog};
use crate::shard::relayed::Relayed;
use crate::shard::request::{Reply, Request, send_reply};
use crate::shard::service::ConsumerSample;

/// A stream's readers on a replica that does not lead.
#[derive(Default)]
pub struct FollowerReads {
    readers: Readers,
    attaches: Attaches,
    roster: Roster,
    /// `None` while the replica may not serve readers.
    session: Option<Session>,
}

impl FollowerReads {
    pub fn is_unused(&self) -> bool {
        self.readers.is_empty() && self.attaches.is_empty() && !self.roster.has_cancels()
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.session.iter().map(Session::next_at).chain(self.roster.next_deadline()).min()
    }

    pub fn consumer_samples(&self, log: &ReplicatedLog) -> Vec<ConsumerSample> {
        self.readers.values().filter_map(|reader| reader.sample(log)).collect()
    }

    pub fn add(
        &mut self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        request: AttachConsumer,
        relayed: Option<Relayed>,
        terms: ReadTerms,
    ) {
        // Only the leader may say that a stream was redeclared: this replica could be the old one.
        let is_other_stream = terms.progress.is_some_and(|progress| progress.queue != log.id());
        if is_other_stream || !is_isr_member(log) {
            return send_reply(request.reply, Err(redirect_to_leader(log, ctx)));
        }
        let key = request.consumer;
        self.roster.add(key, relayed, &terms, ctx.now);
        self.attaches.add(log, ctx, request, relayed, terms);
        if !self.attaches.is_waiting(key) {
            self.roster.remove(key);
        }
    }

    pub fn handle(&mut self, log: &mut ReplicatedLog, ctx: &ShardContext, request: Request) {
        match request {
            Request::Settle(settle) => {
                if let Some(reader) = self.readers.get_mut(&settle.consumer) {
                    reader.settle(log, ctx, &settle);
                }
            }
            Request::Regulate { consumer, flow, reply } => {
                let regulated = match self.readers.get_mut(&consumer) {
                    Some(reader) => reader.regulate(flow),
                    None => self.attaches.regulate(consumer, flow),
                };
                match regulated {
                    Ok(()) if flow.cancelled && self.session.is_some() => {
                        self.roster.cancel(consumer, reply)
                    }
                    Ok(()) if flow.drains => self.start_drain(consumer, reply),
                    regulated => send_reply(reply, regulated),
                }
            }
            Request::Drained(consumer) => {
                if let Some(reader) = self.readers.get_mut(&consumer) {
                    reader.on_outbox_drained();
                }
            }
            Request::Detach(consumer) | Request::Close { consumer, .. } => {
                self.attaches.remove(consumer);
                self.readers.remove(&consumer);
                self.roster.remove(consumer);
            }
            Request::Attach(..)
            | Request::AttachReader(..)
            | Request::Counts { .. }
            | Request::Pull { .. }
            | Request::Extend(_)
            | Request::Release(_)
            | Request::Take(_)
            | Request::TransferFinished(_)
            | Request::Purge(_)
            | Request::Backlog(..)
            | Request::Backup(_) => request.refuse(|| log.not_leader(ctx)),
        }
    }

    /// Handles the leader's answer to a report, and returns the commit that a grant announces.
    pub fn on_answer(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        from: BrokerIncarnation,
        number: u64,
        grant: Option<ReadGrant>,
    ) -> Option<Event> {
        let session = self.session.as_mut()?;
        if !session.on_answer(from, number, grant) {
            return None;
        }
        let epoch = session.term().epoch;
        if grant.is_none() {
            self.close(log, ctx);
        }
        Some(Event::Committed { from, epoch, high_watermark: grant?.high_watermark })
    }

    /// Closes the readers if their session is over. This must follow every change of the replica's
    /// role, because the log may be replaced before the turn ends.
    pub fn review(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        let Some(session) = &self.session else { return };
        if session.has_expired(ctx.now) {
            self.close(log, ctx);
        } else if !session.matches(log) {
            // The readers try this broker again, or each election would gather them on the leader.
            let leader = ctx.address_of(ctx.environment.member.broker);
            let error = ErrorBody { leader, ..redirect_to_leader(log, ctx) };
            self.close_with(log, ctx, &error);
        }
    }

    /// Sends all readers to the leader.
    pub fn close(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        let error = redirect_to_leader(log, ctx);
        self.close_with(log, ctx, &error);
    }

    /// Attaches readers, reports them and delivers. The committed records must be applied first.
    pub fn finish_turn(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
    ) -> Result<(), Fault> {
        self.review(log, ctx);
        self.admit(log, ctx)?;
        if self.is_unused() {
            self.close(log, ctx);
            return Ok(());
        }
        self.report(log, ctx);
        for reader in self.readers.values_mut() {
            reader.deliver(log, ctx)?;
            reader.answer_drain();
        }
        Ok(())
    }

    /// Clears a read's ticket, and returns whether a reader was still waiting for it.
    pub fn redeem_ticket(&mut self, purpose: &ReadPurpose) -> bool {
        let ReadPurpose::Deliver { consumer, ticket } = *purpose else { return false };
        match self.readers.get_mut(&consumer) {
            Some(reader) => reader.redeem_ticket(ticket),
            None => self.attaches.redeem_ticket(consumer, ticket),
        }
    }

    pub fn on_read(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &ShardContext,
        purpose: &ReadPurpose,
        batches: &[Batch],
    ) -> Result<(), Fault> {
        let ReadPurpose::Deliver { consumer, .. } = *purpose else { return Ok(()) };
        match self.readers.get_mut(&consumer) {
            Some(reader) => reader.send(log, ctx, batches),
            None => self.attaches.on_read(consumer, batches),
        }
    }

    /// This replica may lack confirmed messages, so the drain ends at the next report's grant.
    fn start_drain(&mut self, key: ConsumerKey, reply: Reply<()>) {
        let Some(reader) = self.readers.get_mut(&key) else { return send_reply(reply, Ok(())) };
        reader.start_drain(reply);
        self.roster.add_drain(key);
    }

    fn admit(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault> {
        if let Some(session) = &mut self.session {
            if let Some(grant) = session.renew(log.machine().applied()) {
                for key in self.roster.take_reported_drains() {
                    if let Some(reader) = self.readers.get_mut(&key) {
                        reader.place_drain(log);
                    }
                }
                for key in self.roster.complete_report() {
                    self.attaches.admit(key, grant);
                }
            }
            let refused =
                self.attaches.process_admitted(log, ctx, &mut self.readers, session.term())?;
            for key in refused {
                self.roster.remove(key);
            }
        }
        let overdue = self.roster.overdue(ctx.now);
        if !overdue.is_empty() && self.readers.is_empty() {
            // This tells the leader that they are on their way, so the stream stays in use (G13).
            self.close(log, ctx);
            return Ok(());
        }
        for key in overdue {
            self.attaches.refuse_one(key, redirect_to_leader(log, ctx));
            self.roster.remove(key);
        }
        Ok(())
    }

    fn report(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        if self.session.is_none()
            && let Some((leader, epoch)) = log.readable_under()
            && is_registered(ctx, leader)
        {
            self.session = Some(Session::new(leader, epoch, ctx.now));
        }
        if let Some(session) = &mut self.session
            && !session.is_reporting()
            && (self.roster.has_changed() || ctx.now >= session.next_at())
        {
            let (counts, seeks_time) = self.roster.begin_report();
            session.report(log, ctx, counts, seeks_time);
        }
    }

    fn close_with(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext, error: &ErrorBody) {
        let FollowerReads { readers, mut attaches, roster, session } = std::mem::take(self);
        if let Some(session) = session {
            session.end(log, ctx, !readers.is_empty() || !attaches.is_empty());
        }
        for reader in readers.values() {
            reader.sink().closed(error.clone());
        }
        attaches.refuse(error);
        roster.fail(error);
    }
}

fn is_isr_member(log: &ReplicatedLog) -> bool {
    let replica = log.replica();
    replica.stop_reason().is_none()
        && replica.state().is_some_and(|(state, _)| state.isr.contains(&replica.member()))
}

fn is_registered(ctx: &ShardContext, broker: BrokerIncarnation) -> bool {
    ctx.brokers.brokers.iter().any(|record| record.incarnation == broker)
}

/// Even a stopped follower must not end a reader, because another replica can serve it.
fn redirect_to_leader(log: &ReplicatedLog, ctx: &ShardContext) -> ErrorBody {
    ErrorBody { code: ErrorCode::NotLeader, ..log.not_leader(ctx) }
}
