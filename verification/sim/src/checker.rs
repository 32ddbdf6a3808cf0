//! The invariant checker: observes all brokers, disks and clients, and verifies the guarantees
//! without trusting any broker's view.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Offset, OffsetRange};
use bellwether_queue::{Effect, Queue};

use crate::client_protocol::{MessageId, messages_of};
use crate::clock_rule::ClockRule;
use crate::coordinator::Ensemble;
use crate::counts::Feature;
use crate::disk::Image;
use crate::group_rule::GroupRule;
use crate::mode::Mode;
use crate::schedule_rule::ScheduleRule;
use crate::set_aside_rule::Destruction;
use crate::stream_rule::StreamRule;
use crate::takeover_rule::{ConsumerFact, TakeoverRule};

/// A violated guarantee, with a description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub guarantee: &'static str,
    pub what: String,
}

/// The reference state of a history, and its first violation.
#[derive(Default)]
pub struct InvariantChecker {
    leaders: BTreeMap<Epoch, BrokerIncarnation>,
    /// Every batch that any replica considered committed, by base offset.
    committed: BTreeMap<Offset, Batch>,
    /// Committed batches lost in an unclean election. A later unclean election may restore them.
    discarded: BTreeMap<(Offset, Epoch), Batch>,
    /// Whether a disk has lost synced data in this history.
    pub has_reverted_disk: bool,
    /// See [`crate::resends`].
    pub has_resends: bool,
    /// A queue with all committed records applied in order.
    reference: Queue,
    /// The offset of each committed message.
    messages: BTreeMap<MessageId, Offset>,
    unsettled: BTreeMap<Offset, MessageId>,
    purged: BTreeSet<Offset>,
    /// The messages that were stored again, because a cancellation had freed their key.
    stored_again: u64,
    /// The highest end offset that a leader has confirmed.
    confirmed_end: Offset,
    /// Messages confirmed to their producers.
    confirmed: BTreeSet<MessageId>,
    /// Messages refused to a producer that does not resend.
    refused: BTreeSet<MessageId>,
    delivered: BTreeSet<Offset>,
    /// Earlier deliveries whose windows the leader has lost without anybody knowing.
    forgotten_deliveries: BTreeSet<Offset>,
    /// The last unclean election: its epoch, and the offset from which earlier commits were lost.
    given_up: Option<(Epoch, Offset)>,
    /// The forced leader's batches from that offset on. They are from older epochs, and it commits
    /// them.
    brought: BTreeMap<Offset, Batch>,
    /// The number of unclean elections. `lost` counts the confirmed messages that they lost.
    pub forced: u64,
    pub lost: u64,
    highest_delivered_in: Epoch,
    /// The last epoch whose leader resigned.
    resigned: Option<Epoch>,
    /// The highest first delivery, per ordering scope (one consumer, or 0 for all).
    last_first: BTreeMap<u64, (Epoch, Offset)>,
    pub takeovers: TakeoverRule,
    pub schedules: ScheduleRule,
    pub groups: GroupRule,
    pub stream: StreamRule,
    pub clocks: ClockRule,
    /// The kinds of recovery that an outage has led to.
    pub recoveries: BTreeSet<Feature>,
    pub violation: Option<Violation>,
    /// Whether a replica has set messages aside.
    has_set_aside: bool,
    pub deliveries: u64,
    pub redeliveries: u64,
    /// Messages that consumers kept when their leader changed.
    pub claims: u64,
}

impl InvariantChecker {
    fn violated(&mut self, guarantee: &'static str, what: String) {
        self.report(Violation { guarantee, what });
    }

    /// Keeps the first violation.
    pub fn report(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    fn require(&mut self, guarantee: &'static str, result: Result<(), String>) {
        if let Err(what) = result {
            self.violated(guarantee, what);
        }
    }

    /// The features that the history has used.
    pub fn features(&self) -> impl Iterator<Item = Feature> + '_ {
        let grouped = self.groups.has_blocked;
        let both = grouped && self.schedules.used.contains(&Feature::Scheduled);
        let more =
            [grouped.then_some(Feature::Grouped), both.then_some(Feature::ScheduledAndGrouped)];
        self.schedules
            .used
            .iter()
            .chain(&self.stream.used)
            .chain(&self.clocks.used)
            .chain(&self.recoveries)
            .copied()
            .chain(more.into_iter().flatten())
            .chain(self.has_set_aside.then_some(Feature::SetAside))
            .chain((self.reference.key_report().duplicates > 0).then_some(Feature::ResendDropped))
    }

    /// Messages confirmed to their producers.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        self.confirmed.len() as u64
    }

    /// The number of epochs that had a leader.
    #[must_use]
    pub fn leaders(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// The committed log.
    pub fn committed(&self) -> impl Iterator<Item = &Batch> {
        self.committed.values()
    }

    /// The end of the committed log.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.reference.applied()
    }

    /// Whether another broker leads `epoch`.
    #[must_use]
    pub fn is_follower(&self, broker: BrokerId, epoch: Epoch) -> bool {
        self.leaders.get(&epoch).is_some_and(|leader| leader.broker != broker)
    }

    pub fn leads(&mut self, incarnation: BrokerIncarnation, epoch: Epoch) {
        self.schedules.leads(incarnation.broker, epoch);
        let first = *self.leaders.entry(epoch).or_insert(incarnation);
        if first != incarnation {
            self.violated("G2", format!("b{first} and b{incarnation} both lead epoch {epoch}"));
        }
    }

    /// Checks that a leader has applied everything committed before its epoch. Later epochs do not
    /// count: a leader that was paused and deposed cannot know them, and cannot confirm either.
    pub fn serves(&mut self, incarnation: BrokerIncarnation, epoch: Epoch, applied: Offset) {
        let before = |batch: &&Batch| batch.epoch() < epoch;
        let end = self.committed.values().rev().find(before).map_or(Offset(0), Batch::end);
        if applied < end {
            let what =
                format!("b{incarnation} serves epoch {epoch} from {applied}; {end} was committed");
            self.violated("G1", what);
        }
    }

    pub fn applied(&mut self, by: BrokerIncarnation, batch: &Batch) {
        let base = batch.base();
        let brought = self.brought.get(&base) == Some(batch);
        let superseded =
            |(epoch, from): &(Epoch, Offset)| !brought && batch.epoch() < *epoch && base >= *from;
        let discarded = self.discarded.get(&(base, batch.epoch())) == Some(batch);
        if discarded || self.given_up.as_ref().is_some_and(superseded) {
            // A returning replica has not learned of the unclean election yet.
            return;
        }
        if self.replaces_forgotten_epoch_starts(batch) {
            self.forget_epoch_starts_from(base);
        }
        match self.committed.get(&base) {
            Some(known) if known == batch => return,
            Some(known) => {
                let what = format!("b{by} committed {batch:?} where others committed {known:?}");
                return self.violated("G1", what);
            }
            None if base != self.end() => {
                let what =
                    format!("b{by} committed {batch:?}, which is not contiguous with the log");
                return self.violated("G1", what);
            }
            None => {}
        }
        self.committed.insert(base, batch.clone());
        let mut effects = Vec::new();
        let record = batch.record().expect("this build wrote it");
        if let Err(error) = self.reference.apply(base, &record, &mut effects) {
            return self.violated("G7", error.to_string());
        }
        self.reference.apply_header(&record, batch.window());
        for (offset, id) in messages_of(batch) {
            match self.messages.insert(id, offset) {
                None => {}
                Some(before)
                    if self.has_resends
                        && (self.schedules.was_cancelled(before)
                            || self.purged.contains(&before)) =>
                {
                    self.stored_again += 1;
                }
                Some(before) => {
                    let guarantee = if self.has_resends { "G26" } else { "G7" };
                    self.violated(
                        guarantee,
                        format!("message {} is at {before} and {offset}", id.0),
                    );
                }
            }
            self.unsettled.insert(offset, id);
            self.groups.enqueued(offset, id);
        }
        if let Err(violation) = self.stream.committed(batch, &record) {
            self.report(violation);
        }
        let scheduled = self.schedules.committed(batch, &record);
        self.require("G15", scheduled);
        let timed = self.clocks.committed(batch, &record, &self.reference);
        self.require("G15", timed);
        if let Some((offset, age_ms)) = self.stream.aged_out.take() {
            self.require("G16", self.clocks.check_age(offset, age_ms, batch.epoch()));
        }
        for effect in effects {
            let Effect::Removed { run } = effect else { continue };
            for offset in (run.first.0..run.end.0).map(Offset) {
                if let Some(id) = self.unsettled.remove(&offset) {
                    self.groups.removed(offset, id);
                }
                let removed = self.schedules.removed(offset, &record);
                self.require("G15", removed);
                if let Record::Purge { .. } = record {
                    self.purged.insert(offset);
                }
            }
        }
    }

    /// Whether `batch` starts an epoch in place of final records that only start earlier epochs.
    /// Ranks ignore those, so a leader whose disk has lost them may replace them. They hold no
    /// message and no settle.
    fn replaces_forgotten_epoch_starts(&self, batch: &Batch) -> bool {
        let is_epoch_start =
            |batch: &Batch| matches!(batch.record(), Ok(Record::EpochStart { .. }));
        let is_replaceable = |known: &Batch| known.epoch() < batch.epoch() && is_epoch_start(known);
        self.has_reverted_disk
            && self.committed.contains_key(&batch.base())
            && is_epoch_start(batch)
            && self.committed.range(batch.base()..).all(|(_, known)| is_replaceable(known))
    }

    fn forget_epoch_starts_from(&mut self, base: Offset) {
        for (base, batch) in self.committed.split_off(&base) {
            self.discarded.insert((base, batch.epoch()), batch);
        }
        self.confirmed_end = self.confirmed_end.min(base);
        self.reference = Queue::new();
        for (base, batch) in &self.committed {
            let record = batch.record().expect("this build wrote it");
            let applied = self.reference.apply(*base, &record, &mut Vec::new());
            applied.expect("it was applied before");
            self.reference.apply_header(&record, batch.window());
        }
    }

    /// Records an unclean election. `log` becomes authoritative, and committed batches that it
    /// lacks are lost.
    pub fn forced(&mut self, epoch: Epoch, log: &Image) {
        let is_here = |batch: &Batch| {
            if batch.base() >= log.start {
                return log.batches.get(&batch.base()) == Some(batch);
            }
            let ends = log.epochs.end_of(batch.epoch(), log.end);
            ends.is_some_and(|(epoch, end)| epoch == batch.epoch() && batch.end() <= end)
        };
        let shared = self.committed.values().take_while(|batch| is_here(batch)).last();
        let parts_at = shared.map_or(Offset(0), Batch::end);
        let committed = std::mem::take(&mut self.committed).into_values();
        self.discarded.extend(committed.map(|batch| ((batch.base(), batch.epoch()), batch)));
        let kept: Vec<Batch> = self.discarded.values().filter(|b| is_here(b)).cloned().collect();
        self.discarded.retain(|_, batch| !is_here(batch));
        let from = kept.last().map_or(Offset(0), Batch::end);
        self.given_up = Some((epoch, from));
        self.brought =
            log.batches.range(from..).map(|(base, batch)| (*base, batch.clone())).collect();
        self.forced += 1;
        self.reference = Queue::new();
        self.messages.clear();
        self.unsettled.clear();
        self.purged.clear();
        self.stored_again = 0;
        self.schedules.forget_log();
        self.clocks.forget_log();
        self.groups.forget_log();
        self.stream.forget_log(epoch);
        let before = self.confirmed.len();
        for batch in &kept {
            let nobody = BrokerIncarnation {
                broker: bellwether_protocol::ids::BrokerId(0),
                incarnation: bellwether_protocol::ids::Incarnation(0),
            };
            self.applied(nobody, batch);
        }
        let messages = &self.messages;
        self.confirmed.retain(|id| messages.contains_key(id));
        self.lost += (before - self.confirmed.len()) as u64;
        self.delivered.retain(|offset| *offset < parts_at);
        self.confirmed_end = self.confirmed_end.min(parts_at);
        self.last_first.clear();
    }

    /// Records an election after an outage. A loss that nothing proves includes the delivery windows,
    /// so G5 excuses that leader from marking earlier deliveries. A better successor must mark them.
    pub fn recovers(&mut self, has_unproven_loss: bool) {
        if has_unproven_loss {
            self.forgotten_deliveries.append(&mut self.delivered);
        } else {
            self.delivered.append(&mut self.forgotten_deliveries);
        }
    }

    /// Records a resignation. The leader must not confirm or deliver in this epoch again, even if
    /// its disk recovers.
    pub fn resigned(&mut self, epoch: Epoch) {
        self.resigned = self.resigned.max(Some(epoch));
    }

    /// Committed messages that are neither settled nor purged. A stream's messages wait for nobody.
    #[must_use]
    pub fn waiting(&self) -> usize {
        if self.stream.is_used { 0 } else { self.unsettled.len() }
    }

    /// Checks that everything a leader confirms, up to `end`, is on the disks of the ISR.
    pub fn confirms<'a>(
        &mut self,
        epoch: Epoch,
        end: Offset,
        ensemble: &Ensemble,
        disk_of: impl Fn(bellwether_protocol::ids::Member) -> Option<&'a Image>,
    ) {
        if self.resigned == Some(epoch) {
            return self
                .violated("G2", format!("confirmed up to {end} in epoch {epoch} after resigning"));
        }
        if end > self.end() {
            return self.violated("G1", format!("confirmed up to {end}, committed {}", self.end()));
        }
        self.confirmed_end = self.confirmed_end.max(end);
        let state = ensemble.state();
        if state.epoch != epoch {
            return; // The leader is deposed. `serves` checks that its successor has the data.
        }
        let Some((_, last)) = self.committed.range(..end).next_back() else { return };
        let mut replicas = 0;
        let mut missing = Vec::new();
        for member in &state.isr {
            match disk_of(*member) {
                Some(image)
                    if image.end >= end
                        && (image.start >= end
                            || image.batches.get(&last.base()) == Some(last)) =>
                {
                    replicas += 1
                }
                // A lost disk counts neither for nor against the confirm.
                None => {}
                Some(image) => missing.push(format!("b{} has only {}", member.broker, image.end)),
            }
        }
        if !missing.is_empty() || replicas == 0 {
            let what = format!(
                "confirmed up to {end} in epoch {epoch}, but in-sync replicas lack it on disk: {missing:?}"
            );
            self.violated("G1", what);
        }
    }

    /// Checks that messages confirmed to a producer are committed.
    pub fn confirmed_to_producer(&mut self, ids: &[MessageId]) {
        for id in ids {
            if !self.messages.contains_key(id) {
                self.violated("G1", format!("message {} was confirmed and is not committed", id.0));
            }
            self.confirmed.insert(*id);
        }
    }

    /// Records messages that were refused and will not be resent.
    pub fn refused_to_producer(&mut self, ids: &[MessageId]) {
        for id in ids {
            self.refused.insert(*id);
        }
    }

    pub fn delivers(
        &mut self,
        by: BrokerIncarnation,
        epoch: Epoch,
        within: u64,
        run: OffsetRange,
        messages: &[(Offset, MessageId)],
        redelivered: bool,
    ) {
        // Without a cursor a settle changes nothing, so G3 does not apply to a follower's readers.
        if self.stream.has_follower_reads && self.is_follower(by.broker, epoch) {
            self.deliveries += run.count();
            let checked = self.stream.check_follower_delivery(epoch, within, messages);
            return checked.unwrap_or_else(|violation| self.report(violation));
        }
        if self.resigned == Some(epoch) {
            let what = format!("b{by} delivers in epoch {epoch} after resigning");
            return self.violated("G3", what);
        }
        if epoch < self.highest_delivered_in {
            let highest = self.highest_delivered_in;
            let what =
                format!("b{by} delivers in epoch {epoch} after somebody did in epoch {highest}");
            return self.violated("G3", what);
        }
        self.highest_delivered_in = epoch;
        if self.stream.is_used {
            self.deliveries += run.count();
            let checked = self.stream.check_delivery(within, messages);
            return checked.unwrap_or_else(|violation| self.report(violation));
        }
        self.takeovers.delivers(epoch, within);
        let found: BTreeMap<Offset, MessageId> = messages.iter().copied().collect();
        for offset in (run.first.0..run.end.0).map(Offset) {
            self.deliveries += 1;
            self.redeliveries += u64::from(redelivered);
            let id = found.get(&offset).copied();
            if id.is_none()
                || offset >= self.end()
                || id.and_then(|id| self.messages.get(&id).copied()) != Some(offset)
            {
                self.violated(
                    "G4",
                    format!("b{by} delivers {offset} ({id:?}), which is not committed there"),
                );
            }
            if id.is_some_and(|id| self.refused.contains(&id)) {
                self.violated("G4", format!("b{by} delivers {id:?}, which was refused"));
            }
            if !self.unsettled.contains_key(&offset) && !self.purged.contains(&offset) {
                self.violated(
                    "G3",
                    format!("b{by} delivers {offset} in epoch {epoch}, which was settled"),
                );
            }
            if !self.delivered.insert(offset) && !redelivered {
                self.violated("G5", format!("b{by} redelivers {offset} without the flag"));
            }
            self.check_turn(offset);
            // In a grouped queue, G14 replaces this order: nothing waits for a requeued message of
            // another group or of none.
            if !redelivered && !self.groups.is_grouped {
                self.check_first_delivery(by, epoch, within, offset);
            }
        }
    }

    /// Checks that a message that goes to a consumer is due, and the oldest of its group.
    fn check_turn(&mut self, offset: Offset) {
        let Some(id) = self.unsettled.get(&offset).copied() else { return };
        self.require("G14", self.groups.check_delivery(offset, id));
        self.require("G15", self.schedules.check_delivery(offset, id));
    }

    /// Checks that first deliveries are in offset order. A scheduled message may follow a later one
    /// only if the log made that one deliverable first.
    fn check_first_delivery(
        &mut self,
        by: BrokerIncarnation,
        epoch: Epoch,
        within: u64,
        offset: Offset,
    ) {
        let before = self.last_first.get(&within).copied();
        let Some((_, last)) = before.filter(|(e, last)| *e == epoch && *last >= offset) else {
            self.last_first.insert(within, (epoch, offset));
            return;
        };
        if self.schedules.ready_at(offset) <= self.schedules.ready_at(last) {
            self.violated("G5", format!("b{by} delivers {offset} after {before:?}"));
        }
    }

    /// An unclean election loses what the log said about consumers, so it suspends the rule.
    pub fn consumer_fact(&mut self, epoch: Epoch, fact: ConsumerFact, now_us: u64) {
        if let Some(what) = self.takeovers.check(epoch, fact, now_us).filter(|_| self.forced == 0) {
            self.violated("G13", what);
        }
    }

    pub fn overtakes(&mut self, by: BrokerIncarnation, delivered: Offset, requeued: Offset) {
        self.violated("G5", format!("b{by} delivers {delivered} ahead of the requeued {requeued}"));
    }

    /// Checks that each claimed message was delivered and is not settled.
    pub fn claimed(&mut self, by: BrokerIncarnation, held: &[OffsetRange]) {
        for offset in held.iter().flat_map(|run| run.first.0..run.end.0).map(Offset) {
            self.claims += 1;
            self.check_turn(offset);
            if !self.delivered.contains(&offset) {
                self.violated(
                    "G4",
                    format!("b{by} lets a consumer keep {offset}, which was never delivered"),
                );
            }
            if !self.unsettled.contains_key(&offset) && !self.purged.contains(&offset) {
                self.violated(
                    "G3",
                    format!("b{by} lets a consumer keep {offset}, which was settled"),
                );
            }
        }
    }

    pub fn prefetch_exceeded(&mut self, held: usize, prefetch: u32) {
        self.violated(
            "G6",
            format!("a consumer holds {held} messages with a prefetch of {prefetch}"),
        );
    }

    /// The broker accepted a settle of a message that the consumer does not hold in this epoch.
    pub fn invalid_settle_accepted(&mut self, number: u64) {
        self.violated("G6", format!("the invalid settle {number} was accepted"));
    }

    pub fn settle_confirmed(&mut self, ranges: &[OffsetRange], requeued: bool) {
        for range in ranges {
            let unsettled = self.unsettled.range(range.first..range.end).next();
            if let (Some((offset, _)), false) = (unsettled, requeued) {
                let what = format!("the settle of {offset} was confirmed and is not committed");
                self.violated("G3", what);
            }
        }
    }

    pub fn destroys(&mut self, by: BrokerIncarnation, gone: &Destruction) {
        self.has_set_aside |= !gone.saved.is_empty();
        let is_lost = |batch: &Batch| self.discarded.contains_key(&(batch.base(), batch.epoch()));
        if let Some((offset, id)) = gone.first_unsaved(is_lost) {
            let what = format!("b{by} destroyed the lost message {} at {offset}", id.0);
            self.violated("G23", what);
        }
    }

    /// A process restarted without data that its journal had reported durable.
    pub fn lost_durable_data(&mut self, by: BrokerIncarnation, what: &str) {
        self.violated("G1", format!("b{by} lost durable data from an intact disk: {what}"));
    }

    pub fn stopped(&mut self, by: BrokerIncarnation, why: &str) {
        self.violated("G10", format!("b{by} stopped its replica: {why}"));
    }

    /// The final check that every confirmed message is committed.
    pub fn nothing_is_lost(&mut self) {
        let lost: Vec<u64> = self
            .confirmed
            .iter()
            .filter(|id| !self.messages.contains_key(id))
            .map(|id| id.0)
            .collect();
        if !lost.is_empty() {
            self.violated("G1", format!("confirmed and lost: {lost:?}"));
        }
    }

    /// Checks that all confirmed data is on every ISR disk, even if the confirming leader is gone.
    pub fn is_on_the_disks<'a>(&mut self, disks: impl Iterator<Item = (BrokerId, &'a Image)>) {
        let end = self.confirmed_end;
        let Some((_, last)) = self.committed.range(..end).next_back() else { return };
        let holds = |image: &Image| {
            let here = image.start >= end || image.batches.get(&last.base()) == Some(last);
            image.end >= end && here
        };
        let lacking: Vec<u32> =
            disks.filter(|(_, image)| !holds(image)).map(|(broker, _)| broker.0).collect();
        if !lacking.is_empty() {
            let what = format!("confirmed up to {end}, which the in-sync {lacking:?} lack");
            self.violated("G1", what);
        }
    }

    /// Checks the serving leader's state and counters against the reference queue.
    pub fn counts_agree(&mut self, incarnation: BrokerIncarnation, queue: &Queue, mode: Mode) {
        let current = queue.applied() == self.end();
        if current && queue.checkpoint() != self.reference.checkpoint() {
            let what = format!("the state of b{incarnation} differs from the reference queue");
            self.violated("G1", what);
        }
        let counts = queue.counts();
        let sum = counts.ready + counts.delivered + counts.gone();
        let all = self.messages.len() as u64 + self.stored_again;
        if counts.enqueued != sum || current && counts.enqueued != all {
            self.violated("G9", format!("{counts:?} for {all} messages"));
        }
        let must_be_empty = mode == Mode::Liveness && !self.stream.is_used;
        let left = self.unsettled.first_key_value().filter(|_| must_be_empty);
        if let Some((offset, id)) = left {
            let what = format!("message {} at {offset} was never settled: {counts:?}", id.0);
            self.violated("G10", what);
        }
    }

    /// Checks the index of a replica that is up to date, which it may have rebuilt from its log.
    pub fn index_agrees(&mut self, queue: &Queue) {
        // After an unclean election, a replica may have reached the same offset in another log.
        let is_current = queue.applied() == self.end()
            && (self.forced == 0 || queue.checkpoint() == self.reference.checkpoint());
        if !is_current || !queue.is_indexed() {
            return;
        }
        let listed = queue.list_scheduled(None, usize::MAX);
        let scheduled: BTreeSet<_> = listed.iter().map(|message| message.offset).collect();
        if listed.len() != scheduled.len() || !self.schedules.waiting().eq(scheduled) {
            self.violated("G15", format!("a replica has the wrong scheduled messages: {listed:?}"));
        }
        let groups = queue.describe_groups(usize::MAX).longest;
        let heads = groups.iter().map(|group| (group.head, group.messages));
        if self.groups.heads() != heads.collect() {
            self.violated("G14", format!("a replica has the wrong groups: {groups:?}"));
        }
    }

    pub fn did_not_settle(&mut self, what: String) {
        self.violated("G10", what);
    }
}
