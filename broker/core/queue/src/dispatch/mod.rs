//! Dispatch: which consumer gets the next messages, and which messages are in flight. What the next
//! messages are is up to `waiting`.

mod consumers;
mod round_robin;
mod single_active;

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::OffsetRange;

use crate::guard::Guards;
use crate::options::LeaderOptions;
pub(crate) use consumers::Consumers;
use consumers::Terms;
use single_active::SingleActive;

/// Every change to a consumer passes through this type, which keeps the round robin and the single
/// active consumer in step with it.
#[derive(Debug)]
pub(crate) struct Dispatcher {
    consumers: Consumers,
    single: Option<Box<SingleActive>>,
}

/// The messages that a consumer held when it was detached.
pub(crate) enum Abandoned {
    /// They are pending, for the caller to requeue.
    Delivered(Vec<OffsetRange>),
    /// An excluded consumer acquired them. They are no longer in flight.
    Acquired(Vec<OffsetRange>),
}

impl Dispatcher {
    pub fn new(options: LeaderOptions) -> Dispatcher {
        let single = || Box::new(SingleActive::new(options.yields_to_priority));
        let mut consumers = Consumers::default();
        consumers.set_queue_paused(options.is_paused);
        Dispatcher { consumers, single: options.single_active_consumer.then(single) }
    }

    pub fn set_options(&mut self, options: LeaderOptions) {
        self.consumers.set_queue_paused(options.is_paused);
        if let Some(single) = &mut self.single {
            single.set_yields_to_priority(&mut self.consumers, options.yields_to_priority);
        }
    }

    pub fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    /// Whether a consumer other than `key` is the single active consumer.
    pub fn is_standby(&self, key: u64) -> bool {
        self.single.as_ref().and_then(|single| single.active()).is_some_and(|one| one != key)
    }

    /// Whether dispatch waits for the messages of the previous single active consumer.
    pub fn is_handing_over(&self) -> bool {
        self.single.as_ref().is_some_and(|single| single.is_handing_over())
    }

    pub fn attach(&mut self, key: u64, prefetch: u32, priority: i16) {
        self.consumers
            .insert(key, Terms { prefetch: prefetch.into(), priority, ..Terms::default() });
        match &mut self.single {
            Some(single) => single.on_attached(&mut self.consumers, key, priority),
            None => self.relist(key),
        }
    }

    /// Removes a consumer, if it is attached.
    pub fn detach(&mut self, key: u64) -> Option<Abandoned> {
        let consumer = self.consumers.remove(key)?;
        let ranges: Vec<_> = consumer.held().iter().collect();
        if consumer.terms().excluded {
            return Some(Abandoned::Acquired(ranges));
        }
        self.consumers.add_pending(&ranges);
        if let Some(single) = &mut self.single {
            single.on_detached(&mut self.consumers, key);
        }
        Some(Abandoned::Delivered(ranges))
    }

    /// Limits a newly attached consumer to the messages it acquires. Other consumers are served as
    /// if it were absent.
    pub fn exclude(&mut self, key: u64) {
        self.set_aside(key, |terms| terms.excluded = true);
    }

    pub fn make_passive(&mut self, key: u64) {
        self.set_aside(key, |terms| terms.passive = true);
    }

    pub fn cancel(&mut self, key: u64) {
        let Some(terms) = self.consumers.terms_mut(key) else { return };
        terms.prefetch = 0;
        terms.passive = true;
        terms.cancelled = true;
        match &mut self.single {
            Some(single) => single.on_cancelled(&mut self.consumers, key),
            None => self.relist(key),
        }
    }

    pub fn set_prefetch(&mut self, key: u64, prefetch: u32) {
        self.regulate(key, |terms| terms.prefetch = prefetch.into());
    }

    pub fn set_paused(&mut self, key: u64, paused: bool) {
        self.regulate(key, |terms| terms.paused = paused);
    }

    pub fn grant(&mut self, key: u64, messages: u64) {
        if let Some(single) = self.single.as_mut().filter(|_| messages > 0) {
            single.on_pulled(key);
        }
        self.regulate(key, |terms| terms.granted = Some(messages));
    }

    pub fn deal_singly(&mut self, key: u64) {
        if let Some(terms) = self.consumers.terms_mut(key) {
            terms.deals_singly = true;
        }
    }

    pub fn restore_place(&mut self, key: u64, age_ms: u64, was_served: bool) {
        if let Some(single) = &mut self.single {
            single.restore_place(key, age_ms, was_served);
        }
    }

    pub fn restore_active(&mut self) {
        if let Some(single) = &mut self.single {
            single.restore_active(&mut self.consumers);
        }
    }

    /// Gives `run` to the consumer whose turn it is, and moves it to the back of the round robin.
    pub fn deal(&mut self, key: u64, run: OffsetRange, guards: &mut Guards) {
        self.consumers.deal(key, run, guards);
        self.relist(key);
    }

    /// Gives a consumer a run that it claims, and returns whether the consumer is attached. Call
    /// [`Dispatcher::finish_claim`] after the last run.
    pub fn claim(&mut self, key: u64, run: OffsetRange) -> bool {
        self.consumers.assign(key, run)
    }

    pub fn finish_claim(&mut self, key: u64) {
        self.relist(key);
        if let Some(single) = &mut self.single {
            match self.consumers.get(key).is_some_and(|one| one.terms().cancelled) {
                true => single.on_cancelled(&mut self.consumers, key),
                false => single.activate_holder(&mut self.consumers, key),
            }
        }
    }

    /// See [`Consumers::settle`].
    pub fn settle(
        &mut self,
        key: u64,
        ranges: &[OffsetRange],
        guards: &mut Guards,
    ) -> Result<(), ErrorBody> {
        self.consumers.settle(key, ranges, guards)?;
        self.relist(key);
        Ok(())
    }

    /// Revokes and returns the part of `ranges` that the consumer holds.
    pub fn revoke(&mut self, key: u64, ranges: &[OffsetRange]) -> Vec<OffsetRange> {
        let taken = self.consumers.revoke(key, ranges);
        self.relist(key);
        taken
    }

    /// Like [`Dispatcher::revoke`], for messages that have timed out. They become pending.
    pub fn revoke_timed_out(&mut self, key: u64, late: &[OffsetRange]) -> Vec<OffsetRange> {
        let runs = self.revoke(key, late);
        self.consumers.add_pending(&runs);
        if let Some(single) = &mut self.single {
            single.demote(&mut self.consumers, key);
        }
        runs
    }

    /// Marks messages that no consumer holds as pending.
    pub fn add_pending(&mut self, ranges: &[OffsetRange]) {
        self.consumers.add_pending(ranges);
    }

    /// Records that `run`, which no consumer holds, is no longer in flight. Returns how many of its
    /// messages were pending.
    pub fn end_flight(&mut self, run: OffsetRange) -> u64 {
        if let Some(single) = &mut self.single {
            single.end_flight(run);
        }
        self.consumers.remove_pending(run)
    }

    fn set_aside(&mut self, key: u64, change: impl FnOnce(&mut Terms)) {
        let Some(terms) = self.consumers.terms_mut(key) else { return };
        change(terms);
        if let Some(single) = &mut self.single {
            single.withdraw(&mut self.consumers, key);
        }
    }

    fn regulate(&mut self, key: u64, change: impl FnOnce(&mut Terms)) {
        if let Some(terms) = self.consumers.terms_mut(key) {
            change(terms);
            self.relist(key);
        }
    }

    fn relist(&mut self, key: u64) {
        match &mut self.single {
            Some(single) => single.relist(&mut self.consumers, key),
            None => {
                self.consumers.relist(key, true);
            }
        }
    }
}
