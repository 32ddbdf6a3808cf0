//! Letters on their way: published under their numbers, again where a queue did not take them, and given back where it goes on refusing. Pure: no clock, socket
//! or task.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use bellwether_protocol::client::{BrokerFrame, Publish};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, OffsetRange, ProducerHandle, QueueId, Seq};
use bellwether_protocol::names::{ProducerName, QueueName};
use bellwether_routing::Targets;

use super::sheets::{Sheet, sheets};
use super::{Carried, Fate, Letters};
use crate::memory::Held;
use crate::publish::{Grants, Leaders, Leadership, PublishLimits, Publisher, RunMost};

/// Queues whose letters are on their way at once: 32, each with a quarter of a MiB or so. Others wait in the mailbox.
const ROUNDS_MAX: usize = 32;
/// How often letters are sent before they are given back: 4 times, within half a second. Were they kept, a few queues that refuse would hold up the dead letters of
/// all others.
const TRIES_MAX: u32 = 4;
/// Before letters are sent a second time; twice as long each time after that.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a queue has to be gone before its letters do without it: what is known here may be behind what the leader before knew.
const GONE_FOR: Duration = Duration::from_secs(10);
/// How long it is remembered that a queue is gone.
const GONE_KEPT: Duration = Duration::from_secs(3600);

/// How often it is seen whether a queue that says nothing has had its letters for too long.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// More than is ever in a post: the shard bounds that.
const UNBOUNDED: PublishLimits = PublishLimits {
    producers_max: usize::MAX,
    credit_messages: 1 << 40,
    credit_bytes: 1 << 40,
    message_bytes_max: usize::MAX,
};

/// What is known of the queues that letters go to.
pub trait Recipients: Leaders {
    /// Whether all queues are known, but for those that were made a moment ago.
    fn knows_all(&self) -> bool;

    /// What a queue is called, if it is known.
    fn name_of(&self, queue: QueueId) -> Option<QueueName>;

    /// How much goes to these queues at once, if that is bounded.
    fn run_most(&self, targets: &Targets) -> Option<RunMost>;
}

/// What one queue has in the post.
struct Round {
    queue: QueueId,
    /// By which the queues know them.
    producer: ProducerName,
    epoch: Epoch,
    first: Seq,
    sheets: Vec<Sheet>,
    /// Letters that need another way.
    back: Vec<OffsetRange>,
    /// Sent and not answered, this time.
    open: u64,
    failed: Option<ErrorBody>,
    tries: u32,
    /// While it waits to be sent again.
    again_at: Option<Instant>,
    _held: Held,
}

/// See the module.
pub struct Rounds {
    pub publisher: Publisher,
    rounds: BTreeMap<ProducerHandle, Round>,
    last_handle: u32,
    /// Queues that letters are to go to and that seem to be gone, and since when.
    gone: HashMap<QueueId, Instant>,
    frames: Vec<BrokerFrame>,
    /// While letters are not answered.
    look_at: Option<Instant>,
}

impl Rounds {
    pub fn new() -> Rounds {
        Rounds {
            publisher: Publisher::to_fixed_queues(UNBOUNDED),
            rounds: BTreeMap::new(),
            last_handle: 0,
            gone: HashMap::new(),
            frames: Vec::new(),
            look_at: None,
        }
    }

    pub fn has_room(&self) -> bool {
        self.rounds.len() < ROUNDS_MAX
    }

    /// When [`Rounds::send_again`] has something to do, or the publisher.
    pub fn wake_at(&self) -> Option<Instant> {
        let again = self.rounds.values().filter_map(|round| round.again_at);
        again.chain(self.publisher.wake_at()).chain(self.look_at).min()
    }

    /// Letters of a queue. Whatever else of it is under way was posted by an earlier leadership: these are the same, or come behind them.
    ///
    /// # Errors
    /// When they are no messages.
    pub fn take(
        &mut self,
        now: Instant,
        recipients: &dyn Recipients,
        letters: Letters,
    ) -> Result<(), String> {
        let queue = letters.sender.queue;
        let before = self.rounds.iter().find(|(_, round)| round.queue == queue);
        if let Some(handle) = before.map(|(handle, _)| *handle) {
            self.forget(handle);
        }
        let sheets = sheets(&letters, |queue| recipients.name_of(queue))?;
        let producer = match letters.post.moves() {
            true => ProducerName::of_moved(queue),
            false => ProducerName::of_dead_letters(queue),
        };
        let mut held = letters.held;
        held.set(sheets.iter().map(|sheet| sheet.messages.len() as u64).sum());
        let round = Round {
            queue,
            producer,
            epoch: letters.epoch,
            first: letters.post.first,
            sheets,
            back: Vec::new(),
            open: 0,
            failed: None,
            tries: 0,
            again_at: None,
            _held: held,
        };
        self.send(now, recipients, round);
        Ok(())
    }

    /// Sends what has waited long enough since it was refused.
    pub fn send_again(&mut self, now: Instant, recipients: &dyn Recipients) {
        if self.look_at.take_if(|at| *at <= now).is_some() {
            self.publisher.tick();
        }
        let is_due = |round: &Round| round.again_at.is_some_and(|at| at <= now);
        let due = self.rounds.iter().filter(|(_, round)| is_due(round)).map(|(handle, _)| *handle);
        for handle in due.collect::<Vec<_>>() {
            if let Some(round) = self.forget(handle) {
                self.send(now, recipients, round);
            }
        }
    }

    fn forget(&mut self, handle: ProducerHandle) -> Option<Round> {
        // What was not sent has no producer.
        self.publisher.detach(handle).ok();
        self.rounds.remove(&handle)
    }

    /// Sends all letters of a round, in order. Those that were stored before are known by their numbers.
    fn send(&mut self, now: Instant, recipients: &dyn Recipients, mut round: Round) {
        self.last_handle = self.last_handle.wrapping_add(1);
        let handle = ProducerHandle(self.last_handle);
        round.tries += 1;
        (round.open, round.again_at) = (0, None);
        round.back.clear();
        round.failed = self.nobody_leads(&round, recipients);
        if round.failed.is_none() {
            let name = Some(round.producer.clone());
            round.failed = self.publisher.attach(handle, name, false).err();
        }
        if round.failed.is_none() {
            // Credit is granted with the frames.
            self.publisher.frames(Grants::Free, &mut self.frames);
            self.look_for_gone(now, &round, recipients);
            self.publish(now, recipients, handle, &mut round);
        }
        self.rounds.insert(handle, round);
    }

    /// The publisher would wait for a leader as long as a client does, and the letters would keep their place meanwhile.
    fn nobody_leads(&self, round: &Round, recipients: &dyn Recipients) -> Option<ErrorBody> {
        let mut queues = round.sheets.iter().flat_map(|sheet| &sheet.queues);
        queues.find(|queue| recipients.leader(**queue) == Leadership::Vacant).map(|queue| {
            ErrorBody::not_done(ErrorCode::NotLeader, format!("nobody leads queue {queue}"))
        })
    }

    fn publish(
        &mut self,
        now: Instant,
        recipients: &dyn Recipients,
        handle: ProducerHandle,
        round: &mut Round,
    ) {
        let is_gone = |queue: &QueueId| {
            let since = self.gone.get(queue);
            since.is_some_and(|since| now.saturating_duration_since(*since) >= GONE_FOR)
        };
        for sheet in round.sheets.iter().filter(|sheet| !sheet.queues.is_empty()) {
            let queues: Vec<_> = sheet.queues.iter().filter(|id| !is_gone(id)).copied().collect();
            if queues.is_empty() {
                round.back.push(sheet.run);
                continue;
            }
            let targets = Targets { queues, stamp: 0 };
            let count = sheet.messages.count();
            let frame = Publish {
                producer: handle,
                first: sheet.first,
                // A queue that has forgotten this producer would refuse it for ever: rather twice than never.
                resent: false,
                exchange: sheet.exchange.clone(),
                routing_key: sheet.routing_key.clone(),
                messages: sheet.messages.clone(),
                mandatory: false,
                route: None,
                waited_ms: 0,
            };
            round.open += u64::from(count);
            match recipients.run_most(&targets) {
                None => self.publisher.publish(now, frame, Ok(&targets)),
                Some(most) => {
                    let runs = |frame: &Publish| Ok(most.cut(frame, count, &targets));
                    self.publisher.publish_each(now, frame, runs, Vec::new());
                }
            }
        }
    }

    fn look_for_gone(&mut self, now: Instant, round: &Round, recipients: &dyn Recipients) {
        // Who is out of touch knows of no queue that was made since.
        let knows = recipients.knows_all() && recipients.in_touch();
        let is_gone = |queue: &QueueId| knows && recipients.leader(*queue) == Leadership::Gone;
        self.gone.retain(|queue, since| {
            now.saturating_duration_since(*since) < GONE_KEPT && is_gone(queue)
        });
        for queue in round.sheets.iter().flat_map(|sheet| &sheet.queues).filter(|id| is_gone(id)) {
            self.gone.entry(*queue).or_insert(now);
        }
    }

    /// Reads what the publisher answers, and pushes what is over, with the queue that it is of.
    pub fn finish(&mut self, now: Instant, over: &mut Vec<(QueueId, Carried)>) {
        self.publisher.frames(Grants::Free, &mut self.frames);
        for frame in self.frames.drain(..) {
            let (producer, answered, error) = match frame {
                BrokerFrame::Confirmed { producer, ranges } => {
                    let count = ranges.iter().map(|range| 1 + range.last.0 - range.first.0).sum();
                    (producer, count, None)
                }
                BrokerFrame::PublishFailed { producer, range, error } => {
                    (producer, 1 + range.last.0 - range.first.0, Some(error))
                }
                // Credit, and nothing else.
                _ => continue,
            };
            let Some(round) = self.rounds.get_mut(&producer) else { continue };
            round.open = round.open.saturating_sub(answered);
            // The first says why; those behind it were refused because of that.
            round.failed = round.failed.take().or(error);
        }
        let waits = self.publisher.frames_open() > 0;
        self.look_at = waits.then(|| self.look_at.unwrap_or(now + LOOK_EVERY));
        let is_answered = |round: &Round| round.open == 0 && round.again_at.is_none();
        let answered = self.rounds.iter().filter(|(_, round)| is_answered(round));
        for handle in answered.map(|(handle, _)| *handle).collect::<Vec<_>>() {
            let Some(round) = self.rounds.get_mut(&handle) else { continue };
            // A queue that holds letters and says nothing has had them for half a minute: others wait for the place.
            let silent = |error: &ErrorBody| {
                matches!(error.code, ErrorCode::TimedOut | ErrorCode::Unconfirmed)
            };
            if round.tries < TRIES_MAX && round.failed.as_ref().is_some_and(|error| !silent(error))
            {
                round.again_at = Some(now + PAUSE * 2_u32.pow(round.tries - 1));
                continue;
            }
            let Some(Round { queue, epoch, first, back, failed, .. }) = self.forget(handle) else {
                continue;
            };
            let fate = failed.map_or(Fate::Delivered { back }, Fate::Refused);
            over.push((queue, Carried { epoch, first, fate }));
        }
    }
}
