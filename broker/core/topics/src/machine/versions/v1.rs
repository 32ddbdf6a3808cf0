//! The rules of release 0.1.3, where later ones differ. **Frozen:** old logs replay through this
//! file.
//!
//! The state holds whole messages, and nothing is evicted. A new subscription gets all its retained
//! messages at once.

use crate::retained::RetainedRecord;
use crate::session::{Session, SessionId};
use crate::store::Sections;
use crate::{Machine, Message, MessageId, Published, RetainHandling, Subscription};

const FILTER_BYTES_MAX: usize = 512;
const LARGE_BACKLOG_BYTES: u64 = 1024 * 1024;

/// What asks for memory, with the eighths of the limit at which it is refused.
#[derive(Clone, Copy)]
enum Claim {
    /// A large backlog of a disconnected session.
    Low = 5,
    /// A retained message whose publisher can still be refused.
    Medium = 6,
    /// Any other large or disconnected backlog, an accepted retained message, or a published will.
    High = 7,
    /// A session, a subscription, or a small backlog of a connected session.
    Essential = 8,
}

pub fn may_retain(machine: &Machine, message: &Message) -> bool {
    let body = message.content.body.len();
    let replaced = machine.retained_at(&message.topic).and_then(|it| it.message);
    let freed = replaced.map_or(0, |it| it.content.body.len());
    body <= freed || has_space(machine, Claim::Medium, (body - freed) as u64)
}

pub fn admit_retained(machine: &Machine, published: &Published, freed_memory: u64) -> bool {
    published.bytes() <= freed_memory || has_space(machine, Claim::High, published.bytes())
}

pub fn admit_record(machine: &Machine, bytes: u64) -> bool {
    has_space(machine, Claim::Essential, bytes)
}

pub fn admit_will(machine: &Machine, bytes: u64) -> bool {
    has_space(machine, Claim::High, bytes)
}

pub fn admit_entry(machine: &Machine, session: &Session, published: &Published) -> bool {
    has_space(machine, claim_of(session), machine.entry_cost(published).memory)
}

pub fn can_adopt(machine: &Machine, session: &Session) -> bool {
    has_space(machine, claim_of(session), 0)
}

pub fn subscribe(
    machine: &mut Machine,
    id: SessionId,
    wanted: Vec<(Subscription, RetainHandling)>,
) -> Vec<bool> {
    let mut accepted = Vec::with_capacity(wanted.len());
    let mut retained_matches = 0;
    for (subscription, handling) in wanted {
        let is_new = machine.state.sessions[&id].position(&subscription.filter).is_err();
        let fits = !is_new || machine.admit_subscription(id, &subscription);
        // This limit bounds the work for a packet that repeats `#`.
        let is_within_work_limit = retained_matches <= machine.state.limits.session_messages;
        let is_accepted = is_valid(&subscription) && fits && is_within_work_limit;
        accepted.push(is_accepted);
        if !is_accepted {
            continue;
        }
        if handling.sends_retained(is_new) {
            retained_matches += send_all_retained(machine, id, &subscription);
        }
        machine.schedule_reassignment(id, &subscription.filter);
        machine.add_subscription(id, subscription);
    }
    accepted
}

/// What a snapshot holds after its `State`: the ids of the retained messages.
pub fn extension(machine: &Machine) -> Vec<MessageId> {
    machine.retained.all().map(|(_, record)| record.id).collect()
}

/// Returns `None` if the state is inconsistent.
pub fn restore_extension(machine: &mut Machine, retained: Vec<MessageId>) -> Option<()> {
    for id in retained {
        let published = machine.state.store.find(id)?;
        let message = published.message.as_ref().filter(|it| it.is_for_mqtt())?;
        let record = RetainedRecord::of(id, message);
        machine.retained.insert(&mut machine.state.store, &message.topic, record, &published);
    }
    let mut subscriptions = machine.state.sessions.values().flat_map(|it| &it.subscriptions);
    subscriptions.all(is_valid).then_some(())
}

/// Prepares the state for the next version. A snapshot of this version lacks these fields, so their
/// values so far differ between nodes.
pub fn upgrade(machine: &mut Machine) {
    let state = &mut machine.state;
    state.disk.last_old_id = state.last_id;
    state.store.sections = Sections::default();
    for session in state.sessions.values_mut() {
        session.backlog.extension.reported_below = 0;
        session.backlog.extension.orphans_below = session.backlog.next_seq;
    }
}

fn has_space(machine: &Machine, claim: Claim, bytes: u64) -> bool {
    machine.size().memory + bytes <= machine.state.limits.state_bytes / 8 * claim as u64
}

fn claim_of(session: &Session) -> Claim {
    let is_connected = session.connection.is_some();
    let is_small = session.backlog.bytes < LARGE_BACKLOG_BYTES;
    match (is_connected, is_small) {
        (true, true) => Claim::Essential,
        (true, false) | (false, true) => Claim::High,
        (false, false) => Claim::Low,
    }
}

fn is_valid(subscription: &Subscription) -> bool {
    subscription.qos <= 2 && subscription.filter.as_str().len() <= FILTER_BYTES_MAX
}

/// Returns how many retained messages match.
fn send_all_retained(machine: &mut Machine, id: SessionId, subscription: &Subscription) -> u64 {
    let Some(scan) = machine.new_scan(subscription) else { return 0 };
    let session = &machine.state.sessions[&id];
    let found: Vec<_> = machine.scan(session, &scan).map(|it| (it.id, it.terms)).collect();
    for (message, terms) in found {
        let published = machine.state.store.get(message);
        machine.deliver(id, &published, terms, None);
    }
    machine.retained.matching(subscription.filter.as_str(), "").count() as u64
}
