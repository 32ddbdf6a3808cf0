//! Dead letters of a queue: its leader posts them a few at a time, and buries them when the queues that they go to have them.
//!
//! Each step is a record, so that a leader that comes after this one goes on where it stopped: under the same numbers, to the same queues.

use std::time::{Duration, Instant};

use bellwether_coordinator::records::MODEL_OF_DEAD_LETTERS;
use bellwether_journal::Read;
use bellwether_log::{Batch, Letter, Record};
use bellwether_protocol::ids::{OffsetRange, QueueId, Seq};
use bellwether_protocol::names::ExchangeName;
use bellwether_queue::merged;
use bellwether_replication::Event;

use super::errands::ReadPurpose;
use super::expiry::older_than;
use super::queue::LocalQueue;
use super::tools::Tools;
use crate::letters::{Carried, Fate, Letters, Sender, Way, parts};
use crate::memory::{Held, Pool};

/// Bytes of letters that are posted at once: a quarter of a MiB, or one batch.
const POST_BYTES_MAX: usize = 256 * 1024;
/// Queues that the letters of one post go to, all together: 65,536, a MiB in the log. A single letter may go to more.
const POST_QUEUES_MAX: usize = 65_536;
/// Queues that one letter goes to: a million, 16 MiB in the log. One that would go to more is kept, as if none took it.
const WAY_QUEUES_MAX: usize = 1_000_000;
/// How soon it is looked again for a way for letters that no queue took, and how much later for each of them: every look reads them all.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
const LOOK_AGAIN_FOR_EACH: Duration = Duration::from_micros(100);
/// How soon letters are handed over again that were refused, or that had no room on their way: the first time, and at most.
const POST_AGAIN_MIN: Duration = Duration::from_millis(50);
const POST_AGAIN_MAX: Duration = Duration::from_secs(5);
/// It is said when letters were put off so often, one time after the other: for some seconds. Before that it was a failover.
const TOLD_AFTER: u32 = 7;

/// What a leader knows of its queue's letters.
#[derive(Debug, Default)]
pub(crate) struct Posting {
    /// The ticket of the read that it waits for.
    pub(super) reading: Option<u64>,
    /// What was read of those that are in the post: a part may be in memory, and the rest on the disk.
    read: Vec<Batch>,
    /// The first number of those that were handed over.
    sent: Option<Seq>,
    /// As of which bindings letters were set aside.
    aside_of: u64,
    /// When it is looked again for a way for those.
    look_at: Option<Instant>,
    /// When it is tried again to hand letters over.
    again_at: Option<Instant>,
    /// How often that was put off since letters went last.
    put_off: u32,
}

impl Posting {
    /// Whether letters are being read from the disk.
    pub fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    fn put_off(&mut self, now: Instant) {
        let pause = POST_AGAIN_MIN * 2_u32.pow(self.put_off.min(10));
        self.again_at = Some(now + pause.min(POST_AGAIN_MAX));
        self.put_off += 1;
    }
}

impl LocalQueue {
    /// Does what can be done about dead letters now.
    pub(super) fn post(&mut self, tools: &mut Tools) {
        if !self.machine.has_dead() || !self.may_post(tools) {
            return;
        }
        self.look_for_ways(tools);
        let Some(leader) = &mut self.leader else { return };
        if leader.posting.is_reading() || leader.posting.again_at.is_some_and(|at| tools.now < at) {
            return;
        }
        leader.posting.again_at = None;
        if tools.environment.metrics.memory.is_full(Pool::Letters) {
            return leader.posting.put_off(tools.now);
        }
        let (letters, read, most) = match self.machine.in_post() {
            Some(post) if leader.posting.sent == Some(post.first) => return,
            // All of them: they were read at once before.
            Some(post) => (post.letters.clone(), leader.posting.read.as_slice(), usize::MAX),
            None => (self.machine.letters(), [].as_slice(), POST_BYTES_MAX),
        };
        if letters.is_empty() {
            return;
        }
        let ranges = missing(&letters, read);
        match tools.logs.read_live(self.id, &ranges, most) {
            Read::Ready(batches) => self.post_read(tools, &batches),
            Read::OnDisk(request) => {
                let ticket = *leader.posting.reading.insert(tools.next_ticket());
                tools.read_on_disk(self.id, ReadPurpose::Post { ticket }, request);
            }
            Read::Gone => {
                let why =
                    format!("dead letters from {} on are missing from the log", ranges[0].first);
                self.step(tools, Event::Broken { why });
            }
        }
    }

    fn may_post(&self, tools: &Tools) -> bool {
        let serves = self.leader.as_ref().is_some_and(|leader| leader.serves && !leader.deleting);
        serves
            && self.replica.leads().is_some()
            // What is in the post goes on, whatever the queue is declared with by now: its ways are written down.
            && (self.definition.dead_letters.exchange.is_some() || self.machine.in_post().is_some())
            && !self.is_cut_off(tools)
            && older_than(tools, MODEL_OF_DEAD_LETTERS).is_none()
    }

    /// Letters that no queue took may have a way when exchanges, queues or bindings have changed.
    fn look_for_ways(&mut self, tools: &mut Tools) {
        let aside = self.machine.aside();
        let Some(leader) = &mut self.leader else { return };
        let posting = &mut leader.posting;
        if posting.look_at.is_none_or(|at| tools.now < at) {
            return;
        }
        posting.look_at = None;
        if tools.environment.mail.version() != posting.aside_of {
            self.machine.look_again();
        } else if aside > 0 {
            posting.look_at = Some(tools.now + look_again_after(aside));
        }
    }

    /// These were read from the disk.
    pub(super) fn post_read_on_disk(&mut self, tools: &mut Tools, batches: &[Batch]) {
        if self.may_post(tools) {
            self.post_read(tools, batches);
        }
    }

    /// Sends what is in the post, or puts letters into it, as far as these batches hold them.
    fn post_read(&mut self, tools: &mut Tools, batches: &[Batch]) {
        let Some(sender) = self.sender() else { return };
        let Some(leader) = &mut self.leader else { return };
        let Some(post) = self.machine.in_post() else {
            let letters = self.machine.letters();
            return self.find_ways(tools, &sender, &letters, batches);
        };
        let posting = &mut leader.posting;
        if posting.sent == Some(post.first) {
            return;
        }
        posting.read.extend_from_slice(batches);
        posting.read.sort_unstable_by_key(Batch::base);
        posting.read.dedup_by_key(|batch| batch.base());
        // Were only a part of them sent, the rest would be buried with it.
        if !missing(&post.letters, &posting.read).is_empty() {
            tools.goes_on = true;
            return tools.touch(self.id);
        }
        let (first, batches) = (post.first, std::mem::take(&mut posting.read));
        let bytes = batches.iter().map(|batch| batch.bytes().len() as u64).sum();
        let held = Held::new(&tools.environment.metrics, Pool::Letters, bytes);
        let letters = Letters { sender, epoch: leader.epoch, post: post.clone(), batches, held };
        match tools.environment.mail.post(letters) {
            true => posting.sent = Some(first),
            false => posting.put_off(tools.now),
        }
    }

    fn sender(&self) -> Option<Sender> {
        let definition = &self.definition;
        // What is moved needs none, nor what is in the post when the queue loses its own.
        let none = self.machine.in_post().map(|_| ExchangeName::default());
        Some(Sender {
            queue: self.id,
            virtual_host: definition.virtual_host.clone(),
            name: definition.name.clone(),
            exchange: definition.dead_letters.exchange.clone().or(none)?,
            routing_key: definition.dead_letters.routing_key.clone(),
        })
    }

    /// Posts those of the letters that have a way, and sets the others aside.
    fn find_ways(
        &mut self,
        tools: &mut Tools,
        sender: &Sender,
        letters: &[Letter],
        batches: &[Batch],
    ) {
        let version = tools.environment.mail.version();
        let dead = match parts(letters, batches) {
            Ok(dead) => dead,
            Err(why) => return self.step(tools, Event::Broken { why }),
        };
        let (mut ways, mut posted): (Vec<Vec<QueueId>>, Vec<Letter>) = (Vec::new(), Vec::new());
        let (mut queues, mut aside) = (0, 0);
        'dead: for dead in &dead {
            let mut first = dead.first;
            for (count, way) in tools.environment.mail.ways(sender, dead) {
                let run = OffsetRange::new(first, first.plus(u64::from(count)));
                first = run.end;
                let way = match way {
                    Way::To(queues) if queues.len() <= WAY_QUEUES_MAX => queues,
                    Way::Round => Vec::new(),
                    Way::To(_) | Way::Nowhere => {
                        aside += run.count();
                        self.machine.set_aside(run);
                        continue;
                    }
                };
                let at = match ways.iter().rposition(|known| *known == way) {
                    Some(at) => at,
                    None if queues + way.len() > POST_QUEUES_MAX && !posted.is_empty() => {
                        break 'dead;
                    }
                    None => {
                        queues += way.len();
                        ways.push(way);
                        ways.len() - 1
                    }
                };
                posted.push(Letter { run, why: dead.why, way: at as u32 });
            }
        }
        if aside > 0 {
            self.tell_of_lost_letters(tools, sender, version);
        }
        if !posted.is_empty() {
            let time_ms = self.next_time(tools);
            let record = self.machine.post(time_ms, ways, posted);
            self.append_own(tools, &record);
        } else if aside > 0 {
            // There may be others behind them.
            tools.touch(self.id);
            tools.goes_on = true;
        }
    }

    fn tell_of_lost_letters(&mut self, tools: &mut Tools, sender: &Sender, version: u64) {
        let aside = self.machine.aside();
        let Some(leader) = &mut self.leader else { return };
        // The oldest counts: those that were set aside before may have a way by now.
        if leader.posting.look_at.is_none() {
            leader.posting.aside_of = version;
            leader.posting.look_at = Some(tools.now + look_again_after(aside));
        }
        if tools.unposted.happened(tools.now).is_some() {
            tracing::warn!(queue = %sender.name, exchange = %sender.exchange, messages = aside, "no queue takes dead letters of this queue: they are kept until its dead-letter exchange is there and leads to one");
        }
    }

    /// Letters are on their way no more.
    pub(super) fn posted(&mut self, tools: &mut Tools, carried: Carried) {
        let Carried { epoch, first, fate } = carried;
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.epoch == epoch) else {
            return;
        };
        if self.machine.in_post().is_none_or(|post| post.first != first) {
            return;
        }
        let posting = &mut leader.posting;
        let back = match fate {
            Fate::Delivered { back } if self.replica.leads().is_some() && !leader.deleting => back,
            // Should it go on after all, it sends them again: they are known where they are.
            Fate::Delivered { .. } => return posting.sent = None,
            Fate::Refused(error) => {
                posting.sent = None;
                posting.put_off(tools.now);
                if posting.put_off >= TOLD_AFTER && tools.unposted.happened(tools.now).is_some() {
                    tracing::warn!(queue = %self.definition.name, error = %error.message, "dead letters of a queue, or messages that are moved from it, are refused by a queue that they go to: they are sent again, and those behind them wait");
                }
                return tools.touch(self.id);
            }
        };
        posting.put_off = 0;
        // One letter may lie in several batches, and goes back as a whole.
        self.append_own(tools, &Record::Bury { back: merged(back) });
        tools.touch(self.id);
    }

    /// When it has to look after its letters, if nothing happens before.
    pub(super) fn posts_at(&self) -> Option<Instant> {
        let leader = self.leader.as_ref().filter(|leader| leader.serves && !leader.deleting)?;
        let posting = &leader.posting;
        posting.again_at.into_iter().chain(posting.look_at).min()
    }
}

fn look_again_after(aside: u64) -> Duration {
    let messages = u32::try_from(aside).unwrap_or(u32::MAX);
    LOOK_AGAIN + LOOK_AGAIN_FOR_EACH.saturating_mul(messages)
}

/// What these batches do not hold of the letters; both in the order of their offsets.
fn missing(letters: &[Letter], batches: &[Batch]) -> Vec<OffsetRange> {
    let (mut missing, mut batches) = (Vec::new(), batches.iter().peekable());
    for letter in letters {
        let mut next = letter.run.first;
        while next < letter.run.end {
            match batches.peek() {
                Some(batch) if batch.end() <= next => drop(batches.next()),
                Some(batch) if batch.base() <= next => next = batch.end(),
                later => {
                    let end =
                        later.map_or(letter.run.end, |batch| batch.base().min(letter.run.end));
                    missing.push(OffsetRange::new(next, end));
                    next = end;
                }
            }
        }
    }
    missing
}
