//! The tables of a balance report: the brokers' loads, and running and planned moves.

use bellwether_client::admin::{BrokerUsage, MoveDetail, MoveKind};
use bellwether_management::operations::balance::share;
use bellwether_management::operations::text::size;

use super::table::{Table, grouped, listed, table};

/// Shown while the `balance` setting is `repairs`.
pub const REPAIRS_ONLY: &str = "Balancing is limited to repairs by the setting `balance`.";

pub fn usage(brokers: &[BrokerUsage]) -> Table {
    let mut rows =
        table(&["broker", "stored", "disk use", "free", "written/s", "sent/s", "connections"]);
    for usage in brokers {
        rows.add_row([
            usage.broker.to_string(),
            size(usage.stored_bytes),
            share(usage.stored_bytes, usage.capacity_bytes),
            size(usage.free_bytes),
            size(usage.written_per_second),
            size(usage.sent_per_second),
            grouped(usage.connections),
        ]);
    }
    rows
}

pub fn running(moves: &[MoveDetail]) -> Table {
    moves_table(moves, "progress", |one| share(one.transferred_bytes, one.bytes))
}

pub fn planned(moves: &[MoveDetail]) -> Table {
    moves_table(moves, "size", |one| size(one.bytes))
}

fn moves_table(moves: &[MoveDetail], header: &str, amount: fn(&MoveDetail) -> String) -> Table {
    let mut rows = table(&["queue", "what", "from", "to", header, "reason"]);
    for one in moves {
        let what = match (one.what, one.from) {
            (MoveKind::Leadership, _) => "leadership",
            (MoveKind::Copy, Some(_)) => "replica",
            (MoveKind::Copy, None) => "new replica",
        };
        let has_size = one.what == MoveKind::Copy;
        rows.add_row([
            name_of(one),
            what.to_owned(),
            listed(one.from),
            one.to.to_string(),
            listed(has_size.then(|| amount(one))),
            one.reason.clone(),
        ]);
    }
    rows
}

/// The queue name, prefixed with its virtual host unless that is the default.
fn name_of(one: &MoveDetail) -> String {
    match one.virtual_host.as_str() {
        "/" => one.queue.to_string(),
        host => format!("{host}: {}", one.queue),
    }
}
