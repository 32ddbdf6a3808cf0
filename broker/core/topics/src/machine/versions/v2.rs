//! The rules of release 0.1.4, where later ones differ. **Frozen:** old logs replay through this
//! file.
//!
//! Backlogs take all unused space, and are trimmed for everything else. Session records and
//! retained messages each leave a share to the other.

use crate::limits::{Resource, Size};
use crate::machine::eviction::TrimFor;
use crate::session::{ENTRY_BYTES, Session, SessionId};
use crate::{Connect, Machine, Message, NameHash, Published};

/// A part of a limit, in 128ths.
#[derive(Clone, Copy)]
struct Share(u64);

const ALL: Share = Share(128);

const LARGE_BACKLOG_BYTES: u64 = 1024 * 1024;

/// Offline backlogs are trimmed to keep the state within this share.
const TRIM_ABOVE: Share = Share(124);

/// Large backlogs of connected sessions stop earlier, so that a stuck subscriber cannot displace
/// the commands for sleeping devices. One that exceeds `MINOR` stops first.
const MAJOR_BACKLOG_MAX: Share = Share(116);
const MINOR_BACKLOG_MAX: Share = Share(120);
const MINOR: Share = Share(4);

/// Offline sessions are deleted while session records and retained messages exceed this share.
const SESSIONS_MAX: Share = Share(112);

/// Heavy users retain nothing more beyond this share of what the session records leave.
const HEAVY_RETAINED_MAX: Share = Share(80);

/// The heaviest user is heavy, and so is every user that retains this share.
const HEAVY_USER: Share = Share(8);

/// Nobody retains more beyond the first share, or beyond the second with the session records. The
/// second also refuses sessions and subscriptions.
const RETAINED_MAX: Share = Share(96);
const RETAINED_AND_SESSIONS_MAX: Share = Share(120);

/// The limit for a retained message that was accepted, and can only be dropped.
const ACCEPTED_RETAINED_MAX: Share = Share(112);

/// A topic's retained message may grow by this much beyond its user's share.
const UPDATE_GROWTH_BYTES: u64 = 128;

/// A will always fits into this many eighths of the memory, and otherwise into the share of wills.
const WILL_EIGHTHS: u64 = 7;
const WILLS_MAX: Share = Share(64);

/// Only a request that would resume another user's session needs a check.
pub fn needs_check(session: &Session, request: &Connect) -> bool {
    let would_resume = !request.clean_start && session.expiry_s > 0;
    would_resume && session.user != request.user
}

pub fn may_retain(machine: &Machine, message: &Message) -> bool {
    let growth = machine.retained_growth(message);
    let is_update = growth.memory == 0 && growth.disk <= UPDATE_GROWTH_BYTES;
    message.content.body.is_empty()
        || is_update
        || has_share_to_retain(machine, message.user(), growth)
}

pub fn admit_retained(
    machine: &mut Machine,
    published: &Published,
    user: NameHash,
    freed: Size,
) -> bool {
    let size = published.summary.size();
    if size.saturating_sub(freed) == Size::default() {
        return true;
    }
    // Nothing has checked a publisher on another protocol. It may still update a topic.
    let has_share = user != NameHash::NONE
        || freed != Size::default()
        || has_share_to_retain(machine, user, size);
    let retained = machine.retained.usage.total();
    let is_within_max = |it| retained[it] + size[it] <= ACCEPTED_RETAINED_MAX.of(machine.limit(it));
    has_share
        && Resource::ALL.into_iter().all(is_within_max)
        && make_space(machine, published.size())
}

pub fn admit_record(machine: &mut Machine, bytes: u64, spared: Option<SessionId>) -> bool {
    let limit = machine.limit(Resource::Memory);
    let retained = machine.retained.usage.total().memory.min(RETAINED_MAX.of(limit));
    machine.evict_sessions(SESSIONS_MAX.of(limit) - retained, spared);
    let records_max = RETAINED_AND_SESSIONS_MAX.of(limit) - retained;
    machine.index.bytes + bytes <= records_max && make_space(machine, Size::of_memory(bytes))
}

pub fn admit_import(machine: &Machine, size: Size, fixed_bytes: u64) -> bool {
    let fixed_max = SESSIONS_MAX.of(machine.limit(Resource::Memory));
    Resource::ALL.into_iter().all(|it| fits(machine, it, size[it], TRIM_ABOVE))
        && (fixed_bytes == 0 || machine.fixed_memory() + fixed_bytes <= fixed_max)
}

pub fn admit_will(machine: &mut Machine, bytes: u64) -> bool {
    let limit = machine.limit(Resource::Memory);
    if machine.size().memory + bytes <= limit / 8 * WILL_EIGHTHS {
        return true;
    }
    let inline = machine.state.store.inline_bytes() + bytes;
    inline <= WILLS_MAX.of(limit) && make_space(machine, Size::of_memory(bytes))
}

pub fn admit_entry(machine: &mut Machine, id: SessionId, published: &Published) -> bool {
    // Far from the limits, the exact cost does not matter.
    let most = ENTRY_BYTES + published.bytes();
    if Resource::ALL.into_iter().all(|it| fits(machine, it, most, MAJOR_BACKLOG_MAX)) {
        return true;
    }
    let session = &machine.state.sessions[&id];
    let size = machine.entry_cost(published);
    if !is_lagging(session) {
        return make_space(machine, size);
    }
    let weight = session.backlog.weight();
    Resource::ALL.into_iter().all(|it| {
        let limit = machine.limit(it);
        let purpose = TrimFor::LaggingSession { spared: MINOR.of(limit) };
        machine.trim_to_fit(it, size[it], MAJOR_BACKLOG_MAX.of(limit), purpose);
        let is_minor = weight[it] < MINOR.of(limit);
        fits(machine, it, size[it], if is_minor { MINOR_BACKLOG_MAX } else { MAJOR_BACKLOG_MAX })
    })
}

pub fn can_adopt(machine: &Machine, session: &Session) -> bool {
    let share = if is_lagging(session) { MAJOR_BACKLOG_MAX } else { ALL };
    session.backlog.entries.is_empty()
        || Resource::ALL.into_iter().all(|it| fits(machine, it, 1, share))
}

fn fits(machine: &Machine, resource: Resource, bytes: u64, share: Share) -> bool {
    machine.fits(resource, bytes, share.of(machine.limit(resource)))
}

fn make_space(machine: &mut Machine, size: Size) -> bool {
    Resource::ALL.into_iter().all(|it| {
        machine.trim_to_fit(it, size[it], TRIM_ABOVE.of(machine.limit(it)), TrimFor::Anything);
        fits(machine, it, size[it], ALL)
    })
}

fn has_share_to_retain(machine: &Machine, user: NameHash, growth: Size) -> bool {
    let usage = &machine.retained.usage;
    let records = Size::of_memory(machine.index.bytes);
    Resource::ALL.into_iter().filter(|it| growth[*it] > 0).all(|it| {
        let limit = machine.limit(it);
        let retained = usage.total()[it] + growth[it];
        let heavy_from = usage.heaviest(it).min(HEAVY_USER.of(limit));
        let is_heavy = usage.of(user)[it] + growth[it] >= heavy_from;
        let available = ALL.of(limit).saturating_sub(records[it]);
        (!is_heavy || retained <= HEAVY_RETAINED_MAX.of(available))
            && retained <= RETAINED_MAX.of(limit)
            && retained + records[it] <= RETAINED_AND_SESSIONS_MAX.of(limit)
    })
}

fn is_lagging(session: &Session) -> bool {
    session.connection.is_some() && session.backlog.bytes >= LARGE_BACKLOG_BYTES
}

impl Share {
    fn of(self, limit: u64) -> u64 {
        limit / ALL.0 * self.0
    }
}
