//! Offering quotas. The steward has one at a time on its way into the log, and the ledger reserves
//! its share from the start.

use bellwether_protocol::error::ErrorBody;
use bellwether_topics::{Command, Machine, Quota, Shortage};
use parking_lot::Mutex;

use super::Commit;
use super::hub::Hub;

/// The quota that this hub has appended and its state has not taken, with its command's number.
#[derive(Default)]
pub(super) struct Offer(Mutex<Option<(u64, Quota)>>);

impl Offer {
    pub fn quota(&self) -> Option<Quota> {
        self.0.lock().map(|(_, quota)| quota)
    }

    pub fn note_answer(&self, answered: u64) {
        self.0.lock().take_if(|(number, _)| *number == answered);
    }

    pub fn note_taken_early(&self, taken: Quota) {
        self.0.lock().take_if(|(_, quota)| *quota == taken);
    }
}

pub(super) fn is_due(hub: &Hub) -> bool {
    due(hub, &hub.machine()).is_some()
}

/// Appends a quota if one is due, and waits until the state has it.
pub(super) async fn apply(hub: &Hub) -> Result<(), ErrorBody> {
    match offer(hub, |machine| due(hub, machine))? {
        Some(commit) => commit.await,
        None => Ok(()),
    }
}

/// Appends a quota that ends the `shortage`, unless another one is on its way.
pub(super) fn enlarge_share(hub: &Hub, shortage: Shortage) -> Result<(), ErrorBody> {
    let choose = |machine: &Machine| {
        let quota = machine.quota_for(shortage, &hub.account.sharing())?;
        let is_starting = hub.account.ledger.is_starting();
        Some(if is_starting { quota.capped_by(machine.quota()) } else { quota })
    };
    offer(hub, choose).map(drop)
}

fn due(hub: &Hub, machine: &Machine) -> Option<Quota> {
    // The space of the logs that are still loading would look free.
    let has_shares = machine.quota() != Quota::default();
    if has_shares && hub.account.ledger.is_starting() {
        return None;
    }
    machine.due_quota(&hub.account.sharing())
}

fn offer(
    hub: &Hub,
    choose: impl FnOnce(&Machine) -> Option<Quota>,
) -> Result<Option<Commit>, ErrorBody> {
    let machine = hub.machine();
    let _granting = hub.account.ledger.granting.lock();
    if hub.offer.quota().is_some() {
        return Ok(None);
    }
    let Some(quota) = choose(&machine) else { return Ok(None) };
    let commit = hub.commands.ask(&Command::SetQuota(quota));
    *hub.offer.0.lock() = Some((commit.number()?, quota));
    hub.account.record_offer(machine.load(Some(quota)));
    Ok(Some(commit))
}
