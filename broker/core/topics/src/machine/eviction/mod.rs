//! Eviction: who loses what as a virtual host nears its limit on memory or on disk space.
//!
//! Expendable entries are evicted first (`expendable.rs`). Then three independent rules apply:
//!
//! - When the state is nearly full, the user with the most offline backlog loses the oldest
//!   messages of its largest backlogs (`backlogs.rs`).
//! - When sessions and retained messages crowd it, the sessions that have been offline longest are
//!   deleted, but offline sessions may always keep half of the space for sessions (`sessions.rs`).
//! - Everything else is never evicted and stops at a ceiling, and a user's retained messages or a
//!   lagging backlog must also leave as much free as they take, up to a sixteenth of the limit.
//!
//! The last rule stops the heavy users first, and so keeps space for the light ones. The levels of
//! a [`Limit`] are, in ascending order: the ceiling for retained messages (3/4), crowded (7/8), the
//! ceiling (15/16) and nearly full (31/32).

mod backlogs;
mod expendable;
mod rounds;
mod sessions;

pub use expendable::Allowance;
pub(super) use rounds::{Pauses, TrimFor};

use crate::limits::{Resource, Size};
use crate::session::{ENTRY_BYTES, Session, SessionId};
use crate::{Machine, Message, NameHash, Published};

/// A connected session is *lagging* once its backlog has this size.
const LAGGING_BYTES: u64 = 1024 * 1024;

/// No update of a retained message is refused for growing by this much, so that readings go on.
const UPDATE_GROWTH_BYTES: u64 = 128;

/// The operator's limit on one resource, in bytes.
#[derive(Clone, Copy)]
struct Limit(u64);

impl Limit {
    /// The end of the limit, which is kept for messages to sleeping and to working clients.
    fn reserve(self) -> u64 {
        self.0 / 16
    }

    /// Where trimming starts. The rest takes the messages that arrive while trimming pauses.
    fn nearly_full(self) -> u64 {
        self.0 - self.reserve() / 2
    }

    /// Where sessions, retained messages and lagging backlogs stop.
    fn ceiling(self) -> u64 {
        self.0 - self.reserve()
    }

    /// Where retained messages stop by themselves, so that clients can still connect.
    fn retained_ceiling(self) -> u64 {
        self.0 / 4 * 3
    }

    /// What a holder of `held` bytes must leave free for lighter ones.
    fn headroom(self, held: u64) -> u64 {
        held.min(self.reserve())
    }

    /// Where a lagging backlog of `held` bytes stops.
    fn lagging_ceiling(self, held: u64) -> u64 {
        self.ceiling().min(self.nearly_full() - self.headroom(held))
    }

    /// Where the deletion of sessions starts. Nothing is evicted from a smaller state.
    fn crowded(self) -> u64 {
        self.ceiling() - self.reserve()
    }
}

/// Whether a backlog takes a message. Otherwise the session misses it, and a drop is counted.
pub(super) fn admit_entry(machine: &mut Machine, id: SessionId, published: &Published) -> bool {
    // Far from the limits, the exact cost does not matter.
    let cost_max = ENTRY_BYTES + published.bytes();
    if limits(machine).all(|(resource, limit)| machine.fits(resource, cost_max, limit.crowded())) {
        return true;
    }
    let session = &machine.state.sessions[&id];
    let cost = machine.entry_cost(published);
    if !is_lagging(session) {
        return make_space(machine, cost);
    }
    let held = session.backlog.weight();
    limits(machine).all(|(resource, limit)| {
        let ceiling = limit.lagging_ceiling(held[resource]);
        // Offline backlogs keep their part of the reserve, so that a stuck subscriber cannot
        // displace the commands for sleeping devices.
        let spared = limit.nearly_full() - limit.ceiling();
        machine.trim_to_fit(resource, cost[resource], ceiling, TrimFor::LaggingSession { spared });
        machine.fits(resource, cost[resource], ceiling)
    })
}

/// Whether a backlog has space for a stored message: a retained one, or a shared one of an absent
/// member. Otherwise that message waits where it is.
pub(super) fn can_adopt(machine: &Machine, session: &Session) -> bool {
    if session.backlog.entries.is_empty() {
        return true;
    }
    let held = session.backlog.weight();
    limits(machine).all(|(resource, limit)| {
        let ceiling =
            if is_lagging(session) { limit.lagging_ceiling(held[resource]) } else { limit.0 };
        machine.size()[resource] < ceiling
    })
}

/// Whether a session or a subscription may be added. Otherwise its client is refused.
pub(super) fn admit_record(machine: &mut Machine, bytes: u64, exempt: Option<SessionId>) -> bool {
    let limit = Limit(machine.limit(Resource::Memory));
    // Retained messages beyond their ceiling, as under a lowered limit, displace no session.
    let retained = machine.retained.usage.total().memory.min(limit.retained_ceiling());
    machine.evict_sessions(limit.crowded() - retained, exempt);
    let is_below_ceiling = machine.index.bytes + retained + bytes <= limit.ceiling();
    is_below_ceiling && make_space(machine, Size::of_memory(bytes))
}

/// Whether a publisher may send this retained message. Otherwise the publish is refused.
pub(super) fn may_retain(machine: &Machine, message: &Message) -> bool {
    let growth = machine.retained_growth(message);
    let is_deletion = message.content.body.is_empty();
    is_deletion || is_update(growth) || leaves_headroom(machine, message.user(), growth)
}

/// Whether to keep a retained message. Otherwise only present subscribers get it. The caller has
/// already removed the `replaced` message from the totals.
///
/// The publisher can no longer be refused. Messages that passed [`may_retain`] at the same time may
/// therefore exceed the ceiling for retained messages, up to the general one.
pub(super) fn admit_retained(
    machine: &mut Machine,
    published: &Published,
    user: NameHash,
    replaced: Size,
) -> bool {
    let size = published.summary.size();
    if size.saturating_sub(replaced) == Size::default() {
        return true;
    }
    // A publisher on another protocol has no user, and has not passed `may_retain`.
    let is_unchecked = user == NameHash::NONE;
    let is_new_topic = replaced == Size::default();
    if is_unchecked && is_new_topic && !leaves_headroom(machine, user, size) {
        return false;
    }
    let retained = machine.retained.usage.total();
    limits(machine).all(|(resource, limit)| retained[resource] + size[resource] <= limit.ceiling())
        && make_space(machine, published.size())
}

/// In a crowded state, the wills that wait for their queues may take half of the memory. Only
/// subscribers get a will beyond that.
pub(super) fn admit_will(machine: &mut Machine, bytes: u64) -> bool {
    let limit = Limit(machine.limit(Resource::Memory));
    let is_crowded = !machine.fits(Resource::Memory, bytes, limit.crowded());
    if is_crowded && machine.state.store.inline_bytes() + bytes > limit.0 / 2 {
        return false;
    }
    make_space(machine, Size::of_memory(bytes))
}

/// Whether a restore fits without an eviction. Otherwise all of it is refused.
pub(super) fn admit_import(machine: &Machine, size: Size, fixed_bytes: u64) -> bool {
    let memory = Limit(machine.limit(Resource::Memory));
    let deletes_no_session =
        fixed_bytes == 0 || machine.fixed_memory() + fixed_bytes <= memory.crowded();
    let trims_no_backlog = limits(machine)
        .all(|(resource, limit)| machine.fits(resource, size[resource], limit.nearly_full()));
    deletes_no_session && trims_no_backlog
}

/// Trims offline backlogs if the state is nearly full. Returns whether `size` then fits.
fn make_space(machine: &mut Machine, size: Size) -> bool {
    limits(machine).all(|(resource, limit)| {
        machine.trim_to_fit(resource, size[resource], limit.nearly_full(), TrimFor::Anything);
        machine.fits(resource, size[resource], limit.0)
    })
}

/// Whether a user's retained messages still leave their headroom if they grow.
fn leaves_headroom(machine: &Machine, user: NameHash, growth: Size) -> bool {
    let usage = &machine.retained.usage;
    let sessions = Size::of_memory(machine.index.bytes);
    limits(machine).filter(|(resource, _)| growth[*resource] > 0).all(|(resource, limit)| {
        let held = usage.of(user)[resource] + growth[resource];
        let needed = usage.total()[resource] + growth[resource] + limit.headroom(held);
        needed <= limit.retained_ceiling() && needed + sessions[resource] <= limit.ceiling()
    })
}

/// Whether a retained message with this growth replaces one of about its size.
pub(super) fn is_update(growth: Size) -> bool {
    growth.memory == 0 && growth.disk <= UPDATE_GROWTH_BYTES
}

pub(super) fn is_lagging(session: &Session) -> bool {
    session.connection.is_some() && session.backlog.firm().bytes >= LAGGING_BYTES
}

fn limits(machine: &Machine) -> impl Iterator<Item = (Resource, Limit)> + use<> {
    Resource::ALL.map(|resource| (resource, Limit(machine.limit(resource)))).into_iter()
}
