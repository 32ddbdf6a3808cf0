//! Finds one virtual host's part of a sorted list. The HTTP API asks about each host in turn, so a
//! scan would make its listings quadratic.

use bellwether_protocol::names::VirtualHost;

/// The items of `only`, or all of them. They must be sorted by `host_of`.
pub(super) fn of_host<'a, T>(
    items: &'a [T],
    only: Option<&VirtualHost>,
    host_of: fn(&T) -> &VirtualHost,
) -> &'a [T] {
    let Some(only) = only else { return items };
    let first = items.partition_point(|item| host_of(item) < only);
    let end = items.partition_point(|item| host_of(item) <= only);
    &items[first..end]
}
