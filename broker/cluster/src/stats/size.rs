//! Size estimates, which keep responses below the frame limit and count them in the outbox.

use bellwether_protocol::client::stats::{
    BrokerReport, ChannelStats, ClientReport, ConnectionStats, ConsumerStats, LinkStats, Overview,
    Page, QueueStats, StatsResponse,
};
use bellwether_protocol::client::{Binding, ExchangeDetails};
use bellwether_protocol::names::{NAME_BYTES_MAX, QueueName, VirtualHost};

/// A page or a report ends with the row that takes it beyond this size.
pub(super) const PAGE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// An allowance for a row's shared names, such as its user and virtual host.
const NAMES: usize = NAME_BYTES_MAX;

/// The memory of a binding's argument, without its text.
const ARGUMENT: usize = 192;

/// The approximate memory of a value.
pub trait Size {
    fn size(&self) -> usize;
}

/// The approximate memory of a response.
#[must_use]
pub fn response_size(response: &StatsResponse) -> usize {
    match response {
        StatsResponse::Queues(page) => page.size(),
        StatsResponse::Queue(queue) => queue.stats.size() + size_of_val(&*queue.history),
        StatsResponse::Overview(overview) => overview.size(),
        StatsResponse::Connections(page) => page.size(),
        StatsResponse::Channels(page) => page.size(),
        StatsResponse::Consumers(page) => page.size(),
        StatsResponse::Closed(_) | StatsResponse::Shed(_) | StatsResponse::QueueReport(None) => 0,
        StatsResponse::DayHistory(points) => size_of_val(points.as_slice()),
        StatsResponse::HistoryReport(hosts) => {
            hosts.iter().map(|host| NAMES + size_of_val(&*host.history)).sum()
        }
        StatsResponse::QueueHistories(queues) => {
            queues.iter().map(|(_, points)| size_of_val(points.as_slice())).sum()
        }
        StatsResponse::UiSession(data) => data.0.len(),
        StatsResponse::CountReport(counts) => size_of_val(counts.as_slice()),
        StatsResponse::Limits(limits) => limits.len() * NAMES,
        StatsResponse::StoredBytes(bytes) => size_of_val(bytes.as_slice()),
        StatsResponse::PortLoads(page) => size_of_val(page.items.as_slice()),
        StatsResponse::BrokerReport(report) => report.size(),
        StatsResponse::QueueReport(Some(report)) => NAMES + size_of_val(&*report.history),
        StatsResponse::ClientReport(report) => report.size(),
        StatsResponse::Links(page) => page.size(),
        StatsResponse::LinkReport(links) => links.iter().map(Size::size).sum(),
    }
}

impl Size for LinkStats {
    fn size(&self) -> usize {
        let ends = [&self.source, &self.target].map(|end| end.uri.len() + end.resource().len());
        size_of::<Self>() + NAMES + ends[0] + ends[1] + self.reason.as_ref().map_or(0, String::len)
    }
}

/// Applies a query's offset and limit, converts the rows, and stops at [`PAGE_BYTES_MAX`].
pub(super) fn window<R, T: Size>(
    rows: impl IntoIterator<Item = R>,
    (offset, limit): (u32, Option<u32>),
    convert: impl FnMut(R) -> T,
) -> Vec<T> {
    let mut bytes = 0;
    let rows = rows.into_iter().skip(offset as usize).take(limit.unwrap_or(u32::MAX) as usize);
    let fits = |row: &T| {
        let before = bytes;
        bytes += row.size();
        before < PAGE_BYTES_MAX
    };
    rows.map(convert).take_while(fits).collect()
}

impl<T: Size> Size for [T] {
    fn size(&self) -> usize {
        self.iter().map(Size::size).sum()
    }
}

impl<T: Size> Size for Page<T> {
    fn size(&self) -> usize {
        self.items.size()
    }
}

impl Size for Binding {
    fn size(&self) -> usize {
        let names = [self.exchange.as_str(), self.destination.name(), self.routing_key.as_str()];
        let arguments = self.arguments.bytes() + self.arguments.iter().count() * ARGUMENT;
        size_of::<Self>() + names.into_iter().map(str::len).sum::<usize>() + arguments
    }
}

impl Size for ExchangeDetails {
    fn size(&self) -> usize {
        size_of::<Self>() + NAMES + self.amqp.as_ref().map_or(0, |amqp| amqp.arguments.len())
    }
}

impl Size for QueueStats {
    fn size(&self) -> usize {
        let caps = self.operator_policy.as_ref().map_or(0, |(name, json)| name.len() + json.len());
        let arguments = self.amqp.as_ref().map_or(0, |amqp| amqp.arguments.len());
        let earlier = self.earlier_values.as_ref().map_or(0, String::len);
        size_of::<Self>() + NAMES + caps + arguments + earlier
    }
}

impl Size for ConnectionStats {
    fn size(&self) -> usize {
        let publishers = self.stream_publishers.iter();
        let publisher_bytes: usize = publishers
            .map(|one| size_of_val(one) + one.stream.as_str().len() + one.name.len())
            .sum();
        size_of::<Self>() + 2 * NAMES + self.client_properties.len() + publisher_bytes
    }
}

impl Size for ChannelStats {
    fn size(&self) -> usize {
        let links = self.links.iter().flatten();
        let link_bytes: usize =
            links.map(|link| size_of_val(link) + link.name.len() + link.address.len()).sum();
        size_of::<Self>() + NAMES + link_bytes
    }
}

impl Size for ConsumerStats {
    fn size(&self) -> usize {
        let properties = self.stream_subscription.iter().flat_map(|it| &it.properties);
        size_of::<Self>()
            + properties.map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len()).sum::<usize>()
            + NAMES
            + self.tag.len()
            + self.client_name.as_ref().map_or(0, String::len)
    }
}

impl Size for (VirtualHost, QueueName) {
    fn size(&self) -> usize {
        size_of::<Self>() + self.0.as_str().len() + self.1.as_str().len()
    }
}

impl Size for Overview {
    fn size(&self) -> usize {
        size_of_val(&*self.history)
            + size_of_val(&*self.virtual_hosts)
            + size_of_val(&*self.brokers)
            + self.exchanges.len() * NAMES
    }
}

impl Size for BrokerReport {
    fn size(&self) -> usize {
        let hosts = self.hosts.iter();
        let hosts = hosts.map(|host| size_of_val(&*host.history) + size_of_val(&*host.clients));
        let named = self.owners.len() + self.facts.exchanges.len();
        size_of_val(&*self.queues) + hosts.sum::<usize>() + named * NAMES
    }
}

impl Size for ClientReport {
    fn size(&self) -> usize {
        let rows = self.connections.size() + self.channels.size() + self.consumers.size();
        rows + size_of_val(&*self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Size for usize {
        fn size(&self) -> usize {
            *self
        }
    }

    #[test]
    fn a_window_honours_offset_and_limit_and_always_has_room_for_one_row() {
        assert_eq!(window(1..10_usize, (2, Some(3)), |row| row), [3, 4, 5]);
        assert_eq!(window(1..10_usize, (7, None), |row| row), [8, 9]);
        assert!(window(1..10_usize, (u32::MAX, Some(u32::MAX)), |row| row).is_empty());
        assert_eq!(window([PAGE_BYTES_MAX * 2, 1], (0, None), |row| row), [PAGE_BYTES_MAX * 2]);
    }
}
