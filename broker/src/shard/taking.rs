//! Consumers that are not just sent what they have room for: those that pull, and those that have so much time for each message.

use std::time::{Duration, Instant};

use bellwether_protocol::client::{ConsumerTerms, Extend, Settlement};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Epoch, OffsetRange, QueueId};
use bellwether_queue::merged;
use tokio::sync::oneshot;

use super::input::ConsumerKey;
use super::moving::MOVED_BYTES;
use super::queue::{LocalQueue, answer};
use super::tools::Tools;

/// What a consumer that pulls was given, and what it waits for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pulls {
    /// Messages that were handed over to it since it was attached.
    pub total: u64,
    open: Option<Pull>,
}

/// A pull that is not answered.
#[derive(Clone, Copy, Debug)]
struct Pull {
    /// What it had before.
    from: u64,
    waits: bool,
}

/// A consumer asks for more time.
pub struct ConsumerExtend {
    pub queue: QueueId,
    pub consumer: ConsumerKey,
    pub extend: Extend,
    pub reply: oneshot::Sender<Result<(), ErrorBody>>,
}

pub(super) fn ms_since(since: Instant, now: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX)
}

/// A consumer takes messages that it knows already.
pub struct ConsumerTake {
    pub queue: QueueId,
    pub consumer: ConsumerKey,
    pub ranges: Vec<OffsetRange>,
    pub reply: oneshot::Sender<Result<(Epoch, Vec<OffsetRange>), ErrorBody>>,
}

impl LocalQueue {
    /// A consumer has come, and holds this of an earlier leader: its time for that begins anew.
    pub(super) fn begin_terms(
        &mut self,
        now: Instant,
        key: ConsumerKey,
        terms: ConsumerTerms,
        held: &[OffsetRange],
    ) -> Option<Pulls> {
        if terms.ack_timeout_ms > 0 {
            self.machine.set_ack_timeout(key.0, terms.ack_timeout_ms.into());
            let now_ms = self.led_for_ms(now);
            for range in held {
                self.machine.handed(key.0, *range, now_ms);
            }
        }
        if terms.pulls {
            self.machine.grant(key.0, 0);
        }
        terms.pulls.then(Pulls::default)
    }

    /// The clock by which consumers have their time: it never goes back, and begins with the leadership.
    pub(super) fn led_for_ms(&self, now: Instant) -> u64 {
        self.leader.as_ref().map_or(0, |leader| ms_since(leader.since, now))
    }

    pub(super) fn pull(&mut self, tools: &mut Tools, key: ConsumerKey, messages: u32, waits: bool) {
        let Some(leader) = &mut self.leader else { return };
        let Some(consumer) = leader.consumers.get_mut(&key) else { return };
        let Some(pulls) = &mut consumer.pulls else { return };
        let before = pulls.open.replace(Pull { from: pulls.total, waits });
        if before.is_some() {
            consumer.sink.pulled(pulls.total);
        }
        // One pull gets so many bytes, whatever the consumer holds of others.
        consumer.forget_bytes();
        leader.pulling.insert(key);
        self.machine.grant(key.0, u64::from(messages));
        self.regulate(key);
        tools.touch(self.id);
    }

    /// Answers the pulls that have all that there is for them now, or all that they asked for.
    pub(super) fn answer_pulls(&mut self) {
        let Some(leader) = self.leader.as_deref_mut() else { return };
        if leader.pulling.is_empty() {
            return;
        }
        // Without a lease, or before consumers of the last leader are back, nobody knows yet that there is nothing.
        let may_come = self.machine.wants_dispatch() || self.machine.is_behind();
        let mut over = Vec::new();
        leader.pulling.retain(|key| {
            let Some(consumer) = leader.consumers.get_mut(key) else { return false };
            let Some(Pulls { total, open }) = consumer.pulls else { return false };
            let Some(Pull { from, waits }) = open else { return false };
            let (left, got) = (self.machine.granted(key.0), total - from);
            if consumer.is_served() {
                return true;
            }
            if left > 0 && got == 0 && waits {
                // Until something is handed out to it: thousands may wait, and are not looked at.
                return false;
            }
            // With a full outbox there is more to come as soon as that has room.
            if left > 0 && (consumer.held_back || got == 0 && may_come) {
                return true;
            }
            consumer.pulls = Some(Pulls { total, open: None });
            consumer.sink.pulled(total);
            over.push(*key);
            false
        });
        for key in over {
            self.machine.grant(key.0, 0);
        }
    }

    pub(super) fn take(&mut self, tools: &mut Tools, asked: ConsumerTake) {
        let ConsumerTake { consumer: key, ranges, reply, .. } = asked;
        // Consumers of the leader before this one have time to say what they hold: it is not to be taken from under their hands.
        let leader = self.leader.as_ref().filter(|one| one.serves && !one.deleting);
        let leader = leader.filter(|one| tools.now >= one.dispatch_from);
        let epoch = leader.filter(|one| one.consumers.contains_key(&key)).map(|one| one.epoch);
        let Some(epoch) = epoch.filter(|_| self.replica.leads().is_some()) else {
            return answer(reply, Err(self.not_leader(tools)));
        };
        let taken = self.as_much_as_fits(tools, &ranges).and_then(|ready| match ready.is_empty() {
            true => Ok(ready),
            false => self.machine.take(key.0, &ready),
        });
        let now_ms = self.led_for_ms(tools.now);
        for range in taken.iter().flatten() {
            self.machine.handed(key.0, *range, now_ms);
        }
        answer(reply, taken.map(|held| (epoch, held)));
    }

    /// The first of these messages, as many as can be sent to another queue together: who takes them asks for the rest again, until there is nothing. So only what is
    /// ready counts: what is on its way already, or with others, would take up the room, and what lies behind it would seem to be gone.
    fn as_much_as_fits(
        &mut self,
        tools: &Tools,
        ranges: &[OffsetRange],
    ) -> Result<Vec<OffsetRange>, ErrorBody> {
        let ready = self.machine.ready_in(ranges)?;
        let end = tools.logs.reaches(self.id, &ready, MOVED_BYTES);
        let cut = ready.into_iter().map(|run| OffsetRange::new(run.first, run.end.min(end)));
        Ok(cut.take_while(|run| run.first < run.end).collect())
    }

    pub(super) fn extend(&mut self, tools: &mut Tools, asked: ConsumerExtend) {
        let ConsumerExtend { consumer: key, extend, reply, .. } = asked;
        let Extend { epoch, for_ms, ranges, .. } = extend;
        if self.replica.leads().is_none() {
            return answer(reply, Err(self.not_leader(tools)));
        }
        let now_ms = self.led_for_ms(tools.now);
        let consumer = self.leader.as_ref().and_then(|leader| leader.consumers.get(&key));
        let got = consumer.map_or(Ok(()), |consumer| consumer.check_got(tools, &ranges));
        let extend = |()| self.machine.extend(key.0, epoch, &ranges, now_ms, for_ms);
        answer(reply, got.and_then(extend));
    }

    /// Gives back what consumers had their time for. It counts as returned: whoever never answers would keep a message for ever otherwise.
    pub(super) fn return_overdue(&mut self, tools: &mut Tools) {
        let now_ms = self.led_for_ms(tools.now);
        if self.machine.next_due().is_none_or(|at| at > now_ms) {
            return;
        }
        // Nothing is appended while it is not known who leads: it goes back a moment later.
        if self.replica.leads().is_none() || self.leader.as_ref().is_none_or(|one| one.deleting) {
            return;
        }
        let mut returned = Vec::new();
        for (key, ranges) in self.machine.take_overdue(now_ms) {
            let key = ConsumerKey(key);
            let messages = ranges.iter().map(|range| range.count()).sum();
            tools.environment.metrics.returned_messages.add(messages);
            self.tally.settled(Settlement::Return, messages);
            let Some(leader) = &mut self.leader else { return };
            leader.traced.settle(&ranges, tools.now);
            if let Some(consumer) = leader.consumers.get_mut(&key) {
                consumer.released(messages);
                consumer.taken_back.add(&ranges);
                consumer.sink.taken_back(ranges.clone());
            }
            self.regulate(key);
            returned.extend(ranges);
        }
        let returned_at = self.returned_at(tools);
        for record in self.machine.give_back(merged(returned), returned_at) {
            let record = self.give_up(tools, record);
            self.append_own(tools, &record);
        }
    }

    /// When a consumer has had its time for something, if nothing happens before.
    pub(super) fn overdue_at(&self) -> Option<Instant> {
        let leader = self.leader.as_ref().filter(|leader| leader.serves && !leader.deleting)?;
        leader.since.checked_add(Duration::from_millis(self.machine.next_due()?))
    }
}
