//! What an operator sees of a connection. Its sessions are listed as channels, with their links.

use bellwether_cluster::stats::{Inspection, Registration};
use bellwether_protocol::client::stats::{ChannelStats, ClientKind};

use super::link::Link;
use super::session::Session;
use super::sessions::Sessions;
use bellwether_frontends_common::Connection;

/// The links that are listed per session, so that its row fits into a page.
const LINKS_LISTED_MAX: usize = 1_000;

pub(super) fn inspect(
    sessions: &Sessions,
    connection: &Connection,
    kind: ClientKind,
) -> Inspection {
    let mut inspection = connection.inspection();
    inspection.consumer_count = sessions.links().filter_map(Link::listed_consumer).count() as u32;
    let Some(registration) = connection.registration() else { return inspection };
    for (channel, session) in sessions.numbered() {
        if matches!(kind, ClientKind::Channels) {
            inspection.channels.push(session_row(registration, channel, session));
        } else if matches!(kind, ClientKind::Consumers) {
            let rows = session.links().filter_map(|link| link.consumer_row(registration));
            inspection.consumers.extend(rows.map(|row| (row, None)));
        }
    }
    inspection
}

fn session_row(registration: &Registration, channel: u16, session: &Session) -> ChannelStats {
    let mut row = registration.channel(channel);
    let mut links: Vec<_> = session.links().filter_map(Link::row).collect();
    row.consumers = session.links().filter_map(Link::listed_consumer).count() as u32;
    row.unconfirmed = links.iter().filter(|link| link.incoming).map(|link| link.unsettled).sum();
    row.unacked = links.iter().filter(|link| !link.incoming).map(|link| link.unsettled).sum();
    links.truncate(LINKS_LISTED_MAX);
    row.links = Some(links);
    row
}
